use std::collections::BTreeSet;

use pinion_io::crypto::{KeyError, KeyInUse, KeyRing, Keys, WRAPPED_KEY_BYTES};
use pinion_io::disk::{BLOCK_BYTES, Driver};

use super::*;
use crate::log::format::{Block, inspect, seal_block};

const MARKER: &[u8] = b"secret-marker";
const SEGMENT: &str = "log-0000/segment-00000000";
/// Never truncates, so its entries have to be copied forward.
const IDLE: GroupId = GroupId(1);
const BUSY: GroupId = GroupId(2);

struct Log {
    disk: Disk,
    sim: SimDisk,
    wal: Wal,
    now: Mono,
}

fn keys(number: u64) -> Keys {
    Keys::simulated(KeyRing::simulated(number), number)
}

fn open(image: &Image, keys: &Keys) -> Result<(Log, Recovered), OpenError> {
    let (disk, mut sim) =
        (Disk::new().with_keys(keys.clone()), SimDisk::from_image(image.clone(), 1, Faults::default()));
    let (wal, recovered) = block_on(&disk, &mut sim, None, Wal::open(&disk, LogId(0), Options::tiny()))?;
    Ok((Log { disk, sim, wal, now: Mono(1) }, recovered))
}

impl Log {
    /// A log with segments that are needed, ready and resting.
    fn filled(keys: &Keys) -> Self {
        let (mut log, _) = open(&Image::default(), keys).unwrap();
        let data = MARKER.repeat(500);
        log.wal.append_entries(IDLE, LogIndex(0), &[entry(1, MARKER)]);
        for index in 1..=150 {
            log.wal.append_entries(BUSY, LogIndex(0), &[entry(index, &data)]);
            log.run(5);
        }
        log.wal.append_first(BUSY, LogIndex(140), Term(1));
        log.wal.rewrite(IDLE);
        log.run(50);
        assert!(log.wal.metrics().segments_recycled > 2);
        log
    }

    fn run(&mut self, millis: u64) {
        for _ in 0..4 * millis {
            self.now = self.now.plus_micros(250);
            self.wal.poll(self.now).unwrap();
            self.wal.flush(self.now, true);
            Driver::drive(&mut self.sim, &self.disk);
        }
        self.wal.check();
    }

    fn run_until_rekeyed(&mut self) {
        let keys = self.disk.keys();
        for _ in 0..5_000 {
            self.run(1);
            if keys.in_use().iter().all(|(id, _)| *id == keys.current()) {
                return;
            }
        }
        panic!("still in use: {:?}", keys.in_use());
    }

    fn image(&self) -> Image {
        self.sim.crashed(Pattern::Nothing, 1)
    }
}

fn contains(image: &Image, bytes: &[u8]) -> bool {
    let has = |path: &str| image.contents(path).unwrap().windows(bytes.len()).any(|part| part == bytes);
    image.paths().iter().any(|(path, _)| has(path))
}

fn assert_whole(recovered: &Recovered) {
    assert!(recovered.damage.is_empty());
    assert_eq!(recovered.groups[&IDLE].entries[0].data, MARKER);
    let entries = &recovered.groups[&BUSY].entries;
    assert!(entries.len() == 11 && entries.iter().all(|entry| entry.data == MARKER.repeat(500)));
}

#[test]
fn encrypted_entries_are_recovered_and_read_back() {
    let mut log = Log::filled(&keys(0));
    let read = block_on(&log.disk, &mut log.sim, None, log.wal.read_entries(IDLE, LogIndex(1), 1));
    assert_eq!(read.unwrap()[0].data, MARKER);
    assert!(!contains(&log.image(), MARKER));
    assert_whole(&open(&log.image(), &keys(0)).unwrap().1);
}

#[test]
fn conversion_leaves_no_plaintext_in_any_segment_file() {
    let plain = Log::filled(&Keys::default()).image();
    assert!(contains(&plain, MARKER));
    let (mut log, _) = open(&plain, &keys(0)).unwrap();
    log.run(30);
    // A crash in the middle of the conversion.
    let (mut log, _) = open(&log.image(), &keys(0)).unwrap();
    assert_eq!(log.disk.keys().in_use().len(), 2);
    log.run_until_rekeyed();
    assert!(!contains(&log.image(), MARKER));
    let (log, recovered) = open(&log.image(), &keys(0)).unwrap();
    assert_whole(&recovered);
    assert_eq!(log.disk.keys().in_use().len(), 1, "a finished conversion is not repeated");
}

#[test]
fn a_key_can_be_removed_only_after_the_log_is_rewritten() {
    let (old, keys) = (KeyRing::simulated(0).current().unwrap(), keys(0));
    let mut log = Log::filled(&keys);
    let mut without = KeyRing::simulated(1);
    without.remove(old).unwrap();
    keys.replace(KeyRing::simulated(1)).unwrap();
    assert_eq!(keys.replace(without.clone()), Err(KeyInUse(old)));
    assert!(contains(&log.image(), &old.0.to_le_bytes()));
    log.run_until_rekeyed();
    assert!(!contains(&log.image(), &old.0.to_le_bytes()));
    assert_eq!(keys.replace(without.clone()), Ok(()));
    assert_whole(&open(&log.image(), &Keys::simulated(without, 1)).unwrap().1);
}

#[test]
fn a_trickle_of_writes_does_not_slow_the_cleanup_to_its_own_rate() {
    let keys = keys(0);
    let (disk, mut sim) = (Disk::new().with_keys(keys.clone()), SimDisk::new(1, Faults::default()));
    let options = Options {
        segment_bytes: 1 << 20,
        retained_bytes_max: 8 << 20,
        quiet_millis: 1_000,
        ..Options::tiny()
    };
    let (wal, _) = block_on(&disk, &mut sim, None, Wal::open(&disk, LogId(0), options)).unwrap();
    let mut log = Log { disk, sim, wal, now: Mono(1) };
    log.run(100);
    for index in 1..=30 {
        log.wal.append_entries(BUSY, LogIndex(0), &[entry(index, MARKER)]);
        log.run(100);
        keys.replace(KeyRing::simulated(1)).unwrap();
    }
    assert_eq!(keys.in_use().len(), 1);
}

#[test]
fn a_decrypted_log_opens_without_a_key_file() {
    let (mut log, _) = open(&Log::filled(&keys(0)).image(), &keys(2)).unwrap();
    log.run_until_rekeyed();
    assert_whole(&open(&log.image(), &Keys::default()).unwrap().1);
}

#[test]
fn a_missing_key_is_named_and_changes_nothing() {
    let (image, id) = (Log::filled(&keys(0)).image(), KeyRing::simulated(0).current().unwrap());
    let other = Keys::simulated(KeyRing::with_key([9; 32]), 1);
    for (keys, error) in [(Keys::default(), KeyError::NoKeyFile(id)), (other, KeyError::Missing(id))] {
        let (disk, mut sim) =
            (Disk::new().with_keys(keys), SimDisk::from_image(image.clone(), 1, Faults::default()));
        let opened = block_on(&disk, &mut sim, None, Wal::open(&disk, LogId(0), Options::tiny()));
        assert_eq!(opened.err(), Some(OpenError::Key { file: "log-0000".into(), error }));
        assert!(image.paths().iter().all(|(path, _)| sim.image().contents(path) == image.contents(path)));
    }
}

/// A log with entries that all lie in the first sector of its first block.
fn short_log(image: &Image, seed: u64) -> Image {
    let (mut log, _) = open(image, &Keys::simulated(KeyRing::simulated(0), seed)).unwrap();
    log.wal.append_entries(IDLE, LogIndex(0), &[entry(1, MARKER), entry(2, MARKER)]);
    log.run(20);
    log.image()
}

#[test]
fn cloned_disks_share_no_data_key_and_nonce() {
    let empty = open(&Image::default(), &keys(0)).unwrap().0.image();
    let id = KeyRing::simulated(0).current().unwrap().0.to_le_bytes();
    let mut used = BTreeSet::new();
    for seed in [1, 2] {
        let bytes = short_log(&empty, seed).contents(SEGMENT).unwrap();
        used.extend(
            bytes.windows(WRAPPED_KEY_BYTES + 8).filter(|part| part.starts_with(&id)).map(<[u8]>::to_vec),
        );
    }
    assert_eq!(used.len(), 4);
}

#[test]
fn a_modified_entry_with_correct_checksums_is_refused() {
    // The block header, the end of the summaries, and then the record: its term, and its ciphertext.
    for at in [64 + 48 + 24, 64 + 48 + 48 + WRAPPED_KEY_BYTES + 8] {
        let mut image = short_log(&Image::default(), 1);
        let modify = |bytes: &mut [u8]| {
            let block: &mut [u8; BLOCK_BYTES] = bytes.try_into().unwrap();
            let Block::Valid(header) = inspect(block) else { panic!("the block was written") };
            block[at] ^= 2;
            seal_block(block, &header);
        };
        image.damage(SEGMENT, 0, modify, BLOCK_BYTES);
        let refused = OpenError::NotAuthentic { file: SEGMENT.into(), group: IDLE, index: LogIndex(1) };
        assert_eq!(open(&image, &keys(0)).err(), Some(refused));
    }
}

#[test]
fn crashes_failures_and_flips_with_key_changes_lose_nothing() {
    let crashes = run(&Plan { every: 8, ..plan(Workload::Rekey, 1, 500) });
    let failures = fail_nth(&Plan { every: 7, ..plan(Workload::Rekey, 1, 250) }, false);
    let flips = flip(&Plan { every: 1_999, ..plan(Workload::Rekey, 1, 200) });
    for report in [crashes, failures, flips] {
        println!("{report}");
        assert!(report.failures.is_empty() && report.points + report.injections > 0, "{report}");
    }
}
