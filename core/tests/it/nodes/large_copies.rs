//! T7, O1: RENAME, COPY, MOVE, the STORE commands and range removals build a large collection in steps.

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

/// The dirty bytes of a node.
fn written_bytes(cluster: &mut Cluster, node: usize) -> usize {
    let groups = groups(cluster, node);
    (16..19)
        .filter_map(|group| groups.machine(pinion_wal::GroupId(group)))
        .map(|it| it.tree().dirty_bytes())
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
#[ignore = "long: `.ci/run long-tests` runs it"]
fn each_command_copies_every_row_within_a_group_and_across_groups() {
    for (command, reply, target) in [
        ("RENAME @1 @2, EXISTS @1", "+OK :0", "@2"),
        ("COPY @1 {@1}copy", ":1", "{@1}copy"),
        ("MOVE @1 3, SWAPDB 0 3", ":1 +OK", "@1"),
        ("ZRANGESTORE @2 @1 0 -1", ":3000", "@2"),
        ("ZRANGESTORE @1 @1 0 -1 REV", ":3000", "@1"),
        ("ZUNIONSTORE @2 2 @1 @1 AGGREGATE MAX", ":3000", "@2"),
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
fn a_long_pipeline_of_renames_or_stores_in_one_group_needs_few_syncs() {
    let mut scene = Scene::new(425);
    (0..3).for_each(|node| slow_disk(&mut scene.cluster, node, 10));
    let (begun, pairs) = (scene.cluster.now(), "INCR {@0}a, RENAME {@0}a {@0}b, ".repeat(300));
    assert_eq!(scene.ask(0, &format!("{pairs}GET {{@0}}b")), ":1 +OK ".repeat(300) + "1");
    assert_eq!(scene.ask(0, &("SUNIONSTORE @0 @0, ".repeat(300) + "PING")), ":0 ".repeat(300) + "+PONG");
    assert!(scene.cluster.now() < begun.plus_millis(1_500));
}

#[test]
fn reads_see_the_old_values_meanwhile_until_a_key_expires() {
    let (mut scene, _) = scene();
    assert_eq!(scene.ask(1, "PEXPIRE @1 250"), ":1");
    let client = start_slowly(&mut scene, "ZRANGESTORE @2 @1 0 -1");
    (0..3).for_each(|node| slow_disk(&mut scene.cluster, node, 80));
    assert_eq!(scene.ask(2, "ZCARD @1, GET @2"), ":3000 old");
    scene.wait(250);
    assert_eq!(scene.cluster.take_received(client), Some(Vec::new()));
    assert_eq!(scene.ask(2, "ZCARD @1"), ":0");
    assert_eq!(scene.ask(2, "TYPE @2"), "+zset");
}

#[test]
fn a_write_waits_beyond_its_timeout_and_holds_back_no_later_read() {
    let (mut scene, _) = scene();
    assert_eq!(scene.ask(2, "CONFIG SET request-timeout 1000"), "+OK");
    scene.cluster.node(0).unwrap().machines().for_each(|core| core.use_small_steps());
    let copier = start_slowly(&mut scene, "COPY @1 @2 REPLACE");
    let writer = scene.send(2, "ZADD @1 1 new");
    assert_eq!(scene.ask(2, "ZCARD @1"), ":3000");
    assert_eq!(scene.ask(2, "MULTI, ZCARD @1, GET @2, EXEC"), "+OK *2 :3000 old");
    scene.pass(6_000);
    assert_eq!(scene.ask(2, "ZCARD @1"), ":3000");
    assert_eq!(scene.cluster.take_received(copier), Some(Vec::new()));
    (0..3).for_each(|node| slow_disk(&mut scene.cluster, node, 0));
    assert_eq!([copier, writer].map(|client| scene.replies(client).unwrap()), [":1", ":1"]);
}

/// The reader fetches key 1 before the commit, and then waits for a slow write. It borrows the new key after the commit.
#[test]
fn a_reader_runs_again_if_the_copy_commits_under_its_lock() {
    let (mut scene, _) = scene();
    let copier = start_slowly(&mut scene, "RENAME @1 @0");
    // The write arrives between the reader's first round of locks, which fails, and its second.
    scene.cluster.cut(1, 0, 5);
    let reader = scene.send(0, "MULTI, EXISTS @0, EXISTS @1, GET @2, EXEC");
    scene.pass(2);
    slow_disk(&mut scene.cluster, 2, 240);
    scene.send(2, "SET @2 slow");
    scene.pass(10);
    (0..2).for_each(|node| slow_disk(&mut scene.cluster, node, 0));
    assert_eq!(scene.replies(copier).unwrap(), "+OK");
    assert_eq!(scene.replies(reader).unwrap(), "+OK *3 :1 :0 slow");
}

#[test]
fn copies_in_steps_hold_back_no_command_that_runs_alone() {
    let (mut scene, _) = scene();
    assert_eq!(scene.ask(1, "COPY @1 a, COPY @1 b, COPY @1 c"), ":1 :1 :1");
    scene.cluster.node(0).unwrap().machines().for_each(|core| core.use_small_steps());
    (0..3).for_each(|node| slow_disk(&mut scene.cluster, node, 20));
    let copiers = ["a", "b", "c"].map(|key| scene.send(0, &format!("COPY {key} {key}2")));
    scene.pass(1_000);
    assert!(scene.ask(0, "PINION SNAPSHOT LIST").starts_with('*'));
    assert!(copiers.into_iter().all(|client| scene.cluster.take_received(client) == Some(Vec::new())));
}

#[test]
fn a_leadership_returns_only_after_a_copy_in_steps() {
    let (mut scene, _) = scene();
    groups(&mut scene.cluster, 2).set_leading(true, true);
    scene.wait(1_000);
    scene.cluster.node(0).unwrap().machines().for_each(|core| core.use_small_steps());
    let copier = start_slowly(&mut scene, "COPY @1 @2 REPLACE");
    groups(&mut scene.cluster, 2).set_leading(false, true);
    scene.pass(5_000);
    assert!(keys_led(&mut scene.cluster, 2).is_empty());
    (0..3).for_each(|node| slow_disk(&mut scene.cluster, node, 0));
    assert_eq!(scene.replies(copier).unwrap(), ":1");
    assert!(scene.cluster.run_until(MILLIS, |cluster| !keys_led(cluster, 2).is_empty()));
}

/// The bytes that the replicas of a node have deleted.
fn deleted_bytes(cluster: &mut Cluster, node: usize) -> u64 {
    let groups = groups(cluster, node);
    groups.ids().filter_map(|group| groups.machine(group)).map(|it| it.garbage().bytes).sum()
}

#[test]
fn old_generations_of_the_target_are_collected_during_a_copy() {
    let (mut scene, members) = scene();
    groups(&mut scene.cluster, 2).set_reaping(false);
    assert_eq!(scene.ask(0, "COPY @1 @2 REPLACE, DEL @2"), ":1 :1");
    scene.cluster.node(0).unwrap().machines().for_each(|core| core.use_small_steps());
    let copier = start_slowly(&mut scene, "COPY @1 @2 REPLACE");
    let before = deleted_bytes(&mut scene.cluster, 2);
    groups(&mut scene.cluster, 2).set_reaping(true);
    scene.pass(2_000);
    assert!(deleted_bytes(&mut scene.cluster, 2) > before + 900 * MEMBERS as u64);
    assert_eq!(scene.cluster.take_received(copier), Some(Vec::new()));
    (0..3).for_each(|node| slow_disk(&mut scene.cluster, node, 0));
    assert_eq!(scene.replies(copier).unwrap(), ":1");
    check(&mut scene, 2, "@2", &members);
}

/// D6
#[test]
fn a_copy_ends_at_the_disk_reserve_and_its_rows_are_collected() {
    let mut options = NodeOptions::small(1, 1, seed(428));
    (options.shard, options.rows) = Default::default();
    options.shard.reap_ms = 100;
    let mut scene = Scene::of(Cluster::standalone(options), Default::default());
    scene.wait(1_000);
    scene.cluster.node(0).unwrap().machines().for_each(|core| core.use_small_steps());
    let fields = String::from_iter((0..2_000).map(|number| format!(" {number} {number:_<100}")));
    assert_eq!(scene.ask(0, &format!("HSET source{fields}")), ":2000");
    slow_disk(&mut scene.cluster, 0, 20);
    let copier = scene.send(0, "COPY source target");
    scene.pass(400);
    let before = deleted_bytes(&mut scene.cluster, 0);
    groups(&mut scene.cluster, 0).cluster_view().set_short_of_space(true);
    let reply = scene.replies(copier).unwrap();
    assert!(reply.starts_with("-NOSPACE"), "{reply}");
    scene.pass(1_000);
    assert!(deleted_bytes(&mut scene.cluster, 0) > before + 10_000);
    assert_eq!(scene.ask(0, "EXISTS target, HLEN source, DEL source, FLUSHALL"), ":0 :2000 :1 +OK");
}

#[test]
fn intersections_on_other_nodes_need_few_round_trips() {
    let mut scene = Scene::new(427);
    let members = |prefix| String::from_iter((0..500).map(|number| format!("{prefix} member-{number}")));
    scene.ask(1, &format!("SADD @1{0}, SADD @2{0}, ZADD {{@2}}z{1}", members(""), members(" 1")));
    let mut nanos = |command, reply| {
        let begun = scene.cluster.now();
        assert_eq!(scene.ask(0, command), reply);
        scene.cluster.now().nanos_since(begun)
    };
    // A union looks nothing up.
    let union = nanos("SUNIONSTORE @0 @1 @2", ":500");
    for (command, reply) in [
        ("SINTERCARD 2 @1 @2", ":500"),
        ("ZINTERSTORE @0 2 @1 {@2}z", ":500"),
        ("ZINTERCARD 2 {@2}z @1 LIMIT 400", ":400"),
        ("ZDIFF 2 {@2}z @1", "*0"),
    ] {
        let taken = nanos(command, reply);
        assert!(taken < 4 * union, "{command} took {taken} ns, and the union {union} ns");
    }
}

/// A MULTI block computes its result in memory.
#[test]
fn commands_store_the_same_result_in_steps_as_in_memory() {
    let mut scene = Scene::new(426);
    scene.cluster.node(0).unwrap().machines().for_each(|core| core.use_small_steps());
    let mut rng = fastrand::Rng::with_seed(seed(426));
    for (command, numbers) in [
        ("ZADD @0", 2),
        ("ZADD @1", 2),
        ("SADD {@0}s", 1),
        ("SADD {@1}s", 1),
        ("RPUSH {@1}l", 1),
        ("GEOADD {@1}g", 3),
    ] {
        let arguments =
            String::from_iter((0..700 * numbers).map(|_| format!(" {}.{}", rng.i8(-50..50), rng.u8(..12))));
        assert!(scene.ask(1, &format!("{command}{arguments}")).starts_with(':'));
    }
    let long = "7".repeat(33_000);
    scene.ask(
        1,
        &format!("ZADD @0 1 {long}, ZADD @1 2 {long}, SADD {{@0}}s {long} a a\0 a\0b, ZADD {{@0}}few 5 1.1"),
    );
    for command in [
        "SUNIONSTORE @2 {@0}s {@1}s absent",
        "SINTERSTORE @2 {@0}s {@1}s",
        "SDIFFSTORE @2 {@0}s {@1}s",
        "ZUNIONSTORE @2 4 @0 @1 {@1}s {@0}few WEIGHTS 0.1 -0.7 3 1",
        "ZINTERSTORE @2 2 @0 @1 AGGREGATE MIN",
        "ZINTERSTORE @2 2 {@0}s @1",
        "ZDIFFSTORE @2 3 @0 {@1}s {@0}few",
        "GEOSEARCHSTORE @2 {@1}g FROMLONLAT 0 0 BYRADIUS 5000 km STOREDIST",
        "GEOSEARCHSTORE @2 {@1}g FROMLONLAT 0 0 BYRADIUS 5000 km COUNT 200",
        "GEOSEARCHSTORE @2 {@1}g FROMLONLAT 0 0 BYRADIUS 5000 km COUNT 200 ANY",
        "SORT {@1}l STORE @2",
        "SORT {@1}l DESC LIMIT 90 300 GET # GET none STORE @2",
        "SORT {@0}s ALPHA DESC STORE @2",
        "SORT @1 BY nosort DESC LIMIT 5 400 STORE @2",
    ] {
        let read = match &command[..2] {
            "SO" => "LRANGE @2 0 -1",
            "SU" | "SI" | "SD" => "SORT @2 ALPHA",
            _ => "ZRANGE @2 0 -1 WITHSCORES",
        };
        let expected = scene.ask(1, &format!("MULTI, {command}, EXEC, {read}, DEL @2"));
        let stored = scene.ask(0, &format!("{command}, {read}, DEL @2"));
        assert!(stored.len() > 500 && expected == format!("+OK *1 {stored}"), "{command}: {stored:.200}");
    }
    assert!(scene.ask(0, "RPUSH {@1}l text, SORT {@1}l STORE @2, EXISTS @2").ends_with("double :0"));
}

/// One node, and a key whose element rows are long.
fn standalone_scene() -> Scene {
    let mut options = NodeOptions::small(1, 1, seed(427));
    (options.shard, options.rows) = Default::default();
    options.world.receive_bytes_max = 1 << 30;
    let mut scene = Scene::of(Cluster::standalone(options), ["a", "b", "c"].map(|key| key.repeat(30_000)));
    scene.wait(1_000);
    scene
}

#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn a_store_or_a_lone_removal_in_one_group_may_exceed_the_write_limit() {
    let mut scene = standalone_scene();
    scene.ask(
        0,
        &format!("ZADD short{}", String::from_iter((0..7_000).map(|number| format!(" {number} {number}")))),
    );
    assert_eq!(scene.ask(0, "SET a 1, ZUNIONSTORE @0 1 short, EXPIRE @0 1000"), "+OK :7000 :1");
    let client = scene.cluster.connect(0, 0);
    scene.cluster.send(client, &words(&scene.expand("ZREMRANGEBYRANK @0 1 4600")));
    scene.pass(2);
    let later = scene.expand("ZCARD @0, EXPIRE @0 1000 NX, ECHO end-of-replies");
    scene.cluster.send(client, &Vec::from_iter(later.split(", ").flat_map(words)));
    assert_eq!(scene.replies(client).unwrap(), ":4600 :2400 :0");
    assert_eq!(scene.ask(0, "ZRANGE @0 0 2, ZMSCORE @0 4600 6999"), "*3 0 4601 4602 *2 $-1 6999");
}

#[test]
fn a_block_that_copies_keeps_its_write_limit_in_a_long_pipeline() {
    let mut scene = standalone_scene();
    scene
        .ask(0, &format!("HSET short{}", String::from_iter((0..1_800).map(|number| format!(" {number} 1")))));
    let replies = scene.ask(0, &("SET x 1, RENAME x y, ".repeat(20) + "MULTI, COPY short @0, EXEC"));
    assert!(replies.ends_with("*1 :1"), "{replies}");
}
