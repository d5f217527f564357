//! Buffered stdout, and tables in etcdctl's layout.

use std::fmt::Display;
use std::io::{self, BufWriter, Stdout, Write as _};

use bramble_core::{escape, json};
use serde::Serialize;

use super::flags::CommandLine;
use crate::terminal::{CommandError, failure};

/// The size of the output buffer, which is that of a pipe.
const BUFFER_BYTES: usize = 64 << 10;

/// An output format, selected by `--write-out`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    Simple,
    Fields,
    Json,
    Protobuf,
    Table,
}

impl Format {
    /// The format that `--write-out` selects.
    pub fn requested(line: &CommandLine) -> Result<Format, CommandError> {
        let all = [Format::Simple, Format::Fields, Format::Json, Format::Protobuf, Format::Table];
        let named = all.into_iter().find(|format| format.name() == line.flags.write_out);
        named.ok_or_else(|| CommandError::bad_feature("unsupported output format"))
    }

    /// Fails unless `--write-out` selects `simple`, the only format of `command`.
    pub fn require_simple(line: &CommandLine, command: &str) -> Result<(), CommandError> {
        match Format::requested(line)? {
            Format::Simple => Ok(()),
            _ => Err(CommandError::bad_feature(format!(
                "{command} supports only --write-out=simple"
            ))),
        }
    }

    /// The error of a command that lacks this format.
    pub fn unsupported(self) -> CommandError {
        CommandError::bad_feature(format!("{} not supported as output format", self.name()))
    }

    /// The format's name in `--write-out`.
    pub fn name(self) -> &'static str {
        match self {
            Format::Simple => "simple",
            Format::Fields => "fields",
            Format::Json => "json",
            Format::Protobuf => "protobuf",
            Format::Table => "table",
        }
    }
}

/// Buffered stdout with the formatting options. Write errors are reported by [`Output::flush`].
pub struct Output {
    stdout: BufWriter<Stdout>,
    /// The first write error. Output after it is discarded.
    write_error: Option<io::Error>,
    /// The value of `--write-out`.
    pub format: Format,
    /// Print keys, values and ids in hexadecimal (`--hex`).
    pub hex: bool,
    /// Omit keys (`--print-value-only`).
    pub values_only: bool,
}

impl Output {
    /// Creates the output that the global flags ask for.
    pub fn new(line: &CommandLine) -> Result<Output, CommandError> {
        let format = Format::requested(line)?;
        Ok(Output {
            stdout: BufWriter::with_capacity(BUFFER_BYTES, io::stdout()),
            write_error: None,
            format,
            hex: line.flags.hex,
            values_only: false,
        })
    }

    /// Writes raw bytes.
    pub fn bytes(&mut self, bytes: &[u8]) {
        if self.write_error.is_none() {
            self.write_error = self.stdout.write_all(bytes).err();
        }
    }

    /// Writes `text` and a newline.
    pub fn line(&mut self, text: impl Display) {
        self.bytes(format!("{text}\n").as_bytes());
    }

    /// Writes `value` as one line of JSON.
    pub fn json(&mut self, value: &impl Serialize) {
        if self.write_error.is_none() {
            self.write_error = json::write(&mut self.stdout, value).err();
        }
        self.bytes(b"\n");
    }

    /// Writes one line for each item.
    pub fn lines(&mut self, items: impl IntoIterator<Item: Display>) {
        for item in items {
            self.line(item);
        }
    }

    /// Like [`line`](Output::line), for stored text in one of Bramble's own views.
    pub fn escaped_line(&mut self, text: impl Display) {
        self.line(escape::text(&text.to_string()));
    }

    /// Writes one line of the `fields` format: `"Name" : value`.
    pub fn field(&mut self, name: &str, value: impl Display) {
        self.line(format_args!("\"{name}\" : {value}"));
    }

    /// Flushes the buffer and reports the first write error.
    pub fn flush(&mut self) -> Result<(), CommandError> {
        let flushed = self.stdout.flush();
        match self.write_error.take().or(flushed.err()) {
            None => Ok(()),
            // The reader closed the pipe. Shells expect the exit code of SIGPIPE, and no message.
            Some(error) if error.kind() == io::ErrorKind::BrokenPipe => {
                Err(CommandError::new(141, ""))
            }
            Some(error) => Err(failure(format!("cannot write to stdout: {error}"))),
        }
    }
}

/// A table of text cells. `Display` draws it with borders.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Table {
    /// The column names.
    pub columns: Vec<&'static str>,
    /// The rows, each with one cell per column.
    pub rows: Vec<Vec<String>>,
}

impl Display for Table {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let width = |at: usize| {
            self.rows
                .iter()
                .map(|row| row[at].chars().count())
                .fold(self.columns[at].chars().count(), usize::max)
        };
        let widths: Vec<usize> = (0..self.columns.len()).map(width).collect();
        f.write_str(
            &table_lines(&self.columns, &widths, self.rows.iter().cloned())
                .collect::<Vec<_>>()
                .join("\n"),
        )
    }
}

/// The lines of a table with borders, whose columns are `widths` characters wide.
pub fn table_lines(
    columns: &[&str],
    widths: &[usize],
    rows: impl Iterator<Item = Vec<String>>,
) -> impl Iterator<Item = String> {
    let rules: Vec<String> = widths.iter().map(|width| "─".repeat(width + 2)).collect();
    let border = |left, middle, right| format!("{left}{}{right}", rules.join(middle));
    let line = move |cells: Vec<String>| {
        let cells: Vec<String> =
            cells.iter().zip(widths).map(|(cell, width)| padding(cell, *width) + cell).collect();
        format!("│ {} │", cells.join(" │ "))
    };
    let centred = columns.iter().zip(widths).map(|(name, width)| {
        let padding = padding(name, *width);
        name.to_uppercase().replace('_', " ") + &padding[padding.len() / 2..]
    });
    let head = [border("┌", "┬", "┐"), line(centred.collect()), border("├", "┼", "┤")];
    head.into_iter().chain(rows.map(line)).chain([border("└", "┴", "┘")])
}

/// The spaces that extend `text` to `width` characters. `format!` panics on a width above 65535,
/// which the name of a key can exceed.
pub fn padding(text: &str, width: usize) -> String {
    " ".repeat(width.saturating_sub(text.chars().count()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_centres_headers_and_right_aligns_cells() {
        let table = Table {
            columns: vec!["ID", "hash_name"],
            rows: vec![vec!["12345".into(), "x".into()]],
        };
        let expected = "\
┌───────┬───────────┐
│  ID   │ HASH NAME │
├───────┼───────────┤
│ 12345 │         x │
└───────┴───────────┘";
        assert_eq!(table.to_string(), expected);
    }
}
