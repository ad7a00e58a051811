//! Overwriting in place spares the versions that views read.

use pinion_lsm::{Cell, Get, Options, Timestamp, Tree};
use pinion_wal::disk::sim::{Faults, SimDisk};

use crate::disk::World;

#[test]
fn a_version_is_overwritten_only_while_no_view_exists() {
    let mut world = World::with(SimDisk::new(1, Faults::default()), "", Options::default());
    let ((tree, _), hash) = (world.open().unwrap(), Tree::hash(b"k"));
    let write = |at| tree.overwrite(b"k", hash, Timestamp(at), Cell::Inline(b"v"));
    write(1);
    let view = tree.view(Timestamp(1));
    write(2);
    assert!(matches!(view.get(b"k", hash, |at, _| at.0), Get::Found(1)));
    drop(view);
    write(3);
    assert!(matches!(tree.get(b"k", hash, Timestamp(2), |at, _| at.0), Get::Found(1)));
}

#[test]
#[cfg(debug_assertions)]
fn overwriting_under_a_view_is_caught() {
    let test = "overwriting::a_version_is_overwritten_only_while_no_view_exists";
    pinion_wal::planted::assert_caught("overwritten-under-view", &[test]);
}
