//! Pictures of measurements: charts below one another, as SVG text that stands by itself.
//!
//! Axes are laid out here and not by the library: latencies need decades, percentiles need nines.

pub(crate) mod bars;

use hdrhistogram::Histogram;
use plotters::prelude::*;
use plotters::style::text_anchor::{HPos, Pos, VPos};

use crate::text::{duration, thousands};

/// Percentiles are drawn up to this many nines, if there are as many operations.
const NINES_MAX: f64 = 6.0;
const STEPS_PER_NINE: u32 = 20;

const WIDTH: i32 = 1000;
const HEADER: i32 = 58;
const CHART: i32 = 300;
const FOOTER: i32 = 12;
/// The frame of a chart within its height.
const LEFT: i32 = 86;
const RIGHT: i32 = 970;
const TOP: i32 = 44;
const BOTTOM: i32 = CHART - 40;

const INK: RGBColor = RGBColor(31, 41, 51);
const FAINT: RGBColor = RGBColor(107, 119, 133);
const GRID: RGBColor = RGBColor(228, 232, 237);
/// Told apart also by those who do not see red or green.
const LINES: [RGBColor; 5] = [
    RGBColor(31, 103, 214),
    RGBColor(222, 92, 36),
    RGBColor(16, 150, 132),
    RGBColor(150, 84, 186),
    RGBColor(196, 144, 16),
];

/// What an axis shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scale {
    /// Percentiles, as nines: 1 is p90, 2 is p99.
    Nines,
    /// Microseconds, by their logarithm.
    Micros,
    /// Rows of a store, by their logarithm.
    Rows,
    /// Seconds from the start.
    Seconds,
    /// How many in a second, from 0.
    Rate,
    /// Parts in a hundred, from 0.
    Percent,
    /// Pairs of runs, from 1.
    Pairs,
    /// A plain number, from 0.
    Count,
}

/// A named line.
#[derive(Clone, Debug)]
pub struct Line {
    name: String,
    points: Vec<(f64, f64)>,
    /// Whether each point is marked.
    marked: bool,
}

impl Line {
    /// A line through points.
    #[must_use]
    pub fn new(name: &str, points: Vec<(f64, f64)>) -> Self {
        Self { name: name.to_owned(), points, marked: false }
    }

    /// The same with a mark on each point, for few of them.
    #[must_use]
    pub fn marked(mut self) -> Self {
        self.marked = true;
        self
    }
}

/// One chart.
#[derive(Clone, Debug)]
pub struct Chart {
    title: String,
    x: Scale,
    y: Scale,
    lines: Vec<Line>,
}

impl Chart {
    /// A chart of lines.
    #[must_use]
    pub fn new(title: &str, x: Scale, y: Scale, lines: Vec<Line>) -> Self {
        Self { title: title.to_owned(), x, y, lines }
    }
}

/// The points of a percentile curve of nanoseconds.
#[must_use]
pub fn percentiles(latency: &Histogram<u64>) -> Vec<(f64, f64)> {
    // Beyond one operation in all there is only the longest latency.
    let most = (latency.len().max(1) as f64).log10().clamp(1.0, NINES_MAX);
    let steps = (most * f64::from(STEPS_PER_NINE)) as u32;
    let point = |step: u32| {
        let nines = f64::from(step) / f64::from(STEPS_PER_NINE);
        (nines, latency.value_at_quantile(1.0 - 10_f64.powf(-nines)) as f64 / 1e3)
    };
    (0..=steps).map(point).collect()
}

/// An axis with its range and its marks.
#[derive(Clone, Debug)]
struct Axis {
    scale: Scale,
    from: f64,
    to: f64,
    marks: Vec<f64>,
}

impl Axis {
    fn new(scale: Scale, values: impl Iterator<Item = f64>) -> Self {
        let placed = values.filter_map(|value| scale.place(value));
        let (low, high) = placed.fold((f64::MAX, f64::MIN), |(low, high), v| (low.min(v), high.max(v)));
        let (low, high) = if low > high { (0.0, 1.0) } else { (low, high) };
        let (from, to, marks) = match scale {
            Scale::Nines => (0.0, high.max(1.0), (0..=high as u32).map(f64::from).collect()),
            Scale::Micros | Scale::Rows => {
                // Decades, or thirds of them where there are few.
                let steps: &[f64] = if high - low < 2.5 { &[1.0, 2.0, 5.0] } else { &[1.0] };
                let marks = (low.floor() as i32 - 1..=high.ceil() as i32 + 1)
                    .flat_map(|decade| steps.iter().map(move |step| f64::from(decade) + step.log10()));
                let marks: Vec<f64> = marks.collect();
                let below = marks.iter().copied().filter(|m| *m <= low).fold(low - 0.1, f64::max);
                let above = marks.iter().copied().filter(|m| *m >= high).fold(high + 1.0, f64::min);
                (below, above, marks)
            }
            Scale::Pairs => (low - 0.2, high + 0.2, (low as u32..=high as u32).map(f64::from).collect()),
            Scale::Seconds | Scale::Rate | Scale::Percent | Scale::Count => {
                let step = round_step(high.max(1e-9) / 5.0);
                let count = (high / step).ceil().max(1.0);
                let to = if scale != Scale::Seconds { step * count } else { high.max(1e-9) };
                (0.0, to, (0..=count as u32).map(|n| f64::from(n) * step).collect())
            }
        };
        let marks = marks.into_iter().filter(|m| *m >= from - 1e-9 && *m <= to + 1e-9).collect();
        Self { scale, from, to, marks }
    }

    /// Where a value lies between two pixels; `None` when the axis has no place for it.
    fn pixel(&self, value: f64, first: i32, last: i32) -> Option<i32> {
        let part = (self.scale.place(value)? - self.from) / (self.to - self.from).max(1e-12);
        Some(first + (part * f64::from(last - first)).round() as i32)
    }
}

impl Scale {
    fn place(self, value: f64) -> Option<f64> {
        match self {
            Self::Micros | Self::Rows => (value > 0.0).then(|| value.log10()),
            _ => Some(value),
        }
    }

    /// The value of a mark.
    fn value(self, mark: f64) -> f64 {
        if matches!(self, Self::Micros | Self::Rows) { 10_f64.powf(mark) } else { mark }
    }

    fn label(self, mark: f64) -> String {
        match self {
            Self::Nines if mark < 0.5 => "0 %".to_owned(),
            Self::Nines => {
                let nines = mark.round() as usize;
                let text = format!("{}.{}", "9".repeat(nines.min(2)), "9".repeat(nines.saturating_sub(2)));
                format!("{} %", if nines == 1 { "90" } else { text.trim_end_matches('.') })
            }
            Self::Micros => duration((self.value(mark) * 1e3).round() / 1e3),
            Self::Rows => thousands(self.value(mark)),
            Self::Seconds => format!("{} s", (mark * 100.0).round() / 100.0),
            Self::Rate if mark >= 1e6 => format!("{} M/s", (mark / 1e4).round() / 1e2),
            Self::Rate if mark >= 1e3 => format!("{} k/s", (mark / 10.0).round() / 1e2),
            Self::Rate => format!("{mark:.0}/s"),
            Self::Percent => format!("{mark:.0} %"),
            Self::Count => format!("{}", (mark * 100.0).round() / 100.0),
            Self::Pairs => format!("pair {mark:.0}"),
        }
    }
}

/// 1, 2 or 5 times a power of ten, not below `least`.
fn round_step(least: f64) -> f64 {
    let power = 10_f64.powf(least.log10().floor());
    [1.0, 2.0, 5.0, 10.0]
        .iter()
        .map(|factor| factor * power)
        .find(|step| *step >= least * 0.999)
        .unwrap_or(power)
}

type Area<'a> = DrawingArea<SVGBackend<'a>, plotters::coord::Shift>;
type Drawn = Result<(), Box<dyn std::error::Error>>;

/// Draws charts below one another; answers an SVG document.
///
/// # Errors
/// When it cannot be drawn, in words.
pub fn draw(title: &str, charts: &[Chart]) -> Result<String, String> {
    let mut svg = String::new();
    let height = HEADER + CHART * charts.len() as i32 + FOOTER;
    {
        let root = SVGBackend::with_string(&mut svg, (WIDTH as u32, height as u32)).into_drawing_area();
        let drawn = || -> Drawn {
            root.fill(&WHITE)?;
            write(&root, title, (24, 20), (20.0, INK), (HPos::Left, VPos::Top))?;
            for (place, chart) in charts.iter().enumerate() {
                draw_chart(&root, chart, HEADER + CHART * place as i32)?;
            }
            root.present()?;
            Ok(())
        };
        drawn().map_err(|error| format!("{title} cannot be drawn: {error}"))?;
    }
    Ok(svg)
}

fn write(
    root: &Area<'_>,
    text: &str,
    at: (i32, i32),
    (size, color): (f64, RGBColor),
    (h, v): (HPos, VPos),
) -> Drawn {
    // The backend takes a size for more than the letters have.
    let style = ("sans-serif", size * 1.24).into_font().color(&color).pos(Pos::new(h, v));
    root.draw(&Text::new(text.to_owned(), at, style))?;
    Ok(())
}

fn draw_chart(root: &Area<'_>, chart: &Chart, top: i32) -> Drawn {
    let points = || chart.lines.iter().flat_map(|line| &line.points);
    let x = Axis::new(chart.x, points().map(|(x, _)| *x));
    let y = Axis::new(chart.y, points().map(|(_, y)| *y));
    let (first, last) = (top + BOTTOM, top + TOP);
    write(root, &chart.title, (24, top + 12), (15.0, INK), (HPos::Left, VPos::Top))?;
    for mark in &y.marks {
        let Some(at) = y.pixel(y.scale.value(*mark), first, last) else { continue };
        root.draw(&PathElement::new([(LEFT, at), (RIGHT, at)], GRID))?;
        write(root, &y.scale.label(*mark), (LEFT - 8, at), (12.0, FAINT), (HPos::Right, VPos::Center))?;
    }
    for mark in &x.marks {
        let Some(at) = x.pixel(x.scale.value(*mark), LEFT, RIGHT) else { continue };
        root.draw(&PathElement::new([(at, last), (at, first)], GRID))?;
        write(root, &x.scale.label(*mark), (at, first + 8), (12.0, FAINT), (HPos::Center, VPos::Top))?;
    }
    root.draw(&PathElement::new([(LEFT, first), (RIGHT, first)], FAINT))?;
    for (line, color) in chart.lines.iter().zip(LINES.iter().cycle()) {
        let place =
            |(at, height): &(f64, f64)| Some((x.pixel(*at, LEFT, RIGHT)?, y.pixel(*height, first, last)?));
        let placed: Vec<(i32, i32)> = line.points.iter().filter_map(place).collect();
        // Areas upon each other would mix their colours.
        let alone = chart.lines.len() == 1 && chart.y == Scale::Rate;
        if let (true, [(begin, _), .., (end, _)]) = (alone, placed.as_slice()) {
            let mut area = placed.clone();
            area.extend([(*end, first), (*begin, first)]);
            root.draw(&Polygon::new(area, color.mix(0.10)))?;
        }
        root.draw(&PathElement::new(placed.clone(), color.stroke_width(2)))?;
        // A line of one point would not be seen.
        if line.marked || placed.len() == 1 {
            for point in placed {
                root.draw(&Circle::new(point, 4, color.filled()))?;
            }
        }
    }
    if chart.lines.len() > 1 {
        legend(root, chart, top + 20)?;
    }
    Ok(())
}

/// The names of the lines, from the right edge to the left.
fn legend(root: &Area<'_>, chart: &Chart, at: i32) -> Drawn {
    /// Of a letter, about.
    const LETTER: i32 = 8;
    let mut right = RIGHT;
    let lines = chart.lines.iter().zip(LINES.iter().cycle()).collect::<Vec<_>>();
    for (line, color) in lines.into_iter().rev() {
        write(root, &line.name, (right, at), (13.0, INK), (HPos::Right, VPos::Center))?;
        right -= line.name.chars().count() as i32 * LETTER + 6;
        root.draw(&PathElement::new([(right - 20, at), (right, at)], color.stroke_width(3)))?;
        right -= 40;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn labels(scale: Scale, values: &[f64]) -> Vec<String> {
        let axis = Axis::new(scale, values.iter().copied());
        axis.marks.iter().map(|mark| scale.label(*mark)).collect()
    }

    #[test]
    fn marks_are_round_and_within_the_axis() {
        assert_eq!(labels(Scale::Nines, &[0.0, 4.3]), ["0 %", "90 %", "99 %", "99.9 %", "99.99 %"]);
        assert_eq!(labels(Scale::Micros, &[60.0, 900.0]), ["50 µs", "100 µs", "200 µs", "500 µs", "1 ms"]);
        assert_eq!(
            labels(Scale::Micros, &[2.0, 3e6]),
            ["10 µs", "100 µs", "1 ms", "10 ms", "100 ms", "1 s", "10 s"]
        );
        assert_eq!(labels(Scale::Seconds, &[1.0, 5.0]), ["0 s", "1 s", "2 s", "3 s", "4 s", "5 s"]);
        assert_eq!(labels(Scale::Rate, &[180_000.0]), ["0/s", "50 k/s", "100 k/s", "150 k/s", "200 k/s"]);
        assert_eq!(labels(Scale::Rate, &[9_000.0])[1..3], ["2 k/s", "4 k/s"]);
        assert_eq!(labels(Scale::Rows, &[1e6, 1e7, 5e7])[..2], ["1,000,000", "2,000,000"]);
        assert_eq!(labels(Scale::Pairs, &[1.0, 3.0]), ["pair 1", "pair 2", "pair 3"]);
    }

    #[test]
    fn a_picture_shows_every_line_and_survives_nothing() {
        let lines = vec![
            Line::new("A", vec![(1.0, 100.0), (2.0, 200.0)]),
            Line::new("B <&>", vec![(1.0, 0.0), (2.0, 50.0)]).marked(),
        ];
        let charts = [
            Chart::new("Latency", Scale::Seconds, Scale::Micros, lines),
            Chart::new("Nothing", Scale::Seconds, Scale::Rate, vec![Line::new("none", Vec::new())]),
        ];
        let svg = draw("a load", &charts).expect("it can be drawn");
        assert!(svg.starts_with("<svg") && svg.trim_end().ends_with("</svg>"));
        assert!(svg.contains("B &lt;&amp;&gt;"), "names are escaped");
        // Both lines and both of their samples in the legend.
        assert!(LINES[..2].iter().all(|color| {
            let name = format!("#{:02X}{:02X}{:02X}", color.0, color.1, color.2);
            svg.matches(&name).count() >= 2
        }));
    }

    #[test]
    fn a_percentile_curve_rises_and_ends_where_the_operations_do() {
        let mut latency = Histogram::new(3).expect("the bounds are sound");
        (1..=1000_u64).for_each(|n| latency.record(n * 1000).expect("within the bounds"));
        let points = percentiles(&latency);
        assert!(points.windows(2).all(|w| w[0].0 < w[1].0 && w[0].1 <= w[1].1));
        assert!((points[points.len() - 1].0 - 3.0).abs() < 1e-9, "a thousand operations have three nines");
        assert!((points[STEPS_PER_NINE as usize].1 - 900.0).abs() < 2.0, "p90");
    }
}
