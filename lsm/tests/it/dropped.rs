//! What goes without a write: whole trees, dead tables, old versions.

use pinion_lsm::{Cell, FlushPoint, KeyRange, OpenError, Timestamp, Tree};
use pinion_testkit::disk::{Faults, Pattern, SimDisk};
use pinion_wal::LogIndex;

use crate::disk::{TREE, World, expected, fill, key, sim};

/// D5: a dropped tree does not come back, and an interrupted removal is finished later.
#[test]
fn a_dropped_tree_is_gone() {
    let mut world = sim(Faults::default());
    let (tree, _) = world.open().unwrap();
    fill(&tree, 1, 1);
    world.run();
    let engine = world.engine.clone();
    let refused = world.wait(async move { engine.drop_tree(TREE).await });
    assert_eq!(refused, Err(OpenError::AlreadyOpen(TREE)));
    drop(tree);
    let before = world.driver.image().clone();
    let mut point = 0;
    loop {
        let mut again = World::new(SimDisk::from_image(before.clone(), 1, Faults::default()));
        again.driver.halt_after(Some(point));
        let engine = again.engine.clone();
        let dropping = async move { engine.drop_tree(TREE).await };
        let done = pinion_io::disk::run_until(&again.disk, &mut again.driver, None, dropping);
        for pattern in pinion_testkit::disk::PATTERNS {
            let image = again.driver.crashed(pattern, point);
            let mut after = World::new(SimDisk::from_image(image, 1, Faults::default()));
            let engine = after.engine.clone();
            let trees = after.wait(async move {
                engine.remove_leftovers().await.unwrap();
                engine.list_trees().await.unwrap()
            });
            assert!(trees.is_empty() || trees == [TREE] && done.is_err());
            if trees == [TREE] {
                let (tree, flush_point) = after.open().unwrap();
                assert_eq!(flush_point.index, LogIndex(1));
                assert_eq!(after.get(&tree, &key(7), 9), Ok(expected(7, 1)));
            } else {
                assert!(after.driver.image().paths().is_empty());
            }
        }
        if done.is_ok() {
            break;
        }
        point += 1;
    }
    assert!(point > 5, "{point} points");
}

/// Who still reads a dropped tree takes no file of the one that follows under its number.
#[test]
fn a_reader_of_a_dropped_tree_takes_nothing_from_the_next() {
    let mut world = sim(Faults::default());
    let (tree, _) = world.open().unwrap();
    fill(&tree, 1, 1);
    world.run();
    let reader = tree.cursor(KeyRange::default(), Timestamp(9));
    (2..4).for_each(|index| fill(&tree, index, index));
    world.run();
    assert_eq!(tree.metrics().work.compactions, 1, "the reader holds a table that was replaced");
    drop(tree);
    let engine = world.engine.clone();
    world.wait(async move { engine.drop_tree(TREE).await }).unwrap();
    let (tree, _) = world.open().unwrap();
    fill(&tree, 1, 1);
    world.run();
    drop(reader);
    world.run();
    drop(tree);
    let (tree, _) = world.open().unwrap();
    assert_eq!(world.get(&tree, &key(7), 9), Ok(expected(7, 1)));
}

/// Also when nothing is written any more, and after a restart.
#[test]
fn old_versions_go_when_the_safe_point_has_passed_them() {
    let mut world = sim(Faults::default());
    let (tree, _) = world.open().unwrap();
    (1..4).for_each(|index| fill(&tree, index, index));
    world.run();
    let mut world =
        World::new(SimDisk::from_image(world.driver.crashed(Pattern::Nothing, 1), 2, Faults::default()));
    let (tree, _) = world.open().unwrap();
    for (safe_point, rows) in [(2, 600), (3, 200)] {
        tree.set_safe_point(Timestamp(safe_point));
        world.run();
        assert_eq!((tree.metrics().level_rows.iter().sum::<u64>(), tree.is_idle()), (rows, true));
        assert_eq!(world.get(&tree, &key(7), safe_point), Ok(expected(7, safe_point)));
    }
}

/// What is declared dead goes with its tables, without a compaction of them, once the safe point has passed it.
#[test]
fn dead_tables_go_at_once() {
    let mut world = sim(Faults::default());
    let (tree, _) = world.open().unwrap();
    for index in 1..6 {
        fill(&tree, index, index);
        world.run();
    }
    let tables = |world: &World<SimDisk>| {
        world.driver.image().paths().into_iter().filter(|(path, _)| path.ends_with(".table")).count()
    };
    let before = tables(&world);
    assert_eq!(tree.metrics().level_tables.iter().filter(|&&tables| tables > 1).count(), 2);
    tree.set_drop_below(b"another", Timestamp(5));
    tree.set_safe_point(Timestamp(4));
    tree.set_drop_below(b"", Timestamp(5));
    world.run();
    assert_eq!(tables(&world), before, "not passed yet");
    tree.set_drop_below(b"", Timestamp(4));
    world.run();
    assert_eq!(tables(&world), 1, "the table of the last versions");
    assert_eq!(world.get(&tree, &key(7), 9), Ok(expected(7, 5)));
    tree.set_drop_below(b"", Timestamp(5));
    tree.set_safe_point(Timestamp(5));
    world.run();
    assert_eq!((tables(&world), tree.metrics().level_bytes.iter().sum()), (0, 0));
    let mut world =
        World::new(SimDisk::from_image(world.driver.crashed(Pattern::Nothing, 1), 2, Faults::default()));
    let (tree, flush_point) = world.open().unwrap();
    assert_eq!(flush_point.index, LogIndex(5));
    assert_eq!(world.get(&tree, &key(7), 9), Ok(None));
}

#[test]
fn compactions_drop_the_former_generations_of_replaced_collections() {
    let mut world = sim(Faults::default());
    let (tree, _) = world.open().unwrap();
    for generation in 1..4 {
        for collection in *b"abcd" {
            let key = [collection, generation as u8];
            tree.put(&key, Tree::hash(&key), Timestamp(generation), Cell::Inline(b"element"));
        }
        tree.seal(FlushPoint { index: LogIndex(generation), ..FlushPoint::default() });
        if generation == 3 {
            for (collection, at) in [(b"a", 2), (b"b", 1), (b"c", 2), (b"c", 0)] {
                tree.set_drop_below(collection, Timestamp(at));
            }
            tree.set_safe_point(Timestamp(3));
        }
        world.run();
    }
    let left = |collection| {
        (1..4).filter(|&generation| world.get(&tree, &[collection, generation], 9).unwrap().is_some()).count()
    };
    assert_eq!(b"abcd".map(left), [1, 2, 3, 3]);
}
