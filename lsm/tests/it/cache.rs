//! What trees of one core leave to each other in the block cache.

use pinion_lsm::{Boundary, Cell, Get, Options, Timestamp, Tree, TreeId};
use pinion_wal::LogIndex;
use pinion_wal::disk::sim::{Faults, SimDisk};

use crate::disk::{World, key};

/// How many of its rows are read without the disk.
fn cached(tree: &Tree) -> usize {
    let is_cached = |number: &u64| {
        let key = key(*number);
        matches!(tree.get(&key, Tree::hash(&key), Timestamp(9), |_, _| ()), Get::Found(()))
    };
    (0..200).filter(is_cached).count()
}

/// Two trees with a block for each of 200 rows, which are too long for the row cache, and an empty cache that holds nearly one of them.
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
        tree.seal(Boundary { index: LogIndex(1), ..Boundary::default() });
        tree
    });
    world.run();
    engine.cache().resize(840 << 10);
    (world, trees)
}

/// Whoever reads much takes what lies idle, but nothing below the floor of another tree: 105 KiB, which are its meta and 22 blocks.
#[test]
fn a_hot_tree_pushes_no_other_below_its_floor() {
    let (mut world, [hot, quiet]) = two_trees();
    assert!((0..200).all(|number| world.get(&quiet, &key(number), 9).is_ok()));
    assert!(cached(&quiet) > 180);
    for number in (0..200).cycle().take(2_000) {
        assert!(world.get(&hot, &key(number), 9).is_ok());
        cached(&hot);
    }
    assert_eq!(cached(&quiet), 22);
}

/// Without the ceiling the second tree keeps its floor, an eighth of the cache.
#[test]
fn a_hot_tree_keeps_no_more_than_its_ceiling_of_what_another_needs() {
    let (mut world, [hot, other]) = two_trees();
    for number in (0..200).cycle().take(600) {
        assert!(world.get(&hot, &key(number), 9).is_ok());
        cached(&hot);
    }
    assert!(cached(&hot) > 180, "what nobody else needs is not withheld");
    for number in (0..100).cycle().take(1_000) {
        assert!(world.get(&other, &key(number), 9).is_ok());
        cached(&hot);
    }
    let held = [cached(&hot), cached(&other)];
    assert!((130..=152).contains(&held[0]) && held[1] > 40, "{held:?} rows");
}
