//! Relaxed durability: entries are acknowledged once written, before they are synced. They survive
//! a process crash, because the kernel has them, but may be lost in a power cut.
//!
//! A *run* is the frames that one sync makes durable. Runs do not share sectors. Every frame but
//! the first of a run records where the run starts, which is how far the WAL was synced when the
//! frame was written. `tail.rs` uses this to distinguish a torn tail from corruption.
//!
//! Invariants:
//!
//! - At most one run is unsynced, and it is at the end of the newest segment.
//! - The unsynced run holds at most the segment header's `max_unsynced` entries, so recovery can
//!   bound the loss.
//! - A frame that must be durable makes all earlier frames durable in the same sync.

use std::time::Duration;

use crate::error::Fault;
use crate::raft::{Entry, HardState};

use super::frame;
use super::record::{InRun, Payload};
use super::segment::Segment;
use super::{AppendError, Appended, SyncMode, Wal, write_frame};

/// Maximum size of the unsynced run in bytes.
const MAX_UNSYNCED_BYTES: u64 = 1 << 20;

/// The frames that are written but not yet synced.
#[derive(Clone, Copy, Debug)]
pub(super) struct Run {
    /// Offset of the run's first frame, or of the next frame if the run is empty.
    start: u64,
    /// The CRC chain at `start`.
    chain: u32,
    entries: usize,
}

impl Run {
    /// An empty run at the segment's append position.
    pub(super) fn at_end_of(segment: &Segment) -> Run {
        Run { start: segment.end, chain: segment.chain, entries: 0 }
    }

    /// Counts the entries of one more frame.
    pub(super) fn add(&mut self, entries: &[Entry]) {
        self.entries += entries.len();
    }
}

impl Wal {
    /// Like [`Wal::append`], but defers the sync where it can, so a power cut may lose the batch.
    ///
    /// A new term or vote, entries that replace others, and a batch that exceeds the limits on
    /// unsynced data are still synced at once. [`Wal::is_synced`] shows which happened.
    pub fn append_relaxed(
        &mut self,
        hard_state: Option<HardState>,
        entries: &[Entry],
    ) -> Result<Appended, AppendError> {
        self.append_with(SyncMode::Deferred, hard_state, entries)
    }

    /// Makes all written frames durable, and returns the duration of the sync.
    ///
    /// # Errors
    /// Fails if this sync or an earlier write failed.
    pub fn sync(&mut self) -> Result<Duration, Fault> {
        if self.is_synced() {
            return Ok(Duration::ZERO);
        }
        if self.failed {
            return Err(Fault::new(format!(
                "cannot write to the WAL in {}: an earlier write failed",
                self.dir.display()
            )));
        }
        let took = self.sync_file(&self.current).inspect_err(|_| self.failed = true)?;
        self.end_run();
        Ok(took)
    }

    /// Whether all written frames are durable.
    pub fn is_synced(&self) -> bool {
        self.current.end == self.run.start
    }

    /// Syncs the WAL and appends a clean-shutdown marker, which proves to recovery that no entry
    /// was lost.
    ///
    /// Without relaxed durability the marker is unnecessary. It is also skipped if there is no
    /// space for it; recovery then assumes a possible loss.
    pub fn mark_clean_shutdown(&mut self) -> Result<(), Fault> {
        self.sync()?;
        let payload = Payload { clean_shutdown: true, ..Payload::default() };
        let bytes = frame::total(payload.size(), self.current.header.unit());
        if self.current.header.max_unsynced == 0
            || self.clean
            || self.failed
            || bytes > self.current.remaining_bytes()
        {
            return Ok(());
        }
        let through = !self.options.no_fsync;
        match write_frame(&mut self.buffer, &self.current, through, &payload) {
            Ok(written) => {
                self.current.end += bytes;
                self.current.chain = written.crc;
                self.clean = true;
                if written.durable {
                    self.end_run();
                    return Ok(());
                }
                self.sync().map(drop)
            }
            Err(AppendError::Full) => Ok(()),
            Err(AppendError::Fault(fault)) => {
                self.failed = true;
                Err(fault)
            }
        }
    }

    /// Whether the sync of a frame of `bytes` bytes may be deferred.
    pub(super) fn may_defer_sync(&self, payload: &Payload<'_>, bytes: u64) -> bool {
        let changes_term_or_vote = |state: HardState| {
            (state.term, state.vote) != (self.hard_state.term, self.hard_state.vote)
        };
        let replaces =
            payload.entries.first().is_some_and(|entry| entry.id.index <= self.last.index);
        let entries = self.run.entries + payload.entries.len();
        let limit = usize::try_from(self.current.header.max_unsynced).unwrap_or(usize::MAX);
        limit > 0
            && entries <= limit
            && self.current.end + bytes - self.run.start <= MAX_UNSYNCED_BYTES
            && !replaces
            // If this frame were lost, the WAL would wrongly end with the clean-shutdown marker.
            && !self.clean
            && !payload.hard_state.is_some_and(changes_term_or_vote)
    }

    /// The run record for the next frame, or `None` if that frame starts a run.
    pub(super) fn in_run(&self) -> Option<InRun> {
        let Run { start, chain, .. } = self.run;
        let back =
            u32::try_from(self.current.end - start).expect("a run is far shorter than 4 GiB");
        (back > 0).then_some(InRun { back, chain })
    }

    /// Records that all frames are durable. The next frame starts a new run in a new sector or
    /// page.
    pub(super) fn end_run(&mut self) {
        self.current.end = self.current.next_run();
        self.current.note_synced();
        self.run = Run::at_end_of(&self.current);
    }
}
