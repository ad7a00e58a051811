//! T7, O1: RENAME, COPY, MOVE and ZRANGESTORE build a large collection in steps.

use super::leadership::{groups, keys_led, slow_disk};
use super::transactions::Scene;
use super::*;

const MEMBERS: usize = 3_000;

/// Key 1 is a sorted set whose rows take about a dozen steps, and key 2 is a string. Also returns the members.
fn scene() -> (Scene, String) {
    let mut options = NodeOptions { request_timeout_ms: 10_000, ..NodeOptions::small(1, 3, seed(424)) };
    (options.shard, options.rows) = Default::default();
    options.shard.reap_ms = 10;
    options.world.receive_bytes_max = 1 << 30;
    let mut cluster = Cluster::start(vec![options; 3]);
    cluster.run_until(MILLIS, |_| false);
    let keys = [0, 1, 2].map(|node| keys_led(&mut cluster, node).remove(0));
    let mut scene = Scene::of(cluster, keys);
    let entries: String = (0..MEMBERS).map(|number| format!(" {} {number:_<900}", number % 7)).collect();
    assert_eq!(scene.ask(1, &format!("ZADD @1{entries}, SET @2 old")), format!(":{MEMBERS} +OK"));
    let members = scene.ask(1, "ZRANGE @1 0 -1 WITHSCORES");
    scene.wait(1_000);
    (scene, members)
}

/// Checks the score index of a key, and its rows of members.
fn check(scene: &mut Scene, node: usize, key: &str, members: &str) {
    assert!(scene.ask(node, &format!("ZRANGE {key} 0 -1 WITHSCORES")) == members, "{key}");
    assert_eq!(scene.ask(node, &format!("ZINTERCARD 2 {key} {key}")), format!(":{MEMBERS}"));
}

/// The bytes in the memtables of a node.
fn written_bytes(cluster: &mut Cluster, node: usize) -> usize {
    let groups = groups(cluster, node);
    (16..19)
        .filter_map(|group| groups.machine(pinion_shard::GroupId(group)))
        .map(|it| it.tree().memtable_bytes())
        .sum()
}

/// Starts a command on node 0, and returns when some of its steps are logged.
fn start_slowly(scene: &mut Scene, command: &str) -> ClusterClient {
    (0..3).for_each(|node| slow_disk(&mut scene.cluster, node, 20));
    let (before, client) = (written_bytes(&mut scene.cluster, 2), scene.send(0, command));
    assert!(scene.cluster.run_until(MILLIS, |cluster| written_bytes(cluster, 2) > before + (1 << 20)));
    assert!(written_bytes(&mut scene.cluster, 2) < before + (3 << 20), "the rows were written at once");
    assert_eq!(scene.cluster.take_received(client), Some(Vec::new()));
    client
}

#[test]
fn each_command_copies_every_row_within_a_group_and_across_groups() {
    for (command, reply, target) in [
        ("RENAME @1 @2, EXISTS @1", "+OK :0", "@2"),
        ("COPY @1 {@1}copy", ":1", "{@1}copy"),
        ("MOVE @1 3, SWAPDB 0 3", ":1 +OK", "@1"),
        ("ZRANGESTORE @2 @1 0 -1", ":3000", "@2"),
        ("ZRANGESTORE @1 @1 0 -1 REV", ":3000", "@1"),
    ] {
        let (mut scene, members) = scene();
        let client = start_slowly(&mut scene, command);
        assert_eq!(scene.replies(client).unwrap(), reply);
        scene.wait(1_000);
        check(&mut scene, 2, target, &members);
    }
}

#[test]
fn a_rename_begins_again_when_a_leader_crashes() {
    for leader in [1, 2] {
        let (mut scene, members) = scene();
        let client = start_slowly(&mut scene, "RENAME @1 @2, EXISTS @1");
        scene.cluster.crash(leader, Pattern::Nothing);
        assert_eq!(scene.replies(client).unwrap(), "+OK :0");
        scene.wait(1_000);
        check(&mut scene, 0, "@2", &members);
    }
}

#[test]
fn a_rename_has_no_effect_when_its_coordinator_crashes() {
    let (mut scene, members) = scene();
    start_slowly(&mut scene, "RENAME @1 @2");
    scene.cluster.crash(0, Pattern::Nothing);
    assert_eq!(scene.ask(1, "GET @2"), "old");
    check(&mut scene, 1, "@1", &members);
}

#[test]
fn a_long_pipeline_of_renames_in_one_group_needs_few_syncs() {
    let mut scene = Scene::new(425);
    (0..3).for_each(|node| slow_disk(&mut scene.cluster, node, 10));
    let (begun, pairs) = (scene.cluster.now(), "INCR {@0}a, RENAME {@0}a {@0}b, ".repeat(300));
    assert_eq!(scene.ask(0, &format!("{pairs}GET {{@0}}b")), ":1 +OK ".repeat(300) + "1");
    assert!(scene.cluster.now() < begun.plus_millis(1_500));
}

#[test]
#[cfg(debug_assertions)]
fn a_collector_that_deletes_spilled_rows_is_caught() {
    let test = "nodes::large_copies::each_command_copies_every_row_within_a_group_and_across_groups";
    pinion_core::planted::assert_caught("spilled-rows-collected", &[test]);
}
