//! Reads of several groups without locks.

use super::leadership::slow_disk;
use super::transactions::Scene;

fn with_old_values(seed: u64) -> Scene {
    let mut scene = Scene::locking(seed);
    scene.ask(0, "MSET @1 old @2 old");
    scene.wait(100);
    assert_eq!(scene.ask(0, "MGET @1 @2"), "*2 old old");
    scene
}

#[test]
fn a_read_does_not_wait_for_a_write_in_flight() {
    let mut scene = with_old_values(440);
    scene.ask(0, "RPUSH @0 x, SET gone x PX 1");
    scene.wait(50);
    (0..3).for_each(|node| slow_disk(&mut scene.cluster, node, 120));
    scene.send(2, "SET @2 new");
    scene.pass(5);
    let replies = scene.ask(0, "MGET @0 @1 @2 gone, EXISTS @0 @1 @1 gone, SELECT 1, EXISTS @1 @2");
    assert_eq!(replies, "*4 $-1 old old $-1 :3 +OK :0");
}

#[test]
fn a_read_sees_a_transaction_that_is_not_resolved() {
    let mut scene = with_old_values(441);
    slow_disk(&mut scene.cluster, 1, 120);
    assert_eq!(scene.ask(0, "MSET @1 new @2 newer, MGET @1 @2"), "+OK *2 new newer");
}

#[test]
fn a_change_between_the_answers_of_two_groups_repeats_the_read() {
    for (change, expected) in [
        ("SET @1 new, MGET @1 @2, SET @2 new", "*2 new new"),
        ("FLUSHALL", "*2 $-1 $-1"),
        ("SWAPDB 0 1", "*2 $-1 $-1"),
    ] {
        let mut scene = with_old_values(442);
        scene.cluster.cut(0, 2, 300);
        let client = scene.send(0, "MGET @1 @2");
        scene.wait(20);
        scene.ask(1, change);
        assert_eq!(scene.replies(client).as_deref(), Some(expected), "{change}");
    }
}

#[cfg(debug_assertions)]
#[test]
fn bugs_of_reads_without_locks_are_caught() {
    pinion_io::planted::assert_caught(
        "peek-passes-lock",
        &["nodes::peeks::a_read_sees_a_transaction_that_is_not_resolved"],
    );
}
