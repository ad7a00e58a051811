//! Applies each kind of fault to the simulated cluster.

use pinion_io::Mono;
use pinion_state::CLOCK_GROUP;
use pinion_state::limits::LEASE_MS;

use super::disturber::Subject;
use super::plan::{Change, Fault, KEEPER, Trouble};
use super::{Cluster, NodeSlot, Nodes};

impl Subject for Cluster {
    fn now(&self) -> Mono {
        self.now
    }

    fn places(&self) -> usize {
        self.places.len()
    }

    fn suffer(&mut self, fault: Fault) -> bool {
        let (now, count) = (self.now, self.places.len());
        if let Some(timestamp) = self.places.timestamp(now) {
            for node in self.places.iter_mut().filter_map(|place| place.node.as_mut()) {
                node.cores_mut().iter_mut().for_each(|core| self.judge.read_at(core, timestamp));
            }
        }
        let until = |millis| now.plus_millis(millis);
        match fault {
            Fault::CutOneWay { from, to, millis } => {
                let [from, to] = [from, to].map(|number| self.named(number) % count);
                // Nobody is cut off from itself.
                let to = if to == from { (from + 1) % count } else { to };
                self.network.cut(from, to, until(millis));
            }
            Fault::Deafen { millis } => self.network.deafens = until(millis),
            Fault::HandOverLate { group, late_ms } => {
                let Some(leader) = self.hand_over(group) else { return false };
                self.network.detained = Some((leader, until(late_ms)..until(late_ms + LEASE_MS)));
            }
            Fault::Weather { weather, millis } => self.network.change(weather, until(millis)),
            Fault::CrashAll { .. } | Fault::Change(_) => unreachable!("these come one by one"),
            Fault::Crash { node, .. }
            | Fault::Pause { node, .. }
            | Fault::CutOff { node, .. }
            | Fault::Disk { node, .. }
            | Fault::SetClock { node, .. }
            | Fault::Drift { node, .. } => return self.strike(node, fault),
        }
        true
    }

    fn is_ready_for(&self, change: Change) -> bool {
        self.has_followed() || (change == Change::Join && self.has_room())
    }

    fn begin(&mut self, change: Change) -> Result<bool, String> {
        self.change(change)
    }
}

impl Cluster {
    /// The node that a fault names.
    fn named(&self, number: usize) -> usize {
        let behind = number.checked_sub(KEEPER);
        behind.map_or(number, |behind| self.leader_of(CLOCK_GROUP).unwrap_or(0) + behind)
    }

    /// Lets a fault happen to the next node from there on that runs.
    fn strike(&mut self, node: usize, fault: Fault) -> bool {
        let (now, count) = (self.now, self.places.len());
        let until = |millis| now.plus_millis(millis);
        let runs = |at: &usize| self.places[*at].node.is_some();
        let node = self.named(node);
        let Some(at) = (node..node + count).map(|at| at % count).find(runs) else { return false };
        let place = &mut self.places[at];
        match fault {
            Fault::Crash { pattern, away_ms, halt, .. } => {
                place.halt = halt;
                self.crash_for(at, pattern, away_ms);
            }
            Fault::Pause { millis, deaf_ms, .. } => {
                place.paused = until(millis);
                if let Some(deaf_ms) = deaf_ms {
                    let others = (0..count).filter(|other| *other != at);
                    others.for_each(|other| self.network.cut(other, at, until(millis + deaf_ms)));
                }
            }
            Fault::CutOff { millis, .. } => {
                for other in (0..count).filter(|other| *other != at) {
                    self.network.cut(at, other, until(millis));
                    self.network.cut(other, at, until(millis));
                }
            }
            Fault::Disk { trouble, millis, .. } => place.fall_ill(trouble, until(millis)),
            Fault::SetClock { millis, .. } => place.set_clock(millis),
            Fault::Drift { percent, .. } => {
                place.clock.run_at(percent, now);
                place.due = now;
            }
            _ => return false,
        }
        true
    }
}

impl NodeSlot {
    /// Its disk is not well until then.
    fn fall_ill(&mut self, trouble: Trouble, until: Mono) {
        if let Some(node) = &mut self.node {
            self.trouble = Some((trouble, until));
            node.disk_mut().set_faults(trouble.faults());
        }
    }

    /// Its wall clock is set.
    fn set_clock(&mut self, millis: i64) {
        self.wall_set_ms += millis;
        if let Some(node) = &mut self.node {
            node.set_clock(millis);
        }
    }
}
