//! The table of the results, for the benchmark's output and for the performance page.

use super::input::Shape;
use super::{CPU, PEAK, READ, Row, WALL, WRITTEN, median, rows};
use crate::page::markdown;
use crate::samples::Samples;
use crate::support::measure::Side;
use crate::table::show;

const HEADER: [&str; 6] = ["", "Peer", "3 MB", "100 MB", "Small keys", "Peak MB"];

/// The figures that get a line of their own, below that of their row.
const EXTRAS: [(&str, &str); 3] =
    [(WALL, "Its wall time"), (READ, "Reads, times the source"), (WRITTEN, "MB written")];

/// Formats the rows that were measured.
pub fn format(samples: &Samples) -> String {
    let mut lines = Vec::new();
    for row in rows() {
        let Some(cpu) = cells(samples, row, CPU) else { continue };
        let peak = Side::ALL.map(|side| {
            let peaks = Shape::ALL.map(|shape| median(samples, row.name, shape, side, PEAK));
            peaks.into_iter().flatten().reduce(f64::max)
        });
        lines.push([&[row.name.to_owned(), row.peer.to_owned()], &cpu[..], &[cell(peak)]].concat());
        for (figure, title) in EXTRAS {
            if let Some(cells) = cells(samples, row, figure) {
                let start = [title.to_owned(), String::new()];
                lines.push([&start, &cells[..], &[String::new()]].concat());
            }
        }
    }
    markdown(&HEADER, 2, &lines)
}

/// One figure for each shape, or `None` if Bramble has it for none.
fn cells(samples: &Samples, row: &Row, figure: &str) -> Option<[String; 3]> {
    let pairs = Shape::ALL
        .map(|shape| Side::ALL.map(|side| median(samples, row.name, shape, side, figure)));
    pairs.iter().any(|[ours, _]| ours.is_some()).then(|| pairs.map(cell))
}

/// Bramble's figure and the peer's, in bold if the peer's is lower.
fn cell(pair: [Option<f64>; 2]) -> String {
    match pair {
        [Some(ours), Some(peer)] if ours > peer => format!("**{}/{}**", show(ours), show(peer)),
        [Some(ours), Some(peer)] => format!("{}/{}", show(ours), show(peer)),
        [Some(ours), None] => show(ours),
        [None, _] => "-".to_owned(),
    }
}
