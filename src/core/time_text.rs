//! Formats dates and elapsed times for logs and messages.

use std::time::Duration;

use time::OffsetDateTime;

/// Formats `utc` as RFC 3339, with `digits` (at most 9) after the decimal point.
pub fn format_utc(utc: OffsetDateTime, digits: usize) -> String {
    let (hour, minute, second, nanos) = utc.to_hms_nano();
    let fraction = format!(".{nanos:09}");
    let length = if digits == 0 { 0 } else { digits + 1 };
    format!("{}T{hour:02}:{minute:02}:{second:02}{fraction:.length$}Z", utc.date())
}

/// Formats a Unix time in seconds with [`format_utc`]. A certificate's dates may precede 1970.
pub fn rfc3339(unix_time: i64) -> String {
    OffsetDateTime::from_unix_timestamp(unix_time)
        .map_or_else(|_| format!("Unix time {unix_time}"), |utc| format_utc(utc, 0))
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
