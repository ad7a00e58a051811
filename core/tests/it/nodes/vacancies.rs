//! A node keeps no tree for a group without a replica there.

use pinion_io::disk::{Access, Disk, DiskError, block_on};
use pinion_shard::ReplicaStatus;
use pinion_shard::directory::recovery::Holding;
use pinion_state::FIRST_DATA_GROUP;
use pinion_testkit::disk::{PATTERNS, SimDisk};
use pinion_wal::GroupId;

use super::leadership::groups;
use super::ranges::{QUARTER, merge, split};
use super::recovery::{crash_all, disk_of, recovered};
use super::scale::{grown, increment_all, nodes_with, pass_until, settle};
use super::transactions::Scene;
use super::*;

fn disk(cluster: &mut Cluster, node: usize) -> &mut SimDisk {
    cluster.node_mut(node).and_then(|node| node.disk_mut()).expect("it runs")
}

fn data_groups(cluster: &mut Cluster, node: usize) -> Vec<ReplicaStatus> {
    groups(cluster, node).statuses(FIRST_DATA_GROUP..GroupId(u32::MAX)).collect()
}

#[track_caller]
fn assert_trees_follow_replicas(cluster: &mut Cluster) {
    settle(cluster);
    pass_until(cluster, 5_000, |_| false);
    for node in 0..cluster.count() {
        for status in data_groups(cluster, node) {
            let suffix = format!("-{:08}/", status.group);
            let has_tree = disk(cluster, node).image().paths().iter().any(|(path, _)| path.contains(&suffix));
            let has_machine = groups(cluster, node).machine(GroupId(status.group)).is_some();
            assert_eq!((has_tree, has_machine), (status.votes, status.votes), "node {node}: {status:?}");
            assert!(status.leader.is_some());
        }
    }
}

/// Four nodes with one group. Returns a follower, and the node without a replica.
fn four(default: u64) -> (Cluster, usize, usize) {
    let mut cluster = grown(default, 4, 1, 1);
    increment_all(&mut cluster, 0, 1);
    pass_until(&mut cluster, 2_000, |_| false);
    let follower = nodes_with(&cluster, FIRST_DATA_GROUP, |it| it.votes && !it.leads)[0];
    let free = nodes_with(&cluster, FIRST_DATA_GROUP, |it| !it.votes)[0];
    (cluster, follower, free)
}

#[track_caller]
fn begin_move(cluster: &mut Cluster, from: usize, to: usize) {
    let leader = nodes_with(cluster, FIRST_DATA_GROUP, |it| it.leads)[0];
    let (client, seen) = (cluster.connect(leader, 0), data_groups(cluster, leader)[0].configuration);
    let order = format!("PINION GROUP 16 MOVE {:012x} {:012x} {seen}", from + 1, to + 1);
    assert_eq!(settled(cluster, client, &order), "+OK\r\n");
}

fn has_replica(cluster: &mut Cluster, node: usize) -> bool {
    groups(cluster, node).machine(FIRST_DATA_GROUP).is_some()
}

#[test]
fn trees_follow_splits_joins_and_merges() {
    let mut scene = Scene::of(grown(520, 4, 1, 1), Default::default());
    increment_all(&mut scene.cluster, 0, 1);
    (1..4).for_each(|quarters| scene.run(&split(quarters * QUARTER)));
    let joiner = scene.cluster.join().expect("there is room");
    assert_trees_follow_replicas(&mut scene.cluster);
    assert_eq!(data_groups(&mut scene.cluster, joiner).len(), 4);
    increment_all(&mut scene.cluster, joiner, 2);
    scene.run(&merge(QUARTER));
    assert!(pass_until(&mut scene.cluster, 6 * MILLIS, Cluster::has_settled_ranges));
    assert_trees_follow_replicas(&mut scene.cluster);
    increment_all(&mut scene.cluster, joiner, 3);
}

/// D1: the node crashes between any two disk operations while it deletes the tree, and while it makes it again.
#[test]
fn a_replica_leaves_and_returns_across_crashes() {
    let (mut cluster, node, other) = four(521);
    for operations in 0..24 {
        let crash = |cluster: &mut Cluster| {
            let disk = disk(cluster, node);
            disk.halt_after(Some(disk.completed() + operations as u64));
            pass_until(cluster, 300, |_| false);
            cluster.crash(node, PATTERNS[operations % PATTERNS.len()]);
            cluster.disk_mut(node).expect("it is down").halt_after(None);
            cluster.restart(node);
            assert_eq!(groups(cluster, node).groups_without_rows(), 0, "it takes the tree for lost");
        };
        begin_move(&mut cluster, node, other);
        assert!(cluster.run_until(MILLIS, |cluster| !has_replica(cluster, node)));
        crash(&mut cluster);
        assert_trees_follow_replicas(&mut cluster);

        begin_move(&mut cluster, other, node);
        let is_added = |it: &ReplicaStatus| it.followers.len() == 3;
        assert!(cluster.run_until(MILLIS, |it| !nodes_with(it, FIRST_DATA_GROUP, is_added).is_empty()));
        crash(&mut cluster);
        assert_trees_follow_replicas(&mut cluster);
        increment_all(&mut cluster, node, operations + 2);
    }
    assert!(pass_until(&mut cluster, MILLIS, |it| pinion_shard_testkit::cluster::agree(it.running_cores())));
}

#[test]
fn a_lost_tree_is_noticed_after_its_replica_has_left_and_returned() {
    let (mut cluster, node, other) = four(525);
    let leader = nodes_with(&cluster, FIRST_DATA_GROUP, |it| it.leads)[0];
    // The term stays the same if no other node takes the leadership.
    (0..4).filter(|it| *it != leader).for_each(|it| groups(&mut cluster, it).set_leading(true, true));
    for (from, to) in [(node, other), (other, node)] {
        begin_move(&mut cluster, from, to);
        assert!(cluster.run_until(MILLIS, |cluster| !has_replica(cluster, from)));
        assert_trees_follow_replicas(&mut cluster);
    }
    groups(&mut cluster, node).flush();
    pass_until(&mut cluster, 2_000, |_| false);
    cluster.crash(node, Pattern::Everything);
    let disk = cluster.disk_mut(node).expect("it is down");
    let mut image = disk.image().clone();
    image.remove("tree-00000016");
    *disk = disk_of(&image);
    cluster.restart(node);
    assert_eq!(groups(&mut cluster, node).groups_without_rows(), 1);
    assert_trees_follow_replicas(&mut cluster);
}

#[test]
fn counters_outlive_a_replica() {
    let (mut cluster, _, free) = four(522);
    let leader = nodes_with(&cluster, FIRST_DATA_GROUP, |it| it.leads)[0];
    let client = cluster.connect(leader, 0);
    assert_eq!(settled(&mut cluster, client, "GET absent"), "$-1\r\n");
    begin_move(&mut cluster, leader, free);
    assert!(cluster.run_until(MILLIS, |cluster| !has_replica(cluster, leader)));
    assert_eq!(groups(&mut cluster, leader).lookups(), (0, 1));
}

#[test]
fn a_recovery_does_not_report_a_deleted_tree_as_damage() {
    let (mut cluster, node, other) = four(523);
    begin_move(&mut cluster, node, other);
    assert_trees_follow_replicas(&mut cluster);
    crash_all(&mut cluster);
    let (image, plan, _) = recovered(cluster.disk_mut(node).expect("it is down").image(), &[]);
    assert_eq!((plan.groups[0].holding, plan.groups[0].is_log_damaged), (Holding::NoReplica, false));
    *cluster.disk_mut(node).expect("it is down") = disk_of(&image);
    cluster.restart(node);
    increment_all(&mut cluster, node, 1);
}

#[test]
fn a_replica_that_has_flushed_its_own_removal_is_deleted() {
    let (mut cluster, node, other) = four(524);
    begin_move(&mut cluster, node, other);
    let has_applied_it = |cluster: &mut Cluster| {
        let core = groups(cluster, node);
        let state = core.machine(FIRST_DATA_GROUP).map(|machine| machine.state());
        state.and_then(|it| it.configuration.as_ref()).is_some_and(|it| !it.has(core.layout().replica()))
    };
    assert!(cluster.run_until(MILLIS, has_applied_it));
    groups(&mut cluster, node).flush();
    assert_trees_follow_replicas(&mut cluster);
}

#[test]
fn a_single_server_removes_what_a_crash_has_left_of_trees_and_checkpoints() {
    let mut cluster = Cluster::standalone(NodeOptions::small(1, 2, seed(525)));
    cluster.run_until(1_000, |_| false);
    cluster.crash(0, Pattern::Everything);
    let (handle, sim) = (Disk::new(), cluster.disk_mut(0).expect("it is down"));
    let mut prepared = disk_of(sim.image());
    let leave = async {
        for dir in ["dropped-00000016", "unfinished-00000017"] {
            handle.make_dir(dir).await?;
            let (file, _) = handle.open(&format!("{dir}/1.table"), Access::CreateNew).await?;
            handle.close(file).await?;
        }
        Ok::<_, DiskError>(())
    };
    block_on(&handle, &mut prepared, None, leave).unwrap();
    *sim = disk_of(prepared.image());
    let count =
        |sim: &SimDisk| sim.image().paths().iter().filter(|(path, _)| path.ends_with("/1.table")).count();
    assert_eq!(count(sim), 2);
    cluster.restart(0);
    assert_eq!(count(disk(&mut cluster, 0)), 0);
}
