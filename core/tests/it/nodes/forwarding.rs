//! Requests for a group that another node leads, when that node fails them.

use pinion_cluster::routing::route::Routes;
use pinion_state::Key;

use super::leadership::{keys_led, spread};
use super::*;

#[test]
fn a_core_that_stands_still_beside_the_one_that_speaks_is_given_up() {
    let mut cluster = Cluster::start([1, 2, 2].map(|cores| NodeOptions::small(cores, 6, seed(140))).into());
    cluster.run_until(2 * MILLIS, |_| false);
    let node = cluster.node_mut(1).expect("it runs");
    let groups = node.machine_mut(1).owner();
    let routes = Routes::of(groups.layout());
    let is_led = |key: &String| groups.leads(routes.of_key(&Key::new(key.as_bytes())).group).is_some();
    let key = (0..200).map(|key| key.to_string()).find(is_led).expect("each core leads a group");
    node.pause(1, 10 * MILLIS);
    let client = cluster.connect(0, 0);
    assert_eq!(answer(&mut cluster, client, &format!("INCR {key}")).expect("its node runs"), ":1\r\n");
}

#[test]
fn nothing_is_forwarded_for_a_while_to_a_leader_whose_connections_keep_ending() {
    let mut cluster = spread(141);
    let (client, set) = (cluster.connect(0, 0), format!("SET {} v", keys_led(&mut cluster, 1)[0]));
    assert_eq!(settled(&mut cluster, client, "CONFIG SET request-timeout 1"), "+OK\r\n");
    let replies = [(); 4].map(|()| {
        cluster.cut(0, 1, 20);
        cluster.send(client, &words(&set));
        cluster.run_until(10, |_| false);
        cluster.reset(0);
        cluster.run_until(600, |_| false);
        let reply = cluster.take_received(client).expect("its node runs");
        String::from_utf8_lossy(&reply).split(' ').next().unwrap_or_default().to_owned()
    });
    assert_eq!(replies, ["-UNKNOWN", "-UNKNOWN", "-UNKNOWN", "-TRYAGAIN"]);
    assert_eq!(settled(&mut cluster, client, &set), "+OK\r\n");
}
