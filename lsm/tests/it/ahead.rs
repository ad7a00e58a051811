//! What is read of tables that are not cached.

use pinion_io::disk::OpKind;
use pinion_lsm::{Cell, Compression, FlushPoint, Get, IoClass, KeyRange, Options, Timestamp, Tree};
use pinion_testkit::disk::{Fault, Faults, Pattern, Rule, SimDisk};
use pinion_wal::LogIndex;

use crate::disk::World;

const ROWS: u32 = 20_000;

/// Some 600 blocks in several tables, just opened.
fn cold() -> (World<SimDisk>, Tree) {
    cold_under(Options { table_bytes: 1 << 20, compression: Compression::None, ..Options::default() })
}

fn cold_under(options: Options) -> (World<SimDisk>, Tree) {
    let mut world = World::with(SimDisk::new(1, Faults::default()), "", options.clone());
    let (tree, _) = world.open().expect("it is new");
    for key in (0..ROWS).map(u32::to_be_bytes) {
        tree.put(&key, Tree::hash(&key), Timestamp(1), Cell::Inline(&key.repeat(25)));
    }
    tree.seal(FlushPoint { index: LogIndex(1), ..FlushPoint::default() });
    world.run();
    let disk = SimDisk::from_image(world.driver.crashed(Pattern::Nothing, 1), 1, Faults::default());
    let mut world = World::with(disk, "", options);
    let (tree, _) = world.open().expect("it was flushed");
    (world, tree)
}

/// Checks so many rows from one end; answers how many operations of the disk that took.
fn walk(world: &mut World<SimDisk>, tree: &Tree, rows: u32, is_backward: bool) -> u64 {
    let (before, mut cursor) = (world.driver.completed(), tree.cursor(KeyRange::default(), Timestamp::MAX));
    world.wait(async {
        for number in 0..rows {
            let key = if is_backward { ROWS - 1 - number } else { number }.to_be_bytes();
            let row = if is_backward { cursor.prev().await } else { cursor.next().await };
            let row = row.expect("it can be read").expect("there is another");
            assert_eq!((row.key, row.value), (&key[..], &key.repeat(25)[..]));
        }
    });
    world.driver.completed() - before
}

#[test]
fn a_long_walk_reads_many_blocks_at_a_time_both_ways() {
    for is_backward in [false, true] {
        let (mut world, tree) = cold();
        let reads = walk(&mut world, &tree, ROWS, is_backward);
        let blocks = tree.metrics().reads.data.misses;
        assert!(reads * 10 < blocks, "{reads} reads for {blocks} blocks");
        assert_eq!(walk(&mut world, &tree, ROWS, is_backward), 0, "all of them are cached");
    }
}

#[test]
fn a_long_walk_reads_many_values_of_blob_files_at_a_time_both_ways() {
    for is_backward in [false, true] {
        let (mut world, tree) =
            cold_under(Options { blob_bytes_min: 1, blob_file_bytes: 64 << 10, ..Options::default() });
        let reads = walk(&mut world, &tree, ROWS, is_backward);
        assert_eq!(tree.metrics().reads.values.misses, ROWS.into());
        assert!(reads * 20 < ROWS.into(), "{reads} reads");
    }
}

#[test]
fn what_readers_fetch_takes_tokens_and_what_they_find_does_not() {
    let (mut world, tree) = cold();
    for _ in 0..2 {
        walk(&mut world, &tree, ROWS, false);
        world.run();
        let (taken, stored) =
            (world.engine.token_use(IoClass::Read).bytes, tree.metrics().level_bytes.iter().sum());
        assert!(taken.abs_diff(stored) < stored / 8, "{taken} bytes for {stored}");
    }
}

#[test]
fn more_cache_would_spare_reads_that_come_again_and_none_of_a_scan() {
    let spared = |cache_bytes, walks| {
        let (mut world, tree) = cold();
        world.engine.cache().resize(cache_bytes);
        (0..walks).for_each(|_| _ = walk(&mut world, &tree, ROWS, false));
        world.engine.cache().metrics().spared_by_tib
    };
    assert_eq!([spared(2 << 20, 1), spared(4 << 20, 3)], [0, 0]);
    assert!(spared(2 << 20, 3) > 0);
}

#[test]
fn what_is_read_ahead_counts_for_the_cache() {
    let (mut world, tree) = cold();
    world.engine.cache().resize(0);
    assert!(walk(&mut world, &tree, 2_000, false) > tree.metrics().reads.data.misses);
}

/// The sector that fails may lie beyond the rows that are wanted.
#[test]
fn a_walk_goes_on_when_reading_ahead_fails() {
    let (mut world, tree) = cold();
    let (kind, path_part) = (Some(OpKind::Read), String::new());
    let rule = Rule { kind, path_part, nth: 8, for_ever: false, fault: Fault::Error(5) };
    world.driver.set_faults(Faults { rules: vec![rule], ..Faults::default() });
    assert!(walk(&mut world, &tree, 5_000, false) > 8);
}

#[test]
fn a_cache_that_is_smaller_than_the_index_of_a_table_keeps_what_is_asked_for() {
    let is_cached_with = |partition_blocks| {
        let options = Options { block_bytes: 128, partition_blocks, ..Options::default() };
        let (mut world, tree) = cold_under(options);
        world.engine.cache().resize(64 << 10);
        let key = 77u32.to_be_bytes();
        assert!(world.get(&tree, &key, 1).expect("it can be read").is_some());
        matches!(tree.get(&key, Tree::hash(&key), Timestamp(1), |_, _| ()), Get::Found(()))
    };
    assert_eq!([Options::default().partition_blocks, usize::MAX].map(is_cached_with), [true, false]);
}
