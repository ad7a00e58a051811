//! What trees of one core leave to each other in the block cache.

use pinion_lsm::{Boundary, Cell, Get, Options, Timestamp, Tree, TreeId};
use pinion_wal::LogIndex;
use pinion_wal::disk::sim::{Faults, SimDisk};

use crate::disk::{World, expected, fill, key, sim};

/// How many of the rows that [`fill`] wrote are read without the disk.
fn cached(tree: &Tree) -> usize {
    let is_cached = |number: &u64| {
        let key = key(*number);
        matches!(tree.get(&key, Tree::hash(&key), Timestamp(9), |_, _| ()), Get::Found(()))
    };
    (0..200).filter(is_cached).count()
}

fn read_all(world: &mut World<SimDisk>, tree: &Tree) {
    for number in 0..200 {
        assert_eq!(world.get(tree, &key(number), 9), Ok(expected(number, 1)));
    }
}

/// Whoever reads much takes what lies idle, but nothing below the floor of another tree.
#[test]
fn a_hot_tree_pushes_no_other_below_its_floor() {
    let mut world = sim(Faults::default());
    let engine = world.engine.clone();
    let mut open = |id: u32| {
        let engine = engine.clone();
        let tree = world.wait(async move { engine.open_tree(TreeId(id)).await }).unwrap().0;
        fill(&tree, 1, 1);
        tree
    };
    let (quiet, hot): (Tree, Vec<Tree>) = (open(16), (17..21).map(&mut open).collect());
    world.run();
    read_all(&mut world, &quiet);
    assert_eq!(cached(&quiet), 200);
    let bytes_of_all = world.engine.cache().metrics().used_bytes;

    // One tree and a half of five fit, so a floor is less than a tenth of one tree's rows.
    world.engine.cache().resize(bytes_of_all * 3 / 10);
    for _ in 0..5 {
        hot.iter().for_each(|tree| read_all(&mut world, tree));
    }
    let left = cached(&quiet);
    assert!((5..100).contains(&left), "{left} of 200 rows");
}

/// Without the ceiling the second tree keeps its floor, an eighth of the cache.
#[test]
fn a_hot_tree_keeps_no_more_than_its_ceiling_of_what_another_needs() {
    let options = Options { block_bytes: 2_000, blob_bytes_min: usize::MAX, ..Options::default() };
    let mut world = World::with(SimDisk::new(1, Faults::default()), "", options);
    let engine = world.engine.clone();
    engine.cache().resize(0);
    let [hot, other] = [16, 17].map(|id| {
        let tree = world.wait(engine.open_tree(TreeId(id))).unwrap().0;
        // A block for each row, which is too long for the row cache.
        (0..200)
            .map(key)
            .for_each(|key| tree.put(&key, Tree::hash(&key), Timestamp(1), Cell::Inline(&[7; 3_900])));
        tree.seal(Boundary { index: LogIndex(1), ..Boundary::default() });
        tree
    });
    world.run();
    engine.cache().resize(840 << 10);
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
