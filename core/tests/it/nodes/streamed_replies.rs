//! O1: a large reply leaves in chunks, and shows one version of its key.

use pinion_runtime::budget::memory_budget::Budgets;
use pinion_state::Key;
use pinion_wal::GroupId;

use super::leadership::{groups, keys_led};
use super::ranges::split;
use super::transactions::Scene;
use super::*;

const BUDGET_BYTES: usize = 1 << 20;
const ELEMENTS: usize = 2_000;

/// Replies above 1,000 bytes are streamed, and node 0 has little memory for replies.
fn scene() -> Scene {
    let mut options = NodeOptions { request_timeout_ms: 10_000, ..NodeOptions::small(1, 3, seed(431)) };
    (options.shard, options.rows) = Default::default();
    options.world.receive_bytes_max = 1 << 30;
    let mut cluster = Cluster::start(vec![options; 3]);
    cluster.run_until(MILLIS, |_| false);
    let keys = [0, 1, 2].map(|node| keys_led(&mut cluster, node).remove(0));
    (0..3).for_each(|node| groups(&mut cluster, node).stream_replies_above(1_000));
    cluster
        .node_mut(0)
        .expect("the node runs")
        .machine_mut(0)
        .set_reply_budgets(&Budgets::fixed(BUDGET_BYTES as u64));
    Scene::of(cluster, keys)
}

/// Repeats `element` after `command`, each time with another number for `#`, and 1,000 bytes for `%`.
fn fill(scene: &mut Scene, command: &str, element: &str) {
    let of =
        |number: usize| element.replace('#', &number.to_string()).replace('%', &format!("{number:_<1000}"));
    scene.ask(1, &format!("{command}{}", String::from_iter((1..=ELEMENTS).map(of))));
}

/// A MULTI block builds its reply whole.
fn whole(scene: &mut Scene, read: &str) -> String {
    scene
        .ask(2, &format!("MULTI, {read}, EXEC"))
        .strip_prefix("+OK *1 ")
        .expect("the block has one reply")
        .to_owned()
}

fn open_replies(scene: &mut Scene, node: usize) -> usize {
    let groups = groups(&mut scene.cluster, node);
    (16..19).filter_map(|group| groups.machine(GroupId(group))).map(|it| it.streamed_replies()).sum()
}

fn held_bytes(cluster: &Cluster) -> usize {
    cluster
        .node(0)
        .expect("the node runs")
        .machines()
        .flat_map(|core| core.conns().iter())
        .map(|it| it.reply_bytes())
        .sum()
}

/// Starts a pipeline on node 0, whose client does not read.
fn stall(scene: &mut Scene, pipeline: &str) -> ClusterClient {
    let client = scene.send(0, pipeline);
    scene.cluster.set_reading(client, false);
    scene.pass(300);
    assert!(open_replies(scene, 0) + open_replies(scene, 1) > 0, "{pipeline} is not streamed");
    scene.cluster.node(0).expect("the node runs").check();
    let held = held_bytes(&scene.cluster);
    assert!(held <= BUDGET_BYTES, "{held} bytes of replies");
    client
}

fn resume(scene: &mut Scene, client: ClusterClient) -> String {
    scene.cluster.set_reading(client, true);
    scene.replies(client).expect("the node runs")
}

/// Key 1 is a hash. Also returns the reply to HGETALL.
fn scene_with_hash() -> (Scene, String) {
    let mut scene = scene();
    fill(&mut scene, "HSET @1", " # %");
    let expected = whole(&mut scene, "HGETALL @1");
    (scene, expected)
}

fn connections(scene: &Scene) -> usize {
    scene.cluster.node(0).expect("the node runs").machines().map(|core| core.conns().len()).sum()
}

#[test]
fn each_command_streams_what_it_would_reply_whole() {
    let mut scene = scene();
    for (command, element, reads) in [
        ("HSET @1", " # %", &["HGETALL @1", "HVALS @1"][..]),
        ("RPUSH @1", " %", &["LRANGE @1 3 -2"]),
        ("SADD @1", " %", &["SMEMBERS @1"]),
        ("ZADD @1", " # %", &["ZRANGE @1 0 -1 WITHSCORES", "ZREVRANGEBYSCORE @1 1990 5"]),
        ("PING", ", XADD @1 # f %", &["XRANGE @1 7 +", "XREVRANGE @1 + - COUNT 1900"]),
        ("SETRANGE @1 300000 ", "%", &["GET @1", "GETRANGE @1 7 2097158"]),
    ] {
        fill(&mut scene, &format!("DEL @1, {command}"), element);
        for read in reads {
            let expected = whole(&mut scene, read);
            let client =
                stall(&mut scene, &format!("PING, {read}, ECHO between, CLIENT REPLY SKIP, {read}, {read}"));
            assert!(resume(&mut scene, client) == format!("+PONG {expected} between {expected}"), "{read}");
            scene.pass(10);
            assert_eq!(open_replies(&mut scene, 1), 0);
        }
    }
}

/// O1
#[test]
fn a_stalled_reply_keeps_its_version_and_no_rows() {
    let (mut scene, expected) = scene_with_hash();
    let client = stall(&mut scene, "HGETALL @1");
    fill(&mut scene, "PING", ", HSET @1 # new");
    scene.ask(1, "PINION FLUSH");
    groups(&mut scene.cluster, 1).engine().set_pool_bytes(0);
    scene.pass(2_000);
    let cache = groups(&mut scene.cluster, 1).engine().cache();
    assert!(cache.slab().used_bytes() < cache.metrics().used_bytes + (1 << 20));
    scene.ask(1, "FLUSHALL");
    assert!(resume(&mut scene, client) == expected);
}

#[test]
fn a_reply_outlasts_a_new_leader_and_a_split() {
    for mode in ["LEADER", "REPLICA"] {
        let (mut scene, expected) = scene_with_hash();
        let client = stall(&mut scene, &format!("PINION READS {mode}, HGETALL @1"));
        scene.move_leader_of_key_1();
        scene.run(&split(Key::new(scene.expand("@1").as_bytes()).slot().0));
        scene.pass(2_000);
        assert!(resume(&mut scene, client) == format!("+OK {expected}"), "{mode}");
    }
}

#[test]
fn a_chunk_that_is_lost_is_produced_again() {
    let (mut scene, expected) = scene_with_hash();
    let client = stall(&mut scene, "HGETALL @1");
    scene.cluster.cut(1, 0, 50);
    scene.cluster.set_reading(client, true);
    scene.pass(20);
    scene.cluster.reset(1);
    assert!(resume(&mut scene, client) == expected);
}

#[test]
fn a_crash_before_the_first_byte_repeats_the_read() {
    let (mut scene, expected) = scene_with_hash();
    fill(&mut scene, "HSET @2", " # %");
    let (first, client) =
        (whole(&mut scene, "HGETALL @2"), scene.send(0, "PINION ORDER RELAXED, HGETALL absent"));
    scene.replies(client);
    scene.cluster.set_reading(client, false);
    scene.cluster.send(
        client,
        &["HGETALL @2", "HGETALL @1", "ECHO end-of-replies"].map(|it| words(&scene.expand(it))).concat(),
    );
    scene.pass(300);
    assert_eq!(open_replies(&mut scene, 1), 1);
    scene.cluster.crash(1, Pattern::Nothing);
    assert!(resume(&mut scene, client) == format!("{first} {expected}"));
}

/// The first reply is lost. So the second read is repeated too, whether it has been answered or not.
#[test]
fn replies_that_a_retry_replaces_end_at_their_replica() {
    let mut scene = scene();
    let long = "x".repeat(9);
    scene.ask(1, &format!("HSET @1{}", String::from_iter((0..300).map(|field| format!(" {field} {long}")))));
    let expected = whole(&mut scene, "HVALS @1");
    scene.cluster.node_mut(0).unwrap().machine_mut(0).set_reply_budgets(&Budgets::fixed(1 << 30));
    scene.ask(1, "COPY @1 {@1}locked");
    let halt_disks = |scene: &mut Scene, after| {
        (0..3).for_each(|node| scene.cluster.node_mut(node).unwrap().disk_mut().unwrap().halt_after(after));
    };
    for second in ["HVALS @1", "HVALS {@1}locked"] {
        // A short reply lets the connection have several reads in flight.
        let client = scene.send(0, "PINION ORDER RELAXED, HSET {@1}short a b, HVALS {@1}short");
        scene.replies(client);
        // This transaction keeps its locks while the disks are halted.
        halt_disks(&mut scene, Some(0));
        scene.send(1, &format!("MULTI, HSET {{@1}}locked 0 {long}, SET @2 1, EXEC"));
        scene.pass(10);
        let pipeline = ["HVALS @1", second, "ECHO end-of-replies"];
        scene.cluster.send(client, &pipeline.map(|it| words(&scene.expand(it))).concat());
        while open_replies(&mut scene, 1) == 0 {
            scene.cluster.step();
        }
        let groups = groups(&mut scene.cluster, 1);
        (16..19).filter_map(|group| groups.machine(GroupId(group))).for_each(|it| it.end_streamed_replies());
        scene.pass(50);
        halt_disks(&mut scene, None);
        assert!(resume(&mut scene, client) == format!("{expected} {expected}"));
        scene.pass(100);
        assert_eq!(open_replies(&mut scene, 1), 0);
    }
}

#[test]
fn a_reply_whose_origin_has_crashed_expires() {
    let (mut scene, _) = scene_with_hash();
    stall(&mut scene, "HGETALL @1");
    scene.cluster.crash(0, Pattern::Nothing);
    for (minutes, open) in [(14, 1), (2, 0)] {
        scene.pass(minutes * 60_000);
        scene.ask(1, "HSET @1 1 new, PINION FLUSH");
        scene.pass(1_000);
        assert_eq!(open_replies(&mut scene, 1), open);
    }
}

/// The reply exceeds what the core fetches ahead.
#[test]
fn a_client_may_send_a_long_pipeline_before_it_reads() {
    let mut scene = scene();
    scene.cluster.node_mut(0).unwrap().machine_mut(0).set_reply_budgets(&Budgets::fixed(16 << 20));
    assert_eq!(scene.ask(1, "SETRANGE @1 5200000 x"), ":5200001");
    let client = scene.send(0, &format!("GET @1, DEL @1, SET @0 {}", "x".repeat(4 << 20)));
    scene.cluster.set_reading(client, false);
    scene.pass(5_000);
    assert_eq!(scene.ask(1, "EXISTS @1"), ":0");
    assert!(resume(&mut scene, client) == "\0".repeat(5_200_000) + "x :1 +OK");
}

#[test]
fn a_crash_midway_closes_the_connection() {
    let (mut scene, _) = scene_with_hash();
    let client = stall(&mut scene, "HGETALL @1");
    let before = connections(&scene);
    scene.cluster.crash(1, Pattern::Nothing);
    scene.cluster.set_reading(client, true);
    scene.pass(10_000);
    assert_eq!(connections(&scene), before - 1);
    assert_eq!(scene.cluster.node(0).unwrap().machines().map(|core| core.in_flight()).sum::<usize>(), 0);
}

#[test]
fn a_client_that_stops_reading_is_disconnected() {
    let (mut scene, _) = scene_with_hash();
    stall(&mut scene, "HGETALL @1");
    let before = connections(&scene);
    scene.pass(63_000);
    assert_eq!((connections(&scene), open_replies(&mut scene, 1)), (before - 1, 0));
}

#[test]
fn many_clients_share_the_memory_for_replies() {
    let (mut scene, expected) = scene_with_hash();
    let clients = [(); 8].map(|()| stall(&mut scene, "HGETALL @1"));
    assert_eq!(scene.ask(0, "HGET @1 1").len(), 1_000);
    clients.iter().for_each(|&client| scene.cluster.set_reading(client, true));
    assert!(clients.into_iter().all(|client| resume(&mut scene, client) == expected));
}

#[test]
fn a_crash_repeats_a_reply_that_fits_in_memory() {
    let (mut scene, expected) = scene_with_hash();
    scene.cluster.node_mut(0).unwrap().machine_mut(0).set_reply_budgets(&Budgets::fixed(64 << 20));
    let client = scene.send(0, "HGETALL @1");
    scene.cluster.set_reading(client, false);
    assert!(scene.cluster.run_until(MILLIS, |cluster| held_bytes(cluster) > 300_000));
    scene.cluster.crash(1, Pattern::Nothing);
    assert!(resume(&mut scene, client) == expected);
}

#[test]
fn a_message_waits_for_the_end_of_a_reply() {
    let mut scene = scene();
    fill(&mut scene, "RPUSH @1", " %");
    let expected = whole(&mut scene, "LRANGE @1 0 -1");
    let client = scene.send(0, "HELLO 3, SUBSCRIBE news");
    scene.replies(client);
    scene.cluster.set_reading(client, false);
    scene
        .cluster
        .send(client, &["LRANGE @1 0 -1", "ECHO end-of-replies"].map(|it| words(&scene.expand(it))).concat());
    scene.pass(300);
    assert_eq!(scene.ask(0, "PUBLISH news hello"), ":1");
    scene.cluster.node(0).unwrap().check();
    let replies = resume(&mut scene, client).replace(&expected, "LIST");
    assert!(replies.ends_with("LIST >3 message news hello"), "{replies:.500}");
}

#[test]
fn a_chunk_above_the_budget_leaves_room_for_short_replies() {
    let mut scene = scene();
    let long = "x".repeat(2 * BUDGET_BYTES);
    assert_eq!(scene.ask(1, &format!("RPUSH @1 {long} {long}, SET @0 short")), ":2 +OK");
    let client = scene.send(0, "LRANGE @1 0 -1");
    scene.cluster.set_reading(client, false);
    scene.pass(300);
    let retried = |scene: &Scene| {
        scene.cluster.node(0).unwrap().machines().map(|core| core.counters().transactions).sum::<u64>()
    };
    let before = retried(&scene);
    assert_eq!((scene.ask(0, "GET @0"), retried(&scene)), ("short".to_owned(), before));
    assert!(resume(&mut scene, client) == format!("*2 {long} {long}"));
}
