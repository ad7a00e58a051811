//! What can go wrong with a log.

use pinion_io::crypto::KeyError;
use pinion_io::disk::DiskError;
use thiserror::Error;

use crate::{GroupId, LogId, LogIndex};

/// Records that may have been acknowledged and cannot be read any more.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{file} is damaged at byte {offset}: expected checksum {expected:08x}, found {found:08x}")]
pub struct Damage {
    /// The file, relative to the data directory; the directory of the log, when a segment or a record is missing.
    pub file: String,
    /// The first damaged byte: the start of a sector or block. 0 in a directory.
    pub offset: u64,
    /// The checksum that should stand there. Where a whole block, segment or record is missing, its number; where the disk does
    /// not read, 0.
    pub expected: u32,
    /// The checksum of what stands there, or the number of what was found instead; 0 for nothing.
    pub found: u32,
}

/// A log that cannot be opened. Nothing that counts was changed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum OpenError {
    /// The disk failed; try again when it is repaired.
    #[error("the log cannot be opened: {0}")]
    Disk(#[from] DiskError),
    /// Two reads of one block have returned different bytes.
    #[error(
        "{file} reads differently each time at byte {offset}: check the disk and the memory, and start again"
    )]
    Unsteady {
        /// The file.
        file: String,
        /// The start of the block.
        offset: u64,
    },
    /// The small file that tells which incarnations count is damaged or missing: restore it or the whole directory,
    /// unless this is a replica, which would forget what it has promised.
    #[error(
        "the log cannot be opened: {0}. In a cluster, rebuild a replica from its peers, with an empty \
         directory. On a single node, restore the file from a copy of the data directory"
    )]
    Head(Damage),
    /// The log was written by another version of this program: use that version.
    #[error(
        "{file} has format version {found}, this program knows {known}; open it with the version that wrote it"
    )]
    Version {
        /// The file.
        file: String,
        /// The version in the file.
        found: u32,
        /// The newest version known.
        known: u32,
    },
    /// The directory holds the records of another log: it was moved or copied.
    #[error("{file} belongs to log {found}, not to log {expected}")]
    WrongLog {
        /// The file.
        file: String,
        /// The log it says it belongs to.
        found: LogId,
        /// The log that was opened.
        expected: LogId,
    },
    /// A block with right checksums has a number that no log comes to.
    #[error(
        "a block in {dir} has the impossible counter {number}: another program has written to it; treat \
         the log as lost"
    )]
    Absurd {
        /// The directory of the log.
        dir: String,
        /// Of segments or blocks.
        number: u64,
    },
    /// A key is missing. The log is not damaged.
    #[error("{file} cannot be read: {error}")]
    Key {
        /// The file, or the directory of the log.
        file: String,
        /// Which key.
        error: KeyError,
    },
    /// An encrypted entry has correct checksums, but is not what was written.
    #[error(
        "entry {index} of group {group} in {file} fails authentication: another program has modified it. \
         In a cluster, rebuild this node from its peers. On a single node, restore the data directory"
    )]
    NotAuthentic {
        /// The file.
        file: String,
        /// The group.
        group: GroupId,
        /// The entry.
        index: LogIndex,
    },
    /// The log cannot be written.
    #[error("the log cannot be written: {0}")]
    Unwritable(#[from] Unwritable),
    /// Groups that must be moved to another log have lost records. Open the logs as they are, or discard the loss.
    #[error("group {group} cannot be moved to another log: {damage}")]
    Lost {
        /// The group.
        group: GroupId,
        /// What was lost.
        damage: Damage,
    },
}

/// The end of a log: a write, sync or directory operation failed. Nothing is acknowledged after it, nothing is tried
/// again; the process must stop and recover from what is on disk.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("the log has stopped: {error}; nothing more is acknowledged, restart when the disk is repaired")]
pub struct Poison {
    /// The operation that failed.
    pub error: DiskError,
}

/// Why the log takes no new entries for now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum Unwritable {
    /// The file system has no room for another segment; free some, and writes resume without a restart.
    #[error("no space is left for the log; free space on the file system, writes resume by themselves")]
    NoSpace,
    /// The log was poisoned.
    #[error("the log has stopped after a failed disk operation")]
    Poisoned,
}

/// Entries that cannot be read back. The log goes on; the next open tells of the damage unless they were dropped by then.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ReadError {
    /// The disk failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// It gave something else than was written.
    #[error(transparent)]
    Damaged(#[from] Damage),
}
