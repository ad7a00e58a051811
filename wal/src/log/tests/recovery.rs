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

/// Writes entries of three groups in turn. Every hundredth has the kind 1.
async fn write_interleaved(disk: &Disk) {
    let (mut rng, (mut wal, _)) =
        (fastrand::Rng::with_seed(2), Wal::open(disk, LogId(0), large()).await.unwrap());
    for index in 1..=400 {
        for group in (1..=3).map(GroupId) {
            let mut data = vec![0; if rng.u8(..) == 0 { 3_500_000 } else { rng.usize(..8_000) }];
            rng.fill(&mut data);
            let entry = EntryRef { kind: u8::from(index % 100 == 0), ..entry(index, &data) };
            wal.append_entries(group, LogIndex(0), &[entry]);
            if rng.u8(..16) == 0 {
                wal.settle().await.unwrap();
            }
        }
    }
    wal.settle().await.unwrap();
    assert!(wal.segments.len() > 1);
    wal.close().await.unwrap();
}

/// O1
#[test]
fn an_open_holds_only_its_limit_and_the_other_entries_can_be_read() {
    let (disk, mut sim) = (Disk::new(), SimDisk::new(1, Faults::default()));
    block_on(&disk, &mut sim, None, async {
        write_interleaved(&disk).await;
        let (wal, whole) = Wal::open(&disk, LogId(0), large()).await.unwrap();
        wal.close().await.unwrap();
        for bytes_max in [0, 4 << 20] {
            let holding = Holding { bytes_max, is_required: |kind, _| kind == 1 };
            let (wal, found) = Wal::open_holding(&disk, LogId(0), large(), holding).await.unwrap();
            let all = || found.groups.iter().flat_map(|(id, it)| it.entries.iter().map(|entry| (*id, entry)));
            assert!(all().all(|(_, entry)| entry.kind == 0 || entry.data.held().is_some()));
            let optional = all().filter(|(_, entry)| entry.kind == 0);
            let held_bytes: usize =
                optional.filter_map(|(_, entry)| entry.data.held()).map(|it| it.len()).sum();
            assert!(held_bytes <= bytes_max && (held_bytes > 0) == (bytes_max > 0), "{held_bytes}");

            let missing = all().filter(|(_, entry)| entry.data.held().is_none());
            let mut entries = wal.read_scattered(missing.map(|(id, entry)| (id, entry.index))).await.unwrap();
            entries
                .extend(all().filter_map(|(id, entry)| Some((id, entry.with(entry.data.held()?.clone())))));
            entries.sort_by_key(|(id, entry)| (*id, entry.index));
            assert!(all().zip(&entries).all(|((_, found), (_, read))| found.data.bytes() == read.data.len()));
            let expected =
                whole.groups.iter().flat_map(|(id, it)| it.entries.iter().map(|entry| (*id, entry.clone())));
            assert!(expected.eq(entries));
            wal.close().await.unwrap();
        }
    });
}

#[test]
fn a_block_that_changes_during_an_open_is_not_replayed() {
    let (disk, mut sim) = (Disk::new(), SimDisk::new(1, Faults::default()));
    block_on(&disk, &mut sim, None, async {
        write_interleaved(&disk).await;
        let head = Head::read(&disk, LogId(0), "log-0000").await.unwrap().unwrap();
        let mut files = crate::log::read::read_segments(&disk, "log-0000", &head, &[0], 0).await.unwrap();
        files[0].read_piece(&disk, "log-0000", 0).await.unwrap();
        let zeros = pinion_io::disk::AlignedBuf::zeroed(BLOCK_BYTES);
        disk.write(files[0].file.file, BLOCK_BYTES as u64, zeros, BLOCK_BYTES, true).await.unwrap();
        let error = files[0].read_piece(&disk, "log-0000", 0).await.unwrap_err();
        assert!(
            matches!(error, OpenError::Unsteady { offset, .. } if offset == BLOCK_BYTES as u64),
            "{error}"
        );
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
