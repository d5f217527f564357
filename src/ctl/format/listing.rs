//! Tabular output of the `registry` commands.

use serde::{Serialize, Serializer};

use super::Printable;
use crate::ctl::Exit;
use crate::ctl::output::{Format, Output, Table, padding, table_lines};
use crate::ctl::spool::Spool;
use crate::escape;
use crate::go::quote;

/// The columns that are numbers in JSON. Other cells stay strings even if they look numeric.
const NUMERIC_COLUMNS: [&str; 4] = ["revision", "writes", "bytes", "objects"];

/// A table whose `simple` format is aligned columns without borders.
pub struct Listing(pub Table);

impl Listing {
    /// The table with its cells escaped, so that the widths of the columns include the escapes.
    fn escaped(&self) -> Table {
        let rows = self.0.rows.iter().map(|row| escaped(row));
        Table { columns: self.0.columns.clone(), rows: rows.collect() }
    }
}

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

impl Printable for Listing {
    fn simple(&self, out: &mut Output) {
        let Table { columns, rows } = self.escaped();
        let width = |at: usize| rows.iter().map(|row| row[at].chars().count()).fold(columns[at].len(), usize::max);
        let widths: Vec<usize> = (0..columns.len()).map(width).collect();
        print_aligned(&columns, &widths, rows.into_iter(), out);
    }

    fn fields(&self, out: &mut Output) -> bool {
        for row in &self.0.rows {
            print_fields(&self.0.columns, row, out);
        }
        true
    }

    fn json(&self, _: bool) -> String {
        let rows: Vec<_> = self.0.rows.iter().map(|cells| JsonRow { columns: &self.0.columns, cells }).collect();
        escape::json(&crate::json::to_string(&rows))
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        None
    }

    fn table(&self) -> Option<Table> {
        Some(self.escaped())
    }
}

/// Prints like a [`Listing`], but keeps its rows compressed, because it may have one for each key of a store.
pub(crate) struct LongListing {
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

impl LongListing {
    pub(crate) fn new(columns: &'static [&'static str]) -> LongListing {
        LongListing { columns, widths: columns.iter().map(|name| name.len()).collect(), rows: Spool::default() }
    }

    /// Adds a row, with one cell per column.
    pub(crate) fn push(&mut self, cells: Vec<String>) {
        for (width, cell) in self.widths.iter_mut().zip(&cells) {
            *width = escape::text(cell).chars().count().max(*width);
        }
        self.rows.push(&Row { cells });
    }

    /// Prints one row at a time, and flushes the output.
    pub(crate) fn show(self, format: Format, out: &mut Output) -> Result<(), Exit> {
        let LongListing { columns, widths, rows } = self;
        let rows = rows.into_records().map(|row| row.cells);
        match format {
            Format::Simple => print_aligned(columns, &widths, rows.map(|row| escaped(&row)), out),
            Format::Table => {
                for line in table_lines(columns, &widths, rows.map(|row| escaped(&row))) {
                    out.line(line);
                }
            }
            Format::Fields => {
                for row in rows {
                    print_fields(columns, &row, out);
                }
            }
            Format::Json => {
                out.bytes(b"[");
                for (at, row) in rows.enumerate() {
                    out.bytes(if at == 0 { b"" } else { b"," });
                    out.bytes(escape::json(&crate::json::to_string(&JsonRow { columns, cells: &row })).as_bytes());
                }
                out.line("]");
            }
            Format::Protobuf => return Err(format.unsupported()),
        }
        out.flush()
    }
}

fn escaped(row: &[String]) -> Vec<String> {
    row.iter().map(|cell| escape::text(cell)).collect()
}

fn print_aligned(columns: &[&str], widths: &[usize], rows: impl Iterator<Item = Vec<String>>, out: &mut Output) {
    let header: Vec<String> = columns.iter().map(|name| name.to_uppercase()).collect();
    for row in std::iter::once(header).chain(rows) {
        let cells: Vec<String> = row.iter().zip(widths).map(|(cell, width)| format!("{cell}{}", padding(cell, *width))).collect();
        out.line(cells.join("  ").trim_end());
    }
}

fn print_fields(columns: &[&str], row: &[String], out: &mut Output) {
    for (name, cell) in columns.iter().zip(row) {
        out.field(name, quote(cell));
    }
    out.line("");
}
