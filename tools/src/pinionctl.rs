//! `pinionctl`: operates, inspects and tortures a server.

use std::io::{BufWriter, Write};
use std::process::ExitCode;

use clap::{CommandFactory as _, Parser, Subcommand};
use pinion_tools::cluster::{chaos, upkeep};
use pinion_tools::{
    cluster, discard, doctor, latency, log, power, profile, programs, status, storage, storm, table, torture,
};

#[derive(Parser)]
#[command(name = "pinionctl", version, about = "Operates, inspects and tortures a Pinion server")]
pub(crate) struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Kills a server under load again and again and checks that no acknowledged write is lost
    Torture(torture::Options),
    /// Cuts the power of a server under load again and again, so that its disk loses what was not synced, and checks the same
    PowerCut(power::Options),
    /// Fills the disk of a server under load and makes room again: it must refuse writes, serve reads, recover and lose nothing
    FullDisk(torture::full_disk::Options),
    /// Shows where the time of requests goes, live: stages, commands, stalls, syncs of the disk, clients that do not read
    Latency(latency::Options),
    /// Takes a CPU profile of a running server and draws it as a flame graph
    Profile(profile::Options),
    /// Raises a storm of connections on a running server; fails when its memory, its answers or its latency suffer
    Storm(storm::Options),
    /// Shows what rows take and cost: tables by level, amplification, hits of the block cache, scrubbing, damage
    Storage(storage::Options),
    /// Shows, changes and restarts a cluster, or runs one on this machine
    #[command(subcommand)]
    Cluster(cluster::Job),
    /// Changes a group of a cluster
    #[command(subcommand)]
    Group(upkeep::GroupJob),
    /// Drains a node of a cluster, and lets it lead again
    #[command(subcommand)]
    Node(upkeep::NodeJob),
    /// Breaks the processes, the network and the disks of a cluster under load, and checks that clients were answered nothing wrong
    Chaos(chaos::Options),
    /// Says how a running server fares; fails when it is damaged, halted or out of space
    Status(status::Options),
    /// Says whether this machine is fit for a server, and what to change; fails when something is bad
    Doctor(doctor::Options),
    /// Dumps or verifies the log of a server that is not running
    #[command(subcommand)]
    Log(log::Job),
    /// Dumps or verifies the rows of a server that is not running
    #[command(subcommand)]
    Table(table::Job),
    /// Gives up the damaged records of groups of a server that is not running, so that they serve again with what is left
    Discard(discard::Options),
    /// Prints what a shell needs to complete the arguments of pinionctl, or writes it for all programs
    Completions(programs::Completions),
    /// Writes the man pages of all programs
    Man(programs::Man),
}

fn main() -> ExitCode {
    let outcome = match Arguments::parse().command {
        Command::Torture(options) => torture::run(&options).map(|report| (report.to_string(), true)),
        Command::PowerCut(options) => power::run(&options).map(|report| (report.to_string(), true)),
        Command::FullDisk(options) => {
            torture::full_disk::run(&options).map(|report| (report.to_string(), true))
        }
        Command::Latency(options) => latency::run(&options).map(|text| (text, true)),
        Command::Profile(options) => profile::run(&options).map(|text| (text, true)),
        Command::Storm(options) => storm::run(&options),
        Command::Storage(options) => storage::run(&options).map(|text| (text, true)),
        Command::Chaos(options) => chaos::run(&options).map(|report| (report.to_string(), true)),
        Command::Cluster(job) => cluster::run(&job),
        Command::Group(job) => upkeep::with_group(&job).map(|text| (text, true)),
        Command::Node(job) => upkeep::with_node(&job).map(|text| (text, true)),
        Command::Status(options) => status::run(&options),
        Command::Doctor(options) => doctor::run(&options),
        Command::Log(job) => streamed(|out| log::run(&job, out)),
        Command::Table(job) => streamed(|out| table::run(&job, out)),
        Command::Discard(options) => discard::run(&options).map(|text| (text, true)),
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
