//! Parses booleans and integers as Go's `strconv` package does.

/// `strconv.ParseBool`
pub(crate) fn parse_bool(text: &str) -> Option<bool> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Some(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Some(false),
        _ => None,
    }
}

/// Why a string is not a valid integer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum IntError {
    Syntax,
    OutOfRange,
}

impl IntError {
    /// The text of Go's `flag` package.
    pub fn flag_message(self) -> String {
        match self {
            IntError::Syntax => "parse error".into(),
            IntError::OutOfRange => "value out of range".into(),
        }
    }

    /// The text of Go's `strconv` package.
    pub fn strconv_message(self) -> &'static str {
        match self {
            IntError::Syntax => "invalid syntax",
            IntError::OutOfRange => "value out of range",
        }
    }
}

/// An unsigned Go integer literal: decimal, `0x`, `0o`, `0b`, a leading `0` for octal, `_` between
/// digits.
pub(crate) fn parse_uint(text: &str) -> Result<u64, IntError> {
    let lower = text.to_ascii_lowercase();
    let (base, digits) = match lower.as_bytes() {
        [b'0', b'x', _, ..] => (16, &lower[2..]),
        [b'0', b'o', _, ..] => (8, &lower[2..]),
        [b'0', b'b', _, ..] => (2, &lower[2..]),
        [b'0', _, ..] => (8, &lower[1..]),
        _ => (10, lower.as_str()),
    };
    if digits.ends_with('_') || digits.contains("__") || (base == 10 && digits.starts_with('_')) {
        return Err(IntError::Syntax);
    }
    let digits: String = digits.chars().filter(|c| *c != '_').collect();
    if digits.is_empty() || !digits.chars().all(|c| c.is_digit(base)) {
        return Err(IntError::Syntax);
    }
    u64::from_str_radix(&digits, base).map_err(|_| IntError::OutOfRange)
}

/// Like [`parse_uint`], with an optional sign.
pub(crate) fn parse_int(text: &str) -> Result<i64, IntError> {
    let (negative, digits) = match text.as_bytes().first() {
        Some(b'-') => (true, &text[1..]),
        Some(b'+') => (false, &text[1..]),
        _ => (false, text),
    };
    let magnitude = i128::from(parse_uint(digits)?);
    i64::try_from(if negative { -magnitude } else { magnitude }).map_err(|_| IntError::OutOfRange)
}
