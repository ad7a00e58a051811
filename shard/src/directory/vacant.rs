//! How a data directory shows that the node has no replica of a group.
//!
//! Such a group is *vacant*: it has a log record, and no tree. The record tells it from a group whose tree
//! was lost. Either it is still the first record, or it has the vote [`VACATED`].

use pinion_io::disk::{Cause, Disk};
use pinion_lsm::{Engine, FlushPoint, OpenError, TreeId};
use pinion_state::{Configuration, FIRST_DATA_GROUP, Layout, State};
use pinion_wal::{GroupId, LogIndex, RecoveredGroup, Term};

use super::snapshots::remove_leftovers;
use crate::consensus::storage::LogPoint;

/// The vote that a node logs before it deletes an empty tree. No replica has this id, so Raft gives no
/// further vote in that term.
pub(crate) const VACATED: u64 = u64::MAX;

/// Whether the node has deleted the tree of this log on purpose.
pub(crate) const fn is_vacated<Data>(log: &RecoveredGroup<Data>) -> bool {
    log.hard_state.vote == VACATED && log.entries.is_empty() && log.lost.is_none()
}

/// Whether a group with this log needs no tree.
pub(crate) fn needs_no_tree<Data>(layout: &Layout, group: GroupId, log: &RecoveredGroup<Data>) -> bool {
    let is_unused = (log.hard_state.term, log.first) == (Term(0), LogIndex(1))
        && log.entries.is_empty()
        && log.lost.is_none();
    group >= FIRST_DATA_GROUP
        && (is_vacated(log) || (is_unused && !layout.first_configuration(group).has(layout.replica())))
}

/// The flush point of a tree that lacks the rows up to `last`, because its replica was removed.
pub(crate) fn hollow_flush_point(last: LogPoint, configuration: Option<Configuration>) -> FlushPoint {
    let mut state = State::default();
    (state.configuration, state.copied, state.hollow) = (configuration, true, true);
    FlushPoint { index: last.index, term: last.term, state: state.encode() }
}

/// Deletes the tree of a group, if there is one, and what snapshots and earlier attempts have left.
pub(crate) async fn delete_tree(disk: &Disk, engine: &Engine, group: GroupId) -> Result<(), OpenError> {
    remove_leftovers(disk, &[group]).await;
    match engine.drop_tree(TreeId(group.0)).await {
        Err(OpenError::Disk(error)) if error.cause == Cause::NotFound => Ok(()),
        dropped => dropped,
    }
}
