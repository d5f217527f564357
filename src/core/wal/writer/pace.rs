//! Paces the file job thread, so that a spare which is prepared in advance leaves the disk to the
//! WAL's syncs.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

/// After each step of a job, the thread rests this many times as long as the step took.
const REST_FACTOR: u32 = 4;
/// The longest rest. A step may have met a stall, and the jobs that free space wait behind this
/// one.
const MAX_REST: Duration = Duration::from_millis(200);

/// Whether the file job thread may rest.
#[derive(Default)]
pub(super) struct Pace {
    is_urgent: AtomicBool,
}

impl Pace {
    /// While `is_urgent`, `helper` does not rest. A rest that it has begun ends at once.
    pub fn set_urgent(&self, is_urgent: bool, helper: &Thread) {
        if self.is_urgent.load(Ordering::Relaxed) != is_urgent {
            self.is_urgent.store(is_urgent, Ordering::Relaxed);
            helper.unpark();
        }
    }

    /// Returns the function that a job which starts now calls after each of its steps.
    pub fn rests(&self) -> impl FnMut() {
        let mut step_started = Instant::now();
        move || {
            self.rest((step_started.elapsed() * REST_FACTOR).min(MAX_REST));
            step_started = Instant::now();
        }
    }

    fn rest(&self, time: Duration) {
        if !self.is_urgent.load(Ordering::Relaxed) {
            thread::park_timeout(time);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// It would otherwise hang.
    #[test]
    fn urgency_ends_a_rest_and_prevents_the_next() {
        let pace = Pace::default();
        thread::scope(|scope| {
            let helper = scope.spawn(|| (0..16).for_each(|_| pace.rest(Duration::from_hours(1))));
            pace.set_urgent(true, helper.thread());
            assert!(helper.join().is_ok());
        });
    }
}
