//! Prints a decoded object as kubectl does, a line at a time.
//!
//! The output differs from kubectl's in one way: every character that a terminal would interpret is
//! escaped, where kubectl prints some of them raw. Parsers read the same value from both.

mod plain;
#[cfg(test)]
mod tests;
mod yaml;

use std::fmt::Write;

use bramble_core::escape::is_unsafe;
use serde_json::{Number, Value};

pub use yaml::yaml;

/// Passes each line of `kubectl get -o json` to `print`, without its newline.
pub fn json(value: &Value, print: &mut dyn FnMut(&str)) {
    let mut line = String::new();
    write_json(value, &mut line, &mut Some(print), 0);
    print(&line);
}

/// Returns JSON on one line.
pub fn compact(value: &Value) -> String {
    let mut line = String::new();
    push_compact(value, &mut line);
    line
}

/// Appends JSON to `line`.
pub fn push_compact(value: &Value, line: &mut String) {
    write_json(value, line, &mut None, 0);
}

/// Whether `text` consists of printable ASCII characters, other than the `special` ones. Without an
/// early exit, the compiler checks many bytes at once.
fn is_plain<const N: usize>(text: &str, special: [u8; N]) -> bool {
    let is_plain = |byte: u8| {
        special
            .iter()
            .fold((b' '..=b'~').contains(&byte), |is_plain, other| is_plain & (byte != *other))
    };
    text.bytes().fold(true, |all, byte| all & is_plain(byte))
}

/// Receives the finished lines of indented JSON. `None` keeps everything on one line.
type Printer<'p> = Option<&'p mut dyn FnMut(&str)>;

/// serde_json's printer differs from Go's in its floats and escapes, and would need as much code to
/// configure.
fn write_json(value: &Value, line: &mut String, print: &mut Printer<'_>, depth: usize) {
    let new_line = |line: &mut String, print: &mut Printer<'_>, depth: usize| {
        if let Some(print) = print {
            print(line);
            *line = " ".repeat(4 * depth);
        }
    };
    match value {
        Value::Array(items) if !items.is_empty() => {
            for (at, item) in items.iter().enumerate() {
                line.push(if at == 0 { '[' } else { ',' });
                new_line(line, print, depth + 1);
                write_json(item, line, print, depth + 1);
            }
            new_line(line, print, depth);
            line.push(']');
        }
        Value::Object(members) if !members.is_empty() => {
            for (at, (name, member)) in members.iter().enumerate() {
                line.push(if at == 0 { '{' } else { ',' });
                new_line(line, print, depth + 1);
                write_string(name, line, print.is_some());
                line.push_str(if print.is_some() { ": " } else { ":" });
                write_json(member, line, print, depth + 1);
            }
            new_line(line, print, depth);
            line.push('}');
        }
        Value::String(text) => write_string(text, line, print.is_some()),
        Value::Number(number) => line.push_str(&json_number(number)),
        other => line.push_str(&other.to_string()),
    }
}

/// Writes a JSON string. Go also escapes the characters that are special in HTML.
fn write_string(text: &str, line: &mut String, escape_html: bool) {
    if is_plain(text, *b"\"\\<>&") {
        return line.extend(["\"", text, "\""]);
    }
    line.push('"');
    for c in text.chars() {
        match c {
            '"' | '\\' => line.extend(['\\', c]),
            '\x08'..='\n' | '\x0c' | '\r' => {
                line.extend(['\\', char::from(b"btnvfr"[c as usize - 8])])
            }
            _ if is_unsafe(c) || escape_html && matches!(c, '<' | '>' | '&') => {
                _ = write!(line, "\\u{:04x}", u32::from(c));
            }
            _ => line.push(c),
        }
    }
    line.push('"');
}

/// Formats a number as Go's `encoding/json` does.
fn json_number(number: &Number) -> String {
    match number.as_f64() {
        Some(float) if number.is_f64() => format_float(float, -6..21, 1),
        _ => number.to_string(),
    }
}

/// Formats a float with the fewest digits that identify it. An exponent outside `positional` is
/// written out, with at least `exponent_digits` digits.
fn format_float(float: f64, positional: std::ops::Range<i32>, exponent_digits: usize) -> String {
    let scientific = format!("{float:e}");
    let (mantissa, exponent) = scientific.split_once('e').unwrap_or_default();
    match exponent.parse::<i32>() {
        Ok(exponent) if !positional.contains(&exponent) => {
            format!("{mantissa}e{exponent:+0width$}", width = exponent_digits + 1)
        }
        // kubectl reads -0 as the integer 0.
        _ => (float + 0.0).to_string(),
    }
}
