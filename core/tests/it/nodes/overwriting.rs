//! Leaders overwrite rows in place, but never a version that a reader needs.

use super::transactions::Scene;
use super::*;

/// A member of a cluster would hold back the writes that follow a read.
fn scene() -> Scene {
    let mut options = NodeOptions::small(1, 1, seed(430));
    (options.shard, options.rows) = Default::default();
    let mut scene = Scene::of(Cluster::standalone(options), Default::default());
    scene.wait(1_000);
    scene
}

#[test]
fn a_pipelined_read_sees_the_version_between_two_writes() {
    let mut scene = scene();
    // BITFIELD reads or writes, so both can belong to one relaxed run.
    let pairs = ["BITFIELD k INCRBY u8 0 1, BITFIELD k GET u8 0"; 3].join(", ");
    let replies = scene.ask(0, &format!("PINION ORDER RELAXED, {pairs}, BITFIELD k INCRBY u8 0 1"));
    assert_eq!(replies.replace(" *1", ""), "+OK :1 :1 :2 :2 :3 :3 :4");
}

#[test]
#[cfg(debug_assertions)]
fn overwriting_under_a_reader_is_caught() {
    let snapshot = "snapshots::writes_between_a_cut_and_its_pin_leave_the_snapshot_unchanged";
    for (bug, test) in [("cut-overwritten", snapshot), ("earlier-term-overwritten", snapshot)] {
        pinion_io::planted::assert_caught(bug, &[&format!("nodes::{test}")]);
    }
}
