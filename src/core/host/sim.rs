//! A simulated host for tests: an in-memory disk with fault injection, a manual clock, and seeded
//! random numbers. The same seed replays the same run.

mod content;
mod disk;

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use super::{Clock, Host, Random};

pub use content::FlashPages;
pub use disk::{Counts, SimDisk};

/// Random numbers from a seed (SplitMix64). Every seeded test draws from it, so a change alters the
/// meaning of recorded seeds.
pub struct SimRandom(Mutex<u64>);

impl SimRandom {
    /// Creates a generator. The same seed yields the same sequence.
    pub fn new(seed: u64) -> SimRandom {
        SimRandom(Mutex::new(seed))
    }

    /// A number below `bound`, which must not be 0.
    pub fn below(&self, bound: u64) -> u64 {
        self.next_u64() % bound
    }

    /// An index into `len` items, which must not be 0.
    #[cfg(test)]
    pub(crate) fn index(&self, len: usize) -> usize {
        self.below(len as u64) as usize
    }
}

/// The seeds of a random test: `RUNS` of them, from `SEED` on.
pub fn seeds(default_runs: u64) -> std::ops::Range<u64> {
    let variable = |name: &str, default: u64| {
        std::env::var(name).map_or(default, |text| text.parse().unwrap())
    };
    let first = variable("SEED", 1);
    first..first + variable("RUNS", default_runs)
}

impl Random for SimRandom {
    fn next_u64(&self) -> u64 {
        let mut state = lock(&self.0);
        *state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = *state;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }
}

/// A clock that moves only when [`SimClock::advance`] is called.
#[derive(Default)]
pub struct SimClock(Mutex<Duration>);

impl SimClock {
    /// Advances the monotonic clock and the wall clock.
    pub fn advance(&self, by: Duration) {
        *lock(&self.0) += by;
    }
}

impl Clock for SimClock {
    fn now(&self) -> Duration {
        *lock(&self.0)
    }

    fn unix_time(&self) -> Duration {
        *lock(&self.0)
    }
}

/// Creates a simulated host, and a handle to its disk for injecting faults.
pub fn host(seed: u64) -> (Host, SimDisk) {
    let disk = SimDisk::new(seed);
    let random = Arc::new(SimRandom::new(seed ^ 0x5eed));
    (Host { disk: Arc::new(disk.clone()), clock: Arc::new(SimClock::default()), random }, disk)
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("another test thread panicked")
}
