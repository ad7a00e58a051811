//! The origin of a round, and the recovery that leaders run beside it.

use super::gate::{Holder, Stage};
use super::log::{Entry, Record, Vote};
use super::{Bug, GROUPS_MAX, Group, HandOver, Prepared, State, Status, Way};
use crate::set::Set;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Round {
    pub phase: Phase,
    /// The groups that have answered the origin in this phase.
    acknowledged: Set,
    /// The groups that recovery has found prepared, and those that it has found resolved.
    probed: Set,
    resolved: Set,
    /// What each group has logged. A message about a commit carries all of them.
    pub votes: [Vote; GROUPS_MAX],
    /// For each request, the groups that it was sent to.
    pub network: [Set; REQUESTS.len()],
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Phase {
    #[default]
    Idle,
    Preparing,
    /// The origin has given up, and waits for the verdict of the primary.
    Inquiring,
    Resolving,
    Ended,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Request {
    Prepare,
    /// A `Resolve` that commits.
    Commit,
    /// A `Resolve` that aborts.
    Abort,
    Forget,
    /// A `Decide` from the origin, which aborts.
    GiveUp,
    /// The primary asks a secondary for its vote.
    Probe,
    /// A secondary asks the primary for the outcome. The message names the secondary.
    Inquiry,
    DecideCommit,
    DecideAbort,
    /// `Forget` from the primary's recovery. The origin may still ask for the outcome.
    ForgetAwaited,
}

pub const REQUESTS: [Request; 10] = {
    use Request::*;
    [Prepare, Commit, Abort, Forget, GiveUp, Probe, Inquiry, DecideCommit, DecideAbort, ForgetAwaited]
};

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Message {
    pub request: Request,
    pub round: usize,
    pub group: usize,
}

impl Round {
    fn send(&mut self, request: Request, groups: Set) {
        self.network[request as usize] = self.network[request as usize].or(groups);
    }

    fn enter(&mut self, phase: Phase) {
        (self.phase, self.acknowledged) = (phase, Set::EMPTY);
    }

    pub const fn has_sent(&self, request: Request) -> bool {
        !self.network[request as usize].is_empty()
    }
}

impl Prepared {
    pub(super) fn windows_of(&self, round: usize) -> Set {
        Set::of(0..self.windows.len()).filter(|window| self.windows[window].way == Way::Round(round))
    }

    fn participants(&self, round: usize) -> Set {
        self.groups_of(self.windows_of(round))
    }

    fn primary(&self, round: usize) -> Set {
        Set::of([self.primaries[round]])
    }

    pub(super) fn begin_round(&self, state: &mut State, round: usize) {
        self.windows_of(round).iter().for_each(|window| state.send_window(window));
        state.rounds[round].enter(Phase::Preparing);
        state.rounds[round].send(Request::Prepare, self.participants(round));
        if self.has_dead_origins {
            self.end_round(state, round, Status::Unknown);
        }
    }

    pub(super) fn end_round(&self, state: &mut State, round: usize, status: Status) {
        self.windows_of(round).iter().for_each(|window| state.reply(window, status));
        state.rounds[round].enter(Phase::Ended);
    }

    fn abort(&self, state: &mut State, round: usize) {
        state.rounds[round].send(Request::Abort, self.participants(round));
        self.end_round(state, round, Status::Refused);
    }

    /// The origin refuses the dropped windows, and answers those that only write.
    fn commit(&self, state: &mut State, round: usize) {
        let dropped = state.rounds[round].votes.iter().fold(Set::EMPTY, |all, vote| all.or(vote.dropped));
        for window in self.windows_of(round).iter() {
            let access = self.windows[window].access;
            if dropped.has(window) {
                state.reply(window, Status::Refused);
            } else if access.writes == access.keys {
                state.reply(window, Status::Answered);
            }
        }
        state.rounds[round].enter(Phase::Resolving);
        state.rounds[round].send(Request::Commit, self.participants(round));
    }

    pub(super) fn give_up(&self, state: &mut State, round: usize) {
        if self.has(Bug::OriginAbortsWithoutPrimary) {
            return self.abort(state, round);
        }
        state.rounds[round].enter(Phase::Inquiring);
        state.rounds[round].send(Request::GiveUp, self.primary(round));
    }

    pub(super) fn acknowledge_prepare(&self, state: &mut State, round: usize, group: usize) {
        if state.rounds[round].phase != Phase::Preparing {
            return;
        }
        if self.has(Bug::ReplyAfterOnePrepare) {
            self.windows_of(round).iter().for_each(|window| state.reply(window, Status::Answered));
        }
        let own = &mut state.rounds[round];
        own.acknowledged = own.acknowledged.with(group);
        if own.acknowledged == self.participants(round) {
            self.commit(state, round);
        }
    }

    /// No `Prepare` is sent twice, so nobody can commit a round after a refusal.
    pub(super) fn refuse_prepare(&self, state: &mut State, round: usize) {
        if state.rounds[round].phase == Phase::Preparing {
            self.abort(state, round);
        }
    }

    pub(super) fn acknowledge_resolve(&self, state: &mut State, round: usize, group: usize) {
        let (own, all) = (&mut state.rounds[round], self.participants(round));
        if self.has_recovery && group == self.primaries[round] {
            own.send(Request::Commit, all);
        }
        if self.has_timeouts {
            own.resolved = own.resolved.with(group);
            own.send(Request::ForgetAwaited, self.primary(round).filter(|_| own.resolved == all));
        }
        if own.phase == Phase::Resolving {
            own.acknowledged = own.acknowledged.with(group);
            if own.acknowledged == all {
                own.send(Request::Forget, all.filter(|_| self.has_timeouts));
                self.end_round(state, round, Status::Answered);
            }
        }
    }

    /// Recovery may begin as soon as a record exists.
    pub(super) fn begin_recovery(&self, state: &mut State, round: usize, group: usize) {
        if self.has_recovery && group == self.primaries[round] {
            state.rounds[round].send(Request::Probe, self.participants(round).without(group));
        } else if self.has_recovery {
            state.rounds[round].send(Request::Inquiry, Set::of([group]));
        }
    }

    /// Drops what no longer matters about a round that is closed everywhere. Only checks with timeouts keep its messages.
    pub(super) fn close_round(&self, state: &mut State, round: usize) {
        let own = &mut state.rounds[round];
        let is_open = |it: &Group| it.is_open(round) || it.stage(Holder::Round(round)).is_some();
        if !own.has_sent(Request::Prepare) && !state.groups.iter().any(is_open) {
            own.votes.iter_mut().for_each(|vote| vote.stamp = 0);
            if own.phase == Phase::Ended && !self.has_timeouts {
                *own = Round { phase: Phase::Ended, ..Round::default() };
            }
        }
    }

    pub(super) fn deliver(&self, state: &mut State, Message { request, round, group: named }: Message) {
        let group = if request == Request::Inquiry { self.primaries[round] } else { named };
        let own = &state.groups[group];
        let (record, is_barred) = (own.records[round], round < own.barred.into());
        let is_preparing =
            own.log.iter().any(|it| matches!(it, Entry::Prepare { round: own, .. } if *own == round));
        // A request that cannot change the state is answered without an entry.
        let is_logged = match request {
            Request::Prepare => return self.take_prepare(state, round, group),
            Request::Commit if own.is_open(round) => {
                return self.learn_decision(state, round, group);
            }
            Request::Commit => return self.acknowledge_resolve(state, round, group),
            Request::Probe | Request::Inquiry => record.is_none() && !is_barred,
            Request::GiveUp => record == Some(Record::Prepared) || record.is_none() && !is_barred,
            Request::Abort => record == Some(Record::Prepared) || is_preparing,
            Request::DecideCommit | Request::DecideAbort => record == Some(Record::Prepared),
            Request::Forget | Request::ForgetAwaited => record == Some(Record::Resolved),
        };
        if is_logged {
            state.groups[group].propose(Entry::Control(request, round, named));
        } else {
            self.answer(state, request, round, group, named);
        }
    }

    fn take_prepare(&self, state: &mut State, round: usize, group: usize) {
        let (own, holder) = (&state.groups[group], Holder::Round(round));
        let dropped = self.windows_of(round).filter(|window| self.meets_lock(own, self.part(window, group)));
        let is_known = own.records[round].is_some() || own.stage(holder).is_some();
        if is_known || self.has(Bug::PrepareWaitsForLock) && !dropped.is_empty() {
            return;
        }
        if !self.has(Bug::PrepareSentTwice) {
            let sent = &mut state.rounds[round].network[Request::Prepare as usize];
            *sent = sent.without(group);
        }
        let own = &mut state.groups[group];
        own.add_intents(round, self.intents(round, group, dropped), Stage::Waiting);
        if self.has(Bug::PrepareIgnoresAwaitedLock) {
            // The lock waits only for the claims before it.
            own.claims.sort_by_key(|claim| claim.holder == holder);
        }
        own.log.push(Entry::Prepare { round, dropped });
    }

    /// Acts on the answer of a group, which is its record after the request.
    pub(super) fn answer(
        &self,
        state: &mut State,
        request: Request,
        round: usize,
        group: usize,
        asker: usize,
    ) {
        let is_deleted = group == 1 && state.hand_over == HandOver::SourceDeleted;
        let may_have_forgotten = is_deleted || round < state.groups[group].forgotten.into();
        let (record, own) = (state.groups[group].records[round], &mut state.rounds[round]);
        let (all, asker) = (self.participants(round), Set::of([asker]));
        match (request, record) {
            (Request::Probe, None) => own.send(Request::DecideAbort, self.primary(round)),
            (Request::Probe, Some(_)) => {
                own.probed = own.probed.with(group);
                if own.probed.or(self.primary(round)) != all {
                } else if self.has(Bug::RecoveryCommitsWithoutDecide) {
                    own.send(Request::Commit, all);
                } else {
                    own.send(Request::DecideCommit, self.primary(round));
                }
            }
            (Request::DecideCommit, Some(Record::Decided)) => own.send(Request::Commit, all),
            // The primary forgets a commit only after all groups have resolved it.
            (Request::Inquiry, None) => {
                own.send(Request::Abort, asker);
                own.send(Request::Forget, asker.filter(|_| self.has_timeouts));
            }
            (Request::GiveUp, _) if own.phase != Phase::Inquiring => {}
            (Request::GiveUp, Some(_)) => self.commit(state, round),
            (Request::GiveUp, None) if may_have_forgotten && !self.has(Bug::ForgottenMeansAborted) => {
                self.end_round(state, round, Status::Unknown);
            }
            (Request::GiveUp, None) => self.abort(state, round),
            _ => {}
        }
    }

    /// Whether a leader would send this message again, because of a record that it still has.
    pub(super) fn is_repeated_by_recovery(
        &self,
        state: &State,
        Message { request, round, group }: Message,
    ) -> bool {
        let record = |group: usize| state.groups[group].records[round];
        let primary = record(self.primaries[round]);
        match request {
            Request::Prepare | Request::GiveUp => false,
            Request::Inquiry => record(group).is_some(),
            Request::Abort | Request::Forget => primary.is_none() && record(group).is_some(),
            Request::Probe | Request::DecideCommit | Request::DecideAbort => {
                primary == Some(Record::Prepared)
            }
            Request::Commit | Request::ForgetAwaited => {
                matches!(primary, Some(Record::Decided | Record::Resolved))
            }
        }
    }
}
