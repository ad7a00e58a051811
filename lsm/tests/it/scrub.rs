//! What trees tell of themselves: damage that scrubbing finds, and figures.

use pinion_io::Mono;
use pinion_io::disk::OpKind;
use pinion_lsm::{Cache, Engine, Lookups, Options, ReadError, ReadMetrics, Tree, TreeId};
use pinion_testkit::disk::{Fault, Faults, Image, Pattern, Rule, SimDisk};
use pinion_wal::LogIndex;

use crate::disk::{World, expected, fill, key, sim};

/// A tree with two tables, and their paths.
fn two_tables() -> (Image, [String; 2]) {
    let mut world = sim(Faults::default());
    let (tree, _) = world.open().expect("a working disk");
    for index in 1..3 {
        fill(&tree, index, index);
        world.run();
    }
    let image = world.driver.crashed(Pattern::Nothing, 1);
    let paths = image.paths().into_iter().map(|(path, _)| path).filter(|path| path.ends_with(".table"));
    let paths: Vec<String> = paths.collect();
    (image, paths.try_into().expect("two tables"))
}

fn open(image: Image, faults: Faults) -> (World<SimDisk>, Tree) {
    let mut world = World::new(SimDisk::from_image(image, 1, faults));
    let (tree, _) = world.open().expect("what is damaged is not read yet");
    (world, tree)
}

fn scrubbed(world: &mut World<SimDisk>) {
    world.engine.set_scrub_bytes_per_second(1 << 30);
    for _ in 0..10 {
        world.run();
    }
    assert_eq!(world.engine.scrub_metrics().passes, 1, "{:?}", world.engine.scrub_metrics());
}

/// D3: damage is found though nobody reads, told once with its place and what is lost, and kept out of compactions; everything
/// else is served.
#[test]
fn scrubbing_finds_what_nobody_reads() {
    let (mut image, [older, newer]) = two_tables();
    image.flip(&older, 100, 3);
    let faults = Faults { unreadable: vec![(newer.clone(), 5_000)], ..Faults::default() };
    let (mut world, tree) = open(image, faults);
    world.run();
    assert_eq!((tree.metrics().damaged_tables, world.engine.take_damages()), (0, Vec::new()));
    scrubbed(&mut world);
    let mut damages = world.engine.take_damages();
    damages.sort_by_key(|damage| damage.file.clone());
    damages.dedup_by_key(|damage| damage.file.clone());
    assert_eq!(damages.iter().map(|damage| &damage.file).collect::<Vec<_>>(), [&older, &newer]);
    assert_eq!(damages[0].offset, 0);
    assert!(damages[1].offset <= 5_000 && matches!(damages[1].cause, ReadError::Disk(_)), "{damages:?}");
    for damage in &damages {
        let told = damage.to_string();
        assert!(told.contains(&damage.file) && told.contains("until the file is restored"), "{told}");
    }
    assert_eq!(tree.metrics().damaged_tables, 2);
    let refused = (0..200).filter(|&number| match world.get(&tree, &key(number), 2) {
        Ok(found) => {
            assert_eq!(found, expected(number, 2));
            false
        }
        Err(_) => true,
    });
    assert!((1..100).contains(&refused.count()));
    assert_eq!(world.engine.take_damages(), [], "each place is told once");
    for index in 3..8 {
        fill(&tree, index, index);
        world.run();
    }
    assert_eq!((tree.flushed().index, tree.metrics().work.compactions), (LogIndex(7), 0));
}

/// What a second look does not find again was a fault on the way from the disk, and holds no table back.
#[test]
fn a_fault_of_reading_is_no_damage() {
    let (image, [older, _]) = two_tables();
    let rule =
        |nth, fault| Rule { kind: Some(OpKind::Read), path_part: older.clone(), nth, for_ever: false, fault };
    for (fault, misread) in [(Fault::FlippedBit, 1), (Fault::Error(libc::EIO), 0)] {
        let faults = Faults { rules: vec![rule(1, fault)], ..Faults::default() };
        let (mut world, tree) = open(image.clone(), faults);
        scrubbed(&mut world);
        assert_eq!(
            (tree.damages(), world.engine.scrub_metrics().misread),
            (Vec::new(), misread),
            "{fault:?}"
        );
    }
    // A client met it first.
    let faults =
        Faults { rules: (1..9).map(|nth| rule(nth, Fault::FlippedBit)).collect(), ..Faults::default() };
    let (mut world, tree) = open(image, faults);
    let failed = (0..200).filter(|&number| world.get(&tree, &key(number), 1).is_err()).count();
    assert!(failed > 0 && tree.metrics().damaged_tables == 1, "{failed} reads failed");
    world.driver.set_faults(Faults::default());
    // Compactions leave it alone, until the tables above it are as many as there may be.
    let mut index = 3;
    while tree.room() {
        assert!(index < 100, "level 0 does not become full");
        fill(&tree, index, index);
        world.run();
        index += 1;
    }
    scrubbed(&mut world);
    assert_eq!(tree.metrics().damaged_tables, 0);
    assert!(tree.room(), "nothing was compacted afterwards");
}

/// It reads no faster than it may, everything in time, and not all the time.
#[test]
fn scrubbing_keeps_to_its_rate() {
    let (image, paths) = two_tables();
    let bytes: u64 =
        image.paths().iter().filter(|(path, _)| paths.contains(path)).map(|(_, bytes)| bytes).sum();
    let (mut world, _tree) = open(image, Faults::default());
    world.engine.set_scrub_bytes_per_second(100);
    let mut seconds = 0;
    while world.engine.scrub_metrics().passes == 0 {
        // Twenty seconds.
        world.run();
        seconds += 20;
        let read = world.engine.scrub_metrics().bytes;
        assert!(read <= seconds * 100 + bytes / 2, "{read} bytes after {seconds} seconds");
        assert!(seconds * 100 < 2 * bytes, "it does not come to the end");
    }
    let read = world.engine.scrub_metrics();
    assert!(
        read.bytes + 2 * 4096 == bytes && read.pass_bytes == bytes && read.pass_bytes_left == 0,
        "{read:?}"
    );
    world.engine.set_scrub_bytes_per_second(1 << 30);
    (0..(3_600 - seconds) / 20 - 1).for_each(|_| world.run());
    assert_eq!(world.engine.scrub_metrics().passes, 1, "an hour has not passed");
    (0..5).for_each(|_| world.run());
    assert_eq!(world.engine.scrub_metrics().passes, 2);
}

/// Each part of a table is read once, and found in the cache from then on; what the pool answers asks no table.
#[test]
fn reads_are_counted_by_what_they_need() {
    let mut world = sim(Faults::default());
    let (tree, _) = world.open().expect("a working disk");
    fill(&tree, 1, 1);
    assert_eq!(world.get(&tree, &key(7), 1), Ok(expected(7, 1)));
    assert_eq!(tree.metrics().reads, ReadMetrics { dirty_hits: 1, ..ReadMetrics::default() });
    world.run();
    assert_eq!(world.get(&tree, &key(7), 1), Ok(expected(7, 1)));
    let (none, missed) = (Lookups::default(), Lookups { hits: 0, misses: 1 });
    let first = ReadMetrics {
        dirty_hits: 1,
        points: 1,
        row_hits: 0,
        filter: missed,
        index: missed,
        data: missed,
        values: none,
    };
    assert_eq!(tree.metrics().reads, first);
    for _ in 0..3 {
        assert_eq!(world.get(&tree, &key(7), 1), Ok(expected(7, 1)));
    }
    let found = Lookups { hits: 3, misses: 1 };
    assert_eq!(
        tree.metrics().reads,
        ReadMetrics {
            dirty_hits: 1,
            points: 4,
            row_hits: 0,
            filter: found,
            index: found,
            data: found,
            values: none
        }
    );
    // A filter rules out most of what is not there.
    (1_000..1_100).for_each(|number| assert_eq!(world.get(&tree, &key(number), 1), Ok(None)));
    let reads = tree.metrics().reads;
    assert!(reads.filter.hits > 90 && reads.index.hits < 20 && reads.filter.misses == 1, "{reads:?}");
    assert_ne!(reads.data, none);
}

/// Rows, bytes and tables are told by level, for each tree; so is the time in which there was no room.
#[test]
fn a_tree_tells_its_size_and_how_long_it_was_full() {
    let mut world = sim(Faults::default());
    let options = Options { dirty_bytes_seal: 1, dirty_bytes_max: 1, ..Options::default() };
    world.engine = Engine::new(world.disk.clone(), world.tasks.spawner(), Cache::new(4 << 20), options);
    let (tree, _) = world.open().expect("a working disk");
    for index in 1..3 {
        fill(&tree, index, index);
        assert!(!tree.room());
        // Half a second goes by before the flush gets to run.
        world.engine.tick(Mono(0).plus_millis((index - 1) * 20_000 + 500));
        world.run();
        assert!(tree.room());
    }
    let [(TreeId(16), metrics)] = &world.engine.tree_metrics()[..] else { panic!("one tree is open") };
    assert_eq!((metrics.level_tables[0], metrics.level_rows[0]), (2, 400));
    assert_eq!(metrics.deepest_bytes(), metrics.level_bytes[0]);
    let full = metrics.full_nanos;
    assert_eq!(full, 1_000_000_000);
    world.run();
    assert_eq!(tree.metrics().full_nanos, full);
}

#[test]
fn starts_at_different_times_scrub_different_files_first() {
    let (mut image, paths) = two_tables();
    paths.iter().for_each(|path| image.flip(path, 100, 3));
    let first_found = |nanos| {
        let (mut world, _tree) = open(image.clone(), Faults::default());
        world.engine.set_scrub_bytes_per_second(1 << 30);
        world.engine.tick(Mono(nanos));
        scrubbed(&mut world);
        world.engine.take_damages().remove(0).file
    };
    let found: Vec<_> = (1..10).map(first_found).collect();
    assert!(paths.iter().all(|path| found.contains(path)), "{found:?}");
}
