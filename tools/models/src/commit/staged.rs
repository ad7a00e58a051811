//! Parallel commits. This follows `staged.rs` in `shard/state/src/transaction`.

use super::{Bug, Commit, Lock, Request, State};

impl Commit {
    /// The coordinator has all acknowledgements, and tells its client.
    pub(super) fn acknowledge_staged(&self, state: &mut State, attempt: usize) {
        self.decide(state, attempt);
        state.send(Request::DecideCommit, attempt, self.primary(attempt));
        if self.has(Bug::ResolveBeforeDecision) {
            state.send(Request::ResolveCommitted, attempt, self.secondaries(attempt));
        }
    }

    /// Whether a secondary has no `Prepare`, and can no longer log one.
    fn is_missing(&self, state: &State, attempt: usize, group: usize) -> bool {
        let group = &state.groups[group];
        let is_locked = [Lock::Granted(attempt), Lock::Logged(attempt)].map(Some).contains(&group.lock);
        !group.is_prepared(attempt) && (!is_locked || self.has(Bug::ProbeIgnoresLocks))
    }

    pub(super) fn probe(&self, state: &mut State, attempt: usize, group: usize) {
        if self.is_missing(state, attempt, group) {
            state.send(Request::DecideAbort, attempt, self.primary(attempt));
        } else if state.groups[group].is_prepared(attempt) {
            let probed = &mut state.attempts[attempt].probed;
            *probed = probed.with(group);
            if *probed == self.secondaries(attempt) || self.has(Bug::RecoveryTrustsOnePrepare) {
                state.send(Request::DecideCommit, attempt, self.primary(attempt));
            }
        }
    }

    pub(super) fn is_repeated_by_primary(&self, state: &State, request: Request, attempt: usize) -> bool {
        let mut secondaries = self.secondaries(attempt).iter();
        state.groups[self.plans[attempt].primary].is_prepared(attempt)
            && match request {
                Request::DecideCommit => secondaries.all(|group| state.groups[group].is_prepared(attempt)),
                Request::DecideAbort => secondaries.any(|group| self.is_missing(state, attempt, group)),
                _ => true,
            }
    }
}
