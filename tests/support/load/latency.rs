//! A latency histogram with logarithmic buckets, accurate to about 3%.

use std::time::Duration;

/// Buckets per power of two.
const STEPS: u64 = 32;

/// Counts durations, with nanosecond resolution.
#[derive(Clone)]
pub struct Histogram {
    counts: Vec<u64>,
    total: u64,
    max: u64,
}

impl Default for Histogram {
    fn default() -> Histogram {
        Histogram { counts: vec![0; bucket(u64::MAX) + 1], total: 0, max: 0 }
    }
}

/// The bucket of a value. Below 2 * [`STEPS`] each value has its own bucket; above, its highest
/// bits select one.
fn bucket(nanos: u64) -> usize {
    let doublings = (nanos | 1).ilog2().saturating_sub(STEPS.ilog2());
    (u64::from(doublings) * STEPS + (nanos >> doublings)) as usize
}

/// The largest value in a bucket.
fn largest(bucket: usize) -> u64 {
    let bucket = bucket as u64;
    let doublings = (bucket / STEPS).saturating_sub(1);
    ((bucket - doublings * STEPS + 1) << doublings).wrapping_sub(1)
}

impl Histogram {
    /// Records a duration.
    pub fn add(&mut self, time: Duration) {
        let nanos = u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        self.counts[bucket(nanos)] += 1;
        self.total += 1;
        self.max = self.max.max(nanos);
    }

    /// The number of recorded durations.
    pub fn count(&self) -> u64 {
        self.total
    }

    /// The duration at `quantile`, which is between 0 and 1.
    pub fn at(&self, quantile: f64) -> Duration {
        let rank = ((self.total as f64 * quantile).ceil() as u64).max(1);
        let mut seen = 0;
        let bucket = self.counts.iter().position(|count| {
            seen += count;
            seen >= rank
        });
        Duration::from_nanos(bucket.map_or(self.max, |bucket| largest(bucket).min(self.max)))
    }

    /// The longest recorded duration.
    pub fn max(&self) -> Duration {
        Duration::from_nanos(self.max)
    }
}

#[cfg(test)]
mod tests {
    use super::{Histogram, bucket, largest};
    use std::time::Duration;

    #[test]
    fn buckets_are_contiguous() {
        for nanos in (0..5_000).chain([1 << 20, (1 << 40) + 12_345, u64::MAX - 1, u64::MAX]) {
            let end = largest(bucket(nanos));
            assert!(
                nanos <= end && (end - nanos) as f64 <= nanos as f64 / 32.0,
                "{nanos} is counted as {end}"
            );
            assert!(end == u64::MAX || bucket(end + 1) == bucket(nanos) + 1, "{nanos}");
        }
    }

    #[test]
    fn quantiles_are_accurate() {
        let mut histogram = Histogram::default();
        (1..=1000).for_each(|ms| histogram.add(Duration::from_millis(ms)));
        assert_eq!(histogram.count(), 1000);
        for (quantile, ms) in [(0.5, 500.0), (0.99, 990.0), (0.0, 1.0)] {
            let read = histogram.at(quantile).as_secs_f64() * 1e3;
            assert!((read / ms - 1.0).abs() < 0.04, "{quantile}: {read} ms");
        }
        assert_eq!(histogram.max(), Duration::from_secs(1));
        assert_eq!(histogram.at(1.0), Duration::from_secs(1));
    }
}
