//! Flushes in cluster mode, which cover only some groups, beside splits and merges.

use pinion_cluster::routing::Advertising;
use pinion_state::catalog::Request;
use pinion_state::{NodeId, SLOT_COUNT};
use pinion_wal::GroupId;

use super::ranges::{QUARTER, merge, options, scene_of, split};
use super::transactions::Scene;
use super::*;

/// Three nodes. Node 1 leads groups 16 and 19, and node 2 leads group 17.
fn scene(default: u64, groups: u32) -> Scene {
    let mut options = options(default, 3, groups);
    for options in &mut options {
        (options.cluster, options.shard.safe_point_ms) = (Some(Advertising::default()), 100);
    }
    let mut scene = scene_of(options);
    scene.wait(5_000);
    scene
}

/// S7: only the lower half was flushed, and node 2 gets the merged range as a snapshot.
#[test]
pub fn a_flush_does_not_reach_the_rows_that_a_snapshot_adds() {
    let mut scene = scene(520, 2);
    assert_eq!(scene.ask(2, "SET @2 kept"), "+OK");
    assert_eq!(scene.ask(1, "SET @0 flushed, FLUSHALL"), "+OK +OK");
    // The safe point passes the flush only with a later write.
    assert_eq!(scene.ask(1, "DEL @0"), ":0");
    let compact = |scene: &mut Scene| {
        scene.core_of(2, 16).compact();
        scene.wait(1_500);
    };
    compact(&mut scene);

    for other in 0..2 {
        scene.cluster.cut(other, 2, 10 * MILLIS);
        scene.cluster.cut(2, other, 10 * MILLIS);
    }
    scene.begin(&merge(2 * QUARTER));
    assert!(scene.cluster.run_until(2 * MILLIS, |it| it.catalog().is_some_and(|it| it.groups.len() == 1)));
    scene.wait(500);
    let snapshots = scene.cluster.snapshots();
    scene.cluster.reset(2);
    scene.cluster.mend();
    scene.await_state(2, 16, |state| state.slots() == (0..SLOT_COUNT));
    assert!(scene.cluster.snapshots() > snapshots, "node 2 has adopted the rows by itself");
    compact(&mut scene);

    scene.core_of(1, 16).pin_leader(GroupId(16), Some(NodeId(3))).expect("node 1 leads");
    scene.wait(5_000);
    assert_eq!(scene.ask(2, "GET @2, GET @0"), "kept $-1");
}

/// Sends FLUSHALL to node 1 while its group 16 is fenced.
fn flush_during(mut scene: Scene, request: &Request) {
    let count = |scene: &mut Scene, pipeline: &str, reply: &str| {
        (0..3).map(|node| scene.ask(node, pipeline).matches(reply).count()).sum::<usize>()
    };
    assert_eq!(count(&mut scene, "SET @0 kept, SET @1 kept, SET @2 kept", "+OK"), 3);
    let job = scene.begin(request);
    scene.await_state(1, 16, |state| state.fence().is_some());
    let reply = scene.ask(1, "FLUSHALL");
    assert!(reply.starts_with("-TRYAGAIN"), "{reply}");
    scene.finish(job);
    scene.wait(1_000);
    assert_eq!(count(&mut scene, "GET @0, GET @1, GET @2", "kept"), 3);
    assert_eq!(count(&mut scene, "FLUSHALL", "+OK"), 3);
    assert_eq!(count(&mut scene, "GET @0, GET @1, GET @2", "$-1"), 3);
}

#[test]
fn a_flush_of_a_group_that_splits_is_refused() {
    flush_during(scene(521, 1), &split(2 * QUARTER));
}

#[test]
fn a_flush_does_not_follow_its_group_into_a_merge() {
    flush_during(scene(522, 4), &Request::Merge { slot: QUARTER, keeps_upper: true });
}
