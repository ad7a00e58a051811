//! `pinionctl cluster demo-scaling`: a cluster on this machine grows, loses a node and shrinks, under load.
//!
//! The tool only starts and kills processes, and deletes keys. The scheduler makes every change of ranges.
#![expect(clippy::disallowed_methods, reason = "starts processes and watches them in real time")]

mod load;
mod timeline;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Args;
use load::Load;
use pinion_bench::text::say;
use pinion_shard::scheduler::{Health, Outlook};
use pinion_state::limits::REPLICATION_FACTOR;
use timeline::{Timeline, spread};

use super::scheduler::{self, SettingsOptions};
use super::survey::{Contact, Survey};
use super::{nodes, upkeep};
use crate::faults::site::Site;
use crate::faults::workloads;
use crate::login::Login;
use crate::process::Running;

const NODES: u16 = 5;
/// The defaults suit ranges of a gibibyte and failures of minutes. These suit a run of two minutes.
const SETTINGS: [(&str, &str); 7] = [
    ("split-bytes", "4MiB"),
    ("split-load", "4000"),
    ("ranges-min", "1"),
    ("cooldown", "3s"),
    ("report-interval", "500ms"),
    ("dead-after", "5s"),
    ("free-bytes-min", "64MiB"),
];
/// A node counts as balanced if its bytes and requests differ from the mean by no more than this.
const SPREAD_MAX: f64 = 0.25;
/// The pause between two looks at the cluster.
const LOOK: Duration = Duration::from_millis(500);
/// A step has ended when its goal has held for so many looks in a row.
const STEADY_LOOKS: u32 = 10;
/// The longest time for a step.
const STEP_MAX: Duration = Duration::from_secs(180);

/// The flags of the demonstration.
#[derive(Clone, Debug, Args)]
pub struct Options {
    /// Client port of the first node. The other nodes use the following ports. Peer ports start 100 higher
    #[arg(long, default_value_t = 7000, value_parser = clap::value_parser!(u16).range(1..=65_000))]
    pub port: u16,
    /// New directory for the data and logs of the nodes
    #[arg(long, default_value = "./pinion-scaling")]
    pub dir: PathBuf,
    /// Requests per second
    #[arg(long, default_value_t = 8_000, value_parser = clap::value_parser!(u32).range(100..))]
    pub rate: u32,
    /// Draw the ranges, bytes and requests over time into this SVG file
    #[arg(long, value_name = "FILE")]
    pub svg: Option<PathBuf>,
}

struct Demo<'a> {
    site: &'a Site,
    contact: Contact,
    running: Vec<Running>,
    timeline: Timeline,
}

/// Runs the demonstration. Returns its summary.
///
/// # Errors
/// If a client gets an error or a wrong reply, or a step does not reach its goal.
pub fn run(options: &Options) -> Result<String, String> {
    if options.dir.read_dir().is_ok_and(|mut entries| entries.next().is_some()) {
        return Err(format!(
            "{} is not empty: remove it, or choose another with --dir",
            options.dir.display()
        ));
    }
    let site = site_of(options)?;
    let contact = Contact { address: format!("127.0.0.1:{}", options.port), login: Login::default() };
    let mut demo = Demo { site: &site, contact, running: Vec::new(), timeline: Timeline::new() };
    demo.start(0)?;
    demo.configure()?;
    // No client uses the last node, which is killed.
    let live = usize::from(NODES) - 1;
    let steps = || Load::run(&site, live, options.rate, |load| demo.take_steps(load));
    let outcome = workloads::run(&site, 0..live, 1, steps);
    if let Some(path) = &options.svg {
        std::fs::write(path, demo.timeline.draw()?)
            .map_err(|error| format!("{}: {error}", path.display()))?;
    }
    let (requests, counts) = outcome?;
    let [calls, done] =
        ["calls", "done"].map(|name| counts.iter().map(|(_, counts)| counts.get(name)).sum::<u64>());
    if done < calls {
        return Err(format!("{} of {calls} transactions and queue operations failed", calls - done));
    }
    Ok(format!(
        "{requests} reads and writes, and {done} transactions and queue operations: no error, and no anomaly"
    ))
}

/// Node 1 founds the cluster alone. The others join it.
fn site_of(options: &Options) -> Result<Site, String> {
    let (port, dir) = (options.port, options.dir.clone());
    let cluster = nodes::Options { nodes: NODES, port, dir, memory: "256MiB".to_owned(), server: None };
    let mut site = Site::new(&cluster, None)?;
    for (place, (server, ..)) in (0..).zip(&mut site.servers) {
        let [first, own] =
            [0, place].map(|place| cluster.on_loopback(place)).map(|at: SocketAddr| at.to_string());
        let role: &[&str] =
            if place == 0 { &["--groups", "1", "--nodes", &first] } else { &["--join", &first] };
        let flags = [&["--node", &own, "--memory", &cluster.memory], role].concat();
        server.arguments = flags.into_iter().map(str::to_owned).collect();
    }
    Ok(site)
}

/// Whether each range has its full number of voters on nodes that answer.
fn is_replicated(survey: &Survey) -> bool {
    let has_voters = |group| {
        survey.replicas(group).filter(|(_, replica)| replica.votes).count() >= REPLICATION_FACTOR.into()
    };
    survey.groups().into_iter().all(has_voters)
}

fn is_balanced(outlook: &Outlook, nodes: usize) -> bool {
    let live = outlook.nodes.iter().filter(|node| node.health == Health::Live).count();
    live == nodes && spread(outlook).iter().all(|spread| *spread <= SPREAD_MAX)
}

impl Demo<'_> {
    fn start(&mut self, node: usize) -> Result<(), String> {
        let explain = |error| format!("node {}: {error}", node + 1);
        let mut running = self.site.start(node, &[]).map_err(explain)?;
        self.site.wait_for(node, &mut running).map_err(explain)?;
        self.running.push(running);
        Ok(())
    }

    fn configure(&self) -> Result<(), String> {
        SETTINGS.into_iter().try_for_each(|(name, value)| {
            let options = upkeep::Options { contact: self.contact.clone(), seconds: STEP_MAX.as_secs() };
            let (name, value) = (Some(name.to_owned()), Some(value.to_owned()));
            scheduler::settings(&SettingsOptions { name, value, options }).map(drop)
        })
    }

    fn take_steps(&mut self, load: &Load) -> Result<(), String> {
        let all = usize::from(NODES);
        self.timeline.begin("one node with one range takes a skewed load");
        self.watch(load, |outlook, _| outlook.ranges > 1 && load.is_filled() && outlook.later.is_empty())?;

        self.timeline.begin("four nodes join");
        for node in 1..all {
            self.start(node)?;
            self.timeline.look(&self.contact);
        }
        self.watch(load, |outlook, survey| is_balanced(outlook, all) && is_replicated(survey))?;

        self.timeline.begin("node 5 is killed for good");
        self.running.pop().map_or(Ok(()), Running::kill).map_err(|error| format!("node 5: {error}"))?;
        let ranges =
            self.watch(load, |outlook, survey| is_balanced(outlook, all - 1) && is_replicated(survey))?;

        self.timeline.begin("the data is deleted");
        load.delete();
        self.watch(load, |outlook, _| outlook.ranges <= ranges / 2 && outlook.later.is_empty()).map(drop)
    }

    /// Waits until the scheduler has reached a goal, and plans nothing more. Returns the number of ranges.
    fn watch(
        &mut self,
        load: &Load,
        is_reached: impl Fn(&Outlook, &Survey) -> bool,
    ) -> Result<usize, String> {
        let (begun, mut steady) = (Instant::now(), 0);
        loop {
            std::thread::sleep(LOOK);
            load.check()?;
            let seen = self.timeline.look(&self.contact);
            let seen =
                seen.filter(|(outlook, survey)| outlook.next.is_empty() && is_reached(outlook, survey));
            steady = if seen.is_some() { steady + 1 } else { 0 };
            match seen {
                Some((outlook, _)) if steady >= STEADY_LOOKS => {
                    say(format_args!("{}", self.timeline.summary(&outlook)));
                    return Ok(outlook.ranges);
                }
                _ if begun.elapsed() > STEP_MAX => {
                    return Err(format!(
                        "the step did not end in {STEP_MAX:?}: see the logs of the nodes, or lower --rate"
                    ));
                }
                _ => {}
            }
        }
    }
}
