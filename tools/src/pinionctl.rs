//! `pinionctl`: operates, inspects and tortures a server.

use std::io::{BufWriter, Write};
use std::process::ExitCode;

use clap::{CommandFactory as _, Parser, Subcommand};
use pinion_bench::arguments::{Headings, parse_with_headings};
use pinion_tools::cluster::{self, upkeep};
use pinion_tools::faults::{chaos, power_cut, storm, torture};
use pinion_tools::migrate::{compare, export, import, proxy};
use pinion_tools::{
    backup, discard, doctor, key, keyviz, latency, locks, log, profile, programs, ranges, recover,
    reset_time, share_users, status, storage, table,
};

#[derive(Parser)]
#[command(name = "pinionctl", version = pinion_config::version(), about = "Operate, inspect and test Pinion servers")]
pub(crate) struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Kill a server under load repeatedly and check that no acknowledged write is lost
    Torture {
        #[command(flatten)]
        options: torture::Options,
        #[command(flatten)]
        setup: torture::Setup,
    },
    /// Simulate power loss under load repeatedly and check the same. Needs root
    PowerCut {
        #[command(flatten)]
        options: power_cut::Options,
        #[command(flatten)]
        setup: torture::Setup,
    },
    /// Fill a server's disk under load and check that it recovers. Needs root
    FullDisk {
        #[command(flatten)]
        options: torture::full_disk::Options,
        #[command(flatten)]
        setup: torture::Setup,
    },
    /// Show request latency by stage, command and core, with stalls and disk syncs
    Latency(latency::Options),
    /// Draw a CPU profile of a running server as a flame graph
    Profile(profile::Options),
    /// Open thousands of connections and check memory, replies and latency
    Storm(storm::Options),
    /// Show LSM levels, amplification, cache hit rates, scrubbing and damage
    Storage(storage::Options),
    /// List the old locks of transactions on all nodes, with their owners
    Locks(locks::Options),
    /// Draw the load of all nodes by slot and time as a heat map, and list the hottest keys
    Keyviz(keyviz::Options),
    /// Inspect, change or restart a cluster, or start a local one
    #[command(subcommand)]
    Cluster(cluster::Job),
    /// Move the leadership or the replicas of one Raft group
    #[command(subcommand)]
    Group(upkeep::GroupJob),
    /// List, split, merge or move ranges of slots
    #[command(subcommand)]
    Range(ranges::Command),
    /// List the jobs that change ranges, or abandon one
    #[command(subcommand)]
    Job(ranges::jobs::Command),
    /// Drain a node, or let it lead again
    #[command(subcommand)]
    Node(upkeep::NodeJob),
    /// Make expiry time equal to the wall clock, after a clock was wrong. Keys keep their remaining TTL
    ResetTime(upkeep::Options),
    /// Make the nodes of an existing cluster share one set of users and access keys
    ShareUsers(share_users::Options),
    /// Inject faults into a local cluster and check linearizability
    Chaos(chaos::Options),
    /// Show a server's health. Fails if it is damaged, halted or out of space
    Status(status::Options),
    /// Check that this machine suits a server, and say what to change
    Doctor(doctor::Options),
    /// Create or change a key file for encryption at rest, or show which keys are in use
    #[command(subcommand)]
    Key(key::Job),
    /// Dump or verify the write-ahead log
    #[command(subcommand)]
    Log(log::Job),
    /// Dump or verify the LSM tables
    #[command(subcommand)]
    Table(table::Job),
    /// Accept the loss of damaged log records, so that their groups serve again
    Discard(discard::Options),
    /// Make one surviving node a new cluster, after the majority is lost for good. Can lose writes
    Recover(recover::Options),
    /// Back up a running cluster, archive it continuously, or restore it
    #[command(subcommand)]
    Backup(backup::Job),
    /// Load an RDB file, or copy a running Redis and follow its writes
    Import(import::Options),
    /// Write a consistent snapshot of all keys to an RDB file that Redis loads
    Export(export::Options),
    /// Compare Redis and Pinion key by key. Fails if they differ
    Compare(compare::Options),
    /// Move applications between Redis and Pinion while they run
    #[command(subcommand)]
    Proxy(proxy::Job),
    /// Generate shell completions
    Completions(programs::Completions),
    /// Write the man pages of all programs
    Man(programs::Man),
}

const HEADINGS: Headings<'_> = &[
    ("Inspect a running server", &["status", "latency", "storage", "locks", "keyviz", "profile"]),
    (
        "Manage a cluster",
        &["cluster", "node", "group", "range", "job", "reset-time", "share-users", "backup"],
    ),
    ("Migrate from Redis, and back", &["import", "export", "compare", "proxy"]),
    ("Inspect or repair a stopped server", &["log", "table", "discard", "recover"]),
    ("Test under faults", &["torture", "power-cut", "full-disk", "chaos", "storm"]),
    ("Set up a machine", &["doctor", "key", "completions", "man"]),
];

fn main() -> ExitCode {
    let outcome = match parse_with_headings::<Arguments>(HEADINGS).command {
        Command::Torture { options, setup } => {
            torture::run(&options, &setup).map(|report| (report.to_string(), true))
        }
        Command::PowerCut { options, setup } => {
            power_cut::run(&options, &setup).map(|report| (report.to_string(), true))
        }
        Command::FullDisk { options, setup } => {
            torture::full_disk::run(&options, &setup).map(|report| (report.to_string(), true))
        }
        Command::Latency(options) => latency::run(&options).map(|text| (text, true)),
        Command::Profile(options) => profile::run(&options).map(|text| (text, true)),
        Command::Storm(options) => storm::run(&options),
        Command::Storage(options) => storage::run(&options).map(|text| (text, true)),
        Command::Locks(options) => locks::run(&options),
        Command::Keyviz(options) => keyviz::run(&options),
        Command::Range(command) => ranges::run(&command).map(|text| (text, true)),
        Command::Job(command) => ranges::jobs::run(&command).map(|text| (text, true)),
        Command::Chaos(options) => chaos::run(&options).map(|report| (report.to_string(), true)),
        Command::Cluster(job) => cluster::run(&job),
        Command::Group(job) => upkeep::with_group(&job).map(|text| (text, true)),
        Command::Node(job) => upkeep::with_node(&job).map(|text| (text, true)),
        Command::ResetTime(options) => reset_time::run(&options).map(|text| (text, true)),
        Command::ShareUsers(options) => share_users::run(&options).map(|text| (text, true)),
        Command::Recover(options) => recover::run(&options).map(|text| (text, true)),
        Command::Status(options) => status::run(&options),
        Command::Doctor(options) => doctor::run(&options),
        Command::Key(job) => key::run(&job),
        Command::Log(job) => streamed(|out| log::run(&job, out)),
        Command::Table(job) => streamed(|out| table::run(&job, out)),
        Command::Discard(options) => discard::run(&options).map(|text| (text, true)),
        Command::Backup(job) => {
            // The library that writes to a directory takes no file mode.
            if matches!(job, backup::Job::Create(_) | backup::Job::Archive(_)) {
                rustix::process::umask(0o077.into());
            }
            backup::run(&job)
        }
        Command::Import(options) => import::run(&options),
        Command::Export(options) => export::run(&options).map(|text| (text, true)),
        Command::Compare(options) => compare::run(&options),
        Command::Proxy(job) => proxy::run(&job).map(|text| (text, true)),
        Command::Completions(options) => {
            programs::complete(&options, Arguments::command()).map(|text| (text, true))
        }
        Command::Man(options) => programs::describe(&options, Arguments::command()).map(|text| (text, true)),
    };
    match outcome {
        Ok((text, good)) => {
            if !text.is_empty() {
                // Whoever reads only the first lines closes the pipe.
                let _ = writeln!(std::io::stdout(), "{}", text.trim_end());
            }
            if good { ExitCode::SUCCESS } else { ExitCode::FAILURE }
        }
        Err(error) => {
            eprintln!("pinionctl: {error}");
            ExitCode::FAILURE
        }
    }
}

/// What may be long goes out as it comes.
fn streamed(work: impl FnOnce(&mut dyn Write) -> Result<bool, String>) -> Result<(String, bool), String> {
    let mut out = BufWriter::new(std::io::stdout().lock());
    let good = work(&mut out)?;
    // A reader that has seen enough is no error.
    let _ = out.flush();
    Ok((String::new(), good))
}
