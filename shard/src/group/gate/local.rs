//! What a leader lets its own core do without messages.

use std::rc::{Rc, Weak};

use pinion_io::{Mono, planted};
use pinion_lsm::Timestamp;
use pinion_state::transaction::{AppendedRows, LentRows, TransactionId};
use pinion_state::{BatchBuf, Replies, ReplyError, ScanPosition};
use pinion_wal::LogIndex;

use super::{Claim, KeySet, Stage};
use crate::group::waiting::BatchLocation;
use crate::group::{Group, Moment};

impl Claim {
    /// Whether a later lock is granted beside this one. A lock on all keys is not: its owner may take a cut.
    pub(super) fn lets_pass(&self, later: &Self) -> bool {
        self.heir.is_some()
            && self.heir == later.owner
            && !matches!(later.keys, KeySet::All)
            && matches!(later.stage, Stage::Requested(request) if request.is_first)
    }
}

impl Group {
    /// Whether the gate knows all locks, so that the following checks are complete.
    pub(in crate::group) const fn knows_locks(&self) -> bool {
        self.gate.is_restored
    }

    /// Whether a transaction or a held batch may have claimed a key.
    #[inline]
    pub const fn has_claims(&self) -> bool {
        !self.gate.is_empty()
    }

    /// Whether a request for the key at `position` would wait for a transaction, a round or a held batch.
    pub fn is_claimed(&self, position: u64, writes: bool) -> bool {
        let key = KeySet::One(position);
        let is_rival = |claim: &Claim| {
            (writes || !claim.is_shared)
                && (claim.owner.is_some()
                    || claim.order.is_some()
                    || !writes && !self.gate.intents.is_empty() && claim.may_precede_round()
                    || matches!(claim.stage, Stage::Held { batch: Some(_), .. }))
                && claim.keys.overlaps(&key)
        };
        self.gate.claims.iter().any(is_rival)
            || self.gate.has_intent_on(&key) && !planted::is("read-passes-intent")
    }

    /// Takes a batch ahead of the requests that wait. No granted lock may have one of its keys.
    pub fn submit_unclaimed(&mut self, batch: BatchBuf, now: Mono) {
        let keys = (!self.gate.is_open).then(|| KeySet::of_entry(batch.as_bytes()));
        self.enqueue(batch, now);
        if let Some(keys) = keys {
            let stage = Stage::Logged { batch: self.last_batch(), index: LogIndex(0) };
            let claim = Claim::new(keys, false, None, stage);
            let lock = self.gate.claims.iter().position(|other| claim.conflicts(other));
            self.gate.claims.insert(lock.unwrap_or(self.gate.claims.len()), claim);
        }
    }

    /// Lends the rows to a running transaction until its locks end.
    pub fn lend_rows(&mut self, id: &TransactionId, now: Mono) -> Weak<LentRows> {
        let rows = LentRows::new(self.machine.apply.tree(), self.machine.apply.state());
        let is_running = self.state.is_running();
        self.load.reads += 1;
        let claim = self.renew(id, now).filter(|claim| is_running && !matches!(claim.keys, KeySet::Empty));
        claim.map_or_else(Weak::new, |claim| Rc::downgrade(claim.loan.insert(rows.into())))
    }

    /// Adds a key to the locks of a session that has a loan, unless it would have to wait. Returns the time of that grant.
    /// No swap and no step of a hand-over can have passed those locks, so the rest of their grant still holds.
    pub fn extend_lock(
        &mut self,
        id: &TransactionId,
        position: u64,
        moment: &Moment<'_>,
        time_ms: u64,
    ) -> Option<u64> {
        let key = KeySet::One(position);
        let is_claimed =
            self.gate.claims.iter().any(|claim| claim.owner != Some(*id) && claim.keys.overlaps(&key));
        let is_free = !is_claimed
            && !self.gate.has_intent_on(&key)
            && self.waiting.is_empty()
            && self.machine.apply.state().owns(ScanPosition(position).slot())
            && self.may_read(moment.mono)
            && self.knows_enough(moment.mono, moment);
        self.renew(id, moment.mono).filter(|claim| is_free && claim.loan.is_some())?;
        let posted = self.post_keys(&key, moment);
        let claim = self.renew(id, moment.mono).filter(|_| !moment.may_have_unlogged_part())?;
        claim.keys.merge(key);
        claim.posted.extend(posted);
        self.load.reads += 1;
        Some(self.latest_time_ms(time_ms))
    }

    /// Leaves the writes of a transaction with its locks.
    pub fn note_appended(&mut self, id: &TransactionId, rows: AppendedRows) {
        if let Some(claim) = self.gate.claims.iter_mut().find(|claim| claim.owner == Some(*id)) {
            claim.appended = Some(rows.into());
        }
    }

    /// Lets a session pass the locks that have such writes.
    pub fn let_pass(&mut self, id: &TransactionId) {
        self.gate
            .claims
            .iter_mut()
            .filter(|claim| claim.appended.is_some())
            .for_each(|claim| claim.heir = Some(*id));
    }

    /// The writes of the locks that a running session has passed, oldest first.
    pub fn passed_rows(&self, id: &TransactionId) -> Vec<Rc<AppendedRows>> {
        let claims = &self.gate.claims;
        let at = claims.iter().position(|claim| claim.is_granted_to(Some(*id))).unwrap_or(0);
        let passed = claims[..at]
            .iter()
            .filter(|claim| claim.appended.is_some() && claim.keys.overlaps(&claims[at].keys));
        passed.filter_map(|claim| claim.appended.clone()).collect()
    }

    /// Forgets the rows in memory. It ends their loans, and refuses the reads under way with `error`.
    pub fn forget_rows(&mut self, error: ReplyError) {
        self.gate.claims.iter_mut().for_each(|claim| claim.loan = None);
        self.machine.forget_rows(error);
    }

    /// Whether its next entry commits exactly when this core's log has it.
    pub fn commits_alone(&self) -> bool {
        self.node.is_only_voter() && self.node.takes_changes() && self.state.is_running()
    }

    /// Takes a record and tries to propose it. Returns its timestamp if that has succeeded.
    pub fn propose_record(
        &mut self,
        record: BatchBuf,
        moment: &Moment<'_>,
        out: &mut dyn Replies,
    ) -> Option<Timestamp> {
        let number = self.next_batch;
        self.submit_record(record, moment.mono, out);
        self.propose(moment, out);
        match self.last_place {
            BatchLocation::Entry { base, .. } if self.last_batch() == number && self.pending.is_empty() => {
                Some(base)
            }
            _ => None,
        }
    }
}
