//! Rounds of prepared commands. In a cluster, the origin is node 0, and the group of key 1 is the primary.

use pinion_cluster::routing::route::Routes;
use pinion_metrics::counters::Counters;
use pinion_state::Key;

use super::leadership::{groups, slow_disk};
use super::local::wait;
use super::transactions::Scene;
use super::*;

/// A standalone node with two cores. Core 1 has the groups of keys 1 and 2.
pub fn two_cores(seed: u64) -> Scene {
    standalone(NodeOptions::small(2, 4, seed))
}

/// A standalone node with four groups, and keys in the last three in the order of their cores.
pub fn standalone(options: NodeOptions) -> Scene {
    let mut cluster = Cluster::standalone(options);
    cluster.run_until(3_000, |_| false);
    let routes = Routes::of(groups(&mut cluster, 0).layout());
    let mut owners = routes.groups().to_vec();
    owners.sort_by_key(|route| route.core);
    let key_of = |at: usize| {
        let mut keys = (0..200).map(|key| key.to_string());
        keys.find(|key| routes.of_key(&Key::new(key.as_bytes())) == owners[at + 1])
            .expect("each group has a key")
    };
    Scene::of(cluster, [0, 1, 2].map(key_of))
}

/// A cluster of one node, which uses prepared commands, and keys of these cores.
pub fn sole_member(options: NodeOptions, cores: [u16; 3]) -> Scene {
    let mut cluster = Cluster::start(vec![options]);
    cluster.run_until(3_000, |_| false);
    let (routes, mut used) = (Routes::of(groups(&mut cluster, 0).layout()), Vec::new());
    let key_of = |core| {
        let is_new = |key: &String| {
            let route = routes.of_key(&Key::new(key.as_bytes()));
            route.core.0 == core && !used.contains(&route) && {
                used.push(route);
                true
            }
        };
        (0..200).map(|key| key.to_string()).find(is_new).expect("the core has enough groups")
    };
    Scene::of(cluster, cores.map(key_of))
}

pub fn counted(scene: &Scene, counter: fn(&Counters) -> u64) -> u64 {
    scene.cluster.node(0).expect("it runs").machines().map(|core| counter(core.counted())).sum()
}

pub fn prepared(scene: &mut Scene) -> usize {
    scene.open_transactions(|open| open.record_state.is_prepared())
}

/// T15
#[test]
fn pipelined_writes_to_several_logs_take_one_round_and_no_locks() {
    for mut scene in [Scene::new(440), two_cores(440)] {
        let writes = "INCR @1, RPUSH @0 a b, INCR @0, INCR @1, HSET @2 f v, DEL @1, LPOP @0";
        let replies = scene.ask(0, writes);
        assert!(replies.starts_with(":1 :2 -WRONGTYPE") && replies.ends_with(":2 :1 :1 a"), "{replies}");
        assert_eq!(
            scene.ask(0, "SELECT 3, SET @1 x, SET @0 y, GET @0, GET @1, SELECT 0, GET @1"),
            "+OK +OK +OK y x +OK $-1"
        );
        assert_eq!(
            [|it: &Counters| it.rounds, |it: &Counters| it.transactions].map(|it| counted(&scene, it)),
            [2, 0]
        );
        scene.wait(1_000);
        assert_eq!(scene.open_transactions(|_| true), 0, "decisions are forgotten");
    }
}

#[test]
fn a_window_within_one_group_needs_no_round() {
    let mut scene = Scene::new(441);
    assert_eq!(scene.ask(0, "INCR @1, INCR {@1}other, INCR @1"), ":1 :1 :2");
    assert_eq!(
        [|it: &Counters| it.rounds, |it: &Counters| it.transactions].map(|it| counted(&scene, it)),
        [0, 0]
    );
}

/// D1: plain SETs are answered before any group has executed them.
#[test]
fn acknowledged_sets_outlast_all_nodes_without_a_resolve() {
    let mut scene = Scene::new(442);
    (0..3).for_each(|node| slow_disk(&mut scene.cluster, node, 20));
    assert_eq!(scene.ask(0, "SET @1 a, SET @0 b, SET @2 c"), "+OK +OK +OK");
    assert_eq!(prepared(&mut scene), 3);
    (0..3).for_each(|node| scene.cluster.crash(node, Pattern::Nothing));
    (0..3).for_each(|node| scene.cluster.restart_on(node, 1));
    assert!(scene.cluster.run_until(MILLIS, |cluster| cluster.serves()));
    assert_eq!(scene.ask(0, "GET @2, GET @0, GET @1"), "c b a");
}

/// T15
#[test]
fn every_kind_of_request_follows_acknowledged_sets() {
    for (request, expected) in [
        ("GET @1", "1"),
        ("INCR @1", ":2"),
        ("MGET @2 @1", "*2 2 1"),
        ("DBSIZE", ":2"),
        ("EVAL return(redis.call('INCR',KEYS[1])) 1 @2", ":3"),
        ("PINION READS REPLICA, GET @2", "+OK 2"),
        ("INCR @2, INCR @1", ":3 :2"),
    ] {
        let mut scene = Scene::new(443);
        scene.ask(1, "MGET @1 @2");
        (0..3).for_each(|node| slow_disk(&mut scene.cluster, node, 20));
        let client = scene.send(0, "SET @1 1, SET @2 2");
        wait(&mut scene, 5);
        // The votes still arrive, but the resolves do not.
        [1, 2].into_iter().for_each(|node| scene.cluster.cut(0, node, 300));
        assert_eq!(scene.replies(client).as_deref(), Some("+OK +OK"));
        assert_eq!(prepared(&mut scene), 2);
        assert_eq!(scene.ask(1, request), expected, "{request}");
    }
}

/// T15: a round may follow that write, and other groups can show the round first.
#[test]
fn a_read_waits_for_an_unapplied_write_while_its_group_has_an_intent() {
    for (request, expected) in [("GET {@1}x", "new"), ("MGET {@1}x @0", "*2 new $-1")] {
        let mut scene = Scene::new(453);
        (0..3).for_each(|node| slow_disk(&mut scene.cluster, node, 20));
        scene.send(1, "SET {@1}x new");
        wait(&mut scene, 2);
        scene.send(0, "SET @1 1, SET @2 2");
        wait(&mut scene, 3);
        assert_eq!(scene.ask(1, request), expected);
    }
}

/// T9: the origin then sends the writes one by one.
#[test]
fn recovery_aborts_a_round_and_bars_its_late_part() {
    let mut scene = Scene::new(444);
    scene.cluster.cut(0, 2, 900);
    let client = scene.send(0, "INCR @1, INCR @2, INCR @1");
    wait(&mut scene, 400);
    assert_eq!(prepared(&mut scene), 1);
    wait(&mut scene, 400);
    assert_eq!(prepared(&mut scene), 0);
    assert_eq!(scene.replies(client).as_deref(), Some(":1 :1 :2"));
    assert_eq!(counted(&scene, |it| it.stepwise_writes), 3);
}

/// T10
#[test]
fn an_origin_in_doubt_gets_the_replies_of_a_round_that_recovery_has_executed() {
    let mut scene = Scene::new(445);
    scene.cluster.cut(2, 0, 900);
    let client = scene.send(0, "INCR @1, INCR @2, INCR @1");
    wait(&mut scene, 850);
    assert_eq!(prepared(&mut scene), 0);
    scene.cluster.reset(0);
    assert_eq!(scene.replies(client).as_deref(), Some(":1 :1 :2"));
    assert_eq!(scene.ask(1, "MGET @1 @2"), "*2 2 1");
}

/// T11
#[test]
fn recovery_finishes_the_round_of_a_dead_origin_and_wakes_blocked_clients() {
    let mut scene = Scene::new(446);
    let blocked = scene.send(1, "BLPOP @2 0");
    wait(&mut scene, 100);
    scene.cluster.cut(2, 0, 300);
    scene.send(0, "RPUSH @1 a, RPUSH @2 b");
    wait(&mut scene, 100);
    scene.cluster.crash(0, Pattern::Nothing);
    assert_eq!(scene.replies(blocked), Some(scene.expand("*2 @2 b")));
    assert_eq!(scene.ask(1, "LLEN @1"), ":1");
    scene.wait(70_000);
    assert_eq!(scene.open_transactions(|_| true), 0, "recovery removes the decisions");
}

/// O11: the other window of the round does not wait.
#[test]
fn a_lock_drops_only_the_windows_on_its_keys() {
    let mut scene = Scene::locking(447);
    // The block holds key 1, and waits for a lock in the group of key 0.
    scene.cluster.cut(1, 0, 400);
    let block = scene.send(1, "MULTI, INCR @1, INCR @0, EXEC");
    wait(&mut scene, 10);
    // Both windows arrive in one turn.
    scene.cluster.node_mut(2).expect("it runs").pause(0, 5);
    let clients = ["INCR @2, INCR @1", "INCR {@1}free, INCR {@2}free"].map(|writes| scene.send(2, writes));
    let begun = scene.cluster.now();
    assert_eq!(scene.replies(clients[1]).as_deref(), Some(":1 :1"));
    assert!(scene.cluster.now() < begun.plus_millis(100));
    assert_eq!(scene.replies(block).as_deref(), Some("+OK *2 :1 :1"));
    assert_eq!(scene.replies(clients[0]).as_deref(), Some(":1 :2"));
    let origin = scene.cluster.node(2).expect("it runs").machines().next().expect("it has a core").counted();
    assert_eq!((origin.rounds, origin.stepwise_writes), (1, 2));
}

/// O9: the primary aborts the round, so that the healthy groups serve its keys again.
#[test]
fn a_group_that_does_not_vote_holds_back_other_keys_for_a_second() {
    let mut scene = Scene::new(448);
    scene.cluster.node_mut(2).expect("it runs").pause(0, 8_000);
    let client = scene.send(0, "INCR @2, INCR @0");
    wait(&mut scene, 100);
    let begun = scene.cluster.now();
    assert_eq!(scene.ask(0, "GET @0"), "$-1");
    assert!(scene.cluster.now() < begun.plus_millis(2_500), "{begun:?}, {:?}", scene.cluster.now());
    assert_eq!(scene.replies(client).as_deref(), Some(":1 :1"));
}

/// O11
#[test]
fn a_write_that_waits_for_an_old_intent_holds_back_no_other_key() {
    let mut scene = Scene::new(449);
    scene.cluster.node_mut(2).expect("it runs").pause(0, 8_000);
    let round = scene.send(0, "INCR @2, INCR @0");
    wait(&mut scene, 20);
    let (waiting, begun) = (scene.send(0, "INCR @0"), scene.cluster.now());
    wait(&mut scene, 5);
    assert_eq!(scene.ask(0, "SET {@0}free 1"), "+OK");
    assert!(scene.cluster.now() < begun.plus_millis(500), "{begun:?}, {:?}", scene.cluster.now());
    assert!(
        [round, waiting].into_iter().all(|client| !scene.replies(client).expect("it runs").contains('-'))
    );
    assert_eq!(scene.ask(0, "GET @0"), "2");
}

/// O11: the node `stuck` cannot learn the outcome of the first round.
#[test]
fn a_stuck_intent_drops_only_the_windows_on_its_keys() {
    let mut scene = Scene::new(452);
    let has_oracle =
        |&node: &usize| groups(&mut scene.cluster, node).leads(pinion_state::CLOCK_GROUP).is_some();
    let other = (0..3).find(has_oracle).expect("one node has it");
    let [origin, stuck] = [[1, 2], [0, 2], [0, 1]][other];
    scene.cluster.cut(stuck, origin, 5_000);
    scene.send(origin, &format!("INCR @{origin}, INCR @{stuck}"));
    wait(&mut scene, 5);
    scene.cluster.cut(origin, stuck, 5_000);
    wait(&mut scene, 2_200);
    scene.cluster.node_mut(other).expect("it runs").pause(0, 5);
    let windows =
        [format!("INCR @{other}, INCR @{stuck}"), format!("INCR {{@{other}}}a, INCR {{@{stuck}}}a")];
    let (clients, begun) = (windows.map(|writes| scene.send(other, &writes)), scene.cluster.now());
    assert_eq!(scene.replies(clients[1]).as_deref(), Some(":1 :1"));
    assert!(scene.cluster.now() < begun.plus_millis(100), "{begun:?}, {:?}", scene.cluster.now());
    assert!(!scene.replies(clients[0]).expect("it runs").contains('-'));
    let core = scene.cluster.node(other).expect("it runs").machines().next().expect("it has a core");
    assert_eq!((core.counted().rounds, core.counted().stepwise_writes), (1, 2));
}

#[test]
fn a_long_dropped_window_commits_as_a_batch() {
    let mut scene = Scene::locking(447);
    scene.cluster.cut(1, 0, 100);
    scene.send(1, "MULTI, INCR @1, INCR @0, EXEC");
    wait(&mut scene, 10);
    assert!(scene.ask(2, &format!("INCR @1{}", ", INCR @2".repeat(99))).ends_with(":98 :99"));
    let origin = scene.cluster.node(2).expect("it runs").machines().next().expect("it has a core").counted();
    assert_eq!((origin.rounds, origin.stepwise_writes), (1, 0));
}

/// T15: the first window runs again in steps, and the second as jobs.
#[test]
fn no_write_of_a_returned_window_follows_a_failed_one() {
    for later in [3, 99] {
        let mut scene = Scene::new(451);
        assert_eq!(scene.ask(0, "CONFIG SET request-timeout 50"), "+OK");
        scene.cluster.cut(0, 2, 5_000);
        let replies = scene.ask(0, &format!("INCR @2{}", ", INCR @0".repeat(later)));
        assert!(replies.starts_with('-') && replies.matches(" -TRYAGAIN").count() == later, "{replies}");
        assert_eq!((scene.ask(0, "GET @0"), counted(&scene, |it| it.rounds)), ("$-1".to_owned(), 1));
    }
}

#[test]
fn the_sets_of_a_tracking_client_are_answered_when_they_are_executed() {
    let mut scene = two_cores(450);
    let client = scene.send(0, "HELLO 3, CLIENT TRACKING on NOLOOP, MGET @1 @0");
    scene.replies(client);
    for (pipeline, expected) in [("SET @1 1, SET @0 2", "+OK +OK"), ("GET @1, GET @0", "1 2")] {
        let pipeline = scene.expand(&format!("{pipeline}, ECHO end-of-replies"));
        scene.cluster.send(client, &pipeline.split(", ").flat_map(words).collect::<Vec<u8>>());
        assert_eq!(scene.replies(client).as_deref(), Some(expected), "no invalidation comes");
    }
    assert_eq!(counted(&scene, |it| it.rounds), 1);
}

#[test]
fn sets_are_not_answered_early_while_clients_listen_for_changes() {
    for listen in [
        "CONFIG SET notify-keyspace-events E$, HELLO 3, PSUBSCRIBE __keyevent*",
        "HELLO 3, CLIENT TRACKING on BCAST",
    ] {
        for (mut scene, nodes) in [(Scene::new(454), 3), (two_cores(454), 1)] {
            let listener = scene.send(0, listen);
            scene.replies(listener);
            (0..nodes).for_each(|node| slow_disk(&mut scene.cluster, node, 20));
            assert_eq!(scene.ask(0, "SET @1 a, SET @0 b"), "+OK +OK");
            // That is less than another sync.
            wait(&mut scene, 2);
            let pushes = String::from_utf8(scene.cluster.take_received(listener).expect("it runs"));
            let pushes = pushes.expect("they are text");
            assert!(pushes.contains(&scene.expand("\n@0\r")), "{listen}: {pushes}");
            assert_eq!(counted(&scene, |it| it.rounds), 1);
        }
    }
}
