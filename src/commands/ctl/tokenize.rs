//! Splits the input lines of `txn` and interactive `watch` with etcdctl's quoting rules. Lines and
//! words are in the encoding of [`lossless`], like arguments.

use std::str::Chars;

use bramble_core::config::lossless;

/// Splits a line at whitespace outside quotes. Double-quoted text is a Go string literal.
pub fn split(line: &str) -> Result<Vec<String>, String> {
    let mut words = Vec::new();
    let mut rest = line.trim_start();
    while let Some(first) = rest.chars().next() {
        let (word, after) = match first {
            '"' => unquote(rest).ok_or_else(|| {
                format!("string is unterminated or has an invalid escape: {rest}")
            })?,
            '\'' if rest[1..].contains('\'') => {
                let (word, after) = rest[1..].split_once('\'').expect("checked by the match guard");
                (word.to_owned(), after)
            }
            _ => {
                let (word, after) =
                    rest.split_at(rest.find(char::is_whitespace).unwrap_or(rest.len()));
                (word.to_owned(), after)
            }
        };
        words.push(word);
        rest = after.trim_start();
    }
    Ok(words)
}

/// Parses the Go string literal at the start of `text`. Returns its value and the remaining text,
/// or `None` if there is no valid literal.
pub fn unquote(text: &str) -> Option<(String, &str)> {
    if let Some(raw) = text.strip_prefix('`') {
        return raw.split_once('`').map(|(raw, after)| (raw.to_owned(), after));
    }
    let mut chars = text.strip_prefix('"')?.chars();
    let mut bytes = Vec::new();
    loop {
        match chars.next()? {
            '"' => return Some((lossless::encode(&bytes), chars.as_str())),
            '\\' => escape(&mut chars, &mut bytes)?,
            '\0' => bytes.extend(lossless::bytes(&String::from_iter([
                '\0',
                chars.next()?,
                chars.next()?,
            ]))),
            c => bytes.extend_from_slice(c.encode_utf8(&mut [0; 4]).as_bytes()),
        }
    }
}

/// Decodes the escape sequence after a backslash and appends it to `bytes`.
fn escape(chars: &mut Chars<'_>, bytes: &mut Vec<u8>) -> Option<()> {
    let first = chars.next()?;
    let mut number = |digits: usize, base: u32, so_far: u32| {
        (0..digits)
            .try_fold(so_far, |number, _| Some(number * base + chars.next()?.to_digit(base)?))
    };
    match first {
        'a' => bytes.push(7),
        'b' => bytes.push(8),
        'f' => bytes.push(12),
        'n' => bytes.push(b'\n'),
        'r' => bytes.push(b'\r'),
        't' => bytes.push(b'\t'),
        'v' => bytes.push(11),
        '\\' | '"' | '\'' => bytes.push(first as u8),
        'x' => bytes.push(u8::try_from(number(2, 16, 0)?).ok()?),
        '0'..='7' => bytes.push(u8::try_from(number(2, 8, first.to_digit(8)?)?).ok()?),
        'u' | 'U' => {
            let c = char::from_u32(number(if first == 'u' { 4 } else { 8 }, 16, 0)?)?;
            bytes.extend_from_slice(c.encode_utf8(&mut [0; 4]).as_bytes());
        }
        _ => return None,
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quotes_group_words() {
        let words = |line| split(line).unwrap();
        assert_eq!(
            words("  put a  \"b c\" 'd \"e'  --prefix "),
            ["put", "a", "b c", "d \"e", "--prefix"]
        );
        assert_eq!(words("get \"\" it's"), ["get", "", "it's"]);
        assert_eq!(words(""), Vec::<String>::new());
        assert!(split("put \"a").is_err());
    }

    #[test]
    fn unquotes_go_strings() {
        let parse = |text| unquote(text).map(|(string, after)| (string, after.to_owned()));
        assert_eq!(
            parse(r#""a\"\\\n\x41\101\u00e9" rest"#),
            Some(("a\"\\\nAAé".into(), " rest".into()))
        );
        assert_eq!(parse("`a\\`b"), Some(("a\\".into(), "b".into())));
        let literal = lossless::encode(b"\"\\xff\xfc\\000\0ab\"");
        assert_eq!(lossless::bytes(&unquote(&literal).unwrap().0), b"\xff\xfc\0\0ab");
        for wrong in ["", "a", "\"a", "\"\\q\"", "\"\\xg0\"", "\"\\777\"", "\"\\ud800\""] {
            assert_eq!(parse(wrong), None, "{wrong}");
        }
    }
}
