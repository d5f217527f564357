//! Measures how fast the store grows, to warn before it is full.
//!
//! `store-filling` needs 30 s of growth, at a rate that fills the quota, the disk or the memory
//! within two hours.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::time::Duration;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);
/// The store must have grown in this many intervals in a row. A shorter burst is no trend.
const INTERVALS: usize = 3;

/// A size, or a growth per second, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Footprint {
    /// The bytes that count towards the quota.
    pub stored: u64,
    /// The key index's memory.
    pub index: u64,
}

/// The recent sizes of the store, with their monotonic times.
#[derive(Default)]
pub(crate) struct Growth(Mutex<VecDeque<(Duration, Footprint)>>);

impl Growth {
    /// Records the size if a sample is due.
    pub fn sample(&self, now: Duration, measure: impl FnOnce() -> Footprint) {
        let mut samples = self.0.lock().expect("a panic aborts the process");
        if samples.back().is_none_or(|(at, _)| now >= *at + SAMPLE_INTERVAL) {
            samples.push_back((now, measure()));
            if samples.len() > INTERVALS + 1 {
                samples.pop_front();
            }
        }
    }

    /// The lowest growth per second of the last intervals.
    pub fn rate(&self) -> Footprint {
        let samples = self.0.lock().expect("a panic aborts the process");
        let lowest = |bytes: fn(&Footprint) -> u64| {
            let pairs = samples.iter().zip(samples.iter().skip(1));
            let rates = pairs.map(|((from, old), (to, new))| {
                bytes(new).saturating_sub(bytes(old)) / (*to - *from).as_secs()
            });
            rates.min().filter(|_| samples.len() > INTERVALS).unwrap_or(0)
        };
        Footprint { stored: lowest(|size| size.stored), index: lowest(|size| size.index) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_sustained_growth_has_a_rate() {
        let growth = Growth::default();
        let rates = (0..).zip([0, 9000, 9200, 9500, 9900, 9900, 100]).map(|(n, stored)| {
            growth.sample(SAMPLE_INTERVAL * n, || Footprint { stored, index: 0 });
            growth.rate().stored
        });
        assert_eq!(rates.collect::<Vec<_>>(), [0, 0, 0, 20, 20, 0, 0]);
    }
}
