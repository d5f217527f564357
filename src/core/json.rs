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
    let mut serializer = serde_json::Serializer::with_formatter(&mut out, GoFormatter);
    value.serialize(&mut serializer).expect("the type has a JSON form");
    String::from_utf8(out).expect("serde_json writes UTF-8")
}

/// Serializes bytes as Go does a `[]byte`: as a padded base64 string.
///
/// Use it as `#[serde(serialize_with = "crate::json::base64")]`.
pub fn base64<S: Serializer>(bytes: &impl AsRef<[u8]>, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&BASE64_STANDARD.encode(bytes))
}

/// Adds the escapes with which Go makes JSON safe to embed in HTML. Quotes, backslashes and
/// control characters are already escaped by serde_json as they are by Go.
struct GoFormatter;

impl serde_json::ser::Formatter for GoFormatter {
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
        #[derive(Serialize)]
        struct Pair {
            #[serde(serialize_with = "base64")]
            key: Vec<u8>,
        }
        assert_eq!(to_string(&Pair { key: vec![0, 0xff] }), r#"{"key":"AP8="}"#);
    }
}
