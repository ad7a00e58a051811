//! Records the stage timestamps of flights from this core, its siblings and other nodes.

use pinion_metrics::stages::{Stage, StageTiming};
use pinion_state::{CoreId, Milestone};

use super::Responder;
use crate::exchange::flight::{Flights, Recipient};
use crate::routing::peers::is_remote_requester;

impl Responder {
    fn timing_of<'a>(
        &'a mut self,
        flights: &'a mut Flights<impl Recipient>,
        core: CoreId,
        flight: u32,
    ) -> Option<&'a mut StageTiming> {
        if core == self.core {
            Some(&mut flights.get_mut(flight).timing)
        } else if is_remote_requester(core) {
            self.remote_requesters.timings.get_mut(&(core, flight))
        } else {
            self.outgoing[core.0 as usize].timings.get_mut(flight as usize)
        }
    }

    /// Notes that a flight of any core passed a stage here.
    pub fn mark(
        &mut self,
        flights: &mut Flights<impl Recipient>,
        core: CoreId,
        flight: u32,
        stage: Stage,
        ticks: u64,
    ) {
        if let Some(timing) = self.timing_of(flights, core, flight) {
            timing.mark(stage, ticks);
        }
    }

    /// Starts the stage timing of another core's flight, and discards that of the slot's previous
    /// flight.
    pub fn begin_foreign(&mut self, core: CoreId, flight: u32) {
        if is_remote_requester(core) {
            self.remote_requesters.timings.insert((core, flight), StageTiming::default());
            return;
        }
        let timings = &mut self.outgoing[core.0 as usize].timings;
        if timings.len() <= flight as usize {
            timings.resize(flight as usize + 1, StageTiming::default());
        } else {
            timings[flight as usize] = StageTiming::default();
        }
    }

    /// Notes what the groups did since the last call, from `begun` to `now`. What disks and followers confirmed was there when they began.
    pub fn mark_answered(&mut self, flights: &mut Flights<impl Recipient>, begun: u64, now: u64) {
        while let Some((core, flight, milestone)) = self.reached.pop() {
            let Some(timing) = self.timing_of(flights, core, flight) else { continue };
            match milestone {
                Milestone::Proposed => timing.mark(Stage::Propose, now),
                Milestone::Stable => timing.mark(Stage::Persist, begun),
                Milestone::Committed => mark_committed(timing, begun),
            }
        }
        for flight in self.answered.drain(..) {
            mark_applied(&mut flights.get_mut(flight).timing, begun, now);
        }
        for core in self.unmarked.drain(..) {
            let outgoing = &mut self.outgoing[usize::from(core.0)];
            for &flight in &outgoing.answered[outgoing.marked..] {
                if let Some(timing) = outgoing.timings.get_mut(flight as usize) {
                    mark_applied(timing, begun, now);
                }
            }
            outgoing.marked = outgoing.answered.len();
        }
        for flight in self.remote_requesters.answered.drain(..) {
            if let Some(mut timing) = self.remote_requesters.timings.remove(&flight) {
                mark_applied(&mut timing, begun, now);
                self.remote_requesters.ended.push((flight, timing));
            }
        }
    }
}

/// Once, for what was proposed: later parts of a flight that is answered bit by bit were committed with the first. Where the own disk
/// was the last to have it, nothing is left for replication.
fn mark_committed(timing: &mut StageTiming, ticks: u64) {
    for stage in [Stage::Persist, Stage::Replicate] {
        if timing.marks()[Stage::Propose as usize] != 0 && timing.marks()[stage as usize] == 0 {
            timing.mark(stage, ticks);
        }
    }
}

fn mark_applied(timing: &mut StageTiming, committed: u64, now: u64) {
    mark_committed(timing, committed);
    timing.mark(Stage::Apply, now);
}
