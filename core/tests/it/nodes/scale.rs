//! Clusters of more than seven nodes.

use std::convert::Infallible;

use pinion_protocol::handshake::{Change, Handshake};
use pinion_server_testkit::Traffic;
use pinion_shard::ReplicaStatus;
use pinion_state::{CATALOG_GROUP, CLOCK_GROUP, FIRST_DATA_GROUP};
use pinion_wal::GroupId;

use super::admission::greet;
use super::ranges::{QUARTER, merge, split};
use super::transactions::Scene;
use super::*;

const KEYS: usize = 16;

/// Runs until `done`, in steps of 5 ms. That takes far fewer turns than one step for each packet.
pub fn pass_until(cluster: &mut Cluster, millis: u64, done: impl Fn(&Cluster) -> bool) -> bool {
    let end = cluster.now().plus_millis(millis);
    while !done(cluster) {
        if cluster.now() >= end {
            return false;
        }
        let Ok(()) = cluster.pass_moment(5_000, |_, _, _| Ok::<_, Infallible>(()));
    }
    true
}

#[track_caller]
pub fn settle(cluster: &mut Cluster) {
    let is_settled = pass_until(cluster, 6 * MILLIS, |cluster| cluster.is_whole() && cluster.serves());
    let describe =
        |node| Some(cluster.node(node)?.machines().map(|core| core.owner().describe()).collect::<Vec<_>>());
    assert!(is_settled, "{:#?}", cluster.belonging().map(describe).collect::<Vec<_>>());
}

/// Up to seven nodes bootstrap a cluster with three replicas of each group, and the others join.
pub fn grown(default: u64, nodes: usize, cores: u16, groups: u32) -> Cluster {
    let options =
        NodeOptions { replication_factor: Some(3), ..NodeOptions::small(cores, groups, seed(default)) };
    let mut cluster = Cluster::start(vec![options; nodes.min(7)]);
    while cluster.count() < nodes {
        cluster.join().expect("there is room");
    }
    settle(&mut cluster);
    cluster
}

fn statuses(cluster: &Cluster, node: usize) -> Vec<ReplicaStatus> {
    let cores = cluster.node(node).into_iter().flat_map(|node| node.machines());
    cores.flat_map(|core| core.owner().statuses(GroupId(0)..GroupId(u32::MAX))).collect()
}

/// The running members whose replica of a group passes a test.
pub fn nodes_with(cluster: &Cluster, group: GroupId, test: fn(&ReplicaStatus) -> bool) -> Vec<usize> {
    let passes = |node: &usize| statuses(cluster, *node).iter().any(|it| it.group == group.0 && test(it));
    cluster.belonging().filter(passes).collect()
}

/// The numbers of voters and of learners, which are the same in both system groups.
#[track_caller]
fn system_roles(cluster: &Cluster) -> (usize, usize) {
    let roles = |group| {
        (nodes_with(cluster, group, |it| it.votes).len(), nodes_with(cluster, group, |it| it.learns).len())
    };
    assert_eq!(roles(CATALOG_GROUP), roles(CLOCK_GROUP));
    roles(CATALOG_GROUP)
}

/// Whether every running member knows a leader of every data group, and runs no timer for it.
fn all_sleep(cluster: &Cluster) -> bool {
    let sleeps = |it: &ReplicaStatus| it.group < FIRST_DATA_GROUP.0 || (it.sleeps && it.leader.is_some());
    cluster.belonging().all(|node| statuses(cluster, node).iter().all(sleeps))
}

#[track_caller]
pub fn increment_all(cluster: &mut Cluster, node: usize, expected: usize) {
    let client = cluster.connect(node, 0);
    for key in 0..KEYS {
        assert_eq!(
            settled(cluster, client, &format!("INCR {key}")),
            format!(":{expected}\r\n"),
            "on node {node}"
        );
    }
}

/// What the network carries while `work` runs.
fn traffic_of(cluster: &mut Cluster, work: impl FnOnce(&mut Cluster)) -> Traffic {
    let before = cluster.traffic();
    work(cluster);
    let after = cluster.traffic();
    Traffic { bytes: after.bytes - before.bytes, deliveries: after.deliveries - before.deliveries }
}

/// M2, M5, D1: fifty nodes serve, are nearly silent when idle, and outlive the leaders of both system groups.
#[test]
fn fifty_nodes_serve() {
    let mut cluster = grown(500, 50, 1, 4);
    assert_eq!(system_roles(&cluster), (5, 45));
    increment_all(&mut cluster, 49, 1);
    let (subscriber, publisher) = (cluster.connect(48, 0), cluster.connect(0, 0));
    assert!(answer(&mut cluster, subscriber, "SUBSCRIBE news").is_some());
    assert_eq!(answer(&mut cluster, publisher, "PUBLISH news text").unwrap(), ":1\r\n");

    assert!(pass_until(&mut cluster, MILLIS, all_sleep));
    let idle = traffic_of(&mut cluster, |cluster| _ = pass_until(cluster, 1_000, |_| false));
    assert!(idle.bytes / 50 < 10_000, "a node sends too much in an idle second: {idle:?}");

    for group in [CATALOG_GROUP, CLOCK_GROUP] {
        nodes_with(&cluster, group, |it| it.leads)
            .into_iter()
            .for_each(|node| cluster.crash(node, Pattern::Nothing));
    }
    pass_until(&mut cluster, 2_000, |_| false);
    increment_all(&mut cluster, 30, 2);
}

/// M2, M7: a learner that runs takes the vote of a removed node. At seven members, all vote again.
#[test]
fn learners_replace_removed_voters() {
    let mut cluster = grown(501, 9, 2, 1);
    increment_all(&mut cluster, 8, 1);
    let data = nodes_with(&cluster, FIRST_DATA_GROUP, |it| it.votes);
    let mut voters = nodes_with(&cluster, CATALOG_GROUP, |it| it.votes);
    voters.retain(|voter| !data.contains(voter));
    let absent = nodes_with(&cluster, CATALOG_GROUP, |it| it.learns)[0];
    cluster.crash(absent, Pattern::Nothing);
    pass_until(&mut cluster, 2_000, |_| false);
    cluster.dismiss(voters[0]);
    let has_five = |cluster: &Cluster, group| nodes_with(cluster, group, |it| it.votes).len() == 5;
    assert!(
        pass_until(&mut cluster, 2 * MILLIS, |it| has_five(it, CATALOG_GROUP) && has_five(it, CLOCK_GROUP))
    );
    cluster.restart(absent);
    settle(&mut cluster);
    assert_eq!(system_roles(&cluster), (5, 3));

    cluster.dismiss(absent);
    settle(&mut cluster);
    assert_eq!(system_roles(&cluster), (7, 0));
    let removed = super::leadership::groups(&mut cluster, absent);
    assert_eq!(removed.declines(), Some("no member"), "a learner must hear that it was removed");
    increment_all(&mut cluster, 8, 2);
}

/// M2: the five system voters spread over three zones, and a learner of its zone replaces a dead one.
#[test]
fn system_voters_follow_zones_and_dead_nodes() {
    const ZONES: [&str; 8] = ["a", "a", "a", "b", "b", "c", "c", "c"];
    let in_zone = |zone: &&str| {
        let mut options = NodeOptions { replication_factor: Some(3), ..NodeOptions::small(1, 1, seed(508)) };
        (*zone).clone_into(&mut options.shard.zone);
        options
    };
    let mut cluster = Cluster::start(ZONES[..7].iter().map(in_zone).collect());
    cluster.join().expect("there is room");
    settle(&mut cluster);
    let mut scene = Scene::of(cluster, Default::default());
    scene.set(&[("report-interval", 200), ("dead-after", 3_000)]);
    let voters = |cluster: &Cluster| {
        [CATALOG_GROUP, CLOCK_GROUP].map(|group| nodes_with(cluster, group, |it| it.votes))
    };
    let are_spread = |cluster: &Cluster| {
        let in_zone = |voters: &[usize], zone| voters.iter().filter(|node| ZONES[**node] == zone).count();
        voters(cluster)
            .iter()
            .all(|voters| voters.len() == 5 && ZONES.iter().all(|zone| in_zone(voters, *zone) <= 2))
    };
    assert!(!are_spread(&scene.cluster) && pass_until(&mut scene.cluster, MILLIS, are_spread));

    let dead = voters(&scene.cluster)[0][0];
    scene.cluster.crash(dead, Pattern::Nothing);
    assert!(!pass_until(&mut scene.cluster, 2_500, are_spread), "a short silence moves no vote");
    assert!(pass_until(&mut scene.cluster, MILLIS, are_spread), "{:?}", voters(&scene.cluster));
    scene.cluster.restart(dead);
    settle(&mut scene.cluster);
    pass_until(&mut scene.cluster, 2_000, |_| false);
    assert_eq!(system_roles(&scene.cluster), (5, 3));
    increment_all(&mut scene.cluster, dead, 1);
}

/// Reachable learners are no substitute for voters.
#[test]
fn a_voter_is_not_removed_without_a_majority_of_the_others() {
    let mut cluster = grown(502, 9, 1, 1);
    let data = nodes_with(&cluster, FIRST_DATA_GROUP, |it| it.votes);
    let mut voters = nodes_with(&cluster, CATALOG_GROUP, |it| it.votes);
    voters.sort_by_key(|voter| data.contains(voter));
    voters[..2].iter().for_each(|&voter| cluster.crash(voter, Pattern::Nothing));
    pass_until(&mut cluster, 3_000, |_| false);
    let removal = Handshake::of_nobody(Vec::new(), Some(Change::Remove(voters[2] as u64 + 1)));
    for node in [voters[2], voters[3], voters[4], 8] {
        let told = greet(&mut cluster, node, &removal);
        assert!(["group 0 may", "group 1 may"].iter().any(|why| told.contains(why)), "node {node}: {told}");
    }
}

/// Members without a replica are told of each new leader once, however they miss the news.
#[test]
fn members_without_a_replica_find_the_leader() {
    let mut cluster = grown(503, 9, 1, 1);
    let outsiders = nodes_with(&cluster, FIRST_DATA_GROUP, |it| !it.votes);
    let [restarted, cut_off, ..] = outsiders[..] else { panic!("six have no replica") };
    increment_all(&mut cluster, cut_off, 1);
    assert!(pass_until(&mut cluster, MILLIS, all_sleep));
    cluster.crash(restarted, Pattern::Nothing);
    increment_all(&mut cluster, cut_off, 2);
    assert!(pass_until(&mut cluster, MILLIS, all_sleep), "an absent member keeps the group awake");
    cluster.restart(restarted);
    settle(&mut cluster);
    increment_all(&mut cluster, restarted, 3);

    // The connections end, so the notices of the next leader are lost.
    (0..9).for_each(|other| cluster.cut(other, cut_off, MILLIS));
    pass_until(&mut cluster, 3_000, |_| false);
    let leader = nodes_with(&cluster, FIRST_DATA_GROUP, |it| it.leads)[0];
    super::leadership::groups(&mut cluster, leader).set_leading(true, true);
    pass_until(&mut cluster, MILLIS, |_| false);
    assert_ne!(nodes_with(&cluster, FIRST_DATA_GROUP, |it| it.leads), [leader]);
    increment_all(&mut cluster, cut_off, 4);
    assert!(pass_until(&mut cluster, MILLIS, all_sleep));
}

#[test]
fn ranges_split_and_merge_in_a_large_cluster() {
    let mut scene = Scene::of(grown(507, 8, 2, 1), ["a", "b", "c"].map(str::to_owned));
    increment_all(&mut scene.cluster, 7, 1);
    for (round, request) in [(2, split(2 * QUARTER)), (3, merge(2 * QUARTER))] {
        scene.run(&request);
        increment_all(&mut scene.cluster, 7, round);
        assert!(pass_until(&mut scene.cluster, 3 * MILLIS, all_sleep), "after {request:?}");
    }
}

/// M5: a learner of the system groups has joined, so after a restart it does not wait for leaders for ever.
#[test]
fn a_learner_that_restarts_alone_gives_up_waiting() {
    let mut cluster = grown(504, 8, 1, 1);
    assert!(nodes_with(&cluster, CATALOG_GROUP, |it| it.learns).contains(&7));
    (0..8).for_each(|node| cluster.crash(node, Pattern::Nothing));
    cluster.restart(7);
    pass_until(&mut cluster, 2_000, |_| false);
    assert!(super::leadership::groups(&mut cluster, 7).leaderless().is_some());
    (0..7).for_each(|node| cluster.restart(node));
    settle(&mut cluster);
    increment_all(&mut cluster, 7, 1);
}

/// The configuration index and the voters of each data group.
fn placements(cluster: &Cluster) -> Vec<(u64, Vec<usize>)> {
    let data = statuses(cluster, 0).into_iter().filter(|it| it.group >= FIRST_DATA_GROUP.0);
    data.map(|it| (it.configuration, nodes_with(cluster, GroupId(it.group), |it| it.votes))).collect()
}

/// A group logs nothing unless it gains or loses a replica.
#[test]
fn a_change_of_members_concerns_only_the_groups_of_that_node() {
    let mut cluster = grown(506, 10, 1, 12);
    increment_all(&mut cluster, 0, 1);
    let mut change = |node: usize, change: fn(&mut Cluster)| {
        assert!(pass_until(&mut cluster, MILLIS, all_sleep));
        let before = placements(&cluster);
        change(&mut cluster);
        settle(&mut cluster);
        assert!(pass_until(&mut cluster, MILLIS, all_sleep));
        let both = Vec::from_iter(before.into_iter().zip(placements(&cluster)));
        for (before, after) in &both {
            assert_eq!(before != after, before.1.contains(&node) || after.1.contains(&node), "{both:?}");
            assert_eq!(after.1.len(), 3, "{both:?}");
        }
        assert!(both.iter().any(|(before, after)| before != after), "{both:?}");
        both
    };
    change(10, |cluster| _ = cluster.join());
    let replaced = change(10, |cluster| cluster.replace(10));
    assert!(
        replaced.iter().all(|(before, after)| before.1 == after.1),
        "the replacement takes over: {replaced:?}"
    );
    change(3, |cluster| cluster.dismiss(3));
    increment_all(&mut cluster, 10, 2);
}

/// M5: the group cannot log the replacement while its other follower is paused.
#[test]
fn a_replacement_is_not_ready_before_it_has_its_replica() {
    let mut scene = Scene::of(grown(510, 8, 1, 4), Default::default());
    scene.set(&[("election-timeout", 10_000)]);
    let cluster = &mut scene.cluster;
    assert!(pass_until(cluster, 3 * MILLIS, all_sleep));
    let needed = [CATALOG_GROUP, CLOCK_GROUP].map(|group| nodes_with(cluster, group, |it| it.leads)[0]);
    let (group, followers) = (FIRST_DATA_GROUP.0..FIRST_DATA_GROUP.0 + 4)
        .map(|group| (group, nodes_with(cluster, GroupId(group), |it| it.votes && !it.leads)))
        .find(|(_, followers)| !followers.iter().any(|node| needed.contains(node)))
        .expect("the followers of some group lead no system group");
    cluster.node_mut(followers[0]).expect("it runs").pause(0, 8_000);
    cluster.replace(followers[1]);
    let knows_leader = |cluster: &Cluster, group| {
        statuses(cluster, followers[1]).iter().any(|it| it.group == group && it.leader.is_some())
    };
    assert!(pass_until(cluster, 5_000, |it| knows_leader(it, CATALOG_GROUP.0)));
    assert!(!pass_until(cluster, 2_000, |it| knows_leader(it, group)));
    settle(cluster);
    assert!(nodes_with(cluster, GroupId(group), |it| it.votes).contains(&followers[1]));
}

/// The group changes its leader and falls asleep while a member is cut off.
#[test]
fn an_unreachable_member_keeps_no_group_awake() {
    let mut cluster = grown(509, 9, 1, 1);
    assert!(pass_until(&mut cluster, MILLIS, all_sleep));
    let cut_off = nodes_with(&cluster, FIRST_DATA_GROUP, |it| !it.votes)[0];
    (0..9).for_each(|other| cluster.cut(other, cut_off, 10 * MILLIS));
    pass_until(&mut cluster, 3_000, |_| false);
    let leader = nodes_with(&cluster, FIRST_DATA_GROUP, |it| it.leads)[0];
    super::leadership::groups(&mut cluster, leader).set_leading(true, true);
    let sleeps_anew = |cluster: &Cluster| {
        nodes_with(cluster, FIRST_DATA_GROUP, |it| it.leads && it.sleeps).iter().any(|node| *node != leader)
    };
    assert!(pass_until(&mut cluster, MILLIS, sleeps_anew));
    cluster.mend();
    let know_the_leader = |cluster: &Cluster| {
        let [known, told] = [leader, cut_off].map(|node| statuses(cluster, node)[2].leader);
        known == told
    };
    assert!(pass_until(&mut cluster, MILLIS, know_the_leader));
    increment_all(&mut cluster, cut_off, 1);
}
