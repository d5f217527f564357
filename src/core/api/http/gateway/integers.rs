//! Rewrites integers such as `1.5e1` and `"1.0"` as plain digits, before a request is parsed.
//!
//! proto3 JSON allows a fraction and an exponent if the value is whole. The parser rejects them in
//! a string, and reads them from a number through an `f64`, which rounds beyond 2^53. The rewrite
//! follows the schema, because `"1e30"` is base64 too. It takes one pass, and leaves syntax errors
//! for the parser to report.

use std::borrow::Cow;

use prost_reflect::{Kind, MessageDescriptor};

/// Digits of the largest 64-bit integer. As in etcd, this also bounds the digits before the point
/// plus the exponent.
const MAX_DIGITS: usize = 20;

/// An open object or list.
enum Scope {
    /// `message` is `None` within an unknown field.
    Object {
        message: Option<MessageDescriptor>,
        expects_name: bool,
    },
    List,
}

/// Returns `json`, a `message`, with plain integers. `None` means that it needs no change.
///
/// # Errors
/// If an integer or enum field has a number that is not a whole one.
pub fn make_plain(json: &[u8], message: &MessageDescriptor) -> Result<Option<Vec<u8>>, String> {
    let mut rewritten = Vec::new();
    let mut copied = 0;
    // Each scope, with the type of the value that it is.
    let mut scopes: Vec<(Scope, Option<Kind>)> = Vec::new();
    // The type of the next value; `None` if it is unknown.
    let mut kind = Some(Kind::Message(message.clone()));
    let mut end = 0;
    while end < json.len() {
        let start = end;
        end += token_len(&json[start..]);
        let token = &json[start..end];
        match (token[0], scopes.last_mut()) {
            (b'{', _) => {
                let message = kind.as_ref().and_then(Kind::as_message).cloned();
                scopes.push((Scope::Object { message, expects_name: true }, kind.take()));
            }
            (b'[', _) => scopes.push((Scope::List, kind.clone())),
            (b'}' | b']', _) => kind = scopes.pop().and_then(|(_, kind)| kind),
            (b',', Some((Scope::Object { expects_name, .. }, _))) => *expects_name = true,
            (b'"', Some((Scope::Object { message, expects_name: expects_name @ true }, _))) => {
                *expects_name = false;
                kind = message.as_ref().and_then(|message| field_kind(message, token));
            }
            (b'"' | b'-' | b'0'..=b'9', _) => {
                if let Some(plain) = replacement(token, kind.as_ref())? {
                    rewritten.extend_from_slice(&json[copied..start]);
                    rewritten.extend_from_slice(plain.as_bytes());
                    copied = end;
                }
            }
            _ => {}
        }
    }
    if copied == 0 {
        return Ok(None);
    }
    rewritten.extend_from_slice(&json[copied..]);
    Ok(Some(rewritten))
}

/// The length of the string or number at the start of `json`; otherwise 1.
fn token_len(json: &[u8]) -> usize {
    let mut is_escaped = false;
    let closes_string = |byte: &u8| {
        let closes = !is_escaped && *byte == b'"';
        is_escaped = !is_escaped && *byte == b'\\';
        closes
    };
    let ends_number = |byte: &u8| !matches!(byte, b'0'..=b'9' | b'+' | b'-' | b'.' | b'e' | b'E');
    match json[0] {
        b'"' => json[1..].iter().position(closes_string).map_or(json.len(), |at| at + 2),
        b'-' | b'0'..=b'9' => json.iter().position(ends_number).unwrap_or(json.len()),
        _ => 1,
    }
}

/// The text of a string token, unless it is malformed.
fn unquote(token: &[u8]) -> Option<Cow<'_, str>> {
    serde_json::from_slice(token)
        .map(Cow::Borrowed)
        .or_else(|_| serde_json::from_slice(token).map(Cow::Owned))
        .ok()
}

fn field_kind(message: &MessageDescriptor, name_token: &[u8]) -> Option<Kind> {
    let name = unquote(name_token)?;
    Some(message.get_field_by_json_name(&name).or_else(|| message.get_field_by_name(&name))?.kind())
}

/// The text to write in place of a string or number token of type `kind`, if it needs any. A string
/// stays one, so that it cannot merge with a stray digit beside it.
fn replacement(token: &[u8], kind: Option<&Kind>) -> Result<Option<String>, String> {
    let is_integer = matches!(kind, Some(Kind::Int32 | Kind::Int64 | Kind::Uint32 | Kind::Uint64));
    let is_plain = |text: &[u8]| {
        !text.starts_with(b"-0") && !text.iter().any(|byte| matches!(byte, b'.' | b'e' | b'E'))
    };
    if token[0] == b'"' {
        let text = is_integer.then(|| unquote(token)).flatten();
        return Ok(text
            .filter(|text| !is_plain(text.as_bytes()))
            .and_then(|text| parse(&text))
            .map(|value| format!("\"{value}\"")));
    }
    if !(is_integer || matches!(kind, Some(Kind::Enum(_)))) {
        return Ok(None);
    }
    let Some(value) = str::from_utf8(token).ok().and_then(parse) else {
        return Err(format!(
            "{} is not a 64-bit integer",
            token[..token.len().min(2 * MAX_DIGITS)].escape_ascii()
        ));
    };
    Ok((!is_plain(token)).then(|| value.to_string()))
}

/// The value of a JSON number (RFC 8259 §6), if it is whole and fits into an `i64` or a `u64`.
fn parse(number: &str) -> Option<i128> {
    let is_digits = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    let unsigned = number.trim_prefix('-');
    let (mantissa, exponent) = unsigned.split_once(['e', 'E']).unwrap_or((unsigned, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, "0"));
    let exponent_digits = exponent.trim_prefix(['+', '-']);
    if ![whole, fraction, exponent_digits].into_iter().all(is_digits)
        || whole.len() > 1 && whole.starts_with('0')
    {
        return None;
    }
    let whole = whole.trim_start_matches('0');
    let fraction = fraction.trim_end_matches('0');
    if whole.is_empty() && fraction.is_empty() {
        return Some(0);
    }
    // The exponent moves the point to after this many digits.
    let point = whole
        .len()
        .checked_add_signed(exponent.parse().ok()?)
        .filter(|point| *point <= MAX_DIGITS)?;
    let mut digits = whole.bytes().chain(fraction.bytes());
    let magnitude = (0..point)
        .fold(0, |value, _| 10 * value + i128::from(digits.next().unwrap_or(b'0') - b'0'));
    let value = if number.starts_with('-') { -magnitude } else { magnitude };
    (digits.all(|digit| digit == b'0') && (i64::MIN.into()..=u64::MAX.into()).contains(&value))
        .then_some(value)
}
