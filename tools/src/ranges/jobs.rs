//! `pinionctl job`, and how a command starts a job and follows it to its end.
#![expect(clippy::disallowed_methods, reason = "waits for real servers")]

use std::fmt::Write as _;
use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use pinion_bench::text::say;
use pinion_state::catalog::{Catalog, Job, Phase, Request};

use super::slots_text;
use crate::cluster::catalog::{self, WAIT_SECONDS};
use crate::cluster::survey::{Contact, within};

/// The pause between two looks at a running job.
const POLL: Duration = Duration::from_millis(50);

/// What is done with jobs.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// List the running jobs and those that ended recently
    List(Listing),
    /// End a job without changing any range, unless its slots are handed over already
    Abandon {
        /// The job, as shown by `pinionctl job list`
        id: u64,
        /// The node to ask
        #[command(flatten)]
        waiting: Waiting,
    },
}

/// The node to ask for a list.
#[derive(Clone, Debug, Args)]
pub struct Listing {
    /// The node to ask
    #[command(flatten)]
    pub contact: Contact,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
}

/// The node to ask, and how long to wait for a job.
#[derive(Clone, Debug, Args)]
pub struct Waiting {
    /// The node to ask
    #[command(flatten)]
    pub contact: Contact,
    /// Stop waiting after this many seconds, and fail. The job goes on
    #[arg(long)]
    pub seconds: Option<u64>,
}

/// Runs the command. Returns the text to print.
///
/// # Errors
/// Why it failed.
pub fn run(command: &Command) -> Result<String, String> {
    match command {
        Command::List(Listing { contact, json: true }) => {
            Ok(format!("{:#}", serde_json::json!(catalog::read(contact)?.jobs)))
        }
        Command::List(Listing { contact, .. }) => Ok(table(&catalog::read(contact)?)),
        Command::Abandon { id, waiting } => {
            let is_noted = |job: &&Job| job.abandon.is_some() && job.phase != Phase::Done;
            let find = |catalog: &Catalog| catalog.jobs.get(id).filter(is_noted).map(|_| *id);
            waiting.submit(&Request::Abandon { job: *id }, find)?;
            match waiting.follow(*id)?.phase {
                Phase::Abandoned => Ok(format!("job {id} was abandoned")),
                _ => Err(format!("job {id} completed before it could be abandoned")),
            }
        }
    }
}

impl Waiting {
    /// Starts a job, and waits until it is done.
    pub(super) fn complete(&self, request: &Request) -> Result<String, String> {
        let first = catalog::read(&self.contact)?.next_job;
        let find = |catalog: &Catalog| {
            catalog.jobs.range(first..).find(|(_, job)| job.request == *request).map(|(id, _)| *id)
        };
        let id = self.submit(request, find)?;
        outcome(id, &self.follow(id)?)
    }

    /// Repeats a request until `find` sees its job.
    fn submit(&self, request: &Request, find: impl Fn(&Catalog) -> Option<u64>) -> Result<u64, String> {
        catalog::submit(
            &self.contact,
            self.seconds.unwrap_or(WAIT_SECONDS).clamp(1, WAIT_SECONDS),
            request,
            find,
        )
    }

    /// Prints each phase of a job, and returns the job when it has ended.
    fn follow(&self, id: u64) -> Result<Job, String> {
        let (begun, mut shown) = (Instant::now(), None);
        let goes_on = |why: String| format!("{why}. Job {id} goes on: `pinionctl job list` shows it");
        loop {
            // A node that has restarted may know an older catalog for a moment.
            let is_known = |catalog: &Catalog| id < catalog.next_job;
            let read =
                || Some(catalog::read(&self.contact)?).filter(is_known).ok_or("the node lags".to_owned());
            let job = within(WAIT_SECONDS, read).map_err(goes_on)?.jobs.remove(&id);
            let job =
                job.ok_or_else(|| format!("job {id} has ended: `pinionctl range list` shows the result"))?;
            if shown.is_none() {
                say(format_args!("job {id}: {}", describe(&job)));
            }
            if !job.is_running() {
                return Ok(job);
            }
            if shown.replace(job.phase) != Some(job.phase) {
                let (name, meaning) = phase_text(job.phase);
                say(format_args!("{:>7.1} s  {name}: {meaning}", begun.elapsed().as_secs_f64()));
            }
            if let Some(seconds) = self.seconds.filter(|seconds| begun.elapsed().as_secs() >= *seconds) {
                return Err(goes_on(format!("stopped waiting after {seconds} s")));
            }
            std::thread::sleep(POLL);
        }
    }
}

fn outcome(id: u64, job: &Job) -> Result<String, String> {
    match job.phase {
        Phase::Done => {
            Ok(format!("job {id} is done after {} ms", job.changed_ms.saturating_sub(job.started_ms)))
        }
        _ => Err(format!("job {id} was abandoned: {}", job.abandon.as_deref().unwrap_or(REFUSED))),
    }
}

/// The reason of a job that was abandoned without a request for that.
const REFUSED: &str = "the receiving group refused the slots";

/// The name of a phase, and what happens in it.
const fn phase_text(phase: Phase) -> (&'static str, &'static str) {
    match phase {
        Phase::Planned => ("planned", "choosing the nodes"),
        Phase::Placing => ("placing", "creating or moving replicas"),
        Phase::Handing => ("handing", "handing the slots over"),
        Phase::Releasing => ("releasing", "the old group drops the slots"),
        Phase::Reverting => ("reverting", "undoing the job"),
        Phase::Done => ("done", "complete"),
        Phase::Abandoned => ("abandoned", "no range has changed"),
    }
}

pub(super) fn nodes_text(nodes: &[u64]) -> String {
    nodes.iter().map(|id| format!("{id:012x}")).collect::<Vec<_>>().join(",")
}

fn describe(job: &Job) -> String {
    let source = job.source;
    let what = match &job.request {
        Request::Split { slot } => format!("split at slot {slot}"),
        Request::Merge { slot, .. } => format!("merge at slot {slot}"),
        Request::Place { voters, .. } => format!("move group {source} to {}", nodes_text(&voters.nodes)),
        Request::MoveToCore { node, core, .. } => format!("move to core {core} of {node:012x}"),
        other => serde_json::json!(other).to_string(),
    };
    match &job.hand_over {
        Some(over) => {
            format!("{what}, slots {} from group {source} to {}", slots_text(&over.slots), over.target)
        }
        None => what,
    }
}

fn table(catalog: &Catalog) -> String {
    if catalog.jobs.is_empty() {
        return "no jobs".to_owned();
    }
    let mut text = "  job  phase      change (reason)\n".to_owned();
    for (id, job) in &catalog.jobs {
        let _ = write!(text, "{id:>5}  {:<9}  {} ({})", phase_text(job.phase).0, describe(job), job.reason);
        if let Some(why) = job.abandon.as_ref().filter(|_| job.phase != Phase::Done) {
            let _ = write!(text, "; given up: {why}");
        }
        text.push('\n');
    }
    text
}
