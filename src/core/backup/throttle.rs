//! Slows an export down while clients write.
//!
//! An export at full speed keeps two cores busy, its own and its consumer's, and the threads that
//! commit writes then wait for a processor. Lowering the thread's priority would not slow the
//! consumer, and the systemd unit forbids it.

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

/// Longest single sleep, which also bounds the delay that one write can add to an export.
const MAX_SLEEP: Duration = Duration::from_millis(20);

/// How far an export yields to writes.
#[derive(Clone, Copy)]
pub enum Pace {
    /// A client waits for the export.
    Foreground,
    /// A scheduled backup or its log, which should not raise the latency of writes.
    Background,
}

impl Pace {
    /// How many times its CPU time the export sleeps while clients write. The consumer needs
    /// several times that CPU time too; with a factor of 4, put p99 still more than doubles on two
    /// cores.
    fn sleep_factor(self) -> u32 {
        match self {
            Pace::Foreground => 1,
            Pace::Background => 15,
        }
    }
}

/// Decides how long the export sleeps between two batches.
pub struct Throttle {
    pace: Pace,
    revision: i64,
    /// The thread's CPU time at the last sleep.
    slept_at: Duration,
}

impl Throttle {
    /// Starts at the store's `revision`, on a new thread.
    pub fn new(pace: Pace, revision: i64) -> Throttle {
        Throttle { pace, revision, slept_at: Duration::ZERO }
    }

    /// Returns the time to sleep, given the store's current revision and the thread's CPU time.
    pub fn pause(&mut self, revision: i64, cpu_time: Duration) -> Duration {
        if std::mem::replace(&mut self.revision, revision) == revision {
            return Duration::ZERO;
        }
        let worked = cpu_time.saturating_sub(std::mem::replace(&mut self.slept_at, cpu_time));
        (worked * self.pace.sleep_factor()).min(MAX_SLEEP)
    }
}

/// The CPU time of the calling thread.
pub fn cpu_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sleeps_only_after_writes_and_in_proportion_to_its_work() {
        let us = Duration::from_micros;
        assert_eq!(Throttle::new(Pace::Foreground, 7).pause(8, us(200)), us(200));
        let mut throttle = Throttle::new(Pace::Background, 7);
        assert_eq!(throttle.pause(7, us(100)), Duration::ZERO);
        assert_eq!(throttle.pause(8, us(200)), us(200) * 15);
        assert_eq!(throttle.pause(9, us(300)), us(100) * 15);
        assert_eq!(throttle.pause(9, us(900_000)), Duration::ZERO);
        assert_eq!(throttle.pause(10, us(900_100)), MAX_SLEEP);
    }
}
