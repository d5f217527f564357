//! Carries arbitrary bytes through the parsers of flags, which work on strings.
//!
//! Keys, values and paths need not be UTF-8. [`encode`] writes each byte that is not UTF-8, and
//! each NUL, as a NUL followed by two hexadecimal digits. Arguments and environment variables
//! cannot contain a NUL, so those that are UTF-8 stay unchanged. Code that uses an argument as a
//! key, a value or a path decodes it. A path that was not decoded cannot name the wrong file,
//! because the operating system rejects a NUL.

use std::ffi::OsString;
use std::fmt::Write as _;
use std::os::unix::ffi::OsStringExt as _;
use std::path::PathBuf;

/// An encoded comma, which does not separate the items of a list.
pub(crate) const COMMA: &str = "\x002c";

/// Encodes bytes as a string from which [`bytes()`] recovers them.
pub fn encode(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        text += &chunk.valid().replace('\0', "\x0000");
        for byte in chunk.invalid() {
            _ = write!(text, "\0{byte:02x}");
        }
    }
    text
}

/// Recovers the bytes that [`encode`] was given.
pub fn bytes(text: &str) -> Vec<u8> {
    unescape(text, 0)
}

/// Replaces each `marker` that is followed by two hexadecimal digits with the byte that they
/// denote.
fn unescape(text: &str, marker: u8) -> Vec<u8> {
    let digit = |byte: &u8| char::from(*byte).to_digit(16);
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let [first, after @ ..] = rest {
        rest = after;
        if let [high, low, after @ ..] = after
            && *first == marker
            && let (Some(high), Some(low)) = (digit(high), digit(low))
        {
            bytes.push((high * 16 + low) as u8);
            rest = after;
        } else {
            bytes.push(*first);
        }
    }
    bytes
}

/// Decodes an argument for another program.
pub fn os_string(text: &str) -> OsString {
    OsString::from_vec(bytes(text))
}

/// Decodes a path.
pub fn path(text: &str) -> PathBuf {
    os_string(text).into()
}

/// Decodes the path of a URL, including its `%` escapes.
pub fn url_path(text: &str) -> PathBuf {
    OsString::from_vec(unescape(&text.replace('\0', "%"), b'%')).into()
}

/// Decodes text for a message, with U+FFFD in place of the bytes that are not UTF-8.
pub fn lossy(text: &str) -> String {
    String::from_utf8_lossy(&bytes(text)).into_owned()
}

/// Whether the encoded bytes are UTF-8.
pub fn is_utf8(text: &str) -> bool {
    str::from_utf8(&bytes(text)).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_short_sequences_round_trip() {
        let alphabet = [0, b'0', b'f', b'%', 0x80, 0xc3, 0xbc, 0xff];
        for n in 0..alphabet.len().pow(4) {
            let original = [0, 3, 6, 9].map(|shift| alphabet[(n >> shift) & 7]);
            assert_eq!(bytes(&encode(&original)), original);
        }
    }

    #[test]
    fn utf8_is_unchanged() {
        assert_eq!(encode("küche %41".as_bytes()), "küche %41");
        assert!(is_utf8("küche") && !is_utf8(&encode(b"k\xfcche")));
        assert_eq!(url_path(&encode(b"/a%20b%/\xfc")).into_os_string().into_vec(), b"/a b%/\xfc");
    }
}
