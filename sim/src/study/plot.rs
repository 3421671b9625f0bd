//! Line charts as inline SVG, without external resources or scripts. Each has a legend, and its y axis starts at zero.

use std::fmt::Write;

#[derive(Clone, PartialEq, Debug)]
pub struct Series {
    pub name: String,
    /// Points with ascending x.
    pub points: Vec<(f64, f64)>,
}

#[derive(Clone, PartialEq, Debug)]
pub struct Plot {
    pub title: String,
    /// The label of the horizontal axis, which shows whole numbers.
    pub x_label: String,
    /// The label of the vertical axis, which starts at zero.
    pub y_label: String,
    pub series: Vec<Series>,
}

const WIDTH: f64 = 460.0;
const HEIGHT: f64 = 300.0;
const MARGIN_LEFT: f64 = 58.0;
const MARGIN_RIGHT: f64 = 12.0;
const MARGIN_TOP: f64 = 30.0;
const MARGIN_BOTTOM: f64 = 44.0;
/// Colours that stay distinguishable with red-green colour blindness, and dash patterns for monochrome output.
const STROKES: [(&str, &str); 6] = [
    ("#0072b2", ""),
    ("#d55e00", "6 3"),
    ("#009e73", "2 3"),
    ("#cc79a7", "8 3 2 3"),
    ("#555555", "1 4"),
    ("#b8860b", "12 4"),
];

impl Plot {
    /// Renders the chart as an SVG element.
    pub fn svg(&self) -> String {
        let mut svg = String::new();
        self.draw(&mut svg).expect("writing to a string cannot fail");
        svg
    }

    fn draw(&self, svg: &mut String) -> std::fmt::Result {
        let points = || self.series.iter().flat_map(|series| series.points.iter().copied());
        let x_min = points().map(|(x, _)| x).fold(f64::INFINITY, f64::min);
        let x_max = points().map(|(x, _)| x).fold(f64::NEG_INFINITY, f64::max);
        let y_max = round_up(points().map(|(_, y)| y).fold(0.0, f64::max));
        let x_range = if x_max > x_min { x_max - x_min } else { 1.0 };
        let x = |value: f64| MARGIN_LEFT + (value - x_min) / x_range * (WIDTH - MARGIN_LEFT - MARGIN_RIGHT);
        let y = |value: f64| HEIGHT - MARGIN_BOTTOM - value / y_max * (HEIGHT - MARGIN_TOP - MARGIN_BOTTOM);
        let (baseline, right_edge) = (y(0.0), WIDTH - MARGIN_RIGHT);

        writeln!(svg, r#"<svg viewBox="0 0 {WIDTH} {HEIGHT}" role="img" aria-label="{}">"#, escape(&self.title))?;
        writeln!(svg, r#"<text x="{MARGIN_LEFT}" y="16" class="title">{}</text>"#, escape(&self.title))?;
        for tick in 0..=4 {
            let value = y_max * f64::from(tick) / 4.0;
            let at = y(value);
            writeln!(svg, r#"<line x1="{MARGIN_LEFT}" y1="{at:.1}" x2="{right_edge}" y2="{at:.1}" class="grid"/>"#)?;
            writeln!(
                svg,
                r#"<text x="{:.1}" y="{:.1}" class="tick end">{}</text>"#,
                MARGIN_LEFT - 5.0,
                at + 4.0,
                format_tick(value)
            )?;
        }
        let mut value = x_min;
        while value <= x_max {
            writeln!(svg, r#"<text x="{:.1}" y="{:.1}" class="tick mid">{value}</text>"#, x(value), baseline + 15.0)?;
            value += 1.0;
        }
        let x_centre = (MARGIN_LEFT + right_edge) / 2.0;
        writeln!(
            svg,
            r#"<text x="{x_centre}" y="{:.1}" class="tick mid">{}</text>"#,
            HEIGHT - 10.0,
            escape(&self.x_label)
        )?;
        let y_centre = (MARGIN_TOP + baseline) / 2.0;
        let y_label = escape(&self.y_label);
        writeln!(svg, r#"<text transform="translate(12 {y_centre}) rotate(-90)" class="tick mid">{y_label}</text>"#)?;
        for (series, (colour, dashes)) in self.series.iter().zip(STROKES.iter().cycle()) {
            let line: Vec<String> = series.points.iter().map(|(a, b)| format!("{:.1},{:.1}", x(*a), y(*b))).collect();
            let style = format!(r#"stroke="{colour}" stroke-dasharray="{dashes}""#);
            writeln!(svg, r#"<polyline points="{}" fill="none" stroke-width="2" {style}/>"#, line.join(" "))?;
            for (a, b) in &series.points {
                let title = format!("{}: {a}, {}", escape(&series.name), format_tick(*b));
                let (cx, cy) = (x(*a), y(*b));
                writeln!(
                    svg,
                    r#"<circle cx="{cx:.1}" cy="{cy:.1}" r="3" fill="{colour}"><title>{title}</title></circle>"#
                )?;
            }
        }
        writeln!(svg, "</svg>")?;
        self.legend(svg)
    }

    fn legend(&self, svg: &mut String) -> std::fmt::Result {
        write!(svg, r#"<p class="legend">"#)?;
        for (series, (colour, dashes)) in self.series.iter().zip(STROKES.iter().cycle()) {
            let line = format!(r#"<line x1="0" y1="5" x2="26" y2="5" stroke="{colour}" stroke-dasharray="{dashes}"/>"#);
            write!(svg, r#"<span><svg viewBox="0 0 26 10" class="key">{line}</svg>{}</span> "#, escape(&series.name))?;
        }
        writeln!(svg, "</p>")
    }
}

/// Rounds `value` up to a simple number, such as 1.5 or 400, at which an axis can end.
fn round_up(value: f64) -> f64 {
    if value <= 0.0 {
        return 1.0;
    }
    let power = 10f64.powf(value.log10().floor());
    let factors = [1.0, 1.5, 2.0, 2.5, 3.0, 4.0, 5.0, 6.0, 8.0, 10.0];
    power * factors.into_iter().find(|factor| factor * power >= value).unwrap_or(10.0)
}

/// Formats a number with few enough digits for an axis.
fn format_tick(value: f64) -> String {
    match value {
        _ if value >= 100.0 || value.fract() == 0.0 => format!("{value:.0}"),
        _ if value >= 10.0 => format!("{value:.1}"),
        _ => format!("{value:.2}"),
    }
}

/// Escapes text for HTML.
pub fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn axes_end_at_round_numbers_above_everything_shown() {
        for (value, end) in [(0.0, 1.0), (0.9, 1.0), (1.2, 1.5), (383.0, 400.0), (5_888.0, 6_000.0), (10.0, 10.0)] {
            assert!((round_up(value) - end).abs() < 1e-9, "{value} ends at {}", round_up(value));
        }
    }

    #[test]
    fn every_point_is_within_the_frame_and_text_is_escaped() {
        let series = Series { name: "a<b".into(), points: vec![(3.0, 10.0), (10.0, 0.0)] };
        let plot = Plot { title: "t & u".into(), x_label: "n".into(), y_label: "y".into(), series: vec![series] };
        let svg = plot.svg();
        assert!(svg.contains(r#"points="58.0,30.0 448.0,256.0""#), "{svg}");
        assert!(svg.contains("t &amp; u") && svg.contains("a&lt;b"), "{svg}");
    }
}
