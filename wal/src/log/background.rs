//! What the log does beside the commit path, one job at a time: filling the pool of segments ([pool](super::pool)).
//! Entries that are to be [copied forward](super::rewrite) are read meanwhile. The head is told beside the job: until it is, a segment that vanishes may be one
//! that never was, and a build may take long.
//!
//! A job is a future over the disk alone; the log polls it in its own `poll` and acts on the result.

use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};

use pinion_io::disk::{Access, AlignedBuf, Arena, BLOCK_BYTES, Cause, Disk, DiskError, FileId};
use pinion_io::mapping::HUGE_PAGE_BYTES;
use pinion_io::{Mono, planted};

use super::error::ReadError;
use super::head::Head;
use super::ids::Epoch;
use super::pace::Pace;
use super::pool::{Pool, Resting};
use super::rewrite::Piece;
use super::wal::SegmentFile;
use crate::GroupId;

pub(super) enum Outcome {
    Built(SegmentFile),
    /// A file that rested is ready.
    Woken(SegmentFile),
    /// These files rest now; so much of the disk is free.
    Rests {
        files: Vec<Resting>,
        free_bytes: u64,
    },
    Read(Piece),
    /// A file was overwritten with zeros. That happens in place, so a failure stops the log.
    Wiped(SegmentFile, Result<(), DiskError>),
    /// The head is written in place, as a flush is: a failure stops the log, also a lack of space (under copy on write).
    Told(Result<Head, DiskError>),
}

type Job = Pin<Box<dyn Future<Output = Result<Outcome, DiskError>>>>;

#[derive(Default)]
pub(super) struct Background {
    job: Option<Job>,
    /// The replacement of the head that is under way.
    telling: Option<Job>,
    /// The read of entries that are to be copied forward.
    reading: Option<Job>,
    /// Segments ready for use: their names and contents are durable.
    pub ready: Vec<SegmentFile>,
    /// Files that nobody needs and whose size is not that of a segment: they come to rest, and are given back.
    pub unfit: Vec<SegmentFile>,
    pub pool: Pool,
    /// Whether the open has left files with damage out of all these lists.
    pub keeps_damaged_files: bool,
    /// Of the segment that is being built.
    pub pace: Pace,
    /// The number of the next file.
    pub next_number: u32,
    /// When a full disk is asked again.
    pub retry: Option<Mono>,
    /// Whose entries are to be copied out of which segment.
    pub rewrites: BTreeMap<GroupId, Epoch>,
    pub rewrite_error: Option<(GroupId, ReadError)>,
    pub rewritten_bytes: u64,
}

impl Background {
    pub const fn is_busy(&self) -> bool {
        self.has_job() || self.is_telling() || self.is_reading()
    }

    pub const fn has_job(&self) -> bool {
        self.job.is_some()
    }

    pub const fn is_telling(&self) -> bool {
        self.telling.is_some()
    }

    pub const fn is_reading(&self) -> bool {
        self.reading.is_some()
    }

    pub fn read(&mut self, piece: impl Future<Output = Result<Outcome, DiskError>> + 'static) {
        assert!(self.reading.is_none(), "one piece at a time");
        self.reading = Some(Box::pin(piece));
    }

    pub fn start(&mut self, job: impl Future<Output = Result<Outcome, DiskError>> + 'static) {
        assert!(self.job.is_none(), "one job at a time");
        self.job = Some(Box::pin(job));
    }

    pub fn tell(&mut self, head: impl Future<Output = Result<Outcome, DiskError>> + 'static) {
        assert!(self.telling.is_none(), "one replacement at a time");
        self.telling = Some(Box::pin(head));
    }

    /// What has ended, if something has.
    pub fn poll(&mut self, cx: &mut Context<'_>) -> Option<Result<Outcome, DiskError>> {
        [&mut self.telling, &mut self.job, &mut self.reading].into_iter().find_map(|slot| poll_slot(slot, cx))
    }
}

fn poll_slot(slot: &mut Option<Job>, cx: &mut Context<'_>) -> Option<Result<Outcome, DiskError>> {
    match slot.as_mut()?.as_mut().poll(cx) {
        Poll::Ready(outcome) => {
            *slot = None;
            Some(outcome)
        }
        Poll::Pending => None,
    }
}

/// Makes a segment: written with zeros and synced under a name of its own, then renamed, and the directory synced. Only
/// then may it be used: a write into it needs no metadata to be found again.
pub(super) async fn build_segment(
    disk: Disk,
    dir: String,
    number: u32,
    bytes: u64,
    pace: Pace,
) -> Result<SegmentFile, DiskError> {
    let new = format!("{dir}/new-{number:08}");
    let path = SegmentFile::path(&dir, number);
    match fill(&disk, &new, bytes, &pace).await {
        Err(error) if error.is_full() => match disk.remove(&new).await {
            Err(other) if other.cause != Cause::NotFound => return Err(other),
            _ => return Err(error),
        },
        other => other?,
    }
    disk.rename(&new, &path).await?;
    if !planted::is("lost-directory-sync") {
        disk.sync_dir(&dir).await?;
    }
    let (file, _) = disk.open(&path, Access::ReadWrite).await?;
    Ok(SegmentFile { file, number, blocks: bytes / BLOCK_BYTES as u64 })
}

/// From a huge page, unless they are few: a virtual disk stays slower where it was first written in scattered pages.
fn zeros(bytes: usize) -> AlignedBuf {
    thread_local! {
        /// It is kept, because a fresh one stops its core for up to 3 ms.
        static ZEROS: Arena = Arena::new(HUGE_PAGE_BYTES);
    }
    if bytes < HUGE_PAGE_BYTES / 2 {
        return AlignedBuf::zeroed(bytes);
    }
    let mut buf = ZEROS.with(|arena| arena.take(bytes));
    buf.fill(0);
    buf
}

async fn fill(disk: &Disk, path: &str, bytes: u64, pace: &Pace) -> Result<(), DiskError> {
    let (file, _) = disk.open(path, Access::CreateNew).await?;
    let filled = async {
        disk.preallocate(file, bytes).await?;
        write_zeros(disk, file, bytes, pace).await
    };
    let filled = filled.await;
    disk.close(file).await?;
    filled
}

/// Overwrites the first `bytes` of a file with zeros, and syncs it.
pub(super) async fn write_zeros(disk: &Disk, file: FileId, bytes: u64, pace: &Pace) -> Result<(), DiskError> {
    let mut buf = zeros(Pace::longest(bytes));
    let mut offset = 0;
    while offset < bytes {
        let len = pace.next(offset, bytes).await;
        buf = disk.write(file, offset, buf, len, false).await?;
        offset += len as u64;
    }
    disk.sync(file).await
}
