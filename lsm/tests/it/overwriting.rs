//! The versions that views and snapshots read are neither overwritten nor compacted.

use pinion_lsm::{Cell, FlushPoint, Get, Options, Timestamp, Tree};
use pinion_testkit::disk::{Faults, SimDisk};

use crate::disk::World;

#[test]
fn a_version_is_overwritten_only_while_no_view_exists() {
    let mut world = World::with(SimDisk::new(1, Faults::default()), "", Options::default());
    let ((tree, _), hash) = (world.open().unwrap(), Tree::hash(b"k"));
    let write = |at| tree.write(b"k", hash, Timestamp(at), Cell::Inline(b"v"), true);
    write(1);
    let view = tree.view(Timestamp(1));
    write(2);
    assert!(matches!(view.get(b"k", hash, |at, _| at.0), Get::Found(1)));
    drop(view);
    write(3);
    assert!(matches!(tree.get(b"k", hash, Timestamp(2), |at, _| at.0), Get::Found(1)));
}

#[test]
fn compactions_keep_a_version_until_its_snapshot_is_dropped() {
    let mut world = World::with(SimDisk::new(1, Faults::default()), "", Options::default());
    let ((tree, _), hash) = (world.open().unwrap(), Tree::hash(b"k"));
    (1..=3).for_each(|at| tree.put(b"k", hash, Timestamp(at), Cell::Inline(b"v")));
    let snapshot = tree.snapshot(Timestamp(1));
    tree.set_safe_point(Timestamp(9));
    tree.seal(FlushPoint { index: pinion_wal::LogIndex(1), ..FlushPoint::default() });
    world.run();
    let mut has_first_version = || {
        tree.compact();
        world.run();
        world.get(&tree, b"k", 1).unwrap().is_some()
    };
    assert!(has_first_version());
    drop(snapshot);
    assert!(!has_first_version());
}
