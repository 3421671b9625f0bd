//! Plots latency, watch lag and memory over time, as SVG.

use super::report::{MIB, Sample, SystemResults};
use crate::{BoxError, report::format_rounded};
use plotters::{
    coord::{
        Shift,
        ranged1d::{AsRangedCoord, ValueFormatter},
    },
    prelude::*,
};

const SIZE: (u32, u32) = (960, 900);
const FONT: (&str, u32) = ("sans-serif", 16);
/// Colours that people with colour blindness can tell apart (Okabe and Ito).
const COLOURS: [RGBColor; 2] = [RGBColor(0, 114, 178), RGBColor(230, 159, 0)];

type Metric = fn(&Sample) -> f64;

pub fn draw(outcomes: &[SystemResults]) -> Result<String, BoxError> {
    let values = |metric: Metric| outcomes.iter().flat_map(|outcome| &outcome.samples).map(metric);
    let highest = |metric| values(metric).fold(1.0, f64::max);
    // The axis is logarithmic, because on a linear one the spike of an election would flatten everything else. The
    // space above the lines is for the legend.
    let log_axis = |metric| (values(metric).fold(1.0, f64::min)..highest(metric) * 4.0).log_scale();
    let latency: Metric = |sample| sample.p99_ms;
    let lag: Metric = |sample| sample.lag_p99_ms;
    let memory: Metric = |sample| sample.memory.into_iter().max().unwrap_or(0) as f64 / MIB as f64;
    let mut svg = String::new();
    {
        let page = SVGBackend::with_string(&mut svg, SIZE).into_drawing_area();
        page.fill(&WHITE)?;
        let areas = page.split_evenly((3, 1));
        chart(&areas[0], "p99 of writes, ms", log_axis(latency), outcomes, latency)?;
        chart(&areas[1], "p99 of watch lag, ms", log_axis(lag), outcomes, lag)?;
        chart(&areas[2], "largest member's RSS, MiB", 0.0..highest(memory) * 1.4, outcomes, memory)?;
        page.present()?;
    }
    Ok(svg)
}

fn chart<Y: AsRangedCoord<Value = f64, CoordDescType: ValueFormatter<f64>>>(
    area: &DrawingArea<SVGBackend<'_>, Shift>,
    y_label: &str,
    range: Y,
    outcomes: &[SystemResults],
    metric: Metric,
) -> Result<(), BoxError> {
    let seconds = outcomes.iter().map(|outcome| outcome.load.seconds).fold(1.0, f64::max);
    let mut builder = ChartBuilder::on(area);
    builder.margin(16).x_label_area_size(44).y_label_area_size(80);
    let mut chart = builder.build_cartesian_2d(0.0..seconds, range)?;
    let format = |value: &f64| format_rounded(*value, 1);
    let mut mesh = chart.configure_mesh();
    mesh.max_light_lines(0).bold_line_style(BLACK.mix(0.1)).label_style(FONT);
    mesh.x_label_formatter(&format).y_label_formatter(&format).x_desc("seconds of load").y_desc(y_label).draw()?;
    for (outcome, colour) in outcomes.iter().zip(COLOURS) {
        let style = colour.stroke_width(2);
        let points = outcome.samples.iter().map(|sample| (sample.second, metric(sample)));
        let drawn = chart.draw_series(LineSeries::new(points.filter(|(_, value)| value.is_finite()), style))?;
        drawn.label(&outcome.title).legend(move |(x, y)| PathElement::new([(x, y), (x + 20, y)], style));
    }
    let mut legend = chart.configure_series_labels();
    legend.position(SeriesLabelPosition::UpperLeft).background_style(WHITE).label_font(FONT).draw()?;
    Ok(())
}
