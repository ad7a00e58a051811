//! Disks of followers that take nothing more.

use super::leadership::{keys_led, spread};
use super::*;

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
