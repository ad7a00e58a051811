//! Makes the logs of a directory agree on their newest [commit epoch](super::parts) after a crash.
//!
//! A part is *in doubt* unless a later block or `HEAD` says that it was stable. Only the last incarnation of a log
//! counts. Each step replaces one `HEAD`, and leaves the verdict as it was, so a crash may interrupt them.
//!
//! | rule | without it |
//! |---|---|
//! | the logs are synced first | a power cut removes a part that was counted |
//! | an epoch is cut only if a log certainly lacks its part | damage to one log removes acknowledged writes from the others |
//! | a log without a readable `HEAD` stops the start, unless its loss is accepted | the file comes back after the others have decided without it |
//! | all parts that stay are marked as stable before any is cut | the previous epoch looks incomplete |
//! | damaged logs are cut before the others | their damage excuses what is left of the epoch |

use pinion_io::disk::{Access, AlignedBuf, BLOCK_BYTES, Cause, Disk, DiskError};
use pinion_io::planted;

use super::error::OpenError;
use super::format::{self, Block, Part, Participants};
use super::head::Head;
use super::ids::BlockNumber;
use super::open::{dir_of, segment_numbers};
use super::read::{self, valid};
use super::scan::{self, Found};
use super::wal::SegmentFile;
use crate::LogId;

/// The end of a log.
struct Tail {
    log: LogId,
    /// That of the last whole flush.
    part: Part,
    /// Whether damage may hide later flushes.
    is_damaged: bool,
    doubt: Option<Doubt>,
}

impl Tail {
    fn empty(log: LogId, is_damaged: bool) -> Self {
        Self { log, part: Part::default(), is_damaged, doubt: None }
    }
}

/// A part that may not have been released.
struct Doubt {
    head: Head,
    /// Where the part begins, and where the log ends.
    start: BlockNumber,
    end: BlockNumber,
}

/// Keeps the newest commit epoch of `logs` in all of them, or cuts it from all. Call it before any of them is opened.
///
/// # Errors
/// When the disk fails, or the `HEAD` of a log cannot be read. It may be tried again. With `accepts_loss`, such a log
/// counts as damaged instead.
pub async fn agree(
    disk: &Disk,
    logs: impl Iterator<Item = LogId>,
    accepts_loss: bool,
) -> Result<(), (LogId, OpenError)> {
    let mut tails = Vec::new();
    for log in logs {
        tails.push(match read_tail(disk, log).await {
            Err(error) if accepts_loss && is_loss(&error) => Tail::empty(log, true),
            tail => tail.map_err(|error| (log, error))?,
        });
    }
    let incomplete = incomplete_epoch(&tails).filter(|_| !planted::is("incomplete-epoch-kept"));
    let is_cut = |tail: &Tail| Some(tail.part.commit_epoch) == incomplete;
    tails.sort_by_key(|tail| (is_cut(tail), !tail.is_damaged));
    for tail in &tails {
        let Some(Doubt { head, start, end }) = &tail.doubt else { continue };
        let head = match is_cut(tail) {
            true => head.reopened(head.oldest, BlockNumber(0), *start, head.damage),
            false if planted::is("kept-epoch-not-marked") => continue,
            false => Head { stable: *end, ..head.clone() },
        };
        head.replace(disk, tail.log, &dir_of(tail.log)).await.map_err(|error| (tail.log, error.into()))?;
    }
    Ok(())
}

fn is_loss(error: &OpenError) -> bool {
    match error {
        OpenError::Disk(error) => error.cause == Cause::NotFound || error.cause.is_unreadable(),
        error => matches!(error, OpenError::Head(_) | OpenError::WrongLog { .. }),
    }
}

/// The newest epoch, if it cannot have been released.
fn incomplete_epoch(tails: &[Tail]) -> Option<u64> {
    let newest = tails.iter().map(|tail| tail.part.commit_epoch).max()?;
    let with_part = || tails.iter().filter(|tail| tail.part.commit_epoch == newest);
    let has_all = |tail: &&Tail| tail.part.commit_epoch == newest && tail.part.is_complete();
    let is_excused = |tail: &&Tail| tail.is_damaged && !has_all(tail);
    let found = Participants::from_iter(tails.iter().filter(has_all).map(|tail| tail.log));
    let mut excused = tails.iter().filter(is_excused);
    let lacks_part = match with_part().find(has_all).map(|tail| tail.part.logs) {
        None => !with_part().all(|tail| is_excused(&tail)),
        Some(all) if all.count == found.count + 1 => {
            !excused.any(|tail| tail.log.0 as u8 == all.ids_xor ^ found.ids_xor)
        }
        Some(all) => usize::from(found.count) + excused.count() < all.count.into(),
    };
    (lacks_part && with_part().all(|tail| tail.doubt.is_some())).then_some(newest)
}

async fn read_tail(disk: &Disk, log: LogId) -> Result<Tail, OpenError> {
    let dir = dir_of(log);
    let head = Head::read(disk, log, &dir).await?.ok_or_else(|| Head::missing(&dir))?;
    let numbers = newest_segments(disk, log, &head).await?;
    if numbers.is_empty() {
        return Ok(Tail::empty(log, head.lives.last().is_some_and(|life| life.start < head.stable)));
    }
    // No record is needed.
    let files = read::read_segments(disk, &dir, &head, &numbers, 0).await?;
    for scanned in &files {
        disk.sync(scanned.file.file).await?;
        disk.close(scanned.file.file).await?;
    }
    // The older segments show as damage before the first flush.
    let chain = scan::chain(log, &head, &files);
    let (mut tail, mut start) = (Tail::empty(log, false), BlockNumber(0));
    for found in &chain.found {
        tail.is_damaged = matches!(found, Found::Damage { .. });
        let Found::Flush { segment, slot, .. } = found else { continue };
        let header = valid(&files[chain.segments[*segment].1].blocks[*slot]).expect("a whole flush is valid");
        let part = if header.incarnation == head.incarnation() { header.part } else { Part::default() };
        if std::mem::replace(&mut tail.part, part).commit_epoch != part.commit_epoch {
            start = header.number;
        }
    }
    if tail.part.commit_epoch > 0 && start >= chain.stable {
        tail.doubt = Some(Doubt { head, start, end: chain.end });
    }
    Ok(tail)
}

/// The files that may have blocks of the last incarnation which `head` does not call stable. Their first blocks tell, so
/// that a start does not read the whole log twice.
async fn newest_segments(disk: &Disk, log: LogId, head: &Head) -> Result<Vec<u32>, DiskError> {
    let (dir, mut numbers, mut segments) = (dir_of(log), Vec::new(), Vec::new());
    for number in segment_numbers(&disk.list(&dir).await?) {
        match first_block(disk, &SegmentFile::path(&dir, number)).await? {
            Block::Valid(first) if first.log == log && first.incarnation == head.incarnation() => {
                segments.push((first.number, number));
            }
            Block::Damaged { .. } => numbers.push(number),
            Block::Valid(_) | Block::Zero | Block::Torn => {}
        }
    }
    segments.sort_unstable();
    let newest = &segments[segments.partition_point(|(base, ..)| *base < head.stable).saturating_sub(1)..];
    numbers.extend(newest.iter().map(|(.., number)| number));
    Ok(numbers)
}

async fn first_block(disk: &Disk, path: &str) -> Result<Block, DiskError> {
    let (file, bytes) = disk.open(path, Access::Read).await?;
    let block = match bytes < BLOCK_BYTES as u64 {
        true => Ok(Block::Zero),
        false => match disk.read(file, 0, AlignedBuf::zeroed(BLOCK_BYTES), BLOCK_BYTES).await {
            Ok(buf) => Ok(format::inspect(buf.first_chunk().expect("a block was read"))),
            Err(error) if error.cause.is_unreadable() => Ok(Block::UNREADABLE),
            Err(error) => Err(error),
        },
    };
    disk.close(file).await?;
    block
}
