//! A request that waits for a lock does not delay the requests of other clients on other keys.

use super::leadership::{keys_led, slow_disk, spread};
use super::order::pipeline;
use super::prepared::sole_member;
use super::shipping::{send_on, single_node};
use super::transactions::Scene;
use super::*;

const LOCKED_MILLIS: u64 = 700;
/// Both hold keys 0 and 1. Only members have intents.
const LOCKS: &str = "MSETNX @0 1 @1 1";
const INTENTS: &str = "MSET @0 1 @1 1";

/// Key 0 is locked until the returned time. The clients use core 0 of node 0.
fn check_bystanders(scene: &mut Scene, unlocked_at: pinion_io::Mono) {
    let waiting = [
        ("INCR @0, SET {@0}a 1, GET {@0}a, GET @0, INCR {@0}a", ":2 +OK 1 2 :2"),
        ("EXISTS @0", ":1"),
        ("PERSIST @0, SET {@0}w 1, WATCH {@0}w, MULTI, INCR {@0}w, EXEC", ":0 +OK +OK +OK *1 :2"),
        ("MULTI, TYPE @0, SET @2 x, EXEC", "+OK *2 +string +OK"),
    ]
    .map(|(pipeline, expected)| (scene.send(0, pipeline), expected));
    let others = [("INCR {@0}b, GET {@0}b, INCR {@0}b", ":1 1 :2"), ("MSET {@0}c 1 {@2}c 2", "+OK")];
    for (client, expected) in others.map(|(pipeline, expected)| (scene.send(0, pipeline), expected)) {
        assert_eq!(scene.replies(client).expect("the node runs"), expected);
    }
    let long_reader = scene.cluster.connect(0, 0);
    let (write, read) = (scene.expand("SETRANGE {@0}long 20000 x"), scene.expand("GET {@0}long"));
    pipeline(&mut scene.cluster, long_reader, &write);
    let long_reply = pipeline(&mut scene.cluster, long_reader, &read);
    let sent_at = scene.cluster.now();
    (0..10).for_each(|_| _ = scene.send(0, "GET @0"));
    scene.pass(20);
    assert_eq!(scene.ask(0, "INCR {@0}b"), ":3");
    assert_eq!(pipeline(&mut scene.cluster, long_reader, &read), long_reply);
    assert!(scene.cluster.now() < sent_at.plus_millis(200), "other clients have waited for those reads");
    assert!(scene.cluster.now() < unlocked_at, "other clients have waited for the lock");
    for (client, expected) in waiting {
        assert_eq!(scene.replies(client).expect("the node runs"), expected);
        assert!(scene.cluster.now() >= unlocked_at, "the key was not locked");
    }
}

#[test]
fn other_clients_of_a_single_node_go_on() {
    for owner in [0, 1] {
        let mut scene = single_node(440, 3, [owner, 2, 1 - owner]);
        scene.cluster.node_mut(0).expect("the node runs").pause(2, LOCKED_MILLIS);
        let unlocked_at = scene.cluster.now().plus_millis(LOCKED_MILLIS);
        send_on(&mut scene, 1, LOCKS);
        scene.pass(20);
        check_bystanders(&mut scene, unlocked_at);
    }
}

#[test]
fn other_clients_of_a_member_go_on() {
    for (leader, holder) in
        [0, 1].into_iter().flat_map(|leader| [INTENTS, LOCKS].map(|holder| (leader, holder)))
    {
        let mut cluster = spread(441);
        let keys = [leader, 2, 1 - leader].map(|node| keys_led(&mut cluster, node).remove(0));
        let mut scene = Scene::of(cluster, keys);
        scene.cluster.cut(2, 1, LOCKED_MILLIS);
        let unlocked_at = scene.cluster.now().plus_millis(LOCKED_MILLIS);
        scene.send(1, holder);
        scene.pass(20);
        check_bystanders(&mut scene, unlocked_at);
    }
}

#[test]
fn a_scan_keeps_its_place() {
    let mut scene = single_node(442, 3, [0, 2, 1]);
    scene.cluster.node_mut(0).unwrap().pause(2, LOCKED_MILLIS);
    send_on(&mut scene, 1, LOCKS);
    scene.pass(20);
    let scanner = scene.send(0, "DBSIZE");
    assert!(scene.replies(scanner).unwrap().starts_with(':'));
    assert_eq!(scene.cluster.node(0).unwrap().machines().next().unwrap().counted().requests_retried, 0);
}

#[test]
fn a_waiting_scan_holds_back_no_write() {
    let member = sole_member(NodeOptions::small(3, 6, seed(443)), [0, 2, 1]);
    for (mut scene, holder) in [(member, INTENTS), (single_node(443, 3, [0, 2, 1]), LOCKS)] {
        scene.cluster.node_mut(0).unwrap().pause(2, LOCKED_MILLIS);
        let unlocked_at = scene.cluster.now().plus_millis(LOCKED_MILLIS);
        send_on(&mut scene, 1, holder);
        scene.pass(20);
        let scanner = scene.send(0, "SET {@0}own 1, KEYS *own");
        scene.pass(20);
        assert_eq!(scene.ask(0, "INCR {@0}b, MSET {@0}c 1 {@2}c 2"), ":1 +OK");
        assert!(scene.cluster.now() < unlocked_at, "other clients have waited for the scan after {holder}");
        assert_eq!(scene.replies(scanner).unwrap(), scene.expand("+OK *1 {@0}own"));
    }
}

/// Three nodes with slow disks. Keys 1 and 2 are hashes whose copy takes seconds.
fn long_copies(default: u64, fields: usize) -> Scene {
    let mut options = NodeOptions { request_timeout_ms: 5_000, ..NodeOptions::small(1, 3, seed(default)) };
    (options.shard, options.rows) = Default::default();
    let mut cluster = Cluster::start(vec![options; 3]);
    cluster.run_until(MILLIS, |_| false);
    let keys = [0, 1, 2].map(|node| keys_led(&mut cluster, node).remove(0));
    let mut scene = Scene::of(cluster, keys);
    let pairs = String::from_iter((0..fields).map(|number| format!(" {number} v")));
    assert_eq!(scene.ask(0, &format!("HSET @1{pairs}, HSET @2{pairs}")), format!(":{fields} :{fields}"));
    for node in 0..3 {
        scene.cluster.node(node).expect("the node runs").machines().for_each(|core| core.use_small_steps());
        slow_disk(&mut scene.cluster, node, 60);
    }
    scene
}

#[test]
fn a_request_for_whole_groups_waits_for_a_long_job_without_delaying_others() {
    let mut scene = long_copies(444, 14_000);
    let copier = scene.send(1, "COPY @2 {@2}copy");
    scene.pass(500);
    let waiting = [
        ("SELECT 5, FLUSHDB", "+OK +OK"),
        ("SWAPDB 6 7", "+OK"),
        ("PINION SNAPSHOT CUT", "*3 :"),
        ("SELECT 5, MULTI, DBSIZE, EXEC", "+OK +OK *1 :0"),
        ("SELECT 5, EVAL return(redis.call('DBSIZE')) 0", "+OK :0"),
    ]
    .map(|(pipeline, expected)| (scene.send(0, pipeline), expected));
    let end = scene.cluster.now().plus_millis(6_000);
    while scene.cluster.now() < end {
        let begun = scene.cluster.now();
        assert_eq!(scene.ask(0, "SET {@2}a 1, MSET {@0}b 1 {@1}b 1, GET {@0}b"), "+OK +OK 1");
        assert!(scene.ask(0, "PINION SNAPSHOT LIST").starts_with('*'));
        assert!(scene.cluster.now() < begun.plus_millis(1_000), "other clients have waited");
    }
    assert_eq!(scene.cluster.take_received(copier), Some(Vec::new()), "the job was too short");
    assert_eq!(scene.replies(copier).unwrap(), ":1");
    for (client, expected) in waiting {
        let reply = scene.replies(client).unwrap();
        assert!(reply.starts_with(expected), "{reply}");
    }
}

/// One of the two copies is always running.
#[test]
fn overlapping_long_jobs_do_not_starve_a_flush() {
    let mut scene = long_copies(445, 3_000);
    let copiers = [(1, "@1"), (2, "@2")].map(|(node, key)| {
        scene.pass(500);
        let copy = format!("COPY {key} {{{key}}}copy REPLACE");
        scene.send(node, &vec![copy; 6].join(", "))
    });
    scene.pass(300);
    assert_eq!(scene.ask(0, "SELECT 5, FLUSHDB"), "+OK +OK");
    for copier in copiers {
        let done = String::from_utf8(scene.cluster.take_received(copier).unwrap()).unwrap();
        assert!(done.matches(":1").count() <= 3 && !done.contains('-'), "{done}");
    }
    for copier in copiers {
        assert!(!scene.replies(copier).unwrap().contains('-'));
    }
}
