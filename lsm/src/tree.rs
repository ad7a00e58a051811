//! An LSM tree: the pool and the tables that hold the versioned rows of one group.

mod author;
mod blobs;
pub mod checkpoint;
mod compaction;
pub mod copy;
mod cursor;
mod elements;
mod excise;
mod ingest;
mod jobs;
mod layers;
mod lending;
mod loading;
mod open;
mod output;
mod prefetch;
mod rekey;
mod size;
mod snapshot;
mod subcompaction;
mod view;
mod write_throttle;
mod written;

use std::cell::{Cell as StdCell, RefCell};
use std::collections::{BTreeSet, VecDeque};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use author::Progress;
use bytes::Bytes;
pub use cursor::{Cursor, KeyRange, Row};
pub use elements::ResidentElements;
use excise::Excision;
pub use ingest::Ingestion;
use layers::{Layers, Sealed};
use loading::Asked;
pub(crate) use open::Opening;
use pinion_io::collect::CollectTree as _;
use pinion_io::disk::DiskError;
use pinion_wal::LogIndex;
pub use prefetch::Hint;
pub use size::Sizes;
pub use snapshot::Snapshot;
pub(crate) use subcompaction::Job;
pub use view::View;
use write_throttle::WriteThrottle;
pub(crate) use written::Files;

use crate::blob::garbage;
use crate::cell::{Cell, OwnedCell};
use crate::compact::{DropBelow, Flushed, Pick};
use crate::engine::EngineShared;
use crate::error::{OpenError, ReadError};
use crate::flush_point::FlushPoint;
use crate::hash::hash_of;
use crate::ids::{Timestamp, TreeId};
use crate::manifest::{Manifest, State};
use crate::metrics::{Reads, Spell, TreeMetrics, Work};
use crate::options::Options;
use crate::pool::Pool;
use crate::pool::Previous;
use crate::semaphore::Semaphore;
use crate::table::{Damage, Table};
use crate::tokens::IoClass;
use crate::version::Version;

/// A tree with this many dirty bytes in its active epoch is sealed, because its pool can address only 32 GiB.
const ACTIVE_BYTES_MAX: usize = 4 << 30;

/// The versioned rows of one group, with one writer. Clones share it; it stays on its thread.
///
/// The versions of a key must be put in the order of their timestamps; of equal ones the last counts. A row is durable once
/// [`Tree::flushed`] has reached the entry of the log that put it: until then the log must keep the entry.
#[derive(Clone)]
pub struct Tree {
    pub(crate) shared: Rc<TreeShared>,
}

pub(crate) struct TreeShared {
    id: TreeId,
    engine: Rc<EngineShared>,
    layers: RefCell<Layers>,
    version: RefCell<Rc<Version>>,
    flushed: RefCell<FlushPoint>,
    safe_point: StdCell<Timestamp>,
    /// Timestamps that stay readable below the safe point.
    pins: RefCell<BTreeSet<Timestamp>>,
    snapshots: RefCell<snapshot::Snapshots>,
    /// Compactions keep tombstones above this timestamp, even below the safe point.
    tombstone_horizon: StdCell<Timestamp>,
    /// How large its flushes are.
    flushed_bytes: StdCell<Flushed>,
    /// Versions at or below the timestamp are dead under the prefix, once the safe point has passed it.
    drop_below: RefCell<DropBelow>,
    /// Keys at which tables of deeper levels are cut.
    guards: RefCell<BTreeSet<Bytes>>,
    /// Taken while an edit is being written, by whoever is inside `editing`; gone once the engine is poisoned.
    /// A tree that supersedes another has none before its first edit.
    manifest: RefCell<Option<Manifest>>,
    /// The names of the files of that other one, until then.
    superseded: RefCell<Vec<String>>,
    editing: Semaphore,
    /// Taken while a checkpoint is made or removed.
    checkpointing: Semaphore,
    state: RefCell<State>,
    progress: Arc<Progress>,
    flushing: StdCell<bool>,
    /// Whether a task is replacing the manifest because of its key.
    rekeying: StdCell<bool>,
    /// Tasks that compact, or are about to.
    compacting: StdCell<usize>,
    full_compaction: StdCell<compaction::FullCompaction>,
    /// Compactions under way.
    claims: RefCell<Vec<Pick>>,
    /// There while it [is behind](Progress::is_behind): by these its engine counts it, and its backlog.
    behind: RefCell<Option<(Arc<()>, Rc<()>)>>,
    work: StdCell<Work>,
    /// Shared by all tables.
    reads: Rc<Reads>,
    /// While there is no room.
    full: Spell,
    write_throttle: WriteThrottle,
    trouble: RefCell<Option<DiskError>>,
}

/// What a point read found without the disk.
#[derive(Debug)]
pub enum Get<R> {
    /// The newest visible version, as the callback saw it; a tombstone is a version too.
    Found(R),
    /// No version is visible.
    Absent,
    /// Tables must be read: await [`Tree::read`].
    OnDisk(Probe),
}

/// What becomes of the sealed epochs of a tree.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FlushState {
    /// There are none.
    Idle,
    /// They are on their way to tables, with nothing in the way.
    Underway,
    /// The disk is in the way. It is tried again when [`Engine::tick`](crate::Engine::tick) says that it is time.
    Paused(DiskError),
    /// The engine is poisoned: they never reach the disk.
    Over,
}

/// A point read that needs the disk, pinned to the tables that the tree had when it began.
#[derive(Debug)]
pub struct Probe {
    key: Box<[u8]>,
    hash: u64,
    at: Timestamp,
    version: Rc<Version>,
    /// What hides keys of the version, newest first.
    excised: Box<[Rc<Excision>]>,
    miss: loading::Miss,
}

impl Probe {
    /// The read of another key of the same tables at the same timestamp.
    #[must_use]
    pub fn of(&self, key: &[u8], hash: u64) -> Self {
        let (key, version) = (key.into(), self.version.clone());
        Self { key, hash, at: self.at, version, excised: self.excised.clone(), miss: None }
    }

    /// The key that it reads.
    #[must_use]
    pub const fn key(&self) -> &[u8] {
        &self.key
    }
}

impl Tree {
    pub(crate) async fn open(
        id: TreeId,
        engine: Rc<EngineShared>,
        opening: Opening,
    ) -> Result<Self, OpenError> {
        let reads = Rc::new(Reads::new(engine.findings.clone()));
        let opened = match opening {
            Opening::Behind(first) => open::open(&engine, id, first, &reads).await?,
            Opening::Superseding => open::supersede(&engine, id).await?,
        };
        let stored_at = opened.version.tables().next().map(|_| opened.version.at_max());
        let active = Pool::new(&engine.budget, stored_at);
        let shared = TreeShared {
            id,
            progress: Arc::new(Progress::new(id, opened.state.next_number, &engine)),
            engine,
            layers: RefCell::new(Layers { active, sealed: VecDeque::new() }),
            version: RefCell::new(Rc::new(opened.version)),
            flushed: RefCell::new(opened.state.flush_point.clone()),
            safe_point: StdCell::new(Timestamp::ZERO),
            pins: RefCell::default(),
            snapshots: RefCell::default(),
            tombstone_horizon: StdCell::new(Timestamp::MAX),
            flushed_bytes: StdCell::default(),
            drop_below: RefCell::default(),
            guards: RefCell::default(),
            manifest: RefCell::new(opened.manifest),
            superseded: RefCell::new(opened.superseded),
            editing: Semaphore::default(),
            checkpointing: Semaphore::default(),
            state: RefCell::new(opened.state),
            flushing: StdCell::new(false),
            rekeying: StdCell::new(false),
            compacting: StdCell::new(0),
            full_compaction: StdCell::default(),
            claims: RefCell::default(),
            behind: RefCell::default(),
            work: StdCell::default(),
            reads,
            full: Spell::default(),
            write_throttle: WriteThrottle::default(),
            trouble: RefCell::default(),
        };
        Ok(Self { shared: Rc::new(shared) })
    }

    /// The number of this tree.
    #[must_use]
    pub fn id(&self) -> TreeId {
        self.shared.id
    }

    /// The hash that goes with a key in every call.
    #[inline]
    #[must_use]
    pub fn hash(key: &[u8]) -> u64 {
        hash_of(key)
    }

    /// Adds a version to the pool. `hash` is [`Tree::hash`] of the key, or anything for an [element](ResidentElements).
    /// Never fails: ask [`Tree::room`] before admitting work.
    ///
    /// # Panics
    /// When a version above `at` was put since the last seal, when the key has 1 MiB or the value 256 MiB, when writes that
    /// ignore [`Tree::room`] have filled the pool's 32 GiB of addresses, or within a callback of a read.
    #[inline]
    pub fn put(&self, key: &[u8], hash: u64, at: Timestamp, cell: Cell<'_>) {
        self.write(key, hash, at, cell, false);
    }

    /// Like [`Tree::put`]. If it `may_overwrite`, the previous version may vanish. Existing views and cursors still see it,
    /// and so do reads of the state at a [`Tree::keep_versions`]. No other read may use a timestamp below `at` afterwards.
    #[inline]
    pub fn write(
        &self,
        key: &[u8],
        hash: u64,
        at: Timestamp,
        cell: Cell<'_>,
        may_overwrite: bool,
    ) -> Previous {
        debug_assert!(crate::pool::is_element(key) || hash == hash_of(key));
        self.shared.layers.borrow().active.put(key, hash, at, cell, may_overwrite)
    }

    /// Whether the pool has the newest version of a head.
    #[must_use]
    pub fn is_resident(&self, key: &[u8], hash: u64) -> bool {
        self.shared.layers.borrow().active.has_head(key, hash)
    }

    /// Like [`Tree::write`] for a [resident](Tree::is_resident) head. Its new cell is `front`, followed by so many of the
    /// last bytes of its current cell. They are copied only if the current version must stay.
    pub fn write_front(
        &self,
        key: &[u8],
        hash: u64,
        at: Timestamp,
        (front, kept_bytes): (&[u8], usize),
        may_overwrite: bool,
    ) -> Previous {
        self.shared.layers.borrow().active.put_front(key, hash, at, (front, kept_bytes), may_overwrite)
    }

    /// Protects all versions so far from being [overwritten](Tree::write).
    #[inline]
    pub fn keep_versions(&self) {
        self.shared.layers.borrow().active.keep_versions();
    }

    /// Gives `with` the newest version at or before `at`, if memory holds the answer. `with` must not write to a tree.
    #[inline]
    pub fn get<R>(
        &self,
        key: &[u8],
        hash: u64,
        at: Timestamp,
        with: impl FnOnce(Timestamp, Cell<'_>) -> R,
    ) -> Get<R> {
        let mut with = Some(with);
        let mut once =
            |at: Timestamp, cell: Cell<'_>| with.take().expect("one version is found once")(at, cell);
        let layers = self.shared.layers.borrow();
        let instead = match layers.get(key, hash, at, &mut once) {
            Ok(found) => return found.map_or(Get::Absent, Get::Found),
            Err(instead) => instead,
        };
        self.shared.reads.point();
        let version = self.shared.version.borrow();
        let asked = Asked { key, hash, at, version: instead.unwrap_or(&version) };
        self.shared
            .look(asked, once)
            .unwrap_or_else(|miss| Get::OnDisk(layers.probe(key, hash, at, &version, miss)))
    }

    /// The highest value that was passed to [`Tree::set_safe_point`].
    #[must_use]
    pub fn safe_point(&self) -> Timestamp {
        self.shared.safe_point.get()
    }

    /// Finishes a point read with the disk. It sees the tree as it was when [`Tree::get`] answered the probe.
    ///
    /// # Errors
    /// When the disk fails or a block is damaged: this read has no answer.
    pub async fn read(&self, probe: Probe) -> Result<Option<(Timestamp, OwnedCell)>, ReadError> {
        let Probe { key, hash, at, version, excised, miss } = probe;
        let excision = excised.iter().find(|excision| excision.covers(&key));
        let asked =
            Asked { key: &key, hash, at, version: excision.map_or(&version, |excision| &excision.instead) };
        let own = |at, cell: Cell<'_>| (at, cell.to_owned());
        let (mut tables, mut found) = (asked.version.candidates(&key, at), None);
        if let Some((first, block)) = miss {
            found = first.get_from(block, &key, hash, at, own).await?;
            if found.is_none() {
                tables.find(|table| Rc::ptr_eq(table, &first));
            }
        }
        while found.is_none()
            && let Some(table) = tables.next()
        {
            // Boxed, because most reads end above, and hundreds of their futures share the CPU's cache.
            found = Box::pin(table.get(&key, hash, at, own)).await?;
        }
        Ok(found.inspect(|(at, cell)| self.shared.load_row(asked, *at, cell.borrow())))
    }

    /// Whether another engine of the [`CompactionPool`](crate::CompactionPool) has little work of its own.
    #[must_use]
    pub fn has_idle_sibling(&self) -> bool {
        self.shared.engine.has_idle_sibling()
    }

    /// Calls `step` until it returns a result: on idle engines of the [`CompactionPool`](crate::CompactionPool), or else in a task
    /// of this engine. One call should take a few microseconds.
    pub async fn offload<T: Send + 'static>(&self, step: impl FnMut() -> Option<T> + Send + 'static) -> T {
        self.shared.engine.offload(step).await
    }

    /// Reads every byte of every table and blob file and compares it with its checksum.
    ///
    /// # Errors
    /// The first damage found, or when the disk fails.
    pub async fn verify(&self) -> Result<(), ReadError> {
        let version = self.shared.version.borrow().clone();
        for table in version.by_file().into_values() {
            table.verify(&self.shared.engine, IoClass::Scrub).await?;
        }
        for file in version.blob_files().values() {
            file.verify(&self.shared.engine, IoClass::Scrub).await?;
        }
        Ok(())
    }

    /// The damaged places of its tables and blob files that are known: [`Tree::verify`] finds all.
    #[must_use]
    pub fn damages(&self) -> Vec<Damage> {
        self.shared.damages()
    }

    /// Seals the active epoch between two log entries. It holds exactly the writes after the
    /// previous flush point, up to `flush_point`. Its flush runs in the background, after those of
    /// the epochs sealed earlier.
    ///
    /// # Panics
    /// When `flush_point` lies before the previous one.
    pub fn seal(&self, flush_point: FlushPoint) {
        let previous = self.shared.sealed_flush_point();
        assert!(flush_point.index >= previous, "sealed at {} after {previous}", flush_point.index);
        self.seal_without(None, flush_point);
    }

    /// Ends the active epoch, and takes what is `excised` out of it and of everything before it.
    fn seal_without(&self, excised: Option<Rc<Excision>>, flush_point: FlushPoint) {
        if excised.is_some() {
            self.detach_snapshots();
        }
        let mut layers = self.shared.layers.borrow_mut();
        let pool = layers.active.clone();
        let frozen = pool.seal();
        if excised.is_some() || pool.is_held_back() {
            layers.active =
                pool.successor(excised.as_ref().map_or(Timestamp::ZERO, |it| it.instead.at_max()));
        }
        layers.sealed.push_front(Sealed { pool, frozen, flush_point, excised });
        drop(layers);
        self.shared.start_jobs();
    }

    /// Forgets the writes that were not sealed, and frees the pool: for a tree whose owner has stopped. They are in its
    /// log. Reads may still find them until the sealed epochs are flushed.
    pub fn forget_active(&self) {
        self.detach_snapshots();
        let active = &mut self.shared.layers.borrow_mut().active;
        active.abandon();
        *active = active.successor(Timestamp::ZERO);
    }

    /// How far the tables reach, durably: the log up to here may be dropped.
    #[must_use]
    pub fn flushed(&self) -> FlushPoint {
        self.shared.flushed.borrow().clone()
    }

    /// The last log entry that [`Tree::flushed`] covers.
    #[must_use]
    pub fn flushed_index(&self) -> LogIndex {
        self.shared.flushed.borrow().index
    }

    /// The dirty bytes that were written since the last seal.
    #[must_use]
    pub fn active_bytes(&self) -> usize {
        self.shared.layers.borrow().active.active_bytes()
    }

    /// Notes that a replay would process so many bytes, besides writing its rows.
    pub fn add_replay_work(&self, bytes: usize) {
        self.shared.layers.borrow().active.add_replay_work(bytes);
    }

    /// The estimated time to replay the writes since the last seal.
    #[must_use]
    pub fn active_replay_nanos(&self) -> u64 {
        self.shared.layers.borrow().active.active_replay_nanos()
    }

    /// What becomes of the sealed epochs.
    #[must_use]
    pub fn flush_state(&self) -> FlushState {
        let shared = &self.shared;
        if shared.layers.borrow().sealed.is_empty() {
            FlushState::Idle
        } else if shared.engine.is_poisoned() {
            FlushState::Over
        } else {
            shared
                .engine
                .pauses
                .borrow()
                .get(&shared.id)
                .cloned()
                .map_or(FlushState::Underway, FlushState::Paused)
        }
    }

    /// The dirty bytes of this tree.
    #[must_use]
    pub fn dirty_bytes(&self) -> usize {
        self.shared.dirty_bytes()
    }

    /// Whether the active epoch is large enough to be sealed before the next log entry.
    #[must_use]
    pub fn should_seal(&self) -> bool {
        let (active, engine) = (&self.shared.layers.borrow().active, &self.shared.engine);
        let bytes_max = engine.options.dirty_bytes_seal.min(engine.dirty_bytes_max.get());
        active.active_bytes() >= bytes_max.clamp(1, ACTIVE_BYTES_MAX) || active.has_long_history()
    }

    /// Whether more rows may be admitted: the dirty rows of the engine are within their budget, and compaction keeps
    /// up with this tree.
    #[must_use]
    pub fn room(&self) -> bool {
        self.shared.has_room()
    }

    /// Whether more rows should wait for a moment though there is room: in the last quarter of the budget for dirty rows, and from half
    /// way to the depth of level 0 at which there is none, they are let in at a rate that falls the less is left. Ask before each batch;
    /// [`Engine::next_deadline`](crate::Engine::next_deadline) says when to ask again.
    #[must_use]
    pub fn is_slowed(&self) -> bool {
        let Options { level0_tables_compact: compact, level0_tables_max: max, .. } =
            self.shared.engine.options;
        let excess = self.shared.version.borrow().level0_runs().saturating_sub(compact.midpoint(max));
        let engine = &self.shared.engine;
        let dirty_bytes_max = engine.dirty_bytes_max.get();
        let (left, quarter) = (dirty_bytes_max.saturating_sub(engine.dirty_bytes()), dirty_bytes_max / 4);
        // While a flush pauses, whose ever it is, waiting does not help: who finds no room is told so soon.
        let left = if left < quarter && engine.paused().is_some() { quarter } else { left };
        let bytes_per_second =
            write_throttle::bytes_per_second((excess, engine.trees_behind()), left, quarter);
        let row_bytes = self.shared.layers.borrow().active.dirtied_bytes();
        self.shared.write_throttle.holds(row_bytes, bytes_per_second, &engine.timer)
    }

    /// Whether level 0 is full and stays so because damaged tables, which are left alone, stand in the way.
    #[must_use]
    pub fn is_held_up_by_damage(&self) -> bool {
        let version = self.shared.version.borrow();
        version.level0_runs() >= self.shared.engine.options.level0_tables_max
            && self.shared.compacting.get() == 0
            && version.tables().any(|(_, table)| table.is_damaged())
    }

    /// Bytes that may be written by work that was admitted, before it must wait for dirty rows to reach the disk: an eighth
    /// of their budget lies beyond what [`Tree::room`] asks for.
    #[must_use]
    pub fn room_bytes(&self) -> usize {
        let engine = &self.shared.engine;
        let max = engine.dirty_bytes_max.get();
        (max + max / 8).saturating_sub(engine.dirty_bytes())
    }

    /// Figures of this moment.
    #[must_use]
    pub fn metrics(&self) -> TreeMetrics {
        self.shared.metrics()
    }

    /// Whether no epoch waits for its flush and no compaction is due.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.shared.is_idle()
    }

    /// Moves the safe point up: no read below it will come, so versions that only such reads could see may go. It never moves
    /// down, and is not stored: after an opening it is [`Timestamp::ZERO`], and everything stays.
    pub fn set_safe_point(&self, at: Timestamp) {
        let before = self.shared.drop_rules();
        self.shared.safe_point.update(|known| known.max(at));
        self.shared.follow_drop_rules(&before);
    }

    /// Keeps the tree readable at these timestamps, in place of those named before. Compactions also keep
    /// the tombstones above the oldest of them. Name a timestamp before the safe point passes it, and
    /// again after each opening.
    pub fn set_pins(&self, pins: impl IntoIterator<Item = Timestamp>) {
        let before = self.shared.drop_rules();
        *self.shared.pins.borrow_mut() = pins.into_iter().collect_tree();
        self.shared.follow_drop_rules(&before);
    }

    /// Makes compactions keep every key's newest tombstone if it is newer than `at`, even when the
    /// safe point has passed it. An owner needs this if a replay of its log distinguishes a
    /// tombstone from a key that never existed. The value is not stored, and starts at
    /// [`Timestamp::MAX`]: set it before the first safe point.
    pub fn set_tombstone_horizon(&self, at: Timestamp) {
        let before = self.shared.drop_rules();
        self.shared.tombstone_horizon.set(at);
        self.shared.follow_drop_rules(&before);
    }

    /// Counts the tombstones in tables that only the [horizon](Tree::set_tombstone_horizon) keeps.
    #[must_use]
    pub fn tombstones_above_horizon(&self) -> u64 {
        let (rules, version) = (self.shared.drop_rules(), self.shared.version.borrow());
        let is_kept = |at: Timestamp| rules.tombstone_horizon < at && at <= rules.safe_point;
        let kept = version.tables().filter(|(_, table)| is_kept(table.info.at_max));
        kept.map(|(_, table)| table.info.tombstones).sum()
    }

    /// Names the keys at which ranges begin or end that may leave the tree one day, in place of those named before: flushes and compactions
    /// write no table with keys on both sides of one. An excision then takes whole tables, whose space returns at once. Those that
    /// are there already are cut when a compaction rewrites them.
    ///
    /// Like the safe point, they are named again after each opening.
    pub fn set_guards<'a>(&self, keys: impl IntoIterator<Item = &'a [u8]>) {
        *self.shared.guards.borrow_mut() = keys.into_iter().map(Bytes::copy_from_slice).collect_tree();
    }

    /// Declares the versions at or below `at` of keys that start with `prefix` dead, once the safe point has passed
    /// `at`: a compaction may drop them, and tables without other versions go at once. Readers must judge them themselves:
    /// the tree does not hide them. So go the keys before a FLUSHALL, and the former generations of a collection that was replaced.
    ///
    /// It takes the place of the declaration for the same prefix, and is not stored. Each is kept in memory until [`Timestamp::ZERO`] takes it back.
    pub fn set_drop_below(&self, prefix: &[u8], at: Timestamp) {
        let mut declared = self.shared.drop_below.take();
        match at {
            Timestamp::ZERO => Arc::make_mut(&mut declared).remove(prefix),
            _ => Arc::make_mut(&mut declared).insert(Bytes::copy_from_slice(prefix), at),
        };
        self.shared.drop_below.replace(declared);
        self.shared.follow_drop_rules(&self.shared.drop_rules());
    }
}

impl TreeShared {
    pub const fn id(&self) -> TreeId {
        self.id
    }

    pub fn damages(&self) -> Vec<Damage> {
        let version = self.version.borrow();
        let blobs = version.blob_files().into_values().flat_map(|file| file.damages());
        version.tables().flat_map(|(_, table)| table.damages()).chain(blobs).collect()
    }

    /// See [`Tree::room`].
    pub fn has_room(&self) -> bool {
        let engine = &self.engine;
        let room = engine.dirty_bytes() < engine.dirty_bytes_max.get()
            && self.version.borrow().level0_runs() < engine.options.level0_tables_max
            && !self.layers.borrow().active.is_full();
        self.full.see(!room, engine.timer.now());
        room
    }

    fn is_idle(&self) -> bool {
        !self.flushing.get() && self.compacting.get() == 0 && self.layers.borrow().sealed.is_empty()
    }

    pub fn metrics(&self) -> TreeMetrics {
        let version = self.version.borrow();
        let by_level = |of: fn(&Table) -> u64| {
            version.levels.iter().map(|level| level.iter().map(|table| of(table)).sum()).collect()
        };
        let blobs = version.blob_files();
        let live = garbage::live(version.tables().map(|(_, table)| &table.info));
        let damaged_tables = version.tables().filter(|(_, table)| table.is_damaged()).count();
        TreeMetrics {
            dirty_bytes: self.dirty_bytes(),
            sealed: self.layers.borrow().sealed.len(),
            is_idle: self.is_idle(),
            level_tables: version.levels.iter().map(Vec::len).collect(),
            level_bytes: by_level(|table| table.info.bytes),
            level_rows: by_level(|table| table.info.rows),
            blob_files: blobs.len(),
            blob_bytes: blobs.values().map(|file| file.info.blob_bytes).sum(),
            blob_live_bytes: live.values().sum(),
            damaged_tables: damaged_tables + blobs.values().filter(|file| file.is_damaged()).count(),
            work: Work {
                written_bytes: self.progress.written_bytes.load(Ordering::Relaxed),
                ..self.work.get()
            },
            reads: self
                .reads
                .metrics(self.layers.borrow().active.retention.hits.each_ref().map(StdCell::get)),
            full_nanos: self.full.nanos(self.engine.timer.now()),
            slowed_nanos: self.write_throttle.held_nanos(),
            trouble: self.trouble.borrow().clone(),
        }
    }

    pub fn version(&self) -> Rc<Version> {
        self.version.borrow().clone()
    }

    pub fn dirty_bytes(&self) -> usize {
        self.layers.borrow().pools().map(|pool| pool.usage().dirty_bytes).sum()
    }

    /// The last entry before those of the active epoch.
    fn sealed_flush_point(&self) -> LogIndex {
        let layers = self.layers.borrow();
        layers.sealed.front().map_or_else(|| self.flushed.borrow().index, |sealed| sealed.flush_point.index)
    }
}
