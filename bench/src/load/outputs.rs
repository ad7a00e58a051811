//! The files that a load leaves behind.

use std::path::{Path, PathBuf};

use clap::Args;

use super::{LoadError, Report, timeline};
use crate::plot::{self, Chart, Line, Scale};

/// The files, as flags.
#[derive(Clone, Debug, Default, Args)]
pub struct Outputs {
    /// Write the results to this JSON file
    #[arg(long, help_heading = "Output")]
    pub json: Option<PathBuf>,
    /// Write the percentiles to this file in HdrHistogram format, in microseconds
    #[arg(long, help_heading = "Output")]
    pub hgrm: Option<PathBuf>,
    /// Write the per-second timeline to this CSV file
    #[arg(long, help_heading = "Output")]
    pub csv: Option<PathBuf>,
    /// Plot the percentiles and the timeline to this SVG file
    #[arg(long, help_heading = "Output")]
    pub svg: Option<PathBuf>,
}

impl Outputs {
    /// Writes those that were asked for.
    ///
    /// # Errors
    /// When a file cannot be written.
    pub fn write(&self, report: &Report) -> Result<(), LoadError> {
        let write = |path: Option<&Path>, text: &dyn Fn() -> String| match path {
            Some(path) => write_file(path, &text()),
            None => Ok(()),
        };
        write(self.json.as_deref(), &|| report.json())?;
        write(self.hgrm.as_deref(), &|| report.hgrm())?;
        write(self.csv.as_deref(), &|| timeline::csv(report.seconds()))?;
        match &self.svg {
            Some(path) => write_file(path, &picture(report)?),
            None => Ok(()),
        }
    }
}

/// Writes a file.
///
/// # Errors
/// What the system said, with the file's name.
pub fn write_file(path: &Path, text: &str) -> Result<(), LoadError> {
    std::fs::write(path, text).map_err(|e| LoadError::Output(format!("writing {}", path.display()), e))
}

fn picture(report: &Report) -> Result<String, LoadError> {
    let line = |name: &str, of: fn(&timeline::Second) -> f64| {
        let first = report.seconds().first().map(|second| (0.0, of(second)));
        let rest = report.seconds().iter().map(|second| (second.end, of(second)));
        Line::new(name, first.into_iter().chain(rest).collect())
    };
    let percentiles = plot::percentiles(report.tally().latency());
    let charts = [
        Chart::new(
            "Latency by percentile",
            Scale::Nines,
            Scale::Micros,
            vec![Line::new("latency", percentiles)],
        ),
        Chart::new(
            "Latency over time",
            Scale::Seconds,
            Scale::Micros,
            vec![line("max", |s| s.max), line("p99", |s| s.p99), line("p50", |s| s.p50)],
        ),
        Chart::new("Operations per second", Scale::Seconds, Scale::Rate, vec![line("rate", |s| s.rate)]),
    ];
    plot::draw(&report.title(), &charts).map_err(LoadError::Options)
}
