//! Members whose data directory is replaced by an older copy.

use pinion_runtime::Exit;
use pinion_testkit::disk::{Faults, Image, PATTERNS, SimDisk};

use super::leadership::{groups, keys_led, spread};
use super::*;

/// Peers have stored a member's progress after this time, even in an idle cluster.
const REMEMBERED_MS: u64 = 8_000;

fn snapshot_of(cluster: &mut Cluster, node: usize) -> Image {
    let disk = cluster.node_mut(node).and_then(|node| node.disk_mut()).expect("it runs");
    disk.crashed(Pattern::Everything, 0)
}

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

/// Stops node 2, counts to `last` without it, and stops the others a moment later.
fn count_without_node_2(cluster: &mut Cluster, last: u32) {
    cluster.crash(2, Pattern::Nothing);
    let client = cluster.connect(0, 0);
    for count in 1..=last {
        assert_eq!(settled(cluster, client, "INCR k"), format!(":{count}\r\n"));
    }
    cluster.run_until(3 * TICK_MS, |_| false);
    (0..2).for_each(|node| cluster.crash(node, Pattern::Nothing));
}

/// Starts node 2 beside the older copy of node `old`, which must stop. The third node then restores the count.
#[track_caller]
fn assert_refused_by_node_2(cluster: &mut Cluster, old: usize) {
    cluster.restart(2);
    let why = exit_of(cluster, old);
    assert!(why.contains("older copy"), "{why}");
    // This start has outdated the newest copy of a further disk.
    assert!(why.contains("Only a node without other disks can"), "{why}");
    cluster.restart(1 - old);
    let client = cluster.connect(2, 0);
    assert_eq!(settled(cluster, client, "INCR k"), ":11\r\n");
}

/// Copies node 1, restarts it, and counts to `last` without node 2. Then all stop, and nodes 1 and 2 start from
/// directories that lack the count.
fn roll_back(is_restart_seen_by_all: bool, last: u32) -> Cluster {
    let mut cluster = spread(720);
    cluster.crash(1, Pattern::Everything);
    let copy = cluster.disk_mut(1).expect("it is down").image().clone();
    cluster.restart(1);
    if is_restart_seen_by_all {
        cluster.run_until(2_000, |_| false);
    }
    count_without_node_2(&mut cluster, last);
    put_back(&mut cluster, 1, copy);
    cluster.restart(2);
    cluster
}

/// D1
#[test]
fn an_older_copy_stops_before_it_can_erase_writes() {
    let mut cluster = roll_back(true, 10);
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

/// D1: node 2 has not seen the later start, so it forms a majority with the copy. Node 0 has one more write,
/// and no later entry that shows it to be committed.
#[test]
fn a_node_stops_instead_of_dropping_committed_entries() {
    let mut cluster = roll_back(false, 1);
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
    let copy = snapshot_of(&mut cluster, 2);
    for _ in 0..10 {
        assert!(settled(&mut cluster, client, &format!("INCR {key}")).starts_with(':'));
    }
    let remedy = format!("--join {:012x}", groups(&mut cluster, 2).layout().node.0);
    cluster.crash(2, Pattern::Everything);
    put_back(&mut cluster, 2, copy);
    let why = exit_of(&mut cluster, 2);
    assert!(why.contains(" copy") && why.contains(&remedy), "{why}");
    assert_eq!(settled(&mut cluster, client, &format!("INCR {key}")), ":11\r\n");
}

/// D1: the copy has the newest start. Its logs grow before it meets a peer, also by a change of its cores.
#[test]
fn a_snapshot_of_a_running_member_stops_before_it_votes() {
    for cores in [1, 2] {
        let mut cluster = start(721, 1, 2);
        let copy = snapshot_of(&mut cluster, 1);
        cluster.run_until(REMEMBERED_MS, |_| false);
        count_without_node_2(&mut cluster, 10);
        *cluster.disk_mut(1).expect("it is down") = SimDisk::from_image(copy, 0, Faults::default());
        for cores in [cores, 1, cores] {
            cluster.restart_on(1, cores);
            cluster.run_until(500, |_| false);
            cluster.crash(1, Pattern::Nothing);
        }
        cluster.restart(1);
        assert_refused_by_node_2(&mut cluster, 1);
    }
}

/// D1: the first node of a cluster has not been restarted since it was alone.
#[test]
fn a_snapshot_of_a_node_that_was_joined_stops() {
    let mut cluster = Cluster::start(vec![NodeOptions::small(1, 2, seed(722))]);
    for _ in 0..2 {
        cluster.join();
        assert!(cluster.run_until(4 * MILLIS, |cluster| cluster.is_whole() && cluster.serves()));
    }
    let copy = snapshot_of(&mut cluster, 0);
    cluster.run_until(REMEMBERED_MS, |_| false);
    count_without_node_2(&mut cluster, 10);
    put_back(&mut cluster, 0, copy);
    assert_refused_by_node_2(&mut cluster, 0);
}

/// D1: only the segments of one log are put back, as with a disk in `wal-dirs`.
#[test]
fn a_snapshot_of_one_log_disk_stops_its_member() {
    let mut options = NodeOptions::small(2, 2, seed(723));
    // The file `HEAD` changes with each new segment, and would reveal the loss by itself.
    (options.shard.wal.segment_bytes, options.shard.wal.retained_bytes_max) = (2 << 20, 8 << 20);
    let mut cluster = Cluster::start(vec![options; 3]);
    assert!(cluster.run_until(MILLIS, |cluster| cluster.serves()));
    cluster.run_until(1_000, |_| false);
    let (copy, client) = (snapshot_of(&mut cluster, 1), cluster.connect(0, 0));
    for key in 0..8 {
        assert_eq!(settled(&mut cluster, client, &format!("SET {key} v")), "+OK\r\n");
    }
    cluster.run_until(REMEMBERED_MS, |_| false);
    count_without_node_2(&mut cluster, 10);
    let image = cluster.disk_mut(1).expect("it is down").image_mut();
    for (path, _) in copy.paths().into_iter().filter(|(path, _)| path.starts_with("log-0001/segment")) {
        let old = copy.contents(&path).expect("it is listed");
        if image.contents(&path).is_some() {
            image.damage(&path, 0, |bytes| bytes.copy_from_slice(&old), old.len());
        }
    }
    cluster.restart(1);
    assert_refused_by_node_2(&mut cluster, 1);
}

#[test]
fn power_cuts_and_changes_of_cores_stop_no_member() {
    let mut cluster = start(724, 2, 2);
    for (round, pattern) in PATTERNS.into_iter().chain(PATTERNS).enumerate() {
        let client = cluster.connect(0, 0);
        for write in 0..300 + round {
            cluster.send(client, &words(&format!("SET {write} v")));
            cluster.run_until(1, |_| false);
        }
        cluster.crash(1, pattern);
        let cores = [2, 1, 3][round % 3];
        cluster.restart_on(1, cores);
        cluster.crash(1, pattern);
        cluster.crash_starting(1, 7 * round as u64, pattern);
        cluster.restart_on(1, cores % 3 + 1);
        assert!(cluster.run_until(MILLIS, |cluster| cluster.serves()));
        assert_eq!(cluster.node(1).and_then(|node| node.any_exit()), None, "round {round}");
    }
}

#[cfg(debug_assertions)]
#[test]
fn an_unnoticed_copy_is_caught() {
    pinion_io::planted::assert_caught(
        "older-copy-admitted",
        &["nodes::older_copies::an_older_copy_stops_before_it_can_erase_writes"],
    );
}
