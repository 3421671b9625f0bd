//! Plots goodput and latency against the offered load, as SVG.

use super::report::{Report, Step};
use iosdb_core::Span;
use plotters::{coord::Shift, prelude::*};
use std::error::Error;

const SIZE: (u32, u32) = (960, 420);
const FONT: &str = "sans-serif";
/// Colours that people with colour blindness can tell apart (from the Okabe-Ito palette).
const COLOURS: [RGBColor; 3] = [RGBColor(0, 114, 178), RGBColor(230, 159, 0), RGBColor(0, 158, 115)];

/// A line of the plot: its name, and its (load, value) points.
type Line = (&'static str, Vec<(f64, f64)>);

pub fn draw(report: &Report) -> Result<String, Box<dyn Error>> {
    let line = |name, value: &dyn Fn(&Step) -> Option<f64>| -> Line {
        (name, report.steps.iter().filter_map(|step| Some((step.load, value(step)?))).collect())
    };
    let ms = |span: Span| span.0 as f64 / 1e6;
    let rates = [line("goodput", &|step| Some(step.writes.per_second())), line("capacity", &|_| Some(report.capacity))];
    let times = [
        line("writes, median", &|step| step.latency(0.5).map(ms)),
        line("writes, 99th percentile", &|step| step.latency(0.99).map(ms)),
        line("slowest refresh of a lease", &|step| Some(ms(step.refreshes.latency_max))),
    ];
    let mut svg = String::new();
    {
        let page = SVGBackend::with_string(&mut svg, SIZE).into_drawing_area();
        page.fill(&WHITE)?;
        let (left, right) = page.titled(&report.setup, (FONT, 22))?.split_horizontally(SIZE.0 / 2);
        chart(&left, "writes per second", &rates)?;
        chart(&right, "latency in ms", &times)?;
        page.present()?;
    }
    Ok(svg)
}

fn chart(area: &DrawingArea<SVGBackend<'_>, Shift>, unit: &str, lines: &[Line]) -> Result<(), Box<dyn Error>> {
    let points = lines.iter().flat_map(|(_, points)| points);
    let (x_max, y_max) = points.fold((1.0, 1.0), |(x_max, y_max), (x, y)| (x.max(x_max), y.max(y_max)));
    let mut builder = ChartBuilder::on(area);
    builder.margin(16).x_label_area_size(44).y_label_area_size(64);
    // The space above the lines is for the legend.
    let mut chart = builder.build_cartesian_2d(0.0..x_max, 0.0..y_max * 1.4)?;
    let format_integer = |value: &f64| format!("{value:.0}");
    let mut mesh = chart.configure_mesh();
    mesh.max_light_lines(0).bold_line_style(BLACK.mix(0.1)).label_style((FONT, 16));
    mesh.x_label_formatter(&format_integer).y_label_formatter(&format_integer);
    mesh.x_desc("offered load, in multiples of the capacity").y_desc(unit).draw()?;
    for ((name, points), colour) in lines.iter().zip(COLOURS) {
        let style = colour.filled().stroke_width(2);
        let drawn = chart.draw_series(LineSeries::new(points.iter().copied(), style).point_size(3))?;
        drawn.label(*name).legend(move |(x, y)| PathElement::new([(x, y), (x + 20, y)], style));
    }
    let mut legend = chart.configure_series_labels();
    legend.position(SeriesLabelPosition::UpperLeft).background_style(WHITE).label_font((FONT, 16)).draw()?;
    Ok(())
}
