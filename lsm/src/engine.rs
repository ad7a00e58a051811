//! The engine of a core: what its trees share.

use std::cell::{Cell as StdCell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::{Rc, Weak};
use std::sync::Arc;

use pinion_io::Mono;
use pinion_io::crypto::{KeyId, Keys};
use pinion_io::disk::{Disk, DiskError};
use pinion_io::task::{Class, Spawner};
use pinion_wal::LogIndex;

use crate::backlog::{Backlog, Backlogs};
use crate::cache::Cache;
use crate::compaction_pool::{CompactionPool, Member};
use crate::error::{OpenError, Poison};
use crate::flush_point::FlushPoint;
use crate::format::{FileNumber, number_of_name, tree_dir, tree_of_dir};
use crate::ids::TreeId;
use crate::metrics::{Findings, PoolMetrics, ScrubMetrics, TreeMetrics};
use crate::options::{Options, PoolShares};
use crate::pool::Budget;
use crate::scrub::Scrubber;
use crate::semaphore::{ByteSemaphore, Timer};
use crate::table::Damage;
use crate::tokens::{IoClass, TokenUse, Tokens};
use crate::tree::checkpoint::{UNFINISHED, remove_all};
use crate::tree::{Opening, Tree, TreeShared};

/// Directories of trees that are being removed.
const DROPPED: &str = "dropped-";

/// A crash can leave a directory with one of these prefixes and the id of a tree.
pub const LEFTOVER_PREFIXES: [&str; 2] = [DROPPED, UNFINISHED];

/// Compactions of a core that run at a time, in [shares](crate::tree::TreeShared::compaction_shares): enough to keep the disk busy
/// while one computes. Small ones do little but wait for it.
const COMPACTION_SHARES_MAX: usize = 4 * COMPACTION_SHARES_OF_ONE;
/// What one of a large tree takes of them.
pub(crate) const COMPACTION_SHARES_OF_ONE: usize = 8;

/// Bytes of large values that compactions of a core hold at a time. One alone may be larger.
const MOVING_BYTES_MAX: usize = 4 << 20;
/// The same for the longest rows of the epochs that a core flushes at a time.
const FLUSHING_BYTES_MAX: usize = 16 << 20;
/// The slab may waste this many bytes between its pieces before they count against the pool.
const WASTED_BYTES_MIN: usize = 4 << 20;

/// The trees of a core, their disk, cache and budgets. Clones share it; it stays on its thread.
#[derive(Clone)]
pub struct Engine {
    pub(crate) shared: Rc<EngineShared>,
}

pub(crate) struct EngineShared {
    pub disk: Disk,
    pub keys: Keys,
    /// The current key at the last tick.
    seen_key: StdCell<Option<KeyId>>,
    pub spawner: Spawner,
    pub cache: Cache,
    pub options: Options,
    /// The memory of the rows.
    pub budget: Rc<Budget>,
    /// See [`Options::pool_bytes`].
    pool_bytes: StdCell<usize>,
    /// See [`Engine::load_trees`].
    pub loaded_bytes_max: StdCell<usize>,
    /// The bytes of the cached metas when the pool was last [divided](Engine::divide_pool).
    divided_at: StdCell<Option<usize>>,
    /// The dirty bytes above which trees have no room.
    pub dirty_bytes_max: StdCell<usize>,
    /// Lets in so many compactions of this core at a time.
    pub compactions: ByteSemaphore,
    /// Held by each tree whose compactions are behind, and by the engine.
    pub behind: Arc<()>,
    pub backlogs: Backlogs,
    /// Bytes of the tables that they read, and of the values that they write anew.
    pub compacting_bytes: StdCell<u64>,
    /// Lets in who writes such a value.
    pub moving: ByteSemaphore,
    /// Limits the flushes of long rows.
    pub flushing: ByteSemaphore,
    pub tokens: Tokens,
    member: RefCell<Rc<Member>>,
    pub timer: Timer,
    pub scrubber: Scrubber,
    pub findings: Rc<Findings>,
    /// What stands in the way of each flush that pauses. Every tree that waits for room asks for them in every turn.
    pub pauses: RefCell<BTreeMap<TreeId, DiskError>>,
    trees: RefCell<BTreeMap<TreeId, Slot>>,
    /// The numbers that files of dropped trees had, and their successors must not have: who still reads such a file removes
    /// it by its name in the end.
    numbers_dropped: RefCell<BTreeMap<TreeId, FileNumber>>,
    poison: RefCell<Option<Poison>>,
}

/// A tree that is being opened, or was opened and may have been closed since.
enum Slot {
    Opening,
    Open(Weak<TreeShared>),
}

impl Engine {
    /// An engine without open trees. Their directories lie where the paths of `disk` begin; no other engine may open them.
    ///
    /// # Panics
    /// When the options contradict each other.
    #[must_use]
    pub fn new(disk: Disk, spawner: Spawner, cache: Cache, options: Options) -> Self {
        options.check();
        let cache_bytes = cache.metrics().budget_bytes;
        cache.slab().set_kept_bytes(options.pool_bytes.max(options.dirty_bytes_max + cache_bytes));
        // Until the first tick, the rows leave all of the cache's budget free.
        let budget =
            Rc::new(Budget::new(cache.slab().clone(), options.pool_bytes.saturating_sub(cache_bytes)));
        let scrubber = Scrubber::default();
        scrubber.set_rate(options.scrub_bytes_per_second);
        let shared = EngineShared {
            keys: disk.keys(),
            seen_key: StdCell::new(disk.keys().current()),
            disk,
            spawner,
            cache,
            budget,
            pool_bytes: StdCell::new(options.pool_bytes),
            loaded_bytes_max: StdCell::new(0),
            divided_at: StdCell::default(),
            dirty_bytes_max: StdCell::new(options.dirty_bytes_max),
            tokens: Tokens::new(options.disk_bytes_per_second),
            options,
            compactions: ByteSemaphore::new(COMPACTION_SHARES_MAX),
            behind: Arc::default(),
            backlogs: Backlogs::default(),
            compacting_bytes: StdCell::new(0),
            moving: ByteSemaphore::new(MOVING_BYTES_MAX),
            flushing: ByteSemaphore::new(FLUSHING_BYTES_MAX),
            member: RefCell::new(Rc::new(Member::new(CompactionPool::new(1), 0))),
            timer: Timer::default(),
            scrubber,
            findings: Rc::default(),
            pauses: RefCell::default(),
            trees: RefCell::default(),
            numbers_dropped: RefCell::default(),
            poison: RefCell::default(),
        };
        Self { shared: Rc::new(shared) }
    }

    /// Opens a tree, or creates it; answers how far its tables reach (zero when fresh). A tree counts as open until its
    /// last handle is gone and its background work has ended.
    ///
    /// # Errors
    /// When the disk fails, the tree is damaged, or it is open already.
    pub async fn open_tree(&self, id: TreeId) -> Result<(Tree, FlushPoint), OpenError> {
        self.open_tree_behind(id, LogIndex(1)).await
    }

    /// Opens a tree whose log begins at the entry `first`: the rows must contain everything before it.
    ///
    /// # Errors
    /// When they do not, and like [`Engine::open_tree`].
    pub async fn open_tree_behind(
        &self,
        id: TreeId,
        first: LogIndex,
    ) -> Result<(Tree, FlushPoint), OpenError> {
        self.open(id, Opening::Behind(first)).await
    }

    /// An empty tree in the place of one that is too damaged to be opened, for whoever has its rows elsewhere. On the disk the damaged
    /// one stays as it is until the first flush of this one is durable; then its files go.
    ///
    /// # Errors
    /// When the disk fails, there is no such tree, or it is open.
    pub async fn supersede_tree(&self, id: TreeId) -> Result<Tree, OpenError> {
        Ok(self.open(id, Opening::Superseding).await?.0)
    }

    async fn open(&self, id: TreeId, opening: Opening) -> Result<(Tree, FlushPoint), OpenError> {
        self.claim(id)?;
        let opened = Tree::open(id, self.shared.clone(), opening).await;
        let mut trees = self.shared.trees.borrow_mut();
        let tree = match opened {
            Ok(tree) => tree,
            Err(error) => {
                trees.remove(&id);
                return Err(error);
            }
        };
        trees.insert(id, Slot::Open(Rc::downgrade(&tree.shared)));
        drop(trees);
        tree.shared.start_jobs();
        let flush_point = tree.flushed();
        Ok((tree, flush_point))
    }

    /// The trees on the disk, open or not, in order.
    ///
    /// # Errors
    /// When the disk fails.
    pub async fn list_trees(&self) -> Result<Vec<TreeId>, DiskError> {
        let names = self.shared.disk.list("").await?;
        Ok(names.iter().filter_map(|name| tree_of_dir(name)).collect())
    }

    /// Removes a tree and all its rows for ever. Once this has returned, it does not come back.
    ///
    /// # Errors
    /// When the tree is open, or the disk fails: then it may or may not be there.
    pub async fn drop_tree(&self, id: TreeId) -> Result<(), OpenError> {
        self.claim(id)?;
        let dropped = format!("{DROPPED}{:08}", id.0);
        let result = async {
            let disk = &self.shared.disk;
            // What an earlier attempt left is in the way of the rename.
            remove_all(disk, &dropped).await?;
            let names = disk.list(&tree_dir(id)).await?;
            if let Some(number) = names.iter().filter_map(|name| number_of_name(name)).max() {
                let mut numbers = self.shared.numbers_dropped.borrow_mut();
                numbers.entry(id).and_modify(|last| *last = number.max(*last)).or_insert(number);
            }
            disk.rename(&tree_dir(id), &dropped).await?;
            disk.sync_dir("").await?;
            remove_all(disk, &dropped).await?;
            disk.sync_dir("").await
        };
        let result = result.await;
        self.shared.trees.borrow_mut().remove(&id);
        Ok(result?)
    }

    /// Removes what interrupted removals of trees and work on checkpoints left. Call it once at start.
    ///
    /// # Errors
    /// When the disk fails.
    pub async fn remove_leftovers(&self) -> Result<(), DiskError> {
        let disk = &self.shared.disk;
        let names = disk.list("").await?;
        let is_left = |name: &&String| LEFTOVER_PREFIXES.iter().any(|prefix| name.starts_with(prefix));
        for name in names.iter().filter(is_left) {
            remove_all(disk, name).await?;
            disk.sync_dir("").await?;
        }
        Ok(())
    }

    /// Tells the time, by which background work is paced, gives back memory of tables that went away, some at a time, evicts
    /// rows, and makes room in the cache for what is being read. Call it every turn.
    pub fn tick(&self, now: Mono) {
        self.shared.timer.tick(now);
        self.shared.cache.forget_some();
        self.shared.clean_pools();
        self.shared.cache.make_room_ahead();
        self.shared.follow_tokens(IoClass::Read, self.shared.cache.fetched_bytes());
        self.shared.scrub(now);
        if self.shared.keys.are_configured() {
            self.shared.follow_keys();
        }
        if !self.shared.member().take_news() {
            return;
        }
        self.shared.follow_jobs();
        if let Some(loan) = self.shared.member().take_loan() {
            let engine = self.shared.clone();
            self.shared.spawner.spawn(Class::Background, async move {
                let files = loan.job.run_borrowed(&engine).await;
                engine.member().answer(files);
            });
        }
    }

    /// Joins a compaction pool as the engine with this `number`. Call it once. Other engines then
    /// depend on this one, so its owner must [report its work](Engine::note_work),
    /// [wake them](Engine::next_to_wake), and run its tasks until the process ends.
    ///
    /// # Panics
    /// When the pool has no such number.
    pub fn join(&self, compaction_pool: &CompactionPool, number: usize) {
        self.shared.member.replace(Rc::new(Member::new(compaction_pool.clone(), number)));
    }

    /// This thread has worked for so many microseconds on something else than flushes and compactions. From a tenth of its time on
    /// it does none for others, and leaves its own to those who are idle.
    pub fn note_work(&self, micros: u64) {
        self.shared.member().note_work(self.shared.timer.now(), micros);
    }

    /// The [jobs](Tree::offload) of this engine that other engines have finished.
    #[must_use]
    pub fn jobs_offloaded(&self) -> u64 {
        self.shared.jobs_offloaded()
    }

    /// Refuses further [jobs](Tree::offload) of other engines, and returns true. While it has such a job, it
    /// returns false and changes nothing. The engine's thread must not end before this has succeeded.
    #[must_use]
    pub fn stop_helping(&self) -> bool {
        self.shared.stop_helping()
    }

    /// The next engine of the compaction pool that needs an [`Engine::tick`] now. After running
    /// tasks, call this until it returns `None`.
    #[must_use]
    pub fn next_to_wake(&self) -> Option<usize> {
        self.shared.member().next_to_wake()
    }

    /// When [`Engine::tick`] is needed next, if at all.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Mono> {
        let shared = &self.shared;
        let forgets =
            (shared.cache.has_forgotten() || shared.budget.needs_cleaning()).then(|| shared.timer.now());
        let deadlines = [forgets, shared.timer.next_deadline(), shared.scrubber.next_deadline()];
        deadlines.into_iter().flatten().min()
    }

    /// Changes how many bytes of tables are read again in a second, to find damage; 0: none. A pass over all tables begins an
    /// hour after the one before, at the earliest.
    pub fn set_scrub_bytes_per_second(&self, bytes: u64) {
        self.shared.scrubber.set_rate(bytes);
    }

    /// Changes [`Options::disk_bytes_per_second`].
    pub fn set_disk_bytes_per_second(&self, bytes: u64) {
        self.shared.tokens.bytes_per_second.set(bytes);
    }

    /// Reports the total bytes that the owner's log has written. While the log writes between 256
    /// KiB and 16 MiB per second, tables are written in small pieces, each synced at once.
    #[inline]
    pub fn note_log_bytes(&self, bytes: u64) {
        self.shared.follow_tokens(IoClass::Log, bytes);
    }

    /// What a class has used of the disk through this engine; of log and reads up to 64 KiB are not counted yet.
    #[must_use]
    pub fn token_use(&self, class: IoClass) -> TokenUse {
        self.shared.tokens.used(class)
    }

    /// Figures of all open trees, by their numbers.
    #[must_use]
    pub fn tree_metrics(&self) -> Vec<(TreeId, TreeMetrics)> {
        let mut trees = Vec::new();
        self.shared.each_open(|tree| trees.push((tree.id(), tree.metrics())));
        trees
    }

    /// The damaged places that are known in the tables of all open trees.
    #[must_use]
    pub fn damages(&self) -> Vec<Damage> {
        let mut damages = Vec::new();
        self.shared.each_open(|tree| damages.extend(tree.damages()));
        damages
    }

    /// How scrubbing fares.
    #[must_use]
    pub fn scrub_metrics(&self) -> ScrubMetrics {
        self.shared.scrubber.metrics()
    }

    /// The damage that reads, compactions and scrubbing have found since the last call, each place once; of more than 1,000
    /// places the first ones.
    #[must_use]
    pub fn take_damages(&self) -> Vec<Damage> {
        self.shared.findings.places.take()
    }

    /// The trees in which damage was found since the last call.
    #[must_use]
    pub fn take_damaged_trees(&self) -> BTreeSet<TreeId> {
        self.shared.findings.trees.take()
    }

    /// Why the engine has stopped writing, if it has: the process must stop, and start again.
    #[must_use]
    pub fn poisoned(&self) -> Option<Poison> {
        self.shared.poisoned()
    }

    /// The memory that the trees of this core share.
    #[must_use]
    pub fn cache(&self) -> &Cache {
        &self.shared.cache
    }

    /// The estimated time to replay the writes that no table has yet.
    #[inline]
    #[must_use]
    pub fn replay_nanos(&self) -> u64 {
        self.shared.budget.replay_nanos()
    }

    /// The memory of the pool that cached blocks and clean rows use.
    #[must_use]
    pub fn cached_bytes(&self) -> usize {
        let usage = self.shared.budget.usage();
        self.shared.cache.held_bytes().0 + usage.bytes.saturating_sub(usage.dirty_bytes)
    }

    /// Figures of the rows in memory.
    #[inline]
    #[must_use]
    pub fn pool_metrics(&self) -> PoolMetrics {
        let (budget, usage) = (&self.shared.budget, self.shared.budget.usage());
        PoolMetrics {
            budget_bytes: self.shared.pool_bytes.get(),
            resident_bytes: usage.bytes,
            dirty_bytes: usage.dirty_bytes,
            clean_bytes: usage.clean_bytes,
            evicted: budget.evicted(),
            replay_nanos: budget.replay_nanos(),
        }
    }

    /// The bytes of all rows and versions that no table has yet.
    #[inline]
    #[must_use]
    pub fn dirty_bytes(&self) -> usize {
        self.shared.dirty_bytes()
    }

    /// How much more of the time flushes or compactions need than they get: by the last quarter of the budget for dirty rows, the
    /// deepest level 0, and that of a compaction that it does for another engine.
    #[must_use]
    pub fn backlog(&self) -> Backlog {
        self.shared.backlog()
    }

    /// What stands in the way of a flush that pauses, if one does.
    #[must_use]
    pub fn paused(&self) -> Option<DiskError> {
        self.shared.paused()
    }

    /// The budget for dirty rows, in bytes.
    #[must_use]
    pub fn dirty_bytes_max(&self) -> usize {
        self.shared.dirty_bytes_max.get()
    }

    /// Changes the budget for dirty rows. What lies above a smaller one stays until it is flushed.
    pub fn set_dirty_bytes_max(&self, bytes: usize) {
        self.shared.dirty_bytes_max.set(bytes);
    }

    /// Changes [`Options::pool_bytes`].
    pub fn set_pool_bytes(&self, bytes: usize) {
        self.shared.set_pool_bytes(bytes);
    }

    /// The same. From now on, the limits of the cache and of the dirty rows are their [shares](PoolShares) of the pool.
    pub fn divide_pool(&self, bytes: usize) {
        self.shared.set_pool_bytes(bytes);
        self.shared.divide_pool(self.shared.cache.held_bytes().1);
    }

    /// From now on, the trees load all their rows in the background if those take at most about `bytes_max` together.
    /// That happens once after a tree was opened, and once after each excision. Such a tree then reads no table.
    pub fn load_trees(&self, bytes_max: usize) {
        self.shared.loaded_bytes_max.set(bytes_max);
        self.shared.each_open(TreeShared::start_jobs);
    }

    /// The smallest pool in which nothing would have to be evicted, and no write would be slowed.
    #[inline]
    #[must_use]
    pub fn wanted_pool_bytes(&self) -> usize {
        let (usage, (cache_bytes, _)) = (self.shared.budget.usage(), self.shared.cache.held_bytes());
        PoolShares::pool_for(usage.bytes, usage.dirty_bytes, cache_bytes)
    }

    /// Has the kernel give memory for rows now, up to `bytes` and to what may be kept: on their first use huge pages are
    /// found and zeroed in the midst of a request, for milliseconds each on a machine whose host has to find them too.
    pub fn warm(&self, bytes: usize) {
        self.shared.cache.slab().warm(bytes);
    }

    /// Takes a tree that is neither open nor being opened.
    fn claim(&self, id: TreeId) -> Result<(), OpenError> {
        if let Some(poison) = self.poisoned() {
            return Err(poison.into());
        }
        let mut trees = self.shared.trees.borrow_mut();
        let taken = trees.get(&id).is_some_and(|slot| match slot {
            Slot::Opening => true,
            Slot::Open(tree) => tree.strong_count() > 0,
        });
        if taken {
            return Err(OpenError::AlreadyOpen(id));
        }
        trees.insert(id, Slot::Opening);
        Ok(())
    }
}

impl EngineShared {
    /// The engine's membership in its compaction pool, which may have no other engine.
    pub fn member(&self) -> Rc<Member> {
        self.member.borrow().clone()
    }

    #[inline]
    pub fn dirty_bytes(&self) -> usize {
        self.budget.usage().dirty_bytes
    }

    fn set_pool_bytes(&self, bytes: usize) {
        self.pool_bytes.set(bytes);
        self.cache.slab().set_kept_bytes(bytes);
        self.follow_limit();
    }

    #[cold]
    fn divide_pool(&self, meta_bytes: usize) {
        let shares = PoolShares::of(self.pool_bytes.get(), meta_bytes);
        self.divided_at.set(Some(meta_bytes));
        self.cache.resize(shares.cache_bytes);
        self.dirty_bytes_max.set(shares.dirty_bytes);
    }

    /// Gives the rows the memory of the pool that the cache does not use.
    #[inline]
    fn follow_limit(&self) {
        let (cache_bytes, meta_bytes) = self.cache.held_bytes();
        if self.divided_at.get().is_some_and(|bytes| bytes.abs_diff(meta_bytes) > self.pool_bytes.get() / 32)
        {
            self.divide_pool(meta_bytes);
        }
        let wasted_bytes = self.cache.slab().follow_heap(meta_bytes + self.budget.usage().heap_bytes);
        let other_bytes = cache_bytes + wasted_bytes.saturating_sub(WASTED_BYTES_MIN);
        self.budget.set_limit(self.pool_bytes.get().saturating_sub(other_bytes));
    }

    #[inline]
    fn clean_pools(&self) {
        self.follow_limit();
        self.budget.clean();
    }

    /// See [`Engine::backlog`].
    pub fn backlog(&self) -> Backlog {
        let (borrowed, max) = (self.member().borrowed.borrow().clone(), self.dirty_bytes_max.get());
        let of_others = borrowed.map_or(Backlog::NONE, |loan| loan.job.progress.backlog(&self.options));
        Backlog::of(self.dirty_bytes(), max / 4 * 3, max).max(self.backlogs.largest()).max(of_others)
    }

    /// Trees whose compactions are behind.
    pub fn trees_behind(&self) -> usize {
        Arc::strong_count(&self.behind) - 1
    }

    /// See [`Engine::paused`].
    pub fn paused(&self) -> Option<DiskError> {
        self.pauses.borrow().values().next().cloned()
    }

    pub fn each_open(&self, mut each: impl FnMut(&Rc<TreeShared>)) {
        for slot in self.trees.borrow().values() {
            if let Slot::Open(tree) = slot
                && let Some(tree) = tree.upgrade()
            {
                each(&tree);
            }
        }
    }

    /// After a change of the current key, lets all trees rewrite their files.
    #[inline(never)]
    fn follow_keys(&self) {
        let current = self.keys.current();
        if self.seen_key.replace(current) != current {
            self.each_open(TreeShared::start_jobs);
        }
    }

    /// The first number that a file of a new tree may have.
    pub fn first_number(&self, id: TreeId) -> FileNumber {
        self.numbers_dropped.borrow().get(&id).map_or(FileNumber(1), |last| FileNumber(last.0 + 1))
    }

    pub fn poisoned(&self) -> Option<Poison> {
        self.poison.borrow().clone()
    }

    pub fn is_poisoned(&self) -> bool {
        self.poison.borrow().is_some()
    }

    /// Stops all writing; the first reason stays.
    pub fn poison(&self, tree: TreeId, cause: DiskError) -> Poison {
        self.poison.borrow_mut().get_or_insert(Poison { tree, cause }).clone()
    }
}
