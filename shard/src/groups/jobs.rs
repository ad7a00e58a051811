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
use crate::catalog::{FIRST_EPOCH, HandOver, Job, Phase, Progress, Voters, to_json};
use crate::limits::{ELECTION_TICKS, FENCE_RETRY_MS_MAX, FENCED_MS_MAX, STEP_LOCK_MS, UNFENCED_MS_MAX};
use crate::members::Level;
use crate::placement::Placement;
use crate::register::board::Note;
use crate::scheduler::Kind;
use crate::{Configuration, Control, ReplicaId, Replies};

/// How often a leader repeats a report, and looks at replicas that move, in milliseconds.
const REPEAT_MS: u64 = 50;
/// How often a group without slots looks whether it can be retired, in milliseconds.
const LINGER_LOOK_MS: u64 = 500;
/// A healthy new replica can take seconds to begin its copy or to be promoted, however short `dead-after` is.
const STALL_MS_MIN: u64 = 10_000;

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
    /// When it last asked for the lock of a step, or proposed one that needs none, and the
    /// milliseconds until it may do that again.
    tried: Option<(Step, Mono, u64)>,
}

/// What a leader waits for, with the job.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Wait {
    /// The second number changes while new replicas catch up.
    Replicas(u64, u64),
    Fence(u64),
    Decision(u64),
    Retirement,
}

impl JobState {
    fn waited_ms(&mut self, wait: Wait, now: Mono) -> u64 {
        self.waiting.take_if(|(before, _)| *before != wait);
        now.nanos_since(self.waiting.get_or_insert((wait, now)).1) / 1_000_000
    }

    /// Whether a step may be tried now. After a try, requests get at least as much time as it may have taken.
    fn tries(&mut self, step: &Step, now: Mono) -> bool {
        let pause_ms = match self.tried.as_ref().filter(|(tried, ..)| tried == step) {
            Some(&(_, at, pause_ms)) if now < at.plus_millis(pause_ms) => return false,
            // Only before the fence does the source serve, so that a pause helps its clients.
            Some((Step::Fence(_), _, pause_ms)) => FENCE_RETRY_MS_MAX.min(2 * pause_ms),
            _ => 2 * STEP_LOCK_MS,
        };
        self.tried = Some((step.clone(), now, pause_ms));
        true
    }
}

/// Whether these replicas are on exactly the wanted nodes.
fn are_on(replicas: &[ReplicaId], wanted: &Voters) -> bool {
    replicas.iter().map(|replica| replica.node().0).eq(wanted.nodes.iter().copied())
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
            let looks = [self.follow_epoch(at), self.stage(at, out), self.drive(at, out)];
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
        if !self.members[at].group.may_propose() || self.wal.writable().is_err() {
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
            (_, None, _) => self.end_move(at, (id, job), is_placed),
            _ if self.members[at].group.configuration.members.level < Level::OPERATIONS => None,
            (Phase::Placing, ..) => {
                (is_placed && job.anchor() != group).then_some(Progress::Placed { job: id })
            }
            (Phase::Handing, Some(hand_over), true) => self.fence(at, (id, job), hand_over, is_placed, out),
            (Phase::Handing, Some(_), false) => self.decide(at, (id, job), is_placed, out),
            (Phase::Releasing | Phase::Reverting, _, true) => self.release(at, (id, job), out),
            _ => None,
        };
        let is_watched = job.phase == Phase::Placing && job.source == group && job.kind.is_some();
        let progress = progress.or_else(|| is_watched.then(|| self.check_progress(at, id)).flatten());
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
        // The catalog of this node may lag.
        if now.ended_job >= id || group.machine.apply.state().tenure.has_finished(id) {
            return false;
        }
        let (members, mut goal) = (&self.peers.members, now.goal());
        let is_current =
            now.members.version >= members.version && now.members.time_shift_ms == members.time_shift_ms;
        if !is_current || !now.outgoing.is_empty() || !group.node.takes_changes() {
            return false;
        }
        let replicas = now.members.replicas.iter().copied();
        let voters: Vec<_> = replicas.filter(|replica| wanted.nodes.contains(&replica.node().0)).collect();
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
        if goal.voters == voters {
            return now.is_settled();
        }
        // A new voter counts only once it has caught up.
        let answers = |voter: &&_| group.is_well(**voter, self.now.mono) || !now.voters.contains(voter);
        if voters.iter().filter(answers).count() > voters.len() / 2 {
            goal.learners.retain(|learner| !voters.contains(learner));
            self.aim_at(at, Placement { voters, ..goal }, id - 1);
        }
        false
    }

    /// Proposes a placement. The jobs up to `ended_job` can no longer change it.
    fn aim_at(&mut self, at: usize, goal: Placement, ended_job: u64) {
        let now = &self.members[at].group.configuration;
        let placement = if goal == now.goal() { now.placement.clone() } else { Some(goal) };
        // M1: a removed node with an older program may still vote here. The job ends once it has left.
        let ended_job = if now.members.level >= Level::OPERATIONS { ended_job } else { now.ended_job };
        let next = Configuration { placement, ended_job, ..now.clone() };
        if next != *now {
            self.propose_configuration(at, &next);
        }
    }

    /// Gives up a job whose new replicas have received nothing for `dead-after`.
    fn check_progress(&mut self, at: usize, job: u64) -> Option<Progress> {
        let limit_ms = self.scheduling.settings_if_enabled(Kind::Abandon)?.dead_after_ms.max(STALL_MS_MIN);
        let Member { group, snapshots, jobs, .. } = &mut self.members[at];
        let joining =
            group.configuration.learners.iter().filter(|it| !group.configuration.keeps_learning(**it));
        let entries: u64 = joining.filter_map(|it| group.node.confirmed_by(*it)).map(|index| index.0).sum();
        let waited_ms = jobs.waited_ms(Wait::Replicas(job, entries + snapshots.pieces_given), self.now.mono);
        let why = "its new replicas made no progress; check the disks and the network of their nodes";
        (waited_ms >= limit_ms).then(|| Progress::Stuck { job, why: why.to_owned() })
    }

    /// Logs the end of a move in the group, and then reports it. The pin changes only in that entry.
    fn end_move(&mut self, at: usize, (id, job): (u64, &Job), is_placed: bool) -> Option<Progress> {
        let (group, wanted) = (&self.members[at].group, job.voters.as_ref()?);
        let (now, goal) = (&group.configuration, group.configuration.goal());
        if now.ended_job >= id {
            // A request to abandon the move may have come too late.
            let is_done = are_on(&now.voters, wanted) && goal.is_pinned == wanted.is_pinned;
            return Some(Progress::Ended { job: id, is_done, epoch: group.machine.apply.state().epoch() });
        }
        if is_placed {
            self.aim_at(at, Placement { is_pinned: wanted.is_pinned, ..goal }, id);
        } else if job.phase == Phase::Reverting {
            self.stop_moving(at, (id, job));
        }
        None
    }

    /// Ends the placing of an abandoned job. The present voters stay, because a new one may never catch up.
    fn stop_moving(&mut self, at: usize, (id, job): (u64, &Job)) {
        let group = &self.members[at].group;
        let (now, mut goal) = (&group.configuration, group.configuration.goal());
        if !now.outgoing.is_empty() || !group.node.takes_changes() {
            return;
        }
        let is_aimed = job.voters.as_ref().is_some_and(|wanted| are_on(&goal.voters, wanted));
        let are_members = now.voters.iter().all(|voter| now.members.replicas.contains(voter));
        // A group may be gaining a voter because the cluster has grown, and not because of its hand-over.
        let is_growing = job.hand_over.is_some() && goal.voters.len() > now.voters.len();
        if is_aimed && are_members && !is_growing {
            goal.voters.clone_from(&now.voters);
        }
        self.aim_at(at, goal, id);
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
        if tenure.fence.is_some() || tenure.has_finished(id) {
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
        let (decided, is_adopted) = apply.state().tenure.decision;
        if decided >= id {
            return (decided == id).then_some(Progress::Decided { job: id, is_adopted });
        }
        if job.abandon.is_some() {
            self.propose_abandon(at, id);
        } else if is_placed && member.is_staged(id) {
            let (adopt, source) = apply.adoption(checkpoint.filter(|checkpoint| checkpoint.job == id)?)?;
            self.propose_step(at, &adopt, Some(&source), out);
        }
        None
    }

    /// The source's last part of a hand-over.
    fn release(&mut self, at: usize, (id, job): (u64, &Job), out: &mut impl Replies) -> Option<Progress> {
        let (group, is_done) = (&self.members[at].group, job.phase == Phase::Releasing);
        let tenure = &group.machine.apply.state().tenure;
        if tenure.epoch < id && (is_done || tenure.fence.as_ref().is_some_and(|fence| fence.job == id)) {
            let slots = if is_done { job.hand_over.as_ref()?.slots.clone() } else { 0..0 };
            self.propose_step(at, &Step::Release { job: id, slots }, None, out);
        } else if !tenure.has_finished(id) {
            // The lock may be the reason why the job was abandoned.
            self.propose_abandon(at, id);
        } else if !is_done && group.configuration.ended_job < id {
            self.stop_moving(at, (id, job));
        } else {
            return Some(Progress::Ended { job: id, is_done, epoch: tenure.epoch });
        }
        None
    }

    /// This step changes no epoch, so it needs no lock.
    fn propose_abandon(&mut self, at: usize, job: u64) {
        let step = Step::Abandon { job };
        if self.members[at].jobs.tries(&step, self.now.mono) {
            if !self.propose_control(at, &Control::HandOver { step: &to_json(&step) }) {
                self.members[at].jobs.tried = None;
            }
            self.mark(at);
        }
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
