//! Formats dates and elapsed times for logs and messages.

use std::time::Duration;

use jiff::SignedDuration;
use jiff::civil::date;

/// Formats a time since 1970 as RFC 3339 in UTC, with `digits` (at most 9) after the decimal point.
/// Returns `None` if its year has more than four digits.
pub fn format_utc(since_epoch: SignedDuration, digits: usize) -> Option<String> {
    // A `jiff::Timestamp` ends before 9999-12-31, the end of a certificate that does not expire.
    let utc = date(1970, 1, 1).at(0, 0, 0, 0).checked_add(since_epoch).ok()?;
    Some(format!("{utc:.digits$}Z"))
}

/// Formats a Unix time in seconds with [`format_utc`]. A certificate's dates may precede 1970.
pub(crate) fn rfc3339(unix_time: i64) -> String {
    format_utc(SignedDuration::from_secs(unix_time), 0)
        .unwrap_or_else(|| format!("Unix time {unix_time}"))
}

/// Formats a duration in its largest whole unit, such as `3 h`. Days start at two.
pub fn span(time: Duration) -> String {
    span_with_min_count(time, 1)
}

/// Like [`span`], but minutes and hours start at `min_count`.
pub fn span_with_min_count(time: Duration, min_count: u64) -> String {
    match time.as_secs() {
        seconds if seconds < min_count * 60 => format!("{seconds} s"),
        seconds if seconds < min_count * 3600 => format!("{} min", seconds / 60),
        seconds @ ..172_800 => format!("{} h", seconds / 3600),
        seconds => format!("{} days", seconds / 86_400),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_date_of_a_certificate_is_formatted() {
        assert_eq!(rfc3339(-1), "1969-12-31T23:59:59Z");
        assert_eq!(rfc3339(253_402_300_799), "9999-12-31T23:59:59Z");
        assert_eq!(rfc3339(253_402_300_800), "Unix time 253402300800");
        assert_eq!(rfc3339(i64::MIN), "Unix time -9223372036854775808");
    }
}
