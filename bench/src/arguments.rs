//! The command line of `pinion-bench`.

use clap::{Args, Parser, Subcommand};

use crate::text::say;
use crate::{background, compare, cost, echo, explain, load, log, peers, storage, sweep, trace};

/// What `pinion-bench` is told.
#[derive(Parser)]
#[command(
    name = "pinion-bench",
    version = pinion_config::version(),
    about = "Load generator and benchmarks for Pinion and other Redis servers",
    args_override_self = true
)]
pub struct Arguments {
    /// What to do.
    #[command(subcommand)]
    pub command: Command,
}

/// What `pinion-bench` does.
#[derive(Subcommand)]
pub enum Command {
    /// Generate load with GET, SET or any mix of commands
    Load(Box<Load>),
    /// Find the highest request rate that keeps p99 latency below a limit
    Sweep(Box<sweep::Options>),
    /// Run two servers alternately under the same load and print their ratios
    Compare(Box<compare::Options>),
    /// Compare Pinion with Valkey, Redis, Kvrocks, etcd and PostgreSQL, and install those that are missing
    Peers(Box<peers::Options>),
    /// Divide the latency of a load's slowest 1,000 operations into the server's stages and other waits
    Explain(Box<explain::Options>),
    /// Measure request latency with and without flushes and compactions
    Background(Box<background::Options>),
    /// Compare the CPU cost of this load generator with that of another one
    Cost(cost::Options),
    /// Run an echo server on Pinion's io_uring host until it is killed
    Echo(echo::Options),
    /// Measure synced appends to the write-ahead log
    Log(log::Options),
    /// Measure recovery of the log that an earlier `log` run left
    LogRecovery(log::RecoveryOptions),
    /// Measure the LSM tree with puts, reads, seeks, overwrites and deletes
    Storage(storage::Options),
    /// Measure the hit rate of the block cache under skewed reads
    Cache(trace::Trace),
}

impl Arguments {
    /// Parses the command line of the process. Prints the help or the error and exits if asked to, or if it is invalid.
    #[must_use]
    pub fn from_command_line() -> Self {
        let headings: Headings<'_> = &[
            ("Load a server", &["load", "sweep", "compare", "peers", "explain", "background", "cost"]),
            ("Measure one component, without a server", &["storage", "log", "log-recovery", "cache", "echo"]),
        ];
        parse_with_headings(headings)
    }
}

/// Headings for `--help`, each with the names of its subcommands.
pub type Headings<'a> = &'a [(&'a str, &'a [&'a str])];

/// Like [`Parser::parse`], but `--help` lists the subcommands under `headings`.
#[must_use]
pub fn parse_with_headings<P: Parser>(headings: Headings<'_>) -> P {
    let command = P::command();
    let list = list_subcommands(&command, headings);
    let template = format!("{{about}}\n\n{{usage-heading}} {{usage}}\n\n{list}Options:\n{{options}}");
    P::from_arg_matches(&command.help_template(template).get_matches()).unwrap_or_else(|error| error.exit())
}

/// Lists every subcommand once. Those that no heading names come last, under "Other".
fn list_subcommands(command: &clap::Command, headings: Headings<'_>) -> String {
    let names = || command.get_subcommands().map(clap::Command::get_name);
    let width = names().map(str::len).max().unwrap_or(0);
    let others: Vec<&str> =
        names().filter(|name| headings.iter().all(|(_, listed)| !listed.contains(name))).collect();
    let mut lines = Vec::new();
    for &(heading, listed) in headings.iter().chain(&[("Other", &others[..])]) {
        if listed.is_empty() {
            continue;
        }
        lines.push(format!("{heading}:\n"));
        for name in listed {
            let subcommand = command.find_subcommand(name).expect("headings name subcommands");
            lines
                .push(format!("  {name:<width$}  {}\n", subcommand.get_about().cloned().unwrap_or_default()));
        }
        lines.push("\n".to_owned());
    }
    lines.concat()
}

const LOAD_EXAMPLES: &str = "\
Closed loop with 50 connections and 16 pipelined GETs on each:

  pinion-bench load --preload --pipeline 16

Open loop of YCSB B at 50,000 operations per second, with a plot:

  pinion-bench load --preset b --preload --rate 50000 --pace poisson --seconds 60 --svg load.svg

Load a cluster from two pinned threads:

  pinion-bench load --address 10.0.0.1:6379 --cluster --cpus 2,3 --mix get=90,set=10

The last line of the output holds the results. The exit code is 1 if any operation failed.";

/// A load, and where its figures go.
#[derive(Args)]
#[command(after_long_help = LOAD_EXAMPLES)]
pub struct Load {
    #[command(flatten)]
    load: load::Options,
    #[command(flatten)]
    outputs: load::Outputs,
}

impl Load {
    /// Loads, prints the figures and writes what was asked for.
    ///
    /// # Errors
    /// When the server cannot be loaded, an operation failed, or a file cannot be written.
    pub fn run(&self) -> Result<(), String> {
        let report = load::run(&self.load).map_err(|e| e.to_string())?;
        say(&report);
        if let Some(hint) = report.hint() {
            eprintln!("{hint}");
        }
        self.outputs.write(&report).map_err(|e| e.to_string())?;
        report.complaint().map_or(Ok(()), Err)
    }
}
