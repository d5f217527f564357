//! Gaps in the key history: the revisions that a sole voter has skipped after a power cut.
//!
//! The power cut may have destroyed writes whose revisions clients have seen. Those revisions lie
//! in the gap, so a read or a watch that names one is refused as compacted, and its client lists
//! again. The history on both sides of the gap stays readable.
//!
//! With L as the last surviving revision and S as the revision after the skip:
//!
//! | Request | Served | Refused |
//! |---|---|---|
//! | A read or a hash at | L and below, S and above | L + 1 to S - 1 |
//! | A watch from | L + 1 and below, S and above | L + 2 to S - 1, with S as `compact_revision` |
//! | With relaxed durability, a watch from | L and below, S and above | L + 1 to S - 1, likewise |
//! | A compaction at | Any revision | |
//!
//! Two kinds of client watch from L + 1. Most have seen L, and ask for the next revision. But etcd's
//! Go client resumes a watch that named no revision, and has had no event, at the revision of its
//! `created` response, so it may have seen L + 1. With relaxed durability, that write can be lost, and
//! both kinds list again. Otherwise only a disk that ignores syncs loses it, and both resume.
//!
//! # Gaps are derived from the rows
//!
//! Every write leaves a row until a later revision is compacted. Above the compacted revision, a
//! run of revisions without rows was therefore skipped. No format records a gap, and yet it
//! survives checkpoints, Raft snapshots and backups. Where the rows are ambiguous, the store
//! refuses, which costs a client one list:
//!
//! - **A run shorter than [`MIN_GAP`] is no gap.** kine's history has such runs, and so does a
//!   store with relaxed durability after a kill, which loses nothing.
//! - **Skips without a write between them form one run.** If its length is a multiple of
//!   [`POWER_CUT_SKIP`], the store has served the revision after each skip, and serves it again.
//! - **A compaction inside a gap may remove the row at L.** The compacted revision may then be a
//!   lost one, so every revision up to S - 1 is refused.
//!
//! # Gaps are no part of the state machine
//!
//! Applying an entry never consults the gaps, because releases up to 0.9 know none: their entries
//! must replay with the same result, and their members must reach the same state. A transaction is
//! therefore checked before it is proposed.

use crate::error::Error;

/// The number of revisions that a sole voter skips after a power cut.
pub(crate) const POWER_CUT_SKIP: u32 = 1_000_000;

/// The fewest revisions without rows that count as a gap. A power cut loses fewer than 640,000
/// (`wal/page_loss.rs`), so a compaction at a lost revision leaves more than this of its gap.
const MIN_GAP: i64 = 100_000;

/// The main revisions from `after + 1` to `end`, which have no row.
#[derive(Clone, Copy, Debug)]
struct Run {
    after: i64,
    end: i64,
}

impl Run {
    /// Whether `revision`, which is below `end`, may be that of a lost write.
    fn hides(self, revision: i64, compacted: i64) -> bool {
        if self.after < compacted {
            return self.end - compacted >= MIN_GAP;
        }
        let is_whole_skips = |to: i64| (to - self.after) % i64::from(POWER_CUT_SKIP) == 0;
        let is_between_skips = is_whole_skips(self.end) && is_whole_skips(revision);
        revision > self.after && self.end - self.after >= MIN_GAP && !is_between_skips
    }
}

/// The runs of revisions without rows that end at or after the compacted revision, oldest first.
/// Only the last one may be shorter than [`MIN_GAP`], because a further skip can extend it.
#[derive(Debug, Default)]
pub(super) struct Gaps(Vec<Run>);

impl Gaps {
    /// Records that the main revisions from `after + 1` to `end`, if any, have no row. Calls must
    /// be in revision order.
    #[inline]
    pub fn add(&mut self, after: i64, end: i64) {
        if end <= after {
            return;
        }
        match self.0.last_mut() {
            Some(last) if last.end == after => last.end = end,
            Some(last) if last.end - last.after < MIN_GAP => *last = Run { after, end },
            _ => self.0.push(Run { after, end }),
        }
    }

    /// Forgets the runs that end before the compacted revision.
    pub fn compact(&mut self, compacted: i64) {
        self.0.retain(|run| run.end >= compacted);
    }

    /// The end of the gap that hides `revision`, if one does.
    fn end_around(&self, revision: i64, compacted: i64) -> Option<i64> {
        let run = self.0.get(self.0.partition_point(|run| run.end <= revision))?;
        run.hides(revision, compacted).then_some(run.end)
    }

    /// Checks the revision that a client wants to read; 0 or less means the current one.
    ///
    /// # Errors
    /// `Compacted` if the revision is inside a gap. The caller checks the bounds of the history.
    #[inline]
    pub fn check_read(&self, revision: i64, compacted: i64) -> Result<(), Error> {
        let is_retained = revision > 0 && revision >= compacted;
        if is_retained && self.end_around(revision, compacted).is_some() {
            Err(Error::Compacted)
        } else {
            Ok(())
        }
    }

    /// The end of the gap, if a watch from `start_revision` must be refused.
    pub fn at_watch_start(
        &self,
        start_revision: i64,
        compacted: i64,
        is_relaxed: bool,
    ) -> Option<i64> {
        if !is_relaxed {
            self.end_around(start_revision - 1, compacted)?;
        }
        self.end_around(start_revision, compacted)
    }

    /// The number of skipped revisions after the compacted one.
    pub fn skipped(&self, compacted: i64) -> i64 {
        self.0.iter().map(|run| run.end - run.after.max(compacted)).sum()
    }

    /// The revision that lies `count` revisions before `current`, not counting skipped ones.
    pub fn revision_before(&self, current: i64, count: i64) -> i64 {
        let mut revision = current - count;
        for run in self.0.iter().rev() {
            if revision < run.end {
                revision -= run.end - run.after;
            }
        }
        revision
    }
}
