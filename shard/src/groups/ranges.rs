//! Runs the [jobs](super::jobs) of a core's groups, and the other work of a turn on ranges.

use pinion_io::{Mono, planted};
use pinion_state::catalog::settings::Kind;
use pinion_state::limits::ELECTION_TICKS;
use pinion_state::{CoreId, ReplicaId, Replies};
use pinion_wal::GroupId;

use super::env::POLL_MS;
use super::jobs::{Jobs, StallWatch};
use super::{Groups, Member};

impl Groups {
    /// Does the work of this turn on the catalog, on jobs and on the list of groups.
    #[inline]
    pub(super) fn oversee_ranges(&mut self, out: &mut dyn Replies) {
        if self.env.view.next_look.is_some() {
            let looks = [
                self.oversee_vacant_trees(out),
                self.run_lifecycle(out),
                self.sweep_checkpoints(),
                self.drive_jobs(out),
            ];
            self.env.view.next_look =
                looks.into_iter().flatten().min().map(|ms| self.env.now.mono.plus_millis(ms));
        }
        self.oversee_reports();
        if self.env.core == CoreId(0) {
            self.keep_catalog();
        }
    }

    pub(super) fn next_look_at_ranges(&self) -> Option<Mono> {
        if self.env.board().version() != self.env.view.version {
            return Some(self.env.now.mono);
        }
        let has_notes = self.env.core == CoreId(0) && self.env.board().has_notes();
        let notes = has_notes.then(|| self.env.now.mono.plus_millis(POLL_MS));
        [self.env.view.next_look, notes, Some(self.scheduling.next_deadline())].into_iter().flatten().min()
    }

    /// Includes a replica in the work on jobs if what it has applied calls for that.
    #[inline]
    pub(super) fn note_hand_over(&mut self, at: usize) {
        let (Member { group, jobs, .. }, env) = (&self.members[at], &mut self.env);
        if jobs.has_work(group) {
            env.active_groups.moving.insert(at);
            let soon = env.now.mono.plus_millis(POLL_MS);
            env.view.next_look = Some(env.view.next_look.map_or(soon, |look| look.min(soon)));
        }
    }

    pub(super) fn hear_staged(&mut self, group: GroupId, from: ReplicaId, job: u64) {
        let Some(at) = self.position_of(group) else { return };
        let Member { group, jobs, .. } = &mut self.members[at];
        jobs.staging.hear_staged(group, from, job);
    }

    fn sweep_checkpoints(&mut self) -> Option<u64> {
        let replica_of = |id| Some(&self.members[self.member_ids.binary_search(&id).ok()?].group);
        self.checkpoints.run(replica_of, |id| self.vacancies.notice(id).is_some(), &mut self.env)
    }

    /// Returns when to look again, in milliseconds.
    fn drive_jobs(&mut self, out: &mut dyn Replies) -> Option<u64> {
        let (mut places, mut soonest) = (Vec::new(), None);
        self.env.active_groups.moving.take_into(&mut places);
        for at in places {
            if let Some(ms) = self.drive_job(at, out) {
                self.env.active_groups.moving.insert(at);
                soonest = soonest.into_iter().chain([ms]).min();
            }
        }
        soonest
    }

    fn drive_job(&mut self, at: usize, out: &mut dyn Replies) -> Option<u64> {
        let Member { group, jobs, reclamation, .. } = &mut self.members[at];
        if jobs.follow_epoch(group) {
            reclamation.restart();
        }
        let looks = [jobs.count_cut_tables(group, &mut self.env), jobs.staging.run(group, &mut self.env)];
        // A halted state machine refuses entries, so the repair must begin before the next one commits.
        if let Some(halt) = group.machine.apply.halted().filter(|_| group.state.is_running()).cloned()
            && !planted::is("repair-begins-late")
        {
            self.repair_or_halt(at, &halt, out);
        }
        let Member { group, used, .. } = &mut self.members[at];
        if Jobs::leads_job(group, &self.env) {
            // Only a group that is awake knows which replicas answer.
            used.attended_ticks = used.attended_ticks.max(ELECTION_TICKS);
            self.wake(at);
        }
        let Member { group, jobs, snapshots, .. } = &mut self.members[at];
        let limit_ms =
            self.scheduling.settings_if_enabled(Kind::Abandon).map(|settings| settings.dead_after_ms);
        let stall = StallWatch { limit_ms, pieces_given: snapshots.pieces_given };
        looks.into_iter().chain([jobs.drive(group, &mut self.env, stall, out)]).flatten().min()
    }
}
