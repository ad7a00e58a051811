//! Frees the space of expired keys, of deleted collections and of old versions in one replica.

mod compaction;
mod elements;
mod expiry;

use compaction::Reclaimer;
use elements::Collector;
use expiry::Sweep;
use pinion_io::Mono;

use super::env::Env;
use crate::group::Group;

/// The background work of one replica.
pub(super) struct Reclamation {
    sweep: Sweep,
    collector: Collector,
    reclaimer: Reclaimer,
}

impl Reclamation {
    /// Less garbage than `bytes_min` causes no compaction.
    pub fn new(bytes_min: u64) -> Self {
        Self {
            sweep: Sweep::default(),
            collector: Collector::default(),
            reclaimer: Reclaimer::new(bytes_min),
        }
    }

    /// When [`Reclamation::run`] has something to do.
    pub fn next_deadline(&self, group: &Group, now: Mono, time_ms: u64) -> Option<Mono> {
        if !group.keeps_keys() {
            return None;
        }
        let collect = self.collector.next_deadline(group).filter(|_| group.may_propose());
        let sweep = self.sweep.next_deadline(group, now, time_ms);
        [collect, sweep, self.reclaimer.next_deadline(&group.machine.apply)].into_iter().flatten().min()
    }

    /// Does the work that is due.
    pub fn run(&mut self, group: &mut Group, env: &mut Env) {
        if !group.keeps_keys() || env.wal.writable().is_err() {
            return;
        }
        if group.leads_ready() && group.is_set_up {
            self.collector.run(group, env);
        }
        self.sweep.run(group, env);
        self.reclaimer.run(group, env);
    }

    /// Starts the sweeps from the beginning, because the range has changed.
    pub fn restart(&mut self) {
        (self.sweep, self.collector) = Default::default();
    }

    pub const fn pause(&mut self, is_paused: bool) {
        (self.sweep.is_paused, self.collector.is_paused) = (is_paused, is_paused);
    }

    /// Makes the replica complete its census even if it does not lead.
    pub const fn request_survey(&mut self) {
        self.sweep.wants_survey = true;
    }

    pub fn request_compaction(&mut self, group: &mut Group, env: &mut Env) {
        if group.keeps_keys() {
            self.reclaimer.request(group, env);
        }
    }

    /// Whether a full compaction is being prepared, or runs.
    pub fn is_compacting(&self, group: &Group) -> bool {
        group.keeps_keys() && self.reclaimer.is_preparing()
            || group.machine.apply.tree().is_compacting_fully()
    }
}
