//! Pipelined reads that go to several leaders at once.

use super::leadership::{groups, keys_led, spread};
use super::local::wait;
use super::prepared::{counted, two_cores};
use super::transactions::Scene;
use super::*;

/// Returns the node that leads key 1, which has no oracle, and the one that leads key 2.
fn scene(seed: u64) -> (Scene, [usize; 2]) {
    let mut cluster = spread(seed);
    let nodes =
        if groups(&mut cluster, 1).leads(pinion_state::CLOCK_GROUP).is_some() { [2, 1] } else { [1, 2] };
    let keys = [0, nodes[0], nodes[1]].map(|node| keys_led(&mut cluster, node).remove(0));
    (Scene::of(cluster, keys), nodes)
}

/// Sends reads through a connection that has had a reply. The first read of a connection runs alone.
fn send_reads(scene: &mut Scene, reads: &str) -> ClusterClient {
    scene.send(0, &format!("PING, {reads}"))
}

fn read(scene: &mut Scene, reads: &str) -> String {
    let client = send_reads(scene, reads);
    scene.replies(client).expect("the node runs")
}

/// T15
#[test]
fn pipelined_reads_of_several_logs_take_no_locks_and_run_once() {
    for mut scene in [Scene::new(450), two_cores(450)] {
        scene.ask(0, "SET @0 a, HSET @1 f b, RPUSH @2 c");
        let mut repeated = Vec::new();
        for _ in 0..4 {
            let replies = read(&mut scene, "HGET @1 f, GET @0, LRANGE @2 0 -1, MGET {@1}x {@1}y, TYPE @2");
            assert_eq!(replies, "+PONG b a *1 c *2 $-1 $-1 +list");
            repeated.push(counted(&scene, |it| it.repeated_reads));
        }
        assert!(
            repeated[0] > 0 && repeated[1] == repeated[3],
            "only the first reads are outdated: {repeated:?}"
        );
        assert_eq!(counted(&scene, |it| it.transactions), 0);
    }
}

/// The first read finds a change, so the reply to the MGET is discarded. A closed link would cause retries.
#[test]
fn a_discarded_array_reply_keeps_the_link_open() {
    let mut scene = Scene::new(455);
    scene.ask(0, "SET @1 a");
    let retried = counted(&scene, |it| it.requests_retried);
    assert_eq!(read(&mut scene, "GET @1, MGET @1 {@1}x, GET @1"), "+PONG a *2 a $-1 a");
    assert!(counted(&scene, |it| it.repeated_reads) > 0);
    assert_eq!(counted(&scene, |it| it.requests_retried), retried);
}

/// T15: the first read is delayed. Meanwhile the second key changes, and then the first.
#[test]
fn a_read_that_finds_a_change_is_followed_by_newer_reads() {
    for (setup, first, change, expected) in [
        ("SET @1 old", "GET @1", "SET @1 new", "new"),
        ("SET @1 old", "GET @1", "DEL @1", "$-1"),
        ("SET @1 old PX 250", "GET @1", "PING", "$-1"),
        ("HSET @1 f old", "HGET @1 f", "HSET @1 f new", "new"),
        ("HSET @1 f old g other, HPEXPIRE @1 250 FIELDS 1 f", "HGET @1 f", "PING", "$-1"),
        ("SET {@1}other old", "EXISTS {@1}other @1", "SET @1 new", ":2"),
    ] {
        let ((mut scene, [far, other]), reads) = (scene(451), format!("{first}, GET @2"));
        scene.ask(other, &format!("SET @2 old, {setup}"));
        wait(&mut scene, 20);
        for _ in 0..3 {
            assert!(read(&mut scene, &reads).ends_with(" old"));
        }
        scene.cluster.cut(0, far, 400);
        let reader = send_reads(&mut scene, &reads);
        scene.ask(other, "SET @2 new");
        assert!(!scene.ask(other, change).starts_with('-'));
        assert_eq!(scene.replies(reader), Some(format!("+PONG {expected} new")), "{setup}, {change}");
    }
}

/// O8
#[test]
fn a_read_whose_leader_fails_runs_again_before_the_later_ones() {
    let (mut scene, [far, _]) = scene(452);
    scene.ask(0, "SET @1 a, SET @0 old");
    read(&mut scene, "GET @1, GET @0");
    scene.cluster.cut(0, far, 5_000);
    let reader = send_reads(&mut scene, "GET @1, GET @0");
    wait(&mut scene, 50);
    assert_eq!(scene.ask(0, "SET @0 new"), "+OK");
    scene.cluster.crash(far, Pattern::Nothing);
    assert_eq!(scene.replies(reader).as_deref(), Some("+PONG a new"));
}

#[test]
fn reads_of_collections_with_short_replies_overlap() {
    for command in ["LINDEX @1 0", "LPOS @1 a", "LINDEX @1 5"] {
        let (mut scene, _) = scene(453);
        scene.ask(0, "RPUSH @1 a");
        let mut nanos_of = |count: usize| {
            let begun = scene.cluster.now();
            read(&mut scene, &vec![command; count].join(", "));
            scene.cluster.now().nanos_since(begun)
        };
        let (few, many) = (nanos_of(2), nanos_of(200));
        assert!(many < 4 * few, "{command}: {many} ns for 200, {few} ns for 2");
    }
}

/// O8
#[test]
fn a_pipeline_without_progress_ends_after_one_timeout() {
    for commands in [
        "GET @1, GET @2, ".repeat(10),
        "GET @1, SET @2 x, ".repeat(10),
        "MGET @1 @2, GET @2, GET @1, ".repeat(6),
        "DBSIZE, WATCH @1, ".repeat(3),
    ] {
        let mut scene = Scene::new(454);
        assert_eq!(scene.ask(0, "CONFIG SET request-timeout 3000"), "+OK");
        (1..3).for_each(|node| scene.cluster.crash(node, Pattern::Nothing));
        scene.wait(3_000);
        let begun = scene.cluster.now();
        let replies = read(&mut scene, &format!("{commands}PING"));
        assert_eq!(replies.matches("-TRYAGAIN").count(), commands.matches(", ").count(), "{replies}");
        assert!(replies.ends_with(" +PONG"), "{replies}");
        let millis = scene.cluster.now().nanos_since(begun) / 1_000_000;
        assert!((3_000..8_000).contains(&millis), "{millis} ms for {commands}");
    }
}
