//! Runs a [`Workload`] on a simulated cluster.
//!
//! Its clients have their own random numbers, so they change neither the fault plan nor the choices of the
//! register clients.
//!
//! A transaction takes a few milliseconds, and the planned faults seldom hit one while the cluster is still
//! available. So operations begin in bursts, and many bursts are interrupted by a brief fault of their own.

use std::fmt;
use std::ops::Range;

use pinion_io::Mono;
use pinion_shard_testkit::cluster::Report;

use super::connection::{Connection, Polled};
use super::patient::Patient;
use super::workload::{Call, Kind, Workload, is_io_error};
use super::{Counts, broken};

/// Enough that some are idle while others wait for an unavailable group.
const CLIENTS: usize = 24;
/// Operations begin in bursts of up to this many, so that they conflict.
const BURST_MAX: usize = 4;
/// One of this many replies is followed at once by another operation, which must see its effect.
const REPLIES_PER_SEQUEL: u8 = 4;
/// The longest pause between two bursts in microseconds: before the first planned fault, and after it.
const CALM_PAUSE_MICROS_MAX: u64 = 100_000;
const PAUSE_MICROS_MAX: u64 = 400_000;
/// From this many microseconds before a planned fault, no pause is longer than that.
const RUSH_MICROS: u64 = 5_000;
/// A burst is interrupted within this many steps of the simulation.
const INTERRUPTION_STEPS_MAX: u8 = 10;
/// A link that stalls for this many milliseconds lets the recovery of a round race with its origin.
const STALL_MS: Range<u64> = 600..1_000;

/// The workload that a cluster seed runs beside its registers and counters.
#[must_use]
pub fn workload_of(seed: u64) -> Option<Kind> {
    // The seed's other choices depend on its remainders modulo 3 and 8.
    let kind = match seed % 13 {
        1 => Kind::Queues,
        2 | 5 => Kind::Append,
        4 => Kind::Bank,
        7 => Kind::Reads,
        8 => Kind::Pipelines,
        _ => return None,
    };
    (!broken::needs_idle_groups(seed)).then_some(kind)
}

/// A call in flight. It shows its commands if it is never answered.
struct Sent(Call);

impl fmt::Debug for Sent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = String::from_utf8_lossy(&self.0.requests.bytes);
        text.lines()
            .filter(|line| !line.starts_with(['*', '$']))
            .try_for_each(|word| write!(f, "{word:.32} "))
    }
}

pub(super) struct Load {
    kind: Kind,
    workload: Workload,
    rng: fastrand::Rng,
    clients: Vec<Connection<Sent>>,
    last_burst: Mono,
    /// The pause after that burst, as a fraction of the longest pause.
    pause: f64,
    /// The steps until that burst is interrupted.
    interruption: Option<u8>,
    /// Whether an operation is to begin at once.
    has_sequel: bool,
    /// The node of the last operation that has begun.
    newest_node: Option<usize>,
}

impl Load {
    pub fn new(kind: Kind, seed: u64) -> Self {
        let (workload, rng) = (Workload::new(kind, seed), fastrand::Rng::with_seed(seed ^ 0x6c6f_6164));
        Self {
            kind,
            workload,
            rng,
            clients: Vec::new(),
            last_burst: Mono(0),
            pause: 0.0,
            interruption: None,
            has_sequel: false,
            newest_node: None,
        }
    }

    pub fn is_idle(&self) -> bool {
        self.clients.iter().all(Connection::is_idle)
    }

    /// Passes replies to the workload, and sends the calls that follow from them.
    pub fn receive(&mut self, patient: &mut Patient, report: &mut Report) -> Result<(), String> {
        for at in (0..self.clients.len()).rev() {
            match self.clients[at].poll(patient)? {
                Polled::Nothing => {}
                Polled::Closed => _ = self.clients.swap_remove(at),
                Polled::Answered(sent, replies) => {
                    if !patient.has_failed && replies.iter().any(is_io_error) {
                        return Err(format!("I/O error without a disk fault: {sent:?}got {replies:?}"));
                    }
                    let done = self.workload.done();
                    let next = self.workload.resume(sent.0.id, &replies, patient.cluster.now().0)?;
                    if self.workload.done() > done {
                        report.done += 1;
                        self.has_sequel |= self.rng.u8(..REPLIES_PER_SEQUEL) == 0;
                    }
                    next.into_iter().for_each(|call| self.send(patient, at, call, report));
                }
            }
        }
        Ok(())
    }

    /// Begins the operations and the interruption that are due.
    pub fn begin(&mut self, patient: &mut Patient, next_fault: Mono, report: &mut Report) {
        if std::mem::take(&mut self.has_sequel) {
            self.begin_operation(patient, report);
        }
        if self.interruption == Some(0) {
            self.interrupt(patient);
        }
        self.interruption = self.interruption.and_then(|steps| steps.checked_sub(1));
        let now = patient.cluster.now();
        let longest = match report.faults {
            _ if now.plus_micros(RUSH_MICROS) >= next_fault => RUSH_MICROS,
            0 => CALM_PAUSE_MICROS_MAX,
            _ => PAUSE_MICROS_MAX,
        };
        if now < self.last_burst.plus_micros((longest as f64 * self.pause) as u64) {
            return;
        }
        (self.last_burst, self.pause) = (now, self.rng.f64());
        for _ in 0..self.rng.usize(1..=BURST_MAX) {
            self.begin_operation(patient, report);
        }
        self.interruption = Some(self.rng.u8(..INTERRUPTION_STEPS_MAX));
    }

    fn begin_operation(&mut self, patient: &mut Patient, report: &mut Report) {
        if self.clients.len() < CLIENTS {
            let node = self.rng.usize(..patient.cluster.count());
            self.clients.extend(Connection::open(patient, node, &mut self.rng));
        }
        let idle: Vec<usize> = (0..self.clients.len()).filter(|&at| self.clients[at].is_idle()).collect();
        if let Some(at) = self.rng.choice(idle) {
            let call = self.workload.begin(patient.cluster.now().0);
            self.newest_node = Some(self.clients[at].line.node);
            self.send(patient, at, call, report);
        }
    }

    /// Moves leaderships, breaks the links of a node, disconnects a waiting client, stalls a link, or does nothing.
    fn interrupt(&mut self, patient: &mut Patient) {
        match self.rng.u8(..32) {
            0..12 => (0..2).for_each(|_| _ = patient.hand_over(self.rng.u16(..).into())),
            12..14 => patient.cluster.reset(self.rng.usize(..patient.cluster.count())),
            14 => {
                let busy = self.clients.iter().position(|client| !client.is_idle());
                busy.into_iter().for_each(|at| patient.cluster.vanish(self.clients.swap_remove(at).line));
            }
            15..21 if self.kind == Kind::Pipelines => {
                // The link carries requests of the newest pipeline, or else their replies.
                let Some(origin) = self.newest_node else { return };
                let count = patient.cluster.count();
                let other = (origin + self.rng.usize(1..count.max(2))) % count;
                let (from, to) = if self.rng.u8(..3) > 0 { (origin, other) } else { (other, origin) };
                patient.cluster.cut(from, to, self.rng.u64(STALL_MS));
            }
            _ => {}
        }
    }

    /// Begins the next read of the final state, unless a call is in flight. Returns whether all is read.
    pub fn audit(&mut self, patient: &mut Patient, report: &mut Report) -> bool {
        if !self.is_idle() {
            return false;
        }
        let Some(call) = self.workload.audit(patient.cluster.now().0) else { return true };
        let members: Vec<usize> = patient.cluster.belonging().collect();
        let node = members[self.rng.usize(..members.len())];
        let at = self.clients.iter().position(|client| client.line.node == node).or_else(|| {
            self.clients.push(Connection::open(patient, node, &mut self.rng)?);
            Some(self.clients.len() - 1)
        });
        at.into_iter().zip([call]).for_each(|(at, call)| self.send(patient, at, call, report));
        false
    }

    pub fn check(&self) -> Result<Counts, String> {
        self.workload.check()
    }

    fn send(&mut self, patient: &mut Patient, at: usize, call: Call, report: &mut Report) {
        report.operations += 1;
        let requests = call.requests.clone();
        self.clients[at].send(patient, &requests, Sent(call));
    }
}
