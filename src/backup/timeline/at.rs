//! The value of `--at`.

use std::fmt;
use std::str::FromStr;
use std::time::{SystemTime, UNIX_EPOCH};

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
    /// A sentence with the time as it was understood, and its distance from the state that was `reached`.
    pub fn describe_miss(self, reached: Option<SystemTime>) -> Option<String> {
        let At::Time(time) = self else { return None };
        let miss = span_with_min_count(time.duration_since(reached?).ok()?, 2);
        Some(format!("Requested: {self}. The nearest saved state is {miss} earlier"))
    }

    fn parse(text: &str, now: SystemTime) -> Option<At> {
        if let Ok(revision) = text.parse() {
            return (revision > 0).then_some(At::Revision(revision));
        }
        let time = match Interval::parse(text) {
            Ok(Interval(age)) => now.checked_sub(age.to_duration()).filter(|_| age.0 >= 0)?,
            Err(_) => UNIX_EPOCH.checked_add(text.parse::<jiff::Timestamp>().ok()?.as_duration().try_into().ok()?)?,
        };
        (time >= UNIX_EPOCH).then_some(At::Time(time))
    }
}

impl FromStr for At {
    type Err = String;

    fn from_str(text: &str) -> Result<At, String> {
        let expected = "expected a revision, an age such as 10m, or a time with its zone, such as 2027-01-15T08:00:00Z or \
                        2027-01-15T09:00+01:00";
        At::parse(text, host::system_time()).ok_or_else(|| expected.to_owned())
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
