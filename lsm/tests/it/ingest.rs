//! Ingestion: whose tables a tree takes over, what it refuses, and what is left of it.

use pinion_io::disk::{Access, AlignedBuf};
use pinion_lsm::{CheckpointError, FlushPoint, Ingestion, KeyRange, OpenError, Timestamp, Tree, TreeId};
use pinion_testkit::disk::{Faults, Pattern, SimDisk};
use pinion_wal::LogIndex;

use crate::disk::{TREE, World, expected, fill, key, sim};
use crate::excise::files;

const OTHER: TreeId = TreeId(17);

/// A tree that has the rows of round 5, and the checkpoint `copy` of another one, which had the rounds 1 to 3 and is gone.
fn prepared() -> (World<SimDisk>, Tree) {
    let mut world = sim(Faults::default());
    let engine = world.engine.clone();
    let (other, _) = world.wait(async move { engine.open_tree(OTHER).await }).expect("the disk is sound");
    for index in 1..4 {
        fill(&other, index, index);
        world.run();
    }
    world.wait(async move { other.checkpoint("copy").await }).expect("the disk is sound");
    let engine = world.engine.clone();
    world.run();
    world.wait(async move { engine.drop_tree(OTHER).await }).expect("the disk is sound");
    let (tree, _) = world.open().expect("the disk is sound");
    fill(&tree, 5, 5);
    world.run();
    (world, tree)
}

fn ingest(
    world: &mut World<SimDisk>,
    tree: &Tree,
    source: TreeId,
    range: KeyRange<'_>,
) -> Result<Ingestion, CheckpointError> {
    world.wait(async move { tree.ingest("copy", source, range).await })
}

/// The middle is what the other tree had, at each of its timestamps; the rest is as it was.
fn assert_mixed(world: &mut World<SimDisk>, tree: &Tree) {
    for number in 0..200 {
        let key = key(number);
        let is_middle = (0x40..0x80).contains(&key[0]);
        for at in 1..8 {
            let own = if at < 5 { None } else { expected(number, 5) };
            let value = if is_middle { expected(number, at.min(3)) } else { own };
            assert_eq!(world.get(tree, &key, at), Ok(value), "key {number} at {at}");
        }
    }
}

/// D8: tables of another tree take the place of a range, for new readers at once, in one edit, and without their checkpoint.
#[test]
fn tables_of_another_tree_take_the_place_of_a_range() {
    let (mut world, tree) = prepared();
    let written = tree.metrics().work.flush_bytes;
    let mut reader = tree.cursor(KeyRange::default(), Timestamp(9));
    let middle = KeyRange { from: &[0x40], to: Some(&[0x80]) };
    let ingestion = ingest(&mut world, &tree, OTHER, middle).unwrap();
    assert_eq!((ingestion.flush_point().index, ingestion.newest()), (LogIndex(3), Timestamp(3)));
    ingestion.enter(FlushPoint { index: LogIndex(6), ..FlushPoint::default() });
    assert_eq!(tree.flushed().index, LogIndex(5), "it is seen before it is durable");
    assert_mixed(&mut world, &tree);
    let rows = world.wait(async move {
        let mut cursor = tree.cursor(KeyRange::default(), Timestamp(9));
        let mut rows = Vec::new();
        while let Some(row) = cursor.next().await.unwrap() {
            let old = reader.next().await.unwrap().expect("there are as many");
            assert_eq!((old.key, old.at), (row.key, Timestamp(5)));
            rows.push((row.key[0], row.at.0));
        }
        rows
    });
    assert_eq!(rows.len(), 200);
    assert!(rows.iter().all(|&(first, at)| at == if (0x40..0x80).contains(&first) { 3 } else { 5 }));
    world.run();

    let image = world.driver.crashed(Pattern::Nothing, 1);
    let mut world = World::new(SimDisk::from_image(image, 2, Faults::default()));
    let (tree, flush_point) = world.open().unwrap();
    assert_eq!((flush_point.index, tree.metrics().work.flush_bytes), (LogIndex(6), 0));
    assert!(written > 0);
    world.driver.image_mut().paths().iter().filter(|(path, _)| path.starts_with("copy")).for_each(
        |(path, _)| {
            world.driver.image_mut().remove(path);
        },
    );
    assert_mixed(&mut world, &tree);
    let verified = tree.clone();
    assert_eq!(world.wait(async move { verified.verify().await }), Ok(()));
    // Merges make them tables like all others.
    (7..10).for_each(|index| fill(&tree, index, index));
    tree.set_safe_point(Timestamp(9));
    world.run();
    assert!(tree.metrics().work.compactions > 0);
    assert_eq!(world.get(&tree, &key(7), 9), Ok(expected(7, 9)));
}

/// D8: one table gives a part to each range. The rows between the ranges stay, and all versions come along.
#[test]
fn several_ranges_of_a_local_checkpoint_enter_together() {
    let (mut world, tree) = prepared();
    let written = tree.metrics().work.flush_bytes;
    let ranges_of = |flush_point: &FlushPoint| {
        assert_eq!(flush_point.index, LogIndex(3));
        vec![(vec![0xa0], vec![0xc0]), (vec![0x20], vec![0x40]), (vec![0x40], vec![0x50])]
    };
    let ingestion = world.wait(tree.ingest_local("copy", OTHER, ranges_of)).unwrap();
    ingestion.enter(FlushPoint { index: LogIndex(6), ..FlushPoint::default() });
    let check = |world: &mut World<SimDisk>, tree: &Tree| {
        for (number, at) in (0..200).flat_map(|number| [1, 3, 7].map(|at| (number, at))) {
            let value = match key(number)[0] {
                0x20..0x50 | 0xa0..0xc0 => expected(number, at.min(3)),
                _ => expected(number, 5).filter(|_| at >= 5),
            };
            assert_eq!(world.get(tree, &key(number), at), Ok(value), "key {number} at {at}");
        }
    };
    check(&mut world, &tree);
    world.run();
    assert_eq!((tree.flushed().index, tree.metrics().work.flush_bytes), (LogIndex(6), written));
    let mut image = world.driver.crashed(Pattern::Nothing, 1);
    image
        .paths()
        .iter()
        .filter(|(path, _)| path.starts_with("copy"))
        .for_each(|(path, _)| image.remove(path));
    let mut world = World::new(SimDisk::from_image(image, 2, Faults::default()));
    let (tree, _) = world.open().unwrap();
    check(&mut world, &tree);
    assert_eq!(world.wait(tree.verify()), Ok(()));
}

/// What is wrong after a crash with a checkpoint that came here file by file, and that nobody synced before it was ingested.
pub fn loss_of_a_copied_checkpoint() -> Option<String> {
    let (mut world, tree) = prepared();
    let disk = world.disk.clone();
    let paths = world.driver.image().paths();
    world.wait(async move {
        disk.make_dir("sent").await.expect("the disk is sound");
        disk.make_dir("sent/tree-00000017").await.expect("the disk is sound");
        for (path, bytes) in paths.iter().filter(|(path, _)| path.starts_with("copy/")) {
            let bytes = usize::try_from(*bytes).expect("the disk is sound");
            let (from, _) = disk.open(path, Access::Read).await.expect("the disk is sound");
            let (to, _) =
                disk.open(&path.replace("copy", "sent"), Access::CreateNew).await.expect("the disk is sound");
            let buf = disk.read(from, 0, AlignedBuf::zeroed(bytes), bytes).await.expect("the disk is sound");
            disk.write(to, 0, buf, bytes, false).await.expect("the disk is sound");
            disk.close(from).await.expect("the disk is sound");
            disk.close(to).await.expect("the disk is sound");
        }
    });
    let ingested = tree.clone();
    let ingestion = world.wait(async move { ingested.ingest("sent", OTHER, KeyRange::default()).await });
    ingestion.expect("the disk is sound").enter(FlushPoint { index: LogIndex(6), ..FlushPoint::default() });
    world.run();
    assert_eq!(tree.flushed().index, LogIndex(6));
    let image = world.driver.crashed(Pattern::Nothing, 1);
    let mut world = World::new(SimDisk::from_image(image, 2, Faults::default()));
    let tree = match world.open() {
        Ok((tree, _)) => tree,
        Err(error) => return Some(error.to_string()),
    };
    let lost = (0..200).find(|&number| world.get(&tree, &key(number), 9) != Ok(expected(number, 3)));
    lost.map(|number| format!("key {number} is lost"))
}

/// D1: tables that have entered are durable, whoever brought them.
#[test]
fn a_copied_checkpoint_is_durable() {
    assert_eq!(loss_of_a_copied_checkpoint(), None);
}

/// D3: a checkpoint with one wrong byte is refused before any row of it is served, and what is not taken in leaves no file.
#[test]
fn what_is_not_taken_in_leaves_no_file() {
    let (mut world, tree) = prepared();
    let before = files(&world);
    let all = KeyRange::default();
    let missing = CheckpointError::Missing { dir: "copy".into(), tree: TREE };
    assert_eq!(ingest(&mut world, &tree, TREE, all).map(drop), Err(missing));
    let unused = ingest(&mut world, &tree, OTHER, all).unwrap();
    assert!(files(&world) > before);
    drop(unused);
    world.run();
    assert_eq!(files(&world), before);
    let paths = world.driver.image().paths();
    let (table, bytes) =
        paths.iter().find(|(path, _)| path.starts_with("copy/") && path.ends_with(".table")).unwrap();
    for at in [100, bytes / 2, bytes - 4000] {
        world.driver.image_mut().flip(table, at, 3);
        let refused = ingest(&mut world, &tree, OTHER, all).map(drop);
        let Err(CheckpointError::Unreadable { dir, cause: OpenError::Corruption(damage) }) = refused else {
            panic!("{refused:?}")
        };
        assert_eq!(format!("{dir}/{}", damage.file), *table);
        world.driver.image_mut().flip(table, at, 3);
        world.run();
        assert_eq!(files(&world), before);
    }
    assert_eq!((tree.flushed().index, world.engine.poisoned()), (LogIndex(5), None));
}
