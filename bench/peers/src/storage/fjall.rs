//! The tree of fjall under work. Its journal cannot be switched off, so this is the crate below it (`lsm-tree`) with what
//! fjall has around that: one thread that flushes and then compacts, and writers that wait for it at the same bounds.

use std::fs::File;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

use lsm_tree::compaction::Leveled;
use lsm_tree::config::{BlockSizePolicy, CompressionPolicy, HashRatioPolicy};
use lsm_tree::{AbstractTree, AnyTree, Cache, CompressionType, Config, Guard, SeqNo, SequenceNumberCounter};

use super::work::{Load, Store};

/// Memtables that share the memory for them: the active one and those that wait.
const MEMTABLES: usize = 4;
/// Runs of level 0 at which writers wait.
const LEVEL0_RUNS_MAX: usize = 20;
/// How often a writer asks whether it may go on.
const ASKED_EVERY: Duration = Duration::from_micros(500);

/// The LSM tree of fjall, as an engine of the storage benchmark.
pub struct Fjall {
    dir: PathBuf,
    memtable_bytes: u64,
    open: Option<Open>,
}

struct Open {
    tree: AnyTree,
    next: SequenceNumberCounter,
    visible: SequenceNumberCounter,
    snapshots: Vec<SeqNo>,
    /// Versions below are needed by nobody.
    needless: Arc<AtomicU64>,
    worker: Worker,
}

/// The thread for what runs in the background: told to look, it flushes, compacts until the shape is good, and then answers who
/// wants to know. It ends when its sender is gone.
struct Worker {
    wake: Option<Sender<Option<Sender<()>>>>,
    thread: Option<JoinHandle<()>>,
}

impl Worker {
    fn start(tree: AnyTree, needless: Arc<AtomicU64>) -> Self {
        let (wake, woken) = channel::<Option<Sender<()>>>();
        let thread = std::thread::spawn(move || {
            for done in woken {
                let below = needless.load(Ordering::Relaxed);
                tree.flush(&tree.get_flush_lock(), below).expect("a flush succeeds");
                compact(&tree, below);
                // Who asked may have gone.
                let _ = done.map(|done| done.send(()));
            }
        });
        Self { wake: Some(wake), thread: Some(thread) }
    }

    fn wake(&self, done: Option<Sender<()>>) -> Result<(), String> {
        let wake = self.wake.as_ref().expect("it lives as long as the store");
        wake.send(done).map_err(|_| "the background thread has ended".to_owned())
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.wake = None;
        // Its panic was printed; nobody is left to be told.
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

/// Compacts until the shape is good.
fn compact(tree: &AnyTree, below: SeqNo) {
    loop {
        let before = tree.current_version().id();
        tree.compact(Arc::new(Leveled::default()), below).expect("a compaction succeeds");
        if tree.current_version().id() == before {
            return;
        }
    }
}

impl Fjall {
    pub fn new(load: &Load) -> Self {
        let memtable_bytes = (load.memtable_bytes / MEMTABLES) as u64;
        Self { dir: load.dir.join("fjall"), memtable_bytes, open: None }
    }

    fn store(&self) -> &Open {
        self.open.as_ref().expect("a store is opened before it is used")
    }

    /// After a write; `size` is that of the memtable.
    fn written(&self, seqno: SeqNo, size: u64) -> Result<(), String> {
        let Open { tree, visible, snapshots, needless, worker, .. } = self.store();
        visible.fetch_max(seqno + 1);
        if snapshots.is_empty() {
            needless.store(seqno, Ordering::Relaxed);
        }
        if size > self.memtable_bytes {
            tree.rotate_memtable();
            worker.wake(None)?;
            while tree.sealed_memtable_count() >= MEMTABLES || tree.l0_run_count() >= LEVEL0_RUNS_MAX {
                std::thread::sleep(ASKED_EVERY);
            }
        }
        Ok(())
    }
}

/// Takes the files below `dir` out of the kernel's cache: there is no direct I/O here.
fn forget(dir: &Path) -> std::io::Result<()> {
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            forget(&path)?;
        } else {
            let file = File::open(path)?;
            file.sync_all()?;
            // SAFETY: the descriptor is open, and the call touches no memory of ours.
            unsafe { libc::posix_fadvise(file.as_raw_fd(), 0, 0, libc::POSIX_FADV_DONTNEED) };
        }
    }
    Ok(())
}

impl Store for Fjall {
    fn open(&mut self, fresh: bool, cache_bytes: usize) -> Result<(), String> {
        self.open = None;
        if fresh && self.dir.exists() {
            std::fs::remove_dir_all(&self.dir).map_err(|e| e.to_string())?;
        }
        let (next, visible) = (SequenceNumberCounter::default(), SequenceNumberCounter::default());
        let config = Config::new(&self.dir, next.clone(), visible.clone())
            .use_cache(Arc::new(Cache::with_capacity_bytes(cache_bytes as u64)))
            .data_block_size_policy(BlockSizePolicy::all(4096))
            .data_block_hash_ratio_policy(HashRatioPolicy::all(1.33))
            .data_block_compression_policy(CompressionPolicy::all(CompressionType::Lz4));
        let tree = config.open().map_err(|e| e.to_string())?;
        let last = tree.get_highest_seqno().map_or(0, |seqno| seqno + 1);
        next.fetch_max(last);
        visible.fetch_max(last);
        let needless = Arc::new(AtomicU64::new(0));
        let worker = Worker::start(tree.clone(), needless.clone());
        self.open = Some(Open { tree, next, visible, snapshots: Vec::new(), needless, worker });
        Ok(())
    }

    fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), String> {
        let seqno = self.store().next.next();
        let (_, size) = self.store().tree.insert(key, value, seqno);
        self.written(seqno, size)
    }

    fn delete(&mut self, key: &[u8]) -> Result<(), String> {
        let seqno = self.store().next.next();
        let (_, size) = self.store().tree.remove(key, seqno);
        self.written(seqno, size)
    }

    fn get(&mut self, key: &[u8]) -> Result<Option<usize>, String> {
        let found = self.store().tree.get(key, SeqNo::MAX).map_err(|e| e.to_string())?;
        Ok(found.map(|value| value.len()))
    }

    fn scan(&mut self, key: &[u8], rows: usize) -> Result<usize, String> {
        let mut seen = 0;
        for row in self.store().tree.range(key.., SeqNo::MAX, None).take(rows) {
            std::hint::black_box(row.into_inner().map_err(|e| e.to_string())?);
            seen += 1;
        }
        Ok(seen)
    }

    fn snapshot(&mut self) {
        let open = self.open.as_mut().expect("a store is opened before it is used");
        open.snapshots.push(open.visible.get());
    }

    fn get_at(&mut self, snapshot: usize, key: &[u8]) -> Result<Option<usize>, String> {
        let Open { tree, snapshots, .. } = self.store();
        let found = tree.get(key, snapshots[snapshot]).map_err(|e| e.to_string())?;
        Ok(found.map(|value| value.len()))
    }

    fn forget_pages(&mut self) -> Result<(), String> {
        forget(&self.dir).map_err(|e| e.to_string())
    }

    fn settle(&mut self) -> Result<(), String> {
        let (done, settled) = channel();
        self.store().tree.rotate_memtable();
        self.store().worker.wake(Some(done))?;
        settled.recv().map_err(|_| "the background thread has ended".to_owned())
    }
}
