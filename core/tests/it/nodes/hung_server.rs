//! A single server whose disk hangs.

use super::transactions::Scene;
use super::*;

fn set_frozen(scene: &mut Scene, is_frozen: bool) {
    let disk = scene.cluster.node_mut(0).and_then(|node| node.disk_mut()).expect("it runs");
    disk.halt_after(is_frozen.then_some(0));
}

/// O10. `a` and `b` are in different groups.
#[test]
fn writes_are_answered_in_time_and_apply_at_most_once() {
    for cores in [1, 2] {
        let options = NodeOptions { request_timeout_ms: 3_000, ..NodeOptions::small(cores, 4, seed(550)) };
        let mut scene = Scene::of(Cluster::standalone(options), Default::default());
        scene.wait(2_000);
        assert_eq!(scene.ask(0, "CONFIG SET notify-keyspace-events KA, MSET a 0 b 0"), "+OK +OK");
        let listener = scene.cluster.connect(0, 0);
        assert!(answer(&mut scene.cluster, listener, "SUBSCRIBE __keyspace@0__:plain").is_some());
        set_frozen(&mut scene, true);
        let plain = scene.send(0, "INCR plain");
        let blocks = [(); 3].map(|()| {
            scene.wait(20);
            scene.send(0, "MULTI, INCR a, INCR b, EXEC")
        });
        let begun = scene.cluster.now();
        assert!(scene.replies(plain).unwrap().starts_with("-UNKNOWN"));
        assert!(scene.cluster.now() < begun.plus_millis(3_100));
        let replies = blocks.map(|client| scene.replies(client).unwrap());
        assert!(scene.cluster.now() < begun.plus_millis(4 * 3_000), "{replies:?}");
        let unknown = replies.iter().filter(|reply| reply.contains("-UNKNOWN")).count();
        assert_eq!(
            replies.iter().filter(|reply| reply.contains("-TRYAGAIN")).count(),
            3 - unknown,
            "{replies:?}"
        );

        set_frozen(&mut scene, false);
        scene.wait(MILLIS);
        let values = scene.ask(0, "GET plain, GET a, GET b");
        assert!(
            (0..=unknown).any(|count| values == format!("1 {count} {count}")),
            "{values} after {replies:?}"
        );
        assert!(scene.cluster.take_received(listener).unwrap().ends_with(b"incrby\r\n"), "the event is lost");
        assert_eq!(scene.cluster.take_received(plain), Some(Vec::new()));
    }
}

#[test]
#[cfg(debug_assertions)]
fn a_planted_bug_is_caught() {
    let test = "nodes::hung_server::writes_are_answered_in_time_and_apply_at_most_once";
    pinion_core::planted::assert_caught("hung-log-awaited", &[test]);
}
