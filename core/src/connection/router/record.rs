//! Records the latency of the replies that a turn sent.

use super::{Left, ReplyRouter};
use crate::connection::conn::Passed;
use crate::observe::nanos;
use crate::observe::slow::{self, Slow};
use crate::observe::spikes::Spikes;
use crate::observe::stages::{STAGE_COUNT, Stages, Trail};

/// Replies of a turn that are alike but for their connections.
pub(super) struct Run {
    passed: Passed,
    /// Where the first of them stands among all.
    first: usize,
    count: usize,
}

/// A run that has left, on its way into the histograms.
pub(super) struct Measured {
    passed: Passed,
    trail: Trail,
    end_ticks: u64,
    count: u64,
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
    /// Records every reply that left in this turn, whose send was submitted at `end`; without `record` counts it only.
    pub fn record(&mut self, mut record: Option<Record<'_>>, end: u64) {
        let mut passed = std::mem::take(&mut self.passed);
        // Replies of several flights alternate: what is alike is recorded once.
        let mut runs = std::mem::take(&mut self.runs);
        for (first, &Left { passed, .. }) in passed.iter().enumerate() {
            let run = &mut self.flights.get_mut(passed.flight).run;
            match runs.get_mut(*run) {
                Some(run) if run.passed == passed => run.count += 1,
                _ => {
                    *run = runs.len();
                    runs.push(Run { passed, first, count: 1 });
                }
            }
        }
        for Run { passed: run, first, count } in runs.drain(..) {
            // What came while nothing was recorded has no beginning.
            if let Some(record) = record.as_mut().filter(|_| run.start_ticks > 0) {
                let trail = self.flights.get(run.flight).trail;
                self.measured.push(Measured { passed: run, trail, end_ticks: end, count: count as u64 });
                let whole = nanos(end.saturating_sub(run.start_ticks), record.ticks_per_micro);
                record.spikes.note_command(run.label, whole, record.wall_ms);
                if record.slow.wants(whole) && !run.label.is_rejected() {
                    let alike = passed[first..].iter().filter(|left| left.passed == run).take(count);
                    self.keep(alike, &trail.durations(run.start_ticks, end), record);
                }
            } else {
                self.tally.count(run.label, run.failed, count as u64);
            }
            self.flights.release_many(run.flight, count as u32);
        }
        self.runs = runs;
        self.counters.commands += passed.len() as u64;
        let mut before = None;
        for left in passed.drain(..).filter(|left| !left.sketch.is_empty()) {
            if before.replace(left.conn) != Some(left.conn)
                && let Some(connection) = self.conns.get_mut(left.conn)
            {
                connection.ring.forget_sketches();
            }
        }
        self.passed = passed;
    }

    /// Adds what the last turn measured to the histograms, before this turn's requests can ask for them; between turns they are one
    /// behind. On a core with little to do their counters are in no cache, 3 us that a reply need not wait for: the end of its send
    /// brings the next turn.
    pub fn fill_histograms(&mut self, stages: &mut Stages) {
        for Measured { passed, trail, end_ticks, count } in self.measured.drain(..) {
            let durations = stages.record(&trail, passed.start_ticks, end_ticks, count);
            self.tally.record(passed.label, passed.failed, &durations, count);
        }
    }

    /// Keeps requests that passed together and took long.
    #[cold]
    fn keep<'a>(
        &self,
        run: impl Iterator<Item = &'a Left>,
        durations: &[u64; STAGE_COUNT],
        record: &mut Record<'_>,
    ) {
        let stage_nanos = stage_nanos(durations, record.ticks_per_micro);
        for left in run {
            let connection = self.conns.get(left.conn);
            let session = connection.map(|connection| &connection.session);
            let sketch = connection.map_or(&[][..], |connection| connection.ring.sketched(left.sketch));
            let id = record.slow.next_id(self.core.0, self.cores);
            record.slow.keep(slow::Record {
                id,
                core: self.core.0,
                wall_ms: record.wall_ms,
                label: left.passed.label,
                stage_nanos,
                sketch: slow::sketch::finish(sketch),
                peer: session.map(|session| session.peer.to_string()).unwrap_or_default(),
                name: session.map(|session| session.client.name.clone()).unwrap_or_default(),
            });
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
