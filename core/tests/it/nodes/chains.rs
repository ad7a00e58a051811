//! Batches that run while the log still syncs their predecessors.

use pinion_testkit::disk::PATTERNS;

use super::leadership::{groups, slow_disk};
use super::local::{single, wait};
use super::transactions::Scene;
use super::*;

/// It increments a key that it does not declare.
const UNDECLARED: &str = "EVAL return(redis.call('INCR',ARGV[1]))";

/// Sends each pipeline through a connection of its own, all within one sync.
fn within_one_sync<const N: usize>(scene: &mut Scene, pipelines: [&str; N]) -> [ClusterClient; N] {
    assert_eq!(scene.ask(0, &format!("{UNDECLARED} 0 other, {UNDECLARED} 0 other")), ":1 :2");
    slow_disk(&mut scene.cluster, 0, 80);
    pipelines.map(|pipeline| {
        let client = scene.send(0, pipeline);
        wait(scene, 3);
        client
    })
}

fn replies<const N: usize>(scene: &mut Scene, pipelines: [&str; N]) -> [String; N] {
    within_one_sync(scene, pipelines).map(|client| scene.replies(client).expect("the node runs"))
}

#[test]
fn transactions_on_the_same_keys_are_logged_within_one_sync() {
    let mut scene = single(740);
    // The members make a set with element rows, which a later scan must find.
    let blocks = ["a", "b", "c"]
        .map(|it| format!("MULTI, INCR @0, SADD @1 {}, SUNIONSTORE @2 @1, EXEC", it.repeat(2_000)));
    let clients = within_one_sync(&mut scene, blocks.each_ref().map(String::as_str));
    let locks = groups(&mut scene.cluster, 0).locks();
    assert_eq!(locks.iter().filter(|lock| lock.state == "committing").count(), 9, "{locks:?}");
    for (count, client) in (1..).zip(clients) {
        assert_eq!(scene.replies(client), Some(format!("+OK *3 :{count} :1 :{count}")));
    }
    assert_eq!(scene.ask(0, "GET @0, SINTERCARD 2 @1 @2"), "3 :3");
}

#[test]
fn a_plain_write_between_two_transactions_ends_the_chain() {
    let block = "MULTI, INCR @0, INCR @1, EXEC";
    assert_eq!(replies(&mut single(741), [block, "INCR @0", block]), ["+OK *2 :1 :1", ":2", "+OK *2 :3 :2"]);
}

#[test]
fn an_undeclared_key_waits_for_the_predecessor() {
    for key in ["@1", "{@0}near"] {
        let pipelines = [format!("MSET @0 1 @2 1 {key} 1"), format!("{UNDECLARED} 1 @0 {key}")];
        assert_eq!(replies(&mut single(742), [&pipelines[0], &pipelines[1]]), ["+OK", ":2"]);
    }
}

#[test]
fn an_undeclared_key_shows_a_write_after_the_predecessor() {
    let script = format!("{UNDECLARED} 1 @0 {{@0}}near");
    // The second transaction shares no declared key with the script.
    let pipelines = ["MSET @0 1 {@0}near 1 @1 1", "MSET {@0}near 5 @1 1", &script];
    assert_eq!(replies(&mut single(743), pipelines), ["+OK", "+OK", ":6"]);
}

#[test]
fn a_watch_notices_the_write_of_a_predecessor() {
    let mut scene = single(744);
    let watcher = scene.send(0, "WATCH @0 @1");
    scene.replies(watcher);
    within_one_sync(&mut scene, ["MSET @0 1 @2 1"]);
    let block = scene.expand("MULTI, INCR @1, EXEC, ECHO end-of-replies");
    scene.cluster.send(watcher, &block.split(", ").flat_map(words).collect::<Vec<u8>>());
    assert_eq!(scene.replies(watcher).as_deref(), Some("+OK *-1"));
}

#[test]
fn no_reply_shows_a_predecessor_that_a_crash_undoes() {
    let mut scene = single(745);
    let [_, reader] = within_one_sync(&mut scene, ["MSET @0 1 @1 1", "MSETNX @0 2 @2 2"]);
    assert_eq!(scene.cluster.take_received(reader), Some(Vec::new()));
    scene.cluster.crash(0, Pattern::Nothing);
    scene.cluster.restart(0);
    assert_eq!(scene.ask(0, "EXISTS @0 @1 @2"), ":0");
}

/// T11: each transaction moves 1 between two keys and counts itself, beside plain writes and crashes.
#[test]
fn chains_stay_serializable_through_crashes() {
    let (mut scene, mut random) = (single(seed(746)), fastrand::Rng::with_seed(seed(746)));
    let (mut seen, mut longest) = (std::collections::BTreeSet::new(), 0);
    scene.ask(0, "MSET @0 0 @1 0 @2 0 count 0");
    for round in 0..120 {
        slow_disk(&mut scene.cluster, 0, random.u64(1..12));
        let clients = [(); 12].map(|()| {
            let (from, to, filler) = (random.u8(..3), random.u8(..3), "x".repeat(random.usize(1..3_000)));
            let pipeline = match random.u8(..10) {
                0 => format!("INCRBY @{from} 0"),
                1 => format!("MULTI, INCR count, RPUSH log x, DECR @{from}, {UNDECLARED} 0 @{to}, EXEC"),
                _ => format!("MULTI, INCR count, RPUSH log {filler}, DECR @{from}, INCR @{to}, EXEC"),
            };
            let client = scene.send(0, &pipeline);
            wait(&mut scene, random.u64(..3));
            let locks =
                groups(&mut scene.cluster, 0).locks().into_iter().filter(|lock| lock.state == "committing");
            longest = longest.max(std::collections::BTreeSet::from_iter(locks.map(|lock| lock.id)).len());
            client
        });
        wait(&mut scene, random.u64(..20));
        for client in clients {
            let reply = String::from_utf8(scene.cluster.take_received(client).expect("it runs")).unwrap();
            if let Some((count, _)) = reply.split_once("*4\r\n:").and_then(|(_, rest)| rest.split_once('\r'))
            {
                assert!(seen.insert(count.parse::<i64>().unwrap()), "round {round} repeats {count}");
            }
        }
        scene.cluster.crash(0, PATTERNS[round % PATTERNS.len()]);
        scene.cluster.restart(0);
        let state = scene.ask(0, "INCRBY count 0, LLEN log, INCRBY @0 0, INCRBY @1 0, INCRBY @2 0");
        let numbers = Vec::from_iter(state.split(' ').map(|it| it[1..].parse::<i64>().expect(&state)));
        assert!(numbers.first() >= seen.last(), "round {round} loses a write: {state}");
        assert_eq!((numbers[1], numbers[2..].iter().sum()), (numbers[0], 0), "round {round}");
    }
    assert!(longest >= 4 && seen.len() > 200, "{longest}, {}", seen.len());
}
