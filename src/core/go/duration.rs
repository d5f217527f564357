//! Go's `time.Duration`: its syntax and its text.

use std::time::Duration;

use super::quote::quote;

/// Go's `time.Duration`: signed nanoseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Nanos(pub i64);

impl Nanos {
    /// Converts to a [`Duration`]. A negative value becomes zero, because etcd treats it as
    /// "disabled" wherever it accepts one.
    pub fn to_duration(self) -> Duration {
        Duration::from_nanos(u64::try_from(self.0).unwrap_or(0))
    }
}

/// `time.ParseDuration`: `1h30m`, `-1.5s`, `100ms`, `0`.
pub fn parse_duration(text: &str) -> Result<Nanos, String> {
    parse_duration_with_units(text, time_unit)
}

/// The nanoseconds in one of Go's units of time.
pub(crate) fn time_unit(name: &str) -> Option<u128> {
    match name {
        "ns" => Some(1),
        "us" | "µs" | "μs" => Some(1_000),
        "ms" => Some(1_000_000),
        "s" => Some(1_000_000_000),
        "m" => Some(60_000_000_000),
        "h" => Some(3_600_000_000_000),
        _ => None,
    }
}

/// Like [`parse_duration`], with the units that `unit_nanos` knows.
pub(crate) fn parse_duration_with_units(
    text: &str,
    unit_nanos: fn(&str) -> Option<u128>,
) -> Result<Nanos, String> {
    let invalid = || format!("time: invalid duration {}", quote(text));
    let (negative, mut rest) = match text.as_bytes().first() {
        Some(b'-') => (true, &text[1..]),
        Some(b'+') => (false, &text[1..]),
        _ => (false, text),
    };
    if rest == "0" {
        return Ok(Nanos(0));
    }
    if rest.is_empty() {
        return Err(invalid());
    }
    let mut total: u128 = 0;
    while !rest.is_empty() {
        let whole = leading_digits(rest);
        let mut after = &rest[whole.len()..];
        let mut fraction = "";
        if let Some(tail) = after.strip_prefix('.') {
            fraction = leading_digits(tail);
            after = &tail[fraction.len()..];
        }
        if whole.is_empty() && fraction.is_empty() {
            return Err(invalid());
        }
        let unit_len = after.find(|c: char| c == '.' || c.is_ascii_digit()).unwrap_or(after.len());
        let (unit, next) = after.split_at(unit_len);
        if unit.is_empty() {
            return Err(format!("time: missing unit in duration {}", quote(text)));
        }
        let nanos = unit_nanos(unit).ok_or_else(|| {
            format!("time: unknown unit {} in duration {}", quote(unit), quote(text))
        })?;
        let whole: u64 = if whole.is_empty() { 0 } else { whole.parse().map_err(|_| invalid())? };
        // Digits beyond the 18th are below a nanosecond in every unit.
        let fraction = &fraction[..fraction.len().min(18)];
        let part: u128 =
            if fraction.is_empty() { 0 } else { fraction.parse().map_err(|_| invalid())? };
        total += u128::from(whole) * nanos + part * nanos / 10u128.pow(fraction.len() as u32);
        if total > 1 << 63 {
            return Err(invalid());
        }
        rest = next;
    }
    let total = i128::try_from(total).map_err(|_| invalid())?;
    i64::try_from(if negative { -total } else { total }).map(Nanos).map_err(|_| invalid())
}

fn leading_digits(text: &str) -> &str {
    &text[..text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len())]
}

/// A duration as Go prints it: `1h0m0s`, `1.5s`, `100ms`, `0s`.
pub fn format_duration(nanos: Nanos) -> String {
    let sign = if nanos.0 < 0 { "-" } else { "" };
    let n = nanos.0.unsigned_abs();
    let hours = n / 3_600_000_000_000;
    let minutes = n / 60_000_000_000 % 60;
    let seconds = n % 60_000_000_000;
    let decimal = |n: u64, unit: u64| {
        let digits = unit.ilog10() as usize;
        let text = format!("{}.{:0digits$}", n / unit, n % unit);
        text.trim_end_matches('0').trim_end_matches('.').to_owned()
    };
    let text = match n {
        0 => "0s".to_owned(),
        1..1_000 => format!("{n}ns"),
        1_000..1_000_000 => format!("{}µs", decimal(n, 1_000)),
        1_000_000..1_000_000_000 => format!("{}ms", decimal(n, 1_000_000)),
        _ if hours > 0 => format!("{hours}h{minutes}m{}s", decimal(seconds, 1_000_000_000)),
        _ if minutes > 0 => format!("{minutes}m{}s", decimal(seconds, 1_000_000_000)),
        _ => format!("{}s", decimal(seconds, 1_000_000_000)),
    };
    format!("{sign}{text}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_parse_as_in_go() {
        let cases = [
            ("0", 0),
            ("5s", 5_000_000_000),
            ("1h30m", 5_400_000_000_000),
            ("-1.5s", -1_500_000_000),
            ("+100ms", 100_000_000),
            (".5m", 30_000_000_000),
            ("1.s", 1_000_000_000),
            ("3us7ns", 3_007),
            ("2µs", 2_000),
            ("0.0000000000000000000000001s", 0),
            ("9223372036854775807ns", i64::MAX),
            ("-9223372036854775808ns", i64::MIN),
        ];
        for (text, nanos) in cases {
            assert_eq!(parse_duration(text), Ok(Nanos(nanos)), "{text}");
        }
    }

    #[test]
    fn invalid_durations_get_go_errors() {
        let cases = [
            ("", "time: invalid duration \"\""),
            ("-", "time: invalid duration \"-\""),
            ("5", "time: missing unit in duration \"5\""),
            ("-5", "time: missing unit in duration \"-5\""),
            ("x", "time: invalid duration \"x\""),
            (".s", "time: invalid duration \".s\""),
            ("5d", "time: unknown unit \"d\" in duration \"5d\""),
            ("1s x", "time: unknown unit \"s x\" in duration \"1s x\""),
            ("9223372036854775808ns", "time: invalid duration \"9223372036854775808ns\""),
            ("99999999999999999999h", "time: invalid duration \"99999999999999999999h\""),
        ];
        for (text, error) in cases {
            assert_eq!(parse_duration(text).unwrap_err(), error, "{text}");
        }
    }

    #[test]
    fn durations_print_as_in_go() {
        let cases = [
            (0, "0s"),
            (1, "1ns"),
            (1_500, "1.5µs"),
            (100_000_000, "100ms"),
            (-1_000_000_000, "-1s"),
            (2_500_000_000, "2.5s"),
            (60_000_000_000, "1m0s"),
            (5_400_000_000_000, "1h30m0s"),
            (i64::MIN, "-2562047h47m16.854775808s"),
        ];
        for (nanos, text) in cases {
            assert_eq!(format_duration(Nanos(nanos)), text);
        }
    }
}
