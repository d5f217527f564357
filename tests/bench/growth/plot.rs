//! Draws panels of curves with logarithmic axes as SVG.

use std::error::Error;
use std::ops::Range;
use std::path::Path;

use plotters::coord::Shift;
use plotters::prelude::*;

use crate::table::show;

/// Width and height of a panel, in pixels.
const PANEL_SIZE: (u32, u32) = (440, 300);
const TITLE_HEIGHT: u32 = 40;
/// The colours of Bramble's and etcd's curves.
const COLOURS: [RGBColor; 2] = [RGBColor(0x0b, 0x7a, 0x4b), RGBColor(0xc2, 0x41, 0x0c)];

/// One cost as a function of one quantity.
pub struct Panel {
    pub title: String,
    pub x_label: &'static str,
    pub curves: [Curve; 2],
}

/// The points of one server, from left to right. All coordinates are positive.
pub struct Curve {
    pub name: &'static str,
    pub points: Vec<(f64, f64)>,
}

/// Writes the panels to an SVG file, two per row below a title.
pub fn draw(path: &Path, title: &str, panels: &[Panel]) -> Result<(), Box<dyn Error>> {
    let rows = panels.len().div_ceil(2);
    let root = SVGBackend::new(path, (2 * PANEL_SIZE.0, rows as u32 * PANEL_SIZE.1 + TITLE_HEIGHT)).into_drawing_area();
    root.fill(&WHITE)?;
    let areas = root.titled(title, ("sans-serif", 20))?.split_evenly((rows, 2));
    for (panel, area) in panels.iter().zip(&areas) {
        panel.draw(area)?;
    }
    Ok(root.present()?)
}

impl Panel {
    fn draw(&self, area: &DrawingArea<SVGBackend<'_>, Shift>) -> Result<(), Box<dyn Error>> {
        let points = || self.curves.iter().flat_map(|curve| &curve.points);
        let x = extent(points().map(|point| point.0));
        let y = extent(points().map(|point| point.1));
        // plotters labels a logarithmic axis from its first power of ten, so the axis must include one
        // at the bottom. The extra height leaves space for the legend.
        let y = 0.99 * 10_f64.powf(y.start.log10().floor())..y.end * 3.0;
        let mut chart = ChartBuilder::on(area)
            .caption(&self.title, ("sans-serif", 16))
            .margin(10)
            .margin_right(30)
            .x_label_area_size(40)
            .y_label_area_size(56)
            .build_cartesian_2d((x.start / 1.1..x.end * 1.1).log_scale(), y.log_scale())?;
        chart
            .configure_mesh()
            .y_labels(5)
            .x_desc(self.x_label)
            .x_label_formatter(&|x| if *x < 1000.0 { format!("{x:.0}") } else { show(*x) })
            .y_label_formatter(&|y| show(*y))
            .label_style(("sans-serif", 14))
            .light_line_style(TRANSPARENT)
            .draw()?;
        // The markers differ as well, so that the curves can be distinguished without colour.
        for ((curve, colour), filled) in self.curves.iter().zip(COLOURS).zip([true, false]) {
            let marker = ShapeStyle { filled, ..colour.stroke_width(2) };
            chart.draw_series(LineSeries::new(curve.points.iter().copied(), colour.stroke_width(2)))?;
            chart
                .draw_series(curve.points.iter().map(|point| Circle::new(*point, 4, marker)))?
                .label(curve.name)
                .legend(move |(x, y)| Circle::new((x + 10, y), 4, marker));
        }
        chart.configure_series_labels().position(SeriesLabelPosition::UpperLeft).label_font(("sans-serif", 14)).draw()?;
        Ok(())
    }
}

/// The range from the smallest to the largest value.
fn extent(values: impl Iterator<Item = f64>) -> Range<f64> {
    values.fold(f64::INFINITY..0.0, |range, value| range.start.min(value)..range.end.max(value))
}
