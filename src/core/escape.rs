//! Makes untrusted text safe to show in Bramble's own views: logs, reports, `registry` and
//! `/status`.
//!
//! Keys, values and member names come from clients. Printed raw, they could send commands to a
//! terminal, forge a line, or reorder the text around them. Output that must match etcdctl's is not
//! escaped.

use std::fmt::Write as _;

/// Whether `c` acts on the display instead of being shown: a C0 or C1 control, DEL, a line or
/// paragraph separator, or a bidirectional control (`Bidi_Control` in Unicode's UAX #9).
pub fn is_unsafe(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Replaces each unsafe character by an escape such as `\n` or `\u{1b}`. Backslashes are kept, so
/// escaping twice changes nothing.
pub fn text(text: &str) -> String {
    bytes(text.as_bytes())
}

/// Like [`text`], and shows each byte that is not UTF-8 as an escape such as `\xfc`.
pub fn bytes(bytes: &[u8]) -> String {
    let mut out = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            if is_unsafe(c) { out.extend(c.escape_debug()) } else { out.push(c) }
        }
        for byte in chunk.invalid() {
            _ = write!(out, "\\x{byte:02x}");
        }
    }
    out
}

/// Replaces each unsafe character in compact JSON by a `\u` escape. The JSON's value is unchanged.
pub fn json(json: &str) -> String {
    let mut out = String::with_capacity(json.len());
    for c in json.chars() {
        if is_unsafe(c) { _ = write!(out, "\\u{:04x}", u32::from(c)) } else { out.push(c) }
    }
    out
}

/// Whether a shell and its commands take `text` as one word, and not as an option.
pub fn is_plain_word(text: &str) -> bool {
    !text.is_empty()
        && !text.starts_with('-')
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/._-".contains(&byte))
}

/// Quotes `text` as one word for a POSIX shell.
pub fn single_quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}

/// Quotes a path for the shell, so that a command takes it neither for an option nor for a remote
/// path.
pub fn shell_word(path: &std::path::Path) -> String {
    let text = path.to_string_lossy();
    match (is_plain_word(&text), path.is_absolute()) {
        (true, _) => text.into_owned(),
        (false, true) => single_quoted(&text),
        (false, false) => single_quoted(&format!("./{text}")),
    }
}

/// Like [`single_quoted`], only where a shell needs it. An option stays an option.
pub fn shell_argument(text: &str) -> String {
    let is_literal = !text.is_empty()
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/._-:=,".contains(&byte));
    if is_literal { text.to_owned() } else { single_quoted(text) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unsafe_characters_are_escaped() {
        let escaped = text("a\n\x1b[2J\x7f\u{9b}\u{202e}\u{2066}\u{61c} é\u{301}\\\"");
        assert_eq!(escaped, "a\\n\\u{1b}[2J\\u{7f}\\u{9b}\\u{202e}\\u{2066}\\u{61c} é\u{301}\\\"");
        assert_eq!(text(&escaped), escaped);
        assert_eq!(bytes(b"k\xfc\x9b\t"), "k\\xfc\\x9b\\t");
    }

    #[test]
    fn no_unsafe_character_survives() {
        let all: String = ('\0'..='\u{3000}').collect();
        assert!(!text(&all).contains(is_unsafe));
        let json = json(&serde_json::to_string(&all).unwrap());
        assert!(!json.contains(is_unsafe));
        assert_eq!(serde_json::from_str::<String>(&json).unwrap(), all);
    }
}
