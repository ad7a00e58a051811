//! The gate of a leader: it holds the locks of [transactions](pinion_state::transaction), and holds back
//! the batches and reads that conflict with them.
//!
//! Every request for keys is a *claim*, and claims queue in the order of their arrival. A claim
//! proceeds when no earlier one conflicts with it, so nothing starves. Batches and reads never
//! conflict with each other, but the batches of one core keep their order, and so do its reads of
//! one key.
//!
//! | invariant | reason |
//! |---|---|
//! | a write waits here, before it is stamped | in apply it would wait for a `Resolve` behind it |
//! | a held request stays behind a held batch on the same key | that batch may have woken a blocked client |
//! | a lock is granted after earlier writes to its keys are applied, or it inherits them | its rows must not change |
//! | locks that are not prepared end with the term, or with their lease | the coordinator may be dead |
//! | `Prepare` and `Commit` pass only while their locks hold, and are logged in that term | T9 |
//! | a new leader lets nothing pass before it has the prepared locks | T11 |
//!
//! The [intents] of rounds are ordered by stamps instead. While no transaction or round is active, the gate is open
//! and checks nothing.

mod board;
mod intents;
mod local;
mod locks;
mod long_waits;
mod peek;
mod spills;
mod steps;
mod whole_groups;

use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;

use intents::{Intent, Order};
use locks::Request;
pub(super) use locks::record_of;
use pinion_io::Mono;
use pinion_io::planted;
use pinion_lsm::Timestamp;
use pinion_state::transaction::{AppendedRows, LentRows, RecordState, TransactionId};
use pinion_state::{
    BatchBuf, CoreId, FIRST_DATA_GROUP, Identity, Prepared, Read, Replies, Reply, ReplyError, ReplyTo, Role,
    Since,
};
use pinion_wal::LogIndex;
pub(crate) use spills::StepLocks;
pub(super) use steps::displace;
use whole_groups::{Aside, Waiter};

use super::backlog::Backlog;
use super::waiting::BatchNumber;
use super::{After, Group, Moment, refuse};
use crate::key_set::KeySet;

/// What a waiting claim counts against the budget of proposals, besides its bytes.
const CLAIM_BYTES: usize = 128;
/// Stands for the origin of the batches that the leader makes by itself.
const LEADER: CoreId = CoreId(u16::MAX);
/// At most this many of those wait.
const OWN_BATCHES_MAX: usize = 2;
/// A lock waits this long for a command that runs in steps, as a write would behind a long logged command.
const STEPS_WAIT_MS: u64 = 60_000;

/// The claims on the keys of a group, in the order of their arrival.
#[derive(Default)]
pub(super) struct Gate {
    /// Whether requests pass unseen.
    pub is_open: bool,
    /// Whether the claims include the prepared transactions of this term.
    is_restored: bool,
    /// The gate stays shut until then, so that the next lock need not wait for unknown writes.
    shut_until: Mono,
    /// See [`Group::expects_retried_lock`].
    retried_until: Mono,
    claims: Vec<Claim>,
    intents: Vec<Intent>,
    held_bytes: usize,
    /// How long a batch or read may wait, if that is longer than usual.
    held_ms_max: u64,
    /// When a lock that holds a request back becomes [old](long_waits).
    next_old_lock: Option<Mono>,
    /// The origins and numbers of the last batches that were refused because of such a lock.
    refused: VecDeque<(CoreId, u64)>,
    /// The number of its key sets on the [board].
    posted: usize,
}

struct Claim {
    keys: KeySet,
    /// Whether it only reads.
    is_shared: bool,
    /// The transaction, if it is a lock.
    owner: Option<TransactionId>,
    /// When the locks of its owner began here.
    locked_at: Mono,
    stage: Stage,
    /// The reads that follow when it goes ahead.
    reads: Vec<HeldRead>,
    bytes: usize,
    /// Its owner has a weak reference.
    loan: Option<Rc<LentRows>>,
    /// The writes of its owner, once all its records are in this core's log.
    appended: Option<Rc<AppendedRows>>,
    /// The session that may pass it then.
    heir: Option<TransactionId>,
    /// Whether it also waits for old locks.
    is_patient: bool,
    /// Reads with an earlier expiry time pass it while it is granted. It is 0 unless its owner runs in steps.
    admits_reads_until_ms: u64,
    /// Whether it is a lock that has waited for such an owner.
    follows_steps: bool,
    /// Its owner runs in steps, and all rows that it spills are newer than this.
    spills_after: Option<Timestamp>,
    /// How often it has [stepped aside](whole_groups), if it has only reads that walk the keyspace.
    walk_rounds: Option<u8>,
    /// Set once it has had to wait for an intent.
    order: Option<Order>,
    /// Its keys on the [board].
    posted: Vec<Arc<KeySet>>,
}

enum Stage {
    /// A batch, or only reads, from one core.
    Held { origin: CoreId, since: Mono, batch: Option<BatchBuf> },
    /// A lock that is not granted yet.
    Requested(Request),
    /// The locks of a running transaction.
    Granted { until: Mono, lease_ms: u64 },
    /// It lasts until this batch and this entry are applied, and then as long as its owner is prepared.
    Logged { batch: BatchNumber, index: LogIndex },
    /// It waits for earlier claims, and holds back no later one.
    Aside(Aside),
}

struct HeldRead {
    archive: Vec<u8>,
    epoch: u64,
    since: Option<Since>,
    to: ReplyTo,
    after: After,
}

impl Claim {
    const fn new(keys: KeySet, is_shared: bool, owner: Option<TransactionId>, stage: Stage) -> Self {
        Self {
            keys,
            is_shared,
            owner,
            locked_at: Mono(0),
            stage,
            reads: Vec::new(),
            bytes: CLAIM_BYTES,
            loan: None,
            appended: None,
            heir: None,
            is_patient: false,
            admits_reads_until_ms: 0,
            follows_steps: false,
            spills_after: None,
            walk_rounds: None,
            order: None,
            posted: Vec::new(),
        }
    }

    fn conflicts(&self, later: &Self) -> bool {
        self.owner != later.owner
            && !(self.is_shared && later.is_shared)
            && !self.lets_pass(later)
            && self.keys.overlaps(&later.keys)
    }

    /// Whether a read that is served at once, with this expiry time, takes effect before its owner.
    fn admits_read(&self, time_ms: u64) -> bool {
        match self.stage {
            Stage::Granted { .. } => time_ms < self.admits_reads_until_ms,
            Stage::Requested(_) => self.follows_steps,
            _ => false,
        }
    }

    /// Whether a later shared lock is granted beside it. That lock ends if the owner of this one logs its commit first.
    /// A lock on all keys must wait, because its owner may take a cut.
    fn admits_lock(&self, later: &Self, time_ms: u64) -> bool {
        later.is_shared
            && later.owner.is_some()
            && !matches!(later.keys, KeySet::All)
            && self.admits_read(time_ms)
    }

    /// Whether it would serve a blocked client, and has no place among the rounds because it waits for a lock.
    fn is_delayed_attempt(&self) -> bool {
        let Stage::Held { batch: Some(batch), .. } = &self.stage else { return false };
        self.order.is_none() && Identity::read(batch.as_bytes()).is_some_and(|it| it.role == Role::Attempt)
    }

    fn is_held_from(&self, core: CoreId) -> bool {
        matches!(self.stage, Stage::Held { origin, .. } if origin == core)
    }

    /// When it began to wait, if somebody waits for it.
    const fn since(&self) -> Option<Mono> {
        match self.stage {
            Stage::Held { since, .. }
            | Stage::Requested(Request { since, .. })
            | Stage::Aside(Aside { since, .. }) => Some(since),
            Stage::Granted { .. } | Stage::Logged { .. } => None,
        }
    }

    /// When its lease ends, or it has waited too long.
    fn deadline(&self, backlog: &Backlog, wait_ms_max: u64, held_ms_max: u64) -> Option<Mono> {
        match self.stage {
            Stage::Held { since, .. } | Stage::Aside(Aside { since, waiter: Waiter::Walk(_), .. }) => {
                Some(backlog.start_of_limit(since).plus_millis(wait_ms_max.max(held_ms_max)))
            }
            Stage::Requested(Request { since, .. }) if self.follows_steps => {
                Some(since.plus_millis(STEPS_WAIT_MS))
            }
            Stage::Requested(Request { since, .. }) | Stage::Aside(Aside { since, .. }) => {
                Some(backlog.start_of_limit(since).plus_millis(wait_ms_max))
            }
            Stage::Granted { until, .. } => Some(until),
            Stage::Logged { .. } => None,
        }
    }

    /// Keeps a read, and returns its size.
    fn attach(&mut self, (read, since): (&Prepared<'_>, Option<Since>), to: ReplyTo, after: After) -> usize {
        let mut archive = Vec::new();
        read.whole(&mut Vec::new()).archive(&mut archive);
        let bytes = archive.len() + size_of::<HeldRead>();
        self.reads.push(HeldRead { archive, epoch: read.epoch, since, to, after });
        self.bytes += bytes;
        bytes
    }

    /// Answers everybody who waits for it.
    fn refuse(&mut self, error: ReplyError, out: &mut dyn Replies) {
        match &self.stage {
            Stage::Held { batch: Some(batch), .. } => refuse(batch, error, out),
            Stage::Requested(Request { to, .. })
            | Stage::Aside(Aside { waiter: Waiter::Session(to), .. }) => {
                out.reply(*to, Reply::Error(error));
            }
            _ => {}
        }
        self.reads.drain(..).for_each(|read| out.reply(read.to, Reply::Error(error)));
    }
}

impl Gate {
    /// Only data groups have transactions.
    pub fn new(group: pinion_wal::GroupId) -> Self {
        Self { is_open: group < FIRST_DATA_GROUP, ..Self::default() }
    }

    pub const fn is_empty(&self) -> bool {
        self.claims.is_empty() && self.intents.is_empty()
    }

    /// The bytes of what waits.
    pub const fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    /// When the first lease ends, or the first claim has waited too long.
    pub fn next_deadline(&self, backlog: &Backlog, wait_ms_max: u64) -> Option<Mono> {
        let resolves = self.intents.iter().filter_map(Intent::held_since);
        let first = self
            .claims
            .iter()
            .filter_map(|claim| claim.deadline(backlog, wait_ms_max, self.held_ms_max))
            .chain(resolves.map(|since| backlog.start_of_limit(since).plus_millis(wait_ms_max + 1)))
            .min()?;
        Some(self.next_old_lock.map_or(first, |at| at.min(first)))
    }

    fn push(&mut self, claim: Claim) {
        self.held_bytes += claim.since().map_or(0, |_| claim.bytes);
        self.claims.push(claim);
    }

    /// Removes the claims that `is_doomed` selects, and answers those who wait for them.
    fn refuse_where(&mut self, is_doomed: impl Fn(&Claim) -> bool, error: ReplyError, out: &mut dyn Replies) {
        self.claims.extract_if(.., |claim| is_doomed(claim)).for_each(|mut claim| claim.refuse(error, out));
        self.recount();
    }

    fn recount(&mut self) {
        let waiting = self.claims.iter().filter(|claim| claim.since().is_some());
        self.held_bytes = waiting.map(|claim| claim.bytes).sum();
    }
}

impl Group {
    /// Holds a batch until [`Group::admit`], because reads that belong to it may follow.
    #[inline(never)]
    pub(super) fn hold_batch(&mut self, origin: CoreId, batch: BatchBuf, since: Mono) {
        let (keys, bytes) = (KeySet::of_entry(batch.as_bytes()), batch.as_bytes().len() + CLAIM_BYTES);
        let stage = Stage::Held { origin, since, batch: Some(batch) };
        self.turned_away = false;
        self.gate.push(Claim { bytes, ..Claim::new(keys, false, None, stage) });
    }

    /// Answers a read at once, or holds it until [`Group::admit`].
    #[inline(never)]
    pub(super) fn read_through_gate(
        &mut self,
        read: &Prepared<'_>,
        to: ReplyTo,
        after: After,
        moment: &Moment<'_>,
        time_ms: u64,
        out: &mut dyn Replies,
    ) {
        if let Read::Operation { operation } = read.read()
            && let Some(message) = operation.as_next_chunk()
        {
            return self.machine.read_chunk(message, to, out);
        }
        if let Some(error) = self.state.refusal().or_else(|| self.elsewhere()) {
            return out.reply(to, Reply::Error(error));
        }
        if let Read::Operation { operation } = read.read()
            && let Some(message) = operation.transaction_message()
        {
            return self.take_message(message, (read, to), moment, time_ms, out);
        }
        let keys = if planted::is("read-passes-lock") { KeySet::Empty } else { KeySet::of_read(read.read()) };
        let mut claim =
            Claim::new(keys, true, None, Stage::Held { origin: to.core, since: moment.mono, batch: None });
        let is_ready =
            self.gate.is_restored && self.may_read(moment.mono) && self.knows_enough(moment.mono, moment);
        let passes = |lock: &Claim| {
            lock.admits_read(self.latest_time_ms(time_ms))
                && self.waiting.ahead_of(read.read(), to.core).is_none()
        };
        let is_behind = |earlier: &Claim| {
            earlier.conflicts(&claim) && !passes(earlier)
                || earlier.is_held_from(to.core) && earlier.keys.overlaps(&claim.keys)
        };
        // Its connection has no write here, so only the claims on its own keys matter.
        if after == After::Nothing
            && is_ready
            && !self.gate.claims.iter().any(is_behind)
            && (!self.gate.intended_keys().any(|keys| keys.overlaps(&claim.keys))
                || planted::is("read-passes-intent"))
        {
            self.gate.is_open = self.gate.is_empty() && moment.mono >= self.gate.shut_until;
            return self.read_now(read, to, after, moment, time_ms, out);
        }
        let after = if self.turned_away && after != After::Nothing { After::Proposed } else { after };
        let since = self.since_after_wait(read);
        // A walk has a claim of its own, so that it can step aside. No later write of its connection exists.
        if matches!(read.read(), Read::Scan { .. } | Read::DbSize { .. }) {
            claim.attach((read, since), to, if after == After::Nothing { after } else { After::Proposed });
            return self.gate.push(Claim { walk_rounds: Some(0), ..claim });
        }
        // A read that follows a batch must stay with it. Other reads join only to keep the claims few.
        let last = self.gate.claims.iter_mut().rfind(|claim| claim.walk_rounds.is_none());
        if let Some(last) = last.filter(|last| last.is_held_from(to.core) && last.order.is_none()) {
            last.keys.merge(claim.keys);
            self.gate.held_bytes += last.attach((read, since), to, after);
        } else {
            claim.attach((read, since), to, after);
            self.gate.push(claim);
        }
    }

    /// Whether a transaction may hold or want a key of a batch.
    pub(super) fn is_locked(&self, batch: &BatchBuf) -> bool {
        !self.gate.is_open && {
            let keys = KeySet::of_entry(batch.as_bytes());
            let is_lock = |claim: &Claim| claim.owner.is_some() && claim.keys.overlaps(&keys);
            !self.gate.is_restored || self.gate.claims.iter().any(is_lock) || self.gate.has_intent_on(&keys)
        }
    }

    /// The keys that transactions may be writing. `None` while this leader does not know them.
    pub(super) fn locked_keys(&self) -> Option<KeySet> {
        let is_held = |claim: &&Claim| {
            claim.owner.is_some() && !claim.is_shared && !matches!(claim.stage, Stage::Requested(_))
        };
        let mut locked = KeySet::Empty;
        self.gate.claims.iter().filter(is_held).for_each(|claim| locked.merge(claim.keys.clone()));
        self.gate.intended_keys().for_each(|keys| locked.merge(keys.clone()));
        self.gate.is_restored.then_some(locked)
    }

    /// Holds a batch of the leader itself, unless too many are waiting. Returns whether it did.
    pub(super) fn hold_own_batch(&mut self, batch: BatchBuf, since: Mono) -> bool {
        let has_room =
            self.gate.claims.iter().filter(|claim| claim.is_held_from(LEADER)).count() < OWN_BATCHES_MAX;
        if has_room {
            self.hold_batch(LEADER, batch, since);
        }
        has_room
    }

    /// Makes later locks wait for an entry that the leader has proposed by itself.
    pub(super) fn claim_own_entry(&mut self, entry: &[u8], index: LogIndex) {
        if !self.gate.is_open {
            let stage = Stage::Logged { batch: BatchNumber(0), index };
            self.gate.push(Claim::new(KeySet::of_entry(entry), false, None, stage));
        }
    }

    /// Ends all locks, because the term has changed. Batches and reads stay only if `keeps_requests`.
    pub fn reset_gate(&mut self, keeps_requests: bool, error: ReplyError, out: &mut dyn Replies) {
        let is_kept = |claim: &Claim| keeps_requests && matches!(claim.stage, Stage::Held { .. });
        self.gate.refuse_where(|claim| !is_kept(claim), error, out);
        self.gate.claims.iter_mut().for_each(|claim| claim.order = None);
        self.gate.intents.drain(..).for_each(|mut intent| intent.refuse(error, out));
        (self.gate.is_open, self.gate.is_restored) = (self.id < FIRST_DATA_GROUP, false);
    }

    /// Lets every claim go ahead that can, and ends those that are over.
    #[inline]
    pub fn admit(&mut self, moment: &Moment<'_>, time_ms: u64, out: &mut dyn Replies) {
        if !self.gate.is_open {
            self.advance_claims(moment, time_ms, out);
        }
    }

    #[inline(never)]
    fn advance_claims(&mut self, moment: &Moment<'_>, time_ms: u64, out: &mut dyn Replies) {
        if let Some(error) = self.state.refusal().or_else(|| self.elsewhere()) {
            return self.reset_gate(false, error, out);
        }
        // Reads that have already passed must be served before a lock is granted.
        self.publish(moment, time_ms, out);
        if !self.gate.is_restored && (self.leads_ready() || self.may_read(moment.mono)) {
            self.restore_prepared(moment.mono);
        }
        // On a full disk, no lock will end soon.
        let is_well = self.gate.is_restored && moment.refuse.is_none();
        self.gate.held_ms_max = if is_well { moment.lock_wait_ms_max } else { 0 };
        self.end_intents(moment, out);
        self.pass_resolves(moment.mono);
        // A claim that goes ahead or takes its stamp may release a resolve, and that one further claims.
        loop {
            self.advance_each_claim(moment, time_ms, out);
            if !self.pass_resolves(moment.mono) {
                break;
            }
        }
        let gate = &mut self.gate;
        gate.is_open = gate.is_restored && gate.is_empty() && moment.mono >= gate.shut_until;
        gate.recount();
    }

    fn advance_each_claim(&mut self, moment: &Moment<'_>, time_ms: u64, out: &mut dyn Replies) {
        self.gate.next_old_lock = None;
        let (mut claims, mut kept) = (std::mem::take(&mut self.gate.claims), 0);
        for at in 0..claims.len() {
            let (earlier, rest) = claims.split_at_mut(at);
            if self.advance_claim(&mut rest[0], &mut earlier[..kept], moment, time_ms, out) {
                claims.swap(kept, at);
                kept += 1;
            }
        }
        claims.truncate(kept);
        // Walks that have waited aside come back at the end.
        claims.append(&mut self.gate.claims);
        self.gate.claims = claims;
    }

    fn restore_prepared(&mut self, now: Mono) {
        let open = self.machine.apply.state().transactions.open.iter();
        let prepared = open.filter_map(|(id, record_state)| {
            let RecordState::Prepared { positions, .. } = record_state else { return None };
            let keys = KeySet::of_positions(positions.as_ref().map(|positions| positions.iter().copied()));
            let stage = Stage::Logged { batch: BatchNumber(0), index: LogIndex(0) };
            // It may have spilled rows under an earlier leader.
            let spills_after = Some(Timestamp::ZERO);
            Some(Claim { locked_at: now, spills_after, ..Claim::new(keys, false, Some(*id), stage) })
        });
        self.gate.claims.splice(..0, prepared.filter(|_| !planted::is("prepared-locks-forgotten")));
        self.restore_intents(now);
        self.gate.is_restored = true;
    }

    /// Returns whether the claim stays.
    fn advance_claim(
        &mut self,
        claim: &mut Claim,
        earlier: &mut [Claim],
        moment: &Moment<'_>,
        time_ms: u64,
        out: &mut dyn Replies,
    ) -> bool {
        if claim.owner.is_some() {
            self.post_claim(claim, moment);
        }
        let meets_round = matches!(claim.stage, Stage::Held { .. })
            && !self.gate.intents.is_empty()
            && (claim.order.is_some()
                || self.gate.has_intent_on(&claim.keys)
                || earlier.iter().any(|other| other.may_precede_round() && other.keys.overlaps(&claim.keys)));
        let is_free = claim.since().is_some()
            && self.gate.is_restored
            && self.is_next(claim, earlier, meets_round, moment, time_ms);
        let stays = match claim.stage {
            Stage::Granted { until, .. } => return moment.mono < until,
            Stage::Logged { batch, index } => {
                let transactions = &self.machine.apply.state().transactions;
                let is_prepared = claim.owner.is_some_and(|id| transactions.is_prepared(&id));
                return is_prepared || !self.has_applied(batch, index);
            }
            Stage::Aside(_) => return self.advance_aside(claim, earlier, moment, out),
            Stage::Held { ref mut batch, .. } if is_free => {
                batch.take().into_iter().for_each(|batch| self.enqueue(batch, moment.mono));
                claim.stage = Stage::Logged { batch: self.last_batch(), index: LogIndex(0) };
                claim.posted.clear();
                Some(true)
            }
            Stage::Requested(request) if is_free => self.grant(request, claim, earlier, moment, time_ms, out),
            Stage::Held { .. } | Stage::Requested(_) => None,
        };
        let Some(stays) = stays else {
            if claim.is_delayed_attempt() {
                self.post_claim(claim, moment);
            }
            // A lock on all keys would stop the whole group meanwhile.
            claim.follows_steps |= !matches!(claim.keys, KeySet::All)
                && earlier.iter().any(|other| other.admits_reads_until_ms > 0 && other.conflicts(claim));
            let times = (moment.mono, self.latest_time_ms(time_ms));
            return !(self.refuse_if_overdue(claim, moment, out)
                || self.make_way(claim, earlier, times, out)
                || self.end_long_wait(claim, earlier, times, out));
        };
        for HeldRead { archive, epoch, since, to, after } in std::mem::take(&mut claim.reads) {
            let mut read = self.machine.apply.prepare(Read::open(&archive).expect("it was archived here"));
            (read.epoch, read.since) = (epoch, since);
            let follows_round = meets_round && after == After::Nothing && !planted::is("read-passes-intent");
            self.read_now(
                &read,
                to,
                if follows_round { After::Proposed } else { after },
                moment,
                time_ms,
                out,
            );
        }
        // A read that still waits may be judged by the time of a batch before it.
        stays && (claim.owner.is_some() || !claim.is_shared || !self.waiting.is_empty())
    }

    /// Whether a waiting claim may go ahead. One that waits only for rounds takes a stamp.
    fn is_next(
        &self,
        claim: &mut Claim,
        earlier: &[Claim],
        meets_round: bool,
        moment: &Moment<'_>,
        time_ms: u64,
    ) -> bool {
        let passes = |lock: &Claim| {
            let time_ms = self.latest_time_ms(time_ms);
            lock.admits_lock(claim, time_ms)
                || lock.admits_read(time_ms) && !meets_round && self.would_serve_at_once(claim, moment)
        };
        let blocks = |other: &&Claim| {
            let is_held_write = || matches!(other.stage, Stage::Held { batch: Some(_), .. });
            matches!(claim.stage, Stage::Held { origin, .. }
                if other.is_held_from(origin)
                    || is_held_write() && other.keys.overlaps(&claim.keys)
                    || !claim.is_shared && other.is_ordered_on(&claim.keys))
                || other.conflicts(claim) && !passes(other)
        };
        let mut blockers = earlier.iter().filter(blocks).peekable();
        let is_first = blockers.peek().is_none();
        if self.gate.intents.is_empty() {
            return is_first;
        }
        if claim.owner.is_some() {
            return is_first && (!self.gate.has_intent_on(&claim.keys) || planted::is("lock-passes-intent"));
        }
        if is_first && !self.gate.awaits_resolve(claim) {
            return true;
        }
        let is_stamped = |other: &Claim| matches!(other.order, Some(Order::Stamped(_)));
        let may_take =
            blockers.try_fold(true, |may_take, other| other.order.map(|_| may_take && is_stamped(other)));
        let may_take = may_take.filter(|_| !earlier.iter().any(|other| other.conflicts(claim)));
        may_take.is_some_and(|may_take| self.stamp_claim(claim, may_take, moment))
            && is_first
            && !self.gate.awaits_resolve(claim)
    }

    /// Refuses a claim that has waited too long. Returns whether it has.
    fn refuse_if_overdue(&self, claim: &mut Claim, moment: &Moment<'_>, out: &mut dyn Replies) -> bool {
        let deadline = claim.deadline(&self.backlog, moment.wait_ms_max, self.gate.held_ms_max);
        let is_overdue = deadline.is_some_and(|at| at <= moment.mono);
        if is_overdue {
            claim.refuse(ReplyError::TryAgain, out);
        }
        is_overdue
    }

    /// Whether a claim has only reads, and none of them would wait after the gate.
    fn would_serve_at_once(&self, claim: &Claim, moment: &Moment<'_>) -> bool {
        let is_next = |read: &HeldRead| {
            let opened = Read::open(&read.archive).expect("it was archived here").split_database().1;
            (read.after == After::Nothing || self.pending.is_empty() && self.proposed.is_empty())
                && self.waiting.ahead_of(&opened, read.to.core).is_none()
        };
        matches!(claim.stage, Stage::Held { batch: None, .. })
            && self.may_read(moment.mono)
            && self.knows_enough(moment.mono, moment)
            && claim.reads.iter().all(is_next)
    }

    /// No request of this group has judged expiry by a later time.
    fn latest_time_ms(&self, time_ms: u64) -> u64 {
        time_ms.max(self.machine.apply.state().time_ms).max(self.last_time_ms).max(self.served_time_ms)
    }

    const fn last_batch(&self) -> BatchNumber {
        BatchNumber(self.next_batch.0 - 1)
    }

    /// Whether a batch and all before it are applied or refused, and an entry is applied.
    fn has_applied(&self, batch: BatchNumber, index: LogIndex) -> bool {
        let proposed = self.proposed.iter().find_map(|proposed| proposed.first_batch);
        let oldest = proposed.or(self.pending.front().map(|pending| pending.number));
        oldest.is_none_or(|oldest| oldest > batch) && self.machine.applied().index >= index
    }
}
