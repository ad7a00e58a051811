//! A tree of our own under work: one thread, on the ring of production.
//!
//! Background work runs between the operations, as it does between the turns of a core: while there is some, it gets as much
//! time as they do, and the operation after a slice has waited for it.

use std::future::Future;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use pinion_io::disk::Disk;
use pinion_io::task::{Class, SLICE_MICROS, Tasks};
use pinion_io::{Mono, Ticks};
use pinion_lsm::{
    Cache, Cell, Compression, Engine, FlushPoint, Get, KeyRange, OpenError, Options, Timestamp, Tree, TreeId,
};
use pinion_runtime::linux::{Host as Uring, Opening};
use pinion_wal::LogIndex;

use super::work::{KEY_BYTES, Store};

const TREE: TreeId = TreeId(16);
/// The tree is sealed when its dirty rows have this part of their budget.
const SEAL_PART: usize = 4;
/// After so many puts it is asked whether there is room.
const PUTS_PER_ADMISSION: u64 = 16;

/// Pinion's LSM tree, as an engine of the storage benchmark.
pub struct Pinion<'a> {
    host: &'a mut Uring,
    disk: Disk,
    ticks: Rc<dyn Ticks>,
    tasks: Tasks,
    memtable_bytes: usize,
    open: Option<(Engine, Tree)>,
    last: Timestamp,
    snapshots: Vec<Timestamp>,
    /// When background work is due, in ticks.
    slice_due: u64,
    /// Of what is waited for.
    woken: Arc<Woken>,
    waker: Waker,
}

struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

impl<'a> Pinion<'a> {
    /// No store yet.
    pub fn new(opening: Opening<'a>, memtable_bytes: usize) -> Self {
        let Opening { host, disk, .. } = opening;
        let (ticks, woken) = (host.ticks(), Arc::new(Woken(AtomicBool::new(false))));
        Self {
            host,
            disk,
            tasks: Tasks::new(ticks.clone()),
            ticks,
            memtable_bytes,
            open: None,
            last: Timestamp::ZERO,
            snapshots: Vec::new(),
            slice_due: 0,
            waker: woken.clone().into(),
            woken,
        }
    }

    fn tree(&self) -> &Tree {
        &self.open.as_ref().expect("a store is opened before it is used").1
    }

    /// Gives background work its share of the time, if there is any.
    fn pace(&mut self) -> Result<(), String> {
        if !self.tree().is_idle() && self.ticks.now() >= self.slice_due {
            self.work(false)?;
            self.slice_due = self.ticks.now() + SLICE_MICROS * self.ticks.per_micro();
        }
        Ok(())
    }

    /// Runs a slice of whatever is ready, and drives the disk. If nothing is ready, `wait` makes it last until an operation of the
    /// disk has ended.
    fn work(&mut self, wait: bool) -> Result<(), String> {
        let is_ready = self.tasks.is_any_ready();
        if is_ready {
            self.tasks.run(Class::Background, SLICE_MICROS);
        }
        // As on a core that waits awake, the disk gets its work, and the engine has a turn before that is waited for.
        let has_submissions = self.disk.submissions_waiting() > 0;
        let moved = self.host.drive_disk(wait && !is_ready && !has_submissions);
        let engine = self.open.as_ref().map(|(engine, _)| engine);
        if let Some(engine) = engine {
            engine.tick(Mono(self.ticks.now() / self.ticks.per_micro() * 1_000));
        }
        match engine.and_then(Engine::poisoned) {
            Some(poison) => Err(poison.to_string()),
            None if wait && !is_ready && moved == 0 => {
                let cause =
                    engine.and_then(Engine::paused).map_or_else(String::new, |cause| format!(": {cause}"));
                Err(format!("background work stands still{cause}"))
            }
            None => Ok(()),
        }
    }

    /// Waits for `future`, with background work meanwhile.
    fn wait<T>(&mut self, future: impl Future<Output = T>) -> Result<T, String> {
        let mut future = pin!(future);
        loop {
            self.woken.0.store(false, Ordering::Relaxed);
            if let Poll::Ready(value) = future.as_mut().poll(&mut Context::from_waker(&self.waker)) {
                return Ok(value);
            }
            self.work(!self.woken.0.load(Ordering::Relaxed))?;
            while !self.woken.0.load(Ordering::Relaxed) {
                self.work(true)?;
            }
        }
    }

    fn write(&mut self, key: &[u8], cell: Cell<'_>) -> Result<(), String> {
        self.pace()?;
        self.last.0 += 1;
        self.tree().put(key, Tree::hash(key), self.last, cell);
        if self.last.0.is_multiple_of(PUTS_PER_ADMISSION) {
            if self.tree().should_seal() {
                self.seal();
            }
            while !self.tree().room() {
                self.work(true)?;
            }
        }
        Ok(())
    }

    fn seal(&mut self) {
        let index = LogIndex(self.last.0);
        let tree = self.tree();
        if self.snapshots.is_empty() {
            tree.set_safe_point(self.last);
        }
        tree.seal(FlushPoint { index, ..FlushPoint::default() });
    }

    fn read(&mut self, key: &[u8], at: Timestamp) -> Result<Option<usize>, String> {
        self.pace()?;
        match self.tree().get(key, Tree::hash(key), at, |_, cell| bytes(cell)) {
            Get::Found(found) => Ok(found),
            Get::Absent => Ok(None),
            Get::OnDisk(probe) => {
                let tree = self.tree().clone();
                let found = self.wait(tree.read(probe))?.map_err(|e| e.to_string())?;
                Ok(found.and_then(|(_, cell)| bytes(cell.borrow())))
            }
        }
    }
}

fn bytes(cell: Cell<'_>) -> Option<usize> {
    (cell != Cell::Tombstone).then(|| cell.bytes().len())
}

impl Store for Pinion<'_> {
    fn open(&mut self, fresh: bool, cache_bytes: usize) -> Result<(), String> {
        self.snapshots.clear();
        self.open = None;
        let options = Options {
            dirty_bytes_seal: self.memtable_bytes / SEAL_PART,
            dirty_bytes_max: self.memtable_bytes,
            compression_last: Compression::Lz4,
            filter_bits: 10,
            ..Options::default()
        };
        let engine = Engine::new(self.disk.clone(), self.tasks.spawner(), Cache::new(cache_bytes), options);
        let opening = async {
            if fresh && engine.list_trees().await?.contains(&TREE) {
                engine.drop_tree(TREE).await?;
            }
            engine.open_tree(TREE).await
        };
        let opened: Result<_, OpenError> = self.wait(opening)?;
        let (tree, _) = opened.map_err(|e| e.to_string())?;
        engine.warm(self.memtable_bytes);
        self.open = Some((engine, tree));
        Ok(())
    }

    fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), String> {
        self.write(key, Cell::Inline(value))
    }

    fn delete(&mut self, key: &[u8]) -> Result<(), String> {
        self.write(key, Cell::Tombstone)
    }

    fn get(&mut self, key: &[u8]) -> Result<Option<usize>, String> {
        self.read(key, Timestamp::MAX)
    }

    fn get_many(&mut self, keys: &[[u8; KEY_BYTES]]) -> Result<Vec<Option<usize>>, String> {
        let (mut found, mut reads) = (Vec::new(), Vec::new());
        for key in keys {
            let tree = self.tree().clone();
            match tree.get(key, Tree::hash(key), Timestamp::MAX, |_, cell| bytes(cell)) {
                Get::Found(bytes) => found.push(bytes),
                Get::Absent => found.push(None),
                Get::OnDisk(probe) => reads.push(
                    self.tasks.spawner().spawn_join(Class::Client, async move { tree.read(probe).await }),
                ),
            }
        }
        for read in reads {
            found.push(
                self.wait(read)?.map_err(|e| e.to_string())?.and_then(|(_, cell)| bytes(cell.borrow())),
            );
        }
        Ok(found)
    }

    fn scan(&mut self, key: &[u8], rows: usize) -> Result<usize, String> {
        self.pace()?;
        let mut cursor = self.tree().cursor(KeyRange { from: key, to: None }, Timestamp::MAX);
        let read = async {
            for seen in 0..rows {
                if cursor.next().await?.is_none() {
                    return Ok(seen);
                }
            }
            Ok(rows)
        };
        self.wait(read)?.map_err(|e: pinion_lsm::ReadError| e.to_string())
    }

    fn snapshot(&mut self) {
        self.snapshots.push(self.last);
    }

    fn get_at(&mut self, snapshot: usize, key: &[u8]) -> Result<Option<usize>, String> {
        self.read(key, self.snapshots[snapshot])
    }

    fn settle(&mut self) -> Result<(), String> {
        if self.tree().active_bytes() > 0 {
            self.seal();
        }
        while !self.tree().is_idle() {
            self.work(true)?;
        }
        // Files that nobody needs any more are still being removed.
        while self.host.drive_disk(true) > 0 {}
        Ok(())
    }
}
