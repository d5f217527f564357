//! Draws bar charts as SVG.

use std::error::Error;
use std::path::Path;

use plotters::prelude::*;
use plotters::style::text_anchor::{HPos, Pos, VPos};

use crate::table::show;

// Lengths in pixels.
const WIDTH: u32 = 640;
const MARGIN: i32 = 14;
const ROW_PITCH: i32 = 22;
const BAR_HEIGHT: i32 = 16;
const BAR_START: i32 = 180;
const LONGEST_BAR: f64 = 390.0;

pub const BRAMBLE_COLOUR: RGBColor = RGBColor(0x0b, 0x7a, 0x4b);
pub const OTHER_COLOUR: RGBColor = RGBColor(0x9c, 0xa3, 0xaf);

pub struct Bar {
    pub label: &'static str,
    pub value: f64,
    pub is_bramble: bool,
}

/// A group of bars with one scale.
pub struct Panel {
    pub title: &'static str,
    pub bars: Vec<Bar>,
}

/// Whether bars of different panels can be compared.
#[derive(Clone, Copy)]
pub enum Scale {
    Shared,
    PerPanel,
}

/// Writes a chart with the panels below each other.
pub fn draw(path: &Path, panels: &[Panel], scale: Scale) -> Result<(), Box<dyn Error>> {
    let height: i32 =
        panels.iter().map(|panel| MARGIN + ROW_PITCH * (1 + panel.bars.len() as i32)).sum();
    let area = SVGBackend::new(path, (WIDTH, (height + MARGIN) as u32)).into_drawing_area();
    area.fill(&WHITE)?;
    let style = |weight| {
        TextStyle::from(("sans-serif", 17, weight)).pos(Pos::new(HPos::Left, VPos::Center))
    };
    let mut y = MARGIN + ROW_PITCH / 2;
    for panel in panels {
        let compared = match scale {
            Scale::Shared => panels,
            Scale::PerPanel => std::slice::from_ref(panel),
        };
        let largest = compared
            .iter()
            .flat_map(|panel| &panel.bars)
            .map(|bar| bar.value)
            .fold(f64::MIN_POSITIVE, f64::max);
        area.draw_text(panel.title, &style(FontStyle::Bold), (MARGIN, y))?;
        for bar in &panel.bars {
            y += ROW_PITCH;
            let end = BAR_START + (bar.value / largest * LONGEST_BAR).ceil() as i32;
            let colour = if bar.is_bramble { BRAMBLE_COLOUR } else { OTHER_COLOUR };
            area.draw_text(bar.label, &style(FontStyle::Normal), (MARGIN, y))?;
            area.draw(&Rectangle::new(
                [(BAR_START, y - BAR_HEIGHT / 2), (end, y + BAR_HEIGHT / 2)],
                colour.filled(),
            ))?;
            area.draw_text(&show(bar.value), &style(FontStyle::Normal), (end + 6, y))?;
        }
        y += ROW_PITCH + MARGIN;
    }
    Ok(area.present()?)
}
