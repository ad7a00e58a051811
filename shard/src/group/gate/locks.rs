//! How the gate handles the messages and records of transactions.

use pinion_io::{Mono, planted};
use pinion_lsm::Timestamp;
use pinion_state::limits::LOCK_LEASE_MS_MAX;
use pinion_state::members::Level;
use pinion_state::operation::transaction::{
    self, Commit, Decide, Decoded, Fetch, FetchRange, Grant, Lock, Outcome, Prepare, Release, Renew, Resolve,
    Verdict,
};
use pinion_state::transaction::{LockStatus, RecordState, TransactionId};
use pinion_state::{Batch, BatchBuf, Kind, Prepared, Replies, Reply, ReplyError, ReplyTo, ScanPosition};
use pinion_wal::LogIndex;

use super::{Claim, Gate, KeySet, Stage};
use crate::group::{After, Group, Moment, refuse};
use crate::limits::{GATE_SHUT_MS, LOCKS_MAX, OPEN_TRANSACTIONS_MAX};

/// A `Lock` that waits.
#[derive(Clone, Copy)]
pub(super) struct Request {
    pub to: ReplyTo,
    pub since: Mono,
    pub is_first: bool,
    /// See [`Preempt`](transaction::Preempt).
    pub preempts: bool,
    wants_timestamp: bool,
    lease_ms: u64,
    epoch: u64,
}

impl Claim {
    pub(super) fn is_granted_to(&self, id: Option<TransactionId>) -> bool {
        self.owner == id && matches!(self.stage, Stage::Granted { .. })
    }
}

impl Gate {
    /// Ends the shared locks that were [admitted](Claim::admits_lock) beside some writers. Their sessions run again.
    fn end_passing_locks(&mut self, is_selected: impl Fn(&Claim) -> bool) {
        let is_passed = |claim: &&Claim| {
            (claim.admits_reads_until_ms > 0 || claim.follows_steps)
                && !claim.is_shared
                && claim.since().is_none()
        };
        let writers = self.claims.iter().filter(is_passed).filter(|claim| is_selected(claim));
        for keys in Vec::from_iter(writers.map(|claim| claim.keys.clone())) {
            self.claims.retain(|claim| {
                !(claim.is_shared
                    && matches!(claim.stage, Stage::Granted { .. })
                    && claim.keys.overlaps(&keys))
            });
        }
    }
}

/// The record of a transaction that a batch holds.
pub(in crate::group) fn record_of(batch: &BatchBuf) -> Option<Decoded<'_>> {
    let (split, _) = Batch::split(batch.as_bytes()).ok()?;
    let is_record = batch.is_record() && split.header.kind == Kind::Operations && split.header.count == 1;
    Decoded::open(split.archives().next().filter(|_| is_record)?)
}

impl Group {
    /// The locks that transactions hold or await, oldest first.
    pub fn locks(&self, now: Mono) -> impl Iterator<Item = LockStatus> {
        let locks = self.gate.claims.iter().filter_map(move |claim| {
            let id = claim.owner.filter(|id| *id != super::steps::OWNER)?;
            let (state, primary) = match (&claim.stage, self.machine.apply.state().transactions.open.get(&id))
            {
                (_, Some(RecordState::Prepared { primary, .. })) => ("prepared", Some(*primary)),
                (Stage::Logged { .. }, _) => ("committing", None),
                (Stage::Granted { .. }, _) => ("running", None),
                _ => ("waiting", None),
            };
            let age_ms = now.nanos_since(claim.locked_at) / 1_000_000;
            Some(LockStatus { group: self.id, id, state, slots: claim.keys.slots(), primary, age_ms })
        });
        self.intent_statuses(now).chain(locks)
    }

    /// Extends the lease of a running transaction. Returns its claim, unless it has lost its locks.
    pub(super) fn renew(&mut self, id: &TransactionId, now: Mono) -> Option<&mut Claim> {
        let claim = self.gate.claims.iter_mut().find(|claim| claim.is_granted_to(Some(*id)))?;
        if let Stage::Granted { until, lease_ms } = &mut claim.stage {
            *until = now.plus_millis(*lease_ms);
        }
        Some(claim)
    }

    /// Ends the locks of a transaction that has logged nothing.
    fn unlock(&mut self, id: &TransactionId, out: &mut dyn Replies) {
        let is_own = |claim: &Claim| claim.owner == Some(*id) && !matches!(claim.stage, Stage::Logged { .. });
        self.gate.refuse_where(is_own, ReplyError::TryAgain, out);
    }

    pub(super) fn take_message(
        &mut self,
        message: Decoded<'_>,
        (read, to): (&Prepared<'_>, ReplyTo),
        moment: &Moment<'_>,
        time_ms: u64,
        out: &mut dyn Replies,
    ) {
        let (now, refusal) = (moment.mono, Reply::Error(ReplyError::TryAgain));
        match message {
            Decoded::Lock(lock) => self.request_lock((&lock, true), (to, read.epoch), moment, time_ms, out),
            Decoded::YieldingLock(transaction::YieldingLock {
                id,
                positions,
                is_shared,
                is_first,
                waits,
                wants_timestamp,
                lease_ms,
            }) => {
                let lock = Lock { id, positions, is_shared, is_first, waits, wants_timestamp, lease_ms };
                self.request_lock((&lock, false), (to, read.epoch), moment, time_ms, out);
            }
            Decoded::AwaitLocks(message) => {
                self.await_locks(message, to, now, out);
                self.admit(moment, time_ms, out);
            }
            Decoded::Preempt(transaction::Preempt { id }) => {
                self.let_preempt(id);
                out.reply(to, Reply::Ok);
                self.admit(moment, time_ms, out);
            }
            Decoded::Peek(peek) => self.peek(peek, (read, to), moment, time_ms, out),
            Decoded::Renew(Renew { id }) => out.reply(to, self.renew(id, now).map_or(refusal, |_| Reply::Ok)),
            Decoded::AdmitReads(transaction::AdmitReads { id, until_ms }) => {
                let admitted =
                    self.renew_for_step(id, now).map(|claim| claim.admits_reads_until_ms = until_ms);
                out.reply(to, admitted.map_or(refusal, |()| Reply::Ok));
                self.admit(moment, time_ms, out);
            }
            Decoded::Fetch(Fetch { id, .. }) | Decoded::FetchRange(FetchRange { id, .. }) => {
                let is_requested = |claim: &&mut Claim| claim.owner == Some(*id) && claim.since().is_some();
                if let Some(claim) = self.gate.claims.iter_mut().rfind(is_requested) {
                    self.gate.held_bytes += claim.attach((read, None), to, After::Nothing);
                } else if self.renew(id, now).is_some() {
                    self.read_now(read, to, After::Nothing, moment, time_ms, out);
                } else {
                    out.reply(to, refusal);
                }
            }
            Decoded::Release(Release { id, time_ms: judged_ms, .. }) => {
                // A reader that has passed a writer must not find a key expired that the writer has found alive.
                if judged_ms > 0 {
                    self.gate.end_passing_locks(|writer| !writer.admits_read(judged_ms));
                }
                let has_held = self.renew(id, now).is_some();
                self.unlock(id, out);
                if !has_held {
                    return out.reply(to, refusal);
                }
                // Until earlier entries are applied, reads judge expiry by their earlier time.
                let after = if judged_ms > 0 { After::Proposed } else { After::Nothing };
                self.served_time_ms = self.served_time_ms.max(judged_ms);
                // As a read, it is answered only under the lease of this term.
                self.read_now(read, to, after, moment, time_ms, out);
            }
            Decoded::Outcome(Outcome { id, started }) => {
                self.admit(moment, time_ms, out);
                let knows = self.gate.is_restored && self.may_read(now);
                let transactions = &self.machine.apply.state().transactions;
                if knows && transactions.is_prepared(id) {
                    let secondaries = transactions.staged.get(id).into_iter().flatten();
                    return out.reply(
                        to,
                        Reply::Bulk(&Vec::from_iter(secondaries.flat_map(|it| it.0.to_le_bytes()))),
                    );
                }
                out.reply(
                    to,
                    if knows {
                        self.verdict(id, Timestamp(started)).reply()
                    } else if self.has_committed_own_entry() && !self.leads_ready() {
                        // The coordinator then keeps asking beyond its timeout.
                        Reply::Error(ReplyError::Overloaded)
                    } else {
                        refusal
                    },
                );
            }
            // No lock can change what they return.
            Decoded::ListPins(_) | Decoded::ReadPage(_) => {
                self.read_now(read, to, After::Nothing, moment, time_ms, out);
            }
            Decoded::Prepare(_)
            | Decoded::Commit(_)
            | Decoded::Stage(_)
            | Decoded::Decide(_)
            | Decoded::Resolve(_)
            | Decoded::Forget(_)
            | Decoded::Spill(_)
            | Decoded::Intend(_)
            | Decoded::Settle(_)
            | Decoded::NextChunk(_)
            | Decoded::Pin(_) => {
                out.reply(to, refusal);
            }
        }
    }

    fn verdict(&self, id: &TransactionId, started: Timestamp) -> Verdict {
        let transactions = &self.machine.apply.state().transactions;
        match transactions.open.get(id) {
            Some(RecordState::Committed { at, .. }) => Verdict::Committed(*at),
            _ if self.gate.claims.iter().any(|claim| claim.owner == Some(*id)) => Verdict::Undecided,
            _ if transactions.forgotten >= started => Verdict::Forgotten,
            _ => Verdict::Aborted,
        }
    }

    pub(super) fn shut_gate(&mut self, now: Mono) {
        self.gate.shut_until = now.plus_millis(GATE_SHUT_MS);
        self.track_writes();
    }

    /// Shuts the gate until it has no claims.
    pub(super) fn track_writes(&mut self) {
        if std::mem::take(&mut self.gate.is_open) {
            // The keys of the writes in flight are unknown.
            let index = self.proposed.back().map_or(LogIndex(0), |last| last.index);
            let stage = Stage::Logged { batch: self.last_batch(), index };
            self.gate.push(Claim::new(KeySet::All, false, None, stage));
        }
    }

    fn request_lock(
        &mut self,
        (lock, is_patient): (&Lock<'_>, bool),
        (to, epoch): (ReplyTo, u64),
        moment: &Moment<'_>,
        time_ms: u64,
        out: &mut dyn Replies,
    ) {
        let Lock { id, positions, is_shared, is_first, waits, wants_timestamp, lease_ms } = *lock;
        let (now, state) = (moment.mono, self.machine.apply.state());
        let mut slots = positions.iter().flat_map(|all| all.iter()).map(|at| ScanPosition(at).slot());
        if let Some(slot) = slots.find(|&slot| state.is_founded() && !state.owns(slot)) {
            return out.reply(to, Reply::Error(ReplyError::Moved { slot: slot.0 }));
        }
        if self.gate.claims.iter().filter(|claim| claim.owner.is_some()).count() >= LOCKS_MAX {
            return out.reply(to, Reply::Error(ReplyError::Overloaded));
        }
        self.shut_gate(now);
        self.renew(id, now);
        self.admit(moment, time_ms, out);
        let lease_ms = lease_ms.min(LOCK_LEASE_MS_MAX);
        let request = Request { to, since: now, is_first, preempts: false, wants_timestamp, lease_ms, epoch };
        let keys = KeySet::of_positions(positions.map(|positions| positions.iter()));
        if matches!(keys, KeySet::All) {
            self.gate.retried_until = now.plus_millis(2 * lease_ms);
        }
        let claim = Claim {
            locked_at: now,
            is_patient,
            ..Claim::new(keys, is_shared, Some(*id), Stage::Requested(request))
        };
        let may_deadlock =
            |other: &Claim| !matches!(other.stage, Stage::Logged { .. }) && other.conflicts(&claim);
        if !waits && self.gate.claims.iter().any(may_deadlock) {
            return out.reply(to, Reply::Nil);
        }
        self.gate.push(claim);
        self.admit(moment, time_ms, out);
    }

    /// Grants a lock that no earlier claim conflicts with. Returns whether its claim stays, or
    /// `None` if it must wait for the lease, the oracle or a commit epoch.
    pub(super) fn grant(
        &mut self,
        request: Request,
        claim: &mut Claim,
        earlier: &mut [Claim],
        moment: &Moment<'_>,
        time_ms: u64,
        out: &mut dyn Replies,
    ) -> Option<bool> {
        let holder = earlier.iter_mut().find(|other| other.is_granted_to(claim.owner));
        let lost = (!request.is_first && holder.is_none()).then_some(ReplyError::TryAgain);
        let is_outdated = !self.machine.apply.state().tenure.serves(request.epoch);
        let lost = lost.or(is_outdated.then_some(pinion_state::Displaced::REFUSAL));
        // Without disk space or a clock, no timestamp will come.
        if let Some(error) = lost
            .or(moment.refuse.filter(|_| request.wants_timestamp && !moment.allocator.issues(moment.mono)))
        {
            claim.refuse(error, out);
            return Some(false);
        }
        if !(self.may_read(moment.mono) && self.knows_enough(request.since, moment)) {
            moment.fetched.want(1);
            return None;
        }
        if moment.may_have_unlogged_part() {
            return None;
        }
        let (timestamp, issued_ms) = match request.wants_timestamp {
            true => self.take_stamps(moment, 1, request.since).ok()?,
            false => (Timestamp::ZERO, 0),
        };
        let state = self.machine.apply.state();
        let time_ms = self.latest_time_ms(time_ms.max(issued_ms));
        let grant = Grant {
            timestamp,
            time_ms,
            time_shift_ms: state.time_shift_ms(),
            databases: state.databases.clone(),
        };
        // It may be the cut of a snapshot.
        if matches!(claim.keys, KeySet::All) && !planted::is("cut-overwritten") {
            self.machine.apply.tree().keep_versions();
        }
        out.reply(request.to, Reply::Bulk(&grant.encode()));
        let Request { lease_ms, .. } = request;
        claim.stage = Stage::Granted { until: moment.mono.plus_millis(lease_ms), lease_ms };
        let Some(holder) = holder else { return Some(true) };
        holder.keys.merge(std::mem::take(&mut claim.keys));
        holder.posted.append(&mut claim.posted);
        holder.follows_steps |= claim.follows_steps;
        Some(false)
    }

    /// Takes a batch with one record. It passes every claim, because others wait for it.
    #[inline(never)]
    pub(in crate::group) fn submit_record(&mut self, batch: BatchBuf, now: Mono, out: &mut dyn Replies) {
        let mut replacement = None;
        let verdict = match record_of(&batch) {
            Some(Decoded::Intend(intend)) => self.take_intend(intend, &batch, now).map(|it| replacement = it),
            Some(Decoded::Settle(_)) if self.configuration.members.level >= Level::RELEASE_0_4 => Ok(()),
            Some(Decoded::Prepare(Prepare { id, time_ms, .. })) => {
                self.log_locks(id, time_ms, planted::is("late-prepare-accepted"))
            }
            Some(
                Decoded::Commit(Commit { id, time_ms, .. })
                | Decoded::Stage(transaction::Stage { id, time_ms, .. }),
            ) => self.log_locks(id, time_ms, planted::is("commit-in-another-term")),
            // A `Prepare` that comes after its rollback finds no locks (T9).
            Some(Decoded::Resolve(Resolve { id, .. }) | Decoded::Decide(Decide { id, .. })) => {
                self.unlock(id, out);
                Ok(())
            }
            Some(Decoded::Spill(transaction::Spill { id, .. })) => self.admit_spill(id, now),
            Some(Decoded::Forget(_) | Decoded::Pin(_)) => Ok(()),
            _ => Err(ReplyError::TryAgain),
        };
        match verdict {
            Ok(()) => self.enqueue(replacement.unwrap_or(batch), now),
            Err(error) => refuse(&batch, error, out),
        }
    }

    /// Makes the locks of a transaction depend on the next batch alone. They no longer time out.
    fn log_locks(
        &mut self,
        id: &TransactionId,
        time_ms: u64,
        has_planted_bug: bool,
    ) -> Result<(), ReplyError> {
        if self.machine.apply.state().transactions.open.len() >= OPEN_TRANSACTIONS_MAX {
            return Err(ReplyError::Overloaded);
        }
        match self.gate.claims.iter_mut().find(|claim| claim.is_granted_to(Some(*id)) && !claim.is_shared) {
            Some(claim) => claim.stage = Stage::Logged { batch: self.next_batch, index: LogIndex(0) },
            None if has_planted_bug => {}
            None => return Err(ReplyError::TryAgain),
        }
        self.gate.end_passing_locks(|writer| writer.owner == Some(*id));
        // What the transaction has found expired stays so.
        self.served_time_ms = self.served_time_ms.max(time_ms);
        Ok(())
    }
}
