//! Tabular output of the `registry` commands and of `snapshot list`.

use bramble_core::escape;
use bramble_core::go::quote;
use serde::{Serialize, Serializer};

use crate::frontend::output::{Format, Output, padding, table_lines};
use crate::frontend::spool::Spool;
use crate::terminal::CommandError;

/// The columns that are numbers in JSON. Other cells stay strings even if they look numeric.
const NUMERIC_COLUMNS: [&str; 4] = ["revision", "writes", "bytes", "objects"];

/// One row as a JSON object, with its keys in column order.
struct JsonRow<'a> {
    columns: &'a [&'static str],
    cells: &'a [String],
}

#[derive(Serialize)]
#[serde(untagged)]
enum JsonCell<'a> {
    Number(i64),
    Text(&'a str),
}

impl Serialize for JsonRow<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.columns.iter().zip(self.cells).map(|(name, cell)| {
            let number = cell.parse().ok().filter(|_| NUMERIC_COLUMNS.contains(name));
            (name, number.map_or(JsonCell::Text(cell), JsonCell::Number))
        }))
    }
}

/// A table whose `simple` format is aligned columns without borders. It keeps its rows compressed,
/// because it may have one for each key of a store.
pub struct Listing {
    columns: &'static [&'static str],
    /// The width of each column in characters, including escapes.
    widths: Vec<usize>,
    rows: Spool<Row>,
}

#[derive(prost::Message)]
struct Row {
    #[prost(string, repeated, tag = "1")]
    cells: Vec<String>,
}

impl Listing {
    pub(crate) fn new(columns: &'static [&'static str]) -> Listing {
        Listing {
            columns,
            widths: columns.iter().map(|name| name.len()).collect(),
            rows: Spool::default(),
        }
    }

    /// Adds a row, with one cell per column.
    pub(crate) fn push(&mut self, cells: Vec<String>) {
        for (width, cell) in self.widths.iter_mut().zip(&cells) {
            *width = escape::text(cell).chars().count().max(*width);
        }
        self.rows.push(&Row { cells });
    }

    /// Prints one row at a time, and flushes the output.
    pub(crate) fn show(self, out: &mut Output) -> Result<(), CommandError> {
        let Listing { columns, widths, rows } = self;
        let rows = rows.into_records().map(|row| row.cells);
        match out.format {
            Format::Simple => print_aligned(columns, &widths, rows.map(|row| escaped(&row)), out),
            Format::Table => {
                out.lines(table_lines(columns, &widths, rows.map(|row| escaped(&row))));
            }
            Format::Fields => {
                for row in rows {
                    for (name, cell) in columns.iter().zip(&row) {
                        out.field(name, quote(cell));
                    }
                    out.line("");
                }
            }
            Format::Json => {
                out.bytes(b"[");
                for (at, row) in rows.enumerate() {
                    out.bytes(if at == 0 { b"" } else { b"," });
                    out.bytes(
                        escape::json(&bramble_core::json::to_string(&JsonRow {
                            columns,
                            cells: &row,
                        }))
                        .as_bytes(),
                    );
                }
                out.line("]");
            }
            Format::Protobuf => return Err(out.format.unsupported()),
        }
        out.flush()
    }
}

fn escaped(row: &[String]) -> Vec<String> {
    row.iter().map(|cell| escape::text(cell)).collect()
}

fn print_aligned(
    columns: &[&str],
    widths: &[usize],
    rows: impl Iterator<Item = Vec<String>>,
    out: &mut Output,
) {
    let header: Vec<String> = columns.iter().map(|name| name.to_uppercase()).collect();
    for row in std::iter::once(header).chain(rows) {
        let cells: Vec<String> = row
            .iter()
            .zip(widths)
            .map(|(cell, width)| format!("{cell}{}", padding(cell, *width)))
            .collect();
        out.line(cells.join("  ").trim_end());
    }
}
