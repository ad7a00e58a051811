//! Commit epochs on a standalone node. Core 0 is the origin and has key 0. Core 1 has keys 1 and 2.
//!
//! A pipeline must begin with one of those. Otherwise its first write joins the round of core 0.

use pinion_io::disk::OpKind;
use pinion_testkit::disk::{Fault, Faults, Rule};

use super::leadership::slow_disk;
use super::local::wait;
use super::prepared::{counted, sole_member, standalone, two_cores};
use super::shipping::single_node;
use super::transactions::Scene;
use super::*;

/// Makes each write to the log of a core take so long.
fn slow_log(scene: &mut Scene, core: usize, millis: u64) {
    let (path_part, fault) = (format!("log-000{core}/segment"), Fault::Slow(millis * 1_000));
    let rules = vec![Rule { kind: Some(OpKind::Write), path_part, nth: 1, for_ever: true, fault }];
    scene
        .cluster
        .node_mut(0)
        .and_then(|node| node.disk_mut())
        .expect("it runs")
        .set_faults(Faults { rules, ..Faults::default() });
}

fn pause(scene: &mut Scene, core: usize, millis: u64) {
    scene.cluster.node_mut(0).expect("it runs").pause(core, millis);
}

/// The replies to a pipeline, and the milliseconds that they took.
fn timed(scene: &mut Scene, pipeline: &str) -> (String, u64) {
    let begun = scene.cluster.now();
    (scene.ask(0, pipeline), scene.cluster.now().nanos_since(begun) / 1_000_000)
}

#[test]
fn a_pipeline_across_cores_waits_for_one_sync() {
    let mut scene = two_cores(480);
    slow_disk(&mut scene.cluster, 0, 20);
    let (replies, millis) = timed(&mut scene, "INCR @1, INCR @0, INCR @2, INCR @1");
    assert!(replies == ":1 :1 :1 :2" && (20..30).contains(&millis), "{replies} after {millis} ms");
    assert_eq!(scene.open_transactions(|_| true), 0);
}

/// Each log gets 15 values of 60 KB, which its part can hold. Together they exceed the limit of one part.
#[test]
fn the_size_of_an_epoch_grows_with_its_logs() {
    let mut options = NodeOptions::small(2, 4, 498);
    (options.shard, options.rows) = Default::default();
    options.world.receive_bytes_max = 1 << 30;
    let mut scene = standalone(options);
    slow_disk(&mut scene.cluster, 0, 100);
    let (begun, value) = (scene.cluster.now(), "x".repeat(60_000));
    scene.send(0, "INCR {@1}first, INCR {@0}first");
    wait(&mut scene, 10);
    let clients = [(); 15].map(|()| scene.send(0, &format!("SET @1 {value}, SET @0 {value}")));
    assert!(clients.into_iter().all(|client| scene.replies(client).as_deref() == Some("+OK +OK")));
    let millis = scene.cluster.now().nanos_since(begun) / 1_000_000;
    assert!(millis < 290, "{millis} ms");
}

/// D1, T15: the write after the part is lost with it, so it must not be acknowledged.
#[test]
fn a_crash_keeps_an_epoch_in_all_logs_or_in_none() {
    for (millis, cores, expected) in
        [(20, 2, ":0"), (20, 1, ":0"), (20, 3, ":0"), (200, 2, ":3"), (200, 1, ":3")]
    {
        let mut scene = two_cores(481);
        slow_log(&mut scene, 1, 100);
        scene.send(0, "MSET @0 a @1 b");
        wait(&mut scene, 5);
        let later = scene.send(0, "SET {@0}later c");
        wait(&mut scene, millis);
        assert_eq!(scene.cluster.take_received(later).expect("it runs").is_empty(), expected == ":0");
        scene.cluster.crash(0, Pattern::Nothing);
        scene.cluster.disk_mut(0).expect("it has a disk").set_faults(Faults::default());
        scene.cluster.restart_on(0, cores);
        assert!(scene.cluster.run_until(MILLIS, |cluster| cluster.serves()));
        assert_eq!(scene.ask(0, "EXISTS @0 @1 {@0}later"), expected, "{millis} ms, {cores} cores");
    }
}

#[test]
fn reads_do_not_wait_for_an_epoch_that_is_not_released() {
    let mut scene = two_cores(482);
    slow_log(&mut scene, 1, 500);
    let writer = scene.send(0, "INCR @1, INCR @0");
    wait(&mut scene, 20);
    for (read, expected) in [("GET @0", "$-1"), ("GET @1, GET @0", "$-1 $-1"), ("DBSIZE", ":0")] {
        let (replies, millis) = timed(&mut scene, read);
        assert!(replies == expected && millis < 20, "{read}: {replies} after {millis} ms");
    }
    assert_eq!(scene.replies(writer).as_deref(), Some(":1 :1"));
}

/// T15: core 1 releases the epoch, and its message to core 0 is slower than the client.
#[test]
fn a_read_on_one_core_sees_what_another_has_acknowledged() {
    for seed in 483..493 {
        let mut options = NodeOptions::small(2, 4, seed);
        options.world.mesh_micros_max = 5_000;
        let mut scene = standalone(options);
        let [near, far] = [0, 1].map(|core| scene.cluster.connect(0, core));
        let (get_0, get_1) = (scene.expand("GET @0"), scene.expand("GET @1"));
        slow_log(&mut scene, 1, 20);
        scene.send(0, "SET @1 new, SET @0 new");
        let mut read = |client, get: &str| format!("{:?}", order::pipeline(&mut scene.cluster, client, get));
        let absent = read(far, &get_1);
        // The reads keep core 0 in the turns that skip its groups.
        while read(near, &get_0) == absent && read(far, &get_1) == absent {}
        assert_ne!(read(near, &get_0), absent, "seed {seed}");
    }
}

/// O11: the block holds key 0 while it waits for core 1. The other window of the round is not dropped.
#[test]
fn a_lock_returns_only_the_windows_on_its_keys() {
    let mut scene = two_cores(494);
    pause(&mut scene, 1, 50);
    let block = scene.send(0, "MULTI, INCR @0, INCR @1, EXEC");
    wait(&mut scene, 10);
    pause(&mut scene, 0, 5);
    let clients = ["INCR @2, INCR @0", "INCR {@2}free, INCR {@0}free"].map(|writes| scene.send(0, writes));
    assert_eq!(scene.replies(clients[1]).as_deref(), Some(":1 :1"));
    assert_eq!(scene.replies(block).as_deref(), Some("+OK *2 :1 :1"));
    assert_eq!(scene.replies(clients[0]).as_deref(), Some(":1 :2"));
    assert_eq!([counted(&scene, |it| it.rounds), counted(&scene, |it| it.stepwise_writes)], [1, 2]);
}

/// T15: core 1 gets the lock request before it looks at the board.
#[test]
fn a_lock_waits_for_the_epoch_that_closed_before_it() {
    let mut scene = two_cores(495);
    pause(&mut scene, 1, 50);
    let window = scene.send(0, "INCR @1, INCR @0");
    wait(&mut scene, 10);
    let block = scene.send(0, "MULTI, INCR {@0}other, INCR @1, EXEC");
    assert_eq!(scene.replies(window).as_deref(), Some(":1 :1"));
    assert_eq!(scene.replies(block).as_deref(), Some("+OK *2 :1 :2"));
    assert_eq!(scene.ask(0, "GET @1"), "2");
}

/// The attempt for the blocked client waits for the lock on its other key, whose owner waits for core 2.
#[test]
fn a_window_takes_no_element_from_a_blocked_client() {
    for mut scene in [single_node(498, 3, [0, 1, 2]), sole_member(NodeOptions::small(3, 6, 498), [0, 1, 2])] {
        let blocked = scene.send(0, "BLPOP {@1}list @1 1");
        wait(&mut scene, 10);
        pause(&mut scene, 2, 100);
        scene.send(0, "MULTI, DEL @1, GET @2, EXEC");
        wait(&mut scene, 10);
        assert_eq!(scene.ask(0, "RPUSH {@1}list v"), ":1");
        assert_eq!(scene.ask(0, "LPOP {@1}list, INCR @0"), "$-1 :1");
        assert_eq!(scene.replies(blocked), Some(scene.expand("*2 {@1}list v")));
    }
}

#[test]
fn a_log_that_waits_for_another_reports_no_hung_disk() {
    let mut scene = two_cores(499);
    pause(&mut scene, 1, 8_000);
    scene.send(0, "INCR @1, INCR @0");
    scene.wait(4_000);
    let owner = scene.cluster.node(0).expect("it runs").machines().next().expect("it has a core").owner();
    assert!(owner.log().has_durable_part());
    assert_eq!(owner.outage(), None);
}

/// The renewal of the ceiling waits behind the part in log 0, and the ceiling has run out when core 1 goes on.
#[test]
fn a_part_is_logged_after_the_timestamps_have_run_out() {
    let mut scene = two_cores(496);
    assert_eq!(scene.ask(0, "CONFIG SET request-timeout 20000"), "+OK");
    pause(&mut scene, 1, 8_000);
    let (replies, millis) = timed(&mut scene, "INCR @1, INCR @0");
    assert!(replies == ":1 :1" && millis < 8_100, "{replies} after {millis} ms");
    assert_eq!(scene.ask(0, "INCR @1, INCR @0"), ":2 :2");
}

/// O9: the first window may still take effect. The second one has waited on the board.
#[test]
fn windows_fail_within_their_timeout_while_a_log_hangs() {
    let mut scene = two_cores(497);
    assert_eq!(scene.ask(0, "CONFIG SET request-timeout 3000"), "+OK");
    slow_log(&mut scene, 1, 30_000);
    let first = scene.send(0, "INCR @1, INCR @0");
    wait(&mut scene, 10);
    let (replies, millis) = timed(&mut scene, "INCR {@1}other, INCR {@0}other");
    assert!(replies.matches('-').count() >= 2 && millis < 8_000, "{replies} after {millis} ms");
    assert_eq!(scene.replies(first).expect("it runs").matches("-UNKNOWN").count(), 2);
    slow_log(&mut scene, 1, 0);
    scene.wait(40_000);
    assert_eq!(scene.ask(0, "INCR @0, INCR @1, GET {@0}other"), ":2 :2 $-1");
}

/// Each of these reads might take another timeout.
#[test]
fn the_reads_of_a_returned_window_are_refused_after_a_timeout() {
    let mut scene = two_cores(497);
    assert_eq!(scene.ask(0, "CONFIG SET request-timeout 3000"), "+OK");
    slow_log(&mut scene, 1, 30_000);
    scene.send(0, "INCR @1, INCR @0");
    wait(&mut scene, 10);
    let replies = scene.ask(0, "INCR {@1}other, GET @2, GET @2, GET @2");
    assert!(replies.starts_with('-') && replies.ends_with("repeat both"), "{replies}");
}

#[cfg(debug_assertions)]
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn bugs_in_commit_epochs_are_caught() {
    const CHAINS: &str = "rounds::chains::pipelines_keep_their_order_on_a_standalone_node";
    for (bug, test) in [
        ("part-not-held", "epochs::a_crash_keeps_an_epoch_in_all_logs_or_in_none"),
        ("incomplete-epoch-kept", "epochs::a_crash_keeps_an_epoch_in_all_logs_or_in_none"),
        ("epoch-ignores-lock", "epochs::a_lock_returns_only_the_windows_on_its_keys"),
        ("lock-passes-part", "epochs::a_lock_waits_for_the_epoch_that_closed_before_it"),
        ("part-not-held", CHAINS),
        ("incomplete-epoch-kept", CHAINS),
        ("epoch-ignores-lock", CHAINS),
    ] {
        pinion_io::planted::assert_caught(bug, &[&format!("nodes::{test}")]);
    }
}
