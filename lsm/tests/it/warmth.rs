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
    world.engine.set_pool_bytes(1 << 20);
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
    let read = (1..12_000_u64).step_by(600);
    for index in 1..7 {
        // The last flush writes the rows of the first anew.
        for key in (index % 5..12_000).step_by(5).map(u64::to_be_bytes) {
            tree.put(&key, Tree::hash(&key), Timestamp(index), Cell::Inline(&[7; 20]));
        }
        tree.seal(FlushPoint { index: LogIndex(index), ..FlushPoint::default() });
        tree.set_safe_point(Timestamp(index));
        world.run();
        if index == 1 {
            read.clone().for_each(|number| drop(world.get(&tree, &number.to_be_bytes(), 1)));
            assert!(read.clone().all(is_cached));
        }
    }
    assert_eq!(tree.metrics().level_tables[0], 0);
    assert!(read.clone().all(is_cached));
    assert!(!read.map(|number| number + 300).any(is_cached));
}
