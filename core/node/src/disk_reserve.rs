//! Keeps enough of a single node's disk free for deletions to be logged, flushed and compacted.

use std::sync::Arc;

use pinion_runtime::budget::usage::Share;
use pinion_shard::cluster_view::ClusterView;

/// The setting counts for at most this part of the file system.
const FILE_SYSTEM_PART: u64 = 4;
/// Writes resume when this part of the reserve is free beyond it.
const HYSTERESIS_PART: u64 = 8;
/// A disk with manifests or a log keeps this part of its reserve, whatever the other disks have.
const OWN_PART: u64 = 4;
/// With less than this free beyond the reserve, writes could use it up within a second.
const NEAR_BYTES: u64 = 4 << 30;

pub(crate) struct DiskReserve {
    /// The setting `disk-reserve`.
    pub bytes: u64,
    /// The dirty rows count too, because their flush needs space.
    pub memory: Share,
    pub cluster_view: Arc<ClusterView>,
}

/// The free bytes of a file system, and its size.
pub(crate) type Space = (u64, u64);

impl DiskReserve {
    /// Tells the cores whether to refuse commands that add data. Returns whether the next look must be soon.
    ///
    /// Tables can go to any of the file systems `tables`. Each of `fixed` has files that can go nowhere else.
    pub fn follow(&self, tables: &[Space], fixed: &[Space]) -> bool {
        // A member of a cluster hands its groups over instead. Some file systems report no size.
        let applies = self.bytes > 0
            && tables.iter().all(|(_, size)| *size > 0)
            && self.cluster_view.members().all().count() == 1;
        let spare = spare_bytes(
            self.bytes,
            self.cluster_view.is_short_of_space(),
            self.memory.with_dirty_rows(),
            tables,
            fixed,
        );
        self.cluster_view.set_short_of_space(applies && spare.is_none());
        applies && spare.is_none_or(|bytes| bytes < NEAR_BYTES)
    }
}

/// How much may be written before a reserve is touched. `None` if one is touched already.
fn spare_bytes(
    setting: u64,
    is_short: bool,
    memory_bytes: u64,
    tables: &[Space],
    fixed: &[Space],
) -> Option<u64> {
    let reserve = |&(_, size): &Space| {
        let bytes = setting.min(size / FILE_SYSTEM_PART);
        if is_short { bytes + bytes / HYSTERESIS_PART } else { bytes }
    };
    let free: u64 = tables.iter().map(|(free, _)| free).sum();
    let together = free.checked_sub(tables.iter().map(reserve).sum::<u64>() + memory_bytes)?;
    fixed
        .iter()
        .try_fold(together, |least, space| Some(least.min(space.0.checked_sub(reserve(space) / OWN_PART)?)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn room_on_another_disk_does_not_help_the_manifests_or_a_log() {
        let spare = |data: u64, tables: u64, log: u64| {
            let [data, tables, log] = [data, tables, log].map(|free| (free, 100_000));
            spare_bytes(1_000, false, 100, &[data, tables], &[data, log])
        };
        assert_eq!(spare(300, 50_000, 9_000), Some(50));
        assert_eq!(spare(200, 50_000, 9_000), None);
        assert_eq!(spare(9_000, 50_000, 200), None);
        assert_eq!((spare(1_000, 1_100, 9_000), spare(1_000, 1_099, 9_000)), (Some(0), None));
    }
}
