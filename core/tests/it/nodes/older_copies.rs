//! Members whose data directory is replaced by an older copy.

use pinion_host::Exit;
use pinion_wal::disk::sim::{Faults, Image, SimDisk};

use super::leadership::{groups, keys_led, spread};
use super::*;

fn put_back(cluster: &mut Cluster, node: usize, copy: Image) {
    *cluster.disk_mut(node).expect("it is down") = SimDisk::from_image(copy, 0, Faults::default());
    cluster.restart(node);
}

/// Waits until a node exits, and returns its reason.
#[track_caller]
fn exit_of(cluster: &mut Cluster, node: usize) -> String {
    cluster.run_until(MILLIS, |cluster| cluster.node(node).is_some_and(|node| node.any_exit().is_some()));
    let Some(Exit::Poisoned(why)) = cluster.node(node).and_then(|node| node.any_exit()).cloned() else {
        panic!("node {node} keeps running")
    };
    cluster.crash(node, Pattern::Nothing);
    why
}

/// Copies node 1, restarts it, and counts to 10 without node 2. Then all stop, and nodes 1 and 2 start from
/// directories that lack the count.
fn roll_back(is_restart_seen_by_all: bool) -> Cluster {
    let mut cluster = spread(720);
    cluster.crash(1, Pattern::Everything);
    let copy = cluster.disk_mut(1).expect("it is down").image().clone();
    cluster.restart(1);
    if is_restart_seen_by_all {
        cluster.run_until(2_000, |_| false);
    }
    cluster.crash(2, Pattern::Nothing);
    let client = cluster.connect(0, 0);
    for count in 1..=10 {
        assert_eq!(settled(&mut cluster, client, "INCR k"), format!(":{count}\r\n"));
    }
    (0..2).for_each(|node| cluster.crash(node, Pattern::Nothing));
    put_back(&mut cluster, 1, copy);
    cluster.restart(2);
    cluster
}

/// D1
#[test]
fn an_older_copy_stops_before_it_can_erase_writes() {
    let mut cluster = roll_back(true);
    assert!(exit_of(&mut cluster, 1).contains("older copy"));
    cluster.crash(2, Pattern::Nothing);
    cluster.restart(1);
    assert!(exit_of(&mut cluster, 1).contains("older copy"), "it remembers that without a peer");
    [0, 2].into_iter().for_each(|node| cluster.restart(node));
    let client = cluster.connect(2, 0);
    assert_eq!(settled(&mut cluster, client, "INCR k"), ":11\r\n");
    cluster.replace(1);
    assert!(cluster.run_until(MILLIS, |cluster| cluster.is_whole()));
}

/// D1: node 2 has not seen the later start, so it forms a majority with the copy.
#[test]
fn a_node_stops_instead_of_dropping_committed_entries() {
    let mut cluster = roll_back(false);
    groups(&mut cluster, 1).set_leading(true, true);
    cluster.run_until(4_000, |_| false);
    let client = cluster.connect(2, 0);
    assert_eq!(settled(&mut cluster, client, "INCR k"), ":1\r\n");
    cluster.restart(0);
    assert!(exit_of(&mut cluster, 0).contains("stops to keep its entries"));
}

/// The copy was made while the node ran, so it has the newest start.
#[test]
fn a_copy_that_lacks_confirmed_entries_stops() {
    let mut cluster = spread(151);
    let (key, client) = (keys_led(&mut cluster, 0).remove(0), cluster.connect(0, 0));
    let disk = cluster.node_mut(2).and_then(|node| node.disk_mut()).expect("it runs");
    let copy = disk.crashed(Pattern::Everything, 0);
    for _ in 0..10 {
        assert!(settled(&mut cluster, client, &format!("INCR {key}")).starts_with(':'));
    }
    let remedy = format!("--join {:012x}", groups(&mut cluster, 2).layout().node.0);
    cluster.crash(2, Pattern::Everything);
    put_back(&mut cluster, 2, copy);
    let why = exit_of(&mut cluster, 2);
    assert!(why.contains("from a copy") && why.contains(&remedy), "{why}");
    assert_eq!(settled(&mut cluster, client, &format!("INCR {key}")), ":11\r\n");
}

#[cfg(debug_assertions)]
#[test]
fn an_unnoticed_copy_is_caught() {
    pinion_core::planted::assert_caught(
        "older-copy-admitted",
        &["nodes::older_copies::an_older_copy_stops_before_it_can_erase_writes"],
    );
}
