//! What readers have in the cache stays there while tables are replaced.

use pinion_io::disk::OpKind;
use pinion_lsm::{Cell, FlushPoint, Get, Options, Timestamp, Tree};
use pinion_testkit::disk::{Fault, Faults, Rule, SimDisk};
use pinion_wal::LogIndex;

use crate::disk::{World, expected, fill, key, sim};

/// Nobody waits for the disk to read what was just flushed, nor what was hot before a compaction.
#[test]
fn new_and_hot_rows_are_read_without_the_disk() {
    let mut world = sim(Faults::default());
    let (tree, _) = world.open().expect("a working disk");
    let unreadable = Rule {
        kind: Some(OpKind::Read),
        path_part: String::new(),
        nth: 1,
        for_ever: true,
        fault: Fault::Error(5),
    };
    for index in 1..9 {
        fill(&tree, index, index);
        world.run();
        world.driver.set_faults(Faults { rules: vec![unreadable.clone()], ..Faults::default() });
        for number in 0..200 {
            let found = world.get(&tree, &key(number), index);
            assert_eq!(
                found.expect("it is cached"),
                expected(number, index),
                "row {number} after {index} flushes"
            );
        }
        world.driver.set_faults(Faults::default());
    }
    assert!(tree.metrics().work.compactions > 0);
}

/// O4: who reads a row that is in memory does not wait for the disk after its flush, nor after a compaction, also while others fill the
/// cache.
#[test]
fn rows_that_were_read_in_memory_stay_in_the_cache() {
    const CACHED: u64 = 4_000;
    const ROWS: u64 = 2_000;
    let mut world = sim(Faults::default());
    let (tree, _) = world.open().expect("a working disk");
    let put = |numbers: std::ops::Range<u64>, index| {
        for number in numbers {
            let key = number.to_be_bytes();
            tree.put(&key, Tree::hash(&key), Timestamp(index), Cell::Inline(&[7; 1 << 10]));
        }
        tree.seal(FlushPoint { index: LogIndex(index), ..FlushPoint::default() });
    };
    // More than is kept of new rows because nobody needs the room.
    put(0..CACHED, 1);
    world.run();
    let read = CACHED..CACHED + ROWS / 10;
    put(CACHED..CACHED + ROWS, 2);
    for number in read.clone() {
        assert!(world.get(&tree, &number.to_be_bytes(), 2).expect("it is in memory").is_some());
    }
    world.run();
    let fault = Fault::Error(5);
    let rule = Rule { kind: Some(OpKind::Read), path_part: String::new(), nth: 1, for_ever: true, fault };
    for index in 3..6 {
        world.driver.set_faults(Faults { rules: vec![rule.clone()], ..Faults::default() });
        let mut is_cached = |number: u64| world.get(&tree, &number.to_be_bytes(), index).is_ok();
        assert!(read.clone().all(&mut is_cached), "a row that was read is on the disk alone");
        let others = (read.end + 10..CACHED + ROWS).filter(|&number| is_cached(number)).count();
        assert_eq!(others, 0, "rows that nobody read took room in the cache");
        world.driver.set_faults(Faults::default());
        put(index..index + 1, index);
        world.run();
    }
    assert!(tree.metrics().work.compactions > 0);
}

/// O4: a compaction spreads the rows of a block over many, and keeps those cached into which the rows go that were read.
#[test]
fn scattered_rows_stay_in_the_cache_through_compactions() {
    let options = Options { level0_tables_compact: 3, ..Options::default() };
    let mut world = World::with(SimDisk::new(1, Faults::default()), "", options);
    let (tree, _) = world.open().expect("a working disk");
    let is_cached = |number: u64| {
        let key = number.to_be_bytes();
        matches!(tree.get(&key, Tree::hash(&key), Timestamp::MAX, |_, _| ()), Get::Found(()))
    };
    let read = (1..12_000).step_by(600);
    for index in 1..7 {
        // The last flush writes the rows of the first anew.
        for key in (index % 5..12_000).step_by(5).map(u64::to_be_bytes) {
            tree.put(&key, Tree::hash(&key), Timestamp(index), Cell::Inline(&[7; 20]));
        }
        tree.seal(FlushPoint { index: LogIndex(index), ..FlushPoint::default() });
        tree.set_safe_point(Timestamp(index));
        world.run();
        assert!(index > 1 || read.clone().all(is_cached), "new rows are kept");
    }
    assert_eq!(tree.metrics().level_tables[0], 0);
    assert!(read.clone().all(is_cached));
    assert!(!read.map(|number| number + 300).any(is_cached));
}
