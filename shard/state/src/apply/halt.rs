//! Why a replica stops executing its log. It never skips an entry, so each of these ends it.

use pinion_lsm::{ReadError, Timestamp};
use pinion_wal::LogIndex;

use crate::encoding::row::RowError;
use crate::{BatchError, ReadFailure};

/// What cannot be executed, and where.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("entry {index} cannot be executed: {cause}")]
pub struct Halt {
    /// The entry.
    pub index: LogIndex,
    /// Why not.
    pub cause: HaltCause,
}

impl Halt {
    /// Whether the same entry could be executed on the rows of another replica.
    #[must_use]
    pub const fn is_of_damaged_rows(&self) -> bool {
        matches!(
            self.cause,
            HaltCause::RowsMissing | HaltCause::Read(ReadError::Disk(_) | ReadError::Corruption(_))
        )
    }
}

/// Why an entry cannot be executed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HaltCause {
    /// Its bytes are damaged, or a newer version wrote them.
    #[error(transparent)]
    Batch(#[from] BatchError),
    /// It is not the one after the last.
    #[error("the entry after {last} was expected")]
    Gap {
        /// The last entry.
        last: LogIndex,
    },
    /// Its timestamps do not rise above what was executed, or its time goes back.
    #[error("its batch at {base} and time {time_ms} follows {last} and time {last_ms}")]
    Disorder {
        /// Its base timestamp.
        base: Timestamp,
        /// Its time.
        time_ms: u64,
        /// The last timestamp before it.
        last: Timestamp,
        /// The last time before it.
        last_ms: u64,
    },
    /// It changes the replicas of its group in a way that no leader proposes.
    #[error("the replicas that it names cannot follow those that the group has")]
    Configuration,
    /// It changes the catalog or a range in a way that this version does not know.
    #[error("it changes the catalog or a range in a way that this version does not know")]
    UnknownControl,
    /// It adopts a range, and this node lacks the checkpoint with its rows.
    #[error("it adopts a range, and this node has no usable checkpoint of it")]
    RowsMissing,
    /// A row that it must read cannot be read.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// A row that it must read is malformed.
    #[error(transparent)]
    Row(#[from] RowError),
}

impl From<ReadFailure> for HaltCause {
    fn from(failure: ReadFailure) -> Self {
        match failure {
            ReadFailure::Disk(error) => Self::Read(error),
            ReadFailure::Row(error) => Self::Row(error),
        }
    }
}
