//! Durations and sizes with units, for Bramble's own flags. They also accept every value that Go's
//! syntax does.

use super::value::{Form, Value};
use crate::go::{Nanos, parse_duration_with_units, time_unit};

const DAY_NANOS: u128 = 24 * 3600 * 1_000_000_000;

/// Go's duration, with `d` for 24 hours and `w` for 7 days.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Interval(pub Nanos);

impl Value for Interval {
    const FORM: Form = Form::Duration;
    fn parse(text: &str) -> Result<Interval, String> {
        let unit = |name: &str| match name {
            "d" => Some(DAY_NANOS),
            "w" => Some(7 * DAY_NANOS),
            name => time_unit(name),
        };
        let expected = "expected a duration below 290 years, such as 90s, 1h30m or 1d; the units are ms, s, m, h, d and w";
        parse_duration_with_units(text, unit).map(Interval).map_err(|_| expected.to_owned())
    }
}

/// A number of bytes. As in systemd and Docker, a bare `K`, `M`, `G` or `T` is a power of 1024.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Size(pub i64);

impl Value for Size {
    const FORM: Form = Form::Number;
    fn parse(text: &str) -> Result<Size, String> {
        let expected = "expected a size below 8 EiB, such as 268435456, 256M or 1.5GiB; K, M, G, T and KiB to TiB are powers \
                        of 1024, and kB to TB are powers of 1000";
        i64::parse(text)
            .ok()
            .or_else(|| size_with_unit(text))
            .map(Size)
            .ok_or_else(|| expected.to_owned())
    }
}

fn size_with_unit(text: &str) -> Option<i64> {
    let (number, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit() && c != '.')?);
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let digits: u128 = format!("{whole}{fraction}").parse().ok()?;
    let divisor = 10_u128.checked_pow(u32::try_from(fraction.len()).ok()?)?;
    i64::try_from(digits.checked_mul(unit_bytes(unit.trim_start_matches(' '))?)? / divisor).ok()
}

fn unit_bytes(unit: &str) -> Option<u128> {
    let unit = unit.to_ascii_lowercase();
    let (power, suffix) = ["k", "m", "g", "t"]
        .into_iter()
        .zip(1..)
        .find_map(|(prefix, power)| Some((power, unit.strip_prefix(prefix)?)))
        .or_else(|| (unit == "b").then_some((0, "")))?;
    match suffix {
        "" | "i" | "ib" => Some(1024_u128.pow(power)),
        "b" => Some(1000_u128.pow(power)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn intervals_may_have_days_and_weeks() {
        for (text, seconds) in [
            ("0", 0),
            ("90s", 90),
            ("1d", 86_400),
            ("1d12h", 129_600),
            ("0.5d", 43_200),
            ("2w", 1_209_600),
        ] {
            assert_eq!(
                Interval::parse(text),
                Ok(Interval(Nanos(seconds * 1_000_000_000))),
                "{text}"
            );
        }
        for text in ["", "5", "d", "1day", "1y", "1 d", "99999w"] {
            assert!(Interval::parse(text).unwrap_err().contains("such as 90s"), "{text}");
        }
    }

    #[test]
    fn sizes_may_have_units() {
        for text in [
            "268435456",
            "0x10000000",
            "256M",
            "256m",
            "256Mi",
            "256MiB",
            "256 MiB",
            "0.25G",
            "262144K",
            "268435456B",
        ] {
            assert_eq!(Size::parse(text), Ok(Size(256 << 20)), "{text}");
        }
        assert_eq!(
            ["256MB", "1.5kB", "-1", "0x1B"].map(|text| Size::parse(text).unwrap().0),
            [256_000_000, 1500, -1, 27]
        );
        let too_precise = format!("0.{}1G", "0".repeat(50));
        for text in [
            "",
            "M",
            ".M",
            "1.5",
            "1.2.3M",
            "-1G",
            "1X",
            "1MM",
            "1iB",
            "1 ",
            "1é",
            "8388608T",
            &too_precise,
        ] {
            assert!(Size::parse(text).unwrap_err().contains("such as 268435456"), "{text}");
        }
    }
}
