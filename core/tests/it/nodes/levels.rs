//! The feature level: rolling upgrades, and its first rise after the start of a cluster.

use pinion_protocol::handshake::{Change, Handshake};
use pinion_state::CATALOG_GROUP;
use pinion_state::members::Level;

use super::admission::greet;
use super::*;

fn restart_with(cluster: &mut Cluster, node: usize, level: Level) {
    cluster.crash(node, Pattern::Nothing);
    cluster.install(node, level);
    cluster.restart(node);
}

/// Three nodes whose programs have the level of the previous release.
fn start_old(default: u64, groups: u32) -> Cluster {
    let old = NodeOptions { level: Level::MIN, ..NodeOptions::small(1, groups, seed(default)) };
    let mut cluster = Cluster::start(vec![old; 3]);
    assert!(cluster.run_until(MILLIS, |cluster| cluster.serves()), "the groups have no leaders");
    cluster.run_until(1_000, |_| false);
    cluster
}

fn groups(cluster: &Cluster, node: usize) -> &pinion_shard::Groups {
    cluster.node(node).and_then(|node| node.machines().next()).expect("it runs").owner()
}

fn in_force(cluster: &Cluster) -> [Level; 3] {
    [0, 1, 2].map(|node| groups(cluster, node).cluster_members().level)
}

fn transactions(cluster: &Cluster, node: usize) -> u64 {
    cluster.node(node).expect("it runs").machines().map(|core| core.counted().transactions).sum()
}

/// M1: the nodes get a newer program one by one. Its level waits for the last of them, and for one that has fallen
/// silent. It then survives a crash of all nodes, and a program that lacks it can neither return nor join.
#[test]
fn a_level_is_in_force_only_when_all_have_it() {
    let mut cluster = start_old(97, 1);
    let rises =
        |cluster: &mut Cluster| cluster.run_until(2 * MILLIS, |cluster| in_force(cluster) != [Level::MIN; 3]);
    assert!(!rises(&mut cluster));
    let leads =
        |node: &usize| groups(&cluster, *node).replica(CATALOG_GROUP).is_some_and(|own| own.is_leader());
    let leader = (0..3).find(leads).expect("the catalog has a leader");
    let (silent, last) = ((leader + 1) % 3, (leader + 2) % 3);
    restart_with(&mut cluster, leader, Level::OWN);
    restart_with(&mut cluster, silent, Level::OWN);
    assert!(!rises(&mut cluster), "one has the old program");

    // For more than two heartbeats, and less than it takes to give up its connection.
    [leader, last].into_iter().for_each(|to| cluster.cut(silent, to, 4 * MILLIS));
    cluster.run_until(500, |_| false);
    restart_with(&mut cluster, last, Level::OWN);
    assert!(!rises(&mut cluster), "one is silent");
    cluster.mend();
    assert!(cluster.run_until(2 * MILLIS, |cluster| in_force(cluster) == [Level::OWN; 3]), "all have it");
    cluster.run_until(MILLIS, |_| false);

    (0..3).for_each(|node| {
        restart_with(&mut cluster, node, if node == last { Level::MIN } else { Level::OWN })
    });
    cluster.run_until(MILLIS, |_| false);
    assert_eq!(in_force(&cluster), [Level::OWN; 3]);
    let old = Handshake { level: Level::MIN.0, groups: 1, ..Handshake::of_nobody(Vec::new(), None) };
    let member = Handshake { cluster: Some(format!("{:032x}", 1)), node: last as u64 + 1, ..old.clone() };
    for handshake in [member, Handshake { node: 99, change: Some(Change::Join(None)), ..old }] {
        let told = greet(&mut cluster, leader, &handshake);
        assert!(told.contains("level 3 is in force") && told.contains("newer program"), "{told}");
    }
    let client = cluster.connect(leader, 0);
    assert_eq!(settled(&mut cluster, client, "SET k v"), "+OK\r\n");
    assert!(settled(&mut cluster, client, "INFO server").contains("\r\nfeature_level:3\r\n"));

    cluster.replace(last);
    assert!(
        !cluster.run_until(MILLIS, |cluster| cluster.node(last).is_some()),
        "it joins with the old program"
    );
    cluster.install(last, Level::OWN);
    assert!(cluster.run_until(4 * MILLIS, |cluster| cluster.is_whole()));
}

/// M1: a node of release 0.1 or 0.2 gets the remedy, as a member and when it asks to join.
#[test]
fn a_node_below_the_minimum_level_is_refused() {
    let mut cluster = start_old(98, 1);
    for (protocol, level) in [(6, 0), (7, 1)] {
        let old = Handshake {
            protocol,
            protocol_min: 3,
            level,
            groups: 1,
            ..Handshake::of_nobody(Vec::new(), None)
        };
        let member = Handshake { cluster: Some(format!("{:032x}", 1)), node: 3, ..old.clone() };
        for handshake in [member, Handshake { node: 99, change: Some(Change::Join(None)), ..old }] {
            let told = greet(&mut cluster, 0, &handshake);
            assert!(told.contains("Stop all nodes"), "{told}");
        }
    }
}

/// M1: the log of a new cluster begins at level 0, but its first command runs at the highest level, even if one node
/// connects late.
#[test]
fn a_new_cluster_begins_at_the_highest_level() {
    let mut cluster = Cluster::start(vec![NodeOptions::small(1, 2, seed(103)); 3]);
    cluster.crash(2, Pattern::Nothing);
    let client = cluster.connect(0, 0);
    cluster.send(client, &words("JSON.SET k $ 1"));
    assert!(!cluster.run_until(2_000, |cluster| groups(cluster, 0).cluster_view().level() > Level(0)));
    cluster.restart(2);
    assert!(cluster.run_until(MILLIS, |cluster| groups(cluster, 0).cluster_view().level() > Level(0)));
    assert_eq!(groups(&cluster, 0).cluster_view().level(), Level::OWN);
    cluster.run_until(1_000, |_| false);
    assert_eq!(cluster.take_received(client), Some(b"+OK\r\n".to_vec()));
}

/// M1: a dead voter and a dead learner keep only the highest level out of force. The voter may run the previous release.
#[test]
fn the_first_level_does_not_wait_for_dead_members() {
    let mut cluster = Cluster::start(vec![NodeOptions::small(1, 6, seed(99)); 3]);
    cluster.crash(2, Pattern::Nothing);
    let learner = cluster.join().expect("there is room");
    let is_admitted = |cluster: &mut Cluster| groups(cluster, 0).cluster_members().all().count() == 4;
    assert!(cluster.run_until(MILLIS, is_admitted));
    assert!(cluster.run_until(MILLIS, |cluster| cluster.node(learner).is_some()));
    cluster.crash(learner, Pattern::Nothing);
    assert_eq!(groups(&cluster, 0).cluster_view().level(), Level(0));
    assert!(cluster.run_until(2 * MILLIS, |cluster| groups(cluster, 0).cluster_view().level() > Level(0)));
    let client = cluster.connect(0, 0);
    assert_eq!(settled(&mut cluster, client, "JSON.SET k $ 1"), "+OK\r\n");
    cluster.install(2, Level::MIN);
    cluster.restart(2);
    assert!(cluster.run_until(2 * MILLIS, |cluster| in_force(cluster) == [Level::MIN; 3]));
}

/// M1: a node serves no data below the minimum level. Two nodes of the previous release do not leave out the third.
#[test]
fn the_first_level_needs_a_majority_of_this_release() {
    let old = NodeOptions { level: Level::MIN, ..NodeOptions::small(1, 2, seed(101)) };
    let mut cluster = Cluster::start(vec![old; 3]);
    cluster.crash(2, Pattern::Nothing);
    for node in 0..2 {
        assert!(!cluster.run_until(MILLIS, |cluster| cluster.serves()));
        let client = cluster.connect(0, 0);
        cluster.send(client, &words("SET k v"));
        cluster.run_until(4 * MILLIS, |_| false);
        let reply = cluster.take_received(client).expect("its node runs");
        assert!(
            reply.starts_with(b"-TRYAGAIN the cluster is starting"),
            "{}",
            String::from_utf8_lossy(&reply)
        );
        assert!(settled(&mut cluster, client, "INFO server").contains("\r\nfeature_level:0\r\n"));
        restart_with(&mut cluster, node, Level::OWN);
    }
    assert!(cluster.run_until(2 * MILLIS, |cluster| cluster.serves()));
    let client = cluster.connect(0, 0);
    assert_eq!(settled(&mut cluster, client, "EXISTS k"), ":0\r\n");
}

#[test]
fn a_node_that_misses_the_catalog_learns_the_level_from_others() {
    let mut cluster = Cluster::start(vec![NodeOptions::small(1, 6, seed(100)); 3]);
    assert!(cluster.run_until(MILLIS, |cluster| in_force(cluster) != [Level(0); 3]));
    let leader = in_force(&cluster).iter().position(|level| *level == Level::OWN).expect("it has risen");
    let other = (leader + 1) % 3;
    cluster.cut(leader, other, 4 * MILLIS);
    assert!(cluster.run_until(MILLIS, |cluster| groups(cluster, other).cluster_view().level() == Level::OWN));
    assert_eq!(in_force(&cluster)[other], Level(0));
}

/// Its first member list names only the founder, at level 0.
#[test]
fn the_commands_of_a_joining_node_wait_for_the_level() {
    let mut cluster = Cluster::start(vec![NodeOptions::small(1, 4, seed(102))]);
    assert!(cluster.run_until(MILLIS, |cluster| groups(cluster, 0).cluster_view().level() == Level::OWN));
    let joined = cluster.join().expect("there is room");
    assert!(cluster.run_until(MILLIS, |cluster| cluster.node(joined).is_some()));
    assert_eq!(groups(&cluster, joined).cluster_view().level(), Level(0));
    cluster.cut(0, joined, 50);
    let clients = ["EXISTS", "DEL"].map(|name| {
        let client = cluster.connect(joined, 0);
        cluster.send(client, &words(&format!("{name} a b c d")));
        client
    });
    cluster.run_until(3_000, |_| false);
    assert_eq!(
        clients.map(|client| cluster.take_received(client)),
        [(); 2].map(|()| Some(b":0\r\n".to_vec()))
    );
    assert_eq!(transactions(&cluster, joined), 2);
}
