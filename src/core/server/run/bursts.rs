//! Tells bursts of writes from the disk's idle time, so that checkpoints and new WAL segments can
//! be written in the latter.
//!
//! A slow card serves one request at a time. During a burst, each background write therefore delays
//! the syncs that clients wait for.

use std::time::Duration;

use crate::wal::Activity;

/// The WAL is busy while it spends at least one part in this many on syncs.
const BUSY_DIVISOR: u32 = 5;
/// The disk is idle once the WAL has not been busy for this long. A chart's installation has
/// shorter pauses.
const QUIET_TIME: Duration = Duration::from_secs(3);
/// The mean duration from which a burst's syncs are slow. A faster disk has time for background
/// work too.
const SLOW_MEAN_SYNC: Duration = Duration::from_millis(4);

/// Samples the WAL's activity.
pub(super) struct Bursts {
    sample: Activity,
    sampled_at: Duration,
    /// When the WAL was last busy, or the member started.
    busy_at: Duration,
    /// The last sample before the current burst.
    burst_start: Option<Activity>,
}

impl Bursts {
    pub fn new(now: Duration) -> Bursts {
        Bursts { sample: Activity::default(), sampled_at: now, busy_at: now, burst_start: None }
    }

    /// Takes a sample. Call it on each tick.
    pub fn sample(&mut self, now: Duration, activity: Activity) {
        let elapsed = now.saturating_sub(self.sampled_at);
        let sync_time = activity.sync_time - self.sample.sync_time;
        if sync_time >= elapsed / BUSY_DIVISOR {
            self.busy_at = now;
            self.burst_start.get_or_insert(self.sample);
        }
        self.sample = activity;
        self.sampled_at = now;
        if self.is_idle() {
            self.burst_start = None;
        }
    }

    /// Whether background writes are unlikely to delay a client.
    pub fn is_idle(&self) -> bool {
        self.sampled_at >= self.busy_at + QUIET_TIME
    }

    /// Whether writers are waiting for slow syncs, in a burst that has so far written less than
    /// `max_bytes`. A longer burst has to pay for its background work anyway, so putting that off
    /// would only take memory.
    pub fn is_short_and_slow(&self, activity: Activity, max_bytes: u64) -> bool {
        let Some(start) = self.burst_start else { return false };
        let syncs = u32::try_from(activity.syncs - start.syncs).unwrap_or(u32::MAX);
        activity.bytes - start.bytes < max_bytes
            && activity.sync_time - start.sync_time >= SLOW_MEAN_SYNC * syncs
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TICK: Duration = Duration::from_millis(500);
    const MAX_BYTES: u64 = 1000;

    struct Run {
        bursts: Bursts,
        now: Duration,
        activity: Activity,
    }

    impl Run {
        fn new() -> Run {
            Run {
                bursts: Bursts::new(Duration::ZERO),
                now: Duration::ZERO,
                activity: Activity::default(),
            }
        }

        /// Passes `ticks` with `syncs` each, of one byte. Returns whether the disk is then idle,
        /// and whether a checkpoint may wait.
        fn pass(&mut self, ticks: u32, syncs: u32, sync_ms: u64) -> (bool, bool) {
            for _ in 0..ticks {
                self.now += TICK;
                self.activity.syncs += u64::from(syncs);
                self.activity.bytes += u64::from(syncs);
                self.activity.sync_time += Duration::from_millis(sync_ms) * syncs;
                self.bursts.sample(self.now, self.activity);
            }
            (self.bursts.is_idle(), self.bursts.is_short_and_slow(self.activity, MAX_BYTES))
        }
    }

    #[test]
    fn idle_control_plane_is_no_burst() {
        let mut run = Run::new();
        assert_eq!(run.pass(5, 3, 10), (false, false), "the member has only just started");
        assert_eq!(run.pass(100, 3, 10), (true, false));
    }

    #[test]
    fn burst_lasts_through_short_pauses() {
        let mut run = Run::new();
        assert_eq!(run.pass(1, 20, 10), (false, true));
        assert_eq!(run.pass(5, 0, 0), (false, true));
        assert_eq!(run.pass(1, 20, 10), (false, true));
        assert_eq!(run.pass(6, 0, 0), (true, false));
    }

    #[test]
    fn only_the_start_of_each_burst_is_short() {
        let mut run = Run::new();
        for _ in 0..2 {
            assert_eq!(run.pass(49, 20, 10), (false, true));
            assert_eq!(run.pass(1, 20, 10), (false, false));
            assert_eq!(run.pass(6, 0, 0), (true, false));
        }
    }

    #[test]
    fn fast_disk_is_busy_but_not_slow() {
        assert_eq!(Run::new().pass(2, 400, 1), (false, false));
    }
}
