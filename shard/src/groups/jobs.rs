//! What the leader of a group does for its job.
//!
//! A leader keeps nothing of a job that it could not see again. It compares the phase in the catalog
//! with the state of its group, logs the step that is missing, and reports when none is. So a new leader
//! goes on where the old one stopped (S4).

mod removal;
mod staging;

use pinion_io::Mono;
use pinion_state::apply::{Fence, HandOverStep};
use pinion_state::catalog::{FIRST_EPOCH, HandOver, Job, Phase, Progress};
use pinion_state::encoding::to_json;
use pinion_state::limits::{FENCED_MS_MAX, UNFENCED_MS_MAX};
use pinion_state::members::Level;
use pinion_state::membership::Voters;
use pinion_state::placement::Placement;
use pinion_state::{Configuration, Control, ReplicaId, Replies, State};
pub(super) use removal::CheckpointRemoval;
use staging::Staging;

use super::env::{Env, POLL_MS};
use crate::cluster_view::board::Note;
use crate::group::Group;
use crate::limits::{FENCE_RETRY_MS_MAX, STEP_LOCK_MS};

/// How often a leader repeats a report, and looks at replicas that move, in milliseconds.
const REPEAT_MS: u64 = 50;
/// How often a group without slots looks whether it can be retired, in milliseconds.
const LINGER_LOOK_MS: u64 = 500;
/// A healthy new replica can take seconds to begin its copy or to be promoted, however short `dead-after` is.
const STALL_MS_MIN: u64 = 10_000;
/// The leader of a target waits this long for its own checkpoint, once a majority of the others has theirs.
const OWN_CHECKPOINT_MS_MAX: u64 = 200;

/// What a replica remembers of its part in jobs.
#[derive(Default)]
pub(super) struct Jobs {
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
    tried: Option<(HandOverStep, Mono, u64)>,
}

/// What a leader needs to notice that new replicas make no progress.
#[derive(Clone, Copy)]
pub(super) struct StallWatch {
    /// `None` if stalled jobs are not abandoned.
    pub limit_ms: Option<u64>,
    /// The snapshot pieces that the leader has sent so far.
    pub pieces_given: u64,
}

/// What a leader waits for, with the job.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Wait {
    /// The second number changes while new replicas catch up.
    Replicas(u64, u64),
    Fence(u64),
    Decision(u64),
    OwnCheckpoint(u64),
    Retirement,
}

impl Jobs {
    fn waited_ms(&mut self, wait: Wait, now: Mono) -> u64 {
        self.waiting.take_if(|(before, _)| *before != wait);
        now.nanos_since(self.waiting.get_or_insert((wait, now)).1) / 1_000_000
    }

    /// Whether a step may be tried now. After a try, requests get at least as much time as it may have taken.
    fn tries(&mut self, step: &HandOverStep, now: Mono) -> bool {
        let pause_ms = match self.tried.as_ref().filter(|(tried, ..)| tried == step) {
            Some(&(_, at, pause_ms)) if now < at.plus_millis(pause_ms) => return false,
            // Only before the fence does the source serve, so that a pause helps its clients.
            Some((HandOverStep::Fence(_), _, pause_ms)) => FENCE_RETRY_MS_MAX.min(2 * pause_ms),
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

impl Jobs {
    /// Whether what the replica has applied needs work here, whatever the catalog says.
    #[inline]
    pub fn has_work(&self, group: &Group) -> bool {
        let (apply, tenure) = (&group.machine.apply, &group.machine.apply.state().tenure);
        tenure.epoch != self.epoch.max(FIRST_EPOCH) || tenure.fence.is_some() || apply.awaited().is_some()
    }

    /// Whether the replica is the one that advances a job of its group.
    pub fn leads_job(group: &Group, env: &Env) -> bool {
        group.may_propose()
            && env.wal.writable().is_ok()
            && env.catalog().is_some_and(|catalog| catalog.job_of(group.id.0).is_some())
    }

    /// Returns whether the range has changed since the last call.
    pub fn follow_epoch(&mut self, group: &Group) -> bool {
        let epoch = group.machine.apply.state().epoch();
        let has_changed = std::mem::replace(&mut self.epoch, epoch).max(FIRST_EPOCH) != epoch;
        self.is_cut |= has_changed;
        has_changed
    }

    /// Counts the unused parts of cut tables as garbage. Returns when to look again, in milliseconds.
    pub fn count_cut_tables(&mut self, group: &mut Group, env: &mut Env) -> Option<u64> {
        if self.is_cut && !group.is_sealing() {
            self.is_cut = false;
            group.machine.apply.note_cut_tables();
            env.mark(group);
        }
        self.is_cut.then_some(REPEAT_MS)
    }

    /// Takes the next step of the group's job. Returns when to look again, in milliseconds.
    pub fn drive(
        &mut self,
        group: &mut Group,
        env: &mut Env,
        stall: StallWatch,
        out: &mut dyn Replies,
    ) -> Option<u64> {
        let (catalog, own) = (env.catalog()?.clone(), group.id.0);
        let Some((id, job)) = catalog.job_of(own) else {
            catalog.groups.get(&own).filter(|record| record.slots.is_empty())?;
            self.linger(group, env);
            return Some(LINGER_LOOK_MS);
        };
        if job.phase == Phase::Handing && job.source == own && self.flushed_for < id {
            // Less is left to flush under the fence.
            self.flushed_for = id;
            env.request_seal(group);
        }
        if !Self::leads_job(group, env) {
            self.waiting = None;
            return Some(REPEAT_MS);
        }

        let is_placed = matches!(job.phase, Phase::Placing | Phase::Handing)
            && job.voters.as_ref().is_some_and(|voters| self.steer(group, env, (id, job), voters));
        let progress = match (job.phase, &job.hand_over, job.source == own) {
            (Phase::Planned, ..) if job.anchor() == own => Self::locate(group, env, id),
            (_, None, _) => Self::end_move(group, env, (id, job), is_placed),
            _ if group.configuration.members.level < Level::MIN => None,
            (Phase::Placing, ..) => {
                (is_placed && job.anchor() != own).then_some(Progress::Placed { job: id })
            }
            // The source would stay fenced until its time is up.
            (Phase::Handing, ..)
                if job.abandon.is_none()
                    && !group.machine.apply.state().tenure.has_finished(id)
                    && group.lacks_quorum_of_disks(env.now.mono) =>
            {
                let why = "too few voters have the rows and a working disk; check the disks of its nodes";
                Some(Progress::Stuck { job: id, why: why.to_owned() })
            }
            (Phase::Handing, Some(hand_over), true) => {
                self.fence(group, env, (id, job), hand_over, is_placed, out)
            }
            (Phase::Handing, Some(_), false) => self.decide(group, env, (id, job), is_placed, out),
            (Phase::Releasing | Phase::Reverting, _, true) => self.release(group, env, (id, job), out),
            _ => None,
        };
        let is_watched = job.phase == Phase::Placing && job.source == own && job.kind.is_some();
        let progress =
            progress.or_else(|| is_watched.then(|| self.check_progress(group, env, id, stall)).flatten());
        progress.into_iter().for_each(|progress| self.report(env, progress));
        Some(if group.is_locked_for_step() || job.phase == Phase::Handing { POLL_MS } else { REPEAT_MS })
    }

    fn report(&mut self, env: &mut Env, progress: Progress) {
        let (reported, now) = (&mut self.reported, env.now.mono);
        reported.retain(|(_, at)| now < at.plus_millis(REPEAT_MS));
        if reported.iter().all(|(before, _)| *before != progress) {
            reported.push((progress.clone(), now));
            env.send_note(Note::Progress(progress));
        }
    }

    /// A group without slots stays while requests may be retried at it, and while it holds decisions or the only copy of a reply.
    fn linger(&mut self, group: &mut Group, env: &mut Env) {
        let has_waited = self.waited_ms(Wait::Retirement, env.now.mono) >= env.options.linger_ms;
        let state = group.machine.apply.state();
        if has_waited
            && group.leads_ready()
            && state.transactions.open.is_empty()
            && state.owned().is_empty()
            && !group.machine.apply.streams_logged_read(env.time_ms)
        {
            let unused = Progress::Unused { group: group.id.0 };
            self.report(env, unused);
        }
    }

    fn locate(group: &Group, env: &Env, job: u64) -> Option<Progress> {
        let goal = (!env.is_changing(group)).then(|| group.configuration.goal())?;
        let nodes = goal.voters.iter().map(|voter| voter.node().0).collect();
        let members_version = env.members_of(&group.configuration)?.version;
        Some(Progress::Located { job, voters: Voters { nodes, is_pinned: goal.is_pinned }, members_version })
    }

    /// Leads a group to the voters of its job. Returns whether it has them.
    fn steer(&mut self, group: &mut Group, env: &mut Env, (id, job): (u64, &Job), wanted: &Voters) -> bool {
        let now = &group.configuration;
        // The catalog of this node may lag.
        if now.ended_job >= id || group.machine.apply.state().tenure.has_finished(id) {
            return false;
        }
        let (Some(members), mut goal) = (env.members_of(now), now.goal()) else { return false };
        let is_current =
            !env.leader_lags(group) && now.members.time_shift_ms == env.peers.members.time_shift_ms;
        if !is_current || !now.outgoing.is_empty() || !group.node.takes_changes() {
            return false;
        }
        let replicas = members.replicas.iter().copied();
        let voters: Vec<_> = replicas.filter(|replica| wanted.nodes.contains(&replica.node().0)).collect();
        // Otherwise a hand-over would take away the voter that a growing cluster has just added.
        let is_outdated = job.members_version.is_some_and(|version| version < members.version);
        if is_outdated || voters.len() < wanted.nodes.len() {
            self.report(
                env,
                Progress::Stuck { job: id, why: "the members of the cluster have changed".to_owned() },
            );
            return false;
        }
        if job.kind.is_some() && goal.is_pinned && !wanted.is_pinned {
            self.report(env, Progress::Stuck { job: id, why: "an operator has placed the group".to_owned() });
            return false;
        }
        if goal.voters == voters {
            return now.is_settled();
        }
        // A new voter counts only once it has caught up.
        let answers = |voter: &&_| group.is_well(**voter, env.now.mono) || !now.voters.contains(voter);
        if voters.iter().filter(answers).count() > voters.len() / 2 {
            goal.learners.retain(|learner| !voters.contains(learner));
            Self::aim_at(group, env, Placement { voters, ..goal }, id - 1);
        }
        false
    }

    /// Proposes a placement. The jobs up to `ended_job` can no longer change it.
    fn aim_at(group: &mut Group, env: &mut Env, goal: Placement, ended_job: u64) {
        let now = &group.configuration;
        let placement = if goal == now.goal() { now.placement.clone() } else { Some(goal) };
        let next = Configuration { placement, ended_job, ..now.clone() };
        if next != *now {
            env.propose_configuration(group, &next);
        }
    }

    /// Gives up a job whose new replicas have received nothing for `dead-after`.
    fn check_progress(&mut self, group: &Group, env: &Env, job: u64, stall: StallWatch) -> Option<Progress> {
        let limit_ms = stall.limit_ms?.max(STALL_MS_MIN);
        let joining =
            group.configuration.learners.iter().filter(|it| !group.configuration.keeps_learning(**it));
        let entries: u64 = joining.filter_map(|it| group.node.confirmed_by(*it)).map(|index| index.0).sum();
        let waited_ms = self.waited_ms(Wait::Replicas(job, entries + stall.pieces_given), env.now.mono);
        let why = "its new replicas made no progress; check the disks and the network of their nodes";
        (waited_ms >= limit_ms).then(|| Progress::Stuck { job, why: why.to_owned() })
    }

    /// Logs the end of a move in the group, and then reports it. The pin changes only in that entry.
    fn end_move(
        group: &mut Group,
        env: &mut Env,
        (id, job): (u64, &Job),
        is_placed: bool,
    ) -> Option<Progress> {
        let wanted = job.voters.as_ref()?;
        let (now, goal) = (&group.configuration, group.configuration.goal());
        if now.ended_job >= id {
            // A request to abandon the move may have come too late.
            let is_done = are_on(&now.voters, wanted) && goal.is_pinned == wanted.is_pinned;
            return Some(Progress::Ended { job: id, is_done, epoch: group.machine.apply.state().epoch() });
        }
        if is_placed {
            Self::aim_at(group, env, Placement { is_pinned: wanted.is_pinned, ..goal }, id);
        } else if job.phase == Phase::Reverting {
            Self::stop_moving(group, env, (id, job));
        }
        None
    }

    /// Ends the placing of an abandoned job. The present voters stay, because a new one may never catch up.
    fn stop_moving(group: &mut Group, env: &mut Env, (id, job): (u64, &Job)) {
        let (now, mut goal) = (&group.configuration, group.configuration.goal());
        if !now.outgoing.is_empty() || !group.node.takes_changes() {
            return;
        }
        let is_aimed = job.voters.as_ref().is_some_and(|wanted| are_on(&goal.voters, wanted));
        let Some(members) = env.members_of(now) else { return };
        let are_members = now.voters.iter().all(|voter| members.replicas.contains(voter));
        // A group may be gaining a voter because the cluster has grown, and not because of its hand-over.
        let is_growing = job.hand_over.is_some() && goal.voters.len() > now.voters.len();
        if is_aimed && are_members && !is_growing {
            goal.voters.clone_from(&now.voters);
        }
        Self::aim_at(group, env, goal, id);
    }

    /// The source's part of the phase `Handing`.
    fn fence(
        &mut self,
        group: &mut Group,
        env: &mut Env,
        (id, job): (u64, &Job),
        HandOver { target, slots }: &HandOver,
        is_placed: bool,
        out: &mut dyn Replies,
    ) -> Option<Progress> {
        let now = env.now.mono;
        let tenure = &group.machine.apply.state().tenure;
        let stuck = |why: &str| Progress::Stuck { job: id, why: why.to_owned() };
        if tenure.fence.is_some() || tenure.has_finished(id) {
            let is_overdue = self.waited_ms(Wait::Decision(id), now) >= FENCED_MS_MAX;
            return is_overdue
                .then(|| stuck("a quorum did not get the rows in time; check the disks of its nodes"));
        }
        if self.waited_ms(Wait::Fence(id), now) >= UNFENCED_MS_MAX {
            return Some(stuck(
                "the range could not be fenced in time; check `pinionctl locks` and the disks",
            ));
        }
        // Under load, flushes and transactions follow each other, so the wait for them is limited.
        let is_busy = group.is_sealing() || (group.expects_retried_lock(now) && !group.is_locked_for_step());
        let is_due = !is_busy || self.waited_ms(Wait::Fence(id), now) >= FENCED_MS_MAX;
        if is_placed && is_due && job.abandon.is_none() {
            let fence = Fence { job: id, target: *target, slots: slots.clone() };
            self.propose_step(group, env, &HandOverStep::Fence(fence), None, out);
        }
        None
    }

    /// The target's part of the phase `Handing`.
    fn decide(
        &mut self,
        group: &mut Group,
        env: &mut Env,
        (id, job): (u64, &Job),
        is_placed: bool,
        out: &mut dyn Replies,
    ) -> Option<Progress> {
        let checkpoint = Staging::checkpoint_for(group, env);
        let apply = &group.machine.apply;
        let (decided, is_adopted) = apply.state().tenure.decision;
        if decided >= id {
            return (decided == id).then_some(Progress::Decided { job: id, is_adopted });
        }
        if job.abandon.is_some() {
            self.propose_abandon(group, env, id);
        } else if is_placed && self.staging.is_staged(group, id) {
            let (adopt, source) = apply.adoption(checkpoint.filter(|checkpoint| checkpoint.job == id)?)?;
            self.propose_step(group, env, &adopt, Some(&source), out);
        } else if let Some(heir) = self.staging.abler_leader(group, id).filter(|_| is_placed)
            && self.waited_ms(Wait::OwnCheckpoint(id), env.now.mono) >= OWN_CHECKPOINT_MS_MAX
        {
            // This node's replica of the source lags or is in repair, and the range would stay fenced meanwhile.
            env.hand_over_to(group, heir);
        }
        None
    }

    /// The source's last part of a hand-over.
    fn release(
        &mut self,
        group: &mut Group,
        env: &mut Env,
        (id, job): (u64, &Job),
        out: &mut dyn Replies,
    ) -> Option<Progress> {
        let is_done = job.phase == Phase::Releasing;
        let tenure = &group.machine.apply.state().tenure;
        if tenure.epoch < id && (is_done || tenure.fence.as_ref().is_some_and(|fence| fence.job == id)) {
            let slots = if is_done { job.hand_over.as_ref()?.slots.clone() } else { 0..0 };
            self.propose_step(group, env, &HandOverStep::Release { job: id, slots }, None, out);
        } else if !tenure.has_finished(id) {
            // The lock may be the reason why the job was abandoned.
            self.propose_abandon(group, env, id);
        } else if !is_done && group.configuration.ended_job < id {
            Self::stop_moving(group, env, (id, job));
        } else {
            return Some(Progress::Ended { job: id, is_done, epoch: tenure.epoch });
        }
        None
    }

    /// This step changes no epoch, so it needs no lock.
    fn propose_abandon(&mut self, group: &mut Group, env: &mut Env, job: u64) {
        let step = HandOverStep::Abandon { job };
        if self.tries(&step, env.now.mono) {
            if !env.propose_control(group, &Control::HandOver { step: &to_json(&step) }) {
                self.tried = None;
            }
            env.mark(group);
        }
    }

    /// Locks the group for a step, and proposes the step once the lock is held.
    fn propose_step(
        &mut self,
        group: &mut Group,
        env: &mut Env,
        step: &HandOverStep,
        floor: Option<&State>,
        out: &mut dyn Replies,
    ) {
        let moment = env.moment(None);
        if !group.is_locked_for_step() && self.tries(step, moment.mono) {
            group.lock_for_step(moment.mono);
        }
        group.admit(&moment, env.time_ms, out);
        group.propose_step(step, floor, &moment);
        env.mark(group);
    }
}
