//! The leader of a group. It follows `shard/src/group/gate`, and `command/operation/transaction.rs` and
//! `transaction/recovery.rs` in `shard/state/src`.

use std::sync::Arc;

use pinion_lsm::Timestamp;
use pinion_state::operation::transaction::Verdict;
use pinion_wal::GroupId;

use super::coordinator::Reply;
use super::{ATTEMPTS_MAX, Bug, Commit, Message, PLAIN, Request, State};
use crate::product::records::{RecordState, Records, TransactionId, Update};
use crate::set::Set;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Group {
    pub value: Set,
    pub records: Arc<Records>,
    /// The entries that have passed the gate and are not applied.
    pub proposed: Vec<Entry>,
    pub lock: Option<Lock>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Entry {
    Write,
    Record(Request, usize),
}

/// The claim of an attempt on the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Lock {
    /// It ends with its lease.
    Granted(usize),
    /// It lasts until its entry is applied, and then while the attempt is prepared.
    Logged(usize),
}

const fn id(attempt: usize) -> TransactionId {
    [attempt as u8; _]
}

/// The timestamp of an attempt's first grant. Its commit has the next one.
pub const fn started(attempt: usize) -> Timestamp {
    Timestamp(2 * attempt as u64 + 1)
}

impl Group {
    pub fn is_writing(&self) -> bool {
        self.proposed.contains(&Entry::Write)
    }

    pub fn has_record(&self, attempt: usize) -> bool {
        self.records.open.contains_key(&id(attempt))
    }

    pub fn is_prepared(&self, attempt: usize) -> bool {
        self.records.is_prepared(&id(attempt))
    }

    pub fn is_logging(&self, attempt: usize) -> bool {
        [Request::Prepare, Request::Commit]
            .iter()
            .any(|it| self.proposed.contains(&Entry::Record(*it, attempt)))
    }

    /// Ends a lock that is not logged. Returns whether it has held.
    fn unlock(&mut self, attempt: usize) -> bool {
        self.lock.take_if(|lock| *lock == Lock::Granted(attempt)).is_some()
    }
}

impl Commit {
    /// At most one copy of an entry is in flight.
    pub(super) fn propose(&self, state: &mut State, group: usize, entry: Entry) {
        if !state.groups[group].proposed.contains(&entry) {
            state.groups[group].proposed.push(entry);
            state.unsynced.extend(self.has_one_log.then_some(group));
        }
    }

    /// The groups whose keys a read without locks may see. `read_together` sees any of them in one step.
    pub(super) fn readable(&self, state: &State) -> Set {
        self.groups.filter(|group| match state.groups[group].lock {
            Some(Lock::Granted(owner) | Lock::Logged(owner)) => {
                self.plans[owner].writes.is_empty() || self.has(Bug::LocalReadPassesLock)
            }
            None => true,
        })
    }

    pub(super) fn deliver(&self, state: &mut State, message @ Message { request, attempt, group }: Message) {
        let own = &mut state.groups[group];
        let reply = match request {
            Request::Lock => {
                if own.lock.is_some() || (own.is_writing() && !self.has(Bug::LockBeforeEarlierWrites)) {
                    return;
                }
                if !self.has(Bug::LockSentTwice) {
                    let sent = &mut state.network[attempt][request as usize];
                    *sent = sent.without(group);
                }
                own.lock = Some(Lock::Granted(attempt));
                Reply::Value(own.value)
            }
            Request::Release => {
                if own.unlock(attempt) {
                    Reply::Ok
                } else {
                    Reply::Refused
                }
            }
            Request::Prepare | Request::Commit => {
                let is_commit = request == Request::Commit;
                let accepted = &mut state.attempts[attempt].accepted;
                let bug = if is_commit { Bug::CommitWithoutLock } else { Bug::PrepareWithoutLock };
                if accepted.has(group)
                    && own.lock != Some(Lock::Granted(attempt))
                    && !self.has(Bug::CommitSentTwice)
                {
                    return;
                }
                if own.unlock(attempt) || self.has(bug) {
                    if is_commit || self.is_staged {
                        *accepted = accepted.with(group);
                    }
                    own.lock.get_or_insert(Lock::Logged(attempt));
                    return self.propose(state, group, Entry::Record(request, attempt));
                }
                Reply::Refused
            }
            Request::Outcome => Reply::Verdict(self.verdict(state, attempt, started(attempt))),
            Request::Probe => return self.probe(state, attempt, group),
            Request::Inquiry => {
                let Some(resolve) = self.resolution(state, attempt) else { return };
                return state.send(resolve, attempt, Set::of([group]));
            }
            Request::ResolveCommitted
            | Request::ResolveAborted
            | Request::Forget
            | Request::ForgetAwaited
            | Request::DecideCommit
            | Request::DecideAbort => {
                if !matches!(request, Request::Forget | Request::ForgetAwaited) {
                    own.unlock(attempt);
                }
                // An entry that will find no record commutes with those before it.
                return if own.has_record(attempt) || own.is_logging(attempt) {
                    self.propose(state, group, Entry::Record(request, attempt))
                } else {
                    self.acknowledge(state, message)
                };
            }
        };
        self.reply(state, message, reply);
    }

    pub(super) fn verdict(&self, state: &State, attempt: usize, started: Timestamp) -> Verdict {
        let Group { records, lock, .. } = &state.groups[self.plans[attempt].primary];
        let is_locked = matches!(lock, Some(Lock::Granted(owner) | Lock::Logged(owner)) if *owner == attempt);
        match records.open.get(&id(attempt)) {
            Some(RecordState::Committed { at, .. }) => Verdict::Committed(*at),
            _ if is_locked && !self.has(Bug::VerdictIgnoresLocks) => Verdict::Undecided,
            _ if records.forgotten >= started && !self.has(Bug::ForgottenMeansAborted) => Verdict::Forgotten,
            _ => Verdict::Aborted,
        }
    }

    /// What a secondary logs after it has asked the primary.
    fn resolution(&self, state: &State, attempt: usize) -> Option<Request> {
        match self.verdict(state, attempt, Timestamp(u64::MAX)) {
            Verdict::Committed(_) => Some(Request::ResolveCommitted),
            Verdict::Aborted => Some(Request::ResolveAborted),
            Verdict::Undecided | Verdict::Forgotten => None,
        }
    }

    /// Notes in the history that a `Commit` can no longer be lost.
    pub(super) fn decide(&self, state: &mut State, attempt: usize) {
        if self.is_staged && state.history.committed.has(attempt) {
            return;
        }
        let fetched = state.attempts[attempt].fetched;
        let is_stale = self.groups.iter().any(|it| fetched[it] != self.true_value(state, it));
        state.history.has_committed_stale_read |= is_stale;
        state.history.committed = state.history.committed.with(attempt);
    }

    /// Applies the oldest proposed entry. Without a shared log, this step also commits it.
    /// Recovery begins as soon as a record exists.
    pub(super) fn apply(&self, state: &mut State, group: usize) {
        let Entry::Record(request, attempt) = state.groups[group].proposed.remove(0) else {
            state.groups[group].value = state.groups[group].value.with(PLAIN);
            state.history.written = Set::of([group]);
            return;
        };
        let (id, plan, fetched) = (id(attempt), self.plans[attempt], state.attempts[attempt].fetched);
        let is_undecided = state.groups[group].is_prepared(attempt) || self.has(Bug::LaterDecisionWins);
        let request = match request {
            Request::DecideCommit | Request::DecideAbort if !is_undecided => return,
            Request::DecideCommit => Request::Commit,
            request => request,
        };
        let update = match request {
            Request::Prepare => {
                if group == plan.primary {
                    state.send(Request::Probe, attempt, self.secondaries(attempt));
                } else if !self.has(Bug::SecondaryNeverAsks) {
                    state.send(Request::Inquiry, attempt, Set::of([group]));
                }
                let primary = GroupId(plan.primary as u32);
                Update::Insert(id, RecordState::Prepared { primary, positions: None, time_ms: 0 })
            }
            Request::Commit => {
                if !self.has_one_log {
                    self.decide(state, attempt);
                }
                state.send(Request::ResolveCommitted, attempt, self.secondaries(attempt));
                let secondaries = self.secondaries(attempt).iter().map(|it| GroupId(it as u32)).collect();
                Update::Insert(
                    id,
                    RecordState::Committed { at: Timestamp(started(attempt).0 + 1), secondaries },
                )
            }
            _ => Update::Remove { ids: vec![id], is_awaited: request == Request::ForgetAwaited },
        };
        let own = &mut state.groups[group];
        let resolves = request == Request::ResolveCommitted && own.records.is_prepared(&id);
        if (request == Request::Commit || resolves) && plan.writes.has(group) {
            own.value = fetched[group].with(attempt);
        }
        Arc::make_mut(&mut own.records).update(update);
        if own.lock == Some(Lock::Logged(attempt))
            && !own.is_logging(attempt)
            && !own.records.is_prepared(&id)
        {
            own.lock = None;
        }
        self.acknowledge(state, Message { request, attempt, group });
    }

    fn acknowledge(&self, state: &mut State, message @ Message { request, attempt, group }: Message) {
        if request == Request::ResolveCommitted {
            state.attempts[attempt].resolved = state.attempts[attempt].resolved.with(group);
        }
        self.reply(state, message, Reply::Ok);
        self.forget_if_resolved(state, attempt);
    }

    /// A new leader serves only after it has applied the entries that survive. Those count as applied before.
    pub(super) fn change_leader(&self, group: &mut Group) {
        let prepared = (0..ATTEMPTS_MAX).find(|attempt| group.records.is_prepared(&id(*attempt)));
        group.lock = prepared.filter(|_| !self.has(Bug::PreparedLocksNotRestored)).map(Lock::Logged);
        group.proposed.clear();
    }

    /// Whether a leader would send this message again, because of a record that it still has.
    pub(super) fn is_repeated_by_recovery(
        &self,
        state: &State,
        Message { request, attempt, group }: Message,
    ) -> bool {
        let asks = state.groups[group].has_record(attempt) && !self.has(Bug::SecondaryNeverAsks);
        match request {
            Request::Inquiry => asks,
            Request::Probe | Request::DecideCommit | Request::DecideAbort => {
                self.is_repeated_by_primary(state, request, attempt)
            }
            Request::ResolveAborted => asks && self.resolution(state, attempt) == Some(request),
            Request::ResolveCommitted | Request::ForgetAwaited => {
                state.groups[self.plans[attempt].primary].has_record(attempt)
            }
            _ => false,
        }
    }
}
