//! `pinion-bench peers`: one table of Pinion beside Valkey, Redis, Kvrocks, etcd and PostgreSQL.
//!
//! A [`Suite`] is a set of servers with their data, and each [`Row`] is one load on a suite. The
//! servers take turns under that load. The table shows Pinion beside the best peer of each row.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "a measurement has its own clock, files, processes and sockets"
)]

mod programs;
mod rows;
mod side;
mod suites;
mod table;

use std::path::PathBuf;

use clap::Args;

use crate::text::say;
use crate::{compare, machine};
use programs::Programs;
use rows::{ELEMENTS, Row, Suite};
use side::Side;
use table::Outcome;

/// The flags of the comparison.
#[derive(Clone, Debug, Args)]
#[group(skip)]
#[command(after_help = rows::help())]
pub struct Options {
    /// Suites or single rows to measure. The default is all of them
    rows: Vec<String>,
    /// Number of runs of each server per row
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    pairs: u32,
    /// Duration of one run in seconds. Latency rows and etcd rows run twice as long
    #[arg(long, default_value_t = 2.0)]
    seconds: f64,
    /// Number of keys, and of elements of each collection type: a multiple of 1000
    #[arg(long, default_value_t = 1_000_000)]
    keys: u64,
    /// The Pinion server to measure
    #[arg(long, default_value = "target/release/pinion")]
    pinion: PathBuf,
    /// Directory into which missing peers are installed
    #[arg(long, default_value = "target/comparison")]
    install_dir: PathBuf,
    /// Write a bar chart to this SVG file. It shows the headline rows, if any are selected
    #[arg(long, default_value = "target/comparison/chart.svg")]
    svg: PathBuf,
    /// Measure even if the machine is not idle
    #[arg(long)]
    busy: bool,
}

impl Options {
    fn check(&self) -> Result<(), String> {
        if self.keys == 0 || !self.keys.is_multiple_of(ELEMENTS) || self.keys > 1_000_000_000 {
            return Err(format!("--keys must be a multiple of {ELEMENTS}, from {ELEMENTS} to 1000000000"));
        }
        if !(self.seconds > 0.0 && self.seconds <= 3600.0) {
            return Err("--seconds must be above 0 and at most 3600".to_owned());
        }
        Ok(())
    }
}

/// Installs the missing peers, prints the table row by row, and writes the chart.
///
/// # Errors
/// When a flag is invalid, a peer cannot be installed or the machine is not idle. A suite that fails
/// is reported after the other suites have run.
pub fn run(options: &Options) -> Result<(), String> {
    options.check()?;
    let rows = rows::select(&options.rows)?;
    let suites: Vec<&[Row]> = rows.chunk_by(|a, b| a.suite == b.suite).collect();
    let peers = suites.iter().flat_map(|rows| rows[0].suite.peers());
    let programs = Programs::install(&options.pinion, &options.install_dir, peers.copied())?;
    compare::introduce(options.busy).map_err(|e| e.to_string())?;
    say(format_args!("runs of each server per row: {}\n\n{}", options.pairs, table::HEADER));
    let (mut outcomes, mut failures) = (Vec::new(), Vec::new());
    for rows in suites {
        if let Err(error) = run_suite(options, &programs, rows, &mut outcomes) {
            failures.push(format!("suite {} failed: {error}", rows[0].suite.name()));
        }
    }
    if outcomes.iter().any(|outcome| outcome.suite == Suite::Headline) {
        outcomes.retain(|outcome| outcome.suite == Suite::Headline);
    }
    if !outcomes.is_empty() {
        let failed = |e| format!("cannot write {}: {e}", options.svg.display());
        options.svg.parent().map_or(Ok(()), std::fs::create_dir_all).map_err(failed)?;
        std::fs::write(&options.svg, table::chart(&outcomes)?).map_err(failed)?;
        say(format_args!("\nchart: {}", options.svg.display()));
    }
    if failures.is_empty() { Ok(()) } else { Err(failures.join("\n")) }
}

/// Starts the servers of one suite and measures its rows.
fn run_suite(
    options: &Options,
    programs: &Programs,
    rows: &[Row],
    outcomes: &mut Vec<Outcome>,
) -> Result<(), String> {
    let sides: Vec<Side> = suites::start(options, programs, rows)?;
    // All servers get the same keys in a pair. No pair repeats the keys of an earlier one, which
    // would be cached.
    let mut seed = 1;
    for row in rows {
        let mut runs = vec![Vec::new(); sides.len()];
        for _ in 0..options.pairs {
            seed += 1;
            for (side, runs) in sides.iter().zip(&mut runs) {
                if !options.busy {
                    machine::let_disks_settle();
                }
                let run = side.measure(row, options.seconds * row.times(), seed);
                runs.push(run.map_err(|e| format!("{}, {}: {e}", row.id, side.name))?);
            }
        }
        let runs: Vec<_> = sides.iter().map(|side| side.name.clone()).zip(runs).collect();
        for &figure in row.figures {
            let outcome = Outcome::new(row, figure, runs.clone());
            say(outcome.line());
            outcomes.push(outcome);
        }
    }
    Ok(())
}
