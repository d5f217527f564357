//! Parses variables as systemd does. The rules are in systemd.exec(5) and systemd.syntax(7).

use std::path::Path;
use std::str::Chars;

use super::folder;
use crate::terminal::Result;

/// A name and its value.
pub type Variable = (String, String);

/// The assignments in a file for `EnvironmentFile=`, in order; none if it does not exist.
pub(crate) fn read_file(path: impl AsRef<Path>) -> Result<Vec<Variable>> {
    // The result must be what the service gets, and systemd knows no byte order mark here.
    let bytes = folder::read_bytes(path.as_ref())?.unwrap_or_default();
    Ok(in_file(&String::from_utf8_lossy(&bytes)))
}

/// The assignments in the text of such a file.
pub fn in_file(mut text: &str) -> Vec<Variable> {
    let mut variables = Vec::new();
    loop {
        let rest = text.trim_ascii_start();
        let is_comment = rest.starts_with(['#', ';']);
        let is_end = |c| matches!(c, '\n' | '\r') || c == '=' && !is_comment;
        let Some(end) = rest.find(is_end) else { return variables };
        let mut chars = rest[end..].chars();
        if chars.next() == Some('=') {
            variables.push((rest[..end].trim_ascii_end().to_owned(), take_value(&mut chars)));
        }
        text = chars.as_str();
    }
}

/// Reads a value to the end of its last line. A quote counts only before any unquoted text.
fn take_value(chars: &mut Chars<'_>) -> String {
    let mut value = String::new();
    let mut quote = None;
    let mut has_unquoted_text = false;
    // The length without trailing blanks that are neither quoted nor escaped.
    let mut length = 0;
    while let Some(c) = chars.next() {
        match (quote, c) {
            (None, '\n' | '\r') => break,
            (None, ' ' | '\t') => {
                if has_unquoted_text {
                    value.push(c);
                }
                continue;
            }
            (None, '"' | '\'') if !has_unquoted_text => quote = Some(c),
            (None, '\\') => value.extend(chars.next().filter(|c| !matches!(c, '\n' | '\r'))),
            (Some('"'), '\\') => match chars.next() {
                Some('\n') | None => {}
                Some(c @ ('"' | '\\' | '`' | '$')) => value.push(c),
                Some(c) => value.extend(['\\', c]),
            },
            (Some(open), _) if c == open => {
                quote = None;
                continue;
            }
            _ => value.push(c),
        }
        has_unquoted_text |= quote.is_none();
        length = value.len();
    }
    value.truncate(length);
    value
}

/// The assignments of a unit's `Environment=` lines, in order. Specifiers such as `%H` stay.
pub fn in_unit(text: &str) -> Vec<Variable> {
    let mut variables = Vec::new();
    let mut joined = String::new();
    let lines = text.lines().filter(|line| !line.trim_start().starts_with(['#', ';']));
    for line in lines.chain([""]) {
        joined += line;
        if (line.len() - line.trim_end_matches('\\').len()) % 2 == 1 {
            joined.pop();
            joined.push(' ');
            continue;
        }
        match joined.split_once('=').map(|(key, words)| (key.trim(), words.trim())) {
            Some(("Environment", "")) => variables.clear(),
            Some(("Environment", words)) => variables.extend(in_words(words)),
            _ => {}
        }
        joined.clear();
    }
    variables
}

/// The assignments in the value of `Environment=`, as a unit or `systemctl show` has it.
pub fn in_words(text: &str) -> Vec<Variable> {
    let mut words = Vec::new();
    let mut word = Vec::new();
    let mut quote = None;
    let mut rest = text.as_bytes();
    while let Some(&byte) = rest.split_off_first() {
        match (quote, byte) {
            (_, b'\\') => word.extend(take_escape(&mut rest).unwrap_or_default()),
            (None, b'"' | b'\'') => quote = Some(byte),
            (None, b' ' | b'\t') => words.push(std::mem::take(&mut word)),
            (Some(open), _) if byte == open => quote = None,
            _ => word.push(byte),
        }
    }
    let variable = |word: &Vec<u8>| {
        let (name, value) = str::from_utf8(word).ok()?.split_once('=')?;
        Some((name.to_owned(), value.to_owned()))
    };
    words.iter().chain([&word]).filter_map(variable).collect()
}

/// Removes the part of a C escape that follows its backslash, and returns the bytes that it means.
fn take_escape(rest: &mut &[u8]) -> Option<Vec<u8>> {
    let letter = *rest.split_off_first()?;
    let mut number = |digits: usize, radix| {
        u32::from_str_radix(str::from_utf8(rest.split_off(..digits)?).ok()?, radix).ok()
    };
    Some(match letter {
        b'x' => vec![number(2, 16)? as u8],
        b'0'..=b'3' => vec![(letter - b'0') << 6 | number(2, 8)? as u8],
        b'u' => char::from_u32(number(4, 16)?)?.to_string().into(),
        b'U' => char::from_u32(number(8, 16)?)?.to_string().into(),
        _ => {
            let named = b"abfnrstv".iter().position(|name| *name == letter);
            vec![named.map_or(letter, |at| b"\x07\x08\x0c\n\r \t\x0b"[at])]
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn joined(variables: Vec<Variable>) -> Vec<String> {
        variables.into_iter().map(|(name, value)| format!("{name}={value}")).collect()
    }

    #[test]
    fn file_has_quotes_escapes_and_continuations() {
        for (text, expected) in [
            ("#A=1\n ;B=2\njunk\r\n C = c  d \r\nD=", &["C=c  d", "D="][..]),
            ("A=a\\\n b\\ \nB=a\\\\b\\c # d", &["A=a b ", "B=a\\bc # d"]),
            ("A='a\\\n\"b' \nB=it's \"so\"", &["A=a\\\n\"b", "B=it's \"so\""]),
            ("A=\"\\\"\\$\\n\\\n' \" 'b' c", &["A=\"$\\n' bc"]),
        ] {
            assert_eq!(joined(in_file(text)), expected, "{text}");
        }
    }

    #[test]
    fn unit_has_quotes_escapes_and_continuations() {
        let unit = r#"[Service]
Environment=OLD=1
Environment=
#Environment=NO=1
Environment = "A=a \"b\"" 'B=c d' \
# A comment does not end the line.
  C="e"\s\x41\101\u00e9\n\\
EnvironmentFile=F=1
Environment=D=x=y"#;
        assert_eq!(joined(in_unit(unit)), ["A=a \"b\"", "B=c d", "C=e AAé\n\\", "D=x=y"]);
    }
}
