//! `pinion-bench peers`: one table of Pinion beside Valkey, Redis, Kvrocks, etcd and PostgreSQL.
//!
//! A [`Suite`] is a set of servers with their data, and each [`Row`] is one load on a suite. The
//! servers take turns under that load. The table shows Pinion beside the best peer of each row.
//! The rows of the [`scoreboard`] also get a [`summary`] by family. Those in [`order`], [`ranges`] and
//! [`variants`] compare Pinion with itself, and those in [`engines`] compare its components with
//! other libraries. The suite `sweep`, in [`command_sweep`], times every data command.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "a measurement has its own clock, files, processes and sockets"
)]

mod command_sweep;
mod cores;
mod engines;
mod order;
mod programs;
mod ranges;
mod rows;
mod scoreboard;
mod side;
mod suites;
mod summary;
mod table;
mod variants;

use std::ops::RangeFrom;
use std::path::{Path, PathBuf};

use clap::Args;

use crate::cpus::Cpus;
use crate::text::say;
use crate::{compare, machine};
use programs::{Peer, Programs};
use rows::{ELEMENTS, Row, Suite};
use side::Side;
use summary::Score;
use table::Outcome;

/// The flags of the comparison.
#[derive(Clone, Debug, Args)]
#[group(skip)]
#[command(after_help = rows::help())]
pub struct Options {
    /// Suites or single rows to measure. The default is all but `cores`, `sweep` and the suites of other libraries
    rows: Vec<String>,
    /// Number of runs of each server per row
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    pairs: u32,
    /// Duration of one run in seconds: by default 2, or 1 on the scoreboard and 0.03 in the sweep. Latency
    /// rows and etcd rows run twice as long, and sustained SET 30 times as long
    #[arg(long)]
    seconds: Option<f64>,
    /// Number of keys, and of elements of each collection type: a multiple of 1000. The default is
    /// 1000000, or 200000 on the scoreboard and in the suite `groups`
    #[arg(long)]
    keys: Option<u64>,
    /// Seed from which the sweep draws its sizes and pipeline depths. The default is a new one
    #[arg(long)]
    seed: Option<u32>,
    /// Run Pinion with its default settings, and let servers and clients use all CPUs
    #[arg(long)]
    defaults: bool,
    /// Run Pinion as a cluster of three nodes. A peer remains a single server
    #[arg(long, conflicts_with = "defaults")]
    three_nodes: bool,
    /// CPUs of the server in the suite `cores`, in the order in which it gets them. The default is the first half
    #[arg(long)]
    server_cpus: Option<Cpus>,
    /// Compare with this other Pinion server instead of the peers
    #[arg(long, value_name = "PINION", value_parser = |path: &str| std::fs::canonicalize(path))]
    against: Option<PathBuf>,
    /// The Pinion server to measure
    #[arg(long, default_value = "target/release/pinion")]
    pinion: PathBuf,
    /// Directory into which missing peers are installed
    #[arg(long, default_value = "target/comparison")]
    install_dir: PathBuf,
    /// Write a bar chart to this SVG file. It shows the selected headline rows, or else those of the
    /// scoreboard, or else all. The sweep has no chart
    #[arg(long, default_value = "target/comparison/chart.svg")]
    svg: PathBuf,
    /// Measure even if the machine is not idle
    #[arg(long)]
    busy: bool,
}

impl Options {
    fn keys(&self, suite: Suite) -> u64 {
        self.keys.unwrap_or(if suite.is_scoreboard() || suite == Suite::Groups { 200_000 } else { 1_000_000 })
    }

    fn seconds(&self, suite: Suite) -> f64 {
        self.seconds.unwrap_or(match suite {
            Suite::Sweep => command_sweep::RUN_SECONDS,
            Suite::Scoreboard(_) => 1.0,
            _ => 2.0,
        })
    }

    fn peers(&self, suite: Suite) -> &'static [Peer] {
        if self.against.is_some() { &[] } else { suite.peers() }
    }

    fn check(&self, suite: Suite) -> Result<(), String> {
        let (keys, seconds) = (self.keys(suite), self.seconds(suite));
        if keys == 0 || !keys.is_multiple_of(ELEMENTS) || keys > 1_000_000_000 {
            return Err(format!("--keys must be a multiple of {ELEMENTS}, from {ELEMENTS} to 1000000000"));
        }
        if !(seconds > 0.0 && seconds <= 3600.0) {
            return Err("--seconds must be above 0 and at most 3600".to_owned());
        }
        let is_fixed = matches!(suite, Suite::Standalone(_) | Suite::Engines(_));
        let flag = match suite {
            _ if is_fixed && self.defaults => "--defaults",
            _ if is_fixed && self.three_nodes => "--three-nodes",
            _ if is_fixed && self.against.is_some() => "--against",
            Suite::Kvrocks
            | Suite::Etcd
            | Suite::Growth
            | Suite::Groups
            | Suite::Replicated
            | Suite::Order
                if self.defaults =>
            {
                "--defaults"
            }
            Suite::Sweep if self.keys.is_some() => "--keys",
            _ if suite != Suite::Sweep && self.seed.is_some() => "--seed",
            Suite::Cache | Suite::Growth | Suite::Order if self.three_nodes => "--three-nodes",
            Suite::Etcd | Suite::Growth | Suite::Groups if self.against.is_some() => "--against",
            _ => return Ok(()),
        };
        let other = if flag == "--seed" { "sweep" } else { "scoreboard" };
        Err(format!("the suite {} does not support {flag}. Name other rows, such as {other}", suite.name()))
    }
}

/// Installs the missing peers, prints the table row by row, and writes the chart.
///
/// # Errors
/// When a flag is invalid, a peer cannot be installed or the machine is not idle. A row that fails
/// is reported after the other rows have run.
pub fn run(options: &Options) -> Result<(), String> {
    if options.rows.iter().any(|name| name == cores::NAME) {
        return measure_cores(options);
    }
    if options.server_cpus.is_some() {
        return Err(format!("only the suite {} supports --server-cpus", cores::NAME));
    }
    if options.rows.iter().any(|name| command_sweep::is_named_by(name)) {
        return command_sweep::run(options);
    }
    let rows = rows::select(&options.rows)?;
    rows.iter().try_for_each(|row| options.check(row.suite))?;
    let peers = rows.iter().flat_map(|row| options.peers(row.suite));
    let programs = Programs::install(&options.pinion, &options.install_dir, peers.copied())?;
    introduce(options)?;
    say(format_args!("\n{}", table::HEADER));
    let (mut outcomes, mut failures) = (Vec::new(), Vec::new());
    // The fills use seed 1.
    let mut seeds = 2..;
    for rows in rows.chunk_by(|a, b| a.suite == b.suite && !a.suite.is_scoreboard() && a.start.is_none()) {
        let sides = suites::start(options, &programs, rows);
        for row in rows {
            let sides = sides.as_ref().map_err(String::clone);
            match sides.and_then(|sides| measure(options, &Vec::from_iter(sides), row, &mut seeds)) {
                Ok(measured) => {
                    measured.iter().map(Outcome::line).for_each(say);
                    outcomes.extend(measured);
                }
                Err(error) => {
                    say(format_args!("| {} | failed | | | |", row.title));
                    failures.push(format!("{} failed: {error}", row.id));
                }
            }
        }
    }
    if !outcomes.is_empty() {
        failures.extend(summarize(outcomes, &options.svg).err());
    }
    if failures.is_empty() { Ok(()) } else { Err(failures.join("\n")) }
}

/// Checks that the machine is idle, and prints the conditions of the measurement.
fn introduce(options: &Options) -> Result<(), String> {
    compare::introduce(options.busy).map_err(|e| e.to_string())?;
    if options.defaults {
        say("Pinion has its default settings, and nothing is pinned");
    } else if options.three_nodes {
        say("Pinion runs on three nodes");
    }
    say(format_args!("runs of each server per row: {}", options.pairs));
    Ok(())
}

/// The arguments of this command that compare storage engines on about `keys` rows. They select all
/// those suites, unless `given` names some rows.
pub(crate) fn storage_arguments(keys: u64, given: &[String]) -> Vec<String> {
    let mut arguments = vec![format!("--keys={}", keys.next_multiple_of(ELEMENTS))];
    if !given.iter().any(|word| rows::select(std::slice::from_ref(word)).is_ok()) {
        arguments.extend(engines::STORAGE_SUITES.map(str::to_owned));
    }
    [&arguments, given].concat()
}

fn measure_cores(options: &Options) -> Result<(), String> {
    if options.rows.len() > 1 || options.defaults || options.three_nodes || options.against.is_some() {
        let name = cores::NAME;
        return Err(format!(
            "the suite {name} does not support --defaults, --three-nodes, --against or other rows"
        ));
    }
    options.check(Suite::Headline)?;
    let programs = Programs::install(&options.pinion, &options.install_dir, std::iter::empty())?;
    compare::introduce(options.busy).map_err(|e| e.to_string())?;
    write_chart(&options.svg, &cores::run(options, &programs.pinion)?)
}

/// Runs a row on the sides in turn. Returns one outcome per figure, for the row and for its sequel.
fn measure(
    options: &Options,
    sides: &[&Side],
    row: &Row,
    seeds: &mut RangeFrom<u64>,
) -> Result<Vec<Outcome>, String> {
    let mut turns: Vec<_> = sides.iter().map(|side| (&side.name, side, row)).collect();
    if let ([side], Some(baseline)) = (sides, &row.baseline) {
        turns.extend(row.sequel.as_deref().map(|sequel| (&side.name, side, sequel)));
        turns.push((&baseline.title, side, baseline));
    }
    // Suites with many short runs save this wait if all servers are suspended.
    let has_short_runs = row.suite.is_scoreboard() || row.suite == Suite::Sweep;
    let waits_for_disks = !options.busy && row.sequel.is_none() && (options.three_nodes || !has_short_runs);
    let seconds = options.seconds(row.suite) * row.times();
    let mut runs: Vec<_> = turns.iter().map(|&(name, ..)| (name.clone(), Vec::new())).collect();
    for _ in 0..options.pairs {
        // Each run has a new seed, because the keys of an earlier run would be cached.
        for (((name, side, row), (_, runs)), seed) in turns.iter().zip(&mut runs).zip(&mut *seeds) {
            if waits_for_disks {
                machine::let_disks_settle();
            }
            runs.push(side.measure(row, seconds, seed).map_err(|e| format!("{name}: {e}"))?);
        }
    }
    let measured: Vec<&Row> = std::iter::once(row).chain(row.sequel.as_deref()).collect();
    let peers = runs.split_off(measured.len());
    let mut outcomes = Vec::new();
    for (row, own) in measured.into_iter().zip(runs) {
        let sides = [&[own], &peers[..]].concat();
        outcomes.extend(row.figures.iter().map(|&figure| Outcome::new(row, figure, sides.clone())));
    }
    Ok(outcomes)
}

/// Prints the summary of the scoreboard, and writes the chart.
fn summarize(mut outcomes: Vec<Outcome>, svg: &Path) -> Result<(), String> {
    let scores = Score::collect(&outcomes);
    if !scores.is_empty() {
        say(format_args!("\n{}", summary::text(&scores)));
    }
    let has_headline = outcomes.iter().any(|outcome| outcome.suite == Suite::Headline);
    outcomes.retain(|outcome| !has_headline || outcome.suite == Suite::Headline);
    let chart =
        if has_headline || scores.is_empty() { table::chart(&outcomes) } else { summary::chart(&scores) };
    write_chart(svg, &chart?)
}

fn write_chart(svg: &Path, chart: &str) -> Result<(), String> {
    let failed = |e| format!("cannot write {}: {e}", svg.display());
    svg.parent().map_or(Ok(()), std::fs::create_dir_all).map_err(failed)?;
    std::fs::write(svg, chart).map_err(failed)?;
    say(format_args!("\nchart: {}", svg.display()));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_storage_comparison_runs_all_its_suites_unless_rows_are_named() {
        let arguments = |keys, given: [&str; 2]| storage_arguments(keys, &given.map(str::to_owned)).join(" ");
        assert_eq!(arguments(1_500, ["--pairs", "7"]), "--keys=2000 rocksdb fjall raft-engine --pairs 7");
        assert_eq!(arguments(1_000, ["--busy", "fjall/delete"]), "--keys=1000 --busy fjall/delete");
    }
}
