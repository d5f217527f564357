//! What is printed: lines and tables as etcdctl writes them.

use std::fmt::{Display, Write as _};
use std::io::{self, BufWriter, Stdout, Write as _};

use super::Exit;
use super::flags::Line;

/// `--write-out`
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)] // named after its values
pub enum Format {
    Simple,
    Fields,
    Json,
    Protobuf,
    Table,
}

impl Format {
    /// The format that `--write-out` selects.
    pub fn requested(line: &Line) -> Result<Format, Exit> {
        Format::of(line.text("write-out")).ok_or_else(|| Exit::bad_feature("unsupported output format"))
    }

    /// By its name.
    pub fn of(name: &str) -> Option<Format> {
        Some(match name {
            "simple" => Format::Simple,
            "fields" => Format::Fields,
            "json" => Format::Json,
            "protobuf" => Format::Protobuf,
            "table" => Format::Table,
            _ => return None,
        })
    }

    /// Its name.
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

/// Stdout, in pieces that are worth a system call.
pub struct Page {
    out: BufWriter<Stdout>,
    /// What went wrong first: nobody wants to read the rest then.
    trouble: Option<io::Error>,
    /// `--hex`
    pub hex: bool,
    /// `--print-value-only`
    pub only_values: bool,
}

impl Page {
    /// An empty one.
    pub fn new(hex: bool) -> Page {
        Page { out: BufWriter::new(io::stdout()), trouble: None, hex, only_values: false }
    }

    /// Bytes as they are.
    pub fn bytes(&mut self, bytes: &[u8]) {
        if self.trouble.is_none() {
            self.trouble = self.out.write_all(bytes).err();
        }
    }

    /// A line.
    pub fn line(&mut self, text: impl Display) {
        self.bytes(format!("{text}\n").as_bytes());
    }

    /// `"Name" : value`
    pub fn field(&mut self, name: &str, value: impl Display) {
        self.line(format_args!("\"{name}\" : {value}"));
    }

    /// Everything leaves now.
    pub fn finish(&mut self) -> Result<(), Exit> {
        let flushed = self.out.flush();
        match self.trouble.take().or(flushed.err()) {
            None => Ok(()),
            // Whoever reads has enough. A shell expects the code of SIGPIPE then.
            Some(error) if error.kind() == io::ErrorKind::BrokenPipe => Err(Exit { code: 141, text: String::new() }),
            Some(error) => Err(Exit::error(format!("cannot write to stdout: {error}"))),
        }
    }
}

/// Rows below a head.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Table {
    /// What the columns are.
    pub head: Vec<&'static str>,
    /// Each as long as the head.
    pub rows: Vec<Vec<String>>,
}

impl Table {
    /// A line for each row, with commas.
    pub fn simple(&self, page: &mut Page) {
        self.rows.iter().for_each(|row| page.line(row.join(", ")));
    }
}

impl Display for Table {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let head: Vec<String> = self.head.iter().map(|name| name.to_uppercase().replace('_', " ")).collect();
        let width = |text: &String| text.chars().count();
        let widths: Vec<usize> = (0..head.len())
            .map(|at| self.rows.iter().map(|row| width(&row[at])).max().unwrap_or(0).max(width(&head[at])))
            .collect();
        let border = |f: &mut std::fmt::Formatter<'_>, [left, middle, right]: [char; 3]| {
            let lines: Vec<String> = widths.iter().map(|width| "─".repeat(width + 2)).collect();
            write!(f, "{left}{}{right}", lines.join(&middle.to_string()))
        };
        border(f, ['┌', '┬', '┐'])?;
        f.write_str("\n│")?;
        for (name, width) in head.iter().zip(&widths) {
            write!(f, " {name:^width$} │")?;
        }
        f.write_char('\n')?;
        border(f, ['├', '┼', '┤'])?;
        for row in &self.rows {
            f.write_str("\n│")?;
            for (cell, width) in row.iter().zip(&widths) {
                write!(f, " {cell:>width$} │")?;
            }
        }
        f.write_char('\n')?;
        border(f, ['└', '┴', '┘'])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_has_its_head_in_the_middle_and_its_cells_to_the_right() {
        let table = Table { head: vec!["ID", "hash_name"], rows: vec![vec!["12345".into(), "x".into()]] };
        let expected = "\
┌───────┬───────────┐
│  ID   │ HASH NAME │
├───────┼───────────┤
│ 12345 │         x │
└───────┴───────────┘";
        assert_eq!(table.to_string(), expected);
    }
}
