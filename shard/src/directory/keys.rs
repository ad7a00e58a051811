//! Checks that a node has the keys of a data directory.
//!
//! Repairs pass over manifests that they cannot read, as damaged. A manifest that only lacks its key
//! must stop them first.

use pinion_io::disk::Disk;
use pinion_lsm::copy::{flush_point, hold_keys};
use pinion_lsm::survey::tree_named;
use pinion_lsm::{OpenError, TreeId};
use pinion_state::catalog::Checkpoint;
use pinion_wal::GroupId;

/// The group whose key is missing, and the error that names the key.
pub(crate) type MissingKey = (GroupId, OpenError);

/// Keeps the keys of the hand-over checkpoints among `names` in use. A replay of the log may need them.
pub(crate) async fn hold_for_checkpoints(
    disk: &Disk,
    names: &[String],
    is_wanted: impl Fn(&Checkpoint) -> bool,
) -> Result<(), MissingKey> {
    for checkpoint in names.iter().filter_map(|name| Checkpoint::of_dir(name)).filter(is_wanted) {
        if let Err(error @ OpenError::Key { .. }) =
            hold_keys(disk, &checkpoint.dir(), TreeId(checkpoint.source)).await
        {
            return Err((GroupId(checkpoint.source), error));
        }
    }
    Ok(())
}

/// Reads the manifests of all trees and hand-over checkpoints among `names`. Other errors are left to the
/// caller's own reads.
pub(crate) async fn check_all(disk: &Disk, names: &[String]) -> Result<(), MissingKey> {
    for tree in names.iter().filter_map(|name| tree_named(name)) {
        if let Err(error @ OpenError::Key { .. }) = flush_point(disk, tree).await {
            return Err((GroupId(tree.0), error));
        }
    }
    hold_for_checkpoints(disk, names, |_| true).await
}
