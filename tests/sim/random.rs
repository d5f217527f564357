//! The only source of randomness in a run.

use bramble_core::host::Random as _;
use bramble_core::host::sim::SimRandom;

/// The simulator's distributions.
pub struct Rng(SimRandom);

impl Rng {
    pub fn new(seed: u64) -> Rng {
        Rng(SimRandom::new(seed))
    }

    pub fn next(&mut self) -> u64 {
        self.0.next_u64()
    }

    /// A number below `limit`, which must not be 0.
    pub fn below(&mut self, limit: u64) -> u64 {
        self.0.below(limit)
    }

    /// A number in `from..to`.
    pub fn between(&mut self, from: u64, to: u64) -> u64 {
        from + self.below(to - from)
    }

    /// True with a probability of `times` in a thousand.
    pub fn permille(&mut self, times: u64) -> bool {
        self.below(1000) < times
    }

    pub fn pick<T: Copy>(&mut self, from: &[T]) -> Option<T> {
        if from.is_empty() { None } else { Some(from[self.below(from.len() as u64) as usize]) }
    }
}

/// Scrambles the bits of a word. Each member's seed is a digest, so a change alters the meaning of
/// recorded seeds.
fn mix(x: u64) -> u64 {
    let x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ (x >> 31)
}

/// Hashes a sequence of words.
pub fn digest(words: &[u64]) -> u64 {
    words.iter().fold(0x5eed, |sum, &word| mix(sum ^ mix(word)))
}
