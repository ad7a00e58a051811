//! Runs a [`Workload`] on a simulated cluster.
//!
//! Its clients have their own random numbers, so they change neither the fault plan nor the choices of the
//! register clients.

use std::fmt;

use pinion_shard::cluster::Report;
use pinion_wal::Mono;

use super::connection::{Connection, Polled};
use super::patient::Patient;
use super::workload::{Call, Kind, Workload, is_io_error};
use super::{Counts, broken};

/// Enough that some are idle while others wait for an unavailable group.
const CLIENTS: usize = 24;
/// Operations begin in bursts of up to this many, so that they conflict.
const BURST_MAX: usize = 4;
/// The longest time between two bursts, in microseconds.
const PAUSE_MICROS_MAX: u64 = 100_000;
/// From this many milliseconds before a fault, the pauses are short. The fault then interrupts operations.
const RUSH_MS: u64 = 10;
const RUSH_PAUSE_MICROS_MAX: u64 = 5_000;
/// After one of this many bursts, a client disconnects without waiting for its reply.
const BURSTS_PER_DISCONNECT: u32 = 40;

/// The workload that a cluster seed runs beside its registers and counters.
#[must_use]
pub fn workload_of(seed: u64) -> Option<Kind> {
    // The seed's other choices depend on its remainders modulo 3 and 8.
    let kinds = [None, Some(Kind::Queues), Some(Kind::Append), Some(Kind::Bank), Some(Kind::Append)];
    kinds[(seed % 5) as usize].filter(|_| !broken::needs_idle_groups(seed))
}

/// A call in flight. It shows its commands if it is never answered.
struct Sent(Call);

impl fmt::Debug for Sent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = String::from_utf8_lossy(&self.0.requests.bytes);
        text.lines()
            .filter(|line| !line.starts_with(['*', '$']))
            .try_for_each(|word| write!(f, "{word:.24} "))
    }
}

pub(super) struct Load {
    workload: Workload,
    rng: fastrand::Rng,
    clients: Vec<Connection<Sent>>,
    last_burst: Mono,
    /// The pause after that burst, as a fraction of the longest pause.
    pause: f64,
}

impl Load {
    pub fn new(kind: Kind, seed: u64) -> Self {
        let (workload, rng) = (Workload::new(kind, seed), fastrand::Rng::with_seed(seed ^ 0x6c6f_6164));
        Self { workload, rng, clients: Vec::new(), last_burst: Mono(0), pause: 0.0 }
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
                    report.done += self.workload.done() - done;
                    next.into_iter().for_each(|call| self.send(patient, at, call, report));
                }
            }
        }
        Ok(())
    }

    /// Begins a burst of operations if one is due.
    pub fn begin(&mut self, patient: &mut Patient, next_fault: Mono, report: &mut Report) {
        let now = patient.cluster.now();
        let longest =
            if now.plus_millis(RUSH_MS) >= next_fault { RUSH_PAUSE_MICROS_MAX } else { PAUSE_MICROS_MAX };
        if now < self.last_burst.plus_micros((longest as f64 * self.pause) as u64) {
            return;
        }
        (self.last_burst, self.pause) = (now, self.rng.f64());
        for _ in 0..self.rng.usize(1..=BURST_MAX) {
            if self.clients.len() < CLIENTS {
                let node = self.rng.usize(..patient.cluster.count());
                self.clients.extend(Connection::open(patient, node, &mut self.rng));
            }
            let idle: Vec<usize> = (0..self.clients.len()).filter(|&at| self.clients[at].is_idle()).collect();
            if let Some(at) = self.rng.choice(idle) {
                let call = self.workload.begin(now.0);
                self.send(patient, at, call, report);
            }
        }
        let busy = self.clients.iter().position(|client| !client.is_idle());
        if let Some(at) = busy.filter(|_| self.rng.u32(..BURSTS_PER_DISCONNECT) == 0) {
            patient.cluster.vanish(self.clients.swap_remove(at).line);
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
