//! The mailbox between the tasks of a coordinator and its core.
//!
//! Tasks leave requests here and await their answers. The core takes the requests, sends them to
//! the leaders, and brings back exactly one reply for each.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::ops::Range;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use pinion_io::Mono;
use pinion_io::collect::CollectTree as _;
use pinion_io::task::{Class, Spawner};
use pinion_lsm::Timestamp;
use pinion_wal::GroupId;
use rustc_hash::FxHashMap;

use super::LocalGroups;
use super::recent::RecentRows;
use crate::limits::{FORGET_MS, LOCK_RENEWAL_MS};
use crate::membership::members::Level;
use crate::operation::transaction::{Decoded, Forget, Outcome, Renew, Verdict};
use crate::operation::{Encode, OperationBuf, Sequence};
use crate::replicated::records::TransactionId;
use crate::replicated::rounds::Standing;
use crate::{NodeId, Now, OwnedReply, Reply, ReplyError, Slot};

/// An operation for the leader of a group. One that writes is a record of a transaction, and needs a
/// batch of its own in the [`RECORD_KEYSPACE`](crate::encoding::key::RECORD_KEYSPACE). No request may
/// be sent twice: a second `Lock` would revive locks that have ended.
#[derive(Debug)]
pub struct Request {
    /// The group.
    pub group: GroupId,
    /// The epoch of the group that the sender knows, or 0.
    pub epoch: u64,
    /// The database of a read.
    pub database: u8,
    /// What the leader does.
    pub operation: OperationBuf,
    /// Pass it to [`Link::answer`].
    pub ticket: u32,
}

impl Request {
    /// The reply of a group that is retired. It has finished with all its transactions.
    #[must_use]
    pub fn reply_of_retired_group(&self) -> OwnedReply {
        OwnedReply::from(match self.operation.as_operation().transaction_message() {
            // A secondary asks only as long as a decision would have been kept.
            Some(Decoded::Outcome(Outcome { started: u64::MAX, .. })) => Verdict::Aborted.reply(),
            Some(Decoded::Outcome(_)) => Verdict::Forgotten.reply(),
            Some(Decoded::Resolve(_) | Decoded::Forget(_)) => Reply::Ok,
            Some(Decoded::Settle(_)) => return OwnedReply::Bulk(Standing::Forgotten.encode().to_vec()),
            _ => Reply::Error(ReplyError::TryAgain),
        })
    }
}

/// What a coordinator has counted since the last call of [`Link::take_statistics`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Statistics {
    /// Lock requests that found a key taken.
    pub conflicts: u64,
    /// Transactions of other coordinators, or abandoned ones, that it has resolved in a group.
    pub recoveries: u64,
    /// The keys that the reads of committed sessions have missed and found. No group counts those.
    pub lookups: [u64; 2],
    /// How long each session waited for its declared locks, in nanoseconds.
    pub lock_nanos: Vec<u64>,
    /// How long each round of prepares took.
    pub prepare_nanos: Vec<u64>,
    /// How long each commit took.
    pub commit_nanos: Vec<u64>,
}

#[derive(Default)]
struct Mailbox {
    reply: Cell<Option<OwnedReply>>,
    waker: Cell<Option<Waker>>,
}

impl Mailbox {
    fn fill(&self, reply: OwnedReply) {
        self.reply.set(Some(reply));
        self.waker.take().into_iter().for_each(Waker::wake);
    }
}

/// The reply to a request that is already on its way. Dropping it discards the reply.
pub struct Answer(Rc<Mailbox>);

impl Future for Answer {
    type Output = Result<OwnedReply, ReplyError>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        match self.0.reply.take() {
            Some(OwnedReply::Plain(Reply::Error(error))) => Poll::Ready(Err(error)),
            Some(reply) => Poll::Ready(Ok(reply)),
            None => {
                self.0.waker.set(Some(context.waker().clone()));
                Poll::Pending
            }
        }
    }
}

/// Work that a task leaves for its core, with the ranges of that task.
type Errand = (Rc<dyn Ranges>, Box<dyn FnOnce(&Link, &mut dyn LocalGroups)>);

#[derive(Default)]
struct State {
    now: Now,
    level: Level,
    outgoing: Vec<Request>,
    /// The batches with which recovery resolves rounds.
    resolves: Vec<(GroupId, Vec<u8>)>,
    errands: Vec<Errand>,
    has_small_steps: bool,
    awaited: FxHashMap<u32, Rc<Mailbox>>,
    last_ticket: u32,
    timers: BTreeMap<(Mono, u32), Rc<Mailbox>>,
    /// Tells this start of the core from others. It is chosen for the first transaction.
    incarnation: Option<u64>,
    last_number: u64,
    /// The groups in which each open session has asked for locks.
    sessions: BTreeMap<TransactionId, BTreeSet<GroupId>>,
    next_renewal: Mono,
    /// The decisions that their primaries need not keep.
    obsolete: BTreeMap<GroupId, Vec<TransactionId>>,
    next_forgetting: Mono,
    /// The newest published timestamp that each group has reported.
    published: FxHashMap<GroupId, Timestamp>,
    /// See [`Link::take_contested`].
    contested: BTreeSet<u64>,
    recent_rows: RecentRows,
    statistics: Statistics,
}

struct Shared {
    node: NodeId,
    seed: u64,
    spawner: Spawner,
    tasks: Cell<usize>,
    state: RefCell<State>,
}

/// Which group owns which slots, as one version of the catalog has it.
pub trait Ranges {
    /// The group that owns a slot.
    fn group_of(&self, slot: Slot) -> GroupId;

    /// The groups that own slots.
    fn groups(&self) -> &[GroupId];

    /// The slots and the epoch of a group, if it owns any.
    fn range_of(&self, group: GroupId) -> Option<(Range<u16>, u64)>;
}

/// The mailbox of one coordinator. Clones share it. Each keeps its ranges, so a session sees one version of them.
#[derive(Clone)]
pub struct Link(Rc<Shared>, Rc<dyn Ranges>);

impl Link {
    /// `seed` must differ between the cores of a node, and between its starts.
    pub fn new(node: NodeId, seed: u64, spawner: Spawner, ranges: Rc<dyn Ranges>) -> Self {
        Self(Rc::new(Shared { node, seed, spawner, tasks: Cell::new(0), state: RefCell::default() }), ranges)
    }

    /// The same mailbox with other ranges.
    #[must_use]
    pub fn with_ranges(&self, ranges: Rc<dyn Ranges>) -> Self {
        Self(self.0.clone(), ranges)
    }

    /// The groups that own a slot which `group` owned in the ranges of `earlier`.
    pub(crate) fn heirs_of(&self, group: GroupId, earlier: &Self) -> BTreeSet<GroupId> {
        earlier.slots_of(group).map(|slot| self.group_of(Slot(slot))).collect_tree()
    }

    /// Whether it has the ranges of another link.
    pub(crate) fn has_ranges_of(&self, other: &Self) -> bool {
        Rc::ptr_eq(&self.1, &other.1)
    }

    /// The group that owns a slot.
    #[must_use]
    pub fn group_of(&self, slot: Slot) -> GroupId {
        self.1.group_of(slot)
    }

    /// The slots that a group owns.
    pub(crate) fn slots_of(&self, group: GroupId) -> Range<u16> {
        self.1.range_of(group).map_or(0..0, |(slots, _)| slots)
    }

    /// The epoch of a group, if it owns slots.
    #[must_use]
    pub fn epoch_of(&self, group: GroupId) -> Option<u64> {
        self.1.range_of(group).map(|(_, epoch)| epoch)
    }

    /// All data groups.
    #[must_use]
    pub fn groups(&self) -> &[GroupId] {
        self.1.groups()
    }

    /// The time of the last [`Link::tick`].
    #[must_use]
    pub fn now(&self) -> Mono {
        self.0.state.borrow().now.mono
    }

    /// Sets the feature level that is known to be in force. It applies to sessions that open later.
    pub fn set_level(&self, level: Level) {
        self.0.state.borrow_mut().level = level;
    }

    /// Makes commands run in steps from a thousandth of the usual size on. Simulations use it.
    pub fn use_small_steps(&self) {
        self.0.state.borrow_mut().has_small_steps = true;
    }

    /// Scales a size at which a command takes its next step.
    pub(crate) fn step_bytes(&self, usual: usize) -> usize {
        if self.0.state.borrow().has_small_steps { usual >> 10 } else { usual }
    }

    pub(crate) fn level(&self) -> Level {
        self.0.state.borrow().level.max(Level::MIN)
    }

    /// Runs a task that keeps the link from being [idle](Link::is_idle).
    pub fn spawn(&self, work: impl Future<Output = ()> + 'static) {
        let link = self.clone();
        self.0.tasks.update(|tasks| tasks + 1);
        self.0.spawner.spawn(Class::Client, async move {
            work.await;
            link.0.tasks.update(|tasks| tasks - 1);
        });
    }

    /// Lets other tasks run if this one has used up its time.
    pub async fn pace(&self) {
        self.0.spawner.pace().await;
    }

    pub(crate) fn spawner(&self) -> &Spawner {
        &self.0.spawner
    }

    /// Sends an operation that only reads. It takes no lock, and waits for those of others.
    #[must_use]
    pub fn read(&self, group: GroupId, database: u8, operation: OperationBuf) -> Answer {
        let (request, answer) = self.request(group, database, operation);
        self.0.state.borrow_mut().outgoing.push(request);
        answer
    }

    fn request(&self, group: GroupId, database: u8, operation: OperationBuf) -> (Request, Answer) {
        let (state, mailbox) = (&mut *self.0.state.borrow_mut(), Rc::<Mailbox>::default());
        state.last_ticket = state.last_ticket.wrapping_add(1);
        state.awaited.insert(state.last_ticket, mailbox.clone());
        let epoch = self.1.range_of(group).map_or(0, |(_, epoch)| epoch);
        (Request { group, epoch, database, operation, ticket: state.last_ticket }, Answer(mailbox))
    }

    /// Sends a record through [`LocalGroups::append`].
    pub(crate) fn append(
        &self,
        local: &mut dyn LocalGroups,
        group: GroupId,
        record: OperationBuf,
    ) -> (Answer, Option<Timestamp>) {
        let (request, answer) = self.request(group, 0, record);
        (answer, local.append(&request))
    }

    /// Runs `work` on the groups of this core, which a task cannot borrow itself.
    pub(crate) async fn locally<R: 'static>(
        &self,
        work: impl FnOnce(&Self, &mut dyn LocalGroups) -> R + 'static,
    ) -> R {
        let (mailbox, result) = (Rc::<Mailbox>::default(), Rc::new(Cell::new(None)));
        let (done, slot) = (Answer(mailbox.clone()), result.clone());
        let errand = Box::new(move |link: &Self, local: &mut dyn LocalGroups| {
            slot.set(Some(work(link, local)));
            mailbox.fill(OwnedReply::Plain(Reply::Ok));
        });
        self.0.state.borrow_mut().errands.push((self.1.clone(), errand));
        let _ = done.await;
        result.take().expect("the errand has run")
    }

    /// Does what tasks have left for the groups of this core. Returns whether there was anything.
    pub fn run_errands(&self, local: &mut dyn LocalGroups) -> bool {
        let errands = std::mem::take(&mut self.0.state.borrow_mut().errands);
        let has_some = !errands.is_empty();
        errands.into_iter().for_each(|(ranges, errand)| errand(&self.with_ranges(ranges), local));
        has_some
    }

    /// Sends a message of the protocol.
    pub(crate) fn ask(&self, group: GroupId, message: &impl Encode) -> Answer {
        self.read(group, 0, message.encode())
    }

    /// Waits for some milliseconds.
    pub async fn pause(&self, millis: u64) {
        let mailbox = Rc::<Mailbox>::default();
        {
            let state = &mut *self.0.state.borrow_mut();
            state.last_ticket = state.last_ticket.wrapping_add(1);
            state.timers.insert((state.now.mono.plus_millis(millis), state.last_ticket), mailbox.clone());
        }
        let _ = Answer(mailbox).await;
    }

    /// A timestamp that a group has published by now.
    pub(crate) fn published(&self, group: GroupId) -> Timestamp {
        self.0.state.borrow().published.get(&group).copied().unwrap_or_default()
    }

    pub(crate) fn note_published(&self, group: GroupId, at: Timestamp) {
        let published = &mut self.0.state.borrow_mut().published;
        // This removes retired groups.
        if published.len() > 2 * self.groups().len() {
            published.clear();
        }
        let known = published.entry(group).or_default();
        *known = at.max(*known);
    }

    pub(super) fn note_contested(&self, positions: Vec<u64>) {
        self.0.state.borrow_mut().contested.extend(positions);
    }

    /// Takes the positions of the old locks to which sessions have yielded.
    #[must_use]
    pub fn take_contested(&self) -> BTreeSet<u64> {
        std::mem::take(&mut self.0.state.borrow_mut().contested)
    }

    pub(super) fn recent_rows(&self) -> std::cell::RefMut<'_, RecentRows> {
        std::cell::RefMut::map(self.0.state.borrow_mut(), |state| &mut state.recent_rows)
    }

    /// An id that no other session or round has.
    pub fn new_id(&self, Now { mono, wall_ms }: Now) -> TransactionId {
        let state = &mut *self.0.state.borrow_mut();
        let incarnation = *state.incarnation.get_or_insert(self.0.seed ^ mono.0 ^ wall_ms.rotate_left(32));
        state.last_number += 1;
        let words = [self.0.node.0, incarnation, state.last_number].map(u64::to_be_bytes);
        words.as_flattened().try_into().expect("three words have 24 bytes")
    }

    /// Begins a session and returns its id.
    pub(crate) fn begin(&self) -> TransactionId {
        let now = self.0.state.borrow().now;
        let (id, state) = (self.new_id(now), &mut *self.0.state.borrow_mut());
        if state.sessions.is_empty() {
            state.next_renewal = now.mono.plus_millis(LOCK_RENEWAL_MS);
        }
        state.sessions.insert(id, BTreeSet::new());
        id
    }

    /// Renews the locks of a session in a group from now on.
    pub(crate) fn enlist(&self, id: &TransactionId, group: GroupId) {
        self.0.state.borrow_mut().sessions.get_mut(id).map(|groups| groups.insert(group));
    }

    /// Ends a session. Returns the groups in which it has asked for locks.
    pub(crate) fn end(&self, id: &TransactionId) -> BTreeSet<GroupId> {
        self.0.state.borrow_mut().sessions.remove(id).unwrap_or_default()
    }

    /// Sends the batch that resolves a round. Its replies are discarded.
    pub(crate) fn resolve_round(&self, group: GroupId, batch: Vec<u8>) {
        self.0.state.borrow_mut().resolves.push((group, batch));
    }

    /// Takes the batches that recovery has left.
    #[must_use]
    pub fn take_resolves(&self) -> Vec<(GroupId, Vec<u8>)> {
        std::mem::take(&mut self.0.state.borrow_mut().resolves)
    }

    /// Tells a group soon that no other will ask for a decision any more.
    pub fn forget(&self, primary: GroupId, id: TransactionId) {
        let state = &mut *self.0.state.borrow_mut();
        if state.obsolete.is_empty() {
            state.next_forgetting = state.now.mono.plus_millis(FORGET_MS);
        }
        state.obsolete.entry(primary).or_default().push(id);
    }

    pub(crate) fn count(&self, change: impl FnOnce(&mut Statistics)) {
        change(&mut self.0.state.borrow_mut().statistics);
    }

    /// Returns what was counted, and counts from zero.
    #[must_use]
    pub fn take_statistics(&self) -> Statistics {
        std::mem::take(&mut self.0.state.borrow_mut().statistics)
    }

    /// Advances the time. Call it once per turn, unless the link is idle.
    pub fn tick(&self, now: Now) {
        let mut state = self.0.state.borrow_mut();
        state.now = now;
        while let Some(timer) = state.timers.first_entry().filter(|timer| timer.key().0 <= now.mono) {
            timer.remove().fill(OwnedReply::Plain(Reply::Ok));
        }
        let (mut sessions, mut obsolete) = Default::default();
        if state.next_renewal <= now.mono {
            (sessions, state.next_renewal) = (state.sessions.clone(), now.mono.plus_millis(LOCK_RENEWAL_MS));
        }
        if state.next_forgetting <= now.mono {
            obsolete = std::mem::take(&mut state.obsolete);
        }
        drop(state);
        for (id, groups) in sessions {
            groups.into_iter().for_each(|group| drop(self.ask(group, &Renew { id: &id })));
        }
        // If this is lost, recovery forgets the decisions later.
        for (primary, ids) in obsolete {
            let mut packed = Vec::new();
            drop(self.ask(primary, &Forget { ids: Sequence::pack(&ids, &mut packed), is_awaited: false }));
        }
    }

    /// When [`Link::tick`] has something to do, or requests wait to be taken.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Mono> {
        let state = self.0.state.borrow();
        let deadlines = [
            (!state.outgoing.is_empty() || !state.resolves.is_empty() || !state.errands.is_empty())
                .then_some(Mono(0)),
            state.timers.first_key_value().map(|((at, _), _)| *at),
            (!state.sessions.is_empty()).then_some(state.next_renewal),
            (!state.obsolete.is_empty()).then_some(state.next_forgetting),
        ];
        deadlines.into_iter().flatten().min()
    }

    /// Takes the requests that tasks have left.
    #[must_use]
    pub fn take_requests(&self) -> Vec<Request> {
        std::mem::take(&mut self.0.state.borrow_mut().outgoing)
    }

    /// Delivers the reply to a request.
    pub fn answer(&self, ticket: u32, reply: OwnedReply) {
        let mailbox = self.0.state.borrow_mut().awaited.remove(&ticket);
        mailbox.expect("a request is answered once").fill(reply);
    }

    /// Whether no task runs, and nothing is to be sent or awaited.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        let state = self.0.state.borrow();
        self.0.tasks.get() == 0
            && state.awaited.is_empty()
            && state.resolves.is_empty()
            && state.obsolete.is_empty()
    }
}
