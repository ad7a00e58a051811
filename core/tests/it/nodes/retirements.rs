//! Writes that are in doubt when their group is retired.

use pinion_wal::GroupId;

use super::leadership::{groups, slow_disk};
use super::ranges::{QUARTER, merge, options, scene_of};
use super::transactions::Scene;
use super::*;

const LINGER_MS: u64 = 4_000;
/// The node of the clients. It leads no group.
const ORIGIN: usize = 2;
/// The group of key 2, which the merge retires.
const SOURCE: GroupId = GroupId(17);

fn scene() -> Scene {
    let mut options = options(730, 3, 2);
    for node in &mut options {
        (node.cores, node.shard.linger_ms, node.request_timeout_ms) = (1, LINGER_MS, 15_000);
    }
    let mut scene = scene_of(options);
    groups(&mut scene.cluster, ORIGIN).set_leading(true, true);
    assert_eq!(scene.ask(ORIGIN, "RPUSH @2 a b c"), ":3");
    scene.wait(2_000);
    scene
}

fn merge_without_origin(scene: &mut Scene) {
    let job = scene.begin(&merge(2 * QUARTER));
    let has_ended = |cluster: &mut Cluster| cluster.catalog().is_some_and(|it| !it.jobs[&job].is_running());
    assert!(scene.cluster.run_until(MILLIS, has_ended));
}

/// Sends a pop, loses its reply, and keeps the origin cut off for a while.
fn pop_without_reply(scene: &mut Scene, command: &str, cut_ms: u64) -> ClusterClient {
    (0..ORIGIN).for_each(|node| scene.cluster.cut(node, ORIGIN, cut_ms));
    let client = scene.send(ORIGIN, command);
    scene.wait(20);
    (0..ORIGIN).for_each(|node| scene.cluster.cut(ORIGIN, node, cut_ms));
    scene.cluster.reset(ORIGIN);
    client
}

/// The slow disk keeps the origin from learning of the merge.
fn pop_with_old_routes(command: &str, expected: &str) {
    let mut scene = scene();
    slow_disk(&mut scene.cluster, ORIGIN, LINGER_MS + 1_500);
    merge_without_origin(&mut scene);
    scene.wait(LINGER_MS - 300);
    slow_disk(&mut scene.cluster, ORIGIN, 0);
    assert_eq!(groups(&mut scene.cluster, ORIGIN).catalog().map(|it| it.ranges().len()), Some(2));
    let client = pop_without_reply(&mut scene, command, 1_200);
    assert_eq!(scene.replies(client), Some(scene.expand(expected)));
    assert!(scene.catalog().is_retired(SOURCE));
    assert_eq!(scene.ask(0, "LLEN @2"), ":2");
}

/// T10
#[test]
fn a_write_after_the_hand_over_runs_in_the_new_group() {
    pop_with_old_routes("LPOP @2", "a");
}

#[test]
fn a_blocking_pop_after_the_hand_over_runs_in_the_new_group() {
    pop_with_old_routes("BLPOP @2 0", "*2 @2 a");
}

#[test]
fn a_write_before_the_hand_over_is_not_repeated() {
    for command in ["LPOP @2", "BLPOP @2 0"] {
        let mut scene = scene();
        let client = pop_without_reply(&mut scene, command, 2 * LINGER_MS);
        merge_without_origin(&mut scene);
        let reply = scene.replies(client).expect("the origin runs");
        assert!(reply.starts_with("-UNKNOWN"), "{command}: {reply}");
        assert_eq!(scene.ask(0, "LLEN @2"), ":2");
    }
}
