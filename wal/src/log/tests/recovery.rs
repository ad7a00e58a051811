//! What an open reads at a time, and what it keeps.

use pinion_io::disk::{BLOCK_BYTES, Driver};

use super::*;
use crate::log::head::Head;

const GROUP: GroupId = GroupId(1);

/// Segments of many reads, and flushes of several.
fn large() -> Options {
    Options {
        segment_bytes: 12 << 20,
        flush_bytes_max: 3 << 20,
        buffer_bytes: 32 << 20,
        ..Options::default()
    }
}

/// D1: entries come back whole, wherever the reads of an open begin and end in them and in their flushes.
#[test]
fn records_across_reads_are_put_together() {
    let (disk, mut sim) = (Disk::new(), SimDisk::new(1, Faults::default()));
    let (mut rng, mut written) = (fastrand::Rng::with_seed(1), Vec::new());
    block_on(&disk, &mut sim, None, async {
        let (mut wal, _) = Wal::open(&disk, LogId(0), large()).await.unwrap();
        // The headers of the shortest are the most of their flush.
        for (entries, bytes) in [(1, 1), (1, 2_500_000), (60_000, 0), (200, 5_000)].repeat(2) {
            for _ in 0..entries {
                let mut data = vec![0; bytes + rng.usize(..3)];
                rng.fill(&mut data);
                wal.append_entries(GROUP, LogIndex(0), &[entry(written.len() as u64 + 1, &data)]);
                written.push(data);
            }
            wal.settle().await.unwrap();
        }
        assert!(wal.segments.len() > 1);
        wal.close().await.unwrap();
        let (_, recovered) = Wal::open(&disk, LogId(0), large()).await.unwrap();
        assert!(recovered.damage.is_empty());
        assert!(recovered.groups[&GROUP].entries.iter().map(|entry| &entry.data).eq(&written));
    });
}

#[test]
fn the_padding_of_flushes_is_not_kept() {
    let (disk, mut sim) = (Disk::new(), SimDisk::new(1, Faults::default()));
    block_on(&disk, &mut sim, None, async {
        let (mut wal, _) = reopened(&disk).await;
        for index in 1..=10 {
            wal.append_entries(GROUP, LogIndex(0), &[entry(index, b"alone in its block")]);
            wal.settle().await.unwrap();
        }
        wal.close().await.unwrap();
        let (_, recovered) = reopened(&disk).await;
        let [first, last] = [0, 9].map(|at| recovered.groups[&GROUP].entries[at].data.as_ptr().addr());
        assert!(last - first < BLOCK_BYTES, "ten entries take {} bytes", last - first);
    });
}

#[test]
fn the_head_is_told_of_dropped_segments_before_another_begins() {
    let (disk, mut sim) = (Disk::new(), SimDisk::new(1, Faults::default()));
    block_on(&disk, &mut sim, None, async {
        let (mut wal, _) = reopened(&disk).await;
        let mut index = 1;
        while wal.segments.len() < 3 {
            wal.append_entries(GROUP, LogIndex(0), &[entry(index, &[1; 3_000])]);
            wal.settle_and_mark().await.unwrap();
            index += 1;
        }
        let newest = wal.segments[2].epoch;
        wal.append_first(GROUP, LogIndex(index), Term(1));
        wal.settle_and_mark().await.unwrap();
        assert_eq!(wal.metrics().segments_started, 3);
        assert_eq!(Head::read(&disk, LogId(0), "log-0000").await.unwrap().unwrap().oldest, newest);
    });
}

/// Ends all that it has at once, and only when it is waited for, as a virtual disk does.
struct Bursts {
    sim: SimDisk,
    handed_over: usize,
}

impl Driver for Bursts {
    fn drive(&mut self, disk: &Disk) -> usize {
        std::iter::repeat_with(|| Driver::drive(&mut self.sim, disk)).take_while(|&done| done > 0).sum()
    }

    fn hand_over(&mut self, disk: &Disk) {
        self.handed_over += usize::from(disk.submissions_waiting() > 0);
    }
}

#[test]
fn the_disk_gets_its_next_read_before_the_last_ones_are_judged() {
    let (disk, mut sim) = (Disk::new(), SimDisk::new(1, Faults::default()));
    let (wal, _) = block_on(&disk, &mut sim, None, Wal::open(&disk, LogId(0), large())).unwrap();
    block_on(&disk, &mut sim, None, wal.close()).unwrap();
    let mut bursts = Bursts { sim, handed_over: 0 };
    block_on(&disk, &mut bursts, None, Wal::open(&disk, LogId(0), large())).unwrap();
    assert!(bursts.handed_over >= 5, "of twelve reads, eight together and the others one by one");
}
