//! A seeded random number generator, so that a failed run can be replayed.

use std::time::{SystemTime, UNIX_EPOCH};

use bramble_core::host::Random as _;
use bramble_core::host::sim::SimRandom;

/// A [`SimRandom`] whose seed can come from the environment.
pub struct Random(SimRandom);

impl Random {
    /// Seeds from `SEED` or, if it is unset, from the time. Prints the seed, which is shown if the
    /// test fails.
    pub fn from_env() -> Random {
        let time = || SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_nanos() as u64;
        let seed = std::env::var("SEED")
            .map_or_else(|_| time(), |seed| seed.parse().expect("SEED is a number"));
        println!("replay with SEED={seed}");
        Random::from_seed(seed)
    }

    /// Uses the given seed.
    pub fn from_seed(seed: u64) -> Random {
        Random(SimRandom::new(seed))
    }

    /// Derives an independent generator from this one.
    pub fn fork(&mut self) -> Random {
        Random::from_seed(self.next())
    }

    /// 64 random bits.
    pub fn next(&mut self) -> u64 {
        self.0.next_u64()
    }

    /// `len` bytes that do not compress.
    pub fn bytes(&mut self, len: usize) -> Vec<u8> {
        (0..len.div_ceil(8)).flat_map(|_| self.next().to_le_bytes()).take(len).collect()
    }

    /// A number in `0..bound`.
    pub fn below(&mut self, bound: u64) -> u64 {
        self.0.below(bound)
    }
}
