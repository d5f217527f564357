//! Draws the performance page's chart as SVG: four panels with one bar per store.

use std::error::Error;
use std::path::Path;

use plotters::coord::Shift;
use plotters::prelude::*;
use plotters::style::text_anchor::{HPos, Pos, VPos};

use super::Measured;
use crate::kubernetes::STORES;
use crate::store::Store;
use crate::table::show;
use crate::wear;

// Lengths in pixels.
const SIZE: (u32, u32) = (880, 438);
const MARGIN: i32 = 14;
const FIRST_BAR: i32 = 54;
const BAR_PITCH: i32 = 27;
const BAR_HEIGHT: i32 = 20;
const BAR_START: i32 = 166;
const LONGEST_BAR: f64 = 205.0;

const BRAMBLE_COLOUR: RGBColor = RGBColor(0x0b, 0x7a, 0x4b);
const OTHER_COLOUR: RGBColor = RGBColor(0x9c, 0xa3, 0xaf);

/// Writes the chart. It omits the bars that were not measured.
pub fn draw(path: &Path, measured: &Measured) -> Result<(), Box<dyn Error>> {
    let kubernetes = |figure| STORES.map(|store| measured.kubernetes(store, figure));
    let pages = STORES.map(|store| measured.wear(&wear::defaults(store), wear::NOATIME, "page_gb_per_day"));
    let panels = [
        ("Updates a second (more is better)", kubernetes("update_rate")),
        ("Objects listed a second (more is better)", kubernetes("list_rate")),
        ("Server CPU per update, µs (less is better)", kubernetes("update_server_cpu_us_per_object")),
        ("Idle: GB a day in whole flash pages (less is better)", pages),
    ];
    let root = SVGBackend::new(path, SIZE).into_drawing_area();
    root.fill(&WHITE)?;
    for ((title, figures), area) in panels.iter().zip(root.split_evenly((2, 2))) {
        draw_panel(&area, title, figures)?;
    }
    Ok(root.present()?)
}

fn draw_panel(area: &DrawingArea<SVGBackend<'_>, Shift>, title: &str, figures: &[Option<f64>]) -> Result<(), Box<dyn Error>> {
    let style = |size: u32| TextStyle::from(("sans-serif", size)).pos(Pos::new(HPos::Left, VPos::Center));
    area.draw_text(title, &style(19), (MARGIN, FIRST_BAR / 2 - 4))?;
    let largest = figures.iter().flatten().copied().fold(f64::MIN_POSITIVE, f64::max);
    for ((store, figure), y) in STORES.into_iter().zip(figures).zip((0..).map(|n| FIRST_BAR + n * BAR_PITCH)) {
        let Some(figure) = *figure else { continue };
        let end = BAR_START + (figure / largest * LONGEST_BAR).ceil() as i32;
        let colour = if store == Store::Bramble { BRAMBLE_COLOUR } else { OTHER_COLOUR };
        area.draw_text(store.name(), &style(17), (MARGIN, y))?;
        area.draw(&Rectangle::new([(BAR_START, y - BAR_HEIGHT / 2), (end, y + BAR_HEIGHT / 2)], colour.filled()))?;
        area.draw_text(&show(figure), &style(17), (end + 6, y))?;
    }
    Ok(())
}
