//! The intents of [rounds](pinion_state::transaction::round). The requests for a key enter the log in the order of
//! their stamps.
//!
//! | rule | without it |
//! |---|---|
//! | an `Intend` never waits; it drops the windows that meet a held or awaited lock | rounds and locks deadlock |
//! | it also drops those that meet a stuck intent | the keys of all other windows of its round wait too |
//! | and those that meet the attempt of a blocked client behind a lock | a later pop takes its element |
//! | a lock waits until the intents on its keys are applied | it reads a row that is about to change |
//! | a resolve waits while a request for its keys may get a lower stamp | two groups order two rounds differently |
//! | a batch or a read that meets an intent takes a stamp, and waits in the same way | it splits the order of two rounds |
//! | it takes no stamp while it waits for a lock | a resolve waits for a lock |
//! | while there are intents, a read waits until the resolves and writes before it are applied | it misses a write that another group has shown |
//! | a refused resolve takes all later requests with it | they overtake it |

use pinion_io::{Mono, planted};
use pinion_lsm::Timestamp;
use pinion_state::members::Level;
use pinion_state::operation::Encode;
use pinion_state::operation::transaction::Intend;
use pinion_state::transaction::round::{self, KEY_BYTES, RoundRecord, Vote};
use pinion_state::transaction::{LockStatus, RECORD_KEYSPACE, RecordState, TransactionId};
use pinion_state::{BatchBuf, BatchBuilder, Identity, Replies, ReplyError};
use pinion_wal::LogIndex;

use super::{BatchNumber, Claim, Gate, KeySet, Stage};
use crate::group::{Group, Moment, refuse};
use crate::limits::{INTENT_BYTES_MAX, INTENTS_MAX, OPEN_TRANSACTIONS_MAX};

/// An intent of this age, in milliseconds, waits for a group that is unavailable.
const STUCK_INTENT_MS: u64 = 2_000;

/// The position of a request among the rounds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Order {
    /// Its stamp will be issued after this moment.
    Awaited(Mono),
    /// A round that is not decided may still get a higher stamp.
    Stamped(Stamp),
}

/// A stamp, and the moment from which the gate has known it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Stamp {
    at: Timestamp,
    since: Mono,
}

impl Order {
    fn may_precede(self, other: Stamp) -> bool {
        match self {
            Self::Awaited(since) => since <= other.since,
            Self::Stamped(own) => own.at < other.at,
        }
    }
}

/// The keys that one round will write here.
pub(super) struct Intent {
    id: TransactionId,
    keys: KeySet,
    signature: u64,
    bytes: usize,
    since: Mono,
    /// The batch of its `Intend`.
    intend: BatchNumber,
    order: Order,
    resolve: Resolve,
}

enum Resolve {
    Awaited,
    /// The batch has arrived at this moment.
    Held(BatchBuf, Mono),
    /// It has passed the gate.
    Passed(BatchNumber),
}

impl Intent {
    const fn has_passed(&self) -> bool {
        matches!(self.resolve, Resolve::Passed(_))
    }

    /// Whether a request for `keys` must wait for it. One without a stamp waits for any intent.
    fn holds_back(&self, keys: &KeySet, order: Option<Order>) -> bool {
        let is_earlier = match order {
            Some(Order::Stamped(stamp)) => self.order.may_precede(stamp),
            Some(Order::Awaited(_)) | None => true,
        };
        is_earlier && !self.has_passed() && self.keys.overlaps(keys)
    }

    pub fn held_since(&self) -> Option<Mono> {
        if let Resolve::Held(_, since) = self.resolve { Some(since) } else { None }
    }

    pub fn refuse(&mut self, error: ReplyError, out: &mut dyn Replies) {
        if let Resolve::Held(batch, _) = std::mem::replace(&mut self.resolve, Resolve::Awaited) {
            refuse(&batch, error, out);
        }
    }
}

impl Claim {
    /// Whether it waits with a place among the rounds, which a request for these keys must respect.
    pub(super) fn is_ordered_on(&self, keys: &KeySet) -> bool {
        self.order.is_some() && matches!(self.stage, Stage::Held { .. }) && self.keys.overlaps(keys)
    }

    /// Whether it is an unapplied write that a round may follow.
    pub(super) const fn may_precede_round(&self) -> bool {
        !self.is_shared
            && self.owner.is_none()
            && (self.order.is_some() || matches!(self.stage, Stage::Logged { .. }))
    }
}

impl Gate {
    /// Whether a round has an intent on one of these keys that is not applied.
    pub(super) fn has_intent_on(&self, keys: &KeySet) -> bool {
        self.intents.iter().any(|intent| intent.keys.overlaps(keys))
    }

    /// Whether the `Intend` of an open round is in the log.
    pub(in crate::group) fn has_logged_intent(&self, id: &TransactionId) -> bool {
        self.intents.iter().any(|intent| intent.id == *id && matches!(intent.order, Order::Stamped(_)))
    }

    /// The keys whose applied rows a read must not use, because of rounds.
    pub(super) fn intended_keys(&self) -> impl Iterator<Item = &KeySet> {
        let writes = self.claims.iter().filter(|claim| !self.intents.is_empty() && claim.may_precede_round());
        self.intents.iter().map(|intent| &intent.keys).chain(writes.map(|claim| &claim.keys))
    }

    /// Whether a batch or a read must wait for a resolve that has not passed.
    pub(super) fn awaits_resolve(&self, claim: &Claim) -> bool {
        let bug = if claim.is_shared { "read-passes-intent" } else { "write-passes-intent" };
        self.intents.iter().any(|intent| intent.holds_back(&claim.keys, claim.order)) && !planted::is(bug)
    }

    /// The intents that a claim waits for: when each began, and its keys.
    pub(super) fn intents_before<'a>(&'a self, claim: &'a Claim) -> impl Iterator<Item = (Mono, &'a KeySet)> {
        let intents = self.intents.iter().filter(|intent| intent.holds_back(&claim.keys, claim.order));
        intents.map(|intent| (intent.since, &intent.keys))
    }

    /// When the oldest intent on these keys began that still awaits its resolve.
    pub(super) fn oldest_intent_on(&self, keys: &KeySet) -> Option<Mono> {
        self.intents.iter().filter(|intent| intent.holds_back(keys, None)).map(|intent| intent.since).min()
    }

    /// Notes the timestamp of a record that is being proposed.
    pub(in crate::group) fn note_stamp(&mut self, batch: BatchNumber, at: Timestamp, since: Mono) {
        if let Some(intent) = self.intents.iter_mut().rfind(|intent| intent.intend == batch) {
            intent.order = Order::Stamped(Stamp { at, since });
        }
    }

    /// Notes that the resolves from this batch on were refused.
    pub(in crate::group) fn take_back_resolves(&mut self, first: BatchNumber) {
        for intent in &mut self.intents {
            if matches!(intent.resolve, Resolve::Passed(batch) if batch >= first) {
                intent.resolve = Resolve::Awaited;
            }
        }
    }
}

impl Group {
    pub const fn has_intents(&self) -> bool {
        !self.gate.intents.is_empty()
    }

    /// Takes the `Intend` in a batch. Returns another batch to log in its place if it drops windows.
    pub(super) fn take_intend(
        &mut self,
        intend: Intend<'_>,
        batch: &BatchBuf,
        now: Mono,
    ) -> Result<Option<BatchBuf>, ReplyError> {
        let (state, gate) = (self.machine.apply.state(), &self.gate);
        let locks = Vec::from_iter(gate.claims.iter().filter(|claim| claim.owner.is_some()));
        if !gate.is_restored
            || state.level() < Level::RELEASE_0_4
            || !state.tenure.serves(batch.epoch())
            || locks.iter().any(|lock| lock.has_all_keys())
        {
            return Err(ReplyError::TryAgain);
        }
        let bytes = intend.batch.len();
        if gate.intents.len() >= INTENTS_MAX
            || gate.intents.iter().map(|intent| intent.bytes).sum::<usize>() + bytes > INTENT_BYTES_MAX
            || state.transactions.open.len() >= OPEN_TRANSACTIONS_MAX
        {
            return Err(ReplyError::Overloaded);
        }
        let keys = intend.keys.as_chunks::<KEY_BYTES>().0;
        let locked = locks.iter().filter(|_| !planted::is("intent-ignores-lock")).map(|lock| &lock.keys);
        let stuck = gate.intents.iter().filter(|intent| intent.since.plus_millis(STUCK_INTENT_MS) <= now);
        let attempts = gate.claims.iter().filter(|claim| claim.is_delayed_attempt()).map(|claim| &claim.keys);
        let held = locked.chain(stuck.map(|intent| &intent.keys)).chain(attempts);
        let vote =
            Vote { dropped: held.fold(0, |all, held| all | held.windows_among(keys)), ..Vote::default() };
        let keys = keys.iter().map(|&[position @ .., window]| (u64::from_le_bytes(position), window));
        let mut positions = KeySet::with_capacity(keys.len());
        keys.filter(|(_, window)| !vote.drops(*window)).for_each(|(position, _)| positions.insert(position));
        self.track_writes();
        self.gate.intents.push(Intent {
            id: *intend.id,
            signature: positions.signature(),
            keys: positions,
            bytes,
            since: now,
            intend: self.next_batch,
            order: Order::Awaited(now),
            resolve: Resolve::Awaited,
        });
        Ok((vote.dropped != 0).then(|| {
            let mut builder = BatchBuilder::default().in_keyspace(RECORD_KEYSPACE).in_epoch(batch.epoch());
            builder.push_operation(Intend { dropped: vote.dropped, ..intend }.encode().as_operation());
            builder.take(batch.origin())
        }))
    }

    /// Takes the batch that resolves a round. Without an open intent it is a duplicate, which executes nothing.
    #[inline(never)]
    pub(in crate::group) fn submit_resolve(&mut self, batch: BatchBuf, now: Mono, out: &mut dyn Replies) {
        let id = Identity::read(batch.as_bytes()).map(|identity| round::id_of(&identity));
        match self.gate.intents.iter_mut().find(|intent| Some(intent.id) == id && !intent.has_passed()) {
            Some(intent @ Intent { resolve: Resolve::Awaited, .. }) => {
                if !planted::is("own-stamp-is-final") {
                    intent.order = Order::Stamped(Stamp { at: batch.decision().stamp, since: now });
                }
                intent.resolve = Resolve::Held(batch, now);
            }
            None if self.gate.is_restored => self.enqueue(batch, now),
            _ => refuse(&batch, ReplyError::TryAgain, out),
        }
    }

    /// Restores the intents of the rounds that earlier leaders have prepared.
    pub(super) fn restore_intents(&mut self, now: Mono) {
        for (id, record_state) in &self.machine.apply.state().transactions.open {
            let RecordState::Round(record @ RoundRecord { vote, .. }) = record_state else { continue };
            let Some(batch) = round::resolve_of(record, *vote) else { continue };
            let keys = KeySet::of_entry(batch.as_bytes());
            self.gate.intents.push(Intent {
                id: *id,
                signature: keys.signature(),
                keys: if planted::is("intents-not-restored") { KeySet::Empty } else { keys },
                bytes: record.batch.len(),
                since: now,
                intend: BatchNumber(0),
                order: Order::Stamped(Stamp { at: vote.stamp, since: now }),
                resolve: Resolve::Awaited,
            });
        }
    }

    /// Removes the intents that are resolved, aborted or refused, and refuses the resolves that cannot go on.
    pub(super) fn end_intents(&mut self, moment: &Moment<'_>, out: &mut dyn Replies) {
        let (mut intents, overdue) = (std::mem::take(&mut self.gate.intents), self.overdue_before(moment));
        let refusal = self.refusal_of_endings(moment);
        intents.retain_mut(|intent| {
            let last = if let Resolve::Passed(batch) = intent.resolve { batch } else { intent.intend };
            let stays = !self.has_applied(last, LogIndex(0))
                || self.machine.apply.state().transactions.is_prepared(&intent.id);
            if intent.held_since().is_some_and(|since| !stays || since < overdue || refusal.is_some()) {
                intent.refuse(refusal.unwrap_or(ReplyError::TryAgain), out);
            }
            stays
        });
        self.gate.intents = intents;
    }

    /// Lets the resolves pass that no request can precede any more. Returns whether there was one.
    pub(super) fn pass_resolves(&mut self, now: Mono) -> bool {
        let intents = &self.gate.intents;
        let mut held = Vec::from_iter((0..intents.len()).filter(|&at| intents[at].held_since().is_some()));
        if held.is_empty() {
            return false;
        }
        // A group can have several intents for each core of the cluster, and each resolve is compared with all.
        let mut signatures = Vec::from_iter(
            intents.iter().map(|intent| if intent.has_passed() { 0 } else { intent.signature }),
        );
        let mut has_passed = false;
        while let Some(index) = held.iter().position(|&at| self.may_resolve(at, &signatures)) {
            let at = held.remove(index);
            signatures[at] = 0;
            let passed = Resolve::Passed(self.next_batch);
            if let Resolve::Held(batch, _) = std::mem::replace(&mut self.gate.intents[at].resolve, passed) {
                self.enqueue(batch, now);
            }
            has_passed = true;
        }
        has_passed
    }

    fn may_resolve(&self, at: usize, signatures: &[u64]) -> bool {
        let Intent {
            id,
            keys,
            signature,
            order: order @ Order::Stamped(stamp),
            resolve: Resolve::Held(..),
            ..
        } = &self.gate.intents[at]
        else {
            return false;
        };
        let is_earlier =
            |claim: &Claim| claim.order.is_some_and(|it| it.may_precede(*stamp)) && claim.is_ordered_on(keys);
        let mut near = signatures.iter().zip(&self.gate.intents).filter(|(other, _)| *other & signature != 0);
        planted::is("resolve-passes-lower-stamp")
            || !(near.any(|(_, other)| other.id != *id && other.holds_back(keys, Some(*order)))
                || self.gate.claims.iter().any(is_earlier))
    }

    /// Gives a batch or a read that waits only for rounds its place among them. Returns whether it has got its stamp.
    pub(super) fn stamp_claim(&self, claim: &mut Claim, may_take: bool, moment: &Moment<'_>) -> bool {
        let Order::Awaited(since) = *claim.order.get_or_insert(Order::Awaited(moment.mono)) else {
            return false;
        };
        if !may_take {
            moment.fetched.want(1);
        } else if let Ok((at, _)) = self.take_stamps(moment, 1, since) {
            claim.order = Some(Order::Stamped(Stamp { at, since: moment.mono }));
        }
        matches!(claim.order, Some(Order::Stamped(_)))
    }

    /// The intents, for operators.
    pub(super) fn intent_statuses(&self, now: Mono) -> impl Iterator<Item = LockStatus> {
        self.gate.intents.iter().filter_map(move |Intent { id, keys, since, .. }| {
            let RecordState::Round(record) = self.machine.apply.state().transactions.open.get(id)? else {
                return None;
            };
            let (primary, age_ms) = (record.groups.first().copied(), now.nanos_since(*since) / 1_000_000);
            Some(LockStatus {
                group: self.id,
                id: *id,
                state: "prepared",
                slots: keys.slots(),
                primary,
                age_ms,
            })
        })
    }
}
