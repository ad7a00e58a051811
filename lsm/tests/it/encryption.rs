//! Encrypted trees: conversion, rotation, missing keys and checkpoints.

use pinion_io::crypto::{KeyError, KeyId, KeyInUse, KeyRing, Keys};
use pinion_lsm::{Cell, Compression, FlushPoint, OpenError, Options, Timestamp, Tree, copy};
use pinion_testkit::disk::{Faults, Image, Pattern, SimDisk};
use pinion_wal::LogIndex;

use crate::disk::{TREE, World};

const MARKER: &[u8] = b"secret-marker";
const ROWS: u64 = 120;

fn keys(number: u64) -> Keys {
    Keys::simulated(KeyRing::simulated(number), number)
}

fn id(number: u64) -> KeyId {
    KeyRing::simulated(number).current().expect("a key is current")
}

/// A key file with the second key alone.
fn second_only() -> KeyRing {
    let mut ring = KeyRing::simulated(1);
    ring.remove(id(0)).expect("it is not current");
    ring
}

fn world(image: &Image, keys: &Keys) -> World<SimDisk> {
    let options = Options {
        block_bytes: 512,
        partition_blocks: 2,
        table_bytes: 4 << 10,
        level0_tables_compact: 3,
        blob_bytes_min: 100,
        blob_file_bytes: 8 << 10,
        compression: Compression::None,
        compression_last: Compression::None,
        ..Options::default()
    };
    World::with_keys(SimDisk::from_image(image.clone(), 1, Faults::default()), "", options, keys.clone())
}

fn row(number: u64) -> (Vec<u8>, Vec<u8>) {
    ([MARKER, &number.to_be_bytes()].concat(), MARKER.repeat(if number.is_multiple_of(3) { 40 } else { 2 }))
}

/// A tree with tables in level 0 and below it, and blob files.
fn filled(keys: &Keys) -> (World<SimDisk>, Tree) {
    let mut world = world(&Image::default(), keys);
    let (tree, _) = world.open().expect("it opens");
    for round in 0..4 {
        for (key, value) in (round..ROWS).step_by(4).map(row) {
            tree.put(&key, Tree::hash(&key), Timestamp(1), Cell::Inline(&value));
        }
        tree.seal(FlushPoint { index: LogIndex(round + 1), state: MARKER.into(), ..FlushPoint::default() });
        world.run();
    }
    (world, tree)
}

fn image(world: &World<SimDisk>) -> Image {
    world.driver.crashed(Pattern::Everything, 1)
}

fn files_with(image: &Image, bytes: &[u8]) -> Vec<String> {
    let has = |path: &String| {
        image.contents(path).expect("it is listed").windows(bytes.len()).any(|part| part == bytes)
    };
    image.paths().into_iter().map(|(path, _)| path).filter(has).collect()
}

fn in_use(keys: &Keys) -> Vec<Option<KeyId>> {
    keys.in_use().into_iter().map(|(id, _)| id).collect()
}

fn assert_whole(image: &Image, keys: &Keys) {
    let mut world = world(image, keys);
    let (tree, flush_point) = world.open().expect("it opens");
    assert_eq!(flush_point.state, MARKER);
    for (key, value) in (0..ROWS).map(row) {
        assert_eq!(world.get(&tree, &key, 9), Ok(Some(Cell::Inline(&value).to_owned())));
    }
}

#[test]
fn conversion_rewrites_tables_blob_files_and_the_manifest() {
    let plain = image(&filled(&Keys::default()).0);
    let exposed = files_with(&plain, MARKER).concat();
    assert!([".table", ".blobs", "MANIFEST"].iter().all(|kind| exposed.contains(kind)), "{exposed}");
    let keys = keys(0);
    let mut world = world(&plain, &keys);
    let _tree = world.open().unwrap();
    assert!(in_use(&keys).contains(&None));
    world.run();
    assert_eq!(in_use(&keys), [Some(id(0))]);
    assert_eq!(files_with(&image(&world), MARKER), [""; 0]);
    assert_whole(&image(&world), &keys);

    keys.replace(KeyRing::simulated(2)).unwrap();
    world.run();
    assert_whole(&image(&world), &Keys::default());
}

#[test]
fn a_checkpoint_keeps_its_key_in_use_until_it_is_removed() {
    let keys = keys(0);
    let (mut world, tree) = filled(&keys);
    world.wait(tree.checkpoint("copy")).unwrap();
    keys.replace(KeyRing::simulated(1)).unwrap();
    world.run();
    assert_eq!(keys.replace(second_only()), Err(KeyInUse(id(0))));

    let (restarted, lacking) = (self::keys(1), Keys::simulated(second_only(), 1));
    for (keys, is_held) in [(&restarted, true), (&lacking, false)] {
        let mut world = self::world(&image(&world), keys);
        let disk = world.disk.clone();
        let held = world.wait(copy::hold_keys(&disk, "copy", TREE));
        assert_eq!(matches!(held, Err(OpenError::Key { .. })), !is_held, "{held:?}");
        assert_eq!(in_use(keys).contains(&Some(id(0))), is_held);
    }

    world.wait(tree.remove_checkpoint("copy")).unwrap();
    assert_eq!(keys.replace(second_only()), Ok(()));
    assert_eq!(files_with(&image(&world), &id(0).0.to_le_bytes()), [""; 0]);
    assert_whole(&image(&world), &lacking);
}

#[test]
fn a_missing_key_is_not_damage_and_changes_no_file() {
    let stored = image(&filled(&keys(0)).0);
    let lacking = Keys::simulated(second_only(), 1);
    for (keys, expected) in
        [(Keys::default(), KeyError::NoKeyFile(id(0))), (lacking, KeyError::Missing(id(0)))]
    {
        let mut world = world(&stored, &keys);
        assert!(matches!(world.open(), Err(OpenError::Key { error, .. }) if error == expected));
        let after = image(&world);
        assert!(stored.paths().iter().all(|(path, _)| after.contents(path) == stored.contents(path)));
    }
}
