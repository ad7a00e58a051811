//! The work of the storage benches: the same for every engine, with one text for both workspaces.
//!
//! A store holds rows with keys of 16 bytes and values of which half can be compressed away. Time ends for who writes when
//! nothing is left to be flushed or compacted: an engine that only postpones its work gains nothing.
#![expect(clippy::disallowed_methods, reason = "measuring needs a clock")]

use std::fmt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use hdrhistogram::Histogram;

use crate::machine::cpu_nanos;

/// Bytes of a key.
pub const KEY_BYTES: usize = 16;
/// Rows that are read behind a seek.
const SEEK_ROWS: usize = 50;
/// Versions of a key, where there are many.
const VERSIONS: u64 = 10;
/// Reads of a skewed series, at most: in a store that is much larger than the cache many wait for the disk.
const HOT_READS_MAX: u64 = 2_000_000;
/// Bytes of a large value.
const LARGE_BYTES: usize = 16 << 10;
/// For cold reads, the cache has this part of the bytes of all rows.
const COLD_CACHE_PART: u64 = 16;
/// Cold reads of a run, of a million rows or more: they outlast many stalls of a virtual machine.
const COLD_READS: u64 = 50_000;
/// Keys that are asked for together.
const MANY_KEYS: usize = 16;

/// The work, as flags.
#[derive(Clone, Debug, Args)]
pub struct Load {
    /// A directory on the disk to measure. The store of an earlier run in it is deleted
    #[arg(long)]
    pub dir: PathBuf,
    /// Number of rows. Give several numbers for a series
    #[arg(long, value_delimiter = ',', default_value = "1000000")]
    pub rows: Vec<u64>,
    /// Value size in bytes
    #[arg(long, default_value_t = 100)]
    pub value_bytes: usize,
    /// Total memtable size in bytes
    #[arg(long, default_value_t = 32 << 20)]
    pub memtable_bytes: usize,
    /// Block cache size in bytes
    #[arg(long, default_value_t = 512 << 20)]
    pub cache_bytes: usize,
    /// For engines without direct I/O, drop the page cache after this many cold reads
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..))]
    pub cold_round: u64,
    /// Workloads to run, in order. The default is all
    #[arg(long = "workload", value_enum, value_delimiter = ',')]
    pub workloads: Vec<Workload>,
    /// CPU to run on, background work included
    #[arg(long, default_value_t = 0)]
    pub cpu: usize,
}

/// What is done and measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Workload {
    /// Put all rows into an empty store in key order
    FillSequential,
    /// Put all rows into an empty store in random order
    FillRandom,
    /// Read random rows from a warm cache
    ReadCached,
    /// Read rows, sending 90 % of the reads to 10 % of the keys
    ReadHot,
    /// Seek to a random row and read the next 50, from a warm cache
    SeekNext,
    /// Alternate random reads and puts, and report the latency of the reads
    ReadWhileWriting,
    /// Overwrite random rows, once per row on average
    Overwrite,
    /// Overwrite five times, to measure amplification
    OverwriteFive,
    /// Read random rows from disk, with a cache that holds 1/16 of them
    ReadCold,
    /// Like read-cold, with 16 keys at a time, as in a pipeline or MGET
    ReadColdMany,
    /// Read random rows at random snapshots, each of which sees a different version
    ReadVersions,
    /// Delete 90 % of the rows in random order
    Delete,
    /// Like seek-next, while 90 % of the rows are being deleted
    SeekDeleted,
    /// Put 16 KiB values in random order, twice
    FillLarge,
    /// Read random 16 KiB values
    ReadLarge,
}

impl Workload {
    /// As on the command line.
    pub fn name(self) -> String {
        self.to_possible_value().map_or_else(String::new, |value| value.get_name().to_owned())
    }
}

/// An engine under work. Keys are put in whatever order, by one thread.
pub trait Store {
    /// Closes the store and opens it again, or a new one if it is to be `fresh`, with so many bytes for its cache.
    fn open(&mut self, fresh: bool, cache_bytes: usize) -> Result<(), String>;
    /// Puts a row.
    fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), String>;
    /// Deletes a row.
    fn delete(&mut self, key: &[u8]) -> Result<(), String>;
    /// Reads a row: the bytes of its value.
    fn get(&mut self, key: &[u8]) -> Result<Option<usize>, String>;
    /// Reads several rows, by one call if the engine has one; the answers come in any order.
    fn get_many(&mut self, keys: &[[u8; KEY_BYTES]]) -> Result<Vec<Option<usize>>, String> {
        keys.iter().map(|key| self.get(key)).collect()
    }
    /// Reads up to `rows` rows from `key` on; answers how many.
    fn scan(&mut self, key: &[u8], rows: usize) -> Result<usize, String>;
    /// Keeps the rows as they are now, until the store is closed.
    fn snapshot(&mut self);
    /// Reads a row as the snapshot with this number, from 0, has it.
    fn get_at(&mut self, snapshot: usize, key: &[u8]) -> Result<Option<usize>, String>;
    /// Flushes everything, and waits until no compaction is due.
    fn settle(&mut self) -> Result<(), String>;
    /// Takes the files out of the kernel's cache, if the engine has no direct I/O. That is not timed.
    fn forget_pages(&mut self) -> Result<(), String> {
        Ok(())
    }
}

/// What a workload came to.
pub struct Outcome {
    pub workload: Workload,
    /// Rows of the store.
    pub rows: u64,
    pub operations: u64,
    pub nanos: u64,
    /// CPU of the whole process.
    cpu_nanos: u64,
    /// Bytes that the process gave the disk, and those that it took from there.
    written_bytes: u64,
    fetched_bytes: u64,
    disk_bytes: u64,
    /// Bytes that were put, and those of all rows.
    put_bytes: u64,
    row_bytes: u64,
    latency: Histogram<u64>,
}

impl Outcome {
    /// Operations per second.
    pub fn rate(&self) -> f64 {
        self.operations as f64 * 1e9 / self.nanos.max(1) as f64
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = self.workload.name();
        let cpu_micros = self.cpu_nanos as f64 / 1e3 / self.operations.max(1) as f64;
        let (rows, ops, seconds) = (self.rows, self.operations, self.nanos as f64 / 1e9);
        write!(
            f,
            "{name:18} rows={rows} ops={ops} seconds={seconds:.3} rate={:.0} cpu_us={cpu_micros:.3}",
            self.rate()
        )?;
        if self.put_bytes == 0 {
            write!(f, " fetched_bytes={:.0}", self.fetched_bytes as f64 / self.operations.max(1) as f64)?;
        } else {
            let write_amp = self.written_bytes as f64 / self.put_bytes as f64;
            let space_amp = self.disk_bytes as f64 / self.row_bytes as f64;
            write!(f, " write_amp={write_amp:.2} space_amp={space_amp:.2}")?;
        }
        if !self.latency.is_empty() {
            let micros = |quantile| self.latency.value_at_quantile(quantile) as f64 / 1e3;
            let (p50, p99, p999) = (micros(0.5), micros(0.99), micros(0.999));
            write!(f, " p50_us={p50:.1} p99_us={p99:.1} p999_us={p999:.1} max_us={:.1}", micros(1.0))?;
        }
        Ok(())
    }
}

/// Does all that `load` asks for, and hands over each outcome.
///
/// # Errors
/// When the engine fails, or a row is not what was put.
pub fn run(store: &mut impl Store, load: &Load, each: &mut dyn FnMut(Outcome)) -> Result<(), String> {
    let all = Workload::value_variants();
    let workloads = if load.workloads.is_empty() { all } else { &load.workloads[..] };
    for &rows in &load.rows {
        let mut work = Work::new(store, load, rows.max(VERSIONS) / VERSIONS * VERSIONS);
        for &workload in workloads {
            each(work.measure(workload)?);
        }
    }
    Ok(())
}

/// What the store holds.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Holds {
    Rows,
    LargeRows,
    Other,
}

/// A store and the work on it.
struct Work<'a, S> {
    store: &'a mut S,
    load: &'a Load,
    rows: u64,
    holds: Holds,
    rng: fastrand::Rng,
    /// Values are parts of it.
    text: Vec<u8>,
    put_bytes: u64,
    /// Time within a workload that is not the engine's.
    untimed: Duration,
    latency: Histogram<u64>,
}

impl<'a, S: Store> Work<'a, S> {
    fn new(store: &'a mut S, load: &'a Load, rows: u64) -> Self {
        /// Random bytes that come twice.
        const TWICE: usize = 50;
        let mut rng = fastrand::Rng::with_seed(rows);
        let mut text = Vec::new();
        while text.len() < (1 << 20) + load.value_bytes.max(LARGE_BYTES) {
            let part: [u8; TWICE] = std::array::from_fn(|_| rng.u8(..));
            text.extend([part, part].concat());
        }
        let latency = Histogram::new_with_bounds(1, 60_000_000_000, 3).expect("the bounds are sound");
        Self {
            store,
            load,
            rows,
            holds: Holds::Other,
            rng,
            text,
            put_bytes: 0,
            untimed: Duration::ZERO,
            latency,
        }
    }

    fn measure(&mut self, workload: Workload) -> Result<Outcome, String> {
        self.prepare(workload)?;
        (self.put_bytes, self.untimed) = (0, Duration::ZERO);
        self.latency.reset();
        let process = std::process::id();
        let cpu = || cpu_nanos(process).unwrap_or(0);
        let (written_before, fetched_before) =
            (process_bytes("write_bytes:")?, process_bytes("read_bytes:")?);
        let (cpu_before, begun) = (cpu(), Instant::now());
        let operations = self.work(workload)?;
        let nanos = begun.elapsed().saturating_sub(self.untimed).as_nanos() as u64;
        let mut outcome = Outcome {
            workload,
            rows: self.rows,
            operations,
            nanos,
            cpu_nanos: cpu().saturating_sub(cpu_before),
            written_bytes: process_bytes("write_bytes:")?.saturating_sub(written_before),
            fetched_bytes: process_bytes("read_bytes:")?.saturating_sub(fetched_before),
            disk_bytes: disk_bytes(&self.load.dir)?,
            put_bytes: self.put_bytes,
            row_bytes: self.row_bytes(),
            latency: self.latency.clone(),
        };
        if matches!(workload, Workload::ReadCold | Workload::ReadColdMany) {
            self.store.open(false, self.load.cache_bytes)?;
        }
        if matches!(workload, Workload::OverwriteFive) {
            // fjall keeps the inputs of its last compactions until more is written, or it is opened again.
            self.store.open(false, self.load.cache_bytes)?;
            outcome.disk_bytes = disk_bytes(&self.load.dir)?;
        }
        // What this workload left to be done is not the next one's.
        self.store.settle()?;
        Ok(outcome)
    }

    /// Brings the store to where the workload begins.
    fn prepare(&mut self, workload: Workload) -> Result<(), String> {
        match workload {
            Workload::FillSequential | Workload::FillRandom | Workload::FillLarge => self.empty(),
            Workload::ReadLarge if self.holds == Holds::LargeRows => Ok(()),
            Workload::ReadLarge => {
                self.empty()?;
                self.work(Workload::FillLarge).map(drop)
            }
            Workload::ReadVersions => {
                self.empty()?;
                for _ in 0..VERSIONS {
                    self.fill(self.rows / VERSIONS, self.load.value_bytes)?;
                    self.store.snapshot();
                }
                self.store.settle()?;
                self.warm_by_scan()
            }
            _ => {
                if self.holds != Holds::Rows {
                    self.empty()?;
                    self.work(Workload::FillRandom)?;
                }
                match workload {
                    Workload::ReadCached | Workload::ReadHot | Workload::SeekNext => {
                        (0..self.rows).try_for_each(|number| self.read(number))
                    }
                    Workload::ReadCold | Workload::ReadColdMany => {
                        self.store.open(false, (self.row_bytes() / COLD_CACHE_PART) as usize)?;
                        // The cache fills, and gets indexes and filters, also where each megabyte has its own.
                        self.read_cold(COLD_READS / 10, 1).map(drop)
                    }
                    Workload::SeekDeleted => self.delete().and_then(|_| self.warm_by_scan()),
                    _ => Ok(()),
                }
            }
        }
    }

    /// Not every engine has in its cache what it has just written.
    fn warm_by_scan(&mut self) -> Result<(), String> {
        self.store.scan(&[0; KEY_BYTES], self.rows as usize).map(drop)
    }

    /// What is measured; answers the operations.
    fn work(&mut self, workload: Workload) -> Result<u64, String> {
        let (rows, value_bytes) = (self.rows, self.load.value_bytes);
        match workload {
            Workload::FillSequential => {
                (0..rows).try_for_each(|number| self.put(number, value_bytes))?;
                self.holds = Holds::Rows;
            }
            Workload::FillRandom => {
                self.fill(rows, value_bytes)?;
                self.holds = Holds::Rows;
            }
            Workload::ReadCached => return self.repeat(rows, |work, number| work.read(number)),
            Workload::ReadHot => {
                return self.repeat(rows.min(HOT_READS_MAX), |work, number| {
                    let is_hot = !number.is_multiple_of(10);
                    work.read(if is_hot { number / 10 } else { number })
                });
            }
            Workload::ReadCold => return self.read_cold(COLD_READS, 1),
            Workload::ReadColdMany => return self.read_cold(COLD_READS, MANY_KEYS as u64),
            Workload::SeekNext | Workload::SeekDeleted => {
                return self.repeat((rows / 20).max(1), |work, number| {
                    work.store.scan(&key(number), SEEK_ROWS + 1).map(drop)
                });
            }
            Workload::ReadWhileWriting => {
                return self.repeat(rows, |work, number| {
                    let begun = Instant::now();
                    work.read(number)?;
                    work.latency.saturating_record(begun.elapsed().as_nanos() as u64);
                    let other = work.rng.u64(..work.rows);
                    work.put(other, value_bytes)
                });
            }
            Workload::Overwrite | Workload::OverwriteFive => {
                let times = if workload == Workload::Overwrite { 1 } else { 5 };
                let count = self.repeat(rows * times, |work, number| work.put(number, value_bytes))?;
                self.store.settle()?;
                return Ok(count);
            }
            Workload::ReadVersions => {
                return self.repeat(rows, |work, number| {
                    let snapshot = work.rng.usize(..VERSIONS as usize);
                    let found = work.store.get_at(snapshot, &key(number / VERSIONS))?;
                    work.check(number, found, value_bytes)
                });
            }
            Workload::Delete => {
                let count = self.delete()?;
                self.store.settle()?;
                return Ok(count);
            }
            Workload::FillLarge => {
                let large = self.large_rows();
                self.fill(large, LARGE_BYTES)?;
                self.fill(large, LARGE_BYTES)?;
                self.store.settle()?;
                self.holds = Holds::LargeRows;
                return Ok(2 * large);
            }
            Workload::ReadLarge => {
                let large = self.large_rows();
                return self.repeat(10 * large, |work, number| {
                    let found = work.store.get(&key(number % large))?;
                    work.check(number, found, LARGE_BYTES)
                });
            }
        }
        self.store.settle()?;
        Ok(rows)
    }

    fn empty(&mut self) -> Result<(), String> {
        self.holds = Holds::Other;
        self.store.open(true, self.load.cache_bytes)
    }

    /// Does something `count` times with random rows; answers `count`.
    fn repeat(
        &mut self,
        count: u64,
        mut each: impl FnMut(&mut Self, u64) -> Result<(), String>,
    ) -> Result<u64, String> {
        for _ in 0..count {
            let number = self.rng.u64(..self.rows);
            each(self, number)?;
        }
        Ok(count)
    }

    /// Puts the first `rows` rows in random order.
    fn fill(&mut self, rows: u64, value_bytes: usize) -> Result<(), String> {
        (0..rows).try_for_each(|place| self.put(shuffled(place, rows), value_bytes))
    }

    /// Deletes nine of ten rows.
    fn delete(&mut self) -> Result<u64, String> {
        self.holds = Holds::Other;
        let count = self.rows / 10 * 9;
        (0..count).try_for_each(|place| self.store.delete(&key(shuffled(place, self.rows))))?;
        Ok(count)
    }

    fn put(&mut self, number: u64, value_bytes: usize) -> Result<(), String> {
        let from = self.rng.usize(..self.text.len() - value_bytes);
        self.put_bytes += (KEY_BYTES + value_bytes) as u64;
        self.store.put(&key(number), &self.text[from..from + value_bytes])
    }

    fn read(&mut self, number: u64) -> Result<(), String> {
        let found = self.store.get(&key(number))?;
        self.check(number, found, self.load.value_bytes)
    }

    /// Reads a row together with random others.
    fn read_many(&mut self, first: u64) -> Result<(), String> {
        let mut keys = [key(first); MANY_KEYS];
        keys[1..].fill_with(|| key(self.rng.u64(..self.rows)));
        match self.store.get_many(&keys)? {
            found if found == [Some(self.load.value_bytes); MANY_KEYS] => Ok(()),
            found => Err(format!("row {first} and those read with it have values of {found:?} bytes")),
        }
    }

    fn check(&self, number: u64, found: Option<usize>, value_bytes: usize) -> Result<(), String> {
        if found == Some(value_bytes) {
            return Ok(());
        }
        Err(format!("row {number} has a value of {found:?} bytes, not {value_bytes}"))
    }

    fn row_bytes(&self) -> u64 {
        self.rows * (KEY_BYTES + self.load.value_bytes) as u64
    }

    /// A round has so few reads that the kernel's cache, which some engines cannot do without, has hardly any of them.
    fn read_cold(&mut self, all: u64, keys: u64) -> Result<u64, String> {
        let (reads, rounds) = (
            self.load.cold_round.div_ceil(keys),
            all.min(self.rows.div_ceil(20)).div_ceil(self.load.cold_round),
        );
        for _ in 0..rounds {
            let begun = Instant::now();
            self.store.forget_pages()?;
            self.untimed += begun.elapsed();
            self.repeat(reads, if keys == 1 { Self::read } else { Self::read_many })?;
        }
        Ok(rounds * reads * keys)
    }

    fn large_rows(&self) -> u64 {
        (self.row_bytes() / LARGE_BYTES as u64).max(1)
    }
}

fn key(number: u64) -> [u8; KEY_BYTES] {
    let mut key = [b'0'; KEY_BYTES];
    key[..8].copy_from_slice(&number.to_be_bytes());
    key
}

/// The number at `place` of a shuffled row of all numbers below `count`.
fn shuffled(place: u64, count: u64) -> u64 {
    let bits = u64::BITS - (count - 1).leading_zeros();
    let mask = (1 << bits) - 1;
    let mut number = place;
    // Each step maps the numbers of so many bits to each other; those that are too large go on.
    loop {
        for _ in 0..3 {
            number = number.wrapping_mul(0x9e37_79b9_7f4a_7c15).wrapping_add(0x5851_f42d) & mask;
            number ^= number >> (bits / 2).max(1);
        }
        if number < count {
            return number;
        }
    }
}

/// What this process has given the disk or taken from it, as the kernel counts it under `name`.
fn process_bytes(name: &str) -> Result<u64, String> {
    let text = std::fs::read_to_string("/proc/self/io").map_err(|e| format!("/proc/self/io: {e}"))?;
    let bytes = text.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok());
    bytes.ok_or_else(|| format!("/proc/self/io has no {name}"))
}

/// Bytes of all files below `dir`.
fn disk_bytes(dir: &Path) -> Result<u64, String> {
    let failed = |e: std::io::Error| format!("{}: {e}", dir.display());
    let mut bytes = 0;
    for entry in std::fs::read_dir(dir).map_err(failed)? {
        let entry = entry.map_err(failed)?;
        // Files may go while they are counted.
        let Ok(meta) = entry.metadata() else { continue };
        bytes += if meta.is_dir() { disk_bytes(&entry.path())? } else { meta.len() };
    }
    Ok(bytes)
}
