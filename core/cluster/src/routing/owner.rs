//! The interface to the Raft groups that one core hosts.

use std::ops::Range;
use std::sync::Arc;

use pinion_io::Mono;
use pinion_metrics::storage::Storage;
use pinion_shard::cluster_view::ClusterView;
use pinion_shard::consensus::peer::{Frame, Outgoing};
use pinion_shard::scheduler::Outlook;
use pinion_shard::traffic::HeatMap;
use pinion_shard::{
    After, Counting, Freshness, Groups, Led, NotReset, RangeLoad, ReplicaHealth, ReplicaStatus, Unchanged,
};
use pinion_state::catalog::{self, Catalog};
use pinion_state::members::{Level, Members};
use pinion_state::placement::{Order, Refusal};
use pinion_state::transaction::{LockStatus, Open};
use pinion_state::{
    BatchBuf, CATALOG_GROUP, CLOCK_GROUP, CoreId, NodeId, Now, Prepared, Read, Replies, Reply, ReplyError,
    ReplyTo,
};
use pinion_wal::{GroupId, LogIndex};

use super::route::Routes;

/// Which of the connection's earlier writes a read must see.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadAfter {
    /// None is in flight.
    Nothing,
    /// All that the owner has taken in so far.
    Proposed,
    /// The first so many commands of the batch before it in the message.
    Batch(u32),
}

/// The groups of one core. Everything asynchronous in it answers through `out` in a later turn.
pub trait Owner {
    /// A read whose key is encoded and whose first memory is on its way.
    type Prepared<'a>;

    /// Begins a turn: what the disk completed is applied and answered.
    fn begin(&mut self, now: Now, out: &mut impl Replies);

    /// Takes a batch of writes; each of its commands is answered once.
    fn submit(&mut self, group: GroupId, batch: BatchBuf, out: &mut impl Replies);

    /// Prepares a read. `None` when the group does not live here, or cannot be asked.
    fn prepare<'a>(&self, group: GroupId, read: Read<'a>) -> Option<Self::Prepared<'a>>;

    /// What is answered to a read that could not be prepared.
    fn absence(&self, group: GroupId) -> ReplyError;

    /// Lets the group answer a read only in this epoch.
    fn expect_epoch(&self, _read: &mut Self::Prepared<'_>, _epoch: u64) {}

    /// The newest catalog that this core has seen.
    fn catalog(&self) -> Option<&Arc<Catalog>> {
        None
    }

    /// The current routes, if they may have changed since the call that left `seen`.
    fn changed_routes(&self, _seen: &mut u64) -> Option<Routes> {
        None
    }

    /// Asks for a job, as [`Groups::request`].
    ///
    /// # Errors
    /// If the request does not fit the catalog.
    fn request(&mut self, _request: catalog::Request, _reason: &str) -> Result<(), catalog::Refusal> {
        Err(catalog::Refusal::Level)
    }

    /// Asks for the next memory that a read needs; answers whether it needs more.
    fn touch(&self, group: GroupId, read: &mut Self::Prepared<'_>) -> bool;

    /// Carries out a read, now or later; it is answered once. `after` speaks of the group's last batch.
    fn read(
        &mut self,
        group: GroupId,
        read: &Self::Prepared<'_>,
        to: ReplyTo,
        after: ReadAfter,
        out: &mut impl Replies,
    );

    /// Carries out a read on this node's replica, as [`Groups::read_on_replica`].
    fn read_on_replica(
        &mut self,
        group: GroupId,
        read: &Self::Prepared<'_>,
        to: ReplyTo,
        _freshness: Freshness,
        out: &mut impl Replies,
    ) {
        self.read(group, read, to, ReadAfter::Nothing, out);
    }

    /// Answers with a session token, as [`Groups::issue_token`].
    fn issue_token(&mut self, to: ReplyTo, out: &mut impl Replies) {
        out.reply(to, Reply::Error(ReplyError::NoClock));
    }

    /// Ends a turn: what was submitted is proposed and logged.
    fn turn(&mut self, now: Now, out: &mut impl Replies);

    /// Takes a frame of another node, and gives what is for other cores to `pass_on`.
    fn receive(
        &mut self,
        _frame: Frame,
        _bytes: &[u8],
        _out: &mut impl Replies,
        _pass_on: impl FnMut(CoreId, &[u8]),
    ) {
    }

    /// What is to be told to other nodes since the last call, in order.
    fn take_outgoing(&mut self) -> Vec<Outgoing> {
        Vec::new()
    }

    /// Groups that are led by another node, or in another term, than the last call said.
    fn take_leaders(&mut self) -> Vec<(GroupId, Led)> {
        Vec::new()
    }

    /// Who belongs to the cluster, if there is one.
    fn members(&self) -> Option<&Arc<Members>> {
        None
    }

    /// What the cores of this node know about the cluster, if there is one.
    fn cluster_view(&self) -> Option<&Arc<ClusterView>> {
        None
    }

    /// Sets how long a request waits for a lock, as [`Groups::set_lock_wait_ms_max`].
    fn set_lock_wait_ms_max(&mut self, _millis: u64) {}

    /// Lets leaders overwrite rows in place.
    #[doc(hidden)]
    fn discard_history(&mut self) {}

    /// Tells the groups that every origin can fetch streamed replies.
    #[doc(hidden)]
    fn stream_replies(&mut self) {}

    /// How long a group has no slots before it is retired.
    #[doc(hidden)]
    fn linger_ms(&self) -> u64 {
        0
    }

    /// The oracle's time according to the last applied ceiling, if this core has the timestamp group.
    fn ceiling_time_ms(&self) -> Option<u64> {
        None
    }

    /// The nodes that vote in the catalog, if this core leads it.
    fn catalog_voters(&self) -> Option<Vec<u64>> {
        None
    }

    /// Hands over to other nodes what this core leads. Answers whether nothing is left that they could lead.
    fn retire(&mut self) -> bool {
        true
    }

    /// Changes what this core leads, as [`Groups::set_leading`].
    fn set_leading(&mut self, _is_drained: bool, _spreads: bool) {}

    /// Names the voting members to which this core has no link.
    #[doc(hidden)]
    fn set_unreachable(&mut self, _nodes: Vec<NodeId>) {}

    /// What this core knows about its disk and its cluster.
    #[doc(hidden)]
    fn condition(&self) -> pinion_shard::Condition {
        pinion_shard::Condition::default()
    }

    /// The identity of its cluster. A single server has one too.
    #[doc(hidden)]
    fn cluster_id(&self) -> Option<pinion_state::ClusterId> {
        None
    }

    /// Why this core would rather not lead.
    fn declines(&self) -> Option<&'static str> {
        None
    }

    /// Whether the log of this core has no room.
    fn is_full(&self) -> bool {
        false
    }

    /// Has a group led by a node, as [`Groups::pin_leader`]; `None`: it does not live on this core.
    fn pin_leader(&mut self, _group: GroupId, _node: Option<NodeId>) -> Option<Result<(), Refusal>> {
        None
    }

    /// Changes the replicas of a group, as [`Groups::place`]; `None`: it does not live on this core.
    fn place(&mut self, _group: GroupId, _seen: LogIndex, _order: Order) -> Option<Result<(), Refusal>> {
        None
    }

    /// How those of these groups stand that live on this core.
    fn statuses(&self, _groups: Range<GroupId>) -> Vec<ReplicaStatus> {
        Vec::new()
    }

    /// Begins to take a node into the cluster, as [`Groups::admit`].
    ///
    /// # Errors
    /// Why nothing was begun.
    fn admit(&mut self, _node: NodeId, _level: Level, _replaces: Option<NodeId>) -> Result<(), Unchanged> {
        Err(Unchanged::Later)
    }

    /// Begins to take a read replica into the cluster, as [`Groups::admit_reader`].
    ///
    /// # Errors
    /// Why nothing was begun.
    fn admit_reader(&mut self, _node: NodeId, _level: Level) -> Result<(), Unchanged> {
        Err(Unchanged::Later)
    }

    /// Begins to put a level in force, as [`Groups::raise_level`].
    fn raise_level(&mut self, _level_of: &dyn Fn(NodeId) -> Option<Level>) {}

    /// Begins to take a node out of the cluster, as [`Groups::dismiss`].
    ///
    /// # Errors
    /// Why nothing was begun.
    fn dismiss(&mut self, _node: NodeId) -> Result<(), Unchanged> {
        Err(Unchanged::Later)
    }

    /// Starts a reset, as [`Groups::reset_expiry_time`]; `None`: the catalog does not live on this core.
    fn reset_expiry_time(&mut self) -> Option<Result<(), NotReset>> {
        None
    }

    /// The locks that transactions hold or await in the groups that this core leads.
    fn locks(&self) -> Vec<LockStatus> {
        Vec::new()
    }

    /// The scheduler's plan, as [`Groups::outlook`].
    fn outlook(&self) -> Option<Outlook> {
        None
    }

    /// The recent load of this core, as [`Groups::heat_map`].
    fn heat_map(&self, column_ms: u64, columns: usize) -> HeatMap {
        HeatMap::new(column_ms, columns)
    }

    /// The groups, if this core may use them without the exchange.
    #[doc(hidden)]
    fn local(&mut self) -> Option<&mut Groups> {
        None
    }

    /// Whether [`Owner::open_transactions`] has any.
    fn has_open_transactions(&self) -> bool {
        false
    }

    /// The transactions that are prepared or decided in the groups that this core leads.
    fn open_transactions(&self) -> Vec<Open> {
        Vec::new()
    }

    /// When the next turn must be at the latest.
    fn next_deadline(&self) -> Option<Mono>;

    /// Whether everything submitted is answered and stable, and the disk tells so: the core may end.
    fn is_idle(&self) -> bool;

    /// Why this core must not go on, if so: what happened, to what, and what to do.
    fn poisoned(&self) -> Option<String>;

    /// Asks every group to flush its memtable.
    fn flush(&mut self);

    /// Starts a full compaction of every replica, as [`Groups::compact`].
    fn compact(&mut self) {}

    /// Begins to count keys, as [`Groups::count_keys`]. `None`: these groups cannot.
    fn count_keys(&mut self, _is_selected: &dyn Fn(GroupId) -> bool) -> Option<Counting> {
        None
    }

    /// What is held of the budgets that cores lease.
    fn held(&self) -> Held;

    /// How much more of the time work in the background needs than it gets.
    fn backlog(&self) -> pinion_lsm::Backlog;

    /// A turn took so many microseconds: a core that is busy does no compactions for others.
    fn note_work(&mut self, _micros: u64) {}

    /// Refuses further jobs of sibling cores. Returns false while one is running here.
    fn stop_helping(&mut self) -> bool {
        true
    }

    /// A sibling that was lent a compaction, whose own is done, or that has to read the catalog.
    fn next_to_wake(&mut self) -> Option<CoreId> {
        None
    }

    /// Unflushed rows may take so many bytes from now on.
    fn set_memtable_bytes_max(&mut self, bytes: usize);

    /// Cached blocks may take so many bytes from now on.
    fn set_cache_bytes_max(&mut self, bytes: usize);

    /// Writes that wait or are in flight may take so many bytes from now on.
    fn set_proposal_bytes_max(&mut self, bytes: usize);

    /// Changes [`pinion_lsm::Options::disk_bytes_per_second`].
    fn set_disk_bytes_per_second(&mut self, bytes: u64);

    /// So many bytes of tables are read again in a second from now on, to find damage.
    fn set_scrub_bytes_per_second(&mut self, bytes: u64);

    /// Whether what has expired is looked for in the background.
    fn set_reaping(&mut self, on: bool);

    /// What the groups say about themselves, for INFO.
    fn report(&self) -> OwnerReport;

    /// What the rows take and cost.
    fn storage(&self) -> Storage;

    /// What was asked of the ranges of this core.
    fn loads(&self) -> Vec<RangeLoad>;
}

impl Owner for Groups {
    type Prepared<'a> = Prepared<'a>;

    fn begin(&mut self, now: Now, out: &mut impl Replies) {
        Self::begin(self, of_shard(now), out);
    }

    fn submit(&mut self, group: GroupId, batch: BatchBuf, out: &mut impl Replies) {
        Self::submit(self, group, batch, out);
    }

    fn prepare<'a>(&self, group: GroupId, read: Read<'a>) -> Option<Prepared<'a>> {
        Self::prepare(self, group, read)
    }

    fn absence(&self, group: GroupId) -> ReplyError {
        Self::absence(self, group)
    }

    fn expect_epoch(&self, read: &mut Prepared<'_>, epoch: u64) {
        read.expect_epoch(epoch);
    }

    fn catalog(&self) -> Option<&Arc<Catalog>> {
        Self::catalog(self)
    }

    #[inline]
    fn changed_routes(&self, seen: &mut u64) -> Option<Routes> {
        let has_changed = std::mem::replace(seen, self.catalog_changes()) != *seen;
        Self::catalog(self).filter(|_| has_changed).map(|catalog| Routes::new(catalog, self.layout()))
    }

    fn request(&mut self, request: catalog::Request, reason: &str) -> Result<(), catalog::Refusal> {
        Self::request(self, request, reason)
    }

    fn touch(&self, group: GroupId, read: &mut Prepared<'_>) -> bool {
        Self::touch(self, group, read)
    }

    fn read(
        &mut self,
        group: GroupId,
        read: &Prepared<'_>,
        to: ReplyTo,
        after: ReadAfter,
        out: &mut impl Replies,
    ) {
        let after = match after {
            ReadAfter::Nothing => After::Nothing,
            ReadAfter::Proposed => After::Proposed,
            ReadAfter::Batch(position) => After::Batch { position },
        };
        self.read_prepared(group, read, to, after, out);
    }

    #[inline(never)]
    fn read_on_replica(
        &mut self,
        group: GroupId,
        read: &Prepared<'_>,
        to: ReplyTo,
        freshness: Freshness,
        out: &mut impl Replies,
    ) {
        Self::read_on_replica(self, group, read, to, freshness, out);
    }

    fn issue_token(&mut self, to: ReplyTo, _: &mut impl Replies) {
        Self::issue_token(self, to);
    }

    fn turn(&mut self, now: Now, out: &mut impl Replies) {
        Self::turn(self, of_shard(now), out);
    }

    fn receive(
        &mut self,
        frame: Frame,
        bytes: &[u8],
        out: &mut impl Replies,
        mut pass_on: impl FnMut(CoreId, &[u8]),
    ) {
        match frame.core(self.layout()) {
            Some(core) if core == self.core() => Self::receive(self, frame, out),
            Some(core) => pass_on(core, bytes),
            None => {
                for (core, part) in frame.by_core(self.layout()) {
                    if core == self.core() {
                        Self::receive(self, part, out);
                    } else {
                        pass_on(core, &part.to_bytes());
                    }
                }
            }
        }
    }

    fn take_outgoing(&mut self) -> Vec<Outgoing> {
        Self::take_outgoing(self)
    }

    fn take_leaders(&mut self) -> Vec<(GroupId, Led)> {
        Self::take_leaders(self)
    }

    fn members(&self) -> Option<&Arc<Members>> {
        Some(self.cluster_members())
    }

    fn cluster_view(&self) -> Option<&Arc<ClusterView>> {
        Some(Self::cluster_view(self))
    }

    fn discard_history(&mut self) {
        Self::discard_history(self);
    }

    fn stream_replies(&mut self) {
        self.stream_replies_above(pinion_state::limits::WHOLE_REPLY_BYTES_MAX);
    }

    fn set_lock_wait_ms_max(&mut self, millis: u64) {
        Self::set_lock_wait_ms_max(self, millis);
    }

    fn linger_ms(&self) -> u64 {
        Self::linger_ms(self)
    }

    fn ceiling_time_ms(&self) -> Option<u64> {
        self.machine(CLOCK_GROUP).map(|clock| clock.state().ceiling_time_ms)
    }

    fn catalog_voters(&self) -> Option<Vec<u64>> {
        Self::catalog_voters(self)
    }

    fn retire(&mut self) -> bool {
        Self::retire(self)
    }

    fn set_unreachable(&mut self, nodes: Vec<NodeId>) {
        Self::set_unreachable(self, nodes);
    }

    fn condition(&self) -> pinion_shard::Condition {
        Self::condition(self)
    }

    fn cluster_id(&self) -> Option<pinion_state::ClusterId> {
        Some(self.layout().cluster)
    }

    fn set_leading(&mut self, is_drained: bool, spreads: bool) {
        Self::set_leading(self, is_drained, spreads);
    }

    fn declines(&self) -> Option<&'static str> {
        Self::declines(self)
    }

    fn is_full(&self) -> bool {
        self.log().writable().is_err()
    }

    fn pin_leader(&mut self, group: GroupId, node: Option<NodeId>) -> Option<Result<(), Refusal>> {
        self.replica_health(group).is_some().then(|| Self::pin_leader(self, group, node))
    }

    fn place(&mut self, group: GroupId, seen: LogIndex, order: Order) -> Option<Result<(), Refusal>> {
        self.replica_health(group).is_some().then(|| Self::place(self, group, seen, order))
    }

    fn statuses(&self, groups: Range<GroupId>) -> Vec<ReplicaStatus> {
        Self::statuses(self, groups).collect()
    }

    fn admit(&mut self, node: NodeId, level: Level, replaces: Option<NodeId>) -> Result<(), Unchanged> {
        self.check_level(level)?;
        Self::admit(self, node, replaces)
    }

    fn admit_reader(&mut self, node: NodeId, level: Level) -> Result<(), Unchanged> {
        self.check_level(level)?;
        Self::admit_reader(self, node)
    }

    fn raise_level(&mut self, level_of: &dyn Fn(NodeId) -> Option<Level>) {
        Self::raise_level(self, level_of);
    }

    fn dismiss(&mut self, node: NodeId) -> Result<(), Unchanged> {
        Self::dismiss(self, node)
    }

    fn reset_expiry_time(&mut self) -> Option<Result<(), NotReset>> {
        self.replica_health(CATALOG_GROUP).is_some().then(|| Self::reset_expiry_time(self))
    }

    fn locks(&self) -> Vec<LockStatus> {
        Self::locks(self)
    }

    fn heat_map(&self, column_ms: u64, columns: usize) -> HeatMap {
        Self::heat_map(self, column_ms, columns)
    }

    fn outlook(&self) -> Option<Outlook> {
        Self::outlook(self)
    }

    fn local(&mut self) -> Option<&mut Groups> {
        Some(self)
    }

    fn has_open_transactions(&self) -> bool {
        Self::has_open_transactions(self)
    }

    fn open_transactions(&self) -> Vec<Open> {
        Self::open_transactions(self)
    }

    fn next_deadline(&self) -> Option<Mono> {
        Self::next_deadline(self)
    }

    fn is_idle(&self) -> bool {
        Self::is_at_rest(self)
    }

    fn poisoned(&self) -> Option<String> {
        self.stopped().map(ToString::to_string).or_else(|| self.retirement())
    }

    fn flush(&mut self) {
        Self::flush(self);
    }

    fn compact(&mut self) {
        Self::compact(self);
    }

    fn count_keys(&mut self, is_selected: &dyn Fn(GroupId) -> bool) -> Option<Counting> {
        Some(Self::count_keys(self, is_selected))
    }

    fn held(&self) -> Held {
        let cache = self.engine().cache().metrics();
        Held {
            memtable_bytes: self.engine().memtable_bytes(),
            cache_bytes: cache.used_bytes,
            spared_by_tib: cache.spared_by_tib,
            proposal_bytes: self.proposal_bytes(),
        }
    }

    fn note_work(&mut self, micros: u64) {
        self.engine().note_work(micros);
    }

    fn stop_helping(&mut self) -> bool {
        self.engine().stop_helping()
    }

    fn next_to_wake(&mut self) -> Option<CoreId> {
        Self::next_to_wake(self).or_else(|| self.engine().next_to_wake().map(|core| CoreId(core as u16)))
    }

    fn backlog(&self) -> pinion_lsm::Backlog {
        self.engine().backlog()
    }

    fn set_memtable_bytes_max(&mut self, bytes: usize) {
        self.engine().set_memtable_bytes_max(bytes);
    }

    fn set_cache_bytes_max(&mut self, bytes: usize) {
        self.engine().cache().resize(bytes);
    }

    fn set_proposal_bytes_max(&mut self, bytes: usize) {
        Self::set_proposal_bytes_max(self, bytes);
    }

    fn set_disk_bytes_per_second(&mut self, bytes: u64) {
        self.engine().set_disk_bytes_per_second(bytes);
    }

    fn set_scrub_bytes_per_second(&mut self, bytes: u64) {
        self.engine().set_scrub_bytes_per_second(bytes);
    }

    fn set_reaping(&mut self, on: bool) {
        Self::set_reaping(self, on);
    }

    fn storage(&self) -> Storage {
        Storage::of(self.engine())
    }

    fn loads(&self) -> Vec<RangeLoad> {
        Self::loads(self).collect()
    }

    fn report(&self) -> OwnerReport {
        let held = Owner::held(self);
        let count = |stands: fn(&ReplicaHealth) -> bool| {
            self.ids().filter(|&id| self.replica_health(id).is_some_and(stands)).count() as u64
        };
        OwnerReport {
            memtable_bytes: held.memtable_bytes as u64,
            cache_bytes: held.cache_bytes as u64,
            proposal_bytes: held.proposal_bytes as u64,
            log_bytes: self.log().retained_bytes(),
            groups: self.ids().count() as u64,
            groups_damaged: count(|replica_health| matches!(replica_health, ReplicaHealth::Damaged(_)))
                + self.groups_without_rows() as u64,
            groups_halted: count(|replica_health| matches!(replica_health, ReplicaHealth::Halted(_))),
            groups_changing: self.groups_changing() as u64,
            groups_compacting: self.groups_compacting() as u64,
            groups_asleep: self.groups_asleep() as u64,
            entries_read_back: self.entries_read_back(),
            snapshots_taken: self.snapshots_taken(),
            tables_damaged: self.damaged_tables() as u64,
            no_space: self.lacks_space(),
            lookups: self.lookups(),
            expired_keys: self.expired_keys(),
            reads_overlapped: self.reads_overlapped(),
            jobs_offloaded: self.engine().jobs_offloaded(),
            expiry_offset_ms: self.expiry_offset_ms().unwrap_or(0),
        }
    }
}

const fn of_shard(now: Now) -> pinion_state::Now {
    pinion_state::Now { mono: now.mono, wall_ms: now.wall_ms }
}

/// What the groups of a core hold of the budgets that cores lease.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Held {
    /// Bytes of unflushed rows.
    pub memtable_bytes: usize,
    /// Bytes of cached blocks, filters and indexes of tables.
    pub cache_bytes: usize,
    /// What more of them would have earned: see [`pinion_lsm::CacheMetrics`].
    pub spared_by_tib: u64,
    /// Bytes of writes that wait or are in flight.
    pub proposal_bytes: usize,
}

/// What the groups of a core say about themselves.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OwnerReport {
    /// Bytes of unflushed rows.
    pub memtable_bytes: u64,
    /// Bytes of cached blocks.
    pub cache_bytes: u64,
    /// Bytes of the log that are still needed.
    pub log_bytes: u64,
    /// Bytes of proposals that are not applied.
    pub proposal_bytes: u64,
    /// Groups of this core.
    pub groups: u64,
    /// Those of them that lost records or rows and refuse to serve.
    pub groups_damaged: u64,
    /// Those of them that cannot execute an entry and refuse to serve.
    pub groups_halted: u64,
    /// Groups whose replicas are not yet those that they shall have.
    pub groups_changing: u64,
    /// Groups that prepare or run a full compaction.
    pub groups_compacting: u64,
    /// Groups that sleep because nobody wants anything of them.
    pub groups_asleep: u64,
    /// Entries that were read from the log for replicas that lacked them.
    pub entries_read_back: u64,
    /// Snapshots that replicas took in.
    pub snapshots_taken: u64,
    /// Tables in which damage was found.
    pub tables_damaged: u64,
    /// Whether writes are refused because the disk is full.
    pub no_space: bool,
    /// Keys that reads found, and keys that they did not find.
    pub lookups: (u64, u64),
    /// Keys that were reclaimed after their time.
    pub expired_keys: u64,
    /// Disk reads of applied commands that overlapped another one of their group.
    pub reads_overlapped: u64,
    /// Computations that sibling cores finished for this core.
    pub jobs_offloaded: u64,
    /// See [`Groups::expiry_offset_ms`]. It is 0 where the offset is unknown.
    pub expiry_offset_ms: i64,
}
