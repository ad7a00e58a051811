//! What the leader of a group proposes or reports. It follows `jobs.rs` and `follow_members` in
//! `shard/src/groups`, and keeps their function names.

use pinion_state::apply::Fence;
use pinion_state::catalog::{HandOver, Job, Phase, Progress, Voters};
use pinion_state::placement::{Placement, Rule};
use pinion_state::{Configuration, State};
use pinion_wal::GroupId;

use super::committed::{Change, Committed, Guard, index_of};
use super::log::{Entry, Log, nodes_of, replicas_on};
use super::{Bounds, Bug, SLOT};
use crate::set::Set;

pub struct Leader<'a> {
    pub bounds: &'a Bounds,
    pub committed: &'a Committed,
    pub group: u32,
    pub log: &'a Log,
    /// The state that it has applied.
    pub state: &'a State,
}

pub fn nodes_in(voters: &Voters) -> Set {
    Set::of(voters.nodes.iter().map(|node| *node as usize))
}

impl Leader<'_> {
    /// The next step of a job, as one version of the catalog shows it.
    pub fn drive(&self, id: u64, job: &Job) -> Option<Change> {
        let now = &self.log.configuration;
        let has_ended = now.ended_job >= id || self.state.tenure.has_finished(id);
        let steers = matches!(job.phase, Phase::Placing | Phase::Handing)
            && (!has_ended || self.bounds.has(Bug::EndedJobMovesVoters))
            && now.outgoing.is_empty();
        let wanted = job.voters.as_ref().filter(|_| steers).map(nodes_in);
        if let Some(wanted) = wanted.filter(|wanted| *wanted != nodes_of(&now.goal().voters)) {
            return self.aim_at(wanted, id - 1, Guard::MajorityAnswers(wanted));
        }
        let is_placed = wanted.is_some() && now.is_settled();
        match (job.phase, &job.hand_over, job.source == self.group) {
            (Phase::Planned, ..) if job.anchor() == self.group => self.locate(id),
            (_, None, _) => self.end_move(id, job, is_placed),
            (Phase::Placing, ..) => (is_placed && job.anchor() != self.group)
                .then_some(Change::Report(Progress::Placed { job: id })),
            (Phase::Handing, Some(hand_over), true) => self.fence(id, job, hand_over, is_placed),
            (Phase::Handing, Some(hand_over), false) => self.decide(id, job, hand_over, is_placed),
            (Phase::Releasing | Phase::Reverting, Some(hand_over), true) => self.release(id, job, hand_over),
            _ => None,
        }
    }

    /// The next configuration, if these learners have caught up.
    pub fn follow_members(&self, caught_up: Set) -> Option<Change> {
        let (now, rule) = (&self.log.configuration, Rule { group: GroupId(self.group), factor: 3 });
        let next = now.next(&now.members, rule, |replica| caught_up.has(replica.node().0 as usize))?;
        let guard = if now.outgoing.is_empty() && next.outgoing.is_empty() {
            Guard::None
        } else {
            Guard::Copies { caught_up, voters: nodes_of(&next.voters) }
        };
        Some(Change::Configure(next.into(), guard))
    }

    fn locate(&self, job: u64) -> Option<Change> {
        let voters =
            Voters { nodes: self.log.voters.iter().map(|node| node as u64).collect(), is_pinned: false };
        let located = Progress::Located { job, voters, members_version: 0 };
        self.log.configuration.is_settled().then_some(Change::Report(located))
    }

    fn aim_at(&self, voters: Set, ended_job: u64, guard: Guard) -> Option<Change> {
        let now = &self.log.configuration;
        let placement = Some(Placement { voters: replicas_on(voters), ..now.goal() });
        let next = Configuration { placement, ended_job, ..now.clone() };
        (next != *now).then(|| Change::Configure(next.into(), guard))
    }

    fn end_move(&self, id: u64, job: &Job, is_placed: bool) -> Option<Change> {
        let wanted = nodes_in(job.voters.as_ref()?);
        if self.log.configuration.ended_job >= id {
            let is_done = self.log.voters == wanted;
            Some(Change::Report(Progress::Ended { job: id, is_done, epoch: self.state.epoch() }))
        } else if is_placed {
            self.aim_at(wanted, id, Guard::None)
        } else {
            self.stop_moving(id, job).filter(|_| job.phase == Phase::Reverting)
        }
    }

    fn stop_moving(&self, id: u64, job: &Job) -> Option<Change> {
        let goal = nodes_of(&self.log.configuration.goal().voters);
        let is_aimed = job.voters.as_ref().map(nodes_in) == Some(goal);
        let is_growing = job.hand_over.is_some() && goal.len() > self.log.voters.len();
        let voters = if is_aimed && !is_growing { self.log.voters } else { goal };
        self.aim_at(voters, id, Guard::None).filter(|_| self.log.outgoing.is_empty())
    }

    fn fence(&self, id: u64, job: &Job, hand_over: &HandOver, is_placed: bool) -> Option<Change> {
        let tenure = &self.state.tenure;
        let fence = Fence { job: id, target: hand_over.target, slots: hand_over.slots.clone() };
        (tenure.fence.is_none() && !tenure.has_finished(id) && is_placed && job.abandon.is_none())
            .then_some(Change::Append(Entry::Fence(fence), Guard::None))
    }

    fn decide(&self, id: u64, job: &Job, hand_over: &HandOver, is_placed: bool) -> Option<Change> {
        let (decided, is_adopted) = self.state.tenure.decision;
        if decided >= id {
            return (decided == id).then_some(Change::Report(Progress::Decided { job: id, is_adopted }));
        }
        if job.abandon.is_some() {
            return Some(if self.bounds.has(Bug::TargetSkipsAbandon) {
                Change::Report(Progress::Decided { job: id, is_adopted: false })
            } else {
                Change::Append(Entry::Abandon { job: id }, Guard::None)
            });
        }
        let source = self.committed.logs[index_of(job.source)].as_ref()?;
        // Before the fence, no checkpoint exists that could satisfy the guard.
        let was_fenced = source.entries.iter().any(|it| matches!(it, Entry::Fence(fence) if fence.job == id));
        let has_write = source.has_write_at_fence && hand_over.slots.contains(&SLOT.0);
        let adopt = Entry::Adopt { job: id, slots: hand_over.slots.clone(), has_write };
        (is_placed && was_fenced).then_some(Change::Append(adopt, Guard::Staged { job: id as usize }))
    }

    fn release(&self, id: u64, job: &Job, hand_over: &HandOver) -> Option<Change> {
        let (tenure, is_done) = (&self.state.tenure, job.phase == Phase::Releasing);
        if tenure.epoch < id && (is_done || tenure.fence.as_ref().is_some_and(|fence| fence.job == id)) {
            let slots = if is_done { hand_over.slots.clone() } else { 0..0 };
            Some(Change::Append(Entry::Release { job: id, slots }, Guard::None))
        } else if !tenure.has_finished(id) {
            Some(Change::Append(Entry::Abandon { job: id }, Guard::None))
        } else if !is_done && self.log.configuration.ended_job < id {
            self.stop_moving(id, job)
        } else {
            Some(Change::Report(Progress::Ended { job: id, is_done, epoch: tenure.epoch }))
        }
    }
}
