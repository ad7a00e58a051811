//! How fast the background writes.

use pinion_io::Mono;
use pinion_io::disk::Driver;
use pinion_lsm::{Cell, Compression, FlushPoint, Options, Timestamp, Tree};
use pinion_testkit::disk::{Faults, SimDisk};
use pinion_wal::LogIndex;

use crate::disk::{World, key};

const ROW_BYTES: usize = 1 << 10;
const ROWS: u64 = 4 << 10;
const BYTES_PER_SECOND: u64 = 8 << 20;

/// Milliseconds that it takes to flush 4 MiB of rows, and to compact as many, when dirty rows may take `dirty_bytes_max`
/// and level 0 is full with so many tables, beside a log that writes so much in a second.
fn millis(dirty_bytes_max: usize, level0_tables_max: usize, log_bytes: u64) -> [u64; 2] {
    let options = Options {
        disk_bytes_per_second: BYTES_PER_SECOND,
        dirty_bytes_seal: dirty_bytes_max / 2,
        dirty_bytes_max,
        level0_tables_compact: 2,
        level0_tables_max,
        compression: Compression::None,
        compression_last: Compression::None,
        ..Options::default()
    };
    let mut world = World::with(SimDisk::new(1, Faults::default()), "", options);
    let (tree, _) = world.open().expect("it is new");
    let mut now = Mono::default().plus_millis(1);
    world.engine.tick(now);
    let mut flush = |index| {
        for number in 0..ROWS {
            let key = key(number);
            tree.put(&key, Tree::hash(&key), Timestamp(index), Cell::Inline(&[7; ROW_BYTES]));
        }
        tree.seal(FlushPoint { index: LogIndex(index), ..FlushPoint::default() });
        let begun = now;
        let mut flushed = None;
        while !tree.is_idle() {
            world.tasks.run_all();
            while Driver::drive(&mut world.driver, &world.disk) > 0 {
                world.tasks.run_all();
            }
            if tree.flushed().index == LogIndex(index) {
                flushed.get_or_insert(now);
            }
            now = now.plus_millis(1);
            world.engine.tick(now);
            world.engine.note_log_bytes(now.0 / 1_000_000 * log_bytes / 1_000);
        }
        let flushed = flushed.expect("an idle tree has flushed");
        [flushed.nanos_since(begun) / 1_000_000, now.nanos_since(flushed) / 1_000_000]
    };
    let alone = flush(1);
    assert!(alone[1] <= 2, "one table is not compacted, but that took {} ms", alone[1]);
    let [flushed, compacted] = flush(2);
    // The compaction reads and writes both versions of each row.
    [flushed, compacted / 4]
}

/// O4: flushes and compactions write no faster than they are asked to while there is room for what comes meanwhile, and as fast as they
/// can when there is little.
#[test]
fn the_background_takes_its_time_while_there_is_room() {
    let bytes = ROWS * ROW_BYTES as u64;
    let whole = bytes * 1_000 / BYTES_PER_SECOND;
    let is_paced = |millis: u64| (whole * 9 / 10..whole * 12 / 10).contains(&millis);
    let [flush, compaction] = millis(1 << 30, 100, 0);
    assert!(is_paced(flush) && is_paced(compaction), "{flush} and {compaction} ms");
    let [flush, compaction] = millis(1 << 30, 100, BYTES_PER_SECOND / 2);
    assert!(is_paced(flush / 2) && is_paced(compaction / 2), "{flush} and {compaction} ms beside a log");
    // The epoch alone is three quarters of the budget.
    let [flush, compaction] = millis(bytes as usize * 5 / 4, 100, 0);
    assert!(flush < whole / 20 && is_paced(compaction), "{flush} and {compaction} ms");
    // Half way to a full level 0.
    let [flush, compaction] = millis(1 << 30, 3, 0);
    assert!(is_paced(flush) && compaction < whole / 20, "{flush} and {compaction} ms");
}

/// O4: beside a log that writes little a table is written in small pieces, without a pause; else at once.
#[test]
fn tables_are_written_with_write_pacing_beside_a_log_that_writes_little() {
    // Every operation of the disk takes a millisecond. Answers those of a flush, and the most bytes in one.
    let flush_beside = |log_bytes: u64| {
        let options = Options { compression: Compression::None, ..Options::default() };
        let mut world = World::with(SimDisk::new(1, Faults::default()), "", options);
        let (tree, _) = world.open().expect("it is new");
        for key in (0..ROWS).map(key) {
            tree.put(&key, Tree::hash(&key), Timestamp(1), Cell::Inline(&[7; ROW_BYTES]));
        }
        let (mut millis, mut most_bytes) = (0, 0);
        while tree.flushed().index < LogIndex(1) {
            millis += 1;
            world.engine.tick(Mono::default().plus_millis(millis));
            world.engine.note_log_bytes(millis * log_bytes / 1_000);
            if millis == 1_000 {
                tree.seal(FlushPoint { index: LogIndex(1), ..FlushPoint::default() });
            }
            let before = tree.metrics().work.written_bytes;
            world.tasks.run_all();
            most_bytes = most_bytes.max(tree.metrics().work.written_bytes - before);
            Driver::drive(&mut world.driver, &world.disk);
        }
        drop(tree);
        let (tree, _) = world.open().expect("it is whole");
        assert!((0..ROWS).all(|number| world.get(&tree, &key(number), 1).unwrap().is_some()));
        (millis - 1_000, most_bytes >> 10)
    };
    let [silent, trickle, little, much] = [0, 80 << 10, 1 << 20, 100 << 20].map(flush_beside);
    assert!(silent == much && matches!(silent, (..100, 256)), "{silent:?} {much:?}");
    assert!(trickle == little && matches!(little, (100..175, 64)), "{trickle:?} {little:?}");
}
