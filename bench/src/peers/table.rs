//! Turns the runs of a row into a line of the table and a group of bars.

use super::rows::{Row, Suite};
use crate::compare::figures::{Metric, median};
use crate::plot::bars::{self, Bar, Group};
use crate::text::{self, duration, thousands};

pub const HEADER: &str =
    "| Workload | Pinion | Best peer | Ratio (spread) | Server CPU per request |\n|---|---|---|---|---|";

/// The result of one run of one side. A figure that was not measured is NaN.
#[derive(Clone, Copy, Debug)]
pub struct Run {
    /// Requests per second.
    pub rate: f64,
    pub p50_micros: f64,
    pub p99_micros: f64,
    pub p999_micros: f64,
    pub max_micros: f64,
    /// The servers' CPU time per request.
    pub cpu_micros: f64,
    /// The share of one CPU that the first server used.
    pub cpu_share: f64,
    /// The resident memory of the first server.
    pub resident_kib: f64,
    pub write_amplification: f64,
    pub space_amplification: f64,
}

impl Run {
    pub const fn without_latencies(rate: f64, cpu_micros: f64) -> Self {
        Self {
            rate,
            p50_micros: f64::NAN,
            p99_micros: f64::NAN,
            p999_micros: f64::NAN,
            max_micros: f64::NAN,
            cpu_micros,
            cpu_share: f64::NAN,
            resident_kib: f64::NAN,
            write_amplification: f64::NAN,
            space_amplification: f64::NAN,
        }
    }
}

/// The measure that a line of the table compares. Lower is better, except for the rates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Figure {
    Rate,
    /// Requests per second of the servers' CPU time.
    RatePerCpu,
    P50,
    P99,
    P999,
    Max,
    Cpu,
    CpuShare,
    Resident,
    WriteAmplification,
    SpaceAmplification,
}

impl Figure {
    const fn is_rate(self) -> bool {
        matches!(self, Self::Rate | Self::RatePerCpu)
    }

    const fn of(self, run: &Run) -> f64 {
        match self {
            Self::Rate => run.rate,
            Self::RatePerCpu => 1e6 / run.cpu_micros,
            Self::P50 => run.p50_micros,
            Self::P99 => run.p99_micros,
            Self::P999 => run.p999_micros,
            Self::Max => run.max_micros,
            Self::Cpu => run.cpu_micros,
            Self::CpuShare => run.cpu_share,
            Self::Resident => run.resident_kib,
            Self::WriteAmplification => run.write_amplification,
            Self::SpaceAmplification => run.space_amplification,
        }
    }

    /// The text that follows the title of a row.
    const fn suffix(self) -> &'static str {
        match self {
            Self::Rate | Self::RatePerCpu => "",
            Self::P50 => ", p50",
            Self::P99 => ", p99",
            Self::P999 => ", p99.9",
            Self::Max => ", longest wait",
            Self::Cpu => ", CPU per request",
            Self::CpuShare => ", share of a CPU",
            Self::Resident => ", resident memory",
            Self::WriteAmplification => ", write amplification",
            Self::SpaceAmplification => ", space amplification",
        }
    }

    fn show(self, value: f64) -> String {
        match self {
            _ if value.is_nan() => "–".to_owned(),
            Self::Rate | Self::RatePerCpu if value >= 10_000.0 => format!("{}k/s", thousands(value / 1e3)),
            Self::Rate | Self::RatePerCpu => format!("{}/s", thousands(value)),
            Self::P50 | Self::P99 | Self::P999 | Self::Max | Self::Cpu => duration(value),
            Self::CpuShare => format!("{:.2}%", value * 100.0),
            Self::Resident => format!("{} KiB", thousands(value)),
            Self::WriteAmplification | Self::SpaceAmplification => format!("{value:.2}"),
        }
    }
}

/// One figure of a row, with the runs of every side.
pub struct Outcome {
    pub suite: Suite,
    pub title: String,
    figure: Figure,
    /// The name and the runs of Pinion, and then of each peer.
    sides: Vec<(String, Vec<Run>)>,
}

impl Outcome {
    pub fn new(row: &Row, figure: Figure, sides: Vec<(String, Vec<Run>)>) -> Self {
        Self { suite: row.suite, title: row.title.clone() + figure.suffix(), figure, sides }
    }

    fn values(&self, side: usize) -> Vec<f64> {
        self.sides[side].1.iter().map(|run| self.figure.of(run)).collect()
    }

    fn median(&self, side: usize) -> f64 {
        median(&self.values(side))
    }

    /// The peer with the highest median rate, or with the lowest median of another figure.
    fn best_peer(&self) -> usize {
        let score = |side: &usize| self.median(*side) * if self.figure.is_rate() { 1.0 } else { -1.0 };
        (1..self.sides.len()).max_by(|a, b| score(a).total_cmp(&score(b))).expect("a row has a peer")
    }

    /// The median, lowest and highest ratio of Pinion's runs to the best peer's.
    pub fn ratio(&self) -> (f64, f64, f64) {
        Metric { name: String::new(), unit: "", a: self.values(0), b: self.values(self.best_peer()) }.ratio()
    }

    /// The line of the Markdown table.
    pub fn line(&self) -> String {
        let (best, (ratio, low, high)) = (self.best_peer(), self.ratio());
        let [ratio, low, high] = [ratio, low, high].map(text::ratio);
        let cpu =
            |side: usize| median(&self.sides[side].1.iter().map(|run| run.cpu_micros).collect::<Vec<_>>());
        format!(
            "| {}{} | {} | {}, {} | {ratio} ({low}–{high}) | {} / {} |",
            self.title,
            if self.figure.is_rate() { "" } else { " (lower is better)" },
            self.figure.show(self.median(0)),
            self.figure.show(self.median(best)),
            self.sides[best].0,
            Figure::Cpu.show(cpu(0)),
            Figure::Cpu.show(cpu(best)),
        )
    }

    fn group(&self) -> Group {
        let bar = |side: usize| {
            let value = self.median(side);
            Bar { name: self.sides[side].0.clone(), value, label: self.figure.show(value) }
        };
        let better = if self.figure.is_rate() { "higher" } else { "lower" };
        Group {
            title: self.title.clone(),
            note: format!("{:.2}× the best peer; {better} is better", self.ratio().0),
            bars: (0..self.sides.len()).map(bar).collect(),
        }
    }
}

/// The median of every side in every outcome, as an SVG document.
pub fn chart(outcomes: &[Outcome]) -> Result<String, String> {
    bars::draw(&outcomes.iter().map(Outcome::group).collect::<Vec<_>>())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outcome(figure: Figure) -> Outcome {
        let side = |name: &str, values: [f64; 3], cpu_micros| {
            let run = |value| Run { p50_micros: value, ..Run::without_latencies(value * 1e3, cpu_micros) };
            (name.to_owned(), values.map(run).to_vec())
        };
        // The first peer has the fastest single run, but the second has the higher median.
        let sides = vec![
            side("Pinion", [200.0, 300.0, 100.0], 1.0),
            side("first", [50.0, 900.0, 40.0], 2.0),
            side("second", [100.0, 100.0, 80.0], 3.0),
        ];
        Outcome::new(&super::super::rows::select(&[]).unwrap()[0], figure, sides)
    }

    #[test]
    fn the_best_peer_has_the_highest_rate_or_the_lowest_latency() {
        let rate = "| GET, P1 | 200k/s | 100k/s, second | 2.00 (1.25–3.00) | 1 µs / 3 µs |";
        assert_eq!(outcome(Figure::Rate).line(), rate);
        let latency =
            "| GET, P1, p50 (lower is better) | 200 µs | 50 µs, first | 2.50 (0.33–4.00) | 1 µs / 2 µs |";
        assert_eq!(outcome(Figure::P50).line(), latency);
    }

    #[test]
    fn the_chart_shows_every_side_with_the_figures_of_the_table() {
        let svg = chart(&[outcome(Figure::Rate), outcome(Figure::P50)]).unwrap();
        for text in ["first", "second", "200k/s", "50k/s", "50 µs", "2.00× the best peer; higher", "2.50×"]
        {
            assert!(svg.contains(text), "{text} is missing in {svg}");
        }
    }
}
