//! A seeded random number generator, so that a failed run can be replayed.

use std::time::{SystemTime, UNIX_EPOCH};

/// SplitMix64.
pub struct Random(u64);

impl Random {
    /// Seeds from `SEED` or, if it is unset, from the time. Prints the seed, which is shown if the
    /// test fails.
    pub fn from_env() -> Random {
        let time = || SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_nanos() as u64;
        let seed = std::env::var("SEED").map_or_else(|_| time(), |seed| seed.parse().expect("SEED is a number"));
        println!("replay with SEED={seed}");
        Random(seed)
    }

    /// Uses the given seed.
    pub fn from_seed(seed: u64) -> Random {
        Random(seed)
    }

    /// Derives an independent generator from this one.
    pub fn fork(&mut self) -> Random {
        Random(self.next())
    }

    /// 64 random bits.
    pub fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// A number in `0..bound`.
    pub fn below(&mut self, bound: u64) -> u64 {
        self.next() % bound
    }
}
