//! MSET, DEL and MULTI blocks as shares of a round.

use super::leadership::slow_disk;
use super::local::wait;
use super::prepared::{counted, prepared, two_cores};
use super::transactions::Scene;
use super::*;

fn rounds_and_transactions(scene: &Scene) -> [u64; 2] {
    [counted(scene, |it| it.rounds), counted(scene, |it| it.transactions)]
}

/// Node 1 holds a lock on key 1 for so many milliseconds, and then increments it.
fn lock_key_1(scene: &mut Scene, millis: u64) {
    scene.cluster.cut(1, 2, millis);
    scene.send(1, "MULTI, INCR @1, GET {@2}other, EXEC");
    wait(scene, 10);
}

/// T11
#[test]
fn divided_commands_share_one_round_and_take_no_locks() {
    for mut scene in [Scene::new(460), two_cores(460)] {
        let blocks = "MULTI, SET @2 8, SET @0 2, EXEC, MULTI, INCR @2, RPUSH @2 x, HSET {@2}h f v, EXEC";
        let replies = scene.ask(0, &format!("MSET @0 1 @1 5 @2 7 @1 6, {blocks}, INCR @1, INCR @0"));
        let wrong_type = "-WRONGTYPE Operation against a key holding the wrong kind of value";
        assert_eq!(replies, format!("+OK +OK *2 +OK +OK +OK *3 :9 {wrong_type} :1 :7 :3"));
        assert_eq!(rounds_and_transactions(&scene), [1, 0]);
        assert_eq!(scene.ask(0, "SELECT 2, MSET @1 a @0 b, GET @0, SELECT 0, GET @0"), "+OK +OK b +OK 3");
        scene.wait(1_000);
        assert_eq!(scene.open_transactions(|_| true), 0, "decisions are forgotten");
    }
}

/// A damaged row would halt one group of a single node after the others have applied their shares.
#[test]
fn only_a_member_divides_a_command_that_reads_rows() {
    let events = "CONFIG SET notify-keyspace-events En, HELLO 3, PSUBSCRIBE *";
    for (setup, write, reply) in [("PING", "DEL @2 none @0 @2", ":2"), (events, "MSET @0 1 @2 1", "+OK")] {
        for (mut scene, expected) in [(Scene::new(467), [2, 0]), (two_cores(467), [1, 1])] {
            assert_eq!(scene.ask(0, "MSET @0 a @2 b"), "+OK");
            scene.ask(0, setup);
            scene.wait(10);
            assert_eq!(scene.ask(0, write), reply);
            assert_eq!(rounds_and_transactions(&scene), expected, "{write}");
        }
    }
}

#[test]
fn a_block_whose_commands_could_affect_each_other_runs_as_a_job() {
    for (block, expected) in [
        ("WATCH @0, MULTI, SET @1 1, SET @2 1, EXEC", "+OK +OK *2 +OK +OK"),
        ("MULTI, GET @1, SET @2 1, EXEC", "+OK *2 $-1 +OK"),
        ("MULTI, INCR @1, INCR @2, EXEC", "+OK *2 :1 :1"),
        ("MULTI, SET @1 1 EX 100, SET @2 1 EX 100, EXEC", "+OK *2 +OK +OK"),
        ("MULTI, MSET @1 1 @0 1, SET @2 1, EXEC", "+OK *2 +OK +OK"),
    ] {
        let mut scene = Scene::new(461);
        assert_eq!(scene.ask(0, block), expected);
        assert_eq!(rounds_and_transactions(&scene), [0, 1], "{block}");
    }
}

/// D1
#[test]
fn an_acknowledged_mset_outlasts_all_nodes_without_a_resolve() {
    let mut scene = Scene::new(463);
    (0..3).for_each(|node| slow_disk(&mut scene.cluster, node, 20));
    assert_eq!(scene.ask(0, "MSET @1 a @0 b @2 c"), "+OK");
    assert_eq!((prepared(&mut scene), rounds_and_transactions(&scene)), (3, [1, 0]));
    (0..3).for_each(|node| scene.cluster.crash(node, Pattern::Nothing));
    (0..3).for_each(|node| scene.cluster.restart_on(node, 1));
    assert!(scene.cluster.run_until(MILLIS, |cluster| cluster.serves()));
    assert_eq!(scene.ask(0, "MGET @2 @0 @1"), "*3 c b a");
}

/// T11: a group may apply a batch over several turns, and only intents hide that from readers.
#[test]
fn pipelined_blocks_within_one_group_take_a_round() {
    let mut scene = Scene::new(464);
    let block = "MULTI, INCR @1, EXPIRE @1 100, EXEC";
    assert_eq!(scene.ask(0, &format!("{block}, {block}")), "+OK *2 :1 :1 +OK *2 :2 :1");
    assert_eq!(rounds_and_transactions(&scene), [1, 0]);
}

/// T15
#[test]
fn a_divided_command_that_meets_a_lock_runs_whole_and_in_its_order() {
    for (write, reply, last) in [
        ("MSET @0 5 @1 5", "+OK", ":6 :6"),
        ("DEL @0 @1", ":2", ":1 :1"),
        ("MULTI, SET @0 2, SET @1 2, EXEC", "+OK *2 +OK +OK", ":3 :3"),
    ] {
        let mut scene = Scene::new(465);
        lock_key_1(&mut scene, 100);
        assert_eq!(
            scene.ask(0, &format!("INCR @0, {write}, INCR @0, INCR @1")),
            format!(":1 {reply} {last}")
        );
        assert_eq!(rounds_and_transactions(&scene)[0], 1);
        assert!(rounds_and_transactions(&scene)[1] > 0);
    }
}

/// T15
#[test]
fn no_divided_command_follows_a_failed_write() {
    let mut scene = Scene::new(466);
    assert_eq!(scene.ask(0, "CONFIG SET request-timeout 50"), "+OK");
    scene.cluster.cut(0, 2, 5_000);
    let replies = scene.ask(0, "INCR @2, MULTI, INCR @0, INCR {@0}b, EXEC, MSET @0 1 @1 1");
    assert!(replies.starts_with('-') && replies.matches(" -TRYAGAIN").count() == 2, "{replies}");
    assert_eq!((scene.ask(0, "GET @0"), rounds_and_transactions(&scene)[0]), ("$-1".to_owned(), 1));
}
