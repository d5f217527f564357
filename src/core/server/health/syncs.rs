//! The WAL syncs of the last minutes, from differences of the latency histogram. A sync pays
//! nothing for this.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use crate::metrics;

/// The histogram bucket above which a sync is slow, in seconds.
const SLOW_BOUND_SECS: f64 = 1.024;
/// The number of samples kept. With one a minute, they cover nine to ten minutes.
const SAMPLES: usize = 10;
/// Fewest syncs whose mean says something about the disk.
const MIN_SYNCS_FOR_MEAN: u64 = 100;

/// The WAL syncs of a period.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SyncCounts {
    pub all: u64,
    /// Those that took over a second.
    pub slow: u64,
    /// The sum of all durations.
    pub time: Duration,
}

impl SyncCounts {
    /// The syncs since the process started.
    pub fn total() -> SyncCounts {
        let values = metrics::WAL_FSYNC.values();
        let is_fast = |(bound, _): &&(String, u64)| {
            bound.parse().is_ok_and(|bound: f64| bound <= SLOW_BOUND_SECS)
        };
        let fast = values.buckets.iter().rfind(is_fast).map_or(0, |(_, count)| *count);
        SyncCounts {
            all: values.count(),
            slow: values.count() - fast,
            time: Duration::from_secs_f64(values.sum),
        }
    }

    /// The mean duration in microseconds; 0 if there are too few syncs.
    pub fn mean_us(self) -> u64 {
        if self.all < MIN_SYNCS_FOR_MEAN {
            0
        } else {
            u64::try_from(self.time.as_micros()).unwrap_or(u64::MAX) / self.all
        }
    }

    /// The syncs between two totals.
    pub fn since(self, earlier: SyncCounts) -> SyncCounts {
        SyncCounts {
            all: self.all.saturating_sub(earlier.all),
            slow: self.slow.saturating_sub(earlier.slow),
            time: self.time.saturating_sub(earlier.time),
        }
    }
}

/// A sliding window over [`SyncCounts::total`].
#[derive(Default)]
pub(crate) struct RecentSyncs(Mutex<VecDeque<SyncCounts>>);

impl RecentSyncs {
    /// Advances the window. Call this once a minute.
    pub fn sample(&self) {
        let total = SyncCounts::total();
        let mut samples = self.lock();
        samples.truncate(SAMPLES - 1);
        samples.push_front(total);
    }

    pub fn counts(&self) -> SyncCounts {
        let oldest = self.lock().back().copied().unwrap_or_default();
        SyncCounts::total().since(oldest)
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<SyncCounts>> {
        self.0.lock().expect("a panic aborts the process")
    }
}
