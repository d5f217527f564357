//! Draws the sweep of slow cards and links as SVG: a pair of bars for each point.

use std::error::Error;

use plotters::prelude::*;
use plotters::style::text_anchor::{HPos, Pos, VPos};

use super::chart::{BRAMBLE_COLOUR, OTHER_COLOUR};
use super::{provenance_with, reports};
use crate::bad_board::sweep::{FIGURES, NAME, Point, Slowness};
use crate::results;

const HARM_COLOUR: RGBColor = RGBColor(0xb9, 0x1c, 0x1c);
/// Each column's title, and whether it has the leader and the busy loops.
const COLUMNS: [(&str, bool, bool); 4] = [
    ("Follower", false, false),
    ("Leader", true, false),
    ("Follower, busy", false, true),
    ("Leader, busy", true, true),
];
/// Longer requests get the bar of this many seconds.
const MAX_SECONDS: f64 = 15.0;

// Lengths in pixels.
const MARGIN: i32 = 14;
const FIRST_COLUMN: i32 = 200;
const COLUMN_PITCH: i32 = 190;
const FIRST_ROW: i32 = 110;
const ROW_PITCH: i32 = 36;
const BAR_HEIGHT: i32 = 14;
const LONGEST_BAR: f64 = 90.0;

/// Writes the chart, and returns the block that shows it.
pub fn block() -> Option<String> {
    let report = reports::read(NAME)?;
    draw(&report).unwrap_or_else(|error| panic!("cannot draw the sweep: {error}"));
    let provenance = provenance_with(NAME, &reports::machine(&report), report.lines().last()?)?;
    Some(format!(
        "![The slowest request, failed requests and lost elections at each point](img/sweep.svg)\n\n{provenance}"
    ))
}

/// The [`FIGURES`] of a point: Bramble's for `side` 0, and etcd's for 1.
fn figures(report: &str, point: Point, side: usize) -> Option<[f64; 3]> {
    let [slowest, failed, lost] = FIGURES.map(|title| {
        let line = report.lines().find(|line| line.starts_with(&format!("| {point}: {title}")))?;
        line.split('|').nth(2 + side)?.trim().parse().ok()
    });
    Some([slowest?, failed?, lost?])
}

fn draw(report: &str) -> Result<(), Box<dyn Error>> {
    let path = results::document("tests/bench/img/sweep.svg");
    let width = FIRST_COLUMN + COLUMN_PITCH * COLUMNS.len() as i32;
    let height = FIRST_ROW + ROW_PITCH * Slowness::all().count() as i32;
    let area = SVGBackend::new(&path, (width as u32, height as u32)).into_drawing_area();
    area.fill(&WHITE)?;
    let style =
        |size: u32| TextStyle::from(("sans-serif", size)).pos(Pos::new(HPos::Left, VPos::Center));
    area.draw_text(
        "The slowest request at kube-apiserver, in seconds (less is better)",
        &style(21),
        (MARGIN, 22),
    )?;
    let legend = "Bramble is the upper, green bar, and etcd the lower. Red text adds failed requests and lost elections.";
    area.draw_text(legend, &style(16), (MARGIN, 46))?;
    let columns = || COLUMNS.into_iter().zip((0..).map(|n| FIRST_COLUMN + n * COLUMN_PITCH));
    for ((title, ..), x) in columns() {
        area.draw_text(title, &style(17), (x, FIRST_ROW - 30))?;
    }
    for (slowness, y) in Slowness::all().zip((0..).map(|n| FIRST_ROW + n * ROW_PITCH)) {
        area.draw_text(&slowness.title(), &style(16), (MARGIN, y))?;
        for ((_, is_leader, is_busy), x) in columns() {
            for (side, (colour, top)) in
                [(BRAMBLE_COLOUR, y - BAR_HEIGHT), (OTHER_COLOUR, y)].into_iter().enumerate()
            {
                let Some([slowest, failed, lost]) =
                    figures(report, Point { slowness, is_leader, is_busy }, side)
                else {
                    continue;
                };
                let end = x + (slowest.min(MAX_SECONDS) / MAX_SECONDS * LONGEST_BAR).ceil() as i32;
                area.draw(&Rectangle::new(
                    [(x, top + 1), (end, top + BAR_HEIGHT)],
                    colour.filled(),
                ))?;
                let counts = [(failed, "failed"), (lost, "lost")]
                    .into_iter()
                    .filter(|(count, _)| *count > 0.0);
                let harm: String =
                    counts.map(|(count, noun)| format!(", {count} {noun}")).collect();
                let style = style(14).color(if harm.is_empty() { &BLACK } else { &HARM_COLOUR });
                area.draw_text(
                    &format!("{slowest:.1}{harm}"),
                    &style,
                    (end + 4, top + BAR_HEIGHT / 2),
                )?;
            }
        }
    }
    Ok(area.present()?)
}
