//! Clusters: several servers that replicate their groups.

pub mod chaos;
pub mod demo;
pub mod faults;
pub mod members;
pub mod network;
pub mod nodes;
pub mod site;
pub mod status;
pub mod survey;
pub mod upkeep;

use clap::Subcommand;

/// What is done with a cluster.
#[derive(Debug, Subcommand)]
pub enum Job {
    /// Starts a cluster on this machine, to be tried out and broken; Ctrl-C ends it
    Demo(nodes::Options),
    /// Shows nodes and groups with their roles, lag, leases and bytes; fails when a node or a replica is missing
    Status(status::Options),
    /// Drains and restarts one node after the other, each when the cluster is whole
    Restart {
        /// The command of the shell that restarts a node; {host}, {port} and {node} in it are replaced
        #[arg(long)]
        with: String,
        /// Whom to ask
        #[command(flatten)]
        options: upkeep::Options,
    },
    /// Shows who belongs to a cluster
    Members(members::Options),
    /// Takes a member out of a cluster: others take over what it leads
    Remove {
        /// Its id, as `members` tells
        member: String,
        /// Whom to ask
        #[command(flatten)]
        options: members::Options,
    },
}

/// Does it. Answers what to print, and whether all is well.
///
/// # Errors
/// Why it cannot be done.
pub fn run(job: &Job) -> Result<(String, bool), String> {
    let text = match job {
        Job::Status(options) => return status::run(options),
        Job::Restart { with, options } => upkeep::restart(options, with),
        Job::Demo(options) => demo::run(options),
        Job::Members(options) => members::show(options),
        Job::Remove { member, options } => members::remove(options, member),
    };
    Ok((text?, true))
}
