//! Keeps the requests of clients until they are answered, and sends them again after a refusal or a failure.
//!
//! Every reply passes [`Retries::screen`] before it reaches its recipient. A failure that a retry can
//! mend is withheld, and the recipient keeps its place in the flight.
//! `docs/internals/replication.md` explains the protocol.
//!
//! | module | job |
//! |---|---|
//! | `writes` | the batches for one group, in order |
//! | `reads` | the copies of reads, and the writes that each must see |
//! | `resend` | sends what is due, and fails what is overdue |
//! | `acknowledge` | frees large replies in the caches of the replicas |

mod acknowledge;
mod reads;
mod resend;
mod writes;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use pinion_io::Mono;
use pinion_state::transaction::postpone;
use pinion_state::{Identity, Reply, Role};
use pinion_wal::GroupId;
use reads::{KeptReads, WithheldRead};
use rustc_hash::FxHashMap;
use writes::Stream;
pub(super) use writes::is_failure;

use super::flight::Recipient;
use crate::routing::route::Routes;

/// An identity outlives `request-timeout` by this long. It covers errors in the estimate of the oracle's time.
pub(super) const IDENTITY_MARGIN_MS: u64 = 600_000;
/// The bounds on the pause before a retry. Between them it is an eighth of the request's age.
const PAUSE_MS: (u64, u64) = (2, 100);
/// A member refuses new writes once the kept bytes exceed twice their budget by the largest request.
const REQUEST_BYTES_MAX: usize = 32 << 20;
/// Over its budget, a single node still takes writes up to this size, until they alone use twice the budget.
const SMALL_BYTES_MAX: usize = 16 << 10;
/// The blocking requests of one group whose replies wait to be acknowledged.
const RECEIVED_MAX: usize = 256;

/// The pause before the retry of a request from `since`.
pub(super) fn pause_ms(since: Mono, now: Mono) -> u64 {
    (now.nanos_since(since) / 8_000_000).clamp(PAUSE_MS.0, PAUSE_MS.1)
}

/// What holds for the requests of one turn.
#[derive(Clone, Copy, Default)]
struct Terms {
    session: u128,
    now: Mono,
    timeout_ms: u64,
    /// The deadline of a new identity.
    deadline_ms: u64,
    /// How long a group has no slots before it is retired.
    linger_ms: u64,
    /// The version of the routes that the core had before it read `now`.
    routes_version: u64,
    /// Whether another node could take over a group.
    may_fail_over: bool,
}

impl Terms {
    /// The start of a timeout after an attempt that began at `sent_at` has failed. A request needs its time to
    /// outlast a failover, so a long attempt then counts only in part.
    fn after_attempt(&self, since: Mono, sent_at: Mono) -> Mono {
        if self.may_fail_over { postpone(since, sent_at, self.now) } else { since }
    }

    fn is_overdue(&self, since: Mono) -> bool {
        self.now >= since.plus_millis(self.timeout_ms)
    }

    /// Whether every group that `routes_version` shows as retired had lost its slots before `since`. A quarter of
    /// the time covers the drift of both clocks.
    fn is_after_hand_overs(&self, since: Mono) -> bool {
        self.now < since.plus_millis(self.linger_ms / 4 * 3)
    }

    /// When to retry a request from `since` that fails now.
    fn retry_at(&self, since: Mono) -> Mono {
        self.now.plus_millis(pause_ms(since, self.now))
    }
}

/// What is kept of one flight.
struct Kept<W> {
    /// The group and number of its batch.
    batch: Option<(GroupId, u64)>,
    reads: KeptReads<W>,
}

/// The unanswered requests of one core.
pub struct Retries<W> {
    terms: Terms,
    by_flight: Vec<Kept<W>>,
    streams: FxHashMap<GroupId, Stream<W>>,
    /// The groups with batches that wait to be sent.
    stalled: BTreeSet<GroupId>,
    withheld_reads: Vec<WithheldRead<W>>,
    reads_due: Option<Mono>,
    /// The number of reads so far.
    read_count: u64,
    /// The number of failed reads and leader changes so far.
    disturbances: u64,
    /// The number of the last blocking request.
    last_blocking: u64,
    /// The numbers of answered blocking requests whose replies the replicas still keep.
    received: BTreeMap<GroupId, Vec<u64>>,
    /// When to acknowledge the replies of which group, in that order.
    acknowledgements: VecDeque<(Mono, GroupId)>,
    bytes: usize,
    /// The part of them in batches of small writes.
    small_bytes: usize,
    budget_bytes: usize,
}

impl<W: Recipient> Retries<W> {
    /// `session` must differ between all cores, and its low half must not be 0. The time of the first turn is added, so
    /// that it also differs between runs.
    #[must_use]
    pub fn new(session: u128, budget_bytes: usize) -> Self {
        Self {
            terms: Terms { session, ..Terms::default() },
            by_flight: Vec::new(),
            streams: FxHashMap::default(),
            stalled: BTreeSet::new(),
            withheld_reads: Vec::new(),
            reads_due: None,
            read_count: 0,
            disturbances: 0,
            last_blocking: 0,
            received: BTreeMap::new(),
            acknowledgements: VecDeque::new(),
            bytes: 0,
            small_bytes: 0,
            budget_bytes,
        }
    }

    fn kept(&mut self, flight: u32) -> &mut Kept<W> {
        if self.by_flight.len() <= flight as usize {
            self.by_flight.resize_with(flight as usize + 1, || Kept { batch: None, reads: KeptReads::EMPTY });
        }
        &mut self.by_flight[flight as usize]
    }

    /// Whether it keeps the batch of a flight.
    #[must_use]
    pub fn has_batch(&self, flight: u32) -> bool {
        self.by_flight.get(flight as usize).is_some_and(|kept| kept.batch.is_some())
    }

    /// Returns true if a reply is withheld, so that its request is sent again.
    pub(super) fn screen(&mut self, flight: u32, index: u32, recipient: W, reply: Reply<'_>) -> bool {
        match self.kept(flight).batch {
            Some(batch) => self.screen_write(batch, flight, (index, recipient), reply),
            None => self.screen_read(flight, index, reply),
        }
    }

    /// Drops what was kept of a flight that has ended.
    #[inline]
    pub(super) fn end_flight(&mut self, flight: u32) {
        if let Some(kept) = self.by_flight.get_mut(flight as usize).filter(|kept| kept.reads.bytes() > 0) {
            self.bytes -= kept.reads.clear();
        }
    }

    /// Ends all pauses, because a leader or a link has changed.
    pub(super) fn wake(&mut self) {
        self.disturbances += 1;
        self.reads_due = self.reads_due.map(|_| Mono(0));
        for group in &self.stalled {
            self.streams.get_mut(group).expect("a stalled group has a stream").not_before = Mono(0);
        }
    }

    /// Whether batches wait to be sent.
    #[inline]
    pub(super) fn has_stalled(&self) -> bool {
        !self.stalled.is_empty()
    }

    /// When the next retry is due.
    #[inline]
    #[must_use]
    pub fn next_deadline(&self) -> Option<Mono> {
        let others = Mono::earliest([self.reads_due, self.acknowledgements.front().map(|(at, _)| *at)]);
        if self.stalled.is_empty() {
            return others;
        }
        self.stalled.iter().filter_map(|group| self.streams[group].due()).chain(others).min()
    }

    /// Whether a request from `since` has had its time.
    #[must_use]
    pub fn is_overdue(&self, since: Mono) -> bool {
        self.terms.is_overdue(since)
    }

    /// Whether `group` is retired, and cannot have executed a request that was first sent at `since`.
    #[must_use]
    pub fn has_missed(&self, routes: &Routes, group: GroupId, since: Mono) -> bool {
        routes.is_retired(group)
            && routes.version() == self.terms.routes_version
            && self.terms.is_after_hand_overs(since)
    }

    /// Changes whenever a read that is in flight may be overtaken by a later one.
    #[must_use]
    pub const fn disturbances(&self) -> u64 {
        self.disturbances
    }

    /// The bytes of the kept requests.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether a connection should have only one request outstanding.
    #[must_use]
    pub const fn is_over_budget(&self) -> bool {
        self.bytes > if self.terms.may_fail_over { self.budget_bytes } else { self.budget_bytes / 2 }
    }

    /// Whether a new write of so many bytes should be refused. A single node has no memory set aside for a failover.
    #[must_use]
    pub const fn refuses(&self, request_bytes: usize) -> bool {
        match self.terms.may_fail_over {
            true => self.bytes > 2 * self.budget_bytes + REQUEST_BYTES_MAX,
            false if request_bytes > SMALL_BYTES_MAX => self.bytes > self.budget_bytes,
            false => self.small_bytes / 2 > self.budget_bytes,
        }
    }

    /// A new identity for the attempts of a blocking request.
    pub fn identify_attempts(&mut self, group: GroupId) -> Identity {
        let deadline_ms = self.terms.deadline_ms;
        self.last_blocking += 1;
        let (session, number) = (self.terms.session, self.last_blocking);
        let received = self.received.get_mut(&group).and_then(Vec::pop);
        let distance = received.and_then(|received| u32::try_from(number - received).ok()).unwrap_or(0);
        Identity { session, role: Role::Attempt, number, distance, deadline_ms }
    }

    /// Notes that a blocking request has its reply. The next one tells the group.
    pub fn note_received(&mut self, group: GroupId, identity: &Identity) {
        let received = self.received.entry(group).or_default();
        if received.len() < RECEIVED_MAX {
            received.push(identity.number);
        }
    }

    /// Asserts the invariants that hold between turns.
    ///
    /// # Panics
    /// If one is violated.
    pub fn check(&self) {
        let batches = self.streams.iter().map(|(group, stream)| stream.check(self.stalled.contains(group)));
        let reads = self.by_flight.iter().map(|kept| kept.reads.bytes());
        assert_eq!(batches.chain(reads).sum::<usize>(), self.bytes, "kept bytes are counted wrongly");
        assert_eq!(self.streams.values().map(Stream::small_bytes).sum::<usize>(), self.small_bytes);
        assert_eq!(self.withheld_reads.is_empty(), self.reads_due.is_none(), "a read is forgotten");
    }
}
