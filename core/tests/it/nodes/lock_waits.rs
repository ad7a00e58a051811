//! A request that waits for a lock does not delay the requests of other clients on other keys.

use super::leadership::{keys_led, spread};
use super::order::pipeline;
use super::shipping::{send_on, single_node};
use super::transactions::Scene;

const LOCKED_MILLIS: u64 = 700;

/// Key 0 is locked until the returned time. The clients use core 0 of node 0.
fn check_bystanders(scene: &mut Scene, unlocked_at: pinion_wal::Mono) {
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
        send_on(&mut scene, 1, "MSET @0 1 @1 1");
        scene.pass(20);
        check_bystanders(&mut scene, unlocked_at);
    }
}

#[test]
fn other_clients_of_a_member_go_on() {
    for leader in [0, 1] {
        let mut cluster = spread(441);
        let keys = [leader, 2, 1 - leader].map(|node| keys_led(&mut cluster, node).remove(0));
        let mut scene = Scene::of(cluster, keys);
        scene.cluster.cut(2, 1, LOCKED_MILLIS);
        let unlocked_at = scene.cluster.now().plus_millis(LOCKED_MILLIS);
        scene.send(1, "MSET @0 1 @1 1");
        scene.pass(20);
        check_bystanders(&mut scene, unlocked_at);
    }
}

#[test]
fn a_scan_keeps_its_place() {
    let mut scene = single_node(442, 3, [0, 2, 1]);
    scene.cluster.node_mut(0).unwrap().pause(2, LOCKED_MILLIS);
    send_on(&mut scene, 1, "MSET @0 1 @1 1");
    scene.pass(20);
    let scanner = scene.send(0, "DBSIZE");
    assert!(scene.replies(scanner).unwrap().starts_with(':'));
    assert_eq!(scene.cluster.node(0).unwrap().machines().next().unwrap().counted().requests_retried, 0);
}

#[test]
fn a_waiting_scan_holds_back_no_write() {
    let mut scene = single_node(443, 3, [0, 2, 1]);
    scene.cluster.node_mut(0).unwrap().pause(2, LOCKED_MILLIS);
    let unlocked_at = scene.cluster.now().plus_millis(LOCKED_MILLIS);
    send_on(&mut scene, 1, "MSET @0 1 @1 1");
    scene.pass(20);
    let scanner = scene.send(0, "SET {@0}own 1, KEYS *own");
    scene.pass(20);
    assert_eq!(scene.ask(0, "INCR {@0}b, MSET {@0}c 1 {@2}c 2"), ":1 +OK");
    assert!(scene.cluster.now() < unlocked_at, "other clients have waited for the scan");
    assert_eq!(scene.replies(scanner).unwrap(), scene.expand("+OK *1 {@0}own"));
}

#[test]
#[cfg(debug_assertions)]
fn bugs_of_lock_waits_are_caught() {
    for (bug, test) in [
        ("lock-wait-delays-others", "other_clients_of_a_single_node_go_on"),
        ("lock-wait-delays-others", "other_clients_of_a_member_go_on"),
        ("scan-loses-its-place", "a_scan_keeps_its_place"),
        ("waiting-read-counts-as-long", "other_clients_of_a_single_node_go_on"),
        ("watch-shares-batch", "other_clients_of_a_single_node_go_on"),
        ("read-overtakes-returned-write", "other_clients_of_a_member_go_on"),
    ] {
        pinion_core::planted::assert_caught(bug, &[&format!("nodes::lock_waits::{test}")]);
    }
}
