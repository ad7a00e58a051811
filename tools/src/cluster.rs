//! Clusters: several servers that replicate their groups.

pub(crate) mod catalog;
pub mod demo;
pub mod members;
pub mod nodes;
pub mod scaling;
pub mod scheduler;
pub mod status;
pub mod survey;
pub mod upkeep;

use std::sync::atomic::{AtomicBool, Ordering};

use clap::Subcommand;

/// Runs `work`, and then sets the flag that stops the threads beside it, even if `work` panics.
pub(crate) fn stop_after<T>(is_over: &AtomicBool, work: impl FnOnce() -> T) -> T {
    let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(work));
    is_over.store(true, Ordering::Relaxed);
    result.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// What is done with a cluster.
#[derive(Debug, Subcommand)]
pub enum Job {
    /// Start a local cluster to try out. Ctrl-C stops it
    Demo(nodes::Options),
    /// Watch a local cluster split, grow, repair and merge its ranges under load
    DemoScaling(scaling::Options),
    /// Show nodes and groups with roles, lag, leases and sizes. Fails if a node or replica is missing
    Status(status::Options),
    /// Drain and restart one node at a time, waiting for a healthy cluster in between
    Restart {
        /// Shell command that restarts a node. {host}, {port} and {node} in it are replaced
        #[arg(long)]
        with: String,
        /// Whom to ask
        #[command(flatten)]
        options: upkeep::Options,
    },
    /// Show what the scheduler is doing and will do, and why
    Plan(scheduler::PlanOptions),
    /// Show or change the cluster-wide settings: the scheduler's, and the replication factor
    Settings(scheduler::SettingsOptions),
    /// Move all replicas off a node and wait for that, so that it can be removed
    Decommission(scheduler::DecommissionOptions),
    /// List the members of a cluster
    Members(members::Options),
    /// Remove a member. Its replicas and leaderships move to other nodes
    Remove {
        /// The member's id, as shown by `pinionctl cluster members`
        member: String,
        /// Remove a stopped member even if it may have the only copies of S3 objects
        #[arg(long)]
        lose_objects: bool,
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
        Job::Plan(options) => scheduler::plan(options),
        Job::Settings(options) => scheduler::settings(options),
        Job::Decommission(options) => scheduler::decommission(options),
        Job::Demo(options) => demo::run(options),
        Job::DemoScaling(options) => scaling::run(options),
        Job::Members(options) => members::show(options),
        Job::Remove { member, lose_objects, options } => members::confirm_removal(options, member)
            .and_then(|()| members::remove(options, member, *lose_objects)),
    };
    Ok((text?, true))
}
