//! Records that must share one flush.

use super::*;

#[test]
fn atomic_records_share_a_flush_at_any_position_of_a_segment() {
    let (disk, mut sim) = (Disk::new(), SimDisk::new(1, Faults::default()));
    let (mut wal, _) = block_on(&disk, &mut sim, None, reopened(&disk));
    let (mut rng, data) = (fastrand::Rng::with_seed(1), vec![7; wal.atomic_bytes_max()]);
    for index in 1..=200 {
        wal.append_entries(GroupId(9), LogIndex(0), &[entry(index, &data[..rng.usize(..data.len())])]);
        let bytes = rng.usize(..=data.len() / 4 - Wal::ENTRY_OVERHEAD_BYTES);
        wal.begin_atomic(4 * (bytes + Wal::ENTRY_OVERHEAD_BYTES));
        let closed = wal.closed.len();
        for group in 1..=4 {
            wal.append_entries(GroupId(group), LogIndex(0), &[entry(index, &data[..bytes])]);
        }
        assert_eq!(wal.closed.len(), closed, "a flush ended within round {index}");
        wal.end_atomic();
        block_on(&disk, &mut sim, None, wal.settle()).unwrap();
    }
    assert!(wal.metrics().segments_started > 10);
}
