//! The flush point: the position in a group's log up to which the tree's rows are flushed.

use bytes::Bytes;
use pinion_wal::{LogIndex, Term};

/// The last log entry whose rows a flush includes, and the replicated state at that entry.
///
/// A flush installs it together with the tables. Replay starts at the next entry, from exactly this
/// state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FlushPoint {
    /// The last entry whose rows are contained; zero for a fresh tree.
    pub index: LogIndex,
    /// The term of that entry.
    pub term: Term,
    /// State of the owner at that entry, opaque here.
    pub state: Bytes,
}
