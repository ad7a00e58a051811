//! What trees of one core leave to each other in the block cache.

use std::task::{Context, Waker};

use pinion_io::Mono;
use pinion_lsm::{Cell, FlushPoint, Get, Options, Timestamp, Tree, TreeId};
use pinion_testkit::disk::{Faults, SimDisk};
use pinion_wal::LogIndex;

use crate::disk::{World, key};

/// How many of its rows are read without the disk.
fn cached(tree: &Tree) -> usize {
    let is_cached = |number: &u64| {
        let key = key(*number);
        matches!(tree.get(&key, Tree::hash(&key), Timestamp(9), |_, _| ()), Get::Found(()))
    };
    (0..200).filter(is_cached).count()
}

/// Two trees with a block for each of 200 rows, and an empty cache that holds nearly one of them.
fn two_trees() -> (World<SimDisk>, [Tree; 2]) {
    let options = Options { block_bytes: 2_000, blob_bytes_min: usize::MAX, ..Options::default() };
    let mut world = World::with(SimDisk::new(1, Faults::default()), "", options);
    let engine = world.engine.clone();
    engine.cache().resize(0);
    let trees = [16, 17].map(|id| {
        let tree = world.wait(engine.open_tree(TreeId(id))).expect("it is new").0;
        (0..200)
            .map(key)
            .for_each(|key| tree.put(&key, Tree::hash(&key), Timestamp(1), Cell::Inline(&[7; 3_900])));
        tree.seal(FlushPoint { index: LogIndex(1), ..FlushPoint::default() });
        tree
    });
    world.run();
    engine.cache().resize(840 << 10);
    (world, trees)
}

/// Reads a row. If the engine has a tick while the disk works, the reader has nothing left to push out.
fn read(world: &mut World<SimDisk>, tree: &Tree, number: u64, ticks: bool) {
    let key = key(number);
    let Get::OnDisk(probe) = tree.get(&key, Tree::hash(&key), Timestamp(9), |_, _| ()) else { return };
    let mut read = std::pin::pin!(tree.read(probe));
    assert!(read.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
    if ticks {
        world.engine.tick(Mono(0).plus_millis(world.now));
    }
    let before = world.engine.cache().metrics();
    assert!(world.wait(read).is_ok());
    let after = world.engine.cache().metrics();
    assert!(!ticks || after.meta_bytes > before.meta_bytes || after.evicted == before.evicted);
}

/// Whoever reads much takes what lies idle, but nothing below the floor of another tree: 105 KiB, which are its meta and 22 blocks.
#[test]
fn a_hot_tree_pushes_no_other_below_its_floor() {
    for ticks in [false, true] {
        let (mut world, [hot, quiet]) = two_trees();
        (0..200).for_each(|number| read(&mut world, &quiet, number, ticks));
        assert!(cached(&quiet) > 180);
        for number in (0..200).cycle().take(2_000) {
            read(&mut world, &hot, number, ticks);
            cached(&hot);
        }
        assert_eq!(cached(&quiet), 22);
    }
}

/// Without the ceiling the second tree keeps its floor, an eighth of the cache.
#[test]
fn a_hot_tree_keeps_no_more_than_its_ceiling_of_what_another_needs() {
    for ticks in [false, true] {
        let (mut world, [hot, other]) = two_trees();
        for number in (0..200).cycle().take(600) {
            read(&mut world, &hot, number, ticks);
            cached(&hot);
        }
        assert!(cached(&hot) > 180, "what nobody else needs is not withheld");
        for number in (0..100).cycle().take(1_000) {
            read(&mut world, &other, number, ticks);
            cached(&hot);
        }
        let held = [cached(&hot), cached(&other)];
        assert!((130..=152).contains(&held[0]) && held[1] > 40, "{held:?} rows");
    }
}

/// O1
#[test]
fn the_slab_gives_up_free_regions_for_indexes_on_the_heap() {
    let (mut world, [tree, _]) = two_trees();
    let cache = world.engine.cache().clone();
    cache.resize(4 << 20);
    world.engine.set_pool_bytes(16 << 20);
    world.engine.warm(16 << 20);
    assert_eq!(cache.slab().mapped_bytes(), 16 << 20);
    read(&mut world, &tree, 0, false);
    world.run();
    assert_eq!(cache.slab().mapped_bytes(), 14 << 20);
}
