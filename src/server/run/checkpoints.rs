//! When a checkpoint is written, a compaction pruned, the file rewritten; and who waits for it.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::{Loop, send};
use crate::error::Fault;
use crate::raft::{Index, LogId};
use crate::server::checkpoint::{Job, LeaseChanges, Outcome, Position, Snapshot};
use crate::server::inbox::{Ask, Reply};

/// How soon a checkpoint that found no room is tried again, at first and at last: each writes up to where the room ends. Sooner if the disk has
/// so many bytes more.
const CHECKPOINT_RETRY: Duration = Duration::from_secs(2);
const CHECKPOINT_RETRY_MAX: Duration = Duration::from_secs(600);
const MORE_ROOM: u64 = 1 << 20;
/// How soon compacted rows that a reader still needs are looked at again, at first and at last.
const BLOCKED_RETRY: Duration = Duration::from_millis(200);
const BLOCKED_RETRY_MAX: Duration = Duration::from_secs(10);
/// The longest rest between two checkpoints that somebody waits for. One during which the machine slept took hours.
const REST_MAX: Duration = Duration::from_secs(10);

pub(super) struct Schedule {
    /// The last entry that a power cut cannot take.
    synced: Index,
    /// The last checkpoint says that the log is kept behind this.
    kept: Index,
    /// The one on the disk says this; none is known of a copy's.
    written_kept: Option<Index>,
    /// What came of work on the state before a copy that covers everything up to here is of no use any more.
    copied: Index,
    /// Who waits until compactions up to a revision have left nothing on disk.
    scrubs: Vec<(i64, Reply<()>)>,
    /// Who waits for a defragmentation, which has to hold everything up to an index.
    defragments: Vec<(Index, Reply<()>)>,
    running: bool,
    written: LogId,
    written_at: Duration,
    /// The WAL's count of bytes when the last one began.
    wal_bytes: u64,
    not_before: Duration,
    /// If the last one found no room: how long to wait, and what was free on the disk.
    full: Option<(Duration, u64)>,
    /// Nobody's wish brings one before this: readers still need the rows that it is to remove, or others have the disk.
    wishes_wait_until: Duration,
    /// Somebody waits for one.
    wanted: bool,
    pruning: bool,
    /// Compacted rows are left to remove.
    garbage: bool,
    /// How long to wait for readers that still need compacted rows; zero if none was in the way last time.
    blocked_wait: Duration,
    /// Lease changes of one that found no room.
    leases: LeaseChanges,
    /// What to write once the log is synced as far as it reaches: a checkpoint is never ahead of the log.
    unsynced: Option<Box<Snapshot>>,
}

impl Schedule {
    /// `applied`: what the checkpoint holds; `synced`: where the log ends, all of which is durable.
    pub fn new(applied: LogId, synced: Index, now: Duration) -> Schedule {
        Schedule {
            synced,
            kept: Index(0),
            written_kept: None,
            copied: Index(0),
            scrubs: Vec::new(),
            defragments: Vec::new(),
            running: false,
            written: applied,
            written_at: now,
            wal_bytes: 0,
            not_before: Duration::ZERO,
            full: None,
            wishes_wait_until: Duration::ZERO,
            wanted: false,
            pruning: false,
            garbage: false,
            blocked_wait: Duration::ZERO,
            leases: LeaseChanges::new(),
            unsynced: None,
        }
    }
}

impl Schedule {
    /// A copy has taken the place of the state. Nothing is written before it has its place on the disk.
    pub fn wait_for_copy(&mut self, last: LogId, wal_bytes: u64) {
        (self.synced, self.copied, self.written) = (last.index, last.index, last);
        (self.running, self.garbage, self.wal_bytes, self.kept) = (true, false, wal_bytes, last.index);
        (self.unsynced, self.written_kept) = (None, None);
        self.leases = LeaseChanges::new();
    }
}

impl Loop {
    /// A start removes what a compaction has left that a crash interrupted.
    pub(super) fn go_on_pruning(&mut self) {
        if self.shared.state.store.needs_pruning() || !self.shared.state.store.scrubbed(i64::MAX) {
            self.prune();
        }
    }

    /// A compaction was applied.
    pub(super) fn compacted(&mut self) {
        self.consistency.compacted();
        self.prune();
        if let Some((wait, _)) = &mut self.checkpoint.full {
            // Whoever looks after a full disk begins with that.
            *wait = Duration::ZERO;
        }
        let compacted = self.shared.state.store.stats().compacted;
        self.checkpoint.scrubs.iter_mut().for_each(|(revision, _)| *revision = compacted);
    }

    /// Somebody wants to know when a compaction has left nothing on disk.
    pub(super) fn scrub(&mut self, revision: i64, reply: Reply<()>) {
        // A later compaction has taken over what an unfinished one had left.
        self.checkpoint.scrubs.push((revision.max(self.shared.state.store.stats().compacted), reply));
        self.checkpoint.wanted = true;
    }

    /// Somebody wants the file rewritten, with all that is applied now in it.
    pub(super) fn want_defragmentation(&mut self, reply: Reply<()>) {
        if self.applied.index == Index(0) {
            // It has just joined. There is nothing to rewrite, and a checkpoint of nothing would name no members.
            return send(Some(reply), Ok(()));
        }
        self.checkpoint.defragments.push((self.applied.index, reply));
        self.checkpoint.wanted = true;
    }

    /// The disk has no room any more. The log gives back what it kept for others as far as it can, and its files go with a checkpoint: now, and not
    /// when one is due.
    pub(super) fn give_back_log(&mut self) {
        self.trim_log();
        self.checkpoint.wanted |= self.core.base().index > self.checkpoint.kept;
    }

    /// The log is durable up to here: a checkpoint that reached further can be written.
    pub(super) fn log_is_synced(&mut self, up_to: Index) {
        // With others, the log's end may be replaced by a shorter one. A copy of the state is durable itself.
        self.checkpoint.synced = up_to.max(self.checkpoint.copied);
        if let Some(snapshot) = self.checkpoint.unsynced.take_if(|snapshot| snapshot.position.applied.index <= up_to) {
            self.checkpoints.submit(Job::Checkpoint(snapshot));
        }
    }

    /// When a checkpoint that somebody waits for may begin, if it is only a matter of time.
    pub(super) fn wish_is_due(&self) -> Option<Duration> {
        let state = &self.checkpoint;
        let waits = state.wanted
            && !state.pruning
            && !state.running
            && state.full.is_none()
            && state.not_before <= state.wishes_wait_until;
        waits.then_some(state.wishes_wait_until)
    }

    fn prune(&mut self) {
        if !self.checkpoint.pruning {
            self.checkpoint.pruning = true;
            self.checkpoints.submit(Job::Prune);
        }
    }

    pub(super) fn start_checkpoint(&mut self, now: Duration) {
        let (state, limits) = (&self.checkpoint, &self.settings.thresholds);
        let applied = self.applied.index.0 - state.written.index.0;
        let due = state.wanted && !state.pruning && now >= state.wishes_wait_until
            || self.shared.recent_bytes.load(Ordering::Relaxed) >= limits.recent_bytes
            || self.log.written_bytes() - state.wal_bytes >= limits.wal_bytes && applied > 0
            || applied >= limits.entries
            || (applied > 0 || state.garbage) && now >= state.written_at + limits.interval;
        if due && !state.running && now >= state.not_before && self.may_have_room(now) {
            let snapshot = Box::new(self.snapshot());
            self.checkpoint.running = true;
            self.checkpoint.wal_bytes = self.log.written_bytes();
            self.checkpoint.wanted = false;
            if snapshot.position.applied.index <= self.checkpoint.synced {
                self.checkpoints.submit(Job::Checkpoint(snapshot));
            } else {
                self.checkpoint.unsynced = Some(snapshot);
                self.log.sync();
            }
        }
    }

    /// Whether it is worth trying after a checkpoint that found no room.
    fn may_have_room(&self, now: Duration) -> bool {
        let Some((wait, free)) = self.checkpoint.full else { return true };
        // Somebody who waits for a defragmentation may make room by it.
        now >= self.checkpoint.not_before + wait
            || self.free_bytes() >= free.saturating_add(MORE_ROOM)
            || !self.checkpoint.defragments.is_empty()
    }

    fn free_bytes(&self) -> u64 {
        self.shared.host.disk.free_bytes(&self.shared.data_dir).unwrap_or(0)
    }

    /// Everything that a checkpoint of this moment holds.
    fn snapshot(&mut self) -> Snapshot {
        let mut leases = std::mem::take(&mut self.checkpoint.leases);
        leases.extend(self.shared.lessor().take_changed());
        let tables_changed = std::mem::take(&mut self.applier.tables_changed);
        let (identity, log) = (self.shared.identity, self.shared.files.log.load(Ordering::Relaxed));
        let kept = self.core.base().min(self.applied);
        self.checkpoint.kept = kept.index;
        let has_moved = self.applied != self.checkpoint.written || Some(kept.index) != self.checkpoint.written_kept;
        Snapshot {
            has_moved,
            position: Position { identity, applied: self.applied, log, kept },
            rows: self.shared.state.store.checkpoint(),
            leases,
            tables: tables_changed.then(|| self.shared.state.tables()),
        }
    }

    pub(super) fn checkpointed(&mut self, outcome: Outcome) -> Result<(), Fault> {
        let now = self.shared.host.clock.now();
        match outcome {
            Outcome::Written { applied, .. } if applied.index < self.checkpoint.copied => {}
            Outcome::Full(snapshot) if snapshot.position.applied.index < self.checkpoint.copied => {}
            Outcome::Hashed(own) => self.hashed(own),
            Outcome::Placed(applied) => {
                self.checkpoint.running = false;
                // Another state had no room. Of this one the next checkpoint will tell.
                self.checkpoint.full = None;
                self.shared.checkpoint_full.store(false, Ordering::Relaxed);
                self.checkpoint.written_at = now;
                self.checkpoint.wanted |= self.cannot_wait_for_room();
                self.measure();
                return self.placed(applied);
            }
            Outcome::Pruned => {
                self.checkpoint.pruning = false;
                // A compaction that came while the last one was pruned starts over.
                if self.shared.state.store.needs_pruning() {
                    self.prune();
                }
                self.checkpoint.garbage = !self.shared.state.store.scrubbed(i64::MAX);
                self.checkpoint.wanted |= self.cannot_wait_for_room();
            }
            Outcome::Written { applied, took, blocked } => {
                self.checkpoint.running = false;
                self.checkpoint.written = applied;
                self.checkpoint.written_kept = Some(self.checkpoint.kept);
                self.checkpoint.written_at = now;
                if self.checkpoint.full.take().is_some() {
                    log::info!("the checkpoint has found room again");
                }
                self.shared.checkpoint_full.store(false, Ordering::Relaxed);
                self.log.release(self.checkpoint.kept);
                self.measure();
                for (_, reply) in
                    self.checkpoint.scrubs.extract_if(.., |(revision, _)| self.shared.state.store.scrubbed(*revision))
                {
                    send(Some(reply), Ok(()));
                }
                self.checkpoint.garbage = !self.shared.state.store.scrubbed(i64::MAX);
                // A copy of the state for somebody may have been in the way.
                if self.shared.state.store.needs_pruning() {
                    self.prune();
                }
                if blocked || !self.checkpoint.garbage {
                    self.defragment(applied.index);
                }
                self.checkpoint.blocked_wait = match blocked {
                    true => (self.checkpoint.blocked_wait * 2).clamp(BLOCKED_RETRY, BLOCKED_RETRY_MAX),
                    false => Duration::ZERO,
                };
                // Many checkpoints remove what a large compaction leaves. Between two of them the disk is as long for those who write.
                let rest = if self.shared.others_write() { took.min(REST_MAX) } else { Duration::ZERO };
                self.checkpoint.wishes_wait_until = now + rest.max(self.checkpoint.blocked_wait);
                self.checkpoint.wanted |= self.cannot_wait_for_room();
            }
            Outcome::Defragmented => self.measure(),
            Outcome::Full(snapshot) => {
                self.checkpoint.running = false;
                self.checkpoint.not_before = now + CHECKPOINT_RETRY;
                let waited = self.checkpoint.full.map_or(Duration::ZERO, |(wait, _)| wait.max(CHECKPOINT_RETRY));
                self.checkpoint.full = Some(((waited * 2).min(CHECKPOINT_RETRY_MAX), self.free_bytes()));
                self.checkpoint.wanted = true;
                self.shared.checkpoint_full.store(true, Ordering::Relaxed);
                self.applier.tables_changed |= snapshot.tables.is_some();
                self.checkpoint.leases = snapshot.leases;
                // A rewrite without free pages may be just what is needed.
                self.defragment(Index(u64::MAX));
            }
        }
        Ok(())
    }

    /// Whether what compactions have left to remove is worth a checkpoint now: to those who wait for it, or because room is short.
    /// Otherwise it goes with the next.
    fn cannot_wait_for_room(&self) -> bool {
        let used = self.shared.used_bytes.load(Ordering::Relaxed);
        let cramped = self.checkpoint.garbage && self.shared.quota_bytes.is_some_and(|quota| used > quota / 2);
        cramped
            || self.shared.state.store.is_littered()
            || !self.checkpoint.scrubs.is_empty()
            || !self.checkpoint.defragments.is_empty()
    }

    /// Starts the defragmentation that was asked for, if the checkpoint has come as far as those who asked.
    fn defragment(&mut self, written: Index) {
        let asked: Vec<_> =
            self.checkpoint.defragments.extract_if(.., |(index, _)| *index <= written).map(|(_, reply)| reply).collect();
        if !asked.is_empty() {
            self.checkpoints.submit(Job::Defragment(asked));
        }
    }

    /// Takes the checkpoint's size as the base of what the quota counts.
    fn measure(&self) {
        match self.shared.state.store.size() {
            Ok(size) => self.shared.used_bytes.store(size.in_use, Ordering::Relaxed),
            Err(fault) => self.shared.inbox.ask(Ask::Fail(fault)),
        }
        let recent = self.shared.state.store.stats().recent_bytes as u64;
        self.shared.recent_bytes.store(recent, Ordering::Relaxed);
    }
    /// Before a stop in good order: what a last checkpoint would hold, if there is anything new. The second is false if it has to wait for
    /// the log.
    pub(super) fn last_checkpoint(&mut self) -> Option<(Box<Snapshot>, bool)> {
        let snapshot = match self.checkpoint.unsynced.take() {
            None if !self.checkpoint.running && self.applied.index > self.checkpoint.written.index => Box::new(self.snapshot()),
            waiting => waiting?,
        };
        let synced = snapshot.position.applied.index <= self.checkpoint.synced;
        Some((snapshot, synced))
    }
}
