//! The block cache of a core. It holds data blocks, table metas and blob values under
//! one byte budget. A *meta* is the index and filter of one partition of a table.
//!
//! The replacement policy is S3-FIFO (Yang, Zhang, Qiu, Yue, Rashmi: "FIFO queues are all you need
//! for cache eviction", SOSP 2023). New blocks enter a small queue. Blocks that are used again move
//! to the main queue. The others are evicted, and a ghost entry remembers each of them. A block
//! that returns while it has a ghost enters the main queue directly. The queue sizes
//! ([`SMALL_PART`], [`GHOSTS_PART`]) are closer to Clock-Pro than to the paper, which suits skewed
//! reads better. A scan passes through the small queue and evicts nothing from the main queue.
//! Metas enter the main queue with the highest use count, and stay while a block of their partition
//! is cached.
//!
//! While few new blocks of a tree are reused, the blocks of its point reads [bypass](Cache::bypass)
//! the small queue and become ghosts at once. Their readers then unpack only what they need. This
//! happens under uniform reads of a data set many times the size of the cache.
//!
//! Each tree has a floor. While a tree holds less, the cache evicts none of its entries for other
//! trees, however hot those are. The floors add up to a fraction of the budget ([`FLOORS_PART`]),
//! and the rest goes where it is used most. Each tree also has a ceiling ([`CEILING_PERCENT`]).
//! While the cache makes room for another tree, entries above the ceiling get no further round in
//! the main queue, however hot they are.
//!
//! A hit needs no lookup, because each item is attached to its user ([`Held`]): a block to its
//! meta, a meta to its partition, and a value to its blob file. The cache does the accounting and
//! evicts.
//!
//! Invariants:
//! - The entries total at most the budget. An item for which an insertion cannot make room is not
//!   cached.
//! - An item is held exactly as long as the cache has an entry for it.

mod ghosts;

use std::cell::{Cell as StdCell, Ref, RefCell};
use std::collections::VecDeque;
use std::rc::{Rc, Weak};

use rustc_hash::FxHashMap;

use crate::blob::{BlobFile, Value};
use crate::format::Origin;
use crate::ids::TreeId;
use crate::semaphore::ByteSemaphore;
use crate::slab::{PIECE_BYTES_MIN, Slab, prefetch};
use crate::table::block::Block;
use crate::table::{Meta, Partition};
use ghosts::{Ghosts, Waste};

/// A place for something cached, where it is used.
#[derive(Debug)]
pub(crate) struct Held<T> {
    item: RefCell<Option<Rc<T>>>,
    /// Where its bytes begin, for nothing but to ask for them ahead.
    bytes_at: StdCell<*const u8>,
    /// The entry in the books, if there is one.
    entry: StdCell<u32>,
    uses: StdCell<u8>,
}

impl<T> Default for Held<T> {
    fn default() -> Self {
        Self {
            item: RefCell::new(None),
            bytes_at: StdCell::new(std::ptr::null()),
            entry: StdCell::new(0),
            uses: StdCell::new(0),
        }
    }
}

impl<T> Held<T> {
    /// What is held, used once more. Nothing may enter the cache while it is borrowed.
    #[inline]
    pub fn used(&self) -> Option<Ref<'_, Rc<T>>> {
        let item = self.peek()?;
        self.uses.set(USES_MAX.min(self.uses.get() + 1));
        Some(item)
    }

    /// What is held, to look at it only.
    #[inline]
    pub fn peek(&self) -> Option<Ref<'_, Rc<T>>> {
        Ref::filter_map(self.item.borrow(), Option::as_ref).ok()
    }

    /// Asks for what is held and for the front of its bytes.
    #[inline]
    pub fn prefetch(&self) {
        if let Some(item) = self.peek() {
            prefetch(Rc::as_ptr(&item).cast());
            let bytes = self.bytes_at.get();
            (0..2).for_each(|line| prefetch(bytes.wrapping_add(line * 64)));
        }
    }

    pub fn is_empty(&self) -> bool {
        self.item.borrow().is_none()
    }

    fn put(&self, item: Rc<T>, bytes_at: *const u8, entry: u32, uses: u8) {
        self.bytes_at.set(bytes_at);
        self.item.replace(Some(item));
        self.entry.set(entry);
        self.uses.set(uses);
    }
}

/// Bytes of an entry besides its contents: slot, queue, allocations.
const ENTRY_BYTES: usize = 160;
/// What a block is taken for before it is read.
const USUAL_BYTES: usize = PIECE_BYTES_MIN + ENTRY_BYTES;
/// Reads of the disk that are in flight hold at most this part of the budget, in bytes of their blocks …
const READ_PART: usize = 16;
/// … but always so many.
const READ_BYTES_MIN: usize = 1 << 20;
/// A value takes at most this part of the budget; a larger one is not cached.
const VALUE_PART: usize = 64;
/// Blocks of tables that are being written, or are read ahead, take at most this part of the budget.
const RESERVED_PART: usize = 4;
/// Uses that are counted.
const USES_MAX: u8 = 3;
/// Beyond this part of the budget new blocks leave the small queue.
const SMALL_PART: usize = 32;
/// Ghosts are this part of the entries.
const GHOSTS_PART: usize = 2;
/// The floors of all trees that have something in the cache share this part of the budget.
const FLOORS_PART: usize = 4;
/// The ceiling of a tree, in percent of the budget.
const CEILING_PERCENT: usize = 75;

/// Blocks of tables that went away that are looked at in a turn.
const FORGOTTEN_AT_ONCE: usize = 500;

/// The memory of a core's rows: the slab of the pools and the blocks, and the cache. Clones share it.
#[derive(Clone)]
pub struct Cache {
    slab: Slab,
    inner: Rc<RefCell<Inner>>,
    reads: ByteSemaphore,
}

/// Figures of a cache.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CacheMetrics {
    /// The budget in bytes.
    pub budget_bytes: usize,
    /// Bytes held, overhead included.
    pub used_bytes: usize,
    /// Those of them that indexes and filters of tables take.
    pub meta_bytes: usize,
    /// Blocks and metas held.
    pub entries: usize,
    /// Blocks that were inserted after a read from the disk.
    pub inserted: u64,
    /// Entries that were pushed out.
    pub evicted: u64,
    /// Blocks that were read from the disk and not inserted, since hardly any new one was wanted again.
    pub bypassed: u64,
    /// What more memory would have earned: reads of blocks that had left shortly before, for each TiB that keeping all such blocks would have
    /// taken. It wraps around.
    pub spared_by_tib: u64,
}

#[derive(Default)]
struct Inner {
    budget: usize,
    used: usize,
    small_used: usize,
    meta_used: usize,
    /// Bytes used by blocks that have no place yet.
    reserved: usize,
    entries: Vec<Option<Entry>>,
    free: Vec<u32>,
    small: VecDeque<Ticket>,
    main: VecDeque<Ticket>,
    ghosts: Ghosts,
    of_trees: FxHashMap<TreeId, Rc<Holding>>,
    live: usize,
    /// Metas of tables that went away, whose blocks are still to go; and how many of the first one have been looked at.
    leaving: VecDeque<Rc<Meta>>,
    left: usize,
    next_stamp: u64,
    inserted: u64,
    evicted: u64,
    bypassed: u64,
    spared_by_tib: u64,
    fetched_bytes: u64,
    /// Tree, meta and name of a block that is being read, until there is room for it.
    awaited: Option<(TreeId, Weak<Meta>, u64)>,
}

/// Bytes held of a tree, and those of them that are metas.
struct Holding {
    tree: TreeId,
    bytes: StdCell<usize>,
    meta_bytes: StdCell<usize>,
    waste: Waste,
}

impl Holding {
    fn new(tree: TreeId) -> Rc<Self> {
        Rc::new(Self { tree, bytes: StdCell::new(0), meta_bytes: StdCell::new(0), waste: Waste::default() })
    }
}

/// An entry in a queue; stale when the slot holds another stamp.
#[derive(Clone, Copy)]
struct Ticket {
    slot: u32,
    stamp: u64,
}

struct Entry {
    item: Item,
    of_tree: Rc<Holding>,
    name: u64,
    bytes: usize,
    stamp: u64,
    in_small: bool,
}

/// A part of the budget, given back when it is dropped.
pub(crate) struct Reserved {
    cache: Cache,
    bytes: usize,
}

impl Drop for Reserved {
    fn drop(&mut self) {
        let mut inner = self.cache.inner.borrow_mut();
        inner.used -= self.bytes;
        inner.reserved -= self.bytes;
    }
}

/// Where what an entry stands for is held; gone when its table is.
enum Item {
    Block {
        meta: Weak<Meta>,
        number: usize,
    },
    Meta(Weak<Partition>),
    /// The value at an offset.
    Value(Weak<BlobFile>, u64),
}

impl Cache {
    /// A cache of at most `bytes` bytes.
    #[must_use]
    pub fn new(bytes: usize) -> Self {
        let inner = Inner { budget: bytes, ..Inner::default() };
        let reads = ByteSemaphore::new(read_bytes_max(bytes));
        Self { slab: Slab::new(), inner: Rc::new(RefCell::new(inner)), reads }
    }

    /// Changes the budget, so that bytes can be leased between cores; what no longer fits is pushed out.
    pub fn resize(&self, bytes: usize) {
        let mut inner = self.inner.borrow_mut();
        inner.budget = bytes;
        inner.make_room(0, None);
        drop(inner);
        self.reads.set_bytes_max(read_bytes_max(bytes));
    }

    /// What bounds the reads in flight.
    pub(crate) const fn reads(&self) -> &ByteSemaphore {
        &self.reads
    }

    /// A reader asks the disk for so many bytes.
    pub(crate) fn note_fetch(&self, bytes: u64) {
        self.inner.borrow_mut().fetched_bytes += bytes;
    }

    /// The sum of them.
    pub(crate) fn fetched_bytes(&self) -> u64 {
        self.inner.borrow().fetched_bytes
    }

    /// Whether a block that a point read is about to fetch is not to be cached. Then it is remembered as one that left unused.
    pub(crate) fn bypass(&self, partition: &Partition, number: usize) -> bool {
        let (inner, name) = (&mut *self.inner.borrow_mut(), name_of_block(partition, number));
        let Some(of_tree) = inner.of_trees.get(&partition.tree) else { return false };
        let bypasses = of_tree.waste.is_usual()
            && inner.used + USUAL_BYTES > inner.budget
            && of_tree.bytes.get() >= inner.floor()
            && !inner.ghosts.has(name);
        if bypasses {
            of_tree.waste.note_unused();
            inner.ghosts.remember(name, inner.live / GHOSTS_PART);
            inner.bypassed += 1;
        }
        bypasses
    }

    /// A block is being read, and will be [inserted](Self::insert_block).
    pub(crate) fn await_block(&self, partition: &Partition, number: usize) {
        let awaited = |meta: Ref<'_, Rc<Meta>>| {
            (partition.tree, Rc::downgrade(&meta), name_of_block(partition, number))
        };
        self.inner.borrow_mut().awaited = partition.meta.peek().map(awaited);
    }

    /// Makes room for the block that was awaited last while the disk works, so that its reader need not wait for that too: 0.6 us.
    pub(crate) fn make_room_ahead(&self) {
        let mut inner = self.inner.borrow_mut();
        let Some((tree, meta, name)) = inner.awaited.take() else { return };
        let Some(meta) = meta.upgrade() else { return };
        // The block counts meanwhile, so that its meta stays.
        meta.cached_blocks.update(|blocks| blocks + 1);
        inner.make_room(USUAL_BYTES, Some(tree));
        meta.cached_blocks.update(|blocks| blocks - 1);
        inner.ghosts.prefetch(name);
    }

    /// See [`CacheMetrics::spared_by_tib`].
    #[inline]
    #[must_use]
    pub fn spared_by_tib(&self) -> u64 {
        self.inner.borrow().spared_by_tib
    }

    /// The bytes held, and those of them that metas take on the heap.
    #[inline]
    pub(crate) fn held_bytes(&self) -> (usize, usize) {
        let inner = self.inner.borrow();
        (inner.used, inner.meta_used)
    }

    /// The slab that the pools and the blocks share.
    #[must_use]
    pub const fn slab(&self) -> &Slab {
        &self.slab
    }

    /// Figures.
    #[must_use]
    pub fn metrics(&self) -> CacheMetrics {
        let inner = self.inner.borrow();
        CacheMetrics {
            budget_bytes: inner.budget,
            used_bytes: inner.used,
            meta_bytes: inner.meta_used,
            entries: inner.live,
            inserted: inner.inserted,
            evicted: inner.evicted,
            bypassed: inner.bypassed,
            spared_by_tib: inner.spared_by_tib,
        }
    }

    /// Caches a meta, unless another one of this partition was faster; answers the one to be used.
    pub(crate) fn insert_meta(&self, partition: &Rc<Partition>, meta: Rc<Meta>) -> Rc<Meta> {
        if let Some(meta) = partition.meta.used() {
            return meta.clone();
        }
        let bytes = meta.memory_bytes() + ENTRY_BYTES;
        let item = Item::Meta(Rc::downgrade(partition));
        let mut inner = self.inner.borrow_mut();
        if let Some(entry) = inner.insert(
            item,
            partition.tree,
            name_of(partition.origin, !partition.extent.start),
            bytes,
            true,
        ) {
            partition.meta.put(meta.clone(), std::ptr::null(), entry, USES_MAX);
        }
        meta
    }

    /// Caches a block, if its meta is cached, it is not cached yet and there is room; a `hot` one at once in the main queue.
    pub(crate) fn insert_block(
        &self,
        partition: &Rc<Partition>,
        meta: &Rc<Meta>,
        number: usize,
        block: &Rc<Block>,
        hot: bool,
    ) {
        let cached = partition.meta.used().is_some_and(|cached| Rc::ptr_eq(&cached, meta));
        if !cached || !meta.blocks[number].is_empty() {
            return;
        }
        let bytes = block.memory_bytes() + ENTRY_BYTES;
        let item = Item::Block { meta: Rc::downgrade(meta), number };
        // Counted before there is room for it, so that making room does not push out its meta.
        meta.cached_blocks.set(meta.cached_blocks.get() + 1);
        let name = name_of_block(partition, number);
        let mut inner = self.inner.borrow_mut();
        inner.awaited = None;
        match inner.insert(item, partition.tree, name, bytes, hot) {
            Some(entry) => meta.blocks[number].put(block.clone(), block.bytes_at(), entry, 0),
            None => meta.cached_blocks.set(meta.cached_blocks.get() - 1),
        }
    }

    /// Whether a block is cached and was used since it came, or stays for other reasons.
    pub(crate) fn is_hot(&self, block: &Held<Block>) -> bool {
        let is_in_main = || {
            let inner = self.inner.borrow();
            inner.entries[block.entry.get() as usize].as_ref().is_some_and(|entry| !entry.in_small)
        };
        !block.is_empty() && (block.uses.get() > 0 || is_in_main())
    }

    /// Takes `bytes` of the budget for a block that has no place yet, if there is room.
    pub(crate) fn reserve(&self, bytes: usize) -> Option<Reserved> {
        let bytes = bytes + ENTRY_BYTES;
        let mut inner = self.inner.borrow_mut();
        if inner.reserved + bytes > inner.budget / RESERVED_PART {
            return None;
        }
        inner.make_room(bytes, None);
        if inner.used + bytes > inner.budget {
            return None;
        }
        inner.used += bytes;
        inner.reserved += bytes;
        Some(Reserved { cache: self.clone(), bytes })
    }

    /// Caches a value, if it is not cached yet, not too large, and there is room.
    pub(crate) fn insert_value(&self, file: &Rc<BlobFile>, offset: u64, value: &Rc<Value>) {
        let bytes = value.memory_bytes() + ENTRY_BYTES;
        let mut inner = self.inner.borrow_mut();
        if bytes > inner.budget / VALUE_PART || file.cached.borrow().contains_key(&offset) {
            return;
        }
        let item = Item::Value(Rc::downgrade(file), offset);
        if let Some(entry) = inner.insert(item, file.tree, name_of(file.info.origin, offset), bytes, false) {
            let held = Held::default();
            held.put(value.clone(), std::ptr::null(), entry, 0);
            file.cached.borrow_mut().insert(offset, held);
        }
    }

    /// Drops the entries of a blob file that goes away.
    pub(crate) fn forget_values(&self, file: &BlobFile) {
        let mut inner = self.inner.borrow_mut();
        file.cached.take().into_values().for_each(|held| inner.remove(held.entry.get()));
        inner.sweep();
    }

    /// Drops the entries of a partition that goes away: its blocks are many, and [follow](Self::forget_some).
    pub(crate) fn forget(&self, partition: &Partition) {
        let Some(meta) = partition.meta.item.take() else { return };
        let mut inner = self.inner.borrow_mut();
        inner.remove(partition.meta.entry.get());
        if meta.cached_blocks.get() > 0 {
            inner.leaving.push_back(meta);
        }
        inner.sweep();
    }

    /// Whether blocks of tables that went away are still held.
    pub(crate) fn has_forgotten(&self) -> bool {
        !self.inner.borrow().leaving.is_empty()
    }

    /// Drops some of them.
    pub(crate) fn forget_some(&self) {
        let mut inner = self.inner.borrow_mut();
        let Some(meta) = inner.leaving.front().cloned() else { return };
        let start = inner.left;
        let end = meta.blocks.len().min(start + FORGOTTEN_AT_ONCE);
        for held in meta.blocks[start..end].iter().filter(|held| !held.is_empty()) {
            inner.remove(held.entry.get());
        }
        inner.left = end;
        if end == meta.blocks.len() || meta.cached_blocks.get() == 0 {
            inner.left = 0;
            inner.leaving.pop_front();
            inner.sweep();
        }
    }
}

fn read_bytes_max(budget_bytes: usize) -> usize {
    (budget_bytes / READ_PART).max(READ_BYTES_MIN)
}

fn name_of_block(partition: &Partition, number: usize) -> u64 {
    name_of(partition.origin, partition.extent.start + number as u64)
}

fn name_of(origin: Origin, place: u64) -> u64 {
    let file = (u64::from(origin.tree.0) << 40 ^ origin.number.0).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    (file ^ place).wrapping_mul(0xff51_afd7_ed55_8ccd)
}

impl Inner {
    /// The number of the new entry, if there is room for it.
    fn insert(&mut self, item: Item, tree: TreeId, name: u64, bytes: usize, main: bool) -> Option<u32> {
        self.make_room(bytes, Some(tree));
        if self.used + bytes > self.budget {
            return None;
        }
        self.next_stamp += 1;
        let of_tree = self.of_trees.entry(tree).or_insert_with(|| Holding::new(tree)).clone();
        of_tree.bytes.update(|held| held + bytes);
        if matches!(item, Item::Meta(_)) {
            self.meta_used += bytes;
            of_tree.meta_bytes.update(|held| held + bytes);
        }
        let slot = self.free.pop().unwrap_or_else(|| {
            self.entries.push(None);
            u32::try_from(self.entries.len() - 1).expect("entries of a cache")
        });
        let is_back = self.ghosts.take(name);
        if is_back {
            of_tree.waste.note_returned();
            let ghost_bytes = (self.ghosts.places() * bytes) as u64;
            self.spared_by_tib = self.spared_by_tib.wrapping_add((1 << 40) / ghost_bytes);
        }
        let in_small = !is_back && !main;
        let stamp = self.next_stamp;
        let ticket = Ticket { slot, stamp };
        self.entries[slot as usize] = Some(Entry { item, of_tree, name, bytes, stamp, in_small });
        if in_small {
            self.small.push_back(ticket);
            self.small_used += bytes;
        } else {
            self.main.push_back(ticket);
        }
        self.used += bytes;
        self.live += 1;
        self.inserted += 1;
        Some(slot)
    }

    /// Pushes out until `bytes` more fit, which may be of a tree, or nothing may go.
    fn make_room(&mut self, bytes: usize, of: Option<TreeId>) {
        // Every entry is looked at a few times at most: each look takes one use away, or moves it on.
        let mut looks = (self.small.len() + self.main.len()) * (USES_MAX as usize + 2);
        while self.used + bytes > self.budget && looks > 0 {
            looks -= 1;
            let from_small = self.small_used > self.budget / SMALL_PART || self.main.is_empty();
            if from_small && !self.small.is_empty() { self.leave_small() } else { self.turn_main(of) }
        }
    }

    /// The floor of each tree, in bytes.
    fn floor(&self) -> usize {
        self.budget / FLOORS_PART / self.of_trees.len().max(1)
    }

    /// Whether an entry stays because its tree would hold less than its floor without it.
    fn is_protected(&self, entry: &Entry) -> bool {
        // Without the division of `floor`: this is asked of everything that goes.
        (entry.of_tree.bytes.get() - entry.bytes + 1) * FLOORS_PART * self.of_trees.len() <= self.budget
    }

    /// Whether an entry lies above the ceiling of its tree while another one is `needy`.
    fn is_lent(&self, entry: &Entry, needy: Option<TreeId>) -> bool {
        needy.is_some_and(|tree| tree != entry.of_tree.tree)
            && entry.of_tree.bytes.get() > self.budget / 100 * CEILING_PERCENT
            && !matches!(entry.item, Item::Meta(_))
    }

    fn current(&self, ticket: Ticket) -> Option<&Entry> {
        self.entries[ticket.slot as usize].as_ref().filter(|entry| entry.stamp == ticket.stamp)
    }

    fn leave_small(&mut self) {
        let Some(ticket) = self.small.pop_front() else { return };
        let Some(entry) = self.current(ticket) else { return };
        let was_used = entry.item.take_uses() > 0;
        if was_used {
            entry.of_tree.waste.note_wanted();
        }
        if was_used || self.is_protected(entry) {
            let entry = self.entries[ticket.slot as usize].as_mut().expect("seen above");
            entry.in_small = false;
            self.small_used -= entry.bytes;
            self.main.push_back(ticket);
        } else {
            let name = entry.name;
            entry.of_tree.waste.note_unused();
            self.evict(ticket.slot);
            self.ghosts.remember(name, self.live / GHOSTS_PART);
        }
    }

    fn turn_main(&mut self, needy: Option<TreeId>) {
        let Some(ticket) = self.main.pop_front() else { return };
        let Some(entry) = self.current(ticket) else { return };
        if !self.is_lent(entry, needy) && entry.item.stays() || self.is_protected(entry) {
            self.main.push_back(ticket);
        } else {
            self.evict(ticket.slot);
        }
    }

    /// Drops stale tickets before they outnumber the entries.
    fn sweep(&mut self) {
        if self.small.len() + self.main.len() > 2 * self.live + 1024 {
            let entries = &self.entries;
            let fresh = |ticket: &Ticket| {
                entries[ticket.slot as usize].as_ref().is_some_and(|entry| entry.stamp == ticket.stamp)
            };
            self.small.retain(fresh);
            self.main.retain(fresh);
        }
    }

    fn evict(&mut self, slot: u32) {
        self.evicted += 1;
        self.remove(slot);
    }

    fn remove(&mut self, slot: u32) {
        let entry = self.entries[slot as usize].take().expect("removed once");
        self.used -= entry.bytes;
        self.live -= 1;
        let of_tree = &entry.of_tree;
        of_tree.bytes.update(|held| held - entry.bytes);
        if matches!(entry.item, Item::Meta(_)) {
            self.meta_used -= entry.bytes;
            of_tree.meta_bytes.update(|held| held - entry.bytes);
        }
        if of_tree.bytes.get() == 0 {
            self.of_trees.remove(&of_tree.tree);
        }
        if entry.in_small {
            self.small_used -= entry.bytes;
        }
        self.free.push(slot);
        entry.item.let_go();
    }
}

impl Item {
    /// The uses since it was asked last.
    fn take_uses(&self) -> u8 {
        match self {
            Self::Block { meta, number } => {
                meta.upgrade().map_or(0, |meta| meta.blocks[*number].uses.replace(0))
            }
            Self::Meta(partition) => {
                partition.upgrade().map_or(0, |partition| partition.meta.uses.replace(0))
            }
            Self::Value(file, offset) => file
                .upgrade()
                .map_or(0, |file| file.cached.borrow().get(offset).map_or(0, |held| held.uses.replace(0))),
        }
    }

    /// Whether it has earned another round, which costs it one use.
    fn stays(&self) -> bool {
        let spend = |uses: &StdCell<u8>| uses.replace(uses.get().saturating_sub(1)) > 0;
        match self {
            Self::Block { meta, number } => {
                meta.upgrade().is_some_and(|meta| spend(&meta.blocks[*number].uses))
            }
            Self::Meta(partition) => partition.upgrade().is_some_and(|partition| {
                let has_blocks = partition.meta.peek().is_some_and(|meta| meta.cached_blocks.get() > 0);
                spend(&partition.meta.uses) || has_blocks
            }),
            Self::Value(file, offset) => file
                .upgrade()
                .is_some_and(|file| file.cached.borrow().get(offset).is_some_and(|held| spend(&held.uses))),
        }
    }

    /// Frees what is held. Where the table is going away, so is everything it holds.
    fn let_go(self) {
        match self {
            Self::Block { meta, number } => {
                if let Some(meta) = meta.upgrade() {
                    drop(meta.blocks[number].item.take());
                    meta.cached_blocks.set(meta.cached_blocks.get() - 1);
                }
            }
            Self::Meta(partition) => {
                if let Some(partition) = partition.upgrade() {
                    drop(partition.meta.item.take());
                }
            }
            Self::Value(file, offset) => {
                if let Some(file) = file.upgrade() {
                    drop(file.cached.borrow_mut().remove(&offset));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ghost_is_found_once_and_forgotten_in_time() {
        let name = |number: u64| (number + 1).wrapping_mul(0xff51_afd7_ed55_8ccd);
        let mut ghosts = Ghosts::default();
        assert!(!ghosts.take(name(0)));
        (0..20_000).for_each(|number| ghosts.remember(name(number), 1_000));
        let mut found = |numbers: std::ops::Range<u64>| numbers.filter(|&n| ghosts.take(name(n))).count();
        assert!(found(19_900..20_000) >= 90);
        assert_eq!((found(19_900..20_000), found(0..1_000), found(20_000..40_000)), (0, 0, 0));
    }
}
