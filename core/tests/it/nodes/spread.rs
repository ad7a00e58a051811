//! Blocking commands, SWAPDB and numbered transactions with keys in several groups.

use super::leadership::slow_disk;
use super::transactions::Scene;
use super::*;

#[test]
fn a_blocked_client_is_served_from_whichever_group_has_something() {
    let mut scene = Scene::new(420);
    scene.ask(0, "XGROUP CREATE {@1}s g $ MKSTREAM, XGROUP CREATE {@2}s g $ MKSTREAM");
    for (blocking, push, expected) in [
        ("BLPOP @0 @1 @2 0", "RPUSH @2 a", "*2 @2 a"),
        ("BRPOP @0 @1 @2 0", "MULTI, RPUSH @1 b, SET {@2}other x, EXEC", "*2 @1 b"),
        ("BLMOVE @1 @2 LEFT LEFT 0, LPOP @2", "RPUSH @1 c", "c c"),
        ("BZPOPMIN @1 @2 0", "ZADD @1 7 d", "*3 @1 d 7"),
        ("XREAD BLOCK 0 STREAMS {@1}s {@2}s $ $", "XADD {@2}s 1-1 f e", "*1 *2 {@2}s *1 *2 1-1 *2 f e"),
        ("XREADGROUP GROUP g c STREAMS {@2}s >", "PING", "*1 *2 {@2}s *1 *2 1-1 *2 f e"),
        (
            "XREADGROUP GROUP g c BLOCK 0 STREAMS {@1}s {@2}s > >",
            "XADD {@1}s 2-1 f g",
            "*1 *2 {@1}s *1 *2 2-1 *2 f g",
        ),
        ("BLPOP @1 @2 0.2", "RPUSH @0 other", "*-1"),
    ] {
        let client = scene.send(0, blocking);
        scene.wait(100);
        scene.ask(1, push);
        let pushed = scene.cluster.now();
        assert_eq!(scene.replies(client), Some(scene.expand(expected)), "{blocking}");
        assert!(scene.cluster.now() < pushed.plus_millis(150), "{blocking} was not woken");
    }
    assert_eq!(scene.ask(2, "EXISTS @1 @2, XACK {@1}s g 2-1"), ":0 :1");
    scene.wait(100);
    assert!(
        scene.cluster.node(0).expect("it runs").machines().all(|core| core.in_flight() == 0),
        "a probe is left"
    );
}

/// O8
#[test]
fn blocked_clients_keep_their_order_and_wait_through_a_crash() {
    let mut scene = Scene::new(421);
    let clients = [0; 3].map(|node| {
        scene.wait(10);
        scene.send(node, "BLPOP @1 @2 0")
    });
    let gone = scene.send(0, "BLPOP @1 @2 0");
    scene.wait(50);
    scene.cluster.vanish(gone);
    scene.cluster.crash(2, Pattern::Nothing);
    scene.wait(4_000);
    assert_eq!(scene.ask(1, "RPUSH @2 a b c d"), ":4");
    let served = clients.map(|client| scene.replies(client).expect("the node runs"));
    assert_eq!(served, ["*2 @2 a", "*2 @2 b", "*2 @2 c"].map(|reply| scene.expand(reply)));
    assert_eq!(scene.ask(1, "LRANGE @2 0 -1"), "*1 d");
}

/// O8
#[test]
fn a_client_that_waits_in_several_groups_keeps_its_place_in_line() {
    let mut scene = Scene::new(427);
    scene.ask(0, "XGROUP CREATE {@2}s g $ MKSTREAM, XGROUP CREATE {@1}s g $ MKSTREAM");
    for (one, several, push) in [
        ("BLPOP @2 0", "BLPOP @1 @2 0", "RPUSH @2 value#"),
        ("BZPOPMIN @2 0", "BZPOPMIN @2 @1 0", "ZADD @2 1 value#"),
        (
            "XREADGROUP GROUP g c BLOCK 0 STREAMS {@2}s >",
            "XREADGROUP GROUP g c BLOCK 0 STREAMS {@1}s {@2}s > >",
            "XADD {@2}s * f value#",
        ),
    ] {
        let clients = [(2, one), (0, several), (2, one), (1, several), (0, one)].map(|(node, command)| {
            scene.wait(30);
            scene.send(node, command)
        });
        scene.wait(30);
        for (number, client) in clients.into_iter().enumerate() {
            scene.ask(1, &push.replace('#', &number.to_string()));
            let pushed = scene.cluster.now();
            let reply = scene.replies(client).expect("the node runs");
            assert!(reply.contains(&format!("value{number}")), "{reply}");
            assert!(scene.cluster.now() < pushed.plus_millis(100), "a reservation was left");
        }
    }
}

#[test]
fn a_client_whose_node_is_cut_off_does_not_block_those_behind_it() {
    let mut scene = Scene::new(428);
    scene.send(0, "BLPOP @1 @2 0");
    scene.wait(30);
    let later = scene.send(2, "BLPOP @2 0");
    scene.wait(30);
    scene.cluster.cut(2, 0, 500);
    let pushed = scene.cluster.now();
    scene.ask(2, "RPUSH @2 a");
    assert_eq!(scene.replies(later), Some(scene.expand("*2 @2 a")));
    assert!(scene.cluster.now() < pushed.plus_millis(450));
}

#[test]
fn a_block_lists_keys_and_reports_info() {
    let mut scene = Scene::new(429);
    let block = "MULTI, DBSIZE, SET @1 b, DBSIZE, KEYS @1, FLUSHDB, RANDOMKEY, SET @2 c, SCAN 0, SELECT 1, DBSIZE, EXEC";
    let expected = scene.expand("+OK +OK *10 :1 +OK :2 *1 @1 +OK $-1 +OK *2 0 *1 @2 +OK :0");
    assert_eq!(scene.ask(0, &format!("SET @0 a, {block}")), expected);
    for (block, before, after) in [
        ("INFO keyspace", "*1", ""),
        ("GET @2, INFO keyspace, PUBLISH c m, PING", "*4 c", ":0 +PONG"),
        ("INFO nothing, INFO keyspace, DBSIZE", "*3", ":1"),
    ] {
        let replies = scene.ask(1, &format!("MULTI, {block}, EXEC"));
        let (head, tail) = replies.split_once("db0:keys=1,").unwrap_or_else(|| panic!("{replies}"));
        assert!(head.starts_with(&format!("+OK {before}")) && tail.ends_with(after), "{replies}");
    }
    assert_eq!(scene.ask(1, "WATCH @2, DEL @2, MULTI, INFO, DBSIZE, EXEC"), "+OK :1 +OK *-1");
}

#[test]
fn swapdb_exchanges_databases_in_all_groups_for_good() {
    let mut scene = Scene::new(422);
    let large = "x".repeat(2_000);
    scene.ask(0, &format!("MSET @0 a @1 b, HSET @2 f {large}, SET short x PX 5000, SELECT 1, SET @1 one"));
    let blocked = scene.send(1, "SELECT 2, BLPOP list 0");
    assert_eq!(scene.ask(0, "WATCH @1, SWAPDB 0 1, MULTI, SET @1 lost, EXEC"), "+OK +OK +OK *-1");
    assert_eq!(scene.ask(0, "WATCH @1, MULTI, APPEND @1 !, EXEC"), "+OK +OK *1 :4");
    assert_eq!(
        scene.ask(1, "MULTI, RPUSH list e, SWAPDB 0 2, GET @1, SWAPDB 0 0, EXEC"),
        "+OK *4 :1 +OK $-1 +OK"
    );
    assert_eq!(scene.replies(blocked).as_deref(), Some("+OK *2 list e"));
    scene.ask(0, "PINION FLUSH");
    scene.wait(500);
    (0..3).for_each(|node| scene.cluster.crash(node, Pattern::Nothing));
    (0..3).for_each(|node| scene.cluster.restart(node));
    scene.wait(MILLIS);
    let reads = "DBSIZE, SELECT 1, MGET @0 @1, HSTRLEN @2 f, DBSIZE, SELECT 2, GET @1";
    assert_eq!(scene.ask(2, reads), ":0 +OK *2 a b :2000 :3 +OK one!");
    let info = scene.ask(2, "INFO keyspace");
    assert!(
        info.contains("db1:keys=3,expires=0") && info.contains("db2:keys=1,") && !info.contains("db0"),
        "{info}"
    );
    let scripted = "EVAL redis.call(unpack(ARGV));return(redis.call('dbsize')) 0 SWAPDB 0 1";
    assert_eq!(scene.ask(1, &format!("{scripted}, GET @0, {scripted}")), ":3 a :0");
    assert_eq!(
        scene.ask(2, "SELECT 2, FLUSHDB, SELECT 1, DBSIZE, SWAPDB 0 16"),
        "+OK +OK +OK :3 -ERR DB index is out of range"
    );
}

/// T10: the client's own node dies, before or after the commit.
#[test]
fn a_numbered_transaction_applies_once_across_reconnects() {
    let mut scene = Scene::new(423);
    let block = |number: u64| format!("MULTI, PINION ONCE worker {number}, INCR @1, EXEC");
    for (number, millis) in [(1, 0), (2, 100)] {
        let lost = scene.send(0, &block(number));
        scene.wait(millis);
        scene.cluster.crash(0, Pattern::Nothing);
        drop(scene.cluster.take_received(lost));
        for node in [1, 2] {
            assert_eq!(scene.ask(node, &block(number)), format!("+OK *2 +OK :{number}"));
        }
        scene.cluster.restart(0);
        scene.wait(MILLIS);
    }
    let scripted = "MULTI, PINION ONCE other 1, EVAL return(redis.call('incr',KEYS[1])) 1 @2, EXEC";
    for node in [0, 1] {
        assert_eq!(scene.ask(node, scripted), "+OK *2 +OK :1");
    }
    let keyless = |number: u64| format!("MULTI, PINION ONCE idle {number}, PING, EXEC");
    assert_eq!(scene.ask(1, &[keyless(2), keyless(2)].join(", ")), "+OK *2 +OK +PONG +OK *2 +OK +PONG");
    assert_eq!(scene.ask(1, &format!("FLUSHALL, {}, GET @1", block(2))), "+OK +OK *2 +OK :2 $-1");
    for (pipeline, error) in [
        (&*block(1), "a higher number"),
        (&*keyless(1), "a higher number"),
        ("MULTI, PINION ONCE worker 2, DECR @1, EXEC", "other commands"),
        ("MULTI, PINION ONCE worker 3, PINION ONCE worker 4, INCR @1, EXEC", "only once"),
        ("MULTI, PINION ONCE worker x, INCR @1, EXEC", "EXECABORT"),
        ("PINION ONCE worker 3", "inside MULTI"),
    ] {
        let replies = scene.ask(1, &format!("{pipeline}, GET @1"));
        assert!(replies.contains(error) && replies.ends_with("$-1"), "{replies}");
    }
}

#[test]
fn a_repeat_that_would_misread_the_kept_reply_is_refused() {
    let mut scene = Scene::new(430);
    let block = "MULTI, PINION ONCE w 1, APPEND @1 xyz, EVAL return(7) 0";
    scene.ask(0, "ACL SETUSER u on nopass ~* +@all");
    // The permission changes between the queuing and the EXEC.
    let client = scene.cluster.connect(0, 0);
    let queued = scene.expand(&format!("AUTH u x, {block}"));
    scene.cluster.send(client, &queued.split(", ").flat_map(words).collect::<Vec<u8>>());
    scene.wait(10);
    scene.ask(0, "ACL SETUSER u -append");
    scene.cluster.send(client, &["EXEC", "ECHO end-of-replies"].map(words).concat());
    assert!(
        scene.replies(client).is_some_and(|replies| replies.contains("NOPERM") && replies.ends_with(":7"))
    );
    let repeated = scene.ask(0, &format!("ACL SETUSER u +append, AUTH u x, {block}, EXEC, EXISTS @1"));
    assert!(repeated.contains("already committed") && repeated.ends_with(":0"), "{repeated}");

    assert!(scene.ask(0, &format!("HELLO 3, {block}, EXEC")).ends_with(":3 :7"));
    assert!(scene.ask(0, &format!("{block}, EXEC")).contains("already committed"));
}

#[test]
fn a_collection_that_is_created_with_a_flush_is_swept() {
    let mut scene = Scene::new(425);
    let large = "x".repeat(2_000);
    scene.ask(0, &format!("MULTI, FLUSHALL, HSET @1 f {large} g 1, EXEC, HPEXPIRE @1 100 FIELDS 1 g"));
    let watcher = scene.send(0, "WATCH @1");
    scene.replies(watcher);
    scene.wait(70_000);
    // Only the reclamation of the field changes the key.
    scene.cluster.send(
        watcher,
        &["MULTI", "HLEN @1", "EXEC", "ECHO end-of-replies"].map(|line| words(&scene.expand(line))).concat(),
    );
    assert_eq!(scene.replies(watcher).as_deref(), Some("+OK *-1"));
}

#[test]
fn a_read_passes_one_that_waits_for_another_key() {
    let mut scene = Scene::new(426);
    slow_disk(&mut scene.cluster, 2, 240);
    scene.send(0, "MSET @1 1 @2 longer");
    scene.wait(100);
    let (waiting, begun) = (scene.send(1, "GET @1"), scene.cluster.now());
    scene.wait(5);
    assert_eq!(scene.ask(1, "GET {@1}other"), "$-1");
    assert!(scene.cluster.now() < begun.plus_millis(50), "it has waited for the lock");
    assert_eq!(scene.replies(waiting).as_deref(), Some("1"));
}

#[test]
fn an_operator_sees_who_holds_a_lock() {
    let mut scene = Scene::new(424);
    slow_disk(&mut scene.cluster, 2, 240);
    scene.send(0, "MSET @1 1 @2 longer");
    scene.wait(100);
    let owner =
        scene.cluster.node(0).expect("it runs").machines().next().expect("a core").owner().layout().node;
    let lines = scene.ask(1, "PINION LOCKS");
    let expected = ["age_ms=100", "state=prepared keys=1", &format!("owner={:012x}", owner.0)];
    assert!(expected.iter().all(|field| lines.contains(field)), "{lines}");
    scene.wait(1_000);
    assert_eq!(scene.ask(1, "PINION LOCKS"), "");
}
