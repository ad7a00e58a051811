//! Excisions: what they cost, who still sees what was there, and when its files go.

use pinion_io::disk::OpKind;
use pinion_lsm::{Cache, Engine, FlushPoint, KeyRange, Options, Timestamp, Tree};
use pinion_testkit::disk::{Fault, Faults, Pattern, Rule, SimDisk};
use pinion_wal::LogIndex;

use crate::disk::{World, expected, fill, key, sim};

fn excise(tree: &Tree, from: &[u8], to: Option<&[u8]>, index: u64) {
    tree.excise(KeyRange { from, to }, FlushPoint { index: LogIndex(index), ..FlushPoint::default() });
}

pub fn files(world: &World<SimDisk>) -> usize {
    world.driver.image().paths().iter().filter(|(path, _)| path.ends_with(".table")).count()
}

/// Keys whose first byte `is_left` are as round `at` wrote them, and all others are gone.
fn assert_left(world: &mut World<SimDisk>, tree: &Tree, at: u64, is_left: impl Fn(u8) -> bool) {
    for number in 0..200 {
        let key = key(number);
        let value = is_left(key[0]).then(|| expected(number, at)).flatten();
        assert_eq!(world.get(tree, &key, 99), Ok(value), "key {number}");
    }
}

/// D8: parts of a table share its file; it goes with the last part and the last reader, and no row is written for that.
#[test]
fn a_file_goes_with_its_last_part_and_reader() {
    let mut world = sim(Faults::default());
    let (tree, _) = world.open().unwrap();
    fill(&tree, 1, 1);
    world.run();
    let written = tree.metrics().work.flush_bytes;
    let mut reader = tree.cursor(KeyRange::default(), Timestamp(9));
    let mut left = vec![true; 256];
    for (index, from, to, parts) in
        [(2, 0x40, 0x80, 2), (3, 0x20, 0x40, 2), (4, 0x80, 0xc0, 2), (5, 0, 0x40, 1)]
    {
        excise(&tree, &[from], Some(&[to]), index);
        left[from.into()..to.into()].fill(false);
        assert_left(&mut world, &tree, 1, |byte| left[usize::from(byte)]);
        world.run();
        assert_left(&mut world, &tree, 1, |byte| left[usize::from(byte)]);
        assert_eq!((tree.flushed().index, tree.metrics().level_tables[0]), (LogIndex(index), parts));
        assert_eq!(files(&world), 1);
    }
    excise(&tree, b"", None, 6);
    world.run();
    assert_eq!((tree.metrics().level_tables[0], files(&world)), (0, 1), "the reader has it still");
    assert_eq!(tree.metrics().work.flush_bytes, written);
    let rows = world.wait(async move {
        let mut rows = 0;
        while reader.next().await.unwrap().is_some() {
            rows += 1;
        }
        rows
    });
    assert_eq!(rows, 200, "it sees what it saw");
    world.run();
    assert_eq!(files(&world), 0);
    let image = world.driver.crashed(Pattern::Nothing, 1);
    let (tree, flush_point) = World::new(SimDisk::from_image(image, 2, Faults::default())).open().unwrap();
    assert_eq!((flush_point.index, tree.metrics().level_tables.iter().sum()), (LogIndex(6), 0));
}

/// D8: the ranges leave tables and the pool in one edit. They may touch, be empty, and come in any order.
#[test]
fn several_ranges_are_excised_together() {
    let mut world = sim(Faults::default());
    let (tree, _) = world.open().unwrap();
    fill(&tree, 1, 1);
    world.run();
    for key in (0..200).map(key) {
        tree.put(&key, pinion_lsm::hash_of(&key), Timestamp(200), pinion_lsm::Cell::Inline(b"new"));
    }
    let ends = [([0xa0], [0xc0]), ([0x20], [0x40]), ([0x70], [0x70]), ([0x40], [0x50])];
    let ranges: Vec<_> = ends.iter().map(|(from, to)| KeyRange { from, to: Some(to) }).collect();
    tree.excise_all(&ranges, FlushPoint { index: LogIndex(2), ..FlushPoint::default() });
    let check = |world: &mut World<SimDisk>, tree: &Tree| {
        let is_left = |byte: u8| !matches!(byte, 0x20..0x50 | 0xa0..0xc0);
        assert_left(world, tree, 1, is_left);
        let mut cursor = tree.cursor(KeyRange::default(), Timestamp(200));
        let found = world.wait(async move {
            let mut keys = Vec::new();
            while let Some(row) = cursor.next().await.unwrap() {
                assert_eq!(row.at, Timestamp(200));
                keys.push(row.key.to_vec());
            }
            keys
        });
        let mut left: Vec<_> =
            (0..200).map(|number| key(number).to_vec()).filter(|key| is_left(key[0])).collect();
        left.sort();
        assert_eq!(found, left);
    };
    check(&mut world, &tree);
    world.run();
    check(&mut world, &tree);
    let image = world.driver.crashed(Pattern::Nothing, 1);
    let mut world = World::new(SimDisk::from_image(image, 2, Faults::default()));
    let (tree, flush_point) = world.open().unwrap();
    assert_eq!(flush_point.index, LogIndex(2));
    check(&mut world, &tree);
}

/// Tables need not be readable to be cut, so damage in them does not hold up the log.
#[test]
fn an_excision_reads_no_table() {
    let mut world = sim(Faults::default());
    let (tree, _) = world.open().unwrap();
    fill(&tree, 1, 1);
    world.run();
    let fault = Fault::Error(libc::EIO);
    let rule = Rule { kind: Some(OpKind::Read), path_part: ".table".into(), nth: 1, for_ever: true, fault };
    world.driver.set_faults(Faults { rules: vec![rule], ..Faults::default() });
    excise(&tree, &[0x40], Some(&[0x80]), 2);
    world.run();
    assert_eq!((tree.flushed().index, tree.metrics().trouble), (LogIndex(2), None));
    world.driver.set_faults(Faults::default());
    assert_left(&mut world, &tree, 1, |byte| !(0x40..0x80).contains(&byte));
}

/// D8: a compaction that was reading the whole tables when a range left them brings nothing back, and leaves no file.
#[test]
fn a_compaction_brings_nothing_back() {
    let mut world = sim(Faults::default());
    let (tree, _) = world.open().unwrap();
    let slow = Faults::default().with(OpKind::Read, 1, true, Fault::Slow(100_000_000));
    world.driver.set_faults(slow);
    (1..4).for_each(|index| fill(&tree, index, index));
    while tree.flushed().index < LogIndex(3) {
        assert!(world.step());
    }
    assert_eq!(tree.metrics().level_tables[0], 3, "a compaction is due, and reads");
    excise(&tree, &[0x40], Some(&[0x80]), 4);
    while tree.flushed().index < LogIndex(4) {
        assert!(world.step());
    }
    assert_eq!((tree.metrics().level_tables[0], tree.metrics().work.compactions), (6, 0));
    world.run();
    let metrics = tree.metrics();
    assert_eq!((metrics.level_tables[0], metrics.work.compactions), (0, 2), "one on each side");
    assert_eq!(files(&world), metrics.level_tables.iter().sum());
    assert_left(&mut world, &tree, 3, |byte| !(0x40..0x80).contains(&byte));
}

/// A replay that begins behind the entry would leave the excision out.
#[test]
#[should_panic(expected = "excised at 1, sealed at 1")]
fn an_excision_has_an_entry_of_its_own() {
    let mut world = sim(Faults::default());
    let (tree, _) = world.open().unwrap();
    fill(&tree, 1, 1);
    excise(&tree, b"", None, 1);
}

/// No table that a compaction wrote has keys on both sides of a guard, so what leaves between two of them takes its files along.
#[test]
fn compactions_cut_tables_at_guards() {
    let mut world = sim(Faults::default());
    let options = Options { level0_tables_compact: 3, ..Options::default() };
    world.engine = Engine::new(world.disk.clone(), world.tasks.spawner(), Cache::new(4 << 20), options);
    let (tree, _) = world.open().unwrap();
    (1..3).for_each(|index| fill(&tree, index, index));
    world.run();
    // In no order, one twice, one before and one behind all keys.
    tree.set_guards([&[0x80][..], &[0x40], &[], &[0x80], &[0xff; 9]]);
    fill(&tree, 3, 3);
    world.run();
    let tables = |tree: &Tree| -> usize { tree.metrics().level_tables.iter().sum() };
    assert_eq!((tree.metrics().work.compactions, tables(&tree), files(&world)), (1, 3, 3));
    for (index, from, to) in
        [(4, &[0x40][..], Some(&[0x80][..])), (5, &[0x80], None), (6, &[], Some(&[0x40]))]
    {
        excise(&tree, from, to, index);
        world.run();
        let left = usize::try_from(6 - index).unwrap();
        assert_eq!((tables(&tree), files(&world)), (left, left));
    }
}

/// The parts of a file count with their own bytes, and overwritten rows in memory count once.
#[test]
fn sizes_follow_ranges_and_excisions() {
    let mut world = sim(Faults::default());
    let (tree, _) = world.open().unwrap();
    let put = |number: u32, at: u64| {
        let (key, value) = (number.to_be_bytes(), number.to_le_bytes().repeat(10));
        tree.put(&key, Tree::hash(&key), Timestamp(at), pinion_lsm::Cell::Inline(&value));
    };
    (0..4_000).for_each(|number| put(number, 1));
    let once = tree.sizes().memory_bytes;
    (0..4_000).for_each(|number| put(number, 2));
    assert!(once > 160_000 && tree.sizes().memory_bytes.abs_diff(once) < once / 10);
    tree.seal(FlushPoint { index: LogIndex(1), ..FlushPoint::default() });
    world.run();
    let whole = tree.table_bytes(KeyRange::default());
    let percent = |world: &mut World<SimDisk>, from: u32| {
        let sizes = tree.sizes();
        let bytes = async move { sizes.table_bytes(KeyRange { from: &from.to_be_bytes(), to: None }).await };
        world.wait(bytes) * 100 / whole
    };
    assert_eq!(percent(&mut world, 0), 100);
    assert!((20..=32).contains(&percent(&mut world, 3_000)));
    excise(&tree, &1_000_u32.to_be_bytes(), None, 2);
    world.run();
    assert!((20..=30).contains(&percent(&mut world, 0)));
    assert_eq!(percent(&mut world, 1_000), 0);
}
