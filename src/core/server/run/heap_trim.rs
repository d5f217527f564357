//! Decides when to return the free heap memory left by a burst to the kernel. Small machines need
//! it for other processes.

use std::time::Duration;

/// How often memory use is checked.
const INTERVAL: Duration = Duration::from_secs(5);
/// Most entries per interval that still count as idle. An idle Kubernetes writes about ten.
const QUIET_ENTRIES: u64 = 100;
/// Minimum heap growth that justifies a trim, which blocks allocation while it runs.
const MIN_GROWTH_BYTES: u64 = 3 << 20;

/// The heap trimming schedule.
#[derive(Default)]
pub(super) struct HeapTrim {
    checked_at: Duration,
    applied: u64,
    /// The lowest memory use since the last trim, in bytes.
    baseline: u64,
    just_trimmed: bool,
}

impl HeapTrim {
    /// Makes a trim due, because memory that was in use at the last one has been freed.
    pub fn on_freed(&mut self) {
        self.baseline = 0;
        self.just_trimmed = false;
    }

    /// Returns true if the heap should be trimmed now. `applied` is the applied index, and `own`
    /// measures the process's memory in bytes.
    pub fn poll(&mut self, now: Duration, applied: u64, own: impl FnOnce() -> u64) -> bool {
        if now < self.checked_at + INTERVAL {
            return false;
        }
        let entries = applied - std::mem::replace(&mut self.applied, applied);
        self.checked_at = now;
        if entries > QUIET_ENTRIES {
            // Memory use after a burst must not become the baseline.
            self.just_trimmed = false;
            return false;
        }
        let own = own();
        self.baseline =
            if std::mem::take(&mut self.just_trimmed) { own } else { self.baseline.min(own) };
        self.just_trimmed = own >= self.baseline + MIN_GROWTH_BYTES;
        self.just_trimmed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each poll is: seconds, applied index, memory in MiB, and whether a trim is expected.
    fn play(polls: &[(u64, u64, u64, bool)]) {
        let mut trim = HeapTrim { applied: 0, baseline: 5 << 20, ..HeapTrim::default() };
        for (n, (secs, applied, megabytes, due)) in polls.iter().enumerate() {
            let found = trim.poll(Duration::from_secs(*secs), *applied, || megabytes << 20);
            assert_eq!(found, *due, "poll {n}");
        }
    }

    #[test]
    fn trims_after_a_burst() {
        play(&[
            (5, 10, 6, false),
            (10, 9_000, 40, false),
            (15, 9_100, 40, true),
            (20, 9_100, 7, false),
            (25, 9_100, 7, false),
        ]);
    }

    #[test]
    fn trims_once_after_a_large_compaction() {
        let mut trim = HeapTrim::default();
        assert!(trim.poll(INTERVAL, 0, || 40 << 20));
        trim.on_freed();
        assert_eq!([2, 3].map(|n| trim.poll(n * INTERVAL, 0, || 40 << 20)), [true, false]);
    }

    #[test]
    fn does_not_trim_at_the_baseline() {
        play(&[(5, 0, 40, true), (10, 0, 39, false), (15, 0, 41, false), (20, 0, 42, true)]);
    }

    #[test]
    fn burst_after_a_trim_does_not_raise_the_baseline() {
        play(&[(5, 0, 40, true), (10, 9_000, 60, false), (15, 9_000, 60, true)]);
    }

    #[test]
    fn does_not_trim_between_intervals() {
        play(&[(5, 0, 40, true), (9, 0, 90, false)]);
    }
}
