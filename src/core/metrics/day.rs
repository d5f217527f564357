//! Hourly write statistics for the last 24 hours: bytes that the process wrote, and writes per
//! key prefix.
//!
//! The store counts a key when its row leaves memory, so requests pay nothing. A reader supplies
//! the keys of the rows that are still in memory.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

const HOURS: usize = 24;
const HOUR: Duration = Duration::from_hours(1);
/// Maximum number of prefixes counted separately, which bounds the memory that clients can occupy.
const MAX_PREFIXES: usize = 64;
/// The pseudo-prefix under which all other keys are counted.
const OTHERS: &[u8] = b"";

/// A sliding 24-hour window of write statistics.
pub struct DailyWrites(Mutex<Option<(Hours, ByteCounter)>>);

/// Returns the bytes that the process has written so far.
type ByteCounter = fn() -> u64;

#[derive(Clone)]
struct Hours {
    started: Instant,
    /// Whole hours since `started`.
    hour: usize,
    /// The [`ByteCounter`] at the last sample.
    last_total: u64,
    /// Bytes written, indexed by hour modulo 24.
    bytes: [u64; HOURS],
    writes: BTreeMap<Box<[u8]>, [u32; HOURS]>,
}

/// The write statistics of the last 24 hours, or of the time since startup if that is shorter.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WriteStats {
    /// The period covered, at most 24 hours.
    pub time: Duration,
    /// Bytes that the process wrote to disk in each hour. The current hour is last.
    pub bytes: Vec<u64>,
    /// Writes per key prefix, most frequent first. The empty prefix stands for all other keys.
    pub writes: Vec<(String, u64)>,
}

impl DailyWrites {
    /// Creates a window that starts at its first use.
    pub const fn new() -> DailyWrites {
        DailyWrites(Mutex::new(None))
    }

    /// Starts a new window now.
    pub(crate) fn restart(&self, counter: ByteCounter) {
        let hours = Hours { last_total: counter(), ..Hours::new(Instant::now()) };
        *self.0.lock().expect("a panic aborts the process") = Some((hours, counter));
    }

    /// Records one write for each key.
    pub fn count<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) {
        self.with(Instant::now(), |hours| hours.count(keys));
    }

    /// Like [`DailyWrites::count`], for keys that are not in memory together.
    pub(crate) fn count_owned(&self, keys: impl Iterator<Item = Vec<u8>>) {
        self.with(Instant::now(), |hours| keys.for_each(|key| hours.add(prefix(&key), 1)));
    }

    /// Returns the statistics, including the `waiting` keys, which are not recorded yet.
    pub fn written<'k>(&self, waiting: impl Iterator<Item = &'k [u8]>) -> WriteStats {
        let now = Instant::now();
        self.with(now, |hours| {
            let mut all = hours.clone();
            all.count(waiting);
            all.written(now)
        })
    }

    fn with<T>(&self, now: Instant, act: impl FnOnce(&mut Hours) -> T) -> T {
        let mut window = self.0.lock().expect("a panic aborts the process");
        let (hours, counter) = window.get_or_insert_with(|| (Hours::new(now), || 0));
        hours.advance(now);
        hours.record_total(counter());
        act(hours)
    }
}

impl Default for DailyWrites {
    fn default() -> DailyWrites {
        DailyWrites::new()
    }
}

impl Hours {
    fn new(started: Instant) -> Hours {
        Hours { started, hour: 0, last_total: 0, bytes: [0; HOURS], writes: BTreeMap::new() }
    }

    /// Clears the slots of the hours that have started since the last call.
    fn advance(&mut self, now: Instant) {
        let hour =
            (now.saturating_duration_since(self.started).as_secs() / HOUR.as_secs()) as usize;
        for started in (self.hour + 1..=hour).take(HOURS) {
            self.bytes[started % HOURS] = 0;
            for counts in self.writes.values_mut() {
                counts[started % HOURS] = 0;
            }
        }
        if hour != self.hour {
            self.writes.retain(|_, counts| counts.iter().any(|count| *count > 0));
        }
        self.hour = hour;
    }

    fn record_total(&mut self, total: u64) {
        self.bytes[self.hour % HOURS] += total.saturating_sub(self.last_total);
        self.last_total = self.last_total.max(total);
    }

    fn count<'k>(&mut self, keys: impl Iterator<Item = &'k [u8]>) {
        // Consecutive keys often share a prefix, so do one map lookup per group.
        let mut run = OTHERS;
        let mut length = 0;
        // Whether `run` has two components, and thus is the prefix of every key that starts with it.
        let mut is_complete = false;
        for key in keys {
            if !(is_complete && key.starts_with(run)) && prefix(key) != run {
                self.add(run, length);
                run = prefix(key);
                length = 0;
                is_complete = run.iter().skip(1).filter(|byte| **byte == b'/').count() == 2;
            }
            length += 1;
        }
        self.add(run, length);
    }

    fn add(&mut self, prefix: &[u8], count: u32) {
        if count == 0 {
            return;
        }
        let is_known = self.writes.contains_key(prefix) || self.writes.len() < MAX_PREFIXES;
        let prefix = if is_known { prefix } else { OTHERS };
        let counts = self.writes.entry(prefix.into()).or_default();
        counts[self.hour % HOURS] = counts[self.hour % HOURS].saturating_add(count);
    }

    fn written(&self, now: Instant) -> WriteStats {
        let since = now.saturating_duration_since(self.started);
        let of_hour = since.saturating_sub(HOUR * self.hour as u32);
        let hours = self.hour.min(HOURS - 1);
        let mut writes: Vec<(String, u64)> = self
            .writes
            .iter()
            .map(|(prefix, counts)| {
                (
                    String::from_utf8_lossy(prefix).into_owned(),
                    counts.iter().map(|count| u64::from(*count)).sum(),
                )
            })
            .collect();
        writes.sort_unstable_by(|(a, more), (b, less)| less.cmp(more).then_with(|| a.cmp(b)));
        WriteStats {
            time: HOUR * hours as u32 + of_hour,
            bytes: (self.hour - hours..=self.hour).map(|hour| self.bytes[hour % HOURS]).collect(),
            writes,
        }
    }
}

/// Maximum length of a prefix, in bytes. Clients choose the keys, so it must be bounded.
const MAX_PREFIX_LEN: usize = 100;

/// The first two path components of a key, such as `/registry/pods/`, or fewer if it has fewer. A
/// prefix with control characters is not fit for display and counts as [`OTHERS`].
pub(crate) fn prefix(key: &[u8]) -> &[u8] {
    let from = usize::from(key.first() == Some(&b'/'));
    let slashes =
        key.iter().take(MAX_PREFIX_LEN).enumerate().skip(from).filter(|(_, byte)| **byte == b'/');
    let prefix = slashes.take(2).last().map_or(OTHERS, |(at, _)| &key[..=at]);
    if prefix.iter().any(u8::is_ascii_control) { OTHERS } else { prefix }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_is_first_two_components() {
        for (key, expected) in [
            ("/registry/pods/default/web", "/registry/pods/"),
            ("/registry/health", "/registry/"),
            ("a/b/c/d", "a/b/"),
            ("a/b", "a/"),
            ("/a", ""),
            ("a", ""),
            ("", ""),
            ("a\n/b/", ""),
            (&format!("a/{}/", "b".repeat(200)), "a/"),
            (&format!("{}/", "b".repeat(200)), ""),
        ] {
            assert_eq!(prefix(key.as_bytes()), expected.as_bytes(), "{key}");
        }
    }

    #[test]
    fn key_is_not_counted_under_its_predecessors_shorter_prefix() {
        let started = Instant::now();
        let mut hours = Hours::new(started);
        hours
            .count(["/a/1", "/a/b/1", "/a/b/c/2", "/a/b/3", "/a/2"].map(str::as_bytes).into_iter());
        assert_eq!(hours.written(started).writes, [("/a/b/".to_owned(), 3), ("/a/".to_owned(), 2)]);
    }

    #[test]
    fn old_hours_are_dropped() {
        let started = Instant::now();
        let at = |minutes: u64| started + Duration::from_mins(minutes);
        let mut hours = Hours::new(started);
        hours.record_total(1000);
        hours.count([&b"a/1"[..], b"a/2", b"b/1", b"x"].into_iter());
        hours.advance(at(90));
        hours.record_total(1500);
        hours.count([&b"b/1"[..], b"b/1"].into_iter());
        let written = hours.written(at(90));
        assert_eq!((written.time, written.bytes), (Duration::from_mins(90), vec![1000, 500]));
        assert_eq!(
            written.writes,
            [("b/".to_owned(), 3), ("a/".to_owned(), 2), (String::new(), 1)]
        );
        hours.advance(at(24 * 60 + 30));
        let written = hours.written(at(24 * 60 + 30));
        assert_eq!(
            (written.time, written.bytes.len()),
            (Duration::from_secs(23 * 3600 + 1800), 24)
        );
        assert_eq!(
            (written.bytes.iter().sum::<u64>(), written.writes),
            (500, vec![("b/".to_owned(), 2)])
        );
        hours.advance(at(100 * 60));
        assert_eq!(hours.written(at(100 * 60)).bytes, vec![0; 24]);
        assert!(hours.writes.is_empty());
    }

    #[test]
    fn prefix_count_is_bounded() {
        let mut hours = Hours::new(Instant::now());
        let keys: Vec<String> = (0..1000).map(|n| format!("{n}/a")).collect();
        hours.count(keys.iter().map(String::as_bytes));
        assert!(hours.writes.len() <= MAX_PREFIXES + 1);
        assert_eq!(
            hours.written(hours.started).writes.iter().map(|(_, count)| count).sum::<u64>(),
            1000
        );
    }
}
