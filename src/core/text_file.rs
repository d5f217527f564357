//! Turns the bytes of a file that a person has saved into text.

use std::path::Path;
use std::{fs, io};

/// Decodes UTF-8, or UTF-16 with a byte order mark. The result has no such mark, and its lines end
/// with `\n` instead of `\r\n` or `\r`. Invalid bytes become U+FFFD, so that a comment in another
/// encoding does no harm.
pub fn decode(bytes: &[u8]) -> String {
    let utf_16 = |unit: fn([u8; 2]) -> u16| {
        let units = bytes.chunks(2).map(|pair| pair.try_into().map_or(0xfffd, unit));
        String::from_utf16_lossy(&Vec::from_iter(units)).into()
    };
    let text = match bytes {
        [0xff, 0xfe, ..] => utf_16(u16::from_le_bytes),
        [0xfe, 0xff, ..] => utf_16(u16::from_be_bytes),
        _ => String::from_utf8_lossy(bytes),
    };
    text.trim_start_matches('\u{feff}').replace("\r\n", "\n").replace('\r', "\n")
}

/// Reads a whole file with [`decode`].
pub fn read(path: impl AsRef<Path>) -> io::Result<String> {
    fs::read(path).map(|bytes| decode(&bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoding_and_line_ends_do_not_change_the_text() {
        let saved = "\u{feff}é\r\n🍓\rb\n";
        let utf_16 = |unit| Vec::from_iter(saved.encode_utf16().flat_map(unit));
        let units: [fn(u16) -> [u8; 2]; 2] = [u16::to_le_bytes, u16::to_be_bytes];
        for bytes in units.map(utf_16).into_iter().chain([saved.into()]) {
            assert_eq!(decode(&bytes), "é\n🍓\nb\n");
        }
        assert_eq!(decode(b"# \xe9\na"), "# \u{fffd}\na");
        assert_eq!(decode(b"\xff\xfea\0b"), "a\u{fffd}");
    }
}
