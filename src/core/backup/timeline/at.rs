//! The value of `--at`.

use std::fmt;
use std::str::FromStr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use jiff::Timestamp;
use jiff::civil::{Date, Time};
use jiff::tz::{Offset, TimeZone};

use crate::backup::names::format_time;
use crate::config::units::Interval;
use crate::config::value::Value;
use crate::host;
use crate::time_text::span_with_min_count;

/// The moment whose state is restored. No later change is included.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum At {
    Revision(i64),
    /// By the clock of the member that wrote the backups.
    Time(SystemTime),
}

impl At {
    /// A sentence with the time as it was understood, and its distance from the state that was
    /// `reached`.
    pub fn describe_miss(self, reached: Option<SystemTime>) -> Option<String> {
        let At::Time(time) = self else { return None };
        let miss = span_with_min_count(time.duration_since(reached?).ok()?, 2);
        Some(format!(
            "Requested: {}. The nearest saved state is {miss} earlier",
            self.with_local_time()
        ))
    }

    /// A clause for a time that fits several revisions.
    pub fn describe_ambiguity(self) -> String {
        format!("a clock has jumped, so {} fits several revisions", self.with_local_time())
    }

    /// The time in this machine's zone and in UTC, as in `2027-01-15T09:00:00+01
    /// (2027-01-15T08:00:00Z)`.
    fn with_local_time(self) -> String {
        let local = if let At::Time(time) = self { Timestamp::try_from(time).ok() } else { None };
        match local
            .map(|time| (time, TimeZone::system().to_offset(time)))
            .filter(|(_, offset)| *offset != Offset::UTC)
        {
            Some((time, offset)) => format!("{:.0}{offset} ({self})", offset.to_datetime(time)),
            None => self.to_string(),
        }
    }

    fn parse(text: &str, now: SystemTime, zone: TimeZone) -> Option<At> {
        let text = text.trim();
        if let Ok(revision) = text.parse() {
            return (revision > 0).then_some(At::Revision(revision));
        }
        let time = match parse_age(text) {
            Some(age) => now.checked_sub(age)?,
            None => UNIX_EPOCH.checked_add(
                parse_time(text, now.try_into().ok()?, zone)?.as_duration().try_into().ok()?,
            )?,
        };
        (time >= UNIX_EPOCH).then_some(At::Time(time))
    }
}

/// Parses `10m`, `1h30min` or `2 hours ago`. Months have no fixed length, so `1M` is refused.
fn parse_age(text: &str) -> Option<Duration> {
    let words = text.trim_suffix("ago").split_whitespace();
    let mut units = String::new();
    for word in words {
        if units.ends_with(|c: char| c.is_ascii_digit()) && !word.starts_with(char::is_alphabetic) {
            return None;
        }
        units.push_str(word);
    }
    for name in ["second", "sec", "minute", "min", "hour", "hr", "day", "week"] {
        units = units.replace(&format!("{name}s"), name).replace(name, &name[..1]);
    }
    Interval::parse(&units)
        .ok()
        .filter(|Interval(age)| age.0 >= 0)
        .map(|Interval(age)| age.to_duration())
}

/// Parses a date, a time of day, or both. A time of day alone is its last occurrence.
///
/// Where the clocks change, the earlier reading counts, so that a restore errs towards leaving a
/// mistake out.
fn parse_time(text: &str, now: Timestamp, zone: TimeZone) -> Option<Timestamp> {
    if let Ok(exact) = text.replace(" +", "+").replace(" -", "-").parse() {
        return Some(exact);
    }
    let utc = ["UTC", "GMT", "Z"].iter().find_map(|suffix| text.strip_suffix(suffix));
    let zone = if utc.is_some() { TimeZone::UTC } else { zone };
    let text = utc.unwrap_or(text).trim_end();
    let today = zone.to_datetime(now).date();
    let instant =
        |date: Date, time: Time| zone.to_ambiguous_timestamp(date.to_datetime(time)).earlier().ok();
    if let Some(time) = parse_time_of_day(text) {
        return instant(today, time)
            .filter(|instant| *instant <= now)
            .or_else(|| instant(today.yesterday().ok()?, time));
    }
    let (day, time) = text.split_once([' ', 'T']).unwrap_or((text, "0:00"));
    let date = match day {
        "today" => today,
        "yesterday" => today.yesterday().ok()?,
        _ => day.parse().ok().filter(|_| day.len() == "2027-01-15".len())?,
    };
    instant(date, parse_time_of_day(time.trim_start())?)
}

/// jiff would accept and ignore an offset, and needs two digits for the hour.
fn parse_time_of_day(text: &str) -> Option<Time> {
    let (hour, rest) = text.split_once(':').filter(|(hour, _)| {
        !hour.is_empty() && text.chars().all(|c| c.is_ascii_digit() || ":.".contains(c))
    })?;
    format!("{hour:0>2}:{rest}").parse().ok()
}

impl FromStr for At {
    type Err = String;

    fn from_str(text: &str) -> Result<At, String> {
        let expected = "expected a revision, an age such as 10m or '2 hours ago', or a time such as 14:30, 'yesterday 22:00', \
                        '2027-01-15 09:00' or 2027-01-15T08:00:00Z";
        At::parse(text, host::system_time(), TimeZone::system()).ok_or_else(|| expected.to_owned())
    }
}

impl fmt::Display for At {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            At::Revision(revision) => write!(f, "revision {revision}"),
            At::Time(time) => f.write_str(&format_time(*time)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses at 09:00 on 2027-01-15 in central Europe.
    fn understood(text: &str) -> Option<String> {
        let zone = TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap();
        At::parse(text, UNIX_EPOCH + Duration::from_secs(1_800_000_000), zone)
            .map(|at| at.to_string())
    }

    #[test]
    fn typed_moments_are_understood() {
        for (texts, expected) in [
            (&["1430"][..], "revision 1430"),
            (
                &[
                    "10m",
                    "10min",
                    " 10 minutes ago ",
                    "600 secs",
                    "8:50",
                    "07:50 UTC",
                    "today 08:50:00",
                ],
                "2027-01-15T07:50:00Z",
            ),
            (
                &[
                    "2 hours ago",
                    "1 hr 60 min",
                    "2027-01-15 7:00",
                    "2027-01-15 06:00:00 UTC",
                    "2027-01-15 01:00 -0500",
                ],
                "2027-01-15T06:00:00Z",
            ),
            (
                &[
                    "14:30",
                    "yesterday 14:30",
                    "2027-01-14T14:30",
                    "2027-01-14T15:30+02:00",
                    "20270114T133000Z",
                ],
                "2027-01-14T13:30:00Z",
            ),
            (&["2026-07-01"], "2026-06-30T22:00:00Z"),
            (&["2026-10-25 02:30"], "2026-10-25T00:30:00Z"),
        ] {
            for text in texts {
                assert_eq!(understood(text).as_deref(), Some(expected), "{text}");
            }
        }
    }

    #[test]
    fn doubtful_moments_are_refused() {
        for text in [
            "",
            "ago",
            "0",
            "-5m",
            "1M",
            "1 month",
            "1 0m",
            "noon",
            "25:00",
            ":30",
            "2:30pm",
            "14:30+02:00",
            "14:30 EST",
            "01/02/2027",
        ] {
            assert_eq!(understood(text), None, "{text}");
        }
    }
}
