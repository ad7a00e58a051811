//! Scrubbing: the tables and blob files of all open trees are read again and again, at a rate of bytes, so that damage is found
//! while there still is a copy elsewhere, and not when somebody needs the rows.
//!
//! It reads past the cache, one piece at a time as a background task, and holds nothing between two pieces: files may go,
//! and trees may be closed. A pass takes the files that there are when it begins. What it finds is noted in the table or blob
//! file ([`Damage`](crate::Damage)).

use std::cell::{Cell as StdCell, RefCell};
use std::rc::{Rc, Weak};

use pinion_io::Mono;
use pinion_io::task::Class;

use crate::blob::{BlobCheck, BlobFile};
use crate::engine::EngineShared;
use crate::error::ReadError;
use crate::hash::hash_of;
use crate::metrics::ScrubMetrics;
use crate::table::{Check, CheckProgress, Table};
use crate::tokens::{IoClass, Slack};
use crate::tree::TreeShared;

/// A pass begins so long after the one before, at the earliest: a few small tables need not be read all the time.
const PASS_MILLIS_MIN: u64 = 3_600_000;

/// What the disk does not read is tried again after so long …
const RETRY_MILLIS: u64 = 10_000;
/// … and counts as damage when it has failed so often.
const TRIES: u32 = 3;

/// Where scrubbing stands.
#[derive(Default)]
pub(crate) struct Scrubber {
    bytes_per_second: StdCell<u64>,
    due: StdCell<Mono>,
    /// A piece is being read.
    reading: StdCell<bool>,
    pass: RefCell<Pass>,
    metrics: StdCell<ScrubMetrics>,
}

#[derive(Default)]
struct Pass {
    /// When it began; none between two passes.
    began: Option<Mono>,
    /// Files that are not checked yet, with their bytes; the last one is next.
    left: Vec<(Left, u64)>,
    /// How often the disk did not read the piece that is next.
    failures: u32,
}

/// A file that is to be checked, and its check if that has begun.
enum Left {
    Table(Weak<Table>, Option<Check>),
    Blobs(Weak<BlobFile>, Option<BlobCheck>),
}

impl Left {
    fn is_damaged(&self) -> bool {
        match self {
            Self::Table(table, _) => table.upgrade().is_some_and(|table| table.is_damaged()),
            Self::Blobs(file, _) => file.upgrade().is_some_and(|file| file.is_damaged()),
        }
    }

    /// Reads the next piece; none if the file is gone. If it `gives_up`, what the disk does not read counts as damage.
    async fn go_on(&mut self, gives_up: bool) -> Option<Result<CheckProgress, ReadError>> {
        Some(match self {
            Self::Table(table, check) => {
                let check = check.get_or_insert_with(Check::new);
                check.gives_up |= gives_up;
                check.go_on(&table.upgrade()?).await
            }
            Self::Blobs(file, check) => {
                let check = check.get_or_insert_with(BlobCheck::new);
                check.gives_up |= gives_up;
                check.go_on(&*file.upgrade()?).await
            }
        })
    }
}

impl Scrubber {
    /// Reads so many bytes in a second from now on; 0: none.
    pub fn set_rate(&self, bytes_per_second: u64) {
        self.bytes_per_second.set(bytes_per_second);
    }

    pub fn metrics(&self) -> ScrubMetrics {
        self.metrics.get()
    }

    /// When the next piece is to be read, if nobody is at it.
    pub fn next_deadline(&self) -> Option<Mono> {
        (self.bytes_per_second.get() > 0 && !self.reading.get()).then(|| self.due.get())
    }

    fn count(&self, change: impl FnOnce(&mut ScrubMetrics)) {
        let mut metrics = self.metrics.get();
        change(&mut metrics);
        self.metrics.set(metrics);
    }

    /// `bytes` were read since `began`. The disk is left alone for as long as they may take, and at least as long as they took:
    /// a busy one is not kept busy.
    fn rest(&self, began: Mono, now: Mono, bytes: u64) {
        let rate = self.bytes_per_second.get().max(1);
        let share =
            u64::try_from(u128::from(bytes) * 1_000_000_000 / u128::from(rate)).unwrap_or(u64::MAX / 2);
        let took = now.nanos_since(began);
        self.due.set(Mono(now.0.saturating_add(share.saturating_sub(took).max(took))));
    }
}

impl EngineShared {
    /// Starts to read the next piece, if it is time.
    #[inline]
    pub fn scrub(self: &Rc<Self>, now: Mono) {
        if self.scrubber.next_deadline().is_some_and(|due| due <= now) {
            self.scrubber.reading.set(true);
            let engine = self.clone();
            self.spawner.spawn(Class::Background, async move {
                engine.scrub_piece(now).await;
                engine.scrubber.reading.set(false);
            });
        }
    }

    async fn scrub_piece(&self, began: Mono) {
        let scrubber = &self.scrubber;
        let mut pass = scrubber.pass.take();
        if pass.began.is_none() {
            pass = self.begin_pass(began);
        }
        let bytes = self.scrub_next(&mut pass).await;
        let now = self.timer.now();
        scrubber.rest(began, now, bytes);
        self.take_tokens(IoClass::Scrub, bytes, || Slack::WHOLE).await;
        if pass.failures > 0 {
            scrubber.due.set(now.plus_millis(RETRY_MILLIS));
        }
        if pass.left.is_empty()
            && let Some(began) = pass.began.take()
        {
            scrubber.count(|metrics| metrics.passes += 1);
            scrubber.due.set(scrubber.due.get().max(began.plus_millis(PASS_MILLIS_MIN)));
        }
        scrubber.pass.replace(pass);
    }

    fn begin_pass(&self, now: Mono) -> Pass {
        let mut left = Vec::new();
        self.each_open(|tree| {
            for table in tree.version().by_file().into_values() {
                left.push((Left::Table(Rc::downgrade(table), None), table.info.bytes));
            }
            for file in tree.version().blob_files().values() {
                left.push((Left::Blobs(Rc::downgrade(file), None), file.info.file_bytes()));
            }
        });
        // Anywhere, so that a server which never runs for a whole pass does not read the same files each time.
        let first = hash_of(&now.0.to_le_bytes()) as usize % left.len().max(1);
        left.rotate_left(first);
        let bytes = left.iter().map(|(_, bytes)| bytes).sum();
        self.scrubber.count(|metrics| (metrics.pass_bytes, metrics.pass_bytes_left) = (bytes, bytes));
        Pass { began: Some(now), left, ..Pass::default() }
    }

    fn end_file(&self, pass: &mut Pass) {
        let bytes = pass.left.pop().map_or(0, |(_, bytes)| bytes);
        pass.failures = 0;
        self.scrubber.count(|metrics| metrics.pass_bytes_left -= bytes);
    }

    /// Reads the next piece of the first file that is still there; answers how many bytes.
    async fn scrub_next(&self, pass: &mut Pass) -> u64 {
        while let Some((next, _)) = pass.left.last_mut() {
            let was_damaged = next.is_damaged();
            match next.go_on(pass.failures >= TRIES).await {
                None => self.end_file(pass),
                Some(Ok(CheckProgress::Read(bytes))) => {
                    pass.failures = 0;
                    self.scrubber.count(|metrics| metrics.bytes += bytes);
                    return bytes;
                }
                Some(Ok(CheckProgress::Over { misread })) => {
                    let is_mended = was_damaged && !next.is_damaged();
                    self.end_file(pass);
                    self.scrubber.count(|metrics| metrics.misread += u64::from(misread));
                    if is_mended {
                        // Compactions had left it alone, and may have waited for it.
                        self.each_open(TreeShared::start_jobs);
                    }
                    return 0;
                }
                Some(Err(_)) => {
                    pass.failures += 1;
                    return 0;
                }
            }
        }
        0
    }
}
