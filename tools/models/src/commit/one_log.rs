//! Groups that are sole voters on one log. This follows `shard/state/src/transaction/one_log.rs` and
//! `shard/src/groups/local.rs`.
//!
//! Entries become durable in the order of the log, but each group applies them at its own pace. A delayed
//! record is a message that has not arrived yet. A refused one finds no lock, or never arrives.

use super::{Action, Bug, Commit, Entry, Message, Phase, Request, State};
use crate::set::Set;

/// The groups that do not append a record at once.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Delays {
    prepare_or_commit: Set,
    resolve: Set,
}

impl State {
    /// How many of a group's proposed entries do not wait for a sync of the shared log.
    pub(super) fn applicable(&self, group: usize) -> usize {
        self.groups[group].proposed.len() - self.unsynced.iter().filter(|it| **it == group).count()
    }
}

impl Commit {
    /// Lists every choice of delays. Delaying all records gives the ordinary protocol.
    pub(super) fn append_actions(&self, attempt: usize, actions: &mut Vec<Action>) {
        for prepare_or_commit in self.groups.subsets() {
            for resolve in self.secondaries(attempt).subsets() {
                actions.push(Action::Append { attempt, delays: Delays { prepare_or_commit, resolve } });
            }
        }
    }

    /// Sends the prepares, and as many later records as can follow them at once.
    pub(super) fn append_records(&self, state: &mut State, attempt: usize, delays: Delays) {
        let (secondaries, first) = (self.secondaries(attempt), state.unsynced.len());
        // Returns whether all groups have appended the record.
        let mut append = |request, groups: Set, delayed: Set| {
            state.send(request, attempt, groups);
            for group in groups.iter().filter(|group| !delayed.has(*group)) {
                self.deliver(state, Message { request, attempt, group });
            }
            groups.iter().all(|group| state.groups[group].proposed.contains(&Entry::Record(request, attempt)))
        };
        let are_appended = append(Request::Prepare, secondaries, delays.prepare_or_commit);
        if !are_appended && !self.has(Bug::CommitAfterRefusedPrepare) {
            return self.enter(state, attempt, Phase::Preparing);
        }
        let is_appended = append(Request::Commit, self.primary(attempt), delays.prepare_or_commit);
        if is_appended || self.has(Bug::ResolveAfterRefusedCommit) {
            append(Request::ResolveCommitted, secondaries, delays.resolve);
        }
        if self.has(Bug::RecordsLoggedByGroup) {
            state.unsynced[first..].sort_unstable();
        }
        self.enter(state, attempt, Phase::Committing);
    }

    /// Makes one more entry durable, so that a crash can keep any prefix.
    pub(super) fn sync(&self, state: &mut State) {
        let group = state.unsynced.remove(0);
        let entry = state.groups[group].proposed[state.applicable(group) - 1];
        if let Entry::Record(Request::Commit, attempt) = entry {
            self.decide(state, attempt);
        }
    }

    /// Loses the entries that are not durable. A coordinator may survive, like one on another node.
    pub(super) fn crash(&self, state: &mut State) {
        state.unsynced.clear();
        state.groups.iter_mut().for_each(|group| self.change_leader(group));
        // A `Resolve` that was sent before its `Commit` was durable has never left this core's memory.
        for attempt in (0..self.plans.len()).filter(|attempt| !state.history.committed.has(*attempt)) {
            state.network[attempt][Request::ResolveCommitted as usize] = Set::EMPTY;
        }
    }
}
