//! Prints YAML in kubectl's layout, which is that of Go's `yaml.v2`.
//!
//! Rust's YAML libraries order keys, choose quotes and fold long lines differently, so their output
//! cannot be compared with kubectl's by `diff`.

use std::cmp::Ordering;
use std::collections::BinaryHeap;

use bramble_core::escape::is_unsafe;
use serde_json::{Number, Value};

use super::plain::{has_indicator, is_typed};
use super::{format_float, is_plain, json_number};

/// A scalar is folded at the first space after this column.
const FOLD_COLUMN: usize = 80;
/// A longer key, in bytes, gets a line of its own that starts with `?`.
const MAX_SIMPLE_KEY_BYTES: usize = 128;

/// Passes each line of `kubectl get -o yaml` to `print`, without its newline.
pub fn yaml(value: &Value, print: &mut dyn FnMut(&str)) {
    let mut writer = Writer { print, line: String::new(), column: 0 };
    writer.node(value, 0);
    writer.new_line(0);
}

struct Writer<'p> {
    print: &'p mut dyn FnMut(&str),
    line: String,
    /// The length of `line` in characters.
    column: usize,
}

impl Writer<'_> {
    fn push(&mut self, c: char) {
        self.line.push(c);
        self.column += 1;
    }

    fn write(&mut self, text: &str) {
        self.line.push_str(text);
        self.column += text.chars().count();
    }

    fn new_line(&mut self, indent: usize) {
        (self.print)(&self.line);
        self.line.clear();
        self.line.extend(std::iter::repeat_n(' ', indent));
        self.column = indent;
    }

    /// Writes a value from the current column. Its further lines start at `indent`.
    fn node(&mut self, value: &Value, indent: usize) {
        match value {
            Value::Array(items) if !items.is_empty() => {
                for (at, item) in items.iter().enumerate() {
                    if at > 0 {
                        self.new_line(indent);
                    }
                    self.write("- ");
                    self.node(item, indent + 2);
                }
            }
            Value::Object(members) if !members.is_empty() => {
                // The order of keys is not transitive, which `sort` may answer with a panic. A heap
                // does not.
                let mut sorted = BinaryHeap::new();
                for key in members.keys() {
                    sorted.push(std::cmp::Reverse(Key(key)));
                }
                while let Some(std::cmp::Reverse(Key(key))) = sorted.pop() {
                    self.member(key, &members[key], indent);
                    if !sorted.is_empty() {
                        self.new_line(indent);
                    }
                }
            }
            Value::String(text) => self.string(text, indent, true),
            Value::Number(number) => self.write(&yaml_number(number)),
            // Null, a boolean and an empty collection are written as in JSON.
            other => self.write(&other.to_string()),
        }
    }

    fn member(&mut self, key: &str, value: &Value, indent: usize) {
        if key.len() > MAX_SIMPLE_KEY_BYTES || key.contains(['\n', '\r']) {
            self.write("? ");
            self.string(key, indent + 2, true);
            self.new_line(indent);
            self.write(": ");
            return self.node(value, indent + 2);
        }
        self.string(key, indent, false);
        self.push(':');
        let (inner, is_block) = match value {
            Value::Array(items) => (indent, !items.is_empty()),
            Value::Object(members) => (indent + 2, !members.is_empty()),
            _ => (indent + 2, false),
        };
        if is_block {
            self.new_line(inner);
        } else {
            self.push(' ');
        }
        self.node(value, inner);
    }

    /// Writes a string in the simplest style that preserves it.
    fn string(&mut self, text: &str, indent: usize, may_fold: bool) {
        if is_plain(text, *b" ") && !is_typed(text) && !has_indicator(text) {
            return self.write(text);
        }
        let needs_escapes = text.contains(|c| c != '\n' && is_unprintable(c));
        let has_lines = text.contains('\n');
        if has_lines && !needs_escapes && !text.ends_with(' ') && !text.contains(" \n") {
            return self.literal(text, indent);
        }
        let quote = match () {
            () if has_lines || needs_escapes || is_typed(text) => Some('"'),
            () if has_indicator(text) => Some('\''),
            () => None,
        };
        if let Some(quote) = quote {
            self.push(quote);
        }
        self.folded(text, quote, may_fold.then_some(indent));
        if let Some(quote) = quote {
            self.push(quote);
        }
    }

    /// Writes the inside of a plain or quoted scalar. With an `indent`, a long line is broken at a
    /// space.
    fn folded(&mut self, text: &str, quote: Option<char>, indent: Option<usize>) {
        let is_double = quote == Some('"');
        for (at, c) in text.char_indices() {
            match (c, indent) {
                (' ', Some(indent))
                    if self.column > FOLD_COLUMN && at > 0 && !text[..at].ends_with(' ') =>
                {
                    match text.as_bytes().get(at + 1) {
                        // A parser drops the spaces at the start of a line, unless the first is
                        // escaped.
                        Some(b' ') if is_double => {
                            self.new_line(indent);
                            self.push('\\');
                        }
                        Some(b' ') | None => self.push(' '),
                        Some(_) => self.new_line(indent),
                    }
                }
                _ if is_double && (matches!(c, '"' | '\\') || is_unprintable(c)) => {
                    self.write(&escape(c))
                }
                ('\'', _) if quote == Some('\'') => self.write("''"),
                _ => self.push(c),
            }
        }
    }

    /// Writes a literal block. Its header gives the indentation if a parser cannot infer that, and
    /// the final newlines.
    fn literal(&mut self, text: &str, indent: usize) {
        self.write(if text.starts_with([' ', '\n']) { "|2" } else { "|" });
        let lines = text.strip_suffix('\n');
        self.write(match lines {
            None => "-",
            Some(lines) if lines.is_empty() || lines.ends_with('\n') => "+",
            Some(_) => "",
        });
        for line in lines.unwrap_or(text).split('\n') {
            self.new_line(if line.is_empty() { 0 } else { indent });
            self.write(line);
        }
    }
}

/// Returns whether a character is escaped. kubectl also escapes those outside the Basic
/// Multilingual Plane.
fn is_unprintable(c: char) -> bool {
    is_unsafe(c) || c == '\u{feff}' || c > '\u{fffd}'
}

/// Returns the escape sequence of a character (YAML 1.2, section 5.7).
fn escape(c: char) -> String {
    let code = u32::from(c);
    let letter = match c {
        '"' | '\\' => c,
        '\0' => '0',
        '\x07'..='\r' => char::from(b"abtnvfr"[c as usize - 7]),
        '\x1b' => 'e',
        '\u{85}' => 'N',
        '\u{2028}' => 'L',
        '\u{2029}' => 'P',
        ..='\u{ff}' => return format!("\\x{code:02X}"),
        '\u{100}'..='\u{ffff}' => return format!("\\u{code:04X}"),
        _ => return format!("\\U{code:08X}"),
    };
    format!("\\{letter}")
}

/// Formats a number. kubectl converts JSON to YAML, so a whole number counts as an integer if it
/// fits in 64 bits.
fn yaml_number(number: &Number) -> String {
    let json = json_number(number);
    match number.as_f64() {
        Some(float) if json.parse::<i64>().is_err() && json.parse::<u64>().is_err() => {
            format_float(float, -4..6, 2)
        }
        _ => json,
    }
}

/// A key in kubectl's order: letters follow all other characters, and runs of digits compare as
/// numbers.
#[derive(PartialEq, Eq)]
struct Key<'k>(&'k str);

impl Ord for Key<'_> {
    fn cmp(&self, other: &Self) -> Ordering {
        let Some(((at, a), b)) =
            self.0.char_indices().zip(other.0.chars()).find(|((_, a), b)| a != b)
        else {
            return self.0.len().cmp(&other.0.len());
        };
        if a.is_alphabetic() || b.is_alphabetic() {
            return (a.is_alphabetic(), a).cmp(&(b.is_alphabetic(), b));
        }
        // A zero is significant if it continues a number in the common prefix.
        let mut digits_before = self.0[..at].bytes().rev().take_while(u8::is_ascii_digit);
        let start = i64::from((a == '0' || b == '0') && digits_before.any(|digit| digit != b'0'));
        let number = |key: &str| {
            let digits = key[at..].bytes().take_while(u8::is_ascii_digit);
            digits.fold((start, 0), |(sum, count), digit| {
                (sum.wrapping_mul(10).wrapping_add((digit - b'0').into()), count + 1)
            })
        };
        (number(self.0), a).cmp(&(number(other.0), b))
    }
}

impl PartialOrd for Key<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}
