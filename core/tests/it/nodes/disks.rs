//! Disks that take nothing more.

use pinion_testkit::disk::Faults;

use super::leadership::{keys_led, slow_disk, spread};
use super::prepared::{sole_member, standalone};
use super::transactions::Scene;
use super::*;

const WRITES: [&str; 2] =
    ["APPEND @0 %, APPEND @1 %, APPEND @2 %", "MULTI, APPEND @0 %, APPEND @1 %, APPEND @2 %, EXEC"];
const READS: &str = "STRLEN @0, STRLEN @1, STRLEN @2";

fn set_capacity(cluster: &mut Cluster, node: usize, bytes: Option<u64>) {
    cluster.node_mut(node).and_then(|node| node.disk_mut()).expect("it runs").set_capacity(bytes);
}

/// Followers with full disks answer heartbeats all the same. Every write is answered, and none that was acknowledged is lost.
#[test]
fn writes_that_no_majority_takes_are_given_up() {
    let mut cluster = spread(150);
    let (key, client) = (keys_led(&mut cluster, 0).remove(0), cluster.connect(0, 0));
    (1..3).for_each(|node| set_capacity(&mut cluster, node, Some(0)));
    let line = format!("APPEND {key} {}", "x".repeat(100));
    let mut replies =
        std::iter::repeat_with(|| answer(&mut cluster, client, &line).expect("it runs")).enumerate();
    let (done, refusal) =
        replies.by_ref().take(20_000).find(|(_, reply)| reply.starts_with('-')).expect("the disks fill up");
    assert!(refusal.starts_with("-UNKNOWN"), "{refusal}");
    let (_, later) = replies.next().expect("they never end");
    assert!(later.starts_with("-TRYAGAIN") || later.starts_with("-NOSPACE"), "{later}");
    for node in 0..3 {
        let client = cluster.connect(node, 0);
        let status = answer(&mut cluster, client, "PINION GROUPS 0").expect("it runs");
        assert!(status.contains(&format!("\"is_full\":{}", node > 0)), "{status}");
    }
    (1..3).for_each(|node| set_capacity(&mut cluster, node, None));
    cluster.run_until(MILLIS, |_| false);
    let length = settled(&mut cluster, client, &format!("STRLEN {key}"));
    assert!(
        [done, done + 1].map(|count| format!(":{}\r\n", 100 * count)).contains(&length),
        "{length} of {done}"
    );
    assert_eq!(settled(&mut cluster, client, &format!("SET {key} v")), "+OK\r\n");
}

/// The log fills up between the two steps of a commit. Its second step must still release the keys.
#[test]
fn a_full_disk_leaves_no_key_of_a_single_node_locked() {
    for seed in 0..24 {
        let mut options = NodeOptions::small(1 + seed as u16 / 2 % 2, 4, seed);
        options.rows.dirty_bytes_seal = 8 << 20;
        let mut scene = standalone(options);
        set_capacity(&mut scene.cluster, 0, Some(0));
        let writes = WRITES[seed as usize % 2].replace('%', &"x".repeat(10 + 30 * seed as usize));
        assert!((0..2_000).any(|_| scene.ask(0, &writes).contains('-')), "the log fills up");
        let flushes_of_full_logs = |scene: &Scene| {
            let logs = scene.cluster.node(0).expect("it runs").machines().map(|core| core.owner().log());
            Vec::from_iter(logs.map(|log| log.writable().is_err().then(|| log.metrics().flushes)))
        };
        let before = flushes_of_full_logs(&scene);
        (0..20).for_each(|_| _ = scene.ask(0, &writes));
        for (before, after) in before.into_iter().zip(flushes_of_full_logs(&scene)) {
            assert!(
                before.is_none_or(|count| after.is_some_and(|it| it <= count + 4)),
                "seed {seed}: refused writes are logged"
            );
        }
        let lengths = scene.ask(0, READS);
        assert!(!lengths.contains('-'), "seed {seed}: {lengths}");
        scene.cluster.crash(0, Pattern::Everything);
        scene.cluster.restart(0);
        scene.wait(3_000);
        assert_eq!(scene.ask(0, READS), lengths, "seed {seed}");
    }
}

#[test]
fn a_start_on_a_full_disk_ends_the_transactions_that_a_crash_has_left() {
    for (seed, writes) in (175..191).zip(WRITES.iter().cycle()) {
        let options = NodeOptions::small(2, 4, seed);
        // A standalone node prepares no pipeline.
        let mut scene =
            if writes.starts_with("MULTI") { standalone(options) } else { sole_member(options, [0, 1, 1]) };
        slow_disk(&mut scene.cluster, 0, 20);
        scene.send(0, &writes.replace('%', "x"));
        let is_open = |_| {
            scene.wait(1);
            scene.open_transactions(|open| open.record_state.is_prepared()) > 0
        };
        assert!((0..100).any(is_open));
        // With some seeds, the start finds the disk full before it has its first timestamps.
        let faults =
            Faults { slow_ppm: 200_000, slow_micros: 2_000, capacity_bytes: Some(0), ..Faults::default() };
        scene.cluster.node_mut(0).and_then(|node| node.disk_mut()).expect("it runs").set_faults(faults);
        // Each start takes a segment of the log.
        assert!((0..8).any(|_| {
            scene.cluster.crash(0, Pattern::Nothing);
            scene.cluster.restart(0);
            scene.wait(100);
            scene
                .cluster
                .node(0)
                .expect("it runs")
                .machines()
                .any(|core| core.owner().log().writable().is_err())
        }));
        assert_ne!(scene.open_transactions(|open| open.record_state.is_prepared()), 0);
        let lengths = scene.ask(0, READS);
        assert!([":0 :0 :0", ":1 :1 :1"].contains(&&*lengths), "seed {seed}: {lengths}");
    }
}
