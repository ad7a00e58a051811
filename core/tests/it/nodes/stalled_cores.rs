//! One core of a node stands still, and the others go on.

use pinion_cluster::routing::route::Routes;
use pinion_state::{CLOCK_GROUP, Key};

use super::leadership::groups;
use super::*;

/// Three nodes with two cores, each of which leads one data group. Returns the oracle's node too.
fn six_cores(seed: u64) -> (Cluster, usize) {
    let mut cluster = start(seed, 2, 6);
    cluster.run_until(MILLIS, |_| false);
    let oracle = (0..3).find(|node| groups(&mut cluster, *node).leads(CLOCK_GROUP).is_some());
    (cluster, oracle.expect("the group has a leader"))
}

fn increment_on(cluster: &mut Cluster, node: usize, core: usize) -> String {
    let groups = cluster.node_mut(node).expect("it runs").machine_mut(core).owner();
    let routes = Routes::of(groups.layout());
    let is_led = |key: &String| groups.leads(routes.of_key(&Key::new(key.as_bytes())).group).is_some();
    format!("INCR {}", (0..200).map(|key| key.to_string()).find(is_led).expect("it leads a group"))
}

#[test]
fn a_stall_beside_the_oracle_delays_no_other_node() {
    let (mut cluster, oracle) = six_cores(540);
    let node = (oracle + 1) % 3;
    let [first, second] =
        [0, 1].map(|core| (cluster.connect(node, core), increment_on(&mut cluster, node, core)));
    cluster.node_mut(oracle).expect("it runs").pause(1, 600);
    cluster.send(second.0, &words(&second.1));
    cluster.run_until(5, |_| false);
    let begun = cluster.now();
    assert_eq!(answer(&mut cluster, first.0, &first.1).unwrap(), ":1\r\n");
    assert!(cluster.now() < begun.plus_millis(50));
}

/// O9
#[test]
fn a_core_gives_its_groups_away_while_a_sibling_is_stalled() {
    for [ahead, stalled, entry] in (0..8).map(|bits| [bits & 1, bits >> 1 & 1, bits >> 2]) {
        let (mut cluster, oracle) = six_cores(541);
        let node = (oracle + ahead) % 3;
        let (client, command) =
            (cluster.connect((node + 1) % 3, entry), increment_on(&mut cluster, node, 1 - stalled));
        cluster.node_mut(node).expect("it runs").pause(stalled, 6 * MILLIS);
        cluster.run_until(1_000, |_| false);
        assert_eq!(
            answer(&mut cluster, client, &command).unwrap(),
            ":1\r\n",
            "{ahead} after the oracle's node, core {stalled} stalls, the client is on core {entry}"
        );
    }
}
