//! Draws charts as SVG, for light and dark pages.

use std::fmt::Write;

/// Panels side by side, with the same values on their x axes.
#[derive(Clone, Debug)]
pub struct Chart {
    /// A description for readers who cannot see the chart.
    pub title: String,
    /// The label of the x axes.
    pub x_label: String,
    /// The values on the x axes. They are drawn at equal distances.
    pub x: Vec<String>,
    /// The panels, from left to right.
    pub panels: Vec<Panel>,
}

/// One y axis and its lines.
#[derive(Clone, Debug)]
pub struct Panel {
    /// What the axis measures, and its unit.
    pub y_label: String,
    /// The lines, each in a colour of its own.
    pub series: Vec<Series>,
}

/// A line with a point for each value on the x axis.
#[derive(Clone, Debug)]
pub struct Series {
    /// The name of the line in the legend.
    pub name: String,
    /// The points.
    pub points: Vec<Point>,
}

/// A value and, if it was measured several times, the range around it.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Point {
    /// The value, usually a median.
    pub y: f64,
    /// The lowest measured value.
    pub low: f64,
    /// The highest measured value.
    pub high: f64,
}

impl Point {
    /// A value that was measured once.
    pub fn once(y: f64) -> Self {
        Self { y, low: y, high: y }
    }
}

const PANEL_WIDTH: f64 = 410.0;
const HEIGHT: f64 = 330.0;
/// The edges of the plotted area within its panel.
const LEFT: f64 = 66.0;
const RIGHT: f64 = 390.0;
const TOP: f64 = 74.0;
const BOTTOM: f64 = 276.0;

const STYLE: &str = r#"  <style>
    .page { fill: #f7f9fb; stroke: #d5dde5 }
    text { font: 13px system-ui, -apple-system, "Segoe UI", Roboto, "DejaVu Sans", sans-serif; fill: #536273 }
    .strong { font-weight: 600; fill: #1f2a36 }
    .grid { stroke: #d5dde5 }
    .series { fill: none; stroke-width: 2 } .dots { stroke-width: 7; stroke-linecap: round }
    .c0 { stroke: #2b72c4 } .c1 { stroke: #b8651b } .c2 { stroke: #1a7f4b } .c3 { stroke: #8a4fbf }
    @media (prefers-color-scheme: dark) {
      .page { fill: #18212b; stroke: #2e3b48 }
      text { fill: #a3b2c1 } .strong { fill: #e4ebf2 }
      .grid { stroke: #2e3b48 }
      .c0 { stroke: #5fa3ea } .c1 { stroke: #e5a15c } .c2 { stroke: #57c98c } .c3 { stroke: #bb8ae8 }
    }
  </style>
"#;
const COLOURS: usize = 4;
const MIDDLE: &str = r#"text-anchor="middle""#;

impl Chart {
    /// Returns the chart as an SVG document.
    pub fn to_svg(&self) -> String {
        let width = PANEL_WIDTH * self.panels.len() as f64;
        let title = escape(&self.title);
        let mut svg = format!(
            r#"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {HEIGHT}" width="{width}" height="{HEIGHT}" role="img" aria-labelledby="title">
  <title id="title">{title}</title>
{STYLE}  <rect class="page" x="0.5" y="0.5" width="{}" height="{}" rx="10"/>
"#,
            width - 1.0,
            HEIGHT - 1.0
        );
        for (number, panel) in self.panels.iter().enumerate() {
            self.draw_panel(&mut svg, panel, PANEL_WIDTH * number as f64);
        }
        svg.push_str("</svg>\n");
        svg
    }

    fn draw_panel(&self, svg: &mut String, panel: &Panel, offset: f64) {
        // Choose the scale of the y axis, and compute where a value is on each axis.
        let points = panel.series.iter().flat_map(|series| &series.points);
        let step = axis_step(points.map(|point| point.high).fold(0.0, f64::max));
        let top = step * STEPS;
        let at_y = |y: f64| BOTTOM - (BOTTOM - TOP) * y / top;
        let distance = (RIGHT - LEFT) / self.x.len() as f64;
        let at_x = |number: usize| LEFT + distance * (number as f64 + 0.5);

        let _ = writeln!(svg, r#"  <g transform="translate({offset} 0)">"#);
        svg.push_str(&text(20.0, 29.0, r#"class="strong""#, &panel.y_label));
        // The legend: a short line and the name of each series.
        let mut x = 20.0;
        for (number, series) in panel.series.iter().enumerate() {
            let colour = number % COLOURS;
            let _ = writeln!(
                svg,
                r#"    <path class="series c{colour}" d="M{x} 48h18"/>"#
            );
            svg.push_str(&text(x + 24.0, 52.0, "", &series.name));
            x += 48.0 + 7.0 * series.name.chars().count() as f64;
        }
        // The y axis: a horizontal line and a number for each step.
        for line in 0..=STEPS as u8 {
            let value = step * f64::from(line);
            let y = at_y(value);
            let _ = writeln!(
                svg,
                r#"    <path class="grid" d="M{LEFT} {y:.1}H{RIGHT}"/>"#
            );
            let label = number(value);
            svg.push_str(&text(LEFT - 8.0, y + 4.5, r#"text-anchor="end""#, &label));
        }
        // The x axis.
        for (number, value) in self.x.iter().enumerate() {
            svg.push_str(&text(at_x(number), BOTTOM + 20.0, MIDDLE, value));
        }
        let middle = (LEFT + RIGHT) / 2.0;
        svg.push_str(&text(middle, BOTTOM + 40.0, MIDDLE, &self.x_label));
        // The series: a line through the points, a dot for each point, and a vertical bar for its range.
        for (number, series) in panel.series.iter().enumerate() {
            let (mut line, mut ranges, mut dots) = (String::new(), String::new(), String::new());
            for (x, point) in series.points.iter().enumerate() {
                let command = if x == 0 { 'M' } else { 'L' };
                let x = at_x(x);
                let _ = write!(line, "{command}{x:.1} {:.1}", at_y(point.y));
                if point.low < point.high {
                    let (low, high) = (at_y(point.low), at_y(point.high));
                    let _ = write!(ranges, "M{x:.1} {low:.1}V{high:.1}");
                }
                let _ = write!(dots, "M{x:.1} {:.1}h0", at_y(point.y));
            }
            let colour = number % COLOURS;
            let _ = writeln!(
                svg,
                r#"    <path class="series c{colour}" d="{line}{ranges}"/><path class="series dots c{colour}" d="{dots}"/>"#
            );
        }
        svg.push_str("  </g>\n");
    }
}

/// How many steps a y axis has.
const STEPS: f64 = 4.0;

/// The smallest round step with which an axis reaches `highest`.
fn axis_step(highest: f64) -> f64 {
    let needed = highest / STEPS;
    if needed <= 0.0 {
        return 1.0;
    }
    let magnitude = 10_f64.powf(needed.log10().floor());
    let factors = [1.0, 1.5, 2.0, 2.5, 3.0, 4.0, 5.0, 7.5, 10.0];
    let factor = factors
        .into_iter()
        .find(|factor| factor * magnitude >= needed);
    factor.unwrap_or(10.0) * magnitude
}

/// Formats a number with thousands separators. Only numbers below 10 get decimals, and trailing zeros are left out.
pub fn number(value: f64) -> String {
    let decimals = match value.abs() {
        0.0 | 10.0.. => 0,
        1.0..10.0 => 1,
        0.1..1.0 => 2,
        _ => 3,
    };
    let text = format!("{value:.decimals$}");
    let text = if text.contains('.') {
        text.trim_end_matches('0').trim_end_matches('.')
    } else {
        &text
    };
    let (whole, rest) = text.split_at(text.find('.').unwrap_or(text.len()));
    let mut grouped = String::new();
    for (place, digit) in whole.char_indices() {
        if place > 0 && (whole.len() - place) % 3 == 0 && !grouped.ends_with('-') {
            grouped.push(',');
        }
        grouped.push(digit);
    }
    grouped + rest
}

fn text(x: f64, y: f64, attributes: &str, text: &str) -> String {
    let text = escape(text);
    format!("    <text x=\"{x:.1}\" y=\"{y:.1}\" {attributes}>{text}</text>\n")
}

fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_short_and_grouped() {
        for (value, text) in [
            (0.0, "0"),
            (0.012, "0.012"),
            (0.25, "0.25"),
            (2.0, "2"),
            (9.96, "10"),
            (12.7, "13"),
            (1_234.0, "1,234"),
            (-123_456.0, "-123,456"),
            (1_000_000.0, "1,000,000"),
        ] {
            assert_eq!(number(value), text);
        }
    }

    #[test]
    fn step_is_a_round_number() {
        for (highest, expected) in [(0.0, 1.0), (4.0, 1.0), (4_100.0, 1_500.0), (0.9, 0.25)] {
            let found = axis_step(highest);
            assert!((found - expected).abs() < 1e-9, "{highest}: {found}");
        }
    }

    #[test]
    fn points_are_where_their_values_are() {
        let (y, low, high) = (40.0, 20.0, 40.0);
        let range = Point { y, low, high };
        let chart = Chart {
            title: "a < b".to_owned(),
            x_label: "clients".to_owned(),
            x: vec!["1".to_owned(), "64".to_owned()],
            panels: vec![Panel {
                y_label: "per second".to_owned(),
                series: vec![Series {
                    name: "Palisade".to_owned(),
                    points: vec![Point::once(0.0), range],
                }],
            }],
        };
        let svg = chart.to_svg();
        assert!(svg.contains("a &lt; b"), "{svg}");
        // The line goes from the bottom left to the top right. The range of the second point reaches half way down.
        let line = r#"d="M147.0 276.0L309.0 74.0M309.0 175.0V74.0""#;
        assert!(svg.contains(line), "{svg}");
    }
}
