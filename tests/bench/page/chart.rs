//! Draws the wear before and after a k3s switch as SVG, with one bar per setup.

use std::error::Error;
use std::path::Path;

use plotters::prelude::*;
use plotters::style::text_anchor::{HPos, Pos, VPos};

use crate::samples::Samples;
use crate::store::Store;
use crate::table::show;
use crate::wear::switch::{self};

// Lengths in pixels.
const WIDTH: u32 = 640;
const MARGIN: i32 = 14;
const FIRST_BAR: i32 = 54;
const BAR_PITCH: i32 = 27;
const BAR_HEIGHT: i32 = 20;
const BAR_START: i32 = 270;
const LONGEST_BAR: f64 = 300.0;

pub const BRAMBLE_COLOUR: RGBColor = RGBColor(0x0b, 0x7a, 0x4b);
pub const OTHER_COLOUR: RGBColor = RGBColor(0x9c, 0xa3, 0xaf);

/// Writes the chart. It omits the bars that were not measured.
pub fn draw(path: &Path, samples: &Samples) -> Result<(), Box<dyn Error>> {
    let setups = switch::measured(samples);
    let figures = Vec::from_iter(setups.iter().map(|setup| switch::figure(samples, *setup, "gb_per_day")));
    let area = SVGBackend::new(path, (WIDTH, (FIRST_BAR + BAR_PITCH * setups.len() as i32) as u32)).into_drawing_area();
    area.fill(&WHITE)?;
    let style = |size: u32| TextStyle::from(("sans-serif", size)).pos(Pos::new(HPos::Left, VPos::Center));
    area.draw_text("GB a day that an idle control plane writes (less is better)", &style(19), (MARGIN, FIRST_BAR / 2 - 4))?;
    let largest = figures.iter().flatten().copied().fold(f64::MIN_POSITIVE, f64::max);
    for ((setup, figure), y) in setups.into_iter().zip(figures).zip((0..).map(|n| FIRST_BAR + n * BAR_PITCH)) {
        let Some(figure) = figure else { continue };
        let end = BAR_START + (figure / largest * LONGEST_BAR).ceil() as i32;
        let (prefix, colour) = if setup.store() == Store::Bramble { ("After: ", BRAMBLE_COLOUR) } else { ("", OTHER_COLOUR) };
        area.draw_text(&format!("{prefix}{}", setup.title().trim_matches('`')), &style(17), (MARGIN, y))?;
        area.draw(&Rectangle::new([(BAR_START, y - BAR_HEIGHT / 2), (end, y + BAR_HEIGHT / 2)], colour.filled()))?;
        area.draw_text(&show(figure), &style(17), (end + 6, y))?;
    }
    Ok(area.present()?)
}
