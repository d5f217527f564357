//! Call metadata and the encodings of gRPC's own headers (`PROTOCOL-HTTP2.md` in the gRPC project).

use std::fmt::Write as _;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::{GeneralPurpose, GeneralPurposeConfig};

/// Read access to the metadata of a call, whichever transport carried it.
pub trait Metadata: Sync {
    /// Returns the first value of `key`, which must be in lower case.
    fn get(&self, key: &str) -> Option<&[u8]>;
}

/// Parses the value of `grpc-timeout`: at most eight digits and a unit. Errors have grpc-go's text.
pub fn parse_timeout(text: &str) -> Result<Duration, String> {
    if text.len() < 2 {
        return Err(format!("transport: timeout string is too short: {text:?}"));
    }
    if text.len() > 9 {
        return Err(format!("transport: timeout string is too long: {text:?}"));
    }
    let (digits, unit) = text.split_at(text.char_indices().next_back().map_or(0, |(at, _)| at));
    let unit: fn(u64) -> Duration = match unit {
        "H" => Duration::from_hours,
        "M" => Duration::from_mins,
        "S" => Duration::from_secs,
        "m" => Duration::from_millis,
        "u" => Duration::from_micros,
        "n" => Duration::from_nanos,
        _ => return Err(format!("transport: timeout unit is not recognized: {text:?}")),
    };
    // `parse` alone would also accept a sign.
    match digits.parse::<u64>() {
        Ok(number) if digits.bytes().all(|digit| digit.is_ascii_digit()) => Ok(unit(number)),
        _ => Err(format!("strconv.ParseUint: parsing {digits:?}: invalid syntax")),
    }
}

/// Longest status message that is sent, in bytes. A longer one quotes client input, and would use
/// more memory than the call reserved.
const MAX_MESSAGE_BYTES: usize = 512;

/// Encodes the value of `grpc-message`: `%` and every byte outside printable ASCII become `%XX`.
/// Long messages are truncated.
pub fn percent_encode(message: &str) -> String {
    let message = &message[..message.floor_char_boundary(MAX_MESSAGE_BYTES)];
    let mut encoded = String::with_capacity(message.len());
    for byte in message.bytes() {
        match byte {
            b' '..=b'~' if byte != b'%' => encoded.push(byte as char),
            _ => write!(encoded, "%{byte:02X}").expect("writing to a String cannot fail"),
        }
    }
    encoded
}

/// Decodes the value of a binary (`-bin`) key: standard base64, fully padded or not padded at all.
pub fn decode_binary(value: &[u8]) -> Option<Vec<u8>> {
    use base64::engine::DecodePaddingMode::{RequireCanonical, RequireNone};
    let padding = if value.len().is_multiple_of(4) { RequireCanonical } else { RequireNone };
    let config = GeneralPurposeConfig::new()
        .with_decode_padding_mode(padding)
        .with_decode_allow_trailing_bits(true);
    GeneralPurpose::new(&base64::alphabet::STANDARD, config).decode(value).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_parse_in_all_units() {
        for (text, time) in [
            ("2H", Duration::from_hours(2)),
            ("3M", Duration::from_mins(3)),
            ("4S", Duration::from_secs(4)),
            ("5m", Duration::from_millis(5)),
            ("6u", Duration::from_micros(6)),
            ("99999999n", Duration::from_nanos(99_999_999)),
            ("99999999H", Duration::from_hours(99_999_999)),
        ] {
            assert_eq!(parse_timeout(text), Ok(time));
        }
    }

    #[test]
    fn malformed_timeouts_use_grpc_texts() {
        for (text, why) in [
            ("", "transport: timeout string is too short: \"\""),
            ("S", "transport: timeout string is too short: \"S\""),
            ("123456789S", "transport: timeout string is too long: \"123456789S\""),
            ("5x", "transport: timeout unit is not recognized: \"5x\""),
            ("aS", "strconv.ParseUint: parsing \"a\": invalid syntax"),
            ("+1S", "strconv.ParseUint: parsing \"+1\": invalid syntax"),
            ("1é", "transport: timeout unit is not recognized: \"1é\""),
        ] {
            assert_eq!(parse_timeout(text), Err(why.to_string()));
        }
    }

    #[test]
    fn messages_are_percent_encoded() {
        assert_eq!(
            percent_encode("etcdserver: key is not provided"),
            "etcdserver: key is not provided"
        );
        assert_eq!(percent_encode("100%\nä"), "100%25%0A%C3%A4");
    }

    #[test]
    fn long_message_is_truncated_at_a_char_boundary() {
        let message = percent_encode(&format!("x{}", "ä".repeat(MAX_MESSAGE_BYTES)));
        assert_eq!(message, format!("x{}", "%C3%A4".repeat(MAX_MESSAGE_BYTES / 2 - 1)));
    }

    #[test]
    fn binary_values_decode_with_and_without_padding() {
        for (text, bytes) in [
            ("", &b""[..]),
            ("Zg==", b"f"),
            ("Zg", b"f"),
            ("Zm8=", b"fo"),
            ("Zm8", b"fo"),
            ("Zm9v", b"foo"),
            ("+/+/", &[251, 255, 191]),
        ] {
            assert_eq!(decode_binary(text.as_bytes()).as_deref(), Some(bytes));
        }
        for text in ["Z", "Zg=", "Zm9v=", "Zm9v====", "Z*==", "Zm=v", "===="] {
            assert_eq!(decode_binary(text.as_bytes()), None, "{text}");
        }
    }
}
