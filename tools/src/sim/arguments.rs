//! The command line of `pinion-sim`.

use clap::{Args, Parser, Subcommand};

use crate::crash_points;

/// What `pinion-sim` is told.
#[derive(Parser)]
#[command(
    name = "pinion-sim",
    version,
    about = "Simulates nodes on virtual time, with faults; one seed decides everything"
)]
pub struct Arguments {
    /// Something else than running seeds.
    #[command(subcommand)]
    pub command: Option<Command>,
    /// The seeds.
    #[command(flatten)]
    pub seeds: Seeds,
}

/// Which seeds are run, and how.
#[derive(Args)]
pub struct Seeds {
    /// Seeds to run
    #[arg(long, default_value_t = 100)]
    pub seeds: u64,
    /// The first of them
    #[arg(long, env = "PINION_SEED", default_value_t = 1)]
    pub first_seed: u64,
    /// Runs clusters of whole nodes, with their clients and connections, under faults of nodes, disks, clocks and network
    #[arg(long)]
    pub cluster: bool,
    /// The same with groups alone: faster, and each frame may be lost, repeated or overtaken
    #[arg(long, conflicts_with = "cluster")]
    pub groups: bool,
    /// Runs the seeds that once broke a promise before the others
    #[arg(long)]
    pub broken_first: bool,
    /// Goes on when a seed has broken a promise, and tells of all of them in the end
    #[arg(long)]
    pub keep_going: bool,
    /// Leaves out of the plan of the first seed, a cluster, what its failure does not need
    #[arg(long, conflicts_with = "steps")]
    pub shrink: bool,
    /// Only these steps of the plan of the first seed, a cluster, happen, by their numbers
    #[arg(long, value_delimiter = ',', num_args = 0..)]
    pub steps: Option<Vec<usize>>,
    /// So many operations of clients at most, with --steps
    #[arg(long, requires = "steps", default_value_t = u64::MAX, hide_default_value = true)]
    pub operations: u64,
    /// Prints a line for every seed
    #[arg(long)]
    pub verbose: bool,
    /// Plants this bug; only in builds with debug assertions
    #[arg(long)]
    pub plant: Option<String>,
}

/// What else `pinion-sim` does.
#[derive(Subcommand)]
pub enum Command {
    /// Crashes scripted workloads of every layer at their disk operations
    CrashPoints(crash_points::Options),
}
