//! Checks and converts the values of arguments, with etcdctl's error texts.

use std::time::Duration;

use bramble_core::config::lossless;
use bramble_core::go::{parse_duration, quote};

use crate::terminal::{CommandError, failure, misuse};

/// Fails with `error` if there are positional arguments.
pub fn require_no_args(args: &[String], error: &str) -> Result<(), CommandError> {
    if args.is_empty() { Ok(()) } else { Err(misuse(error)) }
}

/// The argument of the subcommand `command` of `user` or `role`, which is a name of that `kind`.
pub fn name_argument<'a>(
    args: &'a [String],
    kind: &str,
    command: &str,
) -> Result<&'a str, CommandError> {
    let [name] = args else {
        return Err(misuse(format!(
            "{kind} {command} command requires {kind} name as its argument"
        )));
    };
    Ok(name)
}

/// The items of a list flag, which may be repeated or comma-separated.
pub fn split_lists(values: &[String]) -> Vec<String> {
    values
        .iter()
        .flat_map(|value| split_list(value))
        .map(|part| part.trim().trim_matches('"').to_owned())
        .filter(|part| !part.is_empty())
        .collect()
}

/// Splits a list at the commas outside double quotes, because etcdctl reads lists as CSV.
fn split_list(list: &str) -> impl Iterator<Item = &str> {
    let mut is_quoted = false;
    list.split(move |c| {
        is_quoted ^= c == '"';
        c == ',' && !is_quoted
    })
}

/// Rejects an argument that is not UTF-8, for a name or password that the protocol sends as a
/// string.
pub fn require_utf8(text: &str, what: &str) -> Result<(), CommandError> {
    if lossless::is_utf8(text) {
        Ok(())
    } else {
        Err(failure(format!("{what} contains invalid UTF-8")))
    }
}

/// Parses a duration in Go's syntax. A negative one counts as zero.
pub fn duration(text: &str) -> Result<Duration, String> {
    Ok(parse_duration(text)?.to_duration())
}

/// Parses an integer like Go's `strconv.ParseInt` or `ParseUint` (named by `function`), with the
/// same error texts.
pub fn integer<T: TryFrom<i128>>(text: &str, base: u32, function: &str) -> Result<T, String> {
    let digits = text.strip_prefix(['+', '-']).filter(|_| function == "ParseInt").unwrap_or(text);
    let fail = |why: &str| format!("strconv.{function}: parsing {}: {why}", quote(text));
    if digits.is_empty() || !digits.chars().all(|c| c.is_digit(base)) {
        return Err(fail("invalid syntax"));
    }
    let magnitude = i128::from_str_radix(digits, base).map_err(|_| fail("value out of range"))?;
    let number = if text.starts_with('-') { -magnitude } else { magnitude };
    T::try_from(number).map_err(|_| fail("value out of range"))
}

/// Parses a hexadecimal lease id. `suffix` completes etcdctl's error text, which varies by command.
pub fn lease_id(text: &str, suffix: &str) -> Result<i64, CommandError> {
    integer(text, 16, "ParseInt")
        .map_err(|why| misuse(format!("bad lease ID{suffix} ({why}), expecting ID in Hex")))
}

/// Parses a hexadecimal member id.
pub fn member_id(text: &str) -> Result<u64, CommandError> {
    integer(text, 16, "ParseUint")
        .map_err(|why| misuse(format!("bad member ID arg ({why}), expecting ID in Hex")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lease_ids_round_trip() {
        for id in [1, i64::MAX, -1, i64::MIN] {
            assert_eq!(lease_id(&crate::frontend::format::lease_id(id), "").ok(), Some(id));
        }
        assert_eq!(crate::frontend::format::lease_id(-1), "-000000000000001");
    }

    #[test]
    fn integers_parse_like_go() {
        assert_eq!(integer::<i64>("-7f", 16, "ParseInt"), Ok(-127));
        assert_eq!(integer::<u64>("ffffffffffffffff", 16, "ParseUint"), Ok(u64::MAX));
        assert_eq!(
            integer::<i64>("1.5", 10, "ParseInt"),
            Err("strconv.ParseInt: parsing \"1.5\": invalid syntax".into())
        );
        assert_eq!(
            integer::<u64>("-1", 16, "ParseUint"),
            Err("strconv.ParseUint: parsing \"-1\": invalid syntax".into())
        );
        let beyond =
            Err("strconv.ParseInt: parsing \"99999999999999999999\": value out of range".into());
        assert_eq!(integer::<i64>("99999999999999999999", 10, "ParseInt"), beyond);
    }
}
