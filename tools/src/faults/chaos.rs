//! `pinionctl chaos`: runs a cluster of real processes under load, while [`super::injector`]
//! injects faults.
//!
//! Clients write, read and increment shared keys. At the end, the history of each key must be
//! linearizable ([`linear`]), and every node must return its last value. Further clients run the
//! queue, transaction and pipeline [`workloads`]. Ranges are split and merged throughout.
//!
//! Half of the shared keys are hash fields. The workloads use lists, sets, sorted sets and streams.
#![expect(clippy::disallowed_methods, reason = "breaks processes in real time")]

use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};
use std::{fmt, io};

use clap::Args;
use pinion_protocol::resp::reply::Value;
use pinion_simulator as sim;
use pinion_simulator::linear::{Act, Increment, Operation, check_counter, check_register};
use pinion_simulator::session::number_of;
use pinion_simulator::workload;
use pinion_testkit::disk::Image;

use super::injector::{Counts, Plan, Realm};
use super::network::{self, Network};
use super::power_cut::disk::{self, Disk};
use super::site::{REQUEST_TIMEOUT, START, Site};
use super::{reshape, workloads};
use crate::client::Client;
use crate::cluster::nodes;
use crate::process::Running;

/// Keys of each kind.
const KEYS: usize = 16;
/// A hash with a field this long is not stored inline.
const LONG_FIELD_BYTES: usize = 1_100;
/// Commands that a client sends at a time.
const PIPELINE: usize = 8;
/// Some clients ask another node when they were not answered for so long: what they asked may have been done.
const HASTE: Duration = Duration::from_millis(200);
/// A client asks the same node so many times at most.
const ROUNDS: usize = 1_000;
/// Who only reads one key does so as often as this.
const WATCH: Duration = Duration::from_millis(1);

/// How it is done.
#[derive(Clone, Debug, Args)]
pub struct Options {
    /// Duration of fault injection in seconds
    #[arg(long, default_value_t = 60)]
    pub seconds: u64,
    /// Kinds of faults to inject. The default is all that this machine allows
    #[arg(long, value_enum, value_delimiter = ',')]
    pub faults: Vec<Realm>,
    /// Number of clients
    #[arg(long, default_value_t = 16)]
    pub clients: usize,
    /// Random seed for the fault schedule
    #[arg(long, env = "PINION_SEED", default_value_t = 1)]
    pub seed: u64,
    /// The cluster; its directory should be empty
    #[command(flatten)]
    pub cluster: nodes::Options,
}

/// What came of it.
#[derive(Clone, Debug, Default)]
pub struct Report {
    operations: u64,
    refused: u64,
    unknown: u64,
    faults: Counts,
    jobs: u64,
    workloads: Vec<(workload::Kind, sim::Counts)>,
    longest: Duration,
    longest_of_a_key: Duration,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { operations, refused, unknown, faults, jobs, workloads, longest, longest_of_a_key } = self;
        write!(f, "{operations} operations were answered, {refused} refused, of {unknown} nobody knows; ")?;
        faults.iter().try_for_each(|(name, count)| write!(f, "{count} x {name}; "))?;
        write!(f, "{jobs} splits and merges; ")?;
        workloads.iter().try_for_each(|(kind, counts)| write!(f, "{kind:?}: {counts}; "))?;
        let (longest, of_a_key) = (longest.as_secs_f64(), longest_of_a_key.as_secs_f64());
        write!(
            f,
            "for {longest:.1} s at most nothing was answered, for {of_a_key:.1} s nothing about one key; no anomaly"
        )
    }
}

/// What clients share.
struct Shared<'a> {
    site: &'a Site,
    begun: Instant,
    next_value: AtomicU64,
    over: AtomicBool,
    refused: AtomicU64,
    registers: Vec<Mutex<Vec<Operation>>>,
    counters: Vec<Mutex<Vec<Increment>>>,
}

/// One command under way.
#[derive(Clone, Copy)]
enum Asked {
    Set(usize, u64),
    Get(usize),
    Count(usize),
}

/// Runs it.
///
/// # Errors
/// The first promise that was broken, or why the cluster cannot be started.
pub fn run(options: &Options) -> Result<Report, String> {
    let (site, realms) = prepare(options)?;
    let text = |error: io::Error| error.to_string();
    let nodes = 0..site.servers.len();
    let mut running: Vec<Running> =
        nodes.clone().map(|node| site.start(node, &[])).collect::<Result<_, _>>().map_err(text)?;
    nodes.zip(&mut running).try_for_each(|(node, running)| site.wait_for(node, running)).map_err(text)?;
    let plan = Plan::new(&site, &realms, running, options.seed);
    let breaking =
        || reshape::beside(&site, options.seed, || plan.carry_out(Duration::from_secs(options.seconds)));
    let all = || 0..site.servers.len();
    let work = || workloads::run(&site, all(), options.seed, breaking);
    let ((((_running, faults), jobs), workloads), report) =
        run_clients(Shared::new(&site), options.clients, options.seed, all(), work)?;
    Ok(Report { faults, jobs, workloads, ..report })
}

/// Does `work` while clients ask all nodes of a site, and judges what they were answered, and what the nodes `left` say in the end.
///
/// # Errors
/// The first promise that was broken, or that of `work`.
pub fn under_load<T>(
    site: &Site,
    clients: usize,
    seed: u64,
    left: Range<usize>,
    work: impl FnOnce() -> Result<T, String>,
) -> Result<(T, Report), String> {
    run_clients(Shared::new(site), clients, seed, left, work)
}

fn run_clients<T>(
    shared: Shared<'_>,
    clients: usize,
    seed: u64,
    left: Range<usize>,
    work: impl FnOnce() -> Result<T, String>,
) -> Result<(T, Report), String> {
    let done = std::thread::scope(|scope| {
        let shared = &shared;
        let clients: Vec<_> = (0..clients as u64)
            .map(|number| scope.spawn(move || shared.ask_on(seed ^ number << 32)))
            .collect();
        // Clients that are not told would go on for ever.
        let done = catch_unwind(AssertUnwindSafe(work));
        shared.over.store(true, Ordering::Relaxed);
        let asked = clients
            .into_iter()
            .map(|client| client.join().unwrap_or_else(|_| Err("a client panicked".into())));
        // What a client saw says more than what came of it.
        asked.collect::<Result<Vec<()>, String>>().and(done.unwrap_or_else(|panic| resume_unwind(panic)))
    })?;
    Ok((done, shared.judge(left)?))
}

/// Makes ready where the nodes run; answers with what can be broken there.
fn prepare(options: &Options) -> Result<(Site, Vec<Realm>), String> {
    let is_wanted = |realm| options.faults.is_empty() || options.faults.contains(&realm);
    let count = usize::from(options.cluster.nodes);
    let make_network = || Network::make(count, options.seed);
    let network = make(options, Realm::Network, network::DEVICE, make_network)?;
    let disk = make(options, Realm::Disks, disk::DEVICE, || Disk::serve(Image::default()))?;
    let possible = [
        (Realm::Processes, is_wanted(Realm::Processes)),
        (Realm::Network, network.is_some()),
        (Realm::Disks, disk.is_some()),
    ];
    let realms = possible.into_iter().filter_map(|(realm, is_possible)| is_possible.then_some(realm));
    let mut site = Site::new(&options.cluster, network)?;
    if let Some(disk) = disk {
        site.put_on(options.seed as usize % count, disk);
    }
    Ok((site, realms.collect()))
}

/// Makes what faults of a realm take, if they are wanted: where it cannot be made they are left out, unless they were asked for by name.
fn make<T>(
    options: &Options,
    realm: Realm,
    device: &str,
    make: impl FnOnce() -> io::Result<T>,
) -> Result<Option<T>, String> {
    if !options.faults.is_empty() && !options.faults.contains(&realm) {
        return Ok(None);
    }
    match make() {
        Ok(made) => Ok(Some(made)),
        Err(error) if options.faults.is_empty() => {
            println!("NOT RUN: faults of {realm:?}, which take root and {device}: {error}");
            Ok(None)
        }
        Err(error) => Err(format!("faults of {realm:?} take root and {device}: {error}")),
    }
}

impl<'a> Shared<'a> {
    fn new(site: &'a Site) -> Self {
        Self {
            site,
            begun: Instant::now(),
            next_value: AtomicU64::new(1),
            over: AtomicBool::new(false),
            refused: AtomicU64::new(0),
            registers: (0..KEYS).map(|_| Mutex::default()).collect(),
            counters: (0..KEYS).map(|_| Mutex::default()).collect(),
        }
    }

    fn now(&self) -> u64 {
        u64::try_from(self.begun.elapsed().as_nanos()).expect("centuries")
    }

    /// One client, which asks a node for a while, or until that fails it, and then another.
    ///
    /// A leader that is cut off and does not know it is found out only if its keys are written elsewhere and read from it at once. So some
    /// clients soon give up what was on its way to it, and some read one key alone, so that nothing which other nodes owe holds them up.
    fn ask_on(&self, seed: u64) -> Result<(), String> {
        let mut rng = fastrand::Rng::with_seed(seed);
        while !self.over.load(Ordering::Relaxed) {
            let timeout = if rng.bool() { REQUEST_TIMEOUT } else { HASTE };
            let Ok(mut client) = self.site.connect(rng.usize(..self.site.servers.len()), timeout) else {
                std::thread::sleep(Duration::from_millis(50));
                continue;
            };
            let watched = rng.bool().then(|| rng.usize(..KEYS));
            for _ in 0..rng.usize(1..ROUNDS) {
                let is_open = match watched {
                    Some(key) => {
                        std::thread::sleep(WATCH);
                        self.ask(&mut client, &[Asked::Get(key)])?
                    }
                    None => self.ask(&mut client, &self.draw(&mut rng))?,
                };
                if !is_open || self.over.load(Ordering::Relaxed) {
                    break;
                }
            }
        }
        Ok(())
    }

    /// A few commands.
    fn draw(&self, rng: &mut fastrand::Rng) -> Vec<Asked> {
        let command = |rng: &mut fastrand::Rng| match (rng.usize(..KEYS), rng.u8(..4)) {
            (key, 0) => Asked::Set(key, self.next_value.fetch_add(1, Ordering::Relaxed)),
            (key, 1 | 2) => Asked::Get(key),
            (key, _) => Asked::Count(key),
        };
        (0..rng.usize(1..=PIPELINE)).map(|_| command(rng)).collect()
    }

    /// A string command on a register or counter, or its counterpart for a field of a small or a large hash.
    fn command(&self, name: &str, kind: &str, key: usize) -> String {
        match key % 4 {
            1 => format!("H{name} small:{key} {kind}"),
            3 => format!("H{name} large:{key} {kind:-<LONG_FIELD_BYTES$}"),
            _ => format!("{name} {kind}:{key}"),
        }
    }

    /// Sends commands and takes their answers. Answers whether the connection is of use still.
    fn ask(&self, client: &mut Client, asked: &[Asked]) -> Result<bool, String> {
        let begun = self.now();
        for act in asked {
            client.push(&words(&match *act {
                Asked::Set(key, value) => format!("{} {value}", self.command("SET", "shared", key)),
                Asked::Get(key) => self.command("GET", "shared", key),
                Asked::Count(key) => format!("{} 1", self.command("INCRBY", "counter", key)),
            }));
        }
        let mut is_open = client.flush().is_ok();
        for &act in asked {
            let reply = if is_open { client.reply().ok() } else { None };
            is_open = reply.is_some();
            self.note(act, reply, begun)?;
        }
        Ok(is_open)
    }

    /// Notes what came of a command; `None`: nobody knows.
    fn note(&self, asked: Asked, reply: Option<Value>, begun: u64) -> Result<(), String> {
        let now = self.now();
        let reply = match reply {
            Some(Value::Error(text)) if text.starts_with("UNKNOWN") => None,
            // It was not done, and never will be.
            Some(Value::Error(text)) if text.starts_with("TRYAGAIN") || text.starts_with("NOSPACE") => {
                self.refused.fetch_add(1, Ordering::Relaxed);
                return Ok(());
            }
            Some(Value::Error(text)) => return Err(format!("a client was answered {text}")),
            reply => reply,
        };
        let ended = reply.as_ref().map(|_| now);
        let register = |key: usize, act| {
            self.registers[key].lock().expect("no client panics").push(Operation { act, begun, ended });
        };
        match (asked, reply) {
            (Asked::Set(key, value), _) => register(key, Act::Write(value)),
            (Asked::Get(key), Some(value)) => register(key, Act::Read(number_of(&value)?)),
            (Asked::Get(_), None) => {}
            (Asked::Count(key), reply) => {
                let sum = match reply {
                    Some(Value::Int(sum)) => Some((now, sum)),
                    None => None,
                    Some(other) => return Err(format!("an increment was answered {other:?}")),
                };
                self.counters[key].lock().expect("no client panics").push(Increment { begun, ended: sum });
            }
        }
        Ok(())
    }

    /// Reads every key at each of these nodes, and looks for an order that explains all.
    fn judge(self, nodes: Range<usize>) -> Result<Report, String> {
        let mut report = Report::default();
        let mut sums = [const { Vec::new() }; KEYS];
        for node in nodes {
            for (key, sums) in sums.iter_mut().enumerate() {
                let begun = self.now();
                let value = number_of(&read(self.site, node, &self.command("GET", "shared", key))?)?;
                let ended = Some(self.now());
                let operation = Operation { act: Act::Read(value), begun, ended };
                self.registers[key].lock().expect("no client panics").push(operation);
                sums.push(
                    number_of(&read(self.site, node, &self.command("GET", "counter", key))?)?.cast_signed(),
                );
            }
        }
        let registers =
            self.registers.into_iter().map(|register| register.into_inner().expect("no client panics"));
        let counters =
            self.counters.into_iter().map(|counter| counter.into_inner().expect("no client panics"));
        let mut all_answers = Vec::new();
        for (key, ((register, counter), sums)) in registers.zip(counters).zip(sums).enumerate() {
            check_register(&register).map_err(|what| format!("shared:{key}: {what}"))?;
            sums.into_iter()
                .try_for_each(|sum| check_counter(&counter, sum))
                .map_err(|what| format!("counter:{key}: {what}"))?;
            let answers = register.iter().filter_map(|operation| operation.ended);
            let sums = counter.iter().filter_map(|increment| increment.ended.map(|(at, _)| at));
            let mut answers: Vec<u64> = answers.chain(sums).collect();
            report.longest_of_a_key = longest_pause(&mut answers).max(report.longest_of_a_key);
            report.operations += answers.len() as u64;
            report.unknown += (register.len() + counter.len() - answers.len()) as u64;
            all_answers.append(&mut answers);
        }
        report.refused = self.refused.into_inner();
        report.longest = longest_pause(&mut all_answers);
        Ok(report)
    }
}

fn words(command: &str) -> Vec<&[u8]> {
    command.split(' ').map(str::as_bytes).collect()
}

/// The longest time between two answers, given when each came in nanoseconds.
fn longest_pause(answers: &mut [u64]) -> Duration {
    answers.sort_unstable();
    Duration::from_nanos(answers.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or(0))
}

/// Reads a key when nothing is broken any more.
fn read(site: &Site, node: usize, command: &str) -> Result<Value, String> {
    let end = Instant::now() + START;
    while Instant::now() < end {
        match site.connect(node, REQUEST_TIMEOUT).and_then(|mut client| client.call(&words(command))) {
            Ok(value @ Value::Bulk(_)) => return Ok(value),
            _ => std::thread::sleep(Duration::from_millis(50)),
        }
    }
    Err(format!("{command:.30} still fails after the last fault"))
}
