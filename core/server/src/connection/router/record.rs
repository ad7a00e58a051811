//! Records the latency of the replies that a turn sent.
//!
//! The turn only takes the measurements. The next turn adds them to the histograms and the slow log,
//! because only then is it known how long the kernel took for the sends.

use std::collections::BTreeMap;

use pinion_metrics::slow::{self, Slow};
use pinion_metrics::spikes::Spikes;
use pinion_metrics::stages::{STAGE_COUNT, StageTiming, Stages};
use pinion_metrics::{Observer, nanos};
use pinion_runtime::ConnId;

use super::{Left, ReplyRouter};
use crate::connection::conn::Passed;

/// Replies of a turn that are alike but for their connections.
pub(super) struct Run {
    passed: Passed,
    /// Where the first of them stands among all.
    first: usize,
    count: usize,
}

/// A run that has left, on its way into the histograms.
pub(super) struct Measured {
    run: Run,
    timing: StageTiming,
    end_ticks: u64,
}

/// The size of the hash table that adds up equal measurements. One word marks its used slots.
const SUM_SLOTS: usize = u64::BITS as usize;

impl Measured {
    fn slot(&self) -> usize {
        let sum = self.timing.marks().iter().fold(0_u64, |sum, mark| sum.wrapping_add(*mark));
        (sum.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (u64::BITS - SUM_SLOTS.ilog2())) as usize
    }

    /// Whether both add the same values to the same histograms.
    fn is_like(&self, other: &Self) -> bool {
        let key = |it: &Self| (Passed { flight: 0, ..it.run.passed }, it.end_ticks);
        key(self) == key(other) && self.timing == other.timing
    }
}

/// Passes the runs to `record` with their numbers of replies, and combines most of those that are alike.
///
/// The batches that one turn sent to one core usually have the same timestamps. Each slot adds up such runs, until a
/// different run takes it.
fn add_up<'a>(all: &'a [Measured], mut record: impl FnMut((&'a Measured, u64))) {
    let (mut sums, mut used) = ([None::<(&Measured, u64)>; SUM_SLOTS], 0_u64);
    for measured in all {
        let (slot, count) = (measured.slot(), measured.run.count as u64);
        used |= 1 << slot;
        match &mut sums[slot] {
            Some((first, sum)) if first.is_like(measured) => *sum += count,
            other => other.replace((measured, count)).into_iter().for_each(&mut record),
        }
    }
    while used != 0 {
        sums[used.trailing_zeros() as usize].into_iter().for_each(&mut record);
        used &= used - 1;
    }
}

/// The replies of the last turn, until the next turn has recorded them.
#[derive(Default)]
pub(super) struct LastTurn {
    replies: Vec<Left>,
    commands: u64,
    /// The index of its first run among the measured ones.
    first_run: usize,
    /// The connections that still hold the arguments of these replies.
    conns: Vec<ConnId>,
    /// An upper bound of the receive wait of every reply, in ticks.
    receive_ticks_max: u64,
    end_ticks: u64,
    wall_ms: u64,
}

/// What the slow runs of one turn share.
struct Keeping {
    /// See [`Slow::surplus`].
    surplus: usize,
    /// The formatted addresses of clients. With many groups, one pipeline has many runs.
    peers: BTreeMap<ConnId, String>,
}

/// Where replies that took long are recorded.
pub struct Record<'a> {
    /// The slowest of them.
    pub slow: &'a mut Slow,
    /// What took longer than a person wants to hear of.
    pub spikes: &'a mut Spikes,
    /// Ticks of a microsecond.
    pub ticks_per_micro: u64,
    /// Wall time, in milliseconds since 1970.
    pub wall_ms: u64,
}

impl ReplyRouter {
    /// Measures the replies that left in this turn, whose send was submitted at `end`. Without `record`, it only
    /// counts them. The next turn must call [`ReplyRouter::finish_recording`].
    pub fn measure(&mut self, mut record: Option<&mut Record<'_>>, end: u64) {
        self.last_turn.first_run = self.measured.len();
        debug_assert!(self.last_turn.replies.is_empty(), "the last turn was not recorded");
        let passed = std::mem::take(&mut self.passed);
        // Replies of several flights alternate: what is alike is recorded once.
        let mut runs = std::mem::take(&mut self.runs);
        let mut commands = 0;
        for (first, &Left { passed, count, .. }) in passed.iter().enumerate() {
            commands += count as u64;
            let run = &mut self.flights.get_mut(passed.flight).run;
            match runs.get_mut(*run) {
                Some(run) if run.passed == passed => run.count += count,
                _ => {
                    *run = runs.len();
                    runs.push(Run { passed, first, count });
                }
            }
        }
        for Run { passed: run, first, count } in runs.drain(..) {
            // What came while nothing was recorded has no beginning.
            if let Some(record) = record.as_mut().filter(|_| run.start_ticks > 0) {
                let timing = self.flights.get(run.flight).timing;
                self.measured.push(Measured {
                    run: Run { passed: run, first, count },
                    timing,
                    end_ticks: end,
                });
                let whole = nanos(end.saturating_sub(run.start_ticks), record.ticks_per_micro);
                record.spikes.note_command(run.label, whole, record.wall_ms);
            } else {
                self.command_stats.count(run.label, run.failed, count as u64);
            }
            self.flights.release_many(run.flight, count as u32);
        }
        self.runs = runs;
        self.counters.commands += commands;
        let last = &mut self.last_turn;
        last.commands = commands;
        (last.end_ticks, last.wall_ms) = (end, record.map_or(0, |record| record.wall_ms));
        last.receive_ticks_max = 0;
        let mut before = None;
        for left in passed.iter().filter(|left| !left.sketch.is_empty()) {
            if before.replace(left.conn) != Some(left.conn)
                && let Some(connection) = self.conns.get(left.conn)
            {
                last.receive_ticks_max = last.receive_ticks_max.max(connection.socket_waits.longest());
                last.conns.push(left.conn);
            }
        }
        self.passed = std::mem::replace(&mut last.replies, passed);
    }

    /// Records how long the input that was read at `read_ticks` had waited in its sockets.
    pub fn note_arrivals(&mut self, arrivals: &[(ConnId, u64)], read_ticks: u64, observer: &mut Observer) {
        let [receive_waits, _] = &mut observer.socket_waits;
        for &(conn, arrived_ticks) in arrivals {
            if let Some(connection) = self.conns.get_mut(conn) {
                let wait_ticks = read_ticks.saturating_sub(arrived_ticks);
                connection.socket_waits.note(read_ticks, wait_ticks);
                receive_waits.record(wait_ticks);
            }
        }
    }

    /// Records what the last turn measured. The kernel had taken its sends at `sent_ticks`.
    pub fn finish_recording(&mut self, observer: &mut Observer, sent_ticks: u64, ticks_per_micro: u64) {
        if !self.measured.is_empty() {
            let Observer { stages, slow, socket_waits: [_, send_waits], .. } = observer;
            let send_ticks = sent_ticks.saturating_sub(self.last_turn.end_ticks);
            send_waits.record_n(send_ticks, self.last_turn.commands);
            self.keep_slow(slow, send_ticks, ticks_per_micro);
            self.fill_histograms(stages);
        }
        self.forget_last_turn();
    }

    /// Adds what the last turn measured to the histograms, before this turn's requests can ask for them; between turns they are one
    /// behind. On a core with little to do their counters are in no cache, 3 us that a reply need not wait for: the end of its send
    /// brings the next turn.
    pub fn fill_histograms(&mut self, stages: &mut Stages) {
        add_up(&self.measured, |(Measured { run: Run { passed, .. }, timing, end_ticks }, count)| {
            let durations = stages.record(timing, passed.start_ticks, *end_ticks, count);
            self.command_stats.record(passed.label, passed.failed, &durations, count);
        });
        self.measured.clear();
    }

    /// Keeps the requests of the last turn that took long. It skips whole runs by an upper bound.
    fn keep_slow(&self, slow: &mut Slow, send_ticks: u64, ticks_per_micro: u64) {
        let mut keeping = None;
        for Measured { run, timing, end_ticks } in &self.measured[self.last_turn.first_run..] {
            let Passed { start_ticks, label, .. } = run.passed;
            let ticks_max =
                self.last_turn.receive_ticks_max + end_ticks.saturating_sub(start_ticks) + send_ticks;
            if slow.wants(nanos(ticks_max, ticks_per_micro)) && !label.is_rejected() {
                let keeping = keeping.get_or_insert_with(|| Keeping {
                    surplus: self.log_surplus(slow, ticks_per_micro),
                    peers: BTreeMap::new(),
                });
                self.keep(
                    run,
                    &timing.durations(start_ticks, *end_ticks),
                    send_ticks,
                    ticks_per_micro,
                    slow,
                    keeping,
                );
            }
        }
    }

    /// See [`Slow::surplus`].
    #[cold]
    fn log_surplus(&self, slow: &Slow, ticks_per_micro: u64) -> usize {
        let runs =
            self.measured[self.last_turn.first_run..].iter().filter(|it| !it.run.passed.label.is_rejected());
        slow.surplus(runs.map(|it| {
            (nanos(it.end_ticks.saturating_sub(it.run.passed.start_ticks), ticks_per_micro), it.run.count)
        }))
    }

    fn forget_last_turn(&mut self) {
        self.last_turn.replies.clear();
        for conn in self.last_turn.conns.drain(..) {
            if let Some(connection) = self.conns.get_mut(conn) {
                connection.ring.forget_sketches();
                if connection.ring.is_empty() && connection.input.is_empty() {
                    connection.socket_waits.clear();
                }
            }
        }
    }

    /// Keeps those requests of a run that took long.
    #[cold]
    fn keep(
        &self,
        run: &Run,
        durations: &[u64; STAGE_COUNT],
        send_ticks: u64,
        ticks_per_micro: u64,
        slow: &mut Slow,
        Keeping { surplus, peers }: &mut Keeping,
    ) {
        let stage_nanos = stage_nanos(durations, ticks_per_micro);
        let whole_nanos = stage_nanos.iter().sum::<u64>();
        let mut missing = run.count;
        for left in self.last_turn.replies[run.first..].iter().filter(|left| left.passed == run.passed) {
            missing -= left.count;
            let connection = self.conns.get(left.conn);
            let receive_ticks = connection.map_or(0, |it| it.socket_waits.before(run.passed.start_ticks));
            let socket_nanos = [receive_ticks, send_ticks].map(|ticks| nanos(ticks, ticks_per_micro));
            let elapsed_nanos = whole_nanos + socket_nanos.iter().sum::<u64>();
            let session = connection.map(|connection| &connection.session);
            let sketches = connection.map_or(&[][..], |connection| connection.ring.sketched(left.sketch));
            let (mut drafts, mut skipped) = (slow::sketch::drafts(sketches), 0);
            for _ in 0..left.count {
                if !slow.wants(elapsed_nanos) {
                    break;
                }
                let id = slow.next_id(self.core.0, self.cores);
                if slow.skips(whole_nanos, elapsed_nanos, surplus) {
                    skipped += 1;
                    continue;
                }
                let sketch = drafts.nth(std::mem::take(&mut skipped)).unwrap_or_default();
                let peer = peers
                    .entry(left.conn)
                    .or_insert_with(|| session.map(|it| it.peer.to_string()).unwrap_or_default());
                slow.keep(slow::Record {
                    id,
                    core: self.core.0,
                    wall_ms: self.last_turn.wall_ms,
                    label: left.passed.label,
                    stage_nanos,
                    socket_nanos,
                    sketch: slow::sketch::finish(sketch),
                    peer: peer.clone(),
                    name: session.map(|session| session.client.name.clone()).unwrap_or_default(),
                });
            }
            if missing == 0 {
                return;
            }
        }
    }
}

/// Durations in nanoseconds, rounded so that their sum is that of the whole, rounded.
fn stage_nanos(durations: &[u64; STAGE_COUNT], ticks_per_micro: u64) -> [u64; STAGE_COUNT] {
    let (mut until, mut before) = (0, 0);
    durations.map(|ticks| {
        until += ticks;
        let now = nanos(until, ticks_per_micro);
        now - std::mem::replace(&mut before, now)
    })
}

#[cfg(test)]
mod tests {
    use pinion_command::Label;

    use super::*;

    #[test]
    fn every_reply_is_counted_once_with_its_own_timestamps() {
        let mut rng = fastrand::Rng::with_seed(1);
        let key = |it: &Measured| {
            (*it.timing.marks(), it.run.passed.start_ticks, it.run.passed.failed, it.end_ticks)
        };
        for timings in [1, 5, 500] {
            let all = Vec::from_iter((0..1_000).map(|flight| {
                let passed =
                    Passed { start_ticks: rng.u64(..2), flight, label: Label::NONE, failed: rng.bool() };
                let timing = StageTiming::from_marks([rng.u64(..timings); _]);
                Measured {
                    run: Run { passed, first: 0, count: rng.usize(1..4) },
                    timing,
                    end_ticks: rng.u64(..2),
                }
            }));
            let (mut expected, mut found, mut calls) = (BTreeMap::new(), BTreeMap::new(), 0);
            all.iter().for_each(|it| *expected.entry(key(it)).or_insert(0) += it.run.count as u64);
            add_up(&all, |(it, count)| {
                *found.entry(key(it)).or_insert(0) += count;
                calls += 1;
            });
            assert_eq!(found, expected);
            assert!(calls < all.len());
        }
    }
}
