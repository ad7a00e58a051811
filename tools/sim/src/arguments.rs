//! The command line of `pinion-sim`.

use clap::{Args, Parser, Subcommand};

use super::workload::Kind;
use crate::crash_points;

const ABOUT: &str = "Deterministic simulator for Pinion: a seed determines the workload and every fault";

/// What `pinion-sim` is told.
#[derive(Parser)]
#[command(
    name = "pinion-sim",
    version = pinion_config::version(),
    about = ABOUT
)]
pub struct Arguments {
    /// Something else than running seeds.
    #[command(subcommand)]
    pub command: Option<Command>,
    /// The seeds.
    #[command(flatten)]
    pub seeds: Seeds,
    /// Simulate clusters in which many features run together under lasting faults, and require progress
    #[arg(long, conflicts_with_all = ["cluster", "groups", "shrink", "steps"], help_heading = "Simulation")]
    pub mixed: bool,
}

/// Which seeds are run, and how.
#[derive(Args)]
pub struct Seeds {
    /// Number of seeds to run
    #[arg(long, default_value_t = 100, help_heading = "Seeds")]
    pub seeds: u64,
    /// The first seed
    #[arg(long, env = "PINION_SEED", default_value_t = 1, help_heading = "Seeds")]
    pub first_seed: u64,
    /// Simulate clusters of complete nodes with clients, under process, disk, clock and network faults
    #[arg(long, help_heading = "Simulation")]
    pub cluster: bool,
    /// Simulate clusters of Raft groups without clients. Faster, and single frames can be lost, duplicated or
    /// reordered
    #[arg(long, conflicts_with = "cluster", help_heading = "Simulation")]
    pub groups: bool,
    /// Number of nodes in every cluster. By default each seed draws up to seven. 1 is a standalone server
    #[arg(long, requires = "cluster", value_parser = clap::value_parser!(u16).range(1..=200), help_heading = "Simulation")]
    pub nodes: Option<u16>,
    /// Skip the seeds that do not run this workload
    #[arg(long, value_enum, requires = "cluster", help_heading = "Seeds")]
    pub workload: Option<Kind>,
    /// Skip the seeds that do not split, merge and move ranges
    #[arg(long, requires = "cluster", help_heading = "Seeds")]
    pub ranges: bool,
    /// First run the seeds that failed in the past
    #[arg(long, help_heading = "Seeds")]
    pub broken_first: bool,
    /// Continue after a seed fails, and report all failures
    #[arg(long, help_heading = "Seeds")]
    pub keep_going: bool,
    /// Minimize the fault plan of the first seed (clusters only)
    #[arg(long, conflicts_with = "steps", help_heading = "Debugging a failed seed")]
    pub shrink: bool,
    /// Run only these steps of the first seed's fault plan (clusters only)
    #[arg(long, value_delimiter = ',', num_args = 0.., help_heading = "Debugging a failed seed")]
    pub steps: Option<Vec<usize>>,
    /// Maximum number of client operations, with --steps
    #[arg(long, requires = "steps", default_value_t = u64::MAX, hide_default_value = true, help_heading = "Debugging a failed seed")]
    pub operations: u64,
    /// Print a line for every seed
    #[arg(long, help_heading = "Seeds")]
    pub verbose: bool,
    /// Enable this planted bug. Needs a build with debug assertions
    #[arg(long, help_heading = "Simulation")]
    pub plant: Option<String>,
}

/// What else `pinion-sim` does.
#[derive(Subcommand)]
pub enum Command {
    /// Crash scripted workloads of each storage layer at every disk operation
    CrashPoints(crash_points::Options),
}
