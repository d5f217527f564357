//! Decides whether the next sync waits for the writers that the last one acknowledged.
//!
//! A sync takes everything that is queued. Writers that each wait for their response therefore
//! split into two groups, which sync in turn, and every write takes two syncs. If the responses and
//! the next requests take less time than a sync, it is faster to wait for them, and the disk gets
//! half as many flushes.
//!
//! The writers may not come back, so the wait is limited to the time of two syncs, and becomes rare
//! while it keeps failing.
//!
//! A follower's sync may acknowledge nothing, because the other members were faster. It therefore
//! counts only uncommitted entries, and so starts its sync together with the leader's.

use std::time::Duration;

use crate::raft::{Entry, Index};

/// A sync that acknowledged fewer entries causes no wait, so a lone writer never waits.
const MIN_ENTRIES: usize = 4;
/// On a faster disk, the CPU is the limit, and two groups keep it busy during the syncs.
const MIN_SYNC: Duration = Duration::from_millis(2);
/// The limit of a wait, in syncs. A timeout splits the writers into two groups, so it must allow
/// for a slow round.
const MAX_WAIT_SYNCS: u32 = 2;
const MAX_WAIT: Duration = Duration::from_millis(20);
/// The moving average covers about this many syncs.
const AVERAGED_SYNCS: u32 = 16;
/// A slower sync counts as this slow, so that one stall does not dominate the average.
const MAX_SAMPLE: Duration = Duration::from_millis(100);
/// After a failed wait, up to 2 to the power of this many syncs follow without one.
const MAX_BACKOFF: u32 = 7;
/// Each complete group earns this many timeouts without a backoff. A checkpoint on any member
/// causes a few timeouts, and a member that backed off would make the others' waits fail too.
const RETRIES_PER_GROUP: u32 = 4;
const MAX_RETRIES: u32 = 16;

/// How long to delay the next sync.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Delay {
    /// The delay ends once this many uncommitted entries are queued.
    pub entries: usize,
    pub timeout: Duration,
}

/// Infers the number of writers from the entries that await their commit.
#[derive(Default)]
pub(super) struct Writers {
    /// The commit index at the last batch that this member received as a follower.
    committed: Index,
    /// The most uncommitted entries since the last sync. A leader has 0.
    peak: u64,
    /// The same before that sync. A follower that lags can sync twice during one round of the
    /// writers.
    previous_peak: u64,
}

impl Writers {
    /// Records that a follower has received the entries up to `last`.
    pub fn on_replicated(&mut self, last: Index, committed: Index) {
        self.committed = committed;
        self.peak = self.peak.max(last.0.saturating_sub(committed.0));
    }

    /// Returns the number of writers after a sync of `synced` entries, during which `queued` more
    /// have arrived.
    pub fn on_synced(&mut self, synced: usize, queued: usize) -> usize {
        let peak = self.peak.max(self.previous_peak);
        self.previous_peak = std::mem::take(&mut self.peak);
        if peak == 0 {
            synced.saturating_add(queued)
        } else {
            usize::try_from(peak).unwrap_or(usize::MAX)
        }
    }

    /// How many of the `queued` entries have a writer that still waits.
    pub fn waiting(&self, queued: &[Entry]) -> usize {
        queued.len() - queued.partition_point(|entry| entry.id.index <= self.committed)
    }
}

/// The history that the decision depends on.
#[derive(Default)]
pub(super) struct GroupCommit {
    average_sync: Duration,
    /// The number of coming timeouts that cause no backoff.
    retries: u32,
    backoff: u32,
    /// The number of coming syncs that cause no wait.
    skipped: u32,
    /// Whether the last delay waits for more entries than the sync before it had.
    is_growing: bool,
}

impl GroupCommit {
    /// Records a sync of `synced` entries, and returns the delay of the next, if any. `writers` is
    /// the result of [`Writers::on_synced`]. The caller reports the end of a delay to
    /// [`GroupCommit::on_delay_ended`].
    pub fn on_synced(&mut self, synced: usize, took: Duration, writers: usize) -> Option<Delay> {
        self.average_sync =
            (self.average_sync * (AVERAGED_SYNCS - 1) + took.min(MAX_SAMPLE)) / AVERAGED_SYNCS;
        if self.skipped > 0 {
            self.skipped -= 1;
            return None;
        }
        let is_useful = synced >= MIN_ENTRIES && self.average_sync >= MIN_SYNC;
        self.is_growing = writers > synced;
        is_useful.then(|| Delay {
            entries: writers,
            timeout: (self.average_sync * MAX_WAIT_SYNCS).min(MAX_WAIT),
        })
    }

    /// Independent arrivals can fill a batch too, so a group counts as complete only if it has
    /// stopped growing.
    pub fn on_delay_ended(&mut self, has_timed_out: bool) {
        if has_timed_out && self.retries > 0 {
            self.retries -= 1;
        } else if has_timed_out {
            self.skipped = (1 << self.backoff) - 1;
            self.backoff = (self.backoff + 2).min(MAX_BACKOFF);
        } else if !self.is_growing {
            self.backoff = 0;
            self.retries = (self.retries + RETRIES_PER_GROUP).min(MAX_RETRIES);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;
    use crate::raft::{EntryKind, LogId, Term};

    const SYNC: Duration = Duration::from_millis(10);
    const SYNCS: usize = 1000;

    #[derive(Default)]
    struct Outcome {
        entries: usize,
        delays: usize,
        elapsed: Duration,
    }

    /// Simulates [`SYNCS`] syncs of the entries that arrive at the given times. With `turnaround`,
    /// each acknowledged entry causes another, and the responses take that long each, one after the
    /// other.
    fn simulate(
        sync: Duration,
        mut arrivals: VecDeque<Duration>,
        turnaround: Option<Duration>,
    ) -> Outcome {
        let mut group = GroupCommit::default();
        let mut outcome = Outcome::default();
        let mut now = Duration::ZERO;
        for _ in 0..SYNCS {
            now = now.max(arrivals[0]);
            let synced = arrivals.drain(..arrivals.partition_point(|at| *at <= now)).count();
            now += sync;
            outcome.entries += synced;
            let delay =
                group.on_synced(synced, sync, synced + arrivals.partition_point(|at| *at <= now));
            for _ in 0..synced {
                let start = arrivals.back().map_or(now, |last| now.max(*last));
                arrivals.extend(turnaround.map(|turnaround| start + turnaround));
            }
            if let Some(Delay { entries, timeout }) = delay {
                let complete = arrivals.get(entries - 1).copied().filter(|at| *at <= now + timeout);
                group.on_delay_ended(complete.is_none());
                now = complete.unwrap_or(now + timeout);
                outcome.delays += 1;
            }
        }
        Outcome { elapsed: now, ..outcome }
    }

    fn writers(count: u32, sync: Duration, turnaround: Duration) -> Outcome {
        simulate(sync, (0..count).map(|writer| turnaround * writer).collect(), Some(turnaround))
    }

    #[test]
    fn waiting_writers_share_one_sync() {
        let outcome = writers(32, SYNC, Duration::from_micros(100));
        assert!(outcome.entries > 31 * SYNCS, "{} entries", outcome.entries);
        assert!(outcome.elapsed < (SYNC + Duration::from_micros(3_300)) * SYNCS as u32);
    }

    #[test]
    fn few_writers_and_fast_disks_never_wait() {
        assert_eq!(writers(1, SYNC, Duration::from_micros(100)).delays, 0);
        assert_eq!(writers(3, SYNC, Duration::from_micros(100)).delays, 0);
        assert_eq!(writers(32, Duration::from_millis(1), Duration::from_micros(10)).delays, 0);
    }

    #[test]
    fn slow_writers_and_independent_arrivals_rarely_wait() {
        let slow = writers(32, SYNC, Duration::from_millis(2));
        let steady = simulate(SYNC, (0..20_000).map(Duration::from_millis).collect(), None);
        for outcome in [slow, steady] {
            assert!(outcome.delays < SYNCS / 20, "{} delays", outcome.delays);
        }
    }

    #[test]
    fn complete_groups_earn_a_limited_number_of_retries() {
        for (groups, retries) in [(0, 0), (1, RETRIES_PER_GROUP), (100, MAX_RETRIES)] {
            let mut group = GroupCommit { average_sync: SYNC, ..GroupCommit::default() };
            let mut delays = 0;
            while delays < 1000 && group.on_synced(32, SYNC, 32).is_some() {
                group.on_delay_ended(delays >= groups);
                delays += 1;
            }
            // The first backoff skips no sync, and the second ends the loop.
            assert_eq!(delays - groups, retries + 2, "after {groups} complete groups");
        }
    }

    #[test]
    fn lagging_follower_waits_for_one_round_of_writers() {
        let mut writers = Writers::default();
        for (last, committed) in [(32, 0), (64, 32), (96, 64), (106, 96)] {
            writers.on_replicated(Index(last), Index(committed));
        }
        let entry = |index| Entry {
            id: LogId { term: Term(1), index },
            kind: EntryKind::Normal,
            data: Default::default(),
        };
        let queued: Vec<Entry> = (65..=106).map(Index).map(entry).collect();
        assert_eq!(writers.on_synced(64, queued.len()), 32);
        assert_eq!(writers.waiting(&queued), 10);
        assert_eq!(writers.on_synced(42, 0), 32);
        assert_eq!(writers.on_synced(5, 2), 7, "the member has become the leader");
    }

    #[test]
    fn stall_causes_a_short_wait() {
        let delay = GroupCommit::default().on_synced(10, Duration::from_secs(80), 15);
        assert_eq!(
            delay,
            Some(Delay { entries: 15, timeout: MAX_SAMPLE / AVERAGED_SYNCS * MAX_WAIT_SYNCS })
        );
    }
}
