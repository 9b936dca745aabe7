//! Draws charts as SVG with plotters, for light and dark pages.

use std::io;

use plotters::coord::Shift;
use plotters::prelude::*;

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

const PANEL_WIDTH: u32 = 410;
const HEIGHT: u32 = 330;
/// The space above a panel's axes, for its label and its legend.
const HEADER_HEIGHT: u32 = 62;
/// plotters divides the size of a font by 1.24, so this is 13 pixels.
const FONT: (&str, f64) = ("sans-serif", 16.0);

/// A colour for light pages, and the colour that replaces it on dark pages.
struct Colour {
    light: RGBColor,
    dark: &'static str,
}

const fn colour(light: u32, dark: &'static str) -> Colour {
    let [_, red, green, blue] = light.to_be_bytes();
    Colour {
        light: RGBColor(red, green, blue),
        dark,
    }
}

const PAGE: Colour = colour(0xf7f9fb, "#18212b");
const GRID: Colour = colour(0xd5dde5, "#2e3b48");
const TEXT: Colour = colour(0x536273, "#a3b2c1");
const HEADING: Colour = colour(0x1f2a36, "#e4ebf2");
const LINES: [Colour; 4] = [
    colour(0x2b72c4, "#5fa3ea"),
    colour(0xb8651b, "#e5a15c"),
    colour(0x1a7f4b, "#57c98c"),
    colour(0x8a4fbf, "#bb8ae8"),
];

type Area<'a> = DrawingArea<SVGBackend<'a>, Shift>;
type Drawn = Result<(), DrawingAreaErrorKind<io::Error>>;

impl Chart {
    /// Returns the chart as an SVG document.
    #[expect(
        clippy::expect_used,
        reason = "the backend writes to a string, and loads no fonts"
    )]
    pub fn to_svg(&self) -> String {
        let mut svg = String::new();
        self.draw(&mut svg).expect("drawing an SVG cannot fail");
        // plotters writes neither a title nor styles.
        let title = self.title.replace('&', "&amp;").replace('<', "&lt;");
        let head = format!(" role=\"img\">\n<title>{title}</title>\n{}", dark_style());
        svg.replacen('>', &head, 1)
    }

    fn draw(&self, svg: &mut String) -> Drawn {
        let size = (PANEL_WIDTH * self.panels.len() as u32, HEIGHT);
        let page = SVGBackend::with_string(svg, size).into_drawing_area();
        page.fill(&PAGE.light)?;
        let areas = page.split_evenly((1, self.panels.len()));
        for (panel, area) in self.panels.iter().zip(areas) {
            let (header, body) = area.split_vertically(HEADER_HEIGHT);
            draw_header(&header, panel)?;
            self.draw_lines(&body, panel)?;
        }
        page.present()
    }

    fn draw_lines(&self, area: &Area<'_>, panel: &Panel) -> Drawn {
        let highest = panel
            .series
            .iter()
            .flat_map(|series| &series.points)
            .map(|point| point.high)
            .filter(|high| high.is_finite())
            .fold(0.0, f64::max);
        let top = if highest > 0.0 { highest * 1.1 } else { 1.0 };
        // The values of the x axis are at 1, 3, 5 and so on, which leaves a margin on both sides.
        let places = || (1_usize..).step_by(2);
        let x_axis =
            (0..2 * self.x.len().max(1)).with_key_points(places().take(self.x.len()).collect());
        let mut chart = ChartBuilder::on(area)
            .margin(10)
            .x_label_area_size(44)
            .y_label_area_size(60)
            .build_cartesian_2d(x_axis, 0.0..top)?;
        chart
            .configure_mesh()
            .disable_x_mesh()
            .max_light_lines(0)
            .bold_line_style(GRID.light)
            .axis_style(GRID.light)
            .label_style(FONT.into_font().color(&TEXT.light))
            .x_desc(&self.x_label)
            .x_label_formatter(&|place| self.x.get(place / 2).cloned().unwrap_or_default())
            .y_labels(7)
            .y_label_formatter(&|value| number(*value))
            .draw()?;
        for (series, colour) in panel.series.iter().zip(LINES.iter().cycle()) {
            let style = colour.light.filled().stroke_width(2);
            let points = || places().zip(&series.points);
            let line = LineSeries::new(points().map(|(x, point)| (x, point.y)), style);
            chart.draw_series(line.point_size(4))?;
            let ranges = points()
                .filter(|(_, point)| point.low < point.high)
                .map(|(x, point)| PathElement::new([(x, point.low), (x, point.high)], style));
            chart.draw_series(ranges)?;
        }
        Ok(())
    }
}

/// Draws the label of the y axis, and the legend in a row. plotters' own legend would hide a part of the lines.
fn draw_header(area: &Area<'_>, panel: &Panel) -> Drawn {
    let heading = FONT
        .into_font()
        .style(FontStyle::Bold)
        .color(&HEADING.light);
    area.draw_text(&panel.y_label, &heading, (20, 18))?;
    let text = FONT.into_font().color(&TEXT.light);
    let mut x = 20;
    for (series, colour) in panel.series.iter().zip(LINES.iter().cycle()) {
        let sample = PathElement::new([(x, 48), (x + 18, 48)], colour.light.stroke_width(2));
        area.draw(&sample)?;
        area.draw_text(&series.name, &text, (x + 24, 43))?;
        x += 48 + area.estimate_text_size(&series.name, &text)?.0 as i32;
    }
    Ok(())
}

/// Returns the style sheet that replaces each colour on dark pages.
fn dark_style() -> String {
    let rules: String = [PAGE, GRID, TEXT, HEADING]
        .iter()
        .chain(&LINES)
        .map(|Colour { light, dark }| {
            let light = format!("#{:02X}{:02X}{:02X}", light.0, light.1, light.2);
            format!("[fill='{light}'] {{ fill: {dark} }} [stroke='{light}'] {{ stroke: {dark} }}\n")
        })
        .collect();
    format!("<style>@media (prefers-color-scheme: dark) {{\n{rules}}}</style>")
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

    fn chart(points: Vec<Point>) -> Chart {
        Chart {
            title: "a < b".to_owned(),
            x_label: "clients".to_owned(),
            x: (1..=points.len()).map(|x| format!("x{x}")).collect(),
            panels: vec![Panel {
                y_label: "per second".to_owned(),
                series: vec![Series {
                    name: "Palisade".to_owned(),
                    points,
                }],
            }],
        }
    }

    /// Returns the corners of all lines in the first colour.
    fn lines(svg: &str) -> Vec<Vec<(i32, i32)>> {
        let corner = |text: &str| {
            let (x, y) = text.split_once(',').unwrap();
            (x.parse().unwrap(), y.parse().unwrap())
        };
        svg.lines()
            .filter(|line| line.starts_with("<polyline") && line.contains("#2B72C4"))
            .map(|line| line.rsplit('"').nth(1).unwrap())
            .map(|points| points.split_whitespace().map(corner).collect())
            .collect()
    }

    #[test]
    fn points_are_where_their_values_are() {
        let (y, low, high) = (40.0, 20.0, 40.0);
        let svg = chart(vec![Point::once(0.0), Point { y, low, high }]).to_svg();
        for text in ["<title>a &lt; b</title>", "x1", "x2", "clients", "Palisade"] {
            assert!(svg.contains(text), "{text}: {svg}");
        }
        // The line goes from the bottom left to the top right. The range of the second point reaches half way down.
        let [_legend, line, range] = &lines(&svg)[..] else {
            panic!("{svg}");
        };
        let ((left, bottom), (right, top)) = (line[0], line[1]);
        assert!(left < right && top < bottom, "{line:?}");
        assert_eq!(range[1], (right, top));
        assert!(range[0].1.abs_diff((top + bottom) / 2) <= 1, "{range:?}");
    }

    #[test]
    fn to_svg_draws_a_run_without_results() {
        for points in [vec![], vec![Point::once(0.0)], vec![Point::once(f64::NAN)]] {
            assert!(chart(points).to_svg().contains("per second"));
        }
    }
}
