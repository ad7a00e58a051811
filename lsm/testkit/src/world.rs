//! The test fixture: a tree on a simulated disk, the log that feeds it, and the checks on both.

use std::cell::Cell as StdCell;
use std::collections::BTreeMap;
use std::future::Future;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use pinion_io::Ticks;
use pinion_io::crypto::Keys;
use pinion_io::disk::{Disk, Driver, Stalled};
use pinion_io::task::{Tasks, together};
use pinion_lsm::{
    Cache, Cell, CompactionPool, Compression, Engine, FlushPoint, Get, Hint, KeyRange, OpenError, Options,
    OwnedCell, Probe, ReadError, Row, Timestamp, Tree, TreeId,
};
use pinion_testkit::disk::{Faults, Image, Pattern, SimDisk};
use pinion_wal::LogIndex;

use super::model::{Model, OwnedRow, Put, Range};

/// The tree under test.
pub(super) const TREE: TreeId = TreeId(16);

struct Flag(AtomicBool);

impl Wake for Flag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

struct Counter(StdCell<u64>);

impl Ticks for Counter {
    fn now(&self) -> u64 {
        self.0.set(self.0.get() + 1);
        self.0.get()
    }

    fn per_micro(&self) -> u64 {
        1
    }
}

/// Small limits, so that short workloads come to every kind of work.
pub(super) fn options(seed: u64) -> Options {
    Options {
        pool_bytes: [0, 64 << 20, 48 << 10, 160 << 10, 4 << 20][(seed % 5) as usize],
        dirty_bytes_seal: 1 << 20,
        dirty_bytes_max: 1 << 30,
        block_bytes: [200, 512, 2048][(seed % 3) as usize],
        partition_blocks: [4, 3, 1][(seed % 3) as usize],
        table_bytes: 2 << 10,
        level0_tables_compact: 2,
        level0_tables_max: 1_000,
        level_growth: 2,
        lent_bytes_min: 32 << 10,
        manifest_bytes_max: 24 << 10,
        blob_bytes_min: [6_000, 60, 1][(seed % 3) as usize],
        blob_file_bytes: 8 << 10,
        blob_garbage_percent_max: [25, 50, 0][(seed % 3) as usize],
        compression: [Compression::None, Compression::Lz4][(seed % 2) as usize],
        compression_last: Compression::Zstd,
        filter_bits: 14,
        filter_bits_last: 10,
        disk_bytes_per_second: 0,
        scrub_bytes_per_second: 0,
    }
}

/// A tree under test, with its engine, its simulated disk and its reference model.
pub(super) struct World {
    pub disk: Disk,
    pub sim: SimDisk,
    pub tasks: Tasks,
    pub engine: Engine,
    /// A second engine in the compaction pool. It has no trees, and compacts for `engine`.
    other: Engine,
    pub tree: Option<Tree>,
    pub model: Model,
    /// The index of the latest flush point that the tree reported durable.
    pub durable: LogIndex,
    /// Outlives changes of the tree: it is of no use then, and must do no harm.
    hint: Hint,
    /// Checkpoints by their directories, with the last entry that each contains; none if it may be there or not.
    pub copies: BTreeMap<String, Option<LogIndex>>,
}

/// Why a step of a workload ended early.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Stop {
    /// The disk halted, or the process stopped: crash and recover.
    Halted,
    /// Something is wrong with the tree.
    Wrong(String),
}

impl From<Stalled> for Stop {
    fn from(_: Stalled) -> Self {
        Self::Halted
    }
}

/// `Wrong` unless it holds.
pub(super) fn ensure(holds: bool, what: impl FnOnce() -> String) -> Result<(), Stop> {
    if holds { Ok(()) } else { Err(Stop::Wrong(what())) }
}

impl World {
    /// A closed tree on `image`.
    pub fn new(
        (image, keys): (Image, Keys),
        seed: u64,
        faults: Faults,
        cache_bytes: usize,
        options: Options,
    ) -> Self {
        let (disk, sim) = (Disk::new().with_keys(keys), SimDisk::from_image(image, seed, faults));
        let tasks = Tasks::new(Rc::new(Counter(StdCell::new(0))));
        let compaction_pool = CompactionPool::new(2);
        let [engine, other] = [0, 1].map(|number| {
            let engine = Engine::new(disk.clone(), tasks.spawner(), Cache::new(cache_bytes), options.clone());
            engine.join(&compaction_pool, number);
            engine.load_trees(options.pool_bytes);
            engine
        });
        let (model, durable, hint) = (Model::default(), LogIndex(0), Hint::default());
        Self { disk, sim, tasks, engine, other, tree: None, model, durable, hint, copies: BTreeMap::new() }
    }

    /// Ends the process without warning and opens, in another one, what the disk holds: nothing is lost, for the machine
    /// goes on.
    pub fn restart(&mut self, seed: u64, cache_bytes: usize, options: Options) -> Result<(), Stop> {
        let image = self.sim.crashed(Pattern::Everything, seed);
        let mut next = Self::new((image, self.disk.keys()), seed, Faults::default(), cache_bytes, options);
        next.model = std::mem::take(&mut self.model);
        next.durable = self.durable;
        next.copies = std::mem::take(&mut self.copies);
        *self = next;
        self.open()?.map_err(|error| Stop::Wrong(error.to_string()))
    }

    /// Closes the tree and opens it again in the same process, once its background work has ended.
    pub fn close_and_open(&mut self) -> Result<(), Stop> {
        self.tree = None;
        let mut moved = true;
        loop {
            match self.open()? {
                // Once more when nothing moves: the last task may end without the disk.
                Err(OpenError::AlreadyOpen(_)) if moved => moved = self.step(),
                opened => return opened.map_err(|error| Stop::Wrong(error.to_string())),
            }
        }
    }

    pub fn tree(&self) -> Tree {
        self.tree.clone().expect("opened")
    }

    /// Runs tasks, completes one disk operation, lets time pass if nothing else can; answers whether anything moved.
    pub fn step(&mut self) -> bool {
        self.tasks.run_all();
        let mut moved = Driver::drive(&mut self.sim, &self.disk) > 0;
        let engines = || [&self.engine, &self.other].into_iter();
        moved |= engines().find_map(Engine::next_to_wake).is_some();
        let mut now = self.sim.clock();
        if !moved
            && !self.sim.halted()
            && let Some(deadline) = engines().filter_map(Engine::next_deadline).min()
        {
            now = now.max(deadline);
            moved = true;
        }
        engines().for_each(|engine| engine.tick(now));
        self.tasks.run_all();
        if let Some(tree) = &self.tree {
            self.durable = self.durable.max(tree.flushed().index);
        }
        moved
    }

    /// Waits for `future`; stalls when the disk has halted.
    pub fn wait<T>(&mut self, future: impl Future<Output = T>) -> Result<T, Stalled> {
        let mut future = pin!(future);
        let flag = Arc::new(Flag(AtomicBool::new(true)));
        let waker = Waker::from(flag.clone());
        loop {
            if flag.0.swap(false, Ordering::Relaxed)
                && let Poll::Ready(value) = future.as_mut().poll(&mut Context::from_waker(&waker))
            {
                return Ok(value);
            }
            if !flag.0.load(Ordering::Relaxed) && !self.step() && !flag.0.load(Ordering::Relaxed) {
                return Err(Stalled);
            }
        }
    }

    /// Opens the tree, checks that its tables hold exactly the rows up to its flush point, and
    /// replays the rest of the log.
    pub fn open(&mut self) -> Result<Result<(), OpenError>, Stop> {
        let flush_point = match self.open_unread()? {
            Ok(flush_point) => flush_point,
            Err(error) => return Ok(Err(error)),
        };
        let index = flush_point.index;
        let durable = self.durable;
        ensure(index >= durable, || format!("boundary {index} after {durable} was durable"))?;
        ensure(index <= self.model.last_index(), || format!("boundary {index} was never sealed"))?;
        if index > LogIndex(0) {
            ensure(flush_point == Model::flush_point(index), || {
                format!("{flush_point:?} is not what was sealed")
            })?;
        }
        let model = std::mem::take(&mut self.model);
        self.model = model.up_to(index);
        let checked = self.check_all();
        self.model = model;
        checked?;
        self.replay(index)?;
        Ok(Ok(()))
    }

    /// Opens the tree, and reads nothing of it.
    pub fn open_unread(&mut self) -> Result<Result<FlushPoint, OpenError>, Stop> {
        let engine = self.engine.clone();
        let opened = self.wait(async move { engine.open_tree(TREE).await })?;
        Ok(opened.map(|(tree, flush_point)| {
            self.tree = Some(tree);
            flush_point
        }))
    }

    /// Lets the engine scrub until it has read all tables once.
    pub fn scrub(&mut self) -> Result<(), Stop> {
        let passes = self.engine.scrub_metrics().passes;
        self.engine.set_scrub_bytes_per_second(u64::MAX);
        while self.engine.scrub_metrics().passes == passes {
            ensure(self.step(), || "scrubbing has stalled".into())?;
        }
        self.engine.set_scrub_bytes_per_second(0);
        Ok(())
    }

    fn replay(&mut self, after: LogIndex) -> Result<(), Stop> {
        let tree = self.tree();
        for index in after.0..self.model.last_index().0 {
            let entry = usize::try_from(index).expect("a short log");
            self.model.entries[entry].iter().for_each(|put| apply(&tree, put));
            let index = LogIndex(index + 1);
            match self.model.excisions.get(&index).cloned() {
                None => {}
                Some((range, None)) => excise(&tree, &range, index),
                // Within a checkpoint there are no others: the replay ends.
                Some((_, Some((dir, _)))) if !self.copies.contains_key(&dir) => break,
                Some((range, Some((dir, _)))) => match self.prepare(&dir, &range)? {
                    Ok(ingestion) => ingestion.enter(Model::flush_point(index)),
                    Err(error) => return Err(Stop::Wrong(error.to_string())),
                },
            }
        }
        Ok(())
    }

    /// One more entry of the log.
    pub fn put(&mut self, puts: Vec<Put>) {
        let tree = self.tree();
        puts.iter().for_each(|put| apply(&tree, put));
        self.model.push(puts);
    }

    /// One more entry, at which a range leaves the tree.
    pub fn excise(&mut self, range: Range) {
        self.model.push(Vec::new());
        excise(&self.tree(), &range, self.model.last_index());
        self.model.excise(range, None);
    }

    pub fn seal(&mut self) {
        self.tree().seal(Model::flush_point(self.model.last_index()));
    }

    /// Runs until no background work is left or the disk has halted or the engine is poisoned.
    pub fn settle(&mut self) -> Result<(), Stop> {
        let is_busy = |world: &Self| world.tree.as_ref().is_some_and(|tree| !tree.is_idle());
        while is_busy(self) {
            // The last task may end without the disk.
            if self.engine.poisoned().is_some() || !self.step() && is_busy(self) {
                return Err(Stop::Halted);
            }
        }
        Ok(())
    }

    /// Asks the tree about a key; the answer is for [`World::check_answers`].
    pub fn ask(&mut self, key: &[u8], at: Timestamp) -> Question {
        let tree = self.tree();
        let hash = Tree::hash(key);
        tree.prefetch_slot(hash);
        if !tree.prefetch_next(key, hash, &mut self.hint) {
            self.hint = Hint::default();
        }
        let asked = match tree.get(key, hash, at, |at, cell| (at, cell.to_owned())) {
            Get::Found(found) => Asked::Told(Some(found)),
            Get::Absent => Asked::Told(None),
            Get::OnDisk(probe) => Asked::Waits(probe),
        };
        let expected = self.model.get(key, at).map(|(version, value)| (version, value.to_vec()));
        Question { key: key.to_vec(), at, asked, expected }
    }

    /// A point read must give what the model gives, or an error. Answers whether there was an error.
    pub fn check_get(&mut self, key: &[u8], at: Timestamp) -> Result<bool, Stop> {
        let question = self.ask(key, at);
        self.check_answers(vec![question])
    }

    /// As [`World::check_get`], of reads that began earlier and go on at the same time.
    pub fn check_answers(&mut self, questions: Vec<Question>) -> Result<bool, Stop> {
        let tree = self.tree();
        let read = async |Question { key, at, asked, expected }| {
            let found = match asked {
                Asked::Told(found) => Ok(found),
                Asked::Waits(probe) => tree.read(probe).await,
            };
            (key, at, found, expected)
        };
        let answers = self.wait(together(questions.into_iter().map(read)))?;
        let mut failed = false;
        for (key, at, found, expected) in answers {
            match found {
                Ok(found) => self.check_found(&key, at, found, expected)?,
                Err(ReadError::Corruption(_) | ReadError::Disk(_)) => failed = true,
                Err(error) => return Err(Stop::Wrong(error.to_string())),
            }
        }
        Ok(failed)
    }

    /// A tombstone and nothing are the same to a reader.
    fn check_found(
        &self,
        key: &[u8],
        at: Timestamp,
        found: Option<(Timestamp, OwnedCell)>,
        expected: Option<(Timestamp, Vec<u8>)>,
    ) -> Result<(), Stop> {
        let found = found.and_then(|(version, cell)| match cell {
            OwnedCell::Inline(bytes) if !self.model.is_dead(key, version, at) => Some((version, bytes)),
            _ => None,
        });
        let found = found.as_ref().map(|(version, bytes)| (*version, &**bytes));
        let expected = expected.as_ref().map(|(version, value)| (*version, &**value));
        ensure(found == expected, || {
            let (found, expected) = (found.map(brief), expected.map(brief));
            format!("key {} at {at}: {found:?} instead of {expected:?}", key.escape_ascii())
        })
    }

    /// A walk both ways must give what the model gives, or an error. Answers whether there was an error.
    pub fn check_walk(&mut self, from: &[u8], to: Option<&[u8]>, at: Timestamp) -> Result<bool, Stop> {
        let tree = self.tree();
        let expected = self.model.visible(from, to, at);
        for forward in [true, false] {
            let mut cursor = tree.cursor(KeyRange { from, to }, at);
            let walk = async move {
                let mut seen = Vec::new();
                loop {
                    let row = if forward { cursor.next().await } else { cursor.prev().await };
                    match row {
                        Ok(Some(row)) => seen.push(owned(row)),
                        Ok(None) => return Some(seen),
                        Err(_) => return None,
                    }
                }
            };
            let Some(mut seen) = self.wait(walk)? else { return Ok(true) };
            if !forward {
                seen.reverse();
            }
            seen.retain(|(key, version, _)| !self.model.is_dead(key, *version, at));
            ensure(seen == expected, || {
                let place =
                    seen.iter().zip(&expected).take_while(|(seen, expected)| seen == expected).count();
                let (row, instead) = (seen.get(place).map(brief_row), expected.get(place).map(brief_row));
                format!("walk at {at}, forward {forward}, row {place}: {row:?} instead of {instead:?}")
            })?;
        }
        Ok(false)
    }

    /// Every key at several timestamps, and everything in order. Answers whether there was an error.
    pub fn check_all(&mut self) -> Result<bool, Stop> {
        let (safe, now) = (self.model.safe_point, self.model.now());
        let middle = Timestamp(safe.0.midpoint(now.0.max(safe.0)));
        let keys: Vec<Vec<u8>> = self.model.rows.keys().cloned().collect();
        let mut failed = false;
        for at in [safe, middle, Timestamp::MAX] {
            for key in &keys {
                failed |= self.check_get(key, at)?;
            }
            failed |= self.check_walk(b"", None, at)?;
        }
        Ok(failed)
    }
}

/// A point read that has begun.
pub(super) struct Question {
    key: Vec<u8>,
    at: Timestamp,
    asked: Asked,
    /// The answer of the model at that time.
    expected: Option<(Timestamp, Vec<u8>)>,
}

/// What the tree said at once, or what it needs to say it.
enum Asked {
    Told(Option<(Timestamp, OwnedCell)>),
    Waits(Probe),
}

pub(super) fn owned(row: Row<'_>) -> OwnedRow {
    (row.key.to_vec(), row.at, row.value.to_vec())
}

/// A version as a person wants to see it: values may be long.
fn brief((at, value): (Timestamp, &[u8])) -> String {
    format!("{} bytes {}.. at {at}", value.len(), value[..value.len().min(8)].escape_ascii())
}

/// A row likewise.
pub(super) fn brief_row((key, at, value): &OwnedRow) -> String {
    format!("{} = {}", key[..key.len().min(64)].escape_ascii(), brief((*at, value)))
}

fn excise(tree: &Tree, (from, to): &Range, index: LogIndex) {
    tree.excise(KeyRange { from, to: to.as_deref() }, Model::flush_point(index));
}

fn apply(tree: &Tree, (key, at, value): &Put) {
    tree.put(key, Tree::hash(key), *at, value.as_deref().map_or(Cell::Tombstone, Cell::Inline));
}
