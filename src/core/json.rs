//! JSON output that is byte for byte that of Go's `encoding/json`, which etcd and etcdctl use.

use std::io;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde::{Serialize, Serializer};

/// Serializes `value` as compact JSON with Go's string escapes.
///
/// Floats keep serde_json's notation (`1.0`, where Go writes `1`).
///
/// # Panics
/// If `value` has no JSON form, such as a map whose keys are structs. That is a bug in its type.
pub fn to_string(value: &impl Serialize) -> String {
    let mut out = Vec::new();
    write(&mut out, value).expect("the type has a JSON form");
    String::from_utf8(out).expect("serde_json writes UTF-8")
}

/// Writes what [`to_string`] returns, piece by piece.
///
/// # Errors
/// `out` fails, or `value` has no JSON form.
pub fn write(out: &mut dyn io::Write, value: &impl Serialize) -> io::Result<()> {
    Ok(value.serialize(&mut serde_json::Serializer::with_formatter(out, GoFormatter))?)
}

/// Bytes that this module writes as Go does a `[]byte`: as a padded base64 string.
#[derive(Default, PartialEq)]
pub struct Base64<'a>(pub &'a [u8]);

impl Serialize for Base64<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(self.0)
    }
}

/// Adds the escapes with which Go makes JSON safe to embed in HTML. Quotes, backslashes and
/// control characters are already escaped by serde_json as they are by Go.
struct GoFormatter;

impl serde_json::ser::Formatter for GoFormatter {
    /// Unlike a string, this needs no search for characters to escape.
    fn write_byte_array<W: io::Write + ?Sized>(
        &mut self,
        out: &mut W,
        bytes: &[u8],
    ) -> io::Result<()> {
        out.write_all(b"\"")?;
        out.write_all(BASE64_STANDARD.encode(bytes).as_bytes())?;
        out.write_all(b"\"")
    }

    fn write_string_fragment<W: io::Write + ?Sized>(
        &mut self,
        out: &mut W,
        fragment: &str,
    ) -> io::Result<()> {
        let mut written = 0;
        for (at, c) in fragment
            .char_indices()
            .filter(|(_, c)| matches!(c, '<' | '>' | '&' | '\u{2028}' | '\u{2029}'))
        {
            write!(out, "{}\\u{:04x}", &fragment[written..at], u32::from(c))?;
            written = at + c.len_utf8();
        }
        out.write_all(&fragment.as_bytes()[written..])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strings_are_escaped_as_in_go() {
        let text = "a<b>&\u{2028}é\u{2029}\x08\x0c\x1f\t/z";
        assert_eq!(to_string(&text), r#""a\u003cb\u003e\u0026\u2028é\u2029\b\f\u001f\t/z""#);
    }

    #[test]
    fn bytes_are_base64() {
        assert_eq!(to_string(&[Base64(&[0, 0xff]), Base64(&[])]), r#"["AP8=",""]"#);
    }
}
