//! Runs the Raft clocks of the groups that are awake, and lets groups [sleep](super::quiescence) and wake.

use pinion_state::catalog::Catalog;
use pinion_state::catalog::settings::{ELECTION_TIMEOUT, Setting};
use pinion_state::limits::{ELECTIONS_PER_TICK_MAX, RANK_TIMEOUT_TICKS, TICK_MS};
use pinion_state::{FIRST_DATA_GROUP, Replies};

use super::quiescence::{Activity, Quiescence, Sleep};
use super::{Groups, Member};
use crate::consensus::peer::Rest;
use crate::directory::vacant::VACATED;

impl Groups {
    /// Takes over the election timeout of a new catalog. Each replica gets it at its next tick.
    pub(super) fn follow_election_timeout(&mut self, catalog: &Catalog) {
        let millis = Setting::named(ELECTION_TIMEOUT).and_then(|setting| setting.value(&catalog.settings));
        self.env.election_ticks = millis.expect("the setting has a default").div_ceil(TICK_MS) as usize;
    }

    /// Lets the election clocks tick. Between two ticks passes at least the time of one, also after a pause.
    pub(super) fn tick(&mut self, out: &mut dyn Replies) {
        let now = self.env.now.mono;
        let Some(due) = self.env.peers.next_tick.filter(|due| now >= *due && self.stopped.is_none()) else {
            // A node that is alone has no ticks.
            if self.env.peers.cluster_view.starts.is_retired() {
                self.store_starts();
            }
            return;
        };
        self.env.peers.next_tick = Some(now.plus_millis(TICK_MS));
        self.judge_fitness(due, out);
        self.store_commits();
        self.env.active_groups.awake.retain(|at| !self.members[at].sleep.is_asleep());
        self.notice_damage();
        self.store_starts();
        self.note_first_copies();
        let mut campaigns = Vec::new();
        for number in 0..self.env.active_groups.awake.len() {
            let at = self.env.active_groups.awake.get(number);
            self.lull(at);
            self.look_for_leader(at);
            let Member { group, snapshots, sleep, .. } = &mut self.members[at];
            group.node.set_election_ticks(self.env.election_ticks);
            group.note_leader(self.env.now.mono);
            group.node.shrink();
            group.machine.apply.shrink();
            snapshots.oversee_repair(group, &mut self.env);
            if group.state.is_running() && !sleep.is_hushed() {
                if group.outside.is_some() && !group.node.is_leader() {
                    group.node.put_off();
                    snapshots.oversee_given(group, &mut self.env);
                    continue;
                }
                if let Some(overdue) = group.node.overdue_ticks() {
                    campaigns.push((
                        (group.rank() * RANK_TIMEOUT_TICKS).cast_signed() - overdue.cast_signed(),
                        at,
                    ));
                    continue;
                }
                group.node.clear_vote_marker(VACATED);
                group.node.tick();
                // Followers with full disks answer heartbeats and take no entries: who waits for these must hear something.
                if group.node.is_stuck() && group.has_proposed() {
                    group.node.step_down();
                }
                group.notice_leadership(out);
                snapshots.oversee_given(group, &mut self.env);
                self.follow_members(at);
                let member = &self.members[at];
                if !member.group.node.is_settled() || member.begins() {
                    self.mark(at);
                }
            }
        }
        self.begin_campaigns(campaigns, out);
        self.vacancies.tick(&mut self.env);
        self.close_unused(out);
        self.keep_liveness();
        self.keep_for_laggards();
        self.spread_leaderships(out);
    }

    /// Begins as many of the campaigns that are due as a tick has room for: those of system groups, then those with the lowest numbers.
    fn begin_campaigns(&mut self, mut due: Vec<(isize, usize)>, out: &mut dyn Replies) {
        due.sort_unstable_by_key(|&(number, at)| (self.members[at].group.id >= FIRST_DATA_GROUP, number, at));
        for (begun, (_, at)) in due.into_iter().enumerate() {
            let group = &mut self.members[at].group;
            if begun < ELECTIONS_PER_TICK_MAX {
                group.node.tick();
                group.notice_leadership(out);
                self.mark(at);
            } else {
                group.node.put_off();
            }
        }
    }

    /// Wakes this replica alone, if it sleeps.
    pub(super) fn rouse(&mut self, at: usize) {
        let Member { group, sleep, .. } = &mut self.members[at];
        self.quiescence.rouse(group, &mut self.env, sleep);
    }

    /// Wakes all replicas of a group that sleeps, or is about to.
    pub(super) fn wake(&mut self, at: usize) {
        let Member { group, sleep, .. } = &mut self.members[at];
        if let Some(message) = self.quiescence.wake(group, &mut self.env, sleep) {
            self.post(at, vec![message]);
        }
    }

    /// Wakes all groups.
    pub(super) fn wake_all(&mut self) {
        for at in 0..self.members.len() {
            self.env.active_groups.awake.insert(at);
            self.wake(at);
        }
    }

    /// Another replica has asked this one to sleep, or agrees to sleep.
    pub(super) fn receive_rest(&mut self, rest: &Rest, out: &mut dyn Replies) {
        if rest.to != self.env.layout.replica() {
            return;
        }
        let Some(at) = self.position_of(rest.group) else {
            return self.vacancies.hear_request(rest, &mut self.quiescence, &mut self.env);
        };
        if !rest.agrees && self.env.active_groups.dirty.has(at) {
            // A busy core gets the last heartbeat in the same turn, and must have answered it.
            self.advance(at, out);
        }
        let Member { group, sleep, snapshots, .. } = &mut self.members[at];
        if rest.agrees {
            self.quiescence.hear_agreement(group, &mut self.env, sleep, rest);
        } else if snapshots.are_over() {
            self.quiescence.hear_request(group, &mut self.env, sleep, rest);
        }
    }

    fn lull(&mut self, at: usize) {
        let is_busy = self.env.active_groups.busy.has(at) && !self.members[at].is_quiet(self.env.now.mono);
        let Member { group, sleep, snapshots, used, .. } = &mut self.members[at];
        let activity = Activity {
            // A sleeping leader would not hand over if that read hangs.
            is_idle: !is_busy
                && !group.machine.is_reading()
                && !group.state.is_stopped()
                && snapshots.are_over(),
            // Most requests come and are answered between two ticks.
            is_used: used.count(group),
            shall_lead: group.node.is_leader() && self.leadership.shall_lead(group, &self.env),
        };
        Quiescence::lull(group, &mut self.env, sleep, activity);
    }

    /// Sends this core's liveness heartbeat, and wakes the replicas whose leader's has stopped.
    fn keep_liveness(&mut self) {
        let lost = self.quiescence.keep_liveness(&mut self.env);
        if lost.is_empty() {
            return;
        }
        self.vacancies.lose_liveness_beats(&lost);
        for Member { group, sleep, .. } in &mut self.members {
            if matches!(sleep, Sleep::Following(liveness) if lost.contains(liveness)) {
                group.outside = None;
                self.quiescence.rouse(group, &mut self.env, sleep);
            }
        }
    }
}
