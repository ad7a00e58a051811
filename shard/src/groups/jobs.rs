//! What the leader of a group does for its job.
//!
//! A leader keeps nothing of a job that it could not see again. It compares the phase in the catalog
//! with the state of its group, logs the step that is missing, and reports when none is. So a new leader
//! goes on where the old one stopped (S4).

use pinion_wal::Mono;

use super::catalog::POLL_MS;
use super::checkpoints::Staging;
use super::{Groups, Member};
use crate::apply::{Fence, State, Step};
use crate::catalog::board::Note;
use crate::catalog::{FIRST_EPOCH, HandOver, Job, Phase, Progress, Voters, to_json};
use crate::limits::{ELECTION_TICKS, FENCED_MS_MAX, STEP_LOCK_MS, UNFENCED_MS_MAX};
use crate::placement::Placement;
use crate::{Configuration, Control, Replies};

/// How often a leader repeats a report, and looks at replicas that move, in milliseconds.
const REPEAT_MS: u64 = 50;
/// How often a group without slots looks whether it can be retired, in milliseconds.
const LINGER_LOOK_MS: u64 = 500;

/// What a replica remembers of its part in jobs.
#[derive(Default)]
pub(super) struct JobState {
    pub staging: Staging,
    /// The epoch that its background work belongs to, if that is not the first.
    epoch: u64,
    /// Whether tables were cut, and that is not yet counted as garbage.
    is_cut: bool,
    /// The last job for which it has flushed ahead of the fence.
    flushed_for: u64,
    /// What this leader is waiting for, and since when.
    waiting: Option<(Wait, Mono)>,
    /// What it has reported lately, and when.
    reported: Vec<(Progress, Mono)>,
    /// When it last asked for the lock of a step, or proposed one that needs none.
    tried: Option<(Step, Mono)>,
}

/// What a leader waits for, with the job.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Wait {
    Fence(u64),
    Decision(u64),
    Retirement,
}

impl JobState {
    fn waited_ms(&mut self, wait: Wait, now: Mono) -> u64 {
        self.waiting.take_if(|(before, _)| *before != wait);
        now.nanos_since(self.waiting.get_or_insert((wait, now)).1) / 1_000_000
    }

    /// Whether a step may be tried now. After a try, requests get as much time as it may have taken.
    fn tries(&mut self, step: &Step, now: Mono) -> bool {
        self.tried.take_if(|(tried, at)| tried != step || now >= at.plus_millis(2 * STEP_LOCK_MS));
        self.tried.is_none() && self.tried.replace((step.clone(), now)).is_none()
    }
}

impl Groups {
    /// Attends to a replica from now on if what it has applied calls for that.
    #[inline]
    pub(super) fn note_hand_over(&mut self, at: usize) {
        let Member { group, jobs, .. } = &self.members[at];
        let (apply, tenure) = (&group.machine.apply, &group.machine.apply.state().tenure);
        if tenure.epoch != jobs.epoch.max(FIRST_EPOCH) || tenure.fence.is_some() || apply.awaited().is_some()
        {
            self.attention.moving.insert(at);
            let soon = self.now.mono.plus_millis(POLL_MS);
            self.view.next_look = Some(self.view.next_look.map_or(soon, |look| look.min(soon)));
        }
    }

    /// Returns when to look again, in milliseconds.
    pub(super) fn drive_jobs(&mut self, out: &mut impl Replies) -> Option<u64> {
        let (mut places, mut soonest) = (Vec::new(), None);
        self.attention.moving.take_into(&mut places);
        for at in places {
            let looks = [self.follow_epoch(at), self.stage(at), self.drive(at, out)];
            if let Some(ms) = looks.into_iter().flatten().min() {
                self.attention.moving.insert(at);
                soonest = soonest.into_iter().chain([ms]).min();
            }
        }
        soonest
    }

    /// Begins the background work of a replica anew when its range has changed.
    fn follow_epoch(&mut self, at: usize) -> Option<u64> {
        let member = &mut self.members[at];
        let epoch = member.group.machine.apply.state().epoch();
        if std::mem::replace(&mut member.jobs.epoch, epoch).max(FIRST_EPOCH) != epoch {
            (member.sweep, member.collector) = Default::default();
            member.jobs.is_cut = true;
        }
        if member.jobs.is_cut && !member.is_sealing() {
            member.jobs.is_cut = false;
            member.group.machine.apply.note_cut_tables();
            self.mark(at);
        }
        self.members[at].jobs.is_cut.then_some(REPEAT_MS)
    }

    fn drive(&mut self, at: usize, out: &mut impl Replies) -> Option<u64> {
        let (catalog, group) = (self.catalog()?.clone(), self.members[at].group.id.0);
        let Some((id, job)) = catalog.job_of(group) else {
            catalog.groups.get(&group).filter(|record| record.slots.is_empty())?;
            self.linger(at);
            return Some(LINGER_LOOK_MS);
        };
        let member = &mut self.members[at];
        if job.phase == Phase::Handing && job.source == group && member.jobs.flushed_for < id {
            // Less is left to flush under the fence.
            member.jobs.flushed_for = id;
            self.request_seal(at);
        }
        if !self.members[at].may_propose() || self.wal.writable().is_err() {
            self.members[at].jobs.waiting = None;
            return Some(REPEAT_MS);
        }
        // Only a group that is awake knows which replicas answer.
        self.members[at].used.attended_ticks = self.members[at].used.attended_ticks.max(ELECTION_TICKS);
        self.wake(at);
        let is_placed = matches!(job.phase, Phase::Placing | Phase::Handing)
            && job.voters.as_ref().is_some_and(|voters| self.steer(at, (id, job), voters));
        let progress = match (job.phase, &job.hand_over, job.source == group) {
            (Phase::Planned, ..) if job.anchor() == group => self.locate(at, id),
            (Phase::Placing, None, _) => is_placed.then_some(Progress::Ended { job: id, phase: job.phase }),
            (Phase::Placing, ..) => {
                (is_placed && job.anchor() != group).then_some(Progress::Placed { job: id })
            }
            (Phase::Handing, Some(hand_over), true) => self.fence(at, (id, job), hand_over, is_placed, out),
            (Phase::Handing, Some(_), false) => self.decide(at, (id, job), is_placed, out),
            (Phase::Releasing | Phase::Reverting, _, true) => self.release(at, (id, job), out),
            _ => None,
        };
        progress.into_iter().for_each(|progress| self.report(at, progress));
        Some(if self.members[at].group.is_locked_for_step() || job.phase == Phase::Handing {
            POLL_MS
        } else {
            REPEAT_MS
        })
    }

    fn report(&mut self, at: usize, progress: Progress) {
        let (reported, now) = (&mut self.members[at].jobs.reported, self.now.mono);
        reported.retain(|(_, at)| now < at.plus_millis(REPEAT_MS));
        if reported.iter().all(|(before, _)| *before != progress) {
            reported.push((progress.clone(), now));
            self.send_note(Note::Progress(progress));
        }
    }

    /// A group without slots stays while requests may be retried at it, and while it holds decisions.
    fn linger(&mut self, at: usize) {
        let Member { group, jobs, .. } = &mut self.members[at];
        let has_waited = jobs.waited_ms(Wait::Retirement, self.now.mono) >= self.options.linger_ms;
        let state = group.machine.apply.state();
        if has_waited && group.leads_ready() && state.transactions.open.is_empty() && state.owned().is_empty()
        {
            let unused = Progress::Unused { group: group.id.0 };
            self.report(at, unused);
        }
    }

    fn locate(&self, at: usize, job: u64) -> Option<Progress> {
        let member = &self.members[at];
        let goal = Some(member.group.configuration.goal()).filter(|_| !self.is_changing(member))?;
        let nodes = goal.voters.iter().map(|voter| voter.node().0).collect();
        let members_version = member.group.configuration.members.version;
        Some(Progress::Located { job, voters: Voters { nodes, is_pinned: goal.is_pinned }, members_version })
    }

    /// Leads a group to the voters of its job. Returns whether it has them.
    fn steer(&mut self, at: usize, (id, job): (u64, &Job), wanted: &Voters) -> bool {
        let (group, now) = (&self.members[at].group, &self.members[at].group.configuration);
        let (members, mut goal) = (&self.peers.members, now.goal());
        let is_current =
            now.members.version >= members.version && now.members.time_shift_ms == members.time_shift_ms;
        if !is_current || !now.outgoing.is_empty() || !group.node.takes_changes() {
            return false;
        }
        let replicas = now.members.replicas.iter().copied();
        let voters: Vec<_> = replicas.filter(|replica| wanted.nodes.contains(&replica.node().0)).collect();
        // Only a move decides whether the scheduler may move the group again.
        let is_pinned = if job.hand_over.is_some() { goal.is_pinned } else { wanted.is_pinned };
        // Otherwise a hand-over would take away the voter that a growing cluster has just added.
        let is_outdated = job.members_version.is_some_and(|version| version < now.members.version);
        if is_outdated || voters.len() < wanted.nodes.len() {
            self.report(
                at,
                Progress::Stuck { job: id, why: "the members of the cluster have changed".to_owned() },
            );
            return false;
        }
        if job.kind.is_some() && goal.is_pinned && !wanted.is_pinned {
            self.report(at, Progress::Stuck { job: id, why: "an operator has placed the group".to_owned() });
            return false;
        }
        if goal.voters == voters && goal.is_pinned == is_pinned {
            return now.is_settled();
        }
        // A new voter counts only once it has caught up.
        let answers = |voter: &&_| group.is_well(**voter, self.now.mono) || !now.voters.contains(voter);
        if voters.iter().filter(answers).count() > voters.len() / 2 {
            goal.learners.retain(|learner| !voters.contains(learner));
            self.aim_at(at, Placement { voters, is_pinned, ..goal });
        }
        false
    }

    fn aim_at(&mut self, at: usize, placement: Placement) {
        let next =
            Configuration { placement: Some(placement), ..self.members[at].group.configuration.clone() };
        self.propose_configuration(at, &next);
    }

    /// The source's part of the phase `Handing`.
    fn fence(
        &mut self,
        at: usize,
        (id, job): (u64, &Job),
        HandOver { target, slots }: &HandOver,
        is_placed: bool,
        out: &mut impl Replies,
    ) -> Option<Progress> {
        let (member, now) = (&mut self.members[at], self.now.mono);
        let tenure = &member.group.machine.apply.state().tenure;
        let stuck = |why: &str| Progress::Stuck { job: id, why: why.to_owned() };
        if tenure.fence.is_some() || tenure.epoch >= id {
            let is_overdue = member.jobs.waited_ms(Wait::Decision(id), now) >= FENCED_MS_MAX;
            return is_overdue
                .then(|| stuck("a quorum did not get the rows in time; check the disks of its nodes"));
        }
        if member.jobs.waited_ms(Wait::Fence(id), now) >= UNFENCED_MS_MAX {
            return Some(stuck(
                "the range could not be fenced in time; check `pinionctl locks` and the disks",
            ));
        }
        // Under load one flush follows another, so the wait for the early one is limited.
        let is_flushed = !member.is_sealing() || member.jobs.waited_ms(Wait::Fence(id), now) >= FENCED_MS_MAX;
        if is_placed && is_flushed && job.abandon.is_none() {
            let fence = Fence { job: id, target: *target, slots: slots.clone() };
            self.propose_step(at, &Step::Fence(fence), None, out);
        }
        None
    }

    /// The target's part of the phase `Handing`.
    fn decide(
        &mut self,
        at: usize,
        (id, job): (u64, &Job),
        is_placed: bool,
        out: &mut impl Replies,
    ) -> Option<Progress> {
        let (checkpoint, member) = (self.checkpoint_for(at), &mut self.members[at]);
        let apply = &member.group.machine.apply;
        let ((decided, is_adopted), abandon) = (apply.state().tenure.decision, Step::Abandon { job: id });
        if decided >= id {
            return (decided == id).then_some(Progress::Decided { job: id, is_adopted });
        }
        if job.abandon.is_some() {
            // It changes no epoch, so it needs no lock.
            if member.jobs.tries(&abandon, self.now.mono) {
                if !self.propose_control(at, &Control::HandOver { step: &to_json(&abandon) }) {
                    self.members[at].jobs.tried = None;
                }
                self.mark(at);
            }
        } else if is_placed && member.is_staged(id) {
            let (adopt, source) = apply.adoption(checkpoint.filter(|checkpoint| checkpoint.job == id)?)?;
            self.propose_step(at, &adopt, Some(&source), out);
        }
        None
    }

    /// The source's last part of a job.
    fn release(&mut self, at: usize, (id, job): (u64, &Job), out: &mut impl Replies) -> Option<Progress> {
        let (group, is_adopted) = (&self.members[at].group, job.phase == Phase::Releasing);
        let (now, mut goal) = (&group.configuration, group.configuration.goal());
        if let Some(hand_over) = job.hand_over.as_ref().filter(|_| group.machine.apply.state().epoch() < id) {
            let slots = if is_adopted { hand_over.slots.clone() } else { 0..0 };
            self.propose_step(at, &Step::Release { job: id, slots }, None, out);
            return None;
        }
        // A replica that never catches up must not keep the group changing: the present voters stay.
        let is_aimed =
            |voters: &Voters| goal.voters.iter().map(|voter| voter.node().0).eq(voters.nodes.iter().copied());
        let is_sound = now.voters.iter().all(|voter| now.members.replicas.contains(voter));
        // A group may be gaining a voter because the cluster has grown, and not because of its hand-over.
        let is_growing = job.hand_over.is_some() && goal.voters.len() > now.voters.len();
        let is_moving = goal.voters != now.voters && job.voters.as_ref().is_some_and(is_aimed);
        if !is_adopted && is_moving && is_sound && !is_growing {
            if now.outgoing.is_empty() && group.node.takes_changes() {
                goal.voters.clone_from(&now.voters);
                self.aim_at(at, goal);
            }
            return None;
        }
        Some(Progress::Ended { job: id, phase: job.phase })
    }

    /// Locks the group for a step, and proposes the step once the lock is held.
    fn propose_step(&mut self, at: usize, step: &Step, floor: Option<&State>, out: &mut impl Replies) {
        let moment =
            super::moment(&self.options, &self.word, &self.fetched, &self.peers, self.now.mono, None);
        let Member { group, jobs, .. } = &mut self.members[at];
        if !group.is_locked_for_step() && jobs.tries(step, moment.mono) {
            group.lock_for_step(moment.mono);
        }
        group.admit(&moment, self.time_ms, out);
        group.propose_step(step, floor, &moment);
        self.mark(at);
    }
}
