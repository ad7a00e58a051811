//! Where the time of a replicated write goes.

use super::leadership::{keys_led, slow_disk, spread};
use super::*;

const SLOW_MS: u64 = 40;
/// The node that leads the key, and the one to which the client speaks.
const LEADER: usize = 1;
const ASKED: usize = 0;

/// The names under which most of a delay is told: by the node of the client, and of its followers by the leader.
fn blamed(delay: impl Fn(&mut Cluster)) -> Vec<String> {
    let mut cluster = spread(110);
    let write = format!("SET {} v", keys_led(&mut cluster, LEADER)[0]);
    let client = cluster.connect(ASKED, 0);
    settled(&mut cluster, client, &write);
    for node in [ASKED, LEADER] {
        let client = cluster.connect(node, 0);
        answer(&mut cluster, client, "PINION STAGES RESET");
    }
    delay(&mut cluster);
    assert_eq!(answer(&mut cluster, client, &write).expect("it runs"), "+OK\r\n");
    let long = |node: usize, family: &'static str| {
        let core = cluster.node(node).and_then(|node| node.machines().next()).expect("it runs");
        let series = core.sample().series.into_iter().filter(|series| series.max > SLOW_MS * 750_000);
        series.map(|series| series.name).filter(move |name| name.starts_with(family) && name != "stage/total")
    };
    long(ASKED, "stage/").chain(long(LEADER, "follower/")).collect()
}

#[test]
fn a_delay_of_a_replicated_write_is_told_where_it_is() {
    assert_eq!(blamed(|_| ()), [""; 0]);
    assert_eq!(blamed(|cluster| slow_disk(cluster, LEADER, SLOW_MS)), ["stage/persist"]);
    let disks = blamed(|cluster| [0, 2].into_iter().for_each(|node| slow_disk(cluster, node, SLOW_MS)));
    assert_eq!(disks, ["stage/replicate", "follower/disk"]);
    let ways = blamed(|cluster| [0, 2].into_iter().for_each(|node| cluster.cut(LEADER, node, SLOW_MS)));
    assert_eq!(ways, ["stage/replicate", "follower/network"]);
    assert_eq!(blamed(|cluster| cluster.cut(ASKED, LEADER, SLOW_MS))[0], "stage/route");
}
