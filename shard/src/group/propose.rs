//! Stamps the pending batches of a leader, and proposes them as entries.

use bytes::Bytes;
use pinion_io::{Mono, planted};
use pinion_lsm::Timestamp;
use pinion_state::operation::transaction::{Decide, Decoded, Resolve, Settle};
use pinion_state::{BatchBuf, RangeId, Replies, Reply, ReplyError, Stamp};
use pinion_wal::LogIndex;

use super::gate::record_of;
use super::waiting::{BatchLocation, BatchNumber, Point};
use super::{Group, Moment, Pending, Proposed, Writer, refuse};
use crate::clock::{Issued, NoTime};
use crate::consensus::node::NotLeader;

impl Group {
    /// Stamps and proposes what waits, as few entries as the limit allows. Refuses what has waited too long.
    pub fn propose(&mut self, moment: &Moment<'_>, out: &mut dyn Replies) {
        if self.pending.is_empty() {
            return;
        }
        if let Some(error) = self.state.refusal().or_else(|| self.elsewhere()) {
            return self.refuse_pending(Mono(u64::MAX), error, out);
        }
        if let Some(error) = moment.refuse {
            return self.propose_endings(error, moment, out);
        }
        while !self.pending.is_empty() && self.leads_ready() && self.knows_slots() {
            if self.propose_one(moment).is_err() {
                break;
            }
        }
        if !self.pending.is_empty() {
            self.refuse_overdue(moment, ReplyError::TryAgain, out);
        }
    }

    /// Proposes all pending batches with [reserved](Moment::reserved) timestamps, even if the group has halted.
    pub fn propose_all(&mut self, moment: &Moment<'_>) {
        while !self.pending.is_empty() {
            assert!(
                self.propose_one(moment).is_ok(),
                "group {} cannot log its part of a commit epoch",
                self.id
            );
        }
    }

    /// Why the records that end transactions and rounds are refused, if they are. A sole voter logs them on a full
    /// disk too, in the room that the log keeps back. Their keys could otherwise not be read until space is freed.
    pub(super) fn refusal_of_endings(&self, moment: &Moment<'_>) -> Option<ReplyError> {
        let may_end = || self.commits_alone() && self.leads_ready() && moment.allocator.issues(moment.mono);
        moment.refuse.filter(|error| *error != ReplyError::NoSpace || !may_end())
    }

    /// Whether a batch ends a transaction or a round that is logged here. The aborts of refused ones would use up the
    /// log. Only its slack also takes the questions of recovery.
    fn is_ending(&self, batch: &BatchBuf, moment: &Moment<'_>) -> bool {
        let transactions = &self.machine.apply.state().transactions;
        match record_of(batch) {
            Some(Decoded::Resolve(Resolve { id, .. }) | Decoded::Decide(Decide { id, .. })) => {
                transactions.is_prepared(id)
            }
            Some(Decoded::Settle(Settle { id, .. })) => {
                moment.has_log_slack || self.gate.has_logged_intent(id)
            }
            _ => batch.is_resolve(),
        }
    }

    /// Refuses the pending batches, except those that may still end a transaction or a round.
    #[cold]
    fn propose_endings(&mut self, error: ReplyError, moment: &Moment<'_>, out: &mut dyn Replies) {
        let one_at_a_time = Moment { entry_bytes_max: 0, ..*moment };
        while let Some(Pending { batch, .. }) = self.pending.front() {
            let may_end = self.is_ending(batch, moment) && self.refusal_of_endings(moment).is_none();
            if !may_end || self.propose_one(&one_at_a_time).is_err() {
                self.refuse_first(error, out);
            }
        }
    }

    /// Refuses what has waited too long.
    pub fn refuse_overdue(&mut self, moment: &Moment<'_>, error: ReplyError, out: &mut dyn Replies) {
        self.refuse_pending(self.overdue_before(moment), error, out);
    }

    /// Stamps what waits, up to the limit of an entry, and proposes it.
    fn propose_one(&mut self, moment: &Moment<'_>) -> Result<(), Unready> {
        // What is stamped is taken out of the queue: it must not be refused after that.
        if !self.node.takes_proposals() || self.waits_for_level() {
            return Err(Unready);
        }
        let mut bytes = 0;
        let mut commands = 0;
        let mut batches = 0;
        // Timestamps that were fetched are no good for what came after they were asked for.
        let issues = moment.reserved.is_some() || moment.allocator.issues(moment.mono);
        let fits = |count, since| issues || moment.fetched.has(count, since);
        let goes_out = |first: &Pending| fits(first.batch.count().into(), first.since);
        let goes_out = self.pending.front().is_some_and(goes_out);
        let mut since = Mono(0);
        for pending in &self.pending {
            let (more, count) = (pending.batch.as_bytes().len(), u64::from(pending.batch.count()));
            // If not even the first goes out, all are counted: as many timestamps are asked for.
            let is_last = goes_out && !fits(commands + count, pending.since);
            if batches > 0 && (bytes + more > moment.entry_bytes_max || is_last || !self.allows(pending)) {
                break;
            }
            since = since.max(pending.since);
            bytes += more;
            commands += count;
            batches += 1;
        }
        let (base, time_ms) = self.take_stamps(moment, commands, since)?;
        self.waiting.tell_time(time_ms);
        let index = self.node.last_index().next();
        let mut next = base;
        let (range, level) = (RangeId(u64::from(self.id.0)), self.configuration.members.level);
        for pending in self.pending.iter_mut().take(batches) {
            let range_version = pending.batch.epoch();
            pending.batch.stamp_at(level, &Stamp { base: next, time_ms, range, range_version });
            if pending.batch.is_record() {
                self.gate.note_stamp(pending.number, next, moment.mono);
            }
            let count = u64::from(pending.batch.count());
            let last = Point { index, at: Timestamp(next.0 + count - 1), time_ms };
            self.last_place = BatchLocation::Entry { base: next, last };
            self.waiting.place(pending.number, self.last_place);
            next = next.plus(count);
        }
        self.written = true;
        let first_batch = self.pending.front().map(|pending| pending.number);
        let is_guarded = self.pending.iter().take(batches).all(|pending| pending.batch.is_record());
        let entry = self.concatenate(batches, bytes);
        self.propose_entry(entry, first_batch, next, time_ms)?;
        self.proposed
            .back_mut()
            .filter(|_| !is_guarded)
            .into_iter()
            .for_each(|it| it.writer = Writer::Unknown);
        Ok(())
    }

    /// Takes timestamps above everything proposed or served here.
    pub(super) fn take_stamps(
        &self,
        moment: &Moment<'_>,
        count: u64,
        since: Mono,
    ) -> Result<(Timestamp, u64), Unready> {
        let (state, floor) = (self.machine.apply.state(), self.stamp_floor());
        // Timestamps at or below the floor are discarded and fetched again. The allocator has
        // passed the floor by then.
        for _ in 0..2 {
            let issued = self.issue(moment, count, since)?;
            if issued.base > floor || planted::is("stamp-below-served") {
                let floor_ms = self.last_time_ms.max(self.served_time_ms).max(state.time_ms);
                return Ok((issued.base, issued.time_ms.max(floor_ms)));
            }
        }
        Err(Unready)
    }

    /// The highest timestamp that was proposed or served here. What predecessors proposed is applied.
    pub fn stamp_floor(&self) -> Timestamp {
        self.last_stamp.max(self.served).max(self.machine.apply.state().last)
    }

    /// Timestamps of this node's oracle, or of another's that were asked for after the work came, and after this replica became ready.
    fn issue(&self, moment: &Moment<'_>, count: u64, since: Mono) -> Result<Issued, NoTime> {
        if let Some(reserved) = moment.reserved {
            let issued = reserved.get();
            return Ok(reserved.replace(Issued { base: issued.base.plus(count), ..issued }));
        }
        match moment.allocator.take(count, moment.mono) {
            Err(NoTime::Lease) => {
                moment.fetched.take(count, since.max(self.ready_since.unwrap_or(moment.mono)))
            }
            issued => issued,
        }
    }

    /// Proposes bytes whose stamps end before `next`.
    pub(super) fn propose_entry(
        &mut self,
        entry: Bytes,
        first_batch: Option<BatchNumber>,
        next: Timestamp,
        time_ms: u64,
    ) -> Result<LogIndex, NotLeader> {
        assert!(time_ms >= self.served_time_ms, "a read has seen expired what this would find");
        let (bytes, own) = (entry.len(), first_batch.is_none().then(|| entry.clone()));
        let index = self.node.propose(entry)?;
        own.into_iter().for_each(|entry| self.claim_own_entry(&entry, index));
        self.proposed.push_back(Proposed {
            index,
            first_batch,
            writer: Writer::Guarded,
            bytes,
            time_ms,
            sent: None,
            is_stable: false,
            is_given_up: false,
        });
        self.proposed_bytes += bytes;
        self.last_stamp = Timestamp(next.0 - 1);
        self.last_time_ms = time_ms;
        Ok(index)
    }

    fn concatenate(&mut self, batches: usize, bytes: usize) -> Bytes {
        self.pending_bytes -= bytes;
        if batches == 1 {
            let only = self.pending.pop_front().expect("counted above");
            return only.batch.into_bytes().into();
        }
        let mut entry = Vec::with_capacity(bytes);
        for pending in self.pending.drain(..batches) {
            entry.extend_from_slice(pending.batch.as_bytes());
        }
        entry.into()
    }

    /// Answers all that waits for the disk. The group must [commit alone](Group::commits_alone), so the writes are still applied.
    pub fn give_up_on_disk(&mut self, out: &mut dyn Replies) {
        self.machine.refuse_reads(ReplyError::TryAgain);
        self.machine.apply.give_up_replies_to(self.node.last().index, out);
        let submitted = self.machine.apply.last_submitted();
        self.proposed.iter_mut().filter(|it| it.index > submitted).for_each(|it| it.give_up(&self.node, out));
    }

    /// Refuses batches that came before `limit`.
    pub fn refuse_pending(&mut self, limit: Mono, error: ReplyError, out: &mut dyn Replies) {
        while self.pending.front().is_some_and(|pending| pending.since < limit) {
            self.refuse_first(error, out);
        }
    }

    /// Refuses the oldest batch. A resolve takes all later batches and the waiting reads with it, because the gate has
    /// let them pass after it.
    fn refuse_first(&mut self, error: ReplyError, out: &mut dyn Replies) {
        let mut takes_all = false;
        while let Some(Pending { number, batch, .. }) = self.pending.pop_front() {
            self.pending_bytes -= batch.as_bytes().len();
            refuse(&batch, error, out);
            if batch.is_resolve() {
                takes_all = true;
                self.gate.take_back_resolves(number);
                while let Some(to) = self.waiting.next_overdue(Mono(u64::MAX)) {
                    out.reply(to, Reply::Error(ReplyError::TryAgain));
                }
            }
            let published = self.machine.apply.published();
            self.last_place = self.last_place.refused_after().not_before(published, self.served_time_ms);
            self.waiting.place(number, self.last_place);
            if !takes_all {
                break;
            }
        }
    }
}

/// Nothing can be proposed now: there is no timestamp, or this replica does not lead.
pub(super) struct Unready;

impl From<NoTime> for Unready {
    fn from(_: NoTime) -> Self {
        Self
    }
}

impl From<NotLeader> for Unready {
    fn from(_: NotLeader) -> Self {
        Self
    }
}
