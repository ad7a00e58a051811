//! The segment files beside those that hold something.
//!
//! | a file is | its name | |
//! |---|---|---|
//! | ready | `segment-` | open, and written to as soon as a segment begins |
//! | resting | `free-` | nothing in it is needed and no start reads it; a rename makes it ready |
//!
//! A log grows, is truncated and grows again: it keeps as many files as it used at one time not long ago, and gives the others
//! back one by one. A file system may tell its device of freed space (a mount with `discard`), and every other write waits
//! meanwhile, 10 ms for 64 MiB: hence the time between them.
//!
//! Until files come back, each byte of the log costs one of zeros. So a log that grows stocks up while it is quiet: the next burst of
//! writes has the disk to itself.

use std::collections::VecDeque;

use pinion_io::disk::{Access, BLOCK_BYTES, Disk, DiskError};
use pinion_io::{Mono, planted};

use super::background::{Background, Outcome, build_segment};
use super::options::Options;
use super::wal::{SegmentFile, Wal};

/// Files that may be ready beyond those that are wanted: a quiet log builds so many, and more come to rest.
const READY_SLACK: usize = 2;
/// However fast the log is written, so many times [`Options::pool_segments`] are wanted at most.
const READY_TIMES_MAX: usize = 4;
/// Those beyond the usual ones are wanted while the disk has room for so many segments: flushes need it more.
const AMPLE_SEGMENTS: u64 = 32;

/// A file that nobody needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Resting {
    pub number: u32,
    /// As many as a segment has, unless segments had another size once.
    pub blocks: u64,
}

impl Resting {
    fn path(self, dir: &str) -> String {
        format!("{dir}/free-{:08}", self.number)
    }
}

#[derive(Default)]
pub(super) struct Pool {
    pub resting: Vec<Resting>,
    /// Free bytes of the file system when that was last asked.
    free_bytes: u64,
    /// The most segments in use at one time: of late, and in the time before.
    most: [usize; 2],
    /// Segments that were begun.
    started: u64,
    /// When the latest were, less one for each file that came back: the rate at which the log grows.
    starts: VecDeque<Mono>,
    /// So many had been begun when a file was last given back.
    shrunk_at: u64,
    /// When `most` moves on.
    look_at: Mono,
    /// When the next file may be given back.
    give_back_at: Mono,
}

impl Pool {
    /// What a start finds. `files` of all kinds are kept for a while.
    pub fn found(resting: Vec<Resting>, files: usize) -> Self {
        Self { resting, free_bytes: u64::MAX, most: [files, 0], ..Self::default() }
    }

    /// The number in the name of a file that rests.
    pub fn number(name: &str) -> Option<u32> {
        name.strip_prefix("free-")?.parse().ok()
    }

    /// Takes a file that is as long as a segment.
    pub fn take_whole(&mut self, options: &Options) -> Option<Resting> {
        let at = self.resting.iter().position(|file| file.blocks == options.segment_blocks())?;
        Some(self.resting.swap_remove(at))
    }

    /// Files have come here; so much of the disk is free.
    pub fn rests(&mut self, files: Vec<Resting>, free_bytes: u64) {
        self.resting.extend(files);
        self.free_bytes = free_bytes;
    }

    fn note(&mut self, in_use: usize, now: Mono, options: &Options) {
        self.most[0] = self.most[0].max(in_use);
        if now >= self.look_at {
            self.most = [in_use, self.most[0]];
            self.look_at = now.plus_millis(options.keep_millis);
            if self.resting.is_empty() {
                // Who wants more files asks again.
                self.free_bytes = u64::MAX;
            }
        }
    }

    /// So many segments were begun since the log was opened.
    fn note_started(&mut self, started: u64, now: Mono, options: &Options) {
        self.starts.extend((std::mem::replace(&mut self.started, started)..started).map(|_| now));
        while self.starts.pop_front_if(|at| at.plus_millis(options.pool_millis) <= now).is_some() {}
    }

    /// The file of a segment is ready again. Were that not counted, each swing in the rate of a log that does not grow would have files
    /// built and given back.
    pub fn note_recycled(&mut self) {
        self.starts.pop_back();
    }

    const fn is_ample(&self, options: &Options) -> bool {
        self.free_bytes >= AMPLE_SEGMENTS * options.segment_bytes
    }

    /// How many files are to be ready, by the rate at which they are used up.
    fn wanted(&self, options: &Options) -> usize {
        let times = if self.is_ample(options) { READY_TIMES_MAX } else { 1 };
        self.starts.len().clamp(options.pool_segments, times * options.pool_segments)
    }

    /// The place of a file that is to go: one that has not the size of a segment, or any if there are more than were used of
    /// late, or if they take more of the disk than they leave.
    fn leaving(&self, active: usize, options: &Options) -> Option<usize> {
        let unfit = self.resting.iter().position(|file| file.blocks != options.segment_blocks());
        let kept = self.most[0].max(self.most[1]) + self.wanted(options);
        let resting_bytes = self.resting.len() as u64 * options.segment_bytes;
        let surplus = active + self.resting.len() > kept || resting_bytes > self.free_bytes;
        unfit.or_else(|| self.resting.len().checked_sub(1).filter(|_| surplus))
    }
}

/// Which files the log has ready, and which it lets go.
impl Wal {
    /// Starts what brings the files nearer to what is wanted, if anything does.
    pub(super) fn start_pool_job(&mut self) -> bool {
        let wanted = self.wanted_files();
        let (disk, dir) = (self.disk.clone(), self.dir.clone());
        let has_surplus = self.has_surplus();
        let stocks_up = self.stock_up_at().is_some_and(|at| at <= self.now);
        let usual = self.options.pool_segments + self.unbound_segments();
        let background = &mut self.background;
        let ready = background.ready.len();
        if ready >= wanted {
            // Files that were used before are as good as new ones.
            background.retry = None;
        }
        let refused = background.retry.is_some_and(|retry| self.now < retry);
        if ready < wanted
            && let Some(file) = background.pool.take_whole(&self.options)
        {
            background.start(async move { wake(&disk, &dir, file).await.map(Outcome::Woken) });
        } else if ready < wanted && !refused || stocks_up {
            let number = background.next_number;
            background.next_number += 1;
            let (bytes, pace) = (self.options.segment_bytes, background.pace.clone());
            background.start(async move {
                let free_bytes =
                    if ready < usual { u64::MAX } else { disk.within(&dir).free_space().await? };
                if free_bytes < AMPLE_SEGMENTS * bytes {
                    return Ok(Outcome::Rests { files: Vec::new(), free_bytes });
                }
                match build_segment(disk, dir, number, bytes, pace).await {
                    // A quota is not seen in the free space. Nobody waits for this file.
                    Err(error) if error.is_full() && ready >= usual => {
                        Ok(Outcome::Rests { files: Vec::new(), free_bytes: 0 })
                    }
                    built => built.map(Outcome::Built),
                }
            });
        } else if has_surplus || !background.unfit.is_empty() {
            let mut files = std::mem::take(&mut background.unfit);
            files.extend(background.ready.drain(..ready.saturating_sub(wanted)));
            background.start(async move { put_to_rest(&disk, &dir, files).await });
        } else {
            return self.start_giving_back();
        }
        true
    }

    /// When a file is to be built that is not wanted yet: for a log that has filled a segment since it last shrank, may grow on,
    /// and has no file that rests.
    fn stock_up_at(&self) -> Option<Mono> {
        let Background { pool, ready, .. } = &self.background;
        let is_short = (self.wanted_files()..self.options.pool_segments + READY_SLACK).contains(&ready.len());
        let grows = pool.started > pool.shrunk_at.max(1)
            && pool.resting.is_empty()
            && (self.active_files() as u64) < self.options.retained_bytes_max / self.options.segment_bytes;
        (is_short && grows && pool.is_ample(&self.options)).then_some(self.batching.quiet_at)
    }

    fn start_giving_back(&mut self) -> bool {
        let active = self.active_files();
        let pool = &mut self.background.pool;
        let Some(at) = pool.leaving(active, &self.options).filter(|_| self.now >= pool.give_back_at) else {
            return false;
        };
        let file = pool.resting.swap_remove(at);
        pool.shrunk_at = pool.started;
        pool.give_back_at = self.now.plus_millis(self.options.give_back_millis);
        let (disk, dir) = (self.disk.clone(), self.dir.clone());
        self.background.start(async move { give_back(&disk, &dir, file).await });
        true
    }

    /// Notes how many segments are in use, and how fast they are begun.
    pub(super) fn note_use(&mut self) {
        let in_use = self.segments.len() + self.retiring.len();
        self.background.pool.note(in_use, self.now, &self.options);
        self.background.pool.note_started(self.metrics.segments_started, self.now, &self.options);
    }

    /// When the files must be looked at again.
    pub(super) fn pool_deadline(&self) -> Option<Mono> {
        let pool = &self.background.pool;
        if self.background.has_job() {
            return None;
        }
        if pool.resting.is_empty() {
            return self.stock_up_at();
        }
        let leaves = pool.leaving(self.active_files(), &self.options).is_some();
        Some(if leaves { pool.give_back_at } else { pool.look_at })
    }

    /// Whether so many files are ready that some are to rest, which waits for the end of a segment that is being built.
    pub(super) fn has_surplus(&self) -> bool {
        self.background.ready.len() > self.wanted_files() + READY_SLACK
    }

    /// How many are to be ready.
    fn wanted_files(&self) -> usize {
        self.background.pool.wanted(&self.options) + self.unbound_segments()
    }

    /// Segments that were begun and have no file yet.
    pub(super) fn unbound_segments(&self) -> usize {
        self.segments.iter().filter(|segment| segment.file.is_none()).count()
    }

    /// Segment files that do not rest.
    fn active_files(&self) -> usize {
        self.segments.len() + self.retiring.len() + self.background.ready.len()
    }
}

/// Makes a file that rests ready again. Its name must be durable before anything is written to it: no start looks into one
/// that rests.
pub(super) async fn wake(disk: &Disk, dir: &str, resting: Resting) -> Result<SegmentFile, DiskError> {
    let path = SegmentFile::path(dir, resting.number);
    disk.rename(&resting.path(dir), &path).await?;
    if !planted::is("woken-without-a-name") {
        disk.sync_dir(dir).await?;
    }
    let (file, _) = disk.open(&path, Access::ReadWrite).await?;
    Ok(SegmentFile { file, number: resting.number, blocks: resting.blocks })
}

async fn put_to_rest(disk: &Disk, dir: &str, files: Vec<SegmentFile>) -> Result<Outcome, DiskError> {
    let mut resting = Vec::with_capacity(files.len());
    for SegmentFile { file, number, blocks } in files {
        disk.close(file).await?;
        let file = Resting { number, blocks };
        disk.rename(&SegmentFile::path(dir, number), &file.path(dir)).await?;
        resting.push(file);
    }
    disk.sync_dir(dir).await?;
    Ok(Outcome::Rests { files: resting, free_bytes: disk.within(dir).free_space().await? })
}

async fn give_back(disk: &Disk, dir: &str, resting: Resting) -> Result<Outcome, DiskError> {
    disk.remove(&resting.path(dir)).await?;
    disk.sync_dir(dir).await?;
    Ok(Outcome::Rests { files: Vec::new(), free_bytes: disk.within(dir).free_space().await? })
}

/// The files that rest in the directory of a log, with their sizes.
pub(super) async fn find_resting(
    disk: &Disk,
    dir: &str,
    names: &[String],
) -> Result<Vec<Resting>, DiskError> {
    let mut resting = Vec::new();
    for number in names.iter().filter_map(|name| Pool::number(name)) {
        let file = Resting { number, blocks: 0 };
        let (id, bytes) = disk.open(&file.path(dir), Access::Read).await?;
        disk.close(id).await?;
        resting.push(Resting { blocks: bytes / BLOCK_BYTES as u64, ..file });
    }
    Ok(resting)
}
