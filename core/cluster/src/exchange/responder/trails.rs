//! Records the stage timestamps of flights from this core, its siblings and other nodes.

use pinion_io::planted;
use pinion_metrics::stages::{Stage, Trail};
use pinion_state::{CoreId, Milestone};

use super::Responder;
use crate::exchange::flight::{Flights, Recipient};
use crate::routing::peers::is_guest;

impl Responder {
    fn trail_of<'a>(
        &'a mut self,
        flights: &'a mut Flights<impl Recipient>,
        core: CoreId,
        flight: u32,
    ) -> Option<&'a mut Trail> {
        if core == self.core {
            Some(&mut flights.get_mut(flight).trail)
        } else if is_guest(core) {
            self.guests.trails.get_mut(&(core, flight))
        } else {
            self.outgoing[core.0 as usize].trails.get_mut(flight as usize)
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
        if let Some(trail) = self.trail_of(flights, core, flight) {
            trail.mark(stage, ticks);
        }
    }

    /// Begins the trail of a flight of another core: how far an earlier one in this slot came is forgotten.
    pub fn begin_foreign(&mut self, core: CoreId, flight: u32) {
        if is_guest(core) {
            self.guests.trails.insert((core, flight), Trail::default());
            return;
        }
        let trails = &mut self.outgoing[core.0 as usize].trails;
        if trails.len() <= flight as usize {
            trails.resize(flight as usize + 1, Trail::default());
        } else if !planted::is("trail-of-another-flight") {
            trails[flight as usize] = Trail::default();
        }
    }

    /// Notes what the groups did since the last call, from `begun` to `now`. What disks and followers confirmed was there when they began.
    pub fn mark_answered(&mut self, flights: &mut Flights<impl Recipient>, begun: u64, now: u64) {
        while let Some((core, flight, milestone)) = self.reached.pop() {
            let Some(trail) = self.trail_of(flights, core, flight) else { continue };
            match milestone {
                Milestone::Proposed => trail.mark(Stage::Propose, now),
                Milestone::Stable => trail.mark(Stage::Persist, begun),
                Milestone::Committed => mark_committed(trail, begun),
            }
        }
        for flight in self.answered.drain(..) {
            mark_applied(&mut flights.get_mut(flight).trail, begun, now);
        }
        for core in self.unmarked.drain(..) {
            let outgoing = &mut self.outgoing[usize::from(core.0)];
            for &flight in &outgoing.answered[outgoing.marked..] {
                if let Some(trail) = outgoing.trails.get_mut(flight as usize) {
                    mark_applied(trail, begun, now);
                }
            }
            outgoing.marked = outgoing.answered.len();
        }
        for flight in self.guests.answered.drain(..) {
            if let Some(mut trail) = self.guests.trails.remove(&flight) {
                mark_applied(&mut trail, begun, now);
                self.guests.ended.push((flight, trail));
            }
        }
    }
}

/// Once, for what was proposed: later parts of a flight that is answered bit by bit were committed with the first. Where the own disk
/// was the last to have it, nothing is left for replication.
fn mark_committed(trail: &mut Trail, ticks: u64) {
    for stage in [Stage::Persist, Stage::Replicate] {
        if trail.marks()[Stage::Propose as usize] != 0 && trail.marks()[stage as usize] == 0 {
            trail.mark(stage, ticks);
        }
    }
}

fn mark_applied(trail: &mut Trail, committed: u64, now: u64) {
    mark_committed(trail, committed);
    trail.mark(Stage::Apply, now);
}
