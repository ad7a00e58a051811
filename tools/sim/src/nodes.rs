//! Clusters of whole nodes: real cores, groups and connections between them, with faults drawn from a seed.
//!
//! Clients of all nodes write, read and count in keys that they share, while a plan happens to the nodes, which come back on another number
//! of cores now and then. Judged are: after every turn, what must hold among replicas; every command is answered or its connection ends,
//! within a bound; what was answered can be explained by one order of all operations on a key ([`linear`]); timestamps of SETs follow real time across keys; and when the faults are over, all nodes answer alike and have equal
//! rows.
//!
//! Half of the registers are written and read by transactions over a string and a hash. Half of the counters are hash fields.
//! Clients increment a counter either with one command or with WATCH, a read and a transaction.
//!
//! Five of 13 seeds also run one [workload](super::workload). In two of seven seeds, ranges are split,
//! merged and moved meanwhile, and in a fifth of those the election timeout changes. In one of five, replicas serve the reads of all clients, and half
//! of these clusters have a read replica.

use pinion_command::ReadMode;
use pinion_io::Mono;
use pinion_lsm::Timestamp;
use pinion_protocol::resp::reply::Value;
use pinion_server_testkit::{Cluster, ClusterClient, NodeOptions};
use pinion_shard_testkit::cluster::{Disturber, Plan, Report, Size, agree, are_silent, replication_factor};
use pinion_state::limits::{CLOCK_DRIFT_PERCENT_MAX, MEMBERS_MAX};
use pinion_state::placement::VoterSet;

use super::Counts;
use super::connection::{ANSWER_MS_MAX, Connection, Polled, parse};
use super::linear::{self, Act, Increment, Operation};
use super::load::{Load, workload_of};
use super::patient::Patient;
use super::reshape::{self, Reshaper, changes_ranges};
use super::session::{number_of, shared_key};
use super::timeouts::{TimeoutChanger, changes_election_timeout};
use super::watch::Watch;
use super::workload::Kind;
use crate::mirror::{self, Requests};

/// Keys of each kind.
const KEYS: usize = 4;
/// Clients at a time.
const CLIENTS: usize = 12;
/// When nothing is wrong any more, all nodes agree within this virtual time, in milliseconds.
const HEALED_MS: u64 = 30_000;
/// Then empty groups are retired within this time. One may keep a decision of a transaction for a minute,
/// and for another one if a secondary is retired while it is told the outcome.
const RETIRED_MS: u64 = 150_000;
/// Virtual time between two commands of all clients, in microseconds.
const ASK_MICROS_MAX: u64 = 20_000;
/// Beside a workload, that time is this many times as long, so that the seed costs about the same.
const THINNING: u64 = 4;
/// What happens within so many microseconds comes in one turn: a turn takes its time. Each seed has one of them, from idle cores to busy ones.
const TURN_MICROS: [u64; 3] = [100, 500, 2_000];
/// The wall clock of a node is so wrong at most when it starts first, in milliseconds.
const SKEW_MS_MAX: i64 = 2_000;

/// What a client waits for.
#[derive(Clone, Copy, Debug)]
enum Asked {
    /// The operation with this number on a register, and the highest timestamp of a SET that was answered before.
    Register(usize, usize, Timestamp),
    /// The increment with this number of a counter.
    Counter(usize, usize),
    /// WATCH and a read of a counter.
    Watched(usize),
    /// The transaction that sets a watched counter: the counter, the number of the increment, and the sum.
    Swap(usize, usize, i64),
    /// UNWATCH.
    Unwatched,
}

/// A command on a counter. Every other counter is a hash field.
fn on_counter(
    requests: Requests,
    key: usize,
    [on_string, on_hash]: [&str; 2],
    argument: Option<&str>,
) -> Requests {
    let name = counter_name(key);
    let words = if key % 2 == 1 { vec![on_hash, &name, "sum"] } else { vec![on_string, &name] };
    requests.and(&words.into_iter().chain(argument).map(str::as_bytes).collect::<Vec<_>>())
}

fn counter_name(key: usize) -> String {
    format!("counter:{key}")
}

fn read_counter(requests: Requests, key: usize) -> Requests {
    on_counter(requests, key, ["GET", "HGET"], None)
}

struct Run {
    patient: Patient,
    watch: Watch,
    turn_micros: u64,
    rng: fastrand::Rng,
    clients: Vec<Connection<Asked>>,
    load: Option<Load>,
    reshaper: Option<Reshaper>,
    registers: Vec<Vec<Operation>>,
    counters: Vec<Vec<Increment>>,
    next_value: u64,
    /// Some values have up to so many bytes: more than a flush of the log, and than a row that stands in its table.
    long_bytes: usize,
    next_ask: Mono,
    /// The highest timestamp of a SET that was answered.
    stamped: Timestamp,
    report: Report,
}

/// What a seed draws: three to seven nodes and eight groups or more. Large clusters take long, and are rare. Some begin as one node, and grow.
#[must_use]
pub fn draw(seed: u64) -> Plan {
    let (plan, mut rng) = (Plan::draw(seed), fastrand::Rng::with_seed(seed ^ 0x7369_7a65));
    let nodes = if rng.u8(..4) == 0 { rng.usize(4..=MEMBERS_MAX) } else { 3 };
    let nodes = if plan.size.nodes == 1 && !plan.steps.is_empty() { 1 } else { nodes };
    let groups = if rng.u8(..8) == 0 { rng.u32(9..=16) } else { 8 };
    Plan { size: Size { nodes, places: MEMBERS_MAX, groups, ..plan.size }, ..plan }
}

/// What a seed draws for a cluster of this size. Beyond seven, the nodes join while the first faults happen.
/// One node is a standalone server, which none can join.
pub(super) fn draw_sized(seed: u64, nodes: usize) -> Plan {
    let plan = draw(seed);
    let places = if nodes == 1 { 1 } else { MEMBERS_MAX.max(nodes + 2) };
    Plan { size: Size { nodes, places, ..plan.size }, ..plan }
}

/// Founds the cluster of a plan, on one to four cores a node. In every other one no two clocks are alike.
fn found(plan: &Plan, rng: &mut fastrand::Rng) -> Patient {
    let is_standalone = plan.size.places == 1;
    let cores_max = if is_standalone { 4 } else { [1, 2, 2, 4][rng.usize(..4)] };
    // Little is kept for who is behind, so that the log is read and there are snapshots; where it is enough there is neither.
    let laggard_bytes_max = if rng.u8(..3) == 0 { 4 << 10 } else { 64 << 20 };
    let options = |node: usize| {
        let mut options = NodeOptions::small(rng.u16(1..=cores_max), plan.size.groups, plan.seed);
        options.shard.spreads_leaderships = plan.size.spreads;
        options.replication_factor = replication_factor(plan.seed);
        options.is_order_strict = plan.seed % 17 >= 8;
        // Any deletion starts a full compaction soon.
        if plan.seed.is_multiple_of(3) {
            (options.shard.reclaim_ms, options.shard.reclaim_bytes_min) = (300, 1);
        }
        options.shard.laggard_bytes_max = laggard_bytes_max;
        if plan.seed % 5 == 3 {
            options.reads = ReadMode::Replica;
        }
        // The current keys differ, so every snapshot has to be rewritten.
        options.key_ring = super::key_ring(plan.seed, node as u64);
        options.shard.linger_ms = reshape::LINGER_MS;
        // About what the log takes, so that everything else waits for tokens.
        options.rows.disk_bytes_per_second = if plan.seed % 8 == 7 { 1 << 20 } else { 0 };
        if plan.seed % 2 == 1 {
            options.shard.wal = options.shard.wal.patient();
        }
        if plan.seed % 4 == 2 && plan.size.nodes > 3 {
            options.placement = vec![VoterSet(0b0111), VoterSet(0b1101)];
        }
        options
    };
    let mut founders = Vec::from_iter((0..plan.size.nodes.min(MEMBERS_MAX)).map(options));
    let mut cluster =
        if is_standalone { Cluster::standalone(founders.remove(0)) } else { Cluster::start(founders) };
    while cluster.count() < plan.size.nodes {
        cluster.join().expect("the size is within the limit");
    }
    let has_reader =
        plan.seed % 10 == 3 || (plan.seed.is_multiple_of(2) && workload_of(plan.seed) == Some(Kind::Reads));
    let reader = (has_reader && (3..MEMBERS_MAX).contains(&plan.size.nodes))
        .then(|| cluster.join_as_reader())
        .flatten();
    if rng.bool() {
        for node in 0..plan.size.nodes {
            cluster.set_clock(node, rng.i64(-SKEW_MS_MAX..=SKEW_MS_MAX));
            cluster.drift(node, rng.u64(100 - CLOCK_DRIFT_PERCENT_MAX..=100 + CLOCK_DRIFT_PERCENT_MAX));
        }
    }
    let places = if is_standalone { 1 } else { plan.size.places.max(MEMBERS_MAX) };
    let mut patient = Patient::new(cluster, places, cores_max, plan.seed);
    patient.reader = reader;
    patient
}

/// Runs a cluster.
///
/// # Errors
/// The first broken promise.
pub fn run(plan: &Plan) -> Result<Report, String> {
    run_with_coverage(plan).map(|(report, _)| report)
}

/// Runs a cluster, and also returns what its workload covered.
pub fn run_with_coverage(plan: &Plan) -> Result<(Report, Counts), String> {
    let mut rng = fastrand::Rng::with_seed(plan.seed ^ 0x6e6f_6465);
    let mut run = Run {
        patient: found(plan, &mut rng),
        watch: Watch::default(),
        turn_micros: TURN_MICROS[rng.usize(..TURN_MICROS.len())],
        rng,
        clients: Vec::new(),
        load: workload_of(plan.seed).map(|kind| Load::new(kind, plan.seed)),
        reshaper: changes_ranges(plan.seed).then(|| Reshaper::new(plan.seed)),
        registers: vec![Vec::new(); KEYS],
        counters: vec![Vec::new(); KEYS],
        next_value: 1,
        long_bytes: if plan.seed % 8 == 3 { 40_000 } else { 1 },
        next_ask: Mono(0),
        stamped: Timestamp::ZERO,
        report: Report::default(),
    };
    let mut disturber = Disturber::new(plan);
    let mut timeouts = changes_election_timeout(plan.seed).then(|| TimeoutChanger::new(plan.seed));
    while !disturber.is_over(run.patient.cluster.now()) {
        run.patient.end_due(run.patient.cluster.now());
        disturber.disturb(&mut run.patient, run.report.done, &mut run.report)?;
        let are_silent = are_silent(plan.seed, run.patient.cluster.now());
        run.receive()?;
        if !are_silent && run.report.operations < plan.operations_max {
            run.ask(run.patient.cluster.now());
            if let Some(load) = &mut run.load {
                load.begin(&mut run.patient, disturber.next_due(), &mut run.report);
            }
        }
        run.reshaper.iter_mut().for_each(|reshaper| reshaper.step(&mut run.patient));
        timeouts.iter_mut().for_each(|changer| changer.step(&mut run.patient.cluster));
        run.pass_moment()?;
    }
    run.heal()?;
    run.wait_for_retirements()?;
    let mut coverage = run.audit()?;
    run.judge()?;
    timeouts.iter().for_each(|changer| coverage.join(&changer.counts));
    if let Some(reshaper) = &mut run.reshaper {
        reshaper.observe(&run.patient.cluster);
        coverage.join(&reshaper.counts());
        run.report.hand_overs =
            ["splits", "merges", "moves_between_cores"].map(|kind| coverage.get(kind)).iter().sum();
    }
    run.report.damaged = run.patient.damaged;
    run.report.snapshots = run.patient.cluster.snapshots();
    run.report.read_back = run.watch.judge.read_back();
    run.report.hash = run.patient.cluster.event_hash();
    Ok((run.report.ended(), coverage))
}

impl Run {
    fn pass_moment(&mut self) -> Result<(), String> {
        self.patient
            .cluster
            .pass_moment(self.turn_micros, |cluster, node, core| self.watch.turned(cluster, node, core))
    }

    /// Handles the replies that clients have received.
    fn receive(&mut self) -> Result<(), String> {
        let now = self.patient.cluster.now();
        for at in (0..self.clients.len()).rev() {
            match self.clients[at].poll(&mut self.patient)? {
                Polled::Nothing => {}
                Polled::Closed => _ = self.clients.swap_remove(at),
                Polled::Answered(asked, replies) => match (asked, replies.as_slice()) {
                    (Asked::Watched(key), replies) => self.swap(at, key, replies, now)?,
                    // A watched counter has changed, so the transaction had no effect.
                    (Asked::Swap(key, number, _), [.., Value::Array(steps)]) if steps.is_empty() => {
                        self.counters[key][number].begun = u64::MAX;
                    }
                    _ => self.answered(asked, &mirror::outcome(&replies)?, now)?,
                },
            }
        }
        self.load.iter_mut().try_for_each(|load| load.receive(&mut self.patient, &mut self.report))
    }

    fn ask(&mut self, now: Mono) {
        if now < self.next_ask {
            return;
        }
        let thinning = if self.load.is_some() { THINNING } else { 1 };
        self.next_ask = now.plus_micros(thinning * self.rng.u64(..ASK_MICROS_MAX));
        let node = self.rng.usize(..self.patient.cluster.count());
        if self.clients.len() < CLIENTS {
            self.clients.extend(Connection::open(&mut self.patient, node, &mut self.rng));
        }
        let idle: Vec<usize> = (0..self.clients.len()).filter(|&at| self.clients[at].is_idle()).collect();
        let Some(&at) = idle.get(self.rng.usize(..idle.len().max(1))) else { return };
        let key = self.rng.usize(..KEYS);
        let (requests, asked) = match self.rng.u8(..9) {
            0..3 => {
                let value = self.next_value;
                self.next_value += 1;
                let requests = shared_key(key).write(Some(self.text_of(value).as_bytes()));
                (requests, self.begin(key, Act::Write(value), now))
            }
            3..6 => (shared_key(key).read(), self.begin(key, Act::Read(0), now)),
            6 => {
                let watch = Requests::of(&[b"WATCH", counter_name(key).as_bytes()]);
                (read_counter(watch, key), Asked::Watched(key))
            }
            _ => {
                let increment = on_counter(Requests::default(), key, ["INCRBY", "HINCRBY"], Some("1"));
                (increment, Asked::Counter(key, self.begin_increment(key, now)))
            }
        };
        self.report.operations += 1;
        self.clients[at].send(&mut self.patient, &requests, asked);
    }

    fn begin_increment(&mut self, key: usize, now: Mono) -> usize {
        self.counters[key].push(Increment { begun: now.0, ended: None });
        self.counters[key].len() - 1
    }

    /// Continues an optimistic increment after its WATCH and its read.
    ///
    /// The transaction is sent even if the WATCH has failed. The server must then refuse to commit it.
    fn swap(&mut self, at: usize, key: usize, replies: &[Value], now: Mono) -> Result<(), String> {
        let Some(read @ Value::Bulk(_)) = replies.last() else {
            self.clients[at].send(&mut self.patient, &Requests::of(&[b"UNWATCH"]), Asked::Unwatched);
            return replies.iter().try_for_each(|reply| self.answered(Asked::Unwatched, reply, now));
        };
        let sum = number_of(read)? as i64 + 1;
        let set = on_counter(Requests::of(&[b"MULTI"]), key, ["SET", "HSET"], Some(&sum.to_string()));
        let asked = Asked::Swap(key, self.begin_increment(key, now), sum);
        self.clients[at].send(&mut self.patient, &set.and(&[b"EXEC"]), asked);
        Ok(())
    }

    /// Its digits, behind zeros if it is long.
    fn text_of(&self, value: u64) -> String {
        let bytes = if value.is_multiple_of(8) { value as usize * 7_919 % self.long_bytes } else { 0 };
        format!("{value:0bytes$}")
    }

    fn begin(&mut self, key: usize, act: Act, now: Mono) -> Asked {
        self.registers[key].push(Operation { act, begun: now.0, ended: None });
        Asked::Register(key, self.registers[key].len() - 1, self.stamped)
    }

    fn answered(&mut self, asked: Asked, reply: &Value, now: Mono) -> Result<(), String> {
        let outcome = match reply {
            Value::Error(text) if text.starts_with("UNKNOWN") => return Ok(()),
            Value::Error(text) if text.starts_with("IOERR") && self.patient.has_failed => return Ok(()),
            // It was not done, and never will be.
            Value::Error(text) if text.starts_with("TRYAGAIN") || text.starts_with("NOSPACE") => None,
            Value::Error(text) => return Err(format!("{asked:?} was answered {text}")),
            value => Some(value),
        };
        self.report.done += u64::from(outcome.is_some() && !matches!(asked, Asked::Unwatched));
        match (asked, outcome) {
            (Asked::Unwatched, _) => {}
            (Asked::Register(key, number, after), outcome) => {
                let operation = &mut self.registers[key][number];
                match outcome {
                    Some(value) => {
                        operation.ended = Some(now.0);
                        match &mut operation.act {
                            Act::Read(read) => *read = number_of(value)?,
                            &mut Act::Write(written) => self.judge_stamp(written, after)?,
                        }
                    }
                    // As a read without an answer it counts for nothing.
                    None => operation.act = Act::Read(0),
                }
            }
            (Asked::Counter(key, number), Some(&Value::Int(sum)))
            | (Asked::Swap(key, number, sum), Some(_)) => {
                self.counters[key][number].ended = Some((now.0, sum));
            }
            (Asked::Counter(key, number) | Asked::Swap(key, number, _), None) => {
                self.counters[key][number].begun = u64::MAX;
            }
            (asked, other) => return Err(format!("{asked:?} was answered {other:?}")),
        }
        Ok(())
    }

    /// A SET is answered that was sent when one with the timestamp `after` had been.
    fn judge_stamp(&mut self, value: u64, after: Timestamp) -> Result<(), String> {
        let Some(stamp) = self.watch.judge.take_stamp(self.text_of(value).as_bytes()) else { return Ok(()) };
        if stamp <= after {
            return Err(format!("SET {value} got timestamp {stamp:?} after {after:?} was told"));
        }
        self.stamped = self.stamped.max(stamp);
        Ok(())
    }

    /// Ends every fault, and waits until all is answered and all nodes serve and agree.
    fn heal(&mut self) -> Result<(), String> {
        self.patient.heal();
        let end = self.patient.cluster.now().plus_millis(HEALED_MS);
        loop {
            self.receive()?;
            let answered =
                self.clients.iter().all(Connection::is_idle) && self.load.iter().all(Load::is_idle);
            let cluster = &self.patient.cluster;
            if answered && cluster.is_whole() && cluster.serves() && self.agree() && reshape::is_idle(cluster)
            {
                return Ok(());
            }
            if self.patient.cluster.now() > end {
                return Err(format!(
                    "no agreement after {HEALED_MS} ms without faults: answered {answered}, serves {}, {}, {}",
                    cluster.serves(),
                    reshape::describe(cluster),
                    self.patient.describe()
                ));
            }
            self.pass_moment()?;
        }
    }

    /// Waits until every node has just the groups that own slots, and the scheduler plans nothing more.
    fn wait_for_retirements(&mut self) -> Result<(), String> {
        let end = self.patient.cluster.now().plus_millis(RETIRED_MS);
        while !(self.patient.cluster.has_settled_ranges()
            && reshape::is_scheduler_at_rest(&self.patient.cluster))
        {
            if self.patient.cluster.now() > end {
                let (catalog, groups) = (reshape::describe(&self.patient.cluster), self.patient.describe());
                return Err(format!("the ranges are not at rest after {RETIRED_MS} ms: {catalog}, {groups}"));
            }
            self.pass_moment()?;
        }
        Ok(())
    }

    /// Reads the final state of the workload, and checks its history.
    fn audit(&mut self) -> Result<Counts, String> {
        let Some(mut load) = self.load.take() else { return Ok(Counts::default()) };
        let end = self.patient.cluster.now().plus_millis(HEALED_MS);
        while !load.audit(&mut self.patient, &mut self.report) {
            if self.patient.cluster.now() > end {
                return Err(format!("the final state cannot be read: {}", self.patient.describe()));
            }
            self.pass_moment()?;
            load.receive(&mut self.patient, &mut self.report)?;
        }
        load.check()
    }

    /// Whether all members run and have the same rows.
    fn agree(&self) -> bool {
        let members = || self.patient.cluster.belonging().map(|node| self.patient.cluster.node(node));
        members().all(|node| node.is_some())
            && agree(members().flatten().flat_map(|node| node.machines()).map(|core| core.owner()))
    }

    /// Reads every key at every node, and looks for an order that explains all.
    fn judge(&mut self) -> Result<(), String> {
        let mut sums = [const { Vec::new() }; KEYS];
        for node in self.patient.cluster.belonging().collect::<Vec<_>>() {
            self.patient.cluster.node(node).expect("all run").check();
            let line = self.patient.cluster.connect(node, 0);
            for (key, sums) in sums.iter_mut().enumerate() {
                let begun = self.patient.cluster.now().0;
                let value = number_of(&self.read(line, &shared_key(key).read())?)?;
                let ended = Some(self.patient.cluster.now().0);
                self.registers[key].push(Operation { act: Act::Read(value), begun, ended });
                sums.push(number_of(&self.read(line, &read_counter(Requests::default(), key))?)? as i64);
            }
        }
        for (key, sums) in sums.into_iter().enumerate() {
            linear::check_register(&self.registers[key]).map_err(|what| format!("shared:{key}: {what}"))?;
            #[cfg(feature = "porcupine")]
            assert!(linear::second_opinion(&self.registers[key]), "the checkers disagree about shared:{key}");
            let counted: Vec<Increment> =
                self.counters[key].iter().copied().filter(|increment| increment.begun < u64::MAX).collect();
            sums.into_iter()
                .try_for_each(|sum| linear::check_counter(&counted, sum))
                .map_err(|what| format!("counter:{key}: {what}"))?;
        }
        Ok(())
    }

    fn read(&mut self, line: ClusterClient, requests: &Requests) -> Result<Value, String> {
        let end = self.patient.cluster.now().plus_millis(HEALED_MS);
        loop {
            self.patient.cluster.send(line, &requests.bytes);
            let mut input = Vec::new();
            let answered = self.patient.cluster.run_until(ANSWER_MS_MAX, |cluster| {
                input.extend(cluster.take_received(line).unwrap_or_default());
                !matches!(parse(&input, requests.replies), Ok(None))
            });
            let reply =
                parse(&input, requests.replies)?.map(|(replies, _)| mirror::outcome(&replies)).transpose()?;
            match reply.filter(|_| answered && self.patient.cluster.now() < end) {
                Some(Value::Error(text)) if text.starts_with("TRYAGAIN") => {}
                // The read that finds damage is refused; then the group gets another leader.
                Some(Value::Error(text)) if text.starts_with("IOERR") && self.patient.harmed.is_some() => {}
                Some(value) => return Ok(value),
                None => {
                    return Err(format!(
                        "{} is not answered on {line:?} when all is well: {} {}, {}",
                        requests.bytes.escape_ascii(),
                        input.escape_ascii(),
                        reshape::describe(&self.patient.cluster),
                        self.patient.describe()
                    ));
                }
            }
        }
    }
}
