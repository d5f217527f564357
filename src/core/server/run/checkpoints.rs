//! Schedules the checkpoint thread's work: checkpoints, index pruning and defragmentation.
//!
//! # Compacted rows
//!
//! Compacted rows count as used until a checkpoint deletes them from the file. That figure decides
//! about the quota, the alarm, defragmentation and the repair of a full peer, so these cases get a
//! checkpoint at once:
//!
//! - The rows take at least 1 MiB, and four times as much as the checkpoint would write. A steady
//!   load never reaches that ratio, so an idle Kubernetes keeps its hourly checkpoint.
//! - There are more than 40,000 of them.
//! - The store exceeds half of its quota, its disk is full, or any member has raised the `NOSPACE`
//!   alarm.

use std::sync::Arc;
use std::time::Duration;

use super::bursts::Bursts;
use super::settings::Thresholds;
use crate::pb::etcdserverpb::AlarmType;
use crate::raft::{Core, Index, LogId};
use crate::server::io::Io;
use crate::server::message::{Input, Job, Responder, respond};
use crate::server::shared::Shared;
use crate::server::state::apply::Applier;
use crate::server::storage::checkpoint::{CheckpointBatch, LeaseChanges, Position};

/// Initial delay before retrying a checkpoint that failed on a full disk. It grows, because every
/// attempt writes until the disk is full again.
const FULL_RETRY: Duration = Duration::from_secs(2);
const FULL_RETRY_MAX: Duration = Duration::from_secs(600);
/// Additional free space that triggers such a retry early.
const FREED_BYTES: u64 = 1 << 20;
/// Initial delay before retrying to delete compacted rows that a reader still needs.
const BLOCKED_RETRY: Duration = Duration::from_millis(200);
const BLOCKED_RETRY_MAX: Duration = Duration::from_secs(10);
/// Longest pause between two requested checkpoints. The pause equals the duration of the previous
/// one, which can be hours if the machine was suspended.
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// A burst puts a checkpoint off until it has written this many times the rows of one.
const BURST_FACTOR: u64 = 4;
/// Fewest bytes of compacted rows that are worth a checkpoint of their own.
const MIN_RECLAIM_BYTES: u64 = 1 << 20;
/// Such a checkpoint must free this many times the bytes that it writes. Those become the next
/// compaction's garbage, so a steady load, such as an idle Kubernetes, would otherwise cause a
/// checkpoint with every compaction.
const RECLAIM_FACTOR: u64 = 4;

/// Decides when to write a checkpoint, and tracks the requests that wait for one. At most one
/// checkpoint is in progress, and it is never ahead of the synced WAL.
pub(super) struct Checkpoints {
    shared: Arc<Shared>,
    thresholds: Thresholds,
    bursts: Bursts,
    /// The last entry that is durable.
    synced: Index,
    /// The end of the last installed snapshot. Results for the state that it replaced are ignored.
    snapshot: Index,

    /// A checkpoint is in progress, or an installed snapshot is not durable yet.
    running: bool,
    /// A batch that waits for the WAL to be synced up to its applied index.
    unsynced: Option<Box<CheckpointBatch>>,
    /// The Raft log's base in the last batch. The WAL is retained after it.
    kept: Index,
    /// The WAL's byte counter when the last checkpoint started.
    wal_bytes: u64,

    /// The applied entry of the checkpoint on disk.
    written: LogId,
    /// The `kept` of the checkpoint on disk, if this process wrote it.
    written_kept: Option<Index>,
    written_at: Duration,

    /// No checkpoint starts before this time.
    not_before: Duration,
    /// After a failure on a full disk: the additional delay, and the free bytes at that time.
    full: Option<(Duration, u64)>,
    /// Lease changes of a failed checkpoint, which the next one has to include.
    leases: LeaseChanges,

    /// A checkpoint is wanted although no threshold has been reached.
    requested: bool,
    /// Requested checkpoints wait until this time, to yield to readers or to WAL syncs.
    requests_wait_until: Duration,
    /// Physical compactions, each waiting for the rows up to its revision to be deleted from disk.
    compactions: Vec<(i64, Responder<()>)>,
    /// Defragmentations, each waiting for a checkpoint that covers its index.
    defragments: Vec<(Index, Responder<()>)>,

    /// The key index is being pruned.
    pruning: bool,
    /// Checkpoints wait for the running pruning job, because they would write the rows that it
    /// finds.
    awaits_pruning: bool,
    /// A due checkpoint has waited for a pruning job. It does not wait for another, so that
    /// frequent compactions cannot starve it.
    has_awaited_pruning: bool,
    /// Compacted rows remain on disk.
    garbage: bool,
    /// Their size, as the checkpoint thread last measured it.
    compacted_bytes: u64,
    /// Current backoff for readers that still need compacted rows. Zero if none did last time.
    blocked_wait: Duration,
}

impl Checkpoints {
    /// `applied` is the end of the checkpoint on disk, and `synced` the end of the WAL.
    pub fn new(
        shared: Arc<Shared>,
        thresholds: Thresholds,
        applied: LogId,
        synced: Index,
        now: Duration,
    ) -> Checkpoints {
        Checkpoints {
            shared,
            thresholds,
            bursts: Bursts::new(now),
            synced,
            snapshot: Index(0),
            running: false,
            unsynced: None,
            kept: Index(0),
            wal_bytes: 0,
            written: applied,
            written_kept: None,
            written_at: now,
            not_before: Duration::ZERO,
            full: None,
            leases: LeaseChanges::new(),
            requested: false,
            requests_wait_until: Duration::ZERO,
            compactions: Vec::new(),
            defragments: Vec::new(),
            pruning: false,
            awaits_pruning: false,
            has_awaited_pruning: false,
            garbage: false,
            compacted_bytes: 0,
            blocked_wait: Duration::ZERO,
        }
    }

    /// Resumes a compaction that a crash interrupted.
    pub fn resume_pruning(&mut self, io: &Io) {
        if self.shared.state.store.needs_pruning() || self.has_compacted_rows() {
            self.prune(io);
        }
    }

    /// Responds once the rows compacted at `revision` are deleted from disk.
    pub fn await_physical_compaction(&mut self, revision: i64, responder: Responder<()>) {
        // A later compaction takes over the rows of an unfinished one.
        self.compactions.push((revision.max(self.shared.state.store.stats().compacted), responder));
        self.requested = true;
    }

    /// Defragments the file once it holds everything up to `applied`.
    pub fn request_defragmentation(&mut self, applied: Index, responder: Responder<()>) {
        if applied == Index(0) {
            // The member has just joined. There is nothing to rewrite, and a checkpoint without
            // members would be rejected as corrupt.
            return respond(responder, Ok(()));
        }
        self.defragments.push((applied, responder));
        self.requested = true;
    }

    /// Requests a checkpoint if it would release WAL entries, given the Raft log's current `base`.
    pub fn request_release(&mut self, base: Index) {
        self.requested |= base > self.kept;
    }

    /// Whether the file holds so many compacted rows that checkpoints are written to delete them,
    /// however much space there is.
    pub fn has_much_garbage(&self) -> bool {
        let written = self.shared.admission.recent_bytes();
        let is_large =
            self.compacted_bytes >= MIN_RECLAIM_BYTES.max(written.saturating_mul(RECLAIM_FACTOR));
        self.garbage && (is_large || self.shared.state.store.has_compaction_backlog())
    }

    /// The last entry that the checkpoint covers.
    pub fn written(&self) -> Index {
        self.written.index
    }

    /// The last entry that is durable.
    pub fn synced(&self) -> Index {
        self.synced
    }

    /// The index after which the checkpoint on disk needs the WAL, if this process wrote it.
    pub fn written_kept(&self) -> Option<Index> {
        self.written_kept
    }

    /// When a requested checkpoint may start, if it waits only for time to pass.
    pub fn requested_start(&self) -> Option<Duration> {
        let is_idle = !self.pruning && !self.running && self.full.is_none();
        (self.requested && is_idle && self.not_before <= self.requests_wait_until)
            .then_some(self.requests_wait_until)
    }

    /// Samples the load on the disk, and lets the WAL use its idle time. Also notices if space has
    /// become short since a compaction.
    pub fn tick(&mut self, now: Duration, io: &Io) {
        self.requested |= !self.running && self.should_reclaim();
        self.bursts.sample(now, io.wal.activity());
        io.wal.set_idle(self.bursts.is_idle());
    }

    /// Starts a checkpoint if one was requested or a threshold has been reached.
    pub fn start_if_due(
        &mut self,
        now: Duration,
        applied: LogId,
        core: &Core,
        applier: &mut Applier,
        io: &Io,
    ) {
        let limits = &self.thresholds;
        let entries = applied.index.0 - self.written.index.0;
        let is_large = self.shared.admission.recent_bytes() >= limits.recent_bytes
            || io.wal.written_bytes() - self.wal_bytes >= limits.wal_bytes && entries > 0;
        let due = self.requested && !self.pruning && now >= self.requests_wait_until
            || is_large && !self.may_wait_for_burst(io)
            || entries >= limits.entries
            || (entries > 0 || self.garbage) && now >= self.written_at + limits.interval;
        self.has_awaited_pruning = due && (self.has_awaited_pruning || self.awaits_pruning);
        if due
            && !self.running
            && !self.awaits_pruning
            && now >= self.not_before
            && self.may_have_space(now)
        {
            let batch = self.take_batch(applied, core, applier);
            self.running = true;
            self.wal_bytes = io.wal.written_bytes();
            (self.requested, self.has_awaited_pruning) = (false, false);
            if self.is_synced(&batch) {
                io.checkpointer.submit(Job::Checkpoint(batch));
            } else {
                self.unsynced = Some(batch);
                io.wal.sync();
            }
        }
    }

    /// The batch to write during a clean shutdown. It records that shutdown, unless it lacks an applied
    /// entry, or the member has yet to apply its WAL up to the entry `recovered`.
    pub fn final_batch(
        &mut self,
        applied: LogId,
        recovered: LogId,
        core: &Core,
        applier: &mut Applier,
    ) -> Option<Box<CheckpointBatch>> {
        // A new leader may have truncated the recovered entries.
        let has_replayed = applied.index >= recovered.index.min(core.last().index);
        let is_complete = has_replayed && applied.index > Index(0);
        let mut batch = match self.unsynced.take() {
            None if !self.running && (is_complete || applied.index > self.written.index) => {
                self.take_batch(applied, core, applier)
            }
            waiting => waiting?,
        };
        batch.is_final = is_complete && batch.position.applied == applied;
        Some(batch)
    }

    /// Whether the WAL is durable up to the end of `batch`, so that the batch may be written.
    pub fn is_synced(&self, batch: &CheckpointBatch) -> bool {
        batch.position.applied.index <= self.synced
    }

    /// Records that the WAL is durable up to `up_to`, and submits a batch that waited for that.
    pub fn on_wal_synced(&mut self, up_to: Index, io: &Io) {
        // This can decrease, because a new leader may truncate the log. A snapshot is durable by
        // itself.
        self.synced = up_to.max(self.snapshot);
        if let Some(batch) = self.unsynced.take_if(|batch| batch.position.applied.index <= up_to) {
            io.checkpointer.submit(Job::Checkpoint(batch));
        }
    }

    /// Starts pruning after a compaction was applied.
    pub fn on_compacted(&mut self, io: &Io) {
        self.awaits_pruning |= !self.has_awaited_pruning;
        self.prune(io);
        if let Some((delay, _)) = &mut self.full {
            // Compacting is the first step in recovering from a full disk, so retry soon.
            *delay = Duration::ZERO;
        }
        let compacted = self.shared.state.store.stats().compacted;
        for (revision, _) in &mut self.compactions {
            *revision = compacted;
        }
    }

    /// Frees the compacted rows that no checkpoint has written, and continues pruning if necessary.
    pub fn on_pruned(&mut self, compacted_bytes: u64, io: &Io) {
        self.compacted_bytes = compacted_bytes;
        (self.pruning, self.awaits_pruning) = (false, false);
        self.shared.state.store.release_compacted();
        self.shared.admission.on_applied();
        // Another compaction may have been applied meanwhile.
        if self.shared.state.store.needs_pruning() {
            self.prune(io);
        }
        self.garbage = self.has_compacted_rows();
        self.requested |= self.is_urgent();
    }

    /// Releases the WAL that a durable checkpoint covers, and serves the requests that waited for
    /// it.
    pub fn on_written(
        &mut self,
        applied: LogId,
        took: Duration,
        blocked: bool,
        compacted_bytes: u64,
        io: &Io,
    ) {
        if applied.index < self.snapshot {
            return;
        }
        let now = self.shared.host.clock.now();
        assert!(
            applied.index <= self.synced,
            "the checkpoint at {applied} is ahead of the WAL, at {}",
            self.synced
        );
        assert!(
            applied.index >= self.written.index,
            "the checkpoint has moved back from {} to {applied}",
            self.written
        );
        self.running = false;
        self.written = applied;
        self.written_kept = Some(self.kept);
        self.written_at = now;
        self.compacted_bytes = compacted_bytes;
        if self.full.take().is_some() {
            log::info!("checkpoint written: the disk has free space again");
        }
        self.shared.admission.set_checkpoint_full(false);
        io.wal.release(self.kept);
        self.remeasure();
        for (_, responder) in self.compactions.extract_if(.., |(revision, _)| {
            self.shared.state.store.is_compaction_finished(*revision)
        }) {
            respond(responder, Ok(()));
        }
        self.garbage = self.has_compacted_rows();
        // An outgoing snapshot may have suspended pruning.
        if self.shared.state.store.needs_pruning() {
            self.prune(io);
        }
        if blocked || !self.garbage {
            self.defragment(applied.index, io);
        }
        self.blocked_wait = if blocked {
            (self.blocked_wait * 2).clamp(BLOCKED_RETRY, BLOCKED_RETRY_MAX)
        } else {
            Duration::ZERO
        };
        // A large compaction takes many checkpoints. Leave the disk to writers for half of the
        // time.
        let pause = if self.shared.admission.should_yield_to_writes() {
            took.min(PAUSE_MAX)
        } else {
            Duration::ZERO
        };
        self.requests_wait_until = now + pause.max(self.blocked_wait);
        self.requested |= self.is_urgent();
    }

    /// Schedules the retry of a checkpoint that failed for lack of space.
    pub fn on_disk_full(&mut self, batch: CheckpointBatch, applier: &mut Applier, io: &Io) {
        if batch.position.applied.index < self.snapshot {
            return;
        }
        self.running = false;
        self.not_before = self.shared.host.clock.now() + FULL_RETRY;
        let waited = self.full.map_or(Duration::ZERO, |(delay, _)| delay.max(FULL_RETRY));
        self.full = Some(((waited * 2).min(FULL_RETRY_MAX), self.free_bytes()));
        self.requested = true;
        self.shared.admission.set_checkpoint_full(true);
        if batch.tables.is_some() {
            applier.mark_tables_changed();
        }
        self.leases = batch.leases;
        // Defragmenting may free the space that the checkpoint needs.
        self.defragment(Index(u64::MAX), io);
    }

    /// Suspends checkpoints until the installed snapshot is durable.
    pub fn on_snapshot_installed(&mut self, last: LogId, wal_bytes: u64) {
        (self.synced, self.snapshot, self.written) = (last.index, last.index, last);
        (self.running, self.garbage, self.wal_bytes, self.kept) =
            (true, false, wal_bytes, last.index);
        (self.unsynced, self.written_kept) = (None, None);
        self.leases = LeaseChanges::new();
    }

    pub fn on_snapshot_committed(&mut self) {
        self.running = false;
        // An earlier disk-full failure applied to the replaced state.
        self.full = None;
        self.shared.admission.set_checkpoint_full(false);
        self.written_at = self.shared.host.clock.now();
        self.requested |= self.is_urgent();
        self.remeasure();
    }

    /// Updates the quota accounting after the checkpoint file has changed.
    pub fn remeasure(&self) {
        if let Err(fault) = self.shared.admission.remeasure() {
            self.shared.inbox.push(Input::Fail(fault));
        }
    }

    /// Collects all changes since the previous batch.
    fn take_batch(
        &mut self,
        applied: LogId,
        core: &Core,
        applier: &mut Applier,
    ) -> Box<CheckpointBatch> {
        let Shared { state, storage, .. } = &*self.shared;
        let mut leases = std::mem::take(&mut self.leases);
        leases.extend(state.lessor().take_changed());
        let kept = core.base().min(applied);
        self.kept = kept.index;
        Box::new(CheckpointBatch {
            has_moved: applied != self.written || Some(kept.index) != self.written_kept,
            position: Position {
                identity: storage.identity(),
                applied,
                log: storage.wal_number(),
                kept,
            },
            rows: state.store.checkpoint(),
            leases,
            tables: applier.take_tables_changed().then(|| state.tables()),
            has_auth: state.auth.epoch().is_used(),
            is_final: false,
        })
    }

    fn prune(&mut self, io: &Io) {
        if !self.pruning {
            self.pruning = true;
            io.checkpointer.submit(Job::Prune);
        }
    }

    /// Starts one defragmentation for all requests that a checkpoint up to `written` satisfies.
    fn defragment(&mut self, written: Index, io: &Io) {
        let ready: Vec<_> = self
            .defragments
            .extract_if(.., |(index, _)| *index <= written)
            .map(|(_, responder)| responder)
            .collect();
        if !ready.is_empty() {
            io.checkpointer.submit(Job::Defragment(ready));
        }
    }

    /// Whether a checkpoint that has reached its size is better written after the current burst.
    fn may_wait_for_burst(&self, io: &Io) -> bool {
        let admission = &self.shared.admission;
        let max_bytes = self.thresholds.recent_bytes.saturating_mul(BURST_FACTOR);
        admission.should_yield_to_writes()
            && admission.may_defer_checkpoint()
            && self.bursts.is_short_and_slow(io.wal.activity(), max_bytes)
    }

    /// Whether a checkpoint is worth trying, given that the previous one may have found the disk
    /// full.
    fn may_have_space(&self, now: Duration) -> bool {
        let Some((delay, free)) = self.full else { return true };
        // A pending defragmentation runs after the attempt and may free space.
        now >= self.not_before + delay
            || self.free_bytes() >= free.saturating_add(FREED_BYTES)
            || !self.defragments.is_empty()
    }

    /// Whether a checkpoint is needed although no threshold has been reached.
    fn is_urgent(&self) -> bool {
        self.should_reclaim() || !self.compactions.is_empty() || !self.defragments.is_empty()
    }

    /// Whether deleting compacted rows justifies a checkpoint now. Otherwise the next regular
    /// checkpoint deletes them.
    ///
    /// Until then they count as used: towards the quota, in the reports to peers, and in every
    /// decision about space.
    fn should_reclaim(&self) -> bool {
        let Shared { admission, state, .. } = &*self.shared;
        let is_short = admission.exceeds_half_of_quota()
            || admission.was_disk_full()
            || state.alarms().is_active(AlarmType::Nospace);
        self.garbage && is_short || self.has_much_garbage()
    }

    fn has_compacted_rows(&self) -> bool {
        !self.shared.state.store.is_compaction_finished(i64::MAX)
    }

    fn free_bytes(&self) -> u64 {
        self.shared.host.disk.free_bytes(self.shared.storage.data_dir()).unwrap_or(0)
    }
}
