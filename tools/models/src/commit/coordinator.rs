//! The coordinator. It follows `session.rs` and `commit.rs` in `shard/state/src/transaction`.

use pinion_state::operation::transaction::Verdict;

use super::{Bug, Commit, GROUPS_MAX, Message, Request, State};
use crate::set::Set;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Attempt {
    pub phase: Phase,
    /// The groups that have not answered the request of this phase.
    awaited: Set,
    /// The value that it has read in each group.
    pub fetched: [Set; GROUPS_MAX],
    /// The groups that have accepted a record that can decide it. Nobody awaits the reply to a later copy.
    pub accepted: Set,
    /// The secondaries that the primary's recovery has found prepared.
    pub probed: Set,
    /// The secondaries that have acknowledged the commit, to the coordinator or to the primary.
    pub resolved: Set,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Phase {
    #[default]
    Idle,
    Locking,
    /// It has written nothing, and asks whether its locks have held.
    Confirming,
    /// It has all grants, and will append its records without waiting for acknowledgements.
    Appending,
    Preparing,
    /// It awaits the records of all participants. `Prepare` at the primary stands for `Stage`.
    Staging,
    Committing,
    /// The reply to `Commit` was lost.
    Inquiring,
    Ended(Outcome),
}

/// What the client is told.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Outcome {
    Committed,
    Aborted,
    Unknown,
}

#[derive(Clone, Copy)]
pub enum Reply {
    Ok,
    Refused,
    Value(Set),
    Verdict(Verdict),
}

impl Attempt {
    pub fn is(&self, outcome: Outcome) -> bool {
        self.phase == Phase::Ended(outcome)
    }
}

impl Commit {
    /// The request of a phase, and its recipients.
    fn request_of(&self, attempt: usize, phase: Phase) -> (Request, Set) {
        match phase {
            Phase::Idle | Phase::Locking => (Request::Lock, self.groups),
            Phase::Appending => (Request::Prepare, Set::EMPTY),
            Phase::Preparing => (Request::Prepare, self.secondaries(attempt)),
            Phase::Staging => (Request::Prepare, self.groups),
            Phase::Committing => (Request::Commit, self.primary(attempt)),
            Phase::Inquiring => (Request::Outcome, self.primary(attempt)),
            Phase::Confirming | Phase::Ended(_) => (Request::Release, self.groups),
        }
    }

    pub(super) fn enter(&self, state: &mut State, attempt: usize, phase: Phase) {
        let (request, groups) = self.request_of(attempt, phase);
        state.send(request, attempt, groups);
        (state.attempts[attempt].phase, state.attempts[attempt].awaited) = (phase, groups);
        if phase == Phase::Preparing && (groups.is_empty() || self.has(Bug::CommitBeforePrepares)) {
            self.enter(state, attempt, Phase::Committing);
        }
    }

    pub(super) fn reply(
        &self,
        state: &mut State,
        Message { request, attempt, group }: Message,
        reply: Reply,
    ) {
        let own = &mut state.attempts[attempt];
        if request != self.request_of(attempt, own.phase).0 || !own.awaited.has(group) {
            return;
        }
        match reply {
            Reply::Ok | Reply::Verdict(Verdict::Committed(_)) => {}
            Reply::Value(value) => own.fetched[group] = value,
            Reply::Verdict(Verdict::Undecided) => return,
            Reply::Verdict(Verdict::Forgotten) => return self.end(state, attempt, Outcome::Unknown),
            Reply::Refused | Reply::Verdict(Verdict::Aborted) => {
                return self.end(state, attempt, Outcome::Aborted);
            }
        }
        own.awaited = own.awaited.without(group);
        match own.phase {
            _ if !own.awaited.is_empty() => {}
            Phase::Locking if self.is_staged && !self.plans[attempt].writes.is_empty() => {
                self.enter(state, attempt, Phase::Staging)
            }
            Phase::Locking if !self.plans[attempt].writes.is_empty() => {
                let appends = self.has_one_log || self.has(Bug::OneSyncWithReplicas);
                self.enter(state, attempt, if appends { Phase::Appending } else { Phase::Preparing })
            }
            Phase::Locking if !self.has(Bug::ReadsNotConfirmed) => {
                self.enter(state, attempt, Phase::Confirming)
            }
            Phase::Preparing => self.enter(state, attempt, Phase::Committing),
            _ => self.end(state, attempt, Outcome::Committed),
        }
    }

    /// A request fails, although it may have arrived or may still arrive.
    pub(super) fn time_out(&self, state: &mut State, attempt: usize) {
        match state.attempts[attempt].phase {
            Phase::Committing if !self.has(Bug::LostReplyMeansAborted) => {
                state.send(Request::Release, attempt, self.primary(attempt));
                self.enter(state, attempt, Phase::Inquiring);
            }
            Phase::Staging if !self.has(Bug::LostReplyMeansAborted) => {
                state.send(Request::DecideAbort, attempt, self.primary(attempt));
                self.enter(state, attempt, Phase::Inquiring);
            }
            Phase::Inquiring => self.end(state, attempt, Outcome::Unknown),
            _ => self.end(state, attempt, Outcome::Aborted),
        }
    }

    pub(super) fn end(&self, state: &mut State, attempt: usize, outcome: Outcome) {
        let prepared = state.network[attempt][Request::Prepare as usize].and(self.secondaries(attempt));
        let is_staging = state.attempts[attempt].phase == Phase::Staging;
        match outcome {
            Outcome::Committed if is_staging => self.acknowledge_staged(state, attempt),
            Outcome::Committed => state.send(Request::ResolveCommitted, attempt, prepared),
            Outcome::Aborted => {
                state.send(Request::ResolveAborted, attempt, prepared);
                if is_staging {
                    state.send(Request::DecideAbort, attempt, self.primary(attempt));
                }
            }
            Outcome::Unknown => {}
        }
        // Dropping what can no longer have an effect merges equivalent states.
        if matches!(state.attempts[attempt].phase, Phase::Locking | Phase::Appending)
            && outcome != Outcome::Committed
        {
            state.attempts[attempt].fetched = Default::default();
        }
        state.network[attempt][Request::Outcome as usize] = Set::EMPTY;
        self.enter(state, attempt, Phase::Ended(outcome));
        state.attempts[attempt].awaited = Set::EMPTY;
        self.forget_if_resolved(state, attempt);
    }

    /// The coordinator and the primary's recovery both send `Forget` after the last `Resolve`.
    pub(super) fn forget_if_resolved(&self, state: &mut State, attempt: usize) {
        let own = state.attempts[attempt];
        let is_resolved = own.resolved == self.secondaries(attempt) || self.has(Bug::ForgetBeforeResolve);
        if is_resolved && state.groups[self.plans[attempt].primary].has_record(attempt) {
            if own.is(Outcome::Committed) {
                state.send(Request::Forget, attempt, self.primary(attempt));
            }
            if !self.has(Bug::PrimaryNeverForgets) {
                state.send(Request::ForgetAwaited, attempt, self.primary(attempt));
            }
        }
    }
}
