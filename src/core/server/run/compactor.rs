//! Decides when auto-compaction runs, and at which revision. Does no I/O; the caller passes the
//! time.

use std::collections::VecDeque;
use std::time::Duration;

use crate::config::AutoCompaction;

const HOUR: Duration = Duration::from_secs(3600);
/// How often revision-based retention is checked (etcd's interval).
const REVISION_INTERVAL: Duration = Duration::from_secs(300);
/// Revision samples per compaction interval, for periodic retention.
const SAMPLES: u32 = 10;

/// The auto-compaction schedule. Every member polls it; only the leader acts on the result.
#[derive(Debug)]
pub(crate) struct Compactor {
    mode: AutoCompaction,
    next: Duration,
    /// For periodic retention: the store's revision at each sample time.
    samples: VecDeque<(Duration, i64)>,
    last_compaction: Duration,
    compacted: i64,
}

impl Compactor {
    pub fn new(mode: AutoCompaction, now: Duration) -> Compactor {
        // Do not compact at startup: reconnecting watchers need the history that they have missed.
        let next =
            if matches!(mode, AutoCompaction::Revision(_)) { now + REVISION_INTERVAL } else { now };
        Compactor { mode, next, samples: VecDeque::new(), last_compaction: now, compacted: 0 }
    }

    /// The revision to compact at now, if any. `before(n)` is the store's revision `n` writes ago.
    pub fn due(&mut self, now: Duration, before: impl Fn(i64) -> i64) -> Option<i64> {
        if now < self.next {
            return None;
        }
        let revision = match self.mode {
            AutoCompaction::Off => {
                self.next = Duration::MAX;
                return None;
            }
            AutoCompaction::Revision(keep) => {
                self.next = now + REVISION_INTERVAL;
                before(keep)
            }
            AutoCompaction::Periodic(retention) => {
                let interval = retention.min(HOUR);
                self.next = now + (interval / SAMPLES).max(Duration::from_millis(1));
                self.samples.push_back((now, before(0)));
                let mut old_enough = None;
                while let Some((taken, revision)) = self.samples.front()
                    && *taken + retention <= now
                {
                    old_enough = Some(*revision);
                    self.samples.pop_front();
                }
                let revision = old_enough?;
                if now < self.last_compaction + interval {
                    // Keep the sample for the next compaction.
                    self.samples.push_front((now - retention, revision));
                    return None;
                }
                self.last_compaction = now;
                revision
            }
        };
        if revision <= self.compacted.max(0) {
            return None;
        }
        self.compacted = revision;
        Some(revision)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn minutes(n: u64) -> Duration {
        Duration::from_secs(n * 60)
    }

    #[test]
    fn periodic_mode_keeps_the_retention_period() {
        let mut compactor = Compactor::new(AutoCompaction::Periodic(minutes(120)), minutes(0));
        let mut compactions = Vec::new();
        for minute in 0..=300 {
            if let Some(revision) =
                compactor.due(minutes(minute), |_| 1 + i64::try_from(minute).unwrap())
            {
                compactions.push((minute, revision));
            }
        }
        assert_eq!(compactions, [(120, 1), (180, 61), (240, 121), (300, 181)]);
    }

    #[test]
    fn revision_mode_keeps_the_newest_revisions() {
        let mut compactor = Compactor::new(AutoCompaction::Revision(100), minutes(0));
        assert_eq!(compactor.due(minutes(0), |n| 900 - n), None);
        assert_eq!(compactor.due(minutes(4), |n| 900 - n), None);
        assert_eq!(compactor.due(minutes(5), |n| 900 - n), Some(800));
        assert_eq!(compactor.due(minutes(10), |n| 900 - n), None);
    }

    #[test]
    fn disabled_mode_never_compacts() {
        let mut compactor = Compactor::new(AutoCompaction::Off, minutes(0));
        assert_eq!(compactor.due(minutes(99_999), |n| 1_000_000 - n), None);
    }
}
