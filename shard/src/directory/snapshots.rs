//! The directories that hold snapshots while they are copied between nodes.

use pinion_io::disk::Disk;
use pinion_lsm::{LEFTOVER_PREFIXES, remove_all};
use pinion_wal::GroupId;

/// Directories of snapshots that are there for others, and of those that come.
pub(crate) const GIVEN: &str = "snapshot-";

pub(crate) const TAKEN: &str = "incoming-";

pub(crate) fn dir_of(prefix: &str, group: GroupId) -> String {
    format!("{prefix}{:08}", group.0)
}

/// Removes what the last process left of the snapshots, unfinished checkpoints and deleted trees of these groups.
/// What cannot be removed is tried again before the next one.
pub(crate) async fn remove_leftovers(disk: &Disk, groups: &[GroupId]) {
    let Ok(names) = disk.list("").await else { return };
    let of = |name: &String| {
        let number = [GIVEN, TAKEN]
            .into_iter()
            .chain(LEFTOVER_PREFIXES)
            .find_map(|prefix| name.strip_prefix(prefix))?;
        number.parse().ok().map(GroupId)
    };
    for name in names.iter().filter(|name| of(name).is_some_and(|group| groups.contains(&group))) {
        drop(remove_all(disk, name).await);
    }
}
