//! Benchmarks the storage engine without a server, on the well-known workloads.
//!
//! All engines share one command line and the workload code in [`work`]. The adapters for other
//! engines are in `bench/peers`.
#![expect(clippy::disallowed_methods, reason = "writes pictures and starts the peers")]

mod pinion;
pub(crate) mod work;

use std::path::PathBuf;
use std::process::Command;
use std::sync::{Arc, Mutex, PoisonError};

use clap::Args;

use crate::log::{Idle, on_one_core};
use crate::plot::{self, Chart, Line, Scale};
use crate::text::say;
use crate::{cpus, peers};

use pinion::Pinion;
use work::{Load, Outcome, Workload};

/// The work, as flags.
#[derive(Clone, Debug, Args)]
#[group(skip)]
pub struct Options {
    #[command(flatten)]
    load: Load,
    /// Plot the rates against the number of rows to this SVG file
    #[arg(long, help_heading = "Output")]
    svg: Option<PathBuf>,
    /// Build and run RocksDB, fjall and raft-engine too, and print the ratios
    #[arg(long, conflicts_with_all = ["value_bytes", "memtable_bytes", "cache_bytes", "cold_round", "workloads", "cpu", "svg"])]
    peers: bool,
    /// Rows and flags of `pinion-bench peers`, such as `--pairs 7 fjall`
    #[arg(last = true, requires = "peers")]
    table: Vec<String>,
}

/// The script that builds and runs `pinion-bench peers`, relative to the top of the source tree.
const PEERS: &str = "bench/peers/compare";

/// Does the work and prints a line of figures for each part of it.
///
/// # Errors
/// A sentence that says what the disk or the kernel refused, or which row was wrong.
pub fn run(options: &Options) -> Result<(), String> {
    if options.peers {
        return run_peers(options);
    }
    let load = options.load.clone();
    // Before there is a ring: the kernel's workers run where the process may.
    cpus::pin(&[load.cpu])?;
    std::fs::create_dir_all(&load.dir).map_err(|e| format!("{}: {e}", load.dir.display()))?;
    let seen = Arc::new(Mutex::new(Vec::new()));
    let shared = seen.clone();
    on_one_core(load.dir.clone(), load.cpu, move |opening| {
        let mut store = Pinion::new(opening, load.memtable_bytes);
        work::run(&mut store, &load, &mut |outcome| {
            say(&outcome);
            shared.lock().unwrap_or_else(PoisonError::into_inner).push(outcome);
        })?;
        Ok(Idle)
    })?;
    if let Some(path) = &options.svg {
        let seen = seen.lock().unwrap_or_else(PoisonError::into_inner);
        std::fs::write(path, picture(&seen)?).map_err(|e| format!("{}: {e}", path.display()))?;
    }
    Ok(())
}

fn run_peers(options: &Options) -> Result<(), String> {
    let Load { dir, rows, .. } = &options.load;
    let dir = std::fs::create_dir_all(dir).and_then(|()| dir.canonicalize());
    let dir = dir.map_err(|e| format!("{}: {e}", options.load.dir.display()))?;
    let arguments = peers::storage_arguments(rows[0], &options.table);
    let status = Command::new(PEERS).env("TMPDIR", dir).args(arguments).status();
    let status = status.map_err(|e| format!("{PEERS}: {e}; start this at the top of the source tree"))?;
    if status.success() { Ok(()) } else { Err(format!("{PEERS}: {status}")) }
}

/// The rate of each workload by the number of rows.
fn picture(seen: &[Outcome]) -> Result<String, String> {
    let mut workloads: Vec<Workload> = Vec::new();
    for outcome in seen {
        if !workloads.contains(&outcome.workload) {
            workloads.push(outcome.workload);
        }
    }
    let chart = |workload: &Workload| {
        let outcomes = seen.iter().filter(|outcome| outcome.workload == *workload);
        let points = outcomes.map(|outcome| (outcome.rows as f64, outcome.rate())).collect();
        let line = Line::new(&workload.name(), points).marked();
        Chart::new(
            &format!("{}, operations per second", workload.name()),
            Scale::Rows,
            Scale::Rate,
            vec![line],
        )
    };
    let charts: Vec<Chart> = workloads.iter().map(chart).collect();
    plot::draw("Rates by the number of rows", &charts)
}
