//! Large values: where they are, what a read of one costs, and how the space of old ones comes back.

use pinion_io::disk::Driver;
use pinion_lsm::{
    Cell, CheckpointError, Flaw, FlushPoint, Get, KeyRange, OpenError, OwnedCell, ReadError, Timestamp, Tree,
    TreeId,
};
use pinion_testkit::disk::{Faults, Image, Pattern, SimDisk};
use pinion_wal::LogIndex;

use crate::disk::{World, fill, key, sim};

/// More than the default of `blob_bytes_min`.
const LARGE: usize = 5_000;

fn value(number: u64, at: u64, bytes: usize) -> Vec<u8> {
    let mut random = fastrand::Rng::with_seed(number << 32 | at);
    std::iter::repeat_with(|| random.u8(..)).take(bytes).collect()
}

fn expected(number: u64, at: u64, bytes: usize) -> Result<Option<OwnedCell>, ReadError> {
    Ok(Some(Cell::Inline(&value(number, at, bytes)).to_owned()))
}

/// Writes large values under `numbers`, at the timestamp and entry `at`, and flushes them.
fn write<D: Driver>(
    world: &mut World<D>,
    tree: &Tree,
    numbers: impl Iterator<Item = u64>,
    at: u64,
    bytes: usize,
) {
    for number in numbers {
        let key = key(number);
        tree.put(&key, Tree::hash(&key), Timestamp(at), Cell::Inline(&value(number, at, bytes)));
    }
    tree.seal(FlushPoint { index: LogIndex(at), ..FlushPoint::default() });
    world.run();
}

fn blob_files(image: &Image) -> Vec<(String, u64)> {
    image.paths().into_iter().filter(|(path, _)| path.ends_with(".blobs")).collect()
}

/// Compactions move references: the files with the values stay, and are not written again.
#[test]
fn compactions_leave_large_values_where_they_are() {
    let mut world = sim(Faults::default());
    let (tree, _) = world.open().unwrap();
    write(&mut world, &tree, 1_000..1_100, 1, LARGE);
    let files = blob_files(world.driver.image());
    assert!(files.len() > 5, "files end at 64 KiB: {files:?}");
    for index in 2..12 {
        fill(&tree, index, index);
        tree.set_safe_point(Timestamp(index));
        world.run();
    }
    let metrics = tree.metrics();
    assert!(metrics.work.compactions > 2 && metrics.level_tables[0] < 3, "{metrics:?}");
    assert!(metrics.work.compaction_bytes < 100 * LARGE as u64, "{metrics:?}");
    assert_eq!(blob_files(world.driver.image()), files);
    assert_eq!((metrics.blob_files, metrics.blob_bytes), (files.len(), metrics.blob_live_bytes));
    for number in 1_000..1_100 {
        assert_eq!(world.get(&tree, &key(number), 99), expected(number, 1, LARGE));
    }
}

/// What was overwritten goes, whoever still reads it keeps it until then, and what remains is right after a restart.
#[test]
fn garbage_is_given_back_once_nobody_reads_it() {
    let mut world = sim(Faults::default());
    let (tree, _) = world.open().unwrap();
    write(&mut world, &tree, 0..200, 1, LARGE);
    let first = blob_files(world.driver.image());
    let mut reader = tree.cursor(KeyRange::default(), Timestamp(1));
    for at in 2..6 {
        tree.set_safe_point(Timestamp(at));
        write(&mut world, &tree, (0..200).filter(|number| number % 4 != 0), at, LARGE);
    }
    fill(&tree, 6, 6);
    world.run();
    let metrics = tree.metrics();
    assert!(metrics.work.blob_rewrites > 0, "{metrics:?}");
    let is_there = |world: &World<SimDisk>, file| blob_files(world.driver.image()).contains(file);
    assert!(first.iter().all(|file| is_there(&world, file)), "the cursor holds them");
    let rows = world.wait(async {
        let mut rows = 0;
        while let Some(row) = reader.next().await.unwrap() {
            assert_eq!((row.at, row.value.len()), (Timestamp(1), LARGE));
            rows += 1;
        }
        rows
    });
    assert_eq!(rows, 200);
    drop(reader);
    world.run();
    assert!(!first.iter().any(|file| is_there(&world, file)), "they went with it");
    let on_disk: u64 = blob_files(world.driver.image()).iter().map(|(_, bytes)| bytes).sum();
    assert!(on_disk < 3 * 200 * LARGE as u64, "{on_disk} bytes for 200 values of {LARGE}");

    let image = world.driver.crashed(Pattern::Nothing, 1);
    let mut world = World::new(SimDisk::from_image(image, 1, Faults::default()));
    let (tree, _) = world.open().unwrap();
    assert_eq!(tree.metrics().blob_live_bytes, metrics.blob_live_bytes);
    assert_eq!(world.get(&tree, &key(1_000_000), 99), Ok(None));
    let verifying = tree.clone();
    assert_eq!(world.wait(async move { verifying.verify().await }), Ok(()));
}

/// D6: deleting gives space back on a disk that has no room for a copy of what stays.
#[test]
fn garbage_is_given_back_step_by_step_on_a_disk_that_is_nearly_full() {
    let mut world = sim(Faults::default());
    let (tree, _) = world.open().unwrap();
    (1..=6).for_each(|at| write(&mut world, &tree, (at - 1) * 150..at * 150, at, LARGE));
    let before = world.driver.image().used_bytes();
    world.driver.set_capacity(Some(before + before / 12));
    for key in (0..900).step_by(2).map(key) {
        tree.put(&key, Tree::hash(&key), Timestamp(7), Cell::Tombstone);
    }
    tree.set_safe_point(Timestamp(7));
    write(&mut world, &tree, 0..0, 7, LARGE);
    (0..10).for_each(|_| world.run());
    let after = world.driver.image().used_bytes();
    assert!(after < before * 2 / 3, "{after} of {before} bytes: {:?}", tree.metrics());
    for number in (1..900).step_by(2) {
        assert_eq!(world.get(&tree, &key(number), 9), expected(number, number / 150 + 1, LARGE));
    }
}

/// The references to them would never fill a level.
#[test]
fn few_large_values_among_many_small_ones_are_not_kept_twice() {
    let mut world = sim(Faults::default());
    let (tree, _) = world.open().unwrap();
    for key in (1_000..40_000).map(key) {
        tree.put(&key, Tree::hash(&key), Timestamp(1), Cell::Inline(b"small"));
    }
    for at in 1..=90 {
        tree.set_safe_point(Timestamp(at));
        let first = at % 30 * 4;
        write(&mut world, &tree, first..first + 4, at, 10 * LARGE);
    }
    let (metrics, live) = (tree.metrics(), 120 * 10 * LARGE as u64);
    assert!(metrics.blob_bytes < live * 7 / 5, "{live} are live: {metrics:?}");
}

/// A read takes no more than the blocks of the disk in which its value lies.
#[test]
fn a_read_takes_exactly_its_value() {
    let mut world = sim(Faults::default());
    let (tree, _) = world.open().unwrap();
    write(&mut world, &tree, 0..3, 1, 20_000);
    let mut numbers = [0, 1, 2];
    numbers.sort_by_key(|&number| key(number));
    let (path, bytes) = blob_files(world.driver.image()).remove(0);
    // The second one lies from byte 20,024 to 40,048.
    let others = (0..bytes).step_by(4096).filter(|block| !(16_384..40_048).contains(block));
    let unreadable = others.map(|block| (path.clone(), block)).collect();
    world.driver.set_faults(Faults { unreadable, ..Faults::default() });
    assert_eq!(world.get(&tree, &key(numbers[1]), 9), expected(numbers[1], 1, 20_000));
    for other in [numbers[0], numbers[2]] {
        assert!(matches!(world.get(&tree, &key(other), 9), Err(ReadError::Disk(_))));
    }
}

/// Values are cached, so that the next read needs no disk; but one that is large beside the cache pushes nothing out.
#[test]
fn a_value_is_cached_unless_it_takes_too_much() {
    let mut world = sim(Faults::default());
    let (tree, _) = world.open().unwrap();
    write(&mut world, &tree, 0..200, 1, LARGE);
    write(&mut world, &tree, 1_000..1_001, 2, 3 << 20);
    let is_cached = |number| {
        let key = key(number);
        matches!(tree.get(&key, Tree::hash(&key), Timestamp(9), |_, _| ()), Get::Found(()))
    };
    for number in 0..200 {
        assert!(!is_cached(number));
        assert_eq!(world.get(&tree, &key(number), 9), expected(number, 1, LARGE));
    }
    for _ in 0..3 {
        assert_eq!(world.get(&tree, &key(1_000), 9), expected(1_000, 2, 3 << 20));
    }
    assert!((0..200).all(is_cached) && !is_cached(1_000));
    assert_eq!(world.engine.cache().metrics().evicted, 0);
}

/// D3: damage to a value costs that value alone; its table is compacted, and its file is left as it is.
#[test]
fn damage_to_a_value_is_an_error_of_its_reads() {
    let mut world = sim(Faults::default());
    let (tree, _) = world.open().unwrap();
    write(&mut world, &tree, 0..40, 1, LARGE);
    let mut image = world.driver.crashed(Pattern::Nothing, 1);
    let path = blob_files(&image).remove(0).0;
    image.flip(&path, 100, 3);
    let mut world = World::new(SimDisk::from_image(image, 1, Faults::default()));
    let (tree, _) = world.open().unwrap();
    // Values lie in the order of their keys.
    let damaged = (0..40).min_by_key(|&number| key(number)).unwrap();
    let is_kept = |number: &u64| number % 4 == damaged % 4;
    let check = |world: &mut World<SimDisk>| {
        for number in (0..40).filter(is_kept) {
            match world.get(&tree, &key(number), 1) {
                Err(ReadError::Corruption(damage)) => {
                    assert_eq!((number, &damage.file, damage.what), (damaged, &path, Flaw::Checksum));
                }
                found => {
                    assert_ne!(number, damaged);
                    assert_eq!(found, expected(number, 1, LARGE));
                }
            }
        }
    };
    check(&mut world);
    // The others are overwritten, so that its file is worth writing anew.
    for at in 2..8 {
        tree.set_safe_point(Timestamp(at));
        write(&mut world, &tree, (0..40).filter(|number| !is_kept(number)), at, LARGE);
    }
    let metrics = tree.metrics();
    assert!(metrics.work.compactions > 0 && metrics.level_tables[0] < 3, "{metrics:?}");
    assert_eq!(metrics.damaged_tables, 1);
    check(&mut world);
    assert!(world.engine.poisoned().is_none());
    let verifying = tree.clone();
    assert!(world.wait(async move { verifying.verify().await }).is_err());
}

/// Tables of another tree bring their blob files along, under new numbers; later checkpoints and compactions take these for their
/// own.
#[test]
fn ingested_tables_bring_their_values() {
    const OTHER: TreeId = TreeId(17);
    let mut world = sim(Faults::default());
    let engine = world.engine.clone();
    let (other, _) = world.wait(async move { engine.open_tree(OTHER).await }).unwrap();
    write(&mut world, &other, 1_000..1_060, 1, LARGE);
    let copied = other.clone();
    world.wait(async move { copied.checkpoint("copy").await }).unwrap();
    let (tree, _) = world.open().unwrap();
    write(&mut world, &tree, 1_000..1_060, 2, LARGE);
    let damaged =
        blob_files(world.driver.image()).into_iter().find(|(path, _)| path.starts_with("copy")).unwrap().0;
    let ingest = |world: &mut World<SimDisk>| {
        let (tree, range) = (tree.clone(), KeyRange { from: &[0x40], to: None });
        world.wait(async move { tree.ingest("copy", OTHER, range).await })
    };
    world.driver.image_mut().flip(&damaged, 100, 3);
    let refused = ingest(&mut world).map(drop);
    assert!(
        matches!(&refused, Err(CheckpointError::Unreadable { cause: OpenError::Corruption(_), .. })),
        "{refused:?}"
    );
    world.driver.image_mut().flip(&damaged, 100, 3);
    ingest(&mut world).unwrap().enter(FlushPoint { index: LogIndex(3), ..FlushPoint::default() });
    world.run();
    drop((other, tree));
    world.run();

    let mut image = world.driver.crashed(Pattern::Nothing, 1);
    for (path, _) in image.paths().iter().filter(|(path, _)| path.starts_with("copy") || path.contains("17/"))
    {
        image.remove(path);
    }
    let check = |world: &mut World<SimDisk>, tree: &Tree| {
        for number in 1_000..1_060 {
            let key = key(number);
            let at = if key[0] < 0x40 { 2 } else { 1 };
            assert_eq!(world.get(tree, &key, 2), expected(number, at, LARGE));
        }
        let verifying = tree.clone();
        assert_eq!(world.wait(async move { verifying.verify().await }), Ok(()));
    };
    let mut world = World::new(SimDisk::from_image(image, 1, Faults::default()));
    let (tree, _) = world.open().unwrap();
    check(&mut world, &tree);
    // Merges name them as the tree does.
    for index in 4..14 {
        fill(&tree, index, index);
        world.run();
    }
    assert!(tree.metrics().work.compactions > 0);
    let copied = tree.clone();
    world.wait(async move { copied.checkpoint("again").await }).unwrap();
    check(&mut world, &tree);
    let mut copy = World::within(
        SimDisk::from_image(world.driver.crashed(Pattern::Nothing, 2), 1, Faults::default()),
        "again",
    );
    let (tree, _) = copy.open().unwrap();
    check(&mut copy, &tree);
}
