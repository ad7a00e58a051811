//! A single server whose disk hangs or is full.

use pinion_io::disk::OpKind;
use pinion_metrics::board::Health;
use pinion_testkit::disk::{Fault, Faults, Rule};

use super::transactions::Scene;
use super::*;

fn set_frozen(scene: &mut Scene, is_frozen: bool) {
    let disk = scene.cluster.node_mut(0).and_then(|node| node.disk_mut()).expect("it runs");
    disk.halt_after(is_frozen.then_some(0));
}

fn spoil_tables(scene: &mut Scene, fault: Option<(OpKind, Fault)>) {
    let rule =
        |(kind, fault)| Rule { kind: Some(kind), path_part: ".table".into(), nth: 1, for_ever: true, fault };
    let disk = scene.cluster.node_mut(0).and_then(|node| node.disk_mut()).expect("it runs");
    disk.set_faults(Faults { rules: fault.map(rule).into_iter().collect(), ..Faults::default() });
}

fn small_server() -> Scene {
    let mut options =
        NodeOptions { request_timeout_ms: 3_000, cache_bytes: 0, ..NodeOptions::small(1, 1, seed(551)) };
    (options.rows.dirty_bytes_max, options.clean_bytes) = (256 << 10, [0; 3]);
    options.shard.wal.segment_bytes = 1 << 20;
    options.shard.wal.retained_bytes_max = 8 << 20;
    let mut scene = Scene::of(Cluster::standalone(options), Default::default());
    scene.wait(2_000);
    scene
}

/// O10. Each EXPIRE copies the value, so one short entry fills the budget for dirty rows.
#[test]
fn logged_writes_are_answered_in_time_while_tables_cannot_be_written() {
    for fault in [Fault::NoSpace, Fault::Slow(20_000_000)] {
        let mut scene = small_server();
        for key in 0..400 {
            assert_eq!(scene.ask(0, &format!("SET {key} {}", "x".repeat(3_000))), "+OK");
        }
        scene.wait(1_000);
        spoil_tables(&mut scene, Some((OpKind::Write, fault)));
        let (pipeline, begun) =
            (Vec::from_iter((0..400).map(|key| format!("EXPIRE {key} 1000"))), scene.cluster.now());
        let replies = scene.ask(0, &format!("PINION ORDER RELAXED, {}", pipeline.join(", ")));
        assert!(replies.contains("-UNKNOWN"), "{fault:?}: {replies}");
        assert!(scene.cluster.now() < begun.plus_millis(4 * 3_000), "{fault:?}");
        assert_ne!(scene.cluster.node(0).expect("it runs").health(), Health::Good, "{fault:?}");

        spoil_tables(&mut scene, None);
        scene.wait(3 * MILLIS);
        let count = |reply| replies.matches(reply).count();
        let persisted =
            scene.ask(0, &Vec::from_iter((0..400).map(|key| format!("PERSIST {key}"))).join(", "));
        assert_eq!(persisted.matches(":1").count(), count(":1") + count("-UNKNOWN"), "{fault:?}");
        assert_eq!(scene.cluster.node(0).expect("it runs").health(), Health::Good, "{fault:?}");
    }
}

/// O10
#[test]
fn a_read_from_a_hung_table_disk_is_answered_in_time() {
    let mut scene = small_server();
    assert_eq!(scene.ask(0, &format!("SET cold {}", "x".repeat(3_000))), "+OK");
    scene.cluster.node_mut(0).expect("it runs").machine_mut(0).owner_mut().flush();
    scene.wait(1_000);
    spoil_tables(&mut scene, Some((OpKind::Read, Fault::Slow(20_000_000))));
    let begun = scene.cluster.now();
    assert!(scene.ask(0, "GET cold").starts_with("-TRYAGAIN"));
    assert!(scene.cluster.now() < begun.plus_millis(2 * 3_000));
    assert_ne!(scene.cluster.node(0).expect("it runs").health(), Health::Good);
}

/// T6. The last key expires after the bound that the oracle has stored.
#[test]
fn keys_expire_while_a_write_waits_for_the_disk() {
    let mut scene = small_server();
    let keys = "SET soon v PX 500, SET rescued v PX 500, SET late v PX 4500, SET plain v, \
                HSET hash f v g v, HPEXPIRE hash 500 FIELDS 1 f";
    assert_eq!(scene.ask(0, keys), "+OK +OK +OK +OK :2 *1 :1");
    set_frozen(&mut scene, true);
    scene.send(0, "PERSIST rescued");
    scene.send(0, "APPEND plain w");
    scene.pass(1_000);
    let reads = "GET soon, MGET soon late, GET plain, HGET hash f, KEYS so*";
    assert_eq!(scene.ask(0, reads), "$-1 *2 $-1 v v $-1 *0");
    let reply = scene.ask(0, "GET rescued");
    assert!(reply.starts_with("-TRYAGAIN"), "the waiting write decides whether it has expired: {reply}");
    scene.pass(3_000);
    assert_eq!(scene.ask(0, "GET late"), "$-1");

    set_frozen(&mut scene, false);
    scene.wait(MILLIS);
    assert_eq!(scene.ask(0, "MGET soon late rescued plain"), "*4 $-1 $-1 v vw");
}

/// D6
#[test]
fn the_disk_reserve_admits_only_removals() {
    let mut scene = small_server();
    assert_eq!(scene.ask(0, "MSET a 1 b 2, SADD set x y"), "+OK :2");
    assert_eq!(scene.ask(0, "JSON.SET document $ [1]"), "+OK");
    let stored = scene.ask(0, "SCRIPT LOAD return(1)");
    super::leadership::groups(&mut scene.cluster, 0).cluster_view().set_short_of_space(true);
    scene.wait(1_000);
    for command in [
        "SET c 3",
        "EXPIRE a 9",
        "SMOVE set other x",
        "JSON.DEL document $[0]",
        "EVAL redis.call('DEL','a');redis.pcall('SET','c',3) 0",
    ] {
        let reply = scene.ask(0, command);
        assert!(reply.starts_with("-NOSPACE"), "{command}: {reply}");
    }
    assert_eq!(scene.ask(0, "MGET a c"), "*2 1 $-1", "the script was undone");
    assert_eq!(scene.ask(0, "DEL a, SREM set x, EVAL return(redis.call('DEL','b')) 0"), ":1 :1 :1");

    assert_eq!(scene.ask(0, "SCRIPT LOAD return(1)"), stored);
    assert_eq!(scene.ask(0, "EVAL return(2) 0"), ":2");
    let reply = scene.ask(0, "SCRIPT LOAD return(2)");
    assert!(reply.starts_with("-NOSPACE"), "EVAL has stored its script: {reply}");
}

/// O10. `a` and `b` are in different groups.
#[test]
fn writes_are_answered_in_time_and_apply_at_most_once() {
    for cores in [1, 2] {
        let options = NodeOptions { request_timeout_ms: 3_000, ..NodeOptions::small(cores, 4, seed(550)) };
        let mut scene = Scene::of(Cluster::standalone(options), Default::default());
        scene.wait(2_000);
        assert_eq!(scene.ask(0, "CONFIG SET notify-keyspace-events KA, MSET a 0 b 0"), "+OK +OK");
        let listener = scene.cluster.connect(0, 0);
        assert!(answer(&mut scene.cluster, listener, "SUBSCRIBE __keyspace@0__:plain").is_some());
        set_frozen(&mut scene, true);
        let plain = scene.send(0, "INCR plain");
        let blocks = [(); 3].map(|()| {
            scene.wait(20);
            scene.send(0, "MULTI, INCR a, INCR b, EXEC")
        });
        let begun = scene.cluster.now();
        assert!(scene.replies(plain).unwrap().starts_with("-UNKNOWN"));
        assert!(scene.cluster.now() < begun.plus_millis(3_100));
        let replies = blocks.map(|client| scene.replies(client).unwrap());
        assert!(scene.cluster.now() < begun.plus_millis(4 * 3_000), "{replies:?}");
        let unknown = replies.iter().filter(|reply| reply.contains("-UNKNOWN")).count();
        assert_eq!(
            replies.iter().filter(|reply| reply.contains("-TRYAGAIN")).count(),
            3 - unknown,
            "{replies:?}"
        );

        set_frozen(&mut scene, false);
        scene.wait(MILLIS);
        let values = scene.ask(0, "GET plain, GET a, GET b");
        assert!(
            (0..=unknown).any(|count| values == format!("1 {count} {count}")),
            "{values} after {replies:?}"
        );
        assert!(scene.cluster.take_received(listener).unwrap().ends_with(b"incrby\r\n"), "the event is lost");
        assert_eq!(scene.cluster.take_received(plain), Some(Vec::new()));
    }
}
