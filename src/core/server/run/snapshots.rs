//! Raft snapshots in flight, and compaction of the in-memory Raft log, which decides when a
//! follower needs one.
//!
//! The in-memory Raft log spares lagging followers a snapshot. It keeps
//! `--snapshot-catchup-entries`, plus the entries that reachable followers still need, up to
//! 32 MiB. During a snapshot transfer the limit is 128 MiB, or the snapshot would be obsolete on a
//! slow link. A low `--memory-limit` reduces both (`memory/table.rs`).
//!
//! The checkpoint records where the retained WAL begins, so the log survives a restart and rolling
//! restarts need no snapshots. A follower whose checkpoint cannot keep up stops accepting entries
//! until it can.
//!
//! A failed transfer is retried after five seconds, with exponential backoff. A receiver that ran
//! out of disk space rejects snapshots for ten minutes, or until it has space.

use std::collections::BTreeMap;
use std::time::Duration;

use super::contacts::Contacts;
use super::settings::Settings;
use crate::error::Fault;
use crate::metrics;
use crate::raft::{Core, Event, Index, LogId, MemberId, Message};
use crate::server::io::Io;
use crate::server::message::Job;
use crate::server::shared::Shared;
use crate::server::storage::snapshot::{ReceivedSnapshot, SnapshotCommit};

/// Bytes of entries that the Raft log keeps for followers, unless its budget is smaller. During a
/// snapshot transfer it uses the whole budget: the transfer is wasted if the entries after it are
/// gone.
const USUAL_LOG_BYTES: usize = 32 << 20;
/// The same on a full disk, for entries that no active follower needs. The WAL holds them too, and
/// could by itself keep a small disk full.
const FULL_DISK_LOG_BYTES: usize = 4 << 20;
/// The Raft log is compacted in steps of up to this many entries.
const COMPACTION_STEP: u64 = 256;
/// How long the entries after a delivered snapshot are kept for its receiver.
const CATCHUP_TIMEOUT: Duration = Duration::from_secs(600);
/// Time for a receiver to install a snapshot and acknowledge it, which takes a few syncs. A slower
/// receiver rejects the next snapshot. The wait is bounded because it may have lost this one in a
/// power failure.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(5);
/// Initial delay before a failed snapshot is resent. It doubles, because each attempt may write the
/// whole state to the receiver's disk, unless the receiver is needed for a quorum.
const RESEND_DELAY: Duration = Duration::from_secs(5);
const RESEND_DELAY_MAX: Duration = Duration::from_secs(300);

/// A follower's snapshot, from its arrival until it is the durable checkpoint.
#[derive(Default)]
pub(super) struct IncomingSnapshot {
    /// A snapshot that Raft has not seen yet, with the message that announced it.
    received: Option<(Message, Box<ReceivedSnapshot>)>,
    /// An installed snapshot that is not durable yet: the sequence number of the new WAL's first
    /// batch, and the commit to run once that batch is durable.
    committing: Option<(u64, Option<SnapshotCommit>)>,
    /// The highest WAL sequence number that was held back meanwhile.
    held_back: u64,
}

impl IncomingSnapshot {
    pub fn on_received(&mut self, message: Message, snapshot: Box<ReceivedSnapshot>) {
        self.received = Some((message, snapshot));
    }

    /// The message that offers the received snapshot to Raft, once a leader is known. The sender
    /// may have lost its leadership, but the snapshot holds only committed entries, so it is
    /// attributed to the current leader.
    pub fn message_for(&self, core: &Core) -> Option<Message> {
        let (message, _) = self.received.as_ref()?;
        let from = if message.term >= core.term() { message.from } else { core.leader()? };
        Some(Message { from, term: message.term.max(core.term()), ..message.clone() })
    }

    /// Drops a snapshot that Raft was offered and did not install.
    pub fn discard_unused(&mut self) {
        if self.received.take().is_some() {
            log::info!("discarding the received snapshot: it is no longer needed");
        }
    }

    /// Takes the received snapshot, which must end at `last`.
    pub fn take(&mut self, last: LogId) -> Result<ReceivedSnapshot, Fault> {
        match self.received.take() {
            Some((_, snapshot)) if snapshot.commit.applied() == last => Ok(*snapshot),
            _ => Err(Fault::new(format!(
                "cannot install the snapshot at {last}: it has not been received"
            ))),
        }
    }

    /// Schedules `commit` to run when WAL batch `wal_seq` is durable.
    pub fn commit_after(&mut self, wal_seq: u64, commit: SnapshotCommit) {
        self.committing = Some((wal_seq, Some(commit)));
        self.held_back = 0;
    }

    /// Limits the WAL's progress to the batches that would survive a crash. The new WAL is not
    /// found by recovery until the snapshot is committed, which this method starts.
    pub fn limit_persisted(&mut self, wal_seq: u64, io: &Io) -> u64 {
        let Some((first, commit)) = self.committing.as_mut().filter(|(first, _)| wal_seq >= *first)
        else {
            return wal_seq;
        };
        self.held_back = self.held_back.max(wal_seq);
        if let Some(commit) = commit.take() {
            io.checkpointer.submit(Job::CommitSnapshot(commit));
        }
        *first - 1
    }

    /// Records that the snapshot is durable. Returns the WAL progress that was held back.
    pub fn on_committed(&mut self, applied: LogId) -> u64 {
        log::info!(applied:% = applied; "snapshot saved to disk");
        metrics::SNAPSHOTS_INSTALLING.set(0);
        self.committing = None;
        self.held_back
    }
}

/// The snapshots that a leader is sending or has sent recently.
#[derive(Default)]
pub(super) struct OutgoingSnapshots {
    transfers: BTreeMap<MemberId, Transfer>,
}

#[derive(Default)]
struct Transfer {
    /// The Raft log is kept after this index. `None` if the transfer failed or the snapshot is
    /// installed.
    pinned: Option<Index>,
    /// When the transfer succeeded or failed. `None` while it runs.
    finished_at: Option<Duration>,
    /// When to report the end of the transfer to Raft.
    report_at: Option<Duration>,
    /// Consecutive failed transfers.
    failures: u32,
}

impl OutgoingSnapshots {
    pub fn on_started(&mut self, to: MemberId, applied: Index) {
        let transfer = self.transfers.entry(to).or_default();
        *transfer =
            Transfer { pinned: Some(applied), failures: transfer.failures, ..Transfer::default() };
    }

    /// Records the end of a transfer. Raft is informed only after a delay. Otherwise it would send
    /// another snapshot before the receiver has acknowledged this one or freed disk space.
    pub fn on_sent(
        &mut self,
        to: MemberId,
        delivered: bool,
        now: Duration,
        is_needed_for_quorum: bool,
    ) {
        let transfer = self.transfers.entry(to).or_default();
        let delay = if delivered {
            transfer.failures = 0;
            INSTALL_TIMEOUT
        } else {
            transfer.pinned = None;
            transfer.failures += 1;
            let doublings = if is_needed_for_quorum { 0 } else { (transfer.failures - 1).min(10) };
            RESEND_DELAY.saturating_mul(1 << doublings).min(RESEND_DELAY_MAX)
        };
        (transfer.finished_at, transfer.report_at) = (Some(now), Some(now + delay));
    }

    /// Reports to Raft the transfers whose delay has elapsed.
    pub fn report_finished(&mut self, now: Duration, core: &mut Core) -> Result<(), Fault> {
        for (to, transfer) in &mut self.transfers {
            if transfer.report_at.take_if(|at| now >= *at).is_some() {
                core.step(Event::SnapshotDone(*to))?;
            }
        }
        Ok(())
    }

    /// Drops applied entries from the in-memory Raft log, except those needed by an active follower
    /// that is not too far behind. Any other follower will get a snapshot.
    pub fn compact_log(
        &mut self,
        core: &mut Core,
        applied: Index,
        contacts: &Contacts,
        settings: &Settings,
        shared: &Shared,
    ) {
        let conf = core.conf();
        let base = core.base().index;
        if conf.voters.len() + conf.learners.len() == 1 {
            // There is no follower to send entries to, and recovery reads them from the WAL.
            return core.compact(applied);
        }
        let catchup = settings.catchup_entries;
        let must_shrink =
            core.log_bytes() > FULL_DISK_LOG_BYTES && shared.admission.was_disk_full();
        let step = if must_shrink { 1 } else { catchup.clamp(1, COMPACTION_STEP) };
        let usual_bytes = USUAL_LOG_BYTES.min(settings.catchup_bytes);
        if !must_shrink
            && applied.0 < base.0.saturating_add(catchup).saturating_add(step)
            && core.log_bytes() <= usual_bytes
        {
            return;
        }
        let matched: BTreeMap<MemberId, Index> = core.matched().collect();
        self.unpin_finished(&matched, shared.host.clock.now());
        let pinned = self.transfers.values().filter_map(|transfer| transfer.pinned).min();
        let followers = matched
            .iter()
            .filter(|(member, matched)| contacts.is_active(**member) && **matched >= base);
        let needed = followers.map(|(_, matched)| *matched).chain(pinned).min();
        let for_space =
            if must_shrink { core.compaction_index_for(FULL_DISK_LOG_BYTES) } else { base };
        let up_to =
            Index(applied.0.saturating_sub(catchup)).max(for_space).min(needed.unwrap_or(applied));
        // This member's own memory and disk limits take priority over slow followers.
        let for_snapshot = pinned.is_some() && !shared.admission.is_disk_full();
        let max_bytes = if for_snapshot { settings.catchup_bytes } else { usual_bytes };
        let up_to = up_to.max(core.compaction_index_for(max_bytes)).min(applied);
        if up_to.0 >= base.0 + step {
            core.compact(up_to);
        } else if core.log_bytes() > settings.catchup_bytes {
            // Large entries exceed the budget before they make up a step.
            core.compact(core.compaction_index_for(settings.catchup_bytes).min(applied));
        }
    }

    /// Stops keeping entries for receivers that have installed their snapshot or have timed out.
    fn unpin_finished(&mut self, matched: &BTreeMap<MemberId, Index>, now: Duration) {
        self.transfers.retain(|to, transfer| {
            let Some(matched) = matched.get(to) else { return false };
            let is_pending = transfer.pinned.is_none_or(|pinned| *matched < pinned)
                && transfer.finished_at.is_none_or(|at| now < at + CATCHUP_TIMEOUT);
            if !is_pending {
                transfer.pinned = None;
            }
            // Raft sends this member nothing else until the end of the transfer is reported.
            is_pending || transfer.report_at.is_some()
        });
    }
}
