//! Appends to raft-engine: each group appends its next entry when the one before is synced.
//!
//! Like our log it is measured in files that it has used before. A new engine is far from that, even with `prefill_for_recycle`: its first
//! file is only allocated, so a sync writes the inode too, and the zeros of the others wait in the page cache for the first sync in each.
//! That option is off: in used files too it was up to a fifth slower with it.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Args;
use hdrhistogram::Histogram;
use raft::eraftpb::Entry;
use raft_engine::{Command, Config, Engine, LogBatch, MessageExt, ReadableSize};

use crate::kept::kept_entries;
use crate::{Outcome, machine};

/// A log of more than this gives its old files up, to be used again.
const PURGE_THRESHOLD: ReadableSize = ReadableSize::mb(256);
/// Bytes of entries that are appended beforehand: all files are made by then.
const AGEING_BYTES: u64 = 3 * PURGE_THRESHOLD.0;
/// The measured load runs for so long before it counts.
const WARM_UP: Duration = Duration::from_millis(500);

/// The load, as flags.
#[derive(Clone, Debug, Args)]
pub struct Options {
    /// An empty directory
    #[arg(long)]
    dir: PathBuf,
    /// Groups that append
    #[arg(long, default_value_t = 1)]
    groups: u64,
    /// Bytes of an entry
    #[arg(long, default_value_t = 256)]
    entry_bytes: usize,
    /// Threads that append, each for its share of the groups
    #[arg(long, default_value_t = 1)]
    threads: u64,
    /// Seconds of measurement
    #[arg(long, default_value_t = 3.0)]
    seconds: f64,
    /// CPU to pin all threads to
    #[arg(long, default_value_t = 0)]
    cpu: usize,
}

struct Entries;

impl MessageExt for Entries {
    type Entry = Entry;

    fn index(entry: &Entry) -> u64 {
        entry.index
    }
}

/// Appends until the time is over.
pub fn run(options: &Options) -> Outcome<()> {
    affinity::set_thread_affinity([options.cpu]).map_err(|e| e.to_string())?;
    let engine = Engine::open(Config {
        dir: options.dir.to_string_lossy().into_owned(),
        // As in Pinion: segments of 64 MiB that are used again; no compression of entries.
        target_file_size: ReadableSize::mb(64),
        enable_log_recycle: true,
        batch_compression_threshold: ReadableSize(0),
        purge_threshold: PURGE_THRESHOLD,
        ..Config::default()
    })?;
    let mut appenders: Vec<_> = (0..options.threads.min(options.groups))
        .map(|thread| Appender::new(&engine, options, thread))
        .collect();
    for _ in 0..AGEING_BYTES / (options.groups * options.entry_bytes as u64).max(1) {
        appenders.iter_mut().try_for_each(|appender| appender.append(false).map(drop))?;
    }
    // `Engine::sync` writes an empty batch, which does nothing.
    appenders.iter_mut().try_for_each(|appender| appender.append(true).map(drop))?;
    machine::let_disks_settle();
    append_together(&mut appenders, WARM_UP)?;
    let begun = Instant::now();
    let (entries, latency) = append_together(&mut appenders, Duration::from_secs_f64(options.seconds))?;
    let rate = entries as f64 / begun.elapsed().as_secs_f64();
    let [p50, p99, p999] =
        [0.5, 0.99, 0.999].map(|quantile| latency.value_at_quantile(quantile) as f64 / 1e3);
    println!("ops={entries} rate={rate:.0} p50_us={p50:.1} p99_us={p99:.1} p999_us={p999:.1}");
    Ok(())
}

/// Each appends on a thread of its own. Answers how many entries were synced, and the nanoseconds of each write.
fn append_together(appenders: &mut [Appender<'_>], time: Duration) -> Outcome<(u64, Histogram<u64>)> {
    let end = Instant::now() + time;
    let (mut entries, mut latency) = (0, Histogram::<u64>::new_with_bounds(1, 60_000_000_000, 3)?);
    std::thread::scope(|scope| {
        let mut threads = Vec::new();
        for appender in appenders {
            let mut seen = latency.clone();
            threads.push(scope.spawn(move || {
                while Instant::now() < end {
                    seen.saturating_record(appender.append(true)?.as_nanos() as u64);
                }
                raft_engine::Result::Ok((seen.len() * appender.groups.len() as u64, seen))
            }));
        }
        for thread in threads {
            let (count, seen) = thread.join().map_err(|_| "an appending thread panicked")??;
            entries += count;
            latency.add(seen)?;
        }
        Ok((entries, latency))
    })
}

/// One thread's share of the groups.
struct Appender<'a> {
    engine: &'a Engine,
    groups: Vec<u64>,
    kept_entries: u64,
    entry: Entry,
    batch: LogBatch,
}

impl<'a> Appender<'a> {
    fn new(engine: &'a Engine, options: &Options, thread: u64) -> Self {
        Self {
            engine,
            groups: (1..=options.groups).filter(|group| (group - 1) % options.threads == thread).collect(),
            kept_entries: kept_entries(options.groups, options.entry_bytes),
            entry: Entry { data: vec![b'x'; options.entry_bytes].into(), term: 1, ..Entry::default() },
            batch: LogBatch::default(),
        }
    }

    /// The next entry of each group, in one write. Answers how long that took.
    fn append(&mut self, sync: bool) -> raft_engine::Result<Duration> {
        self.entry.index += 1;
        let truncates = self.entry.index.is_multiple_of(self.kept_entries);
        for &group in &self.groups {
            self.batch.add_entries::<Entries>(group, std::slice::from_ref(&self.entry))?;
            if truncates {
                self.batch.add_command(group, Command::Compact { index: self.entry.index });
            }
        }
        let begun = Instant::now();
        self.engine.write(&mut self.batch, sync)?;
        let took = begun.elapsed();
        if truncates {
            self.engine.purge_expired_files()?;
        }
        Ok(took)
    }
}
