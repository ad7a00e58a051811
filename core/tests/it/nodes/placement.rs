//! Five nodes, of which three have each group.

use pinion_shard::ReplicaStatus;
use pinion_state::{CATALOG_GROUP, FIRST_DATA_GROUP};
use pinion_wal::GroupId;

use super::leadership::groups;
use super::*;

fn five(default: u64) -> Cluster {
    let options = NodeOptions { replication_factor: Some(3), ..NodeOptions::small(1, 5, seed(default)) };
    let mut cluster = Cluster::start(vec![options; 5]);
    cluster.run_until(MILLIS, |_| false);
    cluster
}

fn statuses(cluster: &mut Cluster, node: usize) -> Vec<ReplicaStatus> {
    groups(cluster, node).statuses(FIRST_DATA_GROUP..GroupId(u32::MAX)).collect()
}

#[test]
fn a_node_answers_for_groups_of_which_it_has_no_replica() {
    let mut cluster = five(120);
    for node in 0..5 {
        let all = statuses(&mut cluster, node);
        let count = |is: fn(&&ReplicaStatus) -> bool| all.iter().filter(is).count();
        assert_eq!([count(|it| it.leads), count(|it| it.votes), count(|it| it.sleeps)], [1, 3, 5]);
    }
    // One has forgotten who leads, and all must hear who does instead of the other.
    [0, 1].into_iter().for_each(|node| cluster.crash(node, Pattern::Nothing));
    cluster.restart(1);
    cluster.run_until(MILLIS, |_| false);
    for node in 1..5 {
        let client = cluster.connect(node, 0);
        for key in 0..20 {
            assert_eq!(answer(&mut cluster, client, &format!("INCR {key}")), Some(format!(":{node}\r\n")));
        }
        assert!(statuses(&mut cluster, node).iter().all(|it| it.votes || it.bytes == 0));
    }
}

/// That it has no vote in some groups does not make a member one that joins: without leaders it may let clients in, to tell them so.
#[test]
fn a_member_that_restarts_alone_gives_up_waiting() {
    let mut cluster = five(119);
    assert!(statuses(&mut cluster, 0).iter().any(|it| !it.votes));
    (0..5).for_each(|node| cluster.crash(node, Pattern::Nothing));
    cluster.restart(0);
    cluster.run_until(MILLIS, |_| false);
    assert!(groups(&mut cluster, 0).leaderless().is_some());
}

/// Whether the list of members has changed only to raise the feature level.
fn has_its_founders(cluster: &mut Cluster, node: usize) -> bool {
    let members = groups(cluster, node).cluster_members();
    members.version == u64::from(members.level.0 > 0)
}

/// M4: of two operators who saw the same configuration, the second is refused.
#[test]
fn a_change_takes_the_index_of_the_last() {
    let mut cluster = five(121);
    let leader = (0..5).find(|node| statuses(&mut cluster, *node)[0].leads).expect("one leads");
    let free: Vec<usize> = (0..5).filter(|node| !statuses(&mut cluster, *node)[0].votes).collect();
    let client = cluster.connect(leader, 0);
    let add = |node: usize, index: u64| format!("PINION GROUP 16 ADD-LEARNER {:012x} {index}", node + 1);
    let seen = statuses(&mut cluster, leader)[0].configuration;
    assert_eq!(settled(&mut cluster, client, &add(free[0], seen)), "+OK\r\n");
    cluster.run_until(MILLIS, |_| false);
    let index = statuses(&mut cluster, leader)[0].configuration;
    let refusal = answer(&mut cluster, client, &add(free[1], seen)).expect("it runs");
    assert!(refusal.contains(&format!("has index {index} by now")), "{refusal}");
    assert_eq!(settled(&mut cluster, client, &add(free[1], index)), "+OK\r\n");
    cluster.run_until(MILLIS, |_| false);
    assert!(free.into_iter().all(|node| statuses(&mut cluster, node)[0].learns));
}

/// The catalog has a majority without two of five members; the groups that are on both have none, and must get one of them back.
#[test]
fn no_member_is_replaced_that_a_group_cannot_do_without() {
    let mut cluster = five(122);
    cluster.crash(3, Pattern::Nothing);
    cluster.run_until(MILLIS, |_| false);
    cluster.replace(4);
    cluster.run_until(MILLIS, |_| false);
    assert!(has_its_founders(&mut cluster, 0));
    cluster.restart(3);
    assert!(cluster.run_until(4 * MILLIS, |cluster| cluster.is_whole()));
}

/// Who leads the catalog may have no replica of a group, and not know where these have moved once nobody leads it.
#[test]
fn no_member_is_replaced_that_a_group_has_moved_to() {
    for catalog in 0..2 {
        let options = NodeOptions { replication_factor: Some(3), ..NodeOptions::small(1, 1, seed(123)) };
        let mut cluster = Cluster::start(vec![options; 5]);
        cluster.run_until(MILLIS, |_| false);
        let leader = (0..5).find(|node| statuses(&mut cluster, *node)[0].leads).expect("one leads");
        let (followers, free): (Vec<usize>, Vec<usize>) =
            (0..5).filter(|node| *node != leader).partition(|node| statuses(&mut cluster, *node)[0].votes);
        let (catalog, new, client) = (free[catalog], free[1 - catalog], cluster.connect(leader, 0));
        let seen = statuses(&mut cluster, leader)[0].configuration;
        let order = format!("PINION GROUP 16 MOVE {:012x} {:012x} {seen}", followers[0] + 1, new + 1);
        assert_eq!(settled(&mut cluster, client, &order), "+OK\r\n");
        (0..5).for_each(|node| groups(&mut cluster, node).set_leading(node != catalog, true));
        cluster.run_until(MILLIS, |_| false);
        [followers[1], new].into_iter().for_each(|node| cluster.crash(node, Pattern::Nothing));
        cluster.crash(leader, Pattern::Nothing);
        cluster.restart(leader);
        groups(&mut cluster, leader).set_leading(true, true);
        cluster.run_until(MILLIS, |_| false);
        assert!(groups(&mut cluster, catalog).leads(CATALOG_GROUP).is_some());
        cluster.replace(new);
        cluster.run_until(MILLIS, |_| false);
        assert!(has_its_founders(&mut cluster, catalog));
        cluster.restart(followers[1]);
        assert!(cluster.run_until(4 * MILLIS, |cluster| cluster.is_whole()));
    }
}

#[test]
fn no_member_is_taken_out_while_the_others_have_no_majority() {
    let mut cluster = start(124, 1, 2);
    cluster.crash(2, Pattern::Nothing);
    cluster.run_until(MILLIS, |_| false);
    cluster.dismiss(1);
    cluster.run_until(MILLIS, |_| false);
    assert!(has_its_founders(&mut cluster, 0));
    cluster.restart(2);
    assert!(cluster.run_until(4 * MILLIS, |cluster| cluster.is_whole()));
}

/// Its own answer would commit that, when it is back, and leave a catalog that needs the dead.
#[test]
fn a_member_that_restarts_while_another_is_dead_is_not_taken_out() {
    let mut cluster = start(125, 1, 2);
    cluster.run_until(MILLIS, |_| false);
    let leader =
        (0..3).find(|node| groups(&mut cluster, *node).catalog_voters().is_some()).expect("one leads");
    let [leaving, dead] = [1, 2].map(|ahead| (leader + ahead) % 3);
    cluster.crash(dead, Pattern::Nothing);
    cluster.run_until(MILLIS, |_| false);
    cluster.dismiss(leaving);
    for _ in 0..4 {
        cluster.crash(leaving, Pattern::Everything);
        cluster.run_until(400, |_| false);
        cluster.restart(leaving);
        cluster.run_until(MILLIS, |_| false);
    }
    assert!(has_its_founders(&mut cluster, leader));
}
