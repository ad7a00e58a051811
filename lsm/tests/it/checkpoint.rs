//! Checkpoints: what they hold, what they cost, and what is left when they fail.

use bytes::Bytes;
use pinion_io::disk::direct::DirectDisk;
use pinion_io::disk::{Access, AlignedBuf, Cause, Driver, OpKind};
use pinion_lsm::copy::{CopiedFile, ManifestFile, contents, directories};
use pinion_lsm::{CheckpointError, FlushPoint, KeyRange, Timestamp, Tree, remove_all};
use pinion_testkit::disk::{Fault, Faults, Image, Pattern, Rule, SimDisk};
use pinion_wal::LogIndex;

use crate::disk::{TREE, World, expected, fill, key, sim};

fn checkpoint<D: Driver>(
    world: &mut World<D>,
    tree: &Tree,
    dir: &str,
) -> Result<FlushPoint, CheckpointError> {
    let (tree, dir) = (tree.clone(), dir.to_owned());
    world.wait(async move { tree.checkpoint(&dir).await })
}

fn remove<D: Driver>(world: &mut World<D>, tree: &Tree, dir: &str) -> Result<(), CheckpointError> {
    let (tree, dir) = (tree.clone(), dir.to_owned());
    world.wait(async move { tree.remove_checkpoint(&dir).await })
}

/// A tree with the rows of three rounds in tables, at the timestamps 1 to 3.
fn three_rounds(faults: Faults) -> (World<SimDisk>, Tree) {
    let mut world = sim(Faults::default());
    let (tree, _) = world.open().expect("it is new");
    for index in 1..4 {
        fill(&tree, index, index);
        world.run();
    }
    world.driver.set_faults(faults);
    (world, tree)
}

/// The checkpoint `dir` of `image` holds the rows of three rounds at each of their timestamps, and nothing later.
fn assert_three_rounds(image: Image, dir: &str) {
    let mut copy = World::within(SimDisk::from_image(image, 5, Faults::default()), dir);
    let (tree, flush_point) = copy.open().expect("it is whole");
    assert_eq!(flush_point.index, LogIndex(3));
    for number in 0..200 {
        assert_eq!(copy.get(&tree, &key(number), 0), Ok(None));
        for at in 1..6 {
            assert_eq!(copy.get(&tree, &key(number), at), Ok(expected(number, at.min(3))));
        }
    }
    assert_eq!(copy.wait(async move { tree.verify().await }), Ok(()));
}

/// D1, D5: a checkpoint copies no rows, survives a crash once it was answered, and stays what it was while its tree goes on,
/// and when that is gone.
#[test]
fn a_checkpoint_stays_what_it_was() {
    let (mut world, tree) = three_rounds(Faults::default());
    let disk = world.disk.clone();
    let free = world.wait(disk.free_space()).unwrap();
    assert_eq!(checkpoint(&mut world, &tree, "copy").unwrap(), tree.flushed());
    let taken = free - world.wait(disk.free_space()).unwrap();
    assert!(taken <= 2 * 4096, "{taken} bytes for a manifest and the file that names it");
    assert_three_rounds(world.driver.crashed(Pattern::Nothing, 1), "copy");
    for index in 4..12 {
        fill(&tree, index, index);
        tree.set_safe_point(Timestamp(index));
        world.run();
    }
    assert!(tree.metrics().work.compactions > 1);
    assert_eq!(world.get(&tree, &key(7), 3), Ok(None), "the tree itself has given them up");
    assert_three_rounds(world.driver.crashed(Pattern::Nothing, 1), "copy");

    let mut world =
        World::new(SimDisk::from_image(world.driver.crashed(Pattern::Nothing, 1), 2, Faults::default()));
    let (tree, flush_point) = world.open().unwrap();
    assert_eq!(flush_point.index, LogIndex(11));
    assert_eq!(world.get(&tree, &key(7), 20), Ok(expected(7, 11)));
    assert_three_rounds(world.driver.image().clone(), "copy");
    drop(tree);
    let engine = world.engine.clone();
    world.wait(async move { engine.drop_tree(TREE).await }).unwrap();
    assert_three_rounds(world.driver.crashed(Pattern::Nothing, 1), "copy");
}

/// The replicated state of the owner is in the checkpoint, and what is written there is not in its tree.
#[test]
fn a_checkpoint_is_a_tree_of_its_own() {
    let (mut world, tree) = three_rounds(Faults::default());
    let flush_point =
        FlushPoint { index: LogIndex(4), state: Bytes::from_static(b"owner"), ..FlushPoint::default() };
    tree.seal(flush_point.clone());
    world.run();
    assert_eq!(checkpoint(&mut world, &tree, "copy"), Ok(flush_point.clone()));
    let mut copy =
        World::within(SimDisk::from_image(world.driver.image().clone(), 5, Faults::default()), "copy");
    let (copied, found) = copy.open().unwrap();
    assert_eq!(found, flush_point);
    for index in 5..12 {
        fill(&copied, index, index);
        copied.set_safe_point(Timestamp(index));
        copy.run();
    }
    assert!(copied.metrics().work.compactions > 1);
    assert_eq!(copy.get(&copied, &key(7), 20), Ok(expected(7, 11)));
    let mut world = World::new(SimDisk::from_image(copy.driver.image().clone(), 5, Faults::default()));
    let (tree, found) = world.open().unwrap();
    assert_eq!(found, flush_point);
    for at in 1..4 {
        assert_eq!(world.get(&tree, &key(7), at), Ok(expected(7, at)));
    }
    assert_eq!(world.wait(async move { tree.verify().await }), Ok(()));
}

/// A compaction that ends while a checkpoint is made takes none of its tables.
#[test]
fn a_checkpoint_pins_its_tables() {
    let slow = Faults::default().with(OpKind::Link, 1, true, Fault::Slow(10_000_000));
    let (mut world, tree) = three_rounds(slow);
    let before = tree.metrics().work.compactions;
    // One more round makes a compaction due; the links take longer than that.
    for index in 4..7 {
        fill(&tree, index, index);
    }
    tree.set_safe_point(Timestamp(6));
    let flush_point = checkpoint(&mut world, &tree, "copy").unwrap();
    assert!(tree.metrics().work.compactions > before && tree.flushed().index > flush_point.index);
    assert_three_rounds(world.driver.crashed(Pattern::Nothing, 1), "copy");
}

/// D2, D6: whichever operation fails, there is no checkpoint then and no trace of one, and the next attempt succeeds. Only when
/// it is unknown which names are durable the engine stops.
#[test]
fn a_failed_checkpoint_leaves_nothing_behind() {
    let (mut poisoned, mut failed) = (0, 0);
    for fault in [Fault::Error(libc::EIO), Fault::NoSpace] {
        for nth in 1.. {
            let rule = Rule { kind: None, path_part: String::new(), nth, for_ever: false, fault };
            let (mut world, tree) = three_rounds(Faults { rules: vec![rule], ..Faults::default() });
            let before = world.driver.image().paths();
            let error = match checkpoint(&mut world, &tree, "copy") {
                Err(error) => error,
                Ok(_) if world.driver.injected().is_empty() => break,
                // The close of a file that is durable.
                Ok(_) => continue,
            };
            if let CheckpointError::Poisoned(poison) = &error {
                assert_eq!((poison.cause.op, poison.cause.path.as_str()), (OpKind::SyncDir, ""));
                assert!(world.engine.poisoned().is_some());
                assert_eq!(checkpoint(&mut world, &tree, "other"), Err(error));
                poisoned += 1;
                continue;
            }
            assert_eq!(matches!(error, CheckpointError::NoSpace(_)), fault == Fault::NoSpace, "{error}");
            assert_eq!(world.engine.poisoned(), None);
            assert_eq!(world.driver.image().paths(), before, "{error}");
            assert_eq!(
                checkpoint(&mut world, &tree, "copy").map(|flush_point| flush_point.index),
                Ok(LogIndex(3))
            );
            assert_three_rounds(world.driver.crashed(Pattern::Nothing, nth), "copy");
            failed += 1;
        }
    }
    assert_eq!(poisoned, 4, "before and after the rename, for each fault");
    assert!(failed > 20, "{failed} failures");
}

/// O7: what stands in the way is named.
#[test]
fn refused_checkpoints_say_why() {
    let (mut world, tree) = three_rounds(Faults::default());
    checkpoint(&mut world, &tree, "copy").unwrap();
    assert_eq!(checkpoint(&mut world, &tree, "copy"), Err(CheckpointError::Exists("copy".into())));
    let missing = CheckpointError::Missing { dir: "other".into(), tree: TREE };
    assert_eq!(remove(&mut world, &tree, "other"), Err(missing));
    let Err(CheckpointError::Disk(error)) = checkpoint(&mut world, &tree, "none/copy") else {
        panic!("it has no parent")
    };
    assert_eq!((error.path.as_str(), error.cause), ("none", Cause::NotFound));
    remove(&mut world, &tree, "copy").unwrap();
    world.driver.set_faults(Faults::default().with(OpKind::Rename, 2, false, Fault::Error(libc::EXDEV)));
    let elsewhere = checkpoint(&mut world, &tree, "copy");
    assert!(matches!(elsewhere, Err(CheckpointError::OtherFileSystem(_))), "{elsewhere:?}");

    let paths = world.driver.image().paths();
    assert!(paths.iter().all(|(path, _)| path.starts_with("tree-")), "{paths:?}");
    let table = &paths.iter().find(|(path, _)| path.ends_with(".table")).expect("there are tables").0;
    world.driver.image_mut().remove(table);
    assert_eq!(checkpoint(&mut world, &tree, "copy"), Err(CheckpointError::Damaged(table.clone())));
    assert_eq!(world.engine.poisoned(), None);
}

/// The same on the real disk, where a checkpoint can be opened as a data directory.
#[test]
fn a_real_disk_holds_checkpoints() {
    let dir = std::env::temp_dir().join(format!("pinion-lsm-checkpoint-{}", std::process::id()));
    std::fs::create_dir_all(&dir).unwrap();
    let mut world = World::new(DirectDisk::new(&dir).unwrap());
    let (tree, _) = world.open().unwrap();
    fill(&tree, 1, 1);
    world.run();
    for name in ["copy", "another"] {
        assert_eq!(checkpoint(&mut world, &tree, name).unwrap().index, LogIndex(1));
    }
    remove(&mut world, &tree, "another").unwrap();
    for index in 2..9 {
        fill(&tree, index, index);
        tree.set_safe_point(Timestamp(index));
        world.run();
    }
    assert_eq!(world.get(&tree, &key(7), 1), Ok(None));
    drop(tree);
    world.run();
    assert!(!dir.join("another").exists());
    let mut copy = World::new(DirectDisk::new(dir.join("copy")).unwrap());
    let (tree, flush_point) = copy.open().unwrap();
    assert_eq!(flush_point.index, LogIndex(1));
    for number in 0..200 {
        assert_eq!(copy.get(&tree, &key(number), 9), Ok(expected(number, 1)));
    }
    drop(tree);
    copy.run();
    std::fs::remove_dir_all(&dir).unwrap();
}

/// D3, D5: who copies the files that a checkpoint names has the checkpoint; the first two are enough to know all of them.
#[test]
fn a_checkpoint_names_the_files_to_copy() {
    let (mut world, tree) = three_rounds(Faults::default());
    let disk = world.disk.clone();
    checkpoint(&mut world, &tree, "here").unwrap();
    world.wait(async move {
        let (manifest, files) = contents(&disk, "here", TREE).await.unwrap();
        assert_eq!(manifest.with_current(TREE).map(Vec::from).as_deref(), Some(&files[..2]));
        for bytes in [0, 5_000, 1 << 60] {
            assert_eq!(ManifestFile { bytes, ..manifest }.with_current(TREE), None);
        }
        for dir in directories("there", TREE) {
            disk.make_dir(&dir).await.unwrap();
        }
        for (at, CopiedFile { path, bytes }) in files.iter().enumerate() {
            if at == 2 {
                assert_eq!(contents(&disk, "there", TREE).await.unwrap(), (manifest, files.clone()));
            }
            let (from, len) = disk.open(&format!("here/{path}"), Access::Read).await.unwrap();
            assert_eq!(len, *bytes, "{path}");
            let len = usize::try_from(len).unwrap();
            let buf = disk.read(from, 0, AlignedBuf::zeroed(len), len).await.unwrap();
            let (to, _) = disk.open(&format!("there/{path}"), Access::CreateNew).await.unwrap();
            disk.write(to, 0, buf, len, true).await.unwrap();
        }
        remove_all(&disk, "here").await.unwrap();
        assert!(matches!(contents(&disk, "here", TREE).await, Err(CheckpointError::Missing { .. })));
    });
    assert_three_rounds(world.driver.image().clone(), "there");
}

/// D3: of a checkpoint whose files a tree has taken in before, it needs the first two only.
#[test]
fn what_a_tree_has_is_not_copied_again() {
    let (mut world, tree) = three_rounds(Faults::default());
    checkpoint(&mut world, &tree, "first").unwrap();
    drop(tree);
    let engine = world.engine.clone();
    world.run();
    world.wait(async move { engine.drop_tree(TREE).await }).unwrap();
    let (tree, _) = world.open().unwrap();
    let disk = world.disk.clone();
    world.wait(async move {
        let taken = tree.ingest("first", TREE, KeyRange::default()).await.unwrap();
        let flush_point = taken.flush_point().clone();
        taken.enter(flush_point.clone());
        while tree.flushed() != flush_point {
            disk.free_space().await.unwrap();
        }
        let (manifest, files) = contents(&disk, "first", TREE).await.unwrap();
        for dir in directories("second", TREE) {
            disk.make_dir(&dir).await.unwrap();
        }
        for CopiedFile { path, .. } in manifest.with_current(TREE).unwrap() {
            disk.link(&format!("first/{path}"), &format!("second/{path}")).await.unwrap();
        }
        let lent = tree.lend("second").await.unwrap();
        assert!(files.len() > 2 && lent.iter().eq(files[2..].iter().map(|file| &file.path)));
    });
    assert_three_rounds(world.driver.image().clone(), "second");
}
