//! Counters, gauges and histograms, built on atomics with relaxed ordering.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// A number that only grows.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    /// Creates a counter at zero.
    pub const fn new() -> Counter {
        Counter(AtomicU64::new(0))
    }

    /// Adds 1.
    pub(crate) fn inc(&self) {
        self.add(1);
    }

    /// Adds `count`.
    pub fn add(&self, count: u64) {
        self.0.fetch_add(count, Relaxed);
    }

    /// The current value.
    pub fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }
}

/// A number that goes up and down.
#[derive(Debug, Default)]
pub struct Gauge(AtomicU64);

/// Decrements a gauge when dropped.
#[derive(Debug)]
pub struct GaugeGuard(&'static Gauge);

impl Gauge {
    /// Creates a gauge at zero.
    pub const fn new() -> Gauge {
        Gauge(AtomicU64::new(0))
    }

    /// Sets the value.
    pub fn set(&self, value: u64) {
        self.0.store(value, Relaxed);
    }

    /// Increments the gauge until the returned guard is dropped.
    pub fn hold(&'static self) -> GaugeGuard {
        self.0.fetch_add(1, Relaxed);
        GaugeGuard(self)
    }

    /// The current value.
    pub fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }
}

impl Drop for GaugeGuard {
    fn drop(&mut self) {
        self.0.0.fetch_sub(1, Relaxed);
    }
}

/// The largest bucket count among etcd's histograms, including `+Inf`.
const MAX_BUCKETS: usize = 25;

/// A histogram's bucket bounds in the integer unit of its observations, and how many of those make
/// one exported unit (usually a second).
#[derive(Clone, Copy, Debug)]
pub struct Scale {
    bounds: Bounds,
    units: f64,
}

#[derive(Clone, Copy, Debug)]
enum Bounds {
    /// `count` bounds, each twice the previous one.
    Doubling { first: u64, count: usize },
    /// Explicit bounds, ascending.
    Listed(&'static [u64]),
}

impl Scale {
    /// Observes nanoseconds and exports seconds, with `count` bounds that double from
    /// `first_micros`.
    pub const fn seconds(first_micros: u64, count: usize) -> Scale {
        assert!(count < MAX_BUCKETS);
        Scale { bounds: Bounds::Doubling { first: first_micros * 1000, count }, units: 1e9 }
    }

    /// Like [`Scale::seconds`], but exports milliseconds.
    pub(crate) const fn millis(first_micros: u64, count: usize) -> Scale {
        assert!(count < MAX_BUCKETS);
        Scale { bounds: Bounds::Doubling { first: first_micros * 1000, count }, units: 1e6 }
    }

    /// Observes and exports integers, with `count` bounds: 1, 2, 4 and so on.
    pub(crate) const fn powers_of_two(count: usize) -> Scale {
        assert!(count < MAX_BUCKETS);
        Scale { bounds: Bounds::Doubling { first: 1, count }, units: 1.0 }
    }

    /// Seconds, with the bounds that Prometheus's Go library has by default: 5 ms to 10 s.
    pub(crate) const fn default_seconds() -> Scale {
        const MILLIS: u64 = 1_000_000;
        const DEFAULT: &[u64] = &[
            5 * MILLIS,
            10 * MILLIS,
            25 * MILLIS,
            50 * MILLIS,
            100 * MILLIS,
            250 * MILLIS,
            500 * MILLIS,
            1000 * MILLIS,
            2500 * MILLIS,
            5000 * MILLIS,
            10_000 * MILLIS,
        ];
        Scale { bounds: Bounds::Listed(DEFAULT), units: 1e9 }
    }

    /// The number of bounds.
    fn len(&self) -> usize {
        match self.bounds {
            Bounds::Doubling { count, .. } => count,
            Bounds::Listed(bounds) => bounds.len(),
        }
    }

    fn bound(&self, index: usize) -> u64 {
        match self.bounds {
            Bounds::Doubling { first, .. } => first << index,
            Bounds::Listed(bounds) => bounds[index],
        }
    }

    /// The index of the first bucket whose bound is at least `value`, or [`Scale::len`] for `+Inf`.
    fn index(&self, value: u64) -> usize {
        match self.bounds {
            Bounds::Doubling { first, count } => {
                // The least k with value <= first * 2^k.
                let times = value.div_ceil(first);
                let doublings =
                    if times <= 1 { 0 } else { u64::BITS - (times - 1).leading_zeros() };
                count.min(doublings as usize)
            }
            Bounds::Listed(bounds) => bounds.partition_point(|bound| *bound < value),
        }
    }
}

/// A Prometheus histogram: the number of observations per bucket, and their sum.
#[derive(Debug)]
pub struct Histogram {
    scale: Scale,
    buckets: [AtomicU64; MAX_BUCKETS],
    sum: AtomicU64,
}

/// A histogram's values at one moment, in the form in which they are exported.
#[derive(Clone, Debug, PartialEq)]
pub struct HistogramValues {
    /// Each upper bound as an `le` label, `+Inf` last, with its cumulative count.
    pub buckets: Vec<(String, u64)>,
    /// The sum of all values.
    pub sum: f64,
}

impl HistogramValues {
    /// The number of observations.
    pub fn count(&self) -> u64 {
        self.buckets.last().map_or(0, |(_, count)| *count)
    }
}

impl Histogram {
    /// Creates an empty histogram.
    pub const fn new(scale: Scale) -> Histogram {
        Histogram {
            scale,
            buckets: [const { AtomicU64::new(0) }; MAX_BUCKETS],
            sum: AtomicU64::new(0),
        }
    }

    /// Creates `N` empty histograms with the same scale.
    pub const fn array<const N: usize>(scale: Scale) -> [Histogram; N] {
        let mut histograms = [const { Histogram::new(Scale::powers_of_two(1)) }; N];
        let mut index = 0;
        while index < N {
            histograms[index].scale = scale;
            index += 1;
        }
        histograms
    }

    /// Records a duration.
    pub fn observe(&self, time: Duration) {
        self.observe_units(u64::try_from(time.as_nanos()).unwrap_or(u64::MAX));
    }

    /// Records a value in the scale's observation unit, which is nanoseconds for durations.
    pub(crate) fn observe_units(&self, value: u64) {
        self.buckets[self.scale.index(value)].fetch_add(1, Relaxed);
        self.sum.fetch_add(value, Relaxed);
    }

    /// Whether nothing has been observed.
    pub fn is_empty(&self) -> bool {
        self.buckets.iter().all(|bucket| bucket.load(Relaxed) == 0)
    }

    /// Reads the current values. The total count is derived from the buckets, so the two always
    /// agree.
    pub fn values(&self) -> HistogramValues {
        let mut count = 0;
        let mut buckets = Vec::with_capacity(self.scale.len() + 1);
        for index in 0..=self.scale.len() {
            count += self.buckets[index].load(Relaxed);
            let bound = if index < self.scale.len() {
                go_float(self.scale.bound(index) as f64 / self.scale.units)
            } else {
                "+Inf".to_owned()
            };
            buckets.push((bound, count));
        }
        HistogramValues { buckets, sum: self.sum.load(Relaxed) as f64 / self.scale.units }
    }
}

/// A number as Go's `strconv` prints it with `'g', -1`: the shortest digits that read back as the
/// same number, with an exponent of two digits or more below 1e-4 and from 1e6 on.
pub(crate) fn go_float(value: f64) -> String {
    if value.is_nan() {
        return "NaN".to_owned();
    }
    if value.is_infinite() {
        return if value > 0.0 { "+Inf" } else { "-Inf" }.to_owned();
    }
    let scientific = format!("{value:e}");
    let (digits, exponent) =
        scientific.split_once('e').expect("scientific notation has an exponent");
    let exponent: i32 = exponent.parse().expect("an exponent is a number");
    if value != 0.0 && !(-4..PLAIN_DIGITS).contains(&exponent) {
        let sign = if exponent < 0 { '-' } else { '+' };
        return format!("{digits}e{sign}{:02}", exponent.abs());
    }
    format!("{value}")
}

/// Numbers of at least 10 to this power are written with an exponent.
const PLAIN_DIGITS: i32 = 6;

#[cfg(test)]
mod tests {
    use super::*;

    fn counts(histogram: &Histogram) -> Vec<u64> {
        let mut before = 0;
        histogram
            .values()
            .buckets
            .iter()
            .map(|(_, count)| count - std::mem::replace(&mut before, *count))
            .collect()
    }

    #[test]
    fn bounds_are_inclusive() {
        let histogram = Histogram::new(Scale::seconds(1000, 3));
        for micros in [0, 999, 1000] {
            histogram.observe(Duration::from_micros(micros));
        }
        histogram.observe(Duration::from_nanos(1_000_001));
        histogram.observe(Duration::from_millis(2));
        histogram.observe(Duration::from_nanos(2_000_001));
        histogram.observe(Duration::from_millis(4));
        histogram.observe(Duration::from_nanos(4_000_001));
        histogram.observe(Duration::MAX);
        assert_eq!(counts(&histogram), [3, 2, 2, 2]);
    }

    #[test]
    fn values_fall_in_the_first_matching_bucket() {
        let doubling = Scale::seconds(100, 20);
        let default = Scale::default_seconds();
        for scale in [doubling, default] {
            for index in 0..scale.len() {
                let bound = scale.bound(index);
                assert_eq!(scale.index(bound), index);
                assert_eq!(scale.index(bound + 1), index + 1);
            }
            assert_eq!(scale.index(u64::MAX), scale.len());
        }
    }

    #[test]
    fn bound_labels_match_etcd() {
        let bounds = |scale| {
            Histogram::new(scale)
                .values()
                .buckets
                .into_iter()
                .map(|(bound, _)| bound)
                .collect::<Vec<_>>()
                .join(" ")
        };
        assert_eq!(
            bounds(Scale::seconds(1000, 14)),
            "0.001 0.002 0.004 0.008 0.016 0.032 0.064 0.128 0.256 0.512 1.024 2.048 4.096 8.192 +Inf"
        );
        assert_eq!(
            bounds(Scale::seconds(100, 20)),
            "0.0001 0.0002 0.0004 0.0008 0.0016 0.0032 0.0064 0.0128 0.0256 0.0512 0.1024 0.2048 0.4096 0.8192 1.6384 3.2768 \
             6.5536 13.1072 26.2144 52.4288 +Inf"
        );
        assert_eq!(
            bounds(Scale::millis(500, 14)),
            "0.5 1 2 4 8 16 32 64 128 256 512 1024 2048 4096 +Inf"
        );
        assert!(
            bounds(Scale::powers_of_two(24)).ends_with(
                "262144 524288 1.048576e+06 2.097152e+06 4.194304e+06 8.388608e+06 +Inf"
            )
        );
        assert_eq!(
            bounds(Scale::default_seconds()),
            "0.005 0.01 0.025 0.05 0.1 0.25 0.5 1 2.5 5 10 +Inf"
        );
    }

    #[test]
    fn count_and_sum_track_observations() {
        let histogram = Histogram::new(Scale::millis(1000, 13));
        assert!(histogram.is_empty());
        histogram.observe(Duration::from_micros(1500));
        histogram.observe(Duration::from_micros(500));
        assert!(!histogram.is_empty());
        assert_eq!((histogram.values().count(), histogram.values().sum), (2, 2.0));
    }

    #[test]
    fn gauge_counts_live_guards() {
        static OPEN: Gauge = Gauge::new();
        let first = OPEN.hold();
        let second = OPEN.hold();
        assert_eq!(OPEN.get(), 2);
        drop(first);
        assert_eq!(OPEN.get(), 1);
        drop(second);
        assert_eq!(OPEN.get(), 0);
    }
}
