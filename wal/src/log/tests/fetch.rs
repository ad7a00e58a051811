//! Entries that are read back while the log is in use.

use std::collections::VecDeque;

use super::*;

/// What a group has in the log, and how many entries it has dropped before these.
#[derive(Default)]
struct Model {
    entries: VecDeque<Entry>,
    dropped: u64,
}

impl Model {
    /// Appends an entry, now and then in the place of others, or drops some.
    fn change(&mut self, wal: &mut Wal, group: GroupId, rng: &mut fastrand::Rng) {
        let some = rng.usize(..=self.entries.len());
        match rng.u8(..30) {
            0 => {
                self.dropped += self.entries.drain(..some).len() as u64;
                wal.append_first(group, LogIndex(self.dropped + 1), Term(1));
            }
            1 => self.entries.truncate(some),
            _ => {}
        }
        let most = [0, 100, 100, 5_000, 5_000, 40_000][rng.usize(..6)];
        let mut data = vec![0; rng.usize(..=most)];
        rng.fill(&mut data);
        let (index, kind) = (self.dropped + self.entries.len() as u64 + 1, rng.u8(..));
        wal.append_entries(group, LogIndex(0), &[EntryRef { kind, ..entry(index, &data) }]);
        self.entries.push_back(Entry { index: LogIndex(index), term: Term(1), kind, data: data.into() });
    }
}

#[test]
fn entries_come_back_whatever_was_replaced_dropped_copied_or_reopened() {
    let (mut read, mut rewritten) = (0, 0);
    for seed in 0..10 {
        let (disk, mut sim) = (Disk::new(), SimDisk::new(seed, Faults::default()));
        let (mut rng, mut models) = (fastrand::Rng::with_seed(seed), <[Model; 3]>::default());
        block_on(&disk, &mut sim, None, async {
            let mut wal = reopened(&disk).await.0;
            for round in 1..=150 {
                let group = rng.usize(..3);
                let Model { entries, dropped } = &models[group];
                let before = rng.usize(..=entries.len());
                let expected: Vec<Entry> = entries.range(before..).cloned().collect();
                let reading = wal.read_entries(
                    GroupId(group as u32),
                    LogIndex(dropped + before as u64 + 1),
                    usize::MAX,
                );
                // What happens after the call changes nothing.
                for _ in 0..rng.usize(1..8) {
                    let group = rng.usize(..3);
                    models[group].change(&mut wal, GroupId(group as u32), &mut rng);
                }
                wal.rewrite_oldest();
                wal.settle().await.unwrap();
                assert!(reading.await.unwrap() == expected, "seed {seed}, round {round}");
                read += expected.len();
                if round % 50 == 0 {
                    rewritten += wal.metrics().entries_rewritten;
                    wal.close().await.unwrap();
                    wal = reopened(&disk).await.0;
                }
            }
        });
    }
    assert!(read > 5_000 && rewritten > 100, "{read} were read, {rewritten} copied");
}

#[test]
fn a_read_keeps_its_segments_and_has_only_what_was_stable() {
    let (disk, mut sim) = (Disk::new(), SimDisk::new(1, Faults::default()));
    block_on(&disk, &mut sim, None, async {
        two_groups(&disk).await;
        let (mut wal, recovered) = reopened(&disk).await;
        let group = GroupId(1);
        assert_eq!(wal.read_entries(group, LogIndex(1), 1).await.unwrap().len(), 1);
        wal.append_entries(group, LogIndex(0), &[entry(3, b"not stable")]);
        let reading = wal.read_entries(group, LogIndex(1), usize::MAX);
        wal.release(GroupId(2));
        for index in 4..100 {
            wal.append_entries(group, LogIndex(0), &[entry(index, &[1; 10_000])]);
            wal.append_first(group, LogIndex(index), Term(1));
            wal.settle().await.unwrap();
        }
        assert_eq!(reading.await.unwrap(), recovered.groups[&group].entries);
        wal.settle().await.unwrap();
        assert!(wal.metrics().segments_recycled > 10);
        assert_eq!(wal.read_entries(group, LogIndex(1), usize::MAX).await.unwrap(), []);
    });
}

#[test]
fn a_flipped_bit_is_told_with_its_place_to_who_reads_that_block() {
    let (disk, mut sim) = (Disk::new(), SimDisk::new(1, Faults::default()));
    block_on(&disk, &mut sim, None, two_groups(&disk));
    let (wal, recovered) = block_on(&disk, &mut sim, None, reopened(&disk));
    sim.image_mut().flip("log-0000/segment-00000000", 4096 + 700, 3);
    let mut read =
        |group| block_on(&disk, &mut sim, None, wal.read_entries(GroupId(group), LogIndex(1), usize::MAX));
    let Err(ReadError::Damaged(damage)) = read(1) else { panic!("it was not found") };
    assert_eq!((damage.file.as_str(), damage.offset), ("log-0000/segment-00000000", 4096 + 512));
    assert_eq!(read(2).unwrap(), recovered.groups[&GroupId(2)].entries);
}
