//! Who leads what: by count, by load, by the word of an operator, and never who is unfit.

use pinion_cluster::routing::route::Routes;
use pinion_shard::Groups;
use pinion_state::Key;
use pinion_state::limits::{ELECTION_TICKS, TICK_MS, UNFIT_MS};
use pinion_testkit::disk::Faults;
use pinion_wal::{GroupId, Term};

use super::*;

pub fn groups(cluster: &mut Cluster, node: usize) -> &mut Groups {
    cluster.node_mut(node).expect("it runs").machine_mut(0).owner_mut()
}

/// What a node leads, system groups included.
fn led(cluster: &mut Cluster, node: usize) -> Vec<(GroupId, Term)> {
    let groups = &*groups(cluster, node);
    groups.ids().filter_map(|id| Some((id, groups.leads(id)?))).collect()
}

fn all_led(cluster: &mut Cluster) -> [Vec<(GroupId, Term)>; 3] {
    [0, 1, 2].map(|node| led(cluster, node))
}

/// A key of each data group that a node leads.
pub fn keys_led(cluster: &mut Cluster, node: usize) -> Vec<String> {
    let routes = Routes::of(groups(cluster, node).layout());
    let is_in = |key: &String, group| routes.of_key(&Key::new(key.as_bytes())).group == group;
    let key = |(group, _)| (0..200).map(|key| key.to_string()).find(|key| is_in(key, group));
    led(cluster, node).into_iter().filter_map(key).collect()
}

/// Three nodes of one core, each of which leads two data groups.
pub fn spread(seed: u64) -> Cluster {
    let mut cluster = start(seed, 1, 6);
    cluster.run_until(MILLIS, |_| false);
    assert_eq!([0, 1, 2].map(|node| keys_led(&mut cluster, node).len()), [2; 3]);
    cluster
}

pub fn slow_disk(cluster: &mut Cluster, node: usize, millis: u64) {
    let faults = Faults { slow_ppm: 1_000_000, slow_micros: millis * 1_000, ..Faults::default() };
    cluster.node_mut(node).and_then(|node| node.disk_mut()).expect("it runs").set_faults(faults);
}

/// Sends a command for each key ten times a second, for so long.
fn load(cluster: &mut Cluster, client: ClusterClient, command: &str, keys: &[String], millis: u64) {
    let commands: Vec<u8> = keys.iter().flat_map(|key| words(&format!("{command} {key}"))).collect();
    // In a transaction, each key would count once.
    cluster.send(client, &words("PINION ORDER RELAXED"));
    let begun = cluster.now();
    for round in 1..=millis / 100 {
        cluster.send(client, &commands);
        cluster.run_until(MILLIS, |cluster| cluster.now() >= begun.plus_millis(100 * round));
        cluster.take_received(client);
    }
}

#[test]
fn writes_go_on_within_two_election_timeouts_of_a_crash() {
    for (victim, busy_millis) in [(0, 500), (1, 500), (2, 500), (0, 0), (1, 0), (2, 0)] {
        let mut cluster = spread(100 + victim as u64);
        let (keys, client) = (keys_led(&mut cluster, victim), cluster.connect((victim + 1) % 3, 0));
        load(&mut cluster, client, "INCR", &keys, busy_millis);
        cluster.crash(victim, Pattern::Nothing);
        let (before, client) = (cluster.now(), cluster.connect((victim + 1) % 3, 0));
        for key in keys {
            set(&mut cluster, client, &key);
        }
        let millis = cluster.now().nanos_since(before) / 1_000_000;
        assert!(millis < 2 * ELECTION_TICKS as u64 * TICK_MS, "without node {victim}: {millis} ms");
    }
}

/// A node that loses its power, or its network, ends no connection: what was sent to it is given up when its groups elect.
#[test]
fn writes_go_on_within_two_election_timeouts_of_a_silent_loss() {
    for victim in 0..3 {
        let mut cluster = spread(110 + victim as u64);
        let (keys, client) = (keys_led(&mut cluster, victim), cluster.connect((victim + 1) % 3, 0));
        for key in &keys {
            set(&mut cluster, client, key);
        }
        cluster.node_mut(victim).expect("it runs").pause(0, MILLIS);
        let before = cluster.now();
        set(&mut cluster, client, &keys[0]);
        let millis = cluster.now().nanos_since(before) / 1_000_000;
        assert!(millis < 2 * ELECTION_TICKS as u64 * TICK_MS, "without node {victim}: {millis} ms");
    }
}

fn set(cluster: &mut Cluster, client: ClusterClient, key: &str) {
    assert_eq!(answer(cluster, client, &format!("SET {key} v")).expect("its node runs"), "+OK\r\n");
}

/// S9: a node whose disk is slow gives away what it leads within a second, and gets nothing back until its disk is quick again.
#[test]
fn a_slow_disk_gives_its_leaderships_away() {
    let mut cluster = spread(103);
    let (keys, client) = (keys_led(&mut cluster, 1), cluster.connect(0, 0));
    slow_disk(&mut cluster, 1, 600);
    load(&mut cluster, client, "INCR", &keys, 1_000);
    let after = all_led(&mut cluster);
    assert_eq!((after[1].len(), after.concat().len()), (0, 8), "{after:?}");
    load(&mut cluster, client, "INCR", &keys, 2 * UNFIT_MS);
    assert_eq!(all_led(&mut cluster), after);
    slow_disk(&mut cluster, 1, 0);
    cluster.run_until(3 * UNFIT_MS, |_| false);
    assert_eq!(keys_led(&mut cluster, 1), keys);
}

/// S9, O5: where all disks are slow no leader is better than another, and no heartbeat waits for them.
#[test]
fn nothing_moves_between_slow_disks() {
    // A flush would delay the log of one node enough to make it unfit.
    let options = NodeOptions { rows: Default::default(), ..NodeOptions::small(1, 6, seed(104)) };
    let mut cluster = Cluster::start(vec![options; 3]);
    cluster.run_until(2 * MILLIS, |_| false);
    let (keys, client) = (keys_led(&mut cluster, 1), cluster.connect(0, 0));
    (0..3).for_each(|node| slow_disk(&mut cluster, node, 400));
    load(&mut cluster, client, "INCR", &keys[..1], 8_000);
    let before = all_led(&mut cluster);
    load(&mut cluster, client, "INCR", &keys[..1], UNFIT_MS);
    assert_eq!(all_led(&mut cluster), before);
}

#[test]
fn a_core_that_stalls_gives_its_leaderships_away() {
    let mut cluster = spread(105);
    let (keys, client) = (keys_led(&mut cluster, 1), cluster.connect(0, 0));
    load(&mut cluster, client, "GET", &keys, 500);
    // Too short for an election.
    for _ in 0..2 {
        let node = cluster.node_mut(1).expect("it runs");
        let turns = node.turns();
        node.pause(0, 400);
        assert!(cluster.run_until(MILLIS, |cluster| cluster.node(1).expect("it runs").turns() > turns));
    }
    load(&mut cluster, client, "GET", &keys, 200);
    assert_eq!(keys_led(&mut cluster, 1), [""; 0]);
}

#[test]
fn a_core_that_stands_still_loses_its_groups_within_a_second() {
    for (stalled, busy_millis) in [(0, 500), (1, 600), (2, 700), (0, 0), (1, 0), (2, 0)] {
        let mut cluster = spread(109);
        let others = [(stalled + 1) % 3, (stalled + 2) % 3];
        let (keys, client) = (keys_led(&mut cluster, stalled), cluster.connect(others[0], 0));
        load(&mut cluster, client, "INCR", &keys, busy_millis);
        cluster.node_mut(stalled).expect("it runs").pause(0, MILLIS);
        let end = cluster.now().plus_millis(1_000);
        let have_all =
            cluster.run_until(1_000, |cluster| others.map(|node| led(cluster, node)).concat().len() == 8);
        assert!(have_all && cluster.now() <= end, "node {stalled}, busy for {busy_millis} ms");
    }
}

#[test]
fn a_drained_node_leads_nothing_and_groups_sleep_all_the_same() {
    let mut cluster = spread(106);
    let keys = keys_led(&mut cluster, 1);
    groups(&mut cluster, 1).set_leading(true, true);
    assert!(cluster.run_until(1_000, |cluster| led(cluster, 1).is_empty()));
    cluster.run_until(MILLIS, |_| false);
    assert_eq!([0, 1, 2].map(|node| keys_led(&mut cluster, node).len()), [3, 0, 3]);
    assert_eq!(groups(&mut cluster, 1).groups_asleep(), 6);
    groups(&mut cluster, 1).set_leading(false, true);
    cluster.run_until(MILLIS, |_| false);
    assert_eq!(keys_led(&mut cluster, 1), keys);
}

/// M6: an operator hands a group to a voter, and to nobody else; there it stays, also when all nodes have restarted.
#[test]
fn a_pinned_leader_stays() {
    let mut cluster = spread(107);
    let group = led(&mut cluster, 0).last().expect("it leads some").0;
    let heir = format!("{:012x}", groups(&mut cluster, 2).layout().node.0);
    let order = |cluster: &mut Cluster, node, line: String| {
        let client = cluster.connect(node, 0);
        answer(cluster, client, &format!("PINION GROUP {}", line.replace(' ', " TRANSFER ")))
            .expect("it runs")
    };
    assert!(order(&mut cluster, 1, format!("{group} {heir}")).starts_with("-TRYAGAIN"));
    assert!(order(&mut cluster, 0, format!("{group} 00000000dead")).contains("has no vote"));
    assert!(order(&mut cluster, 0, format!("99 {heir}")).contains("no such group"));
    assert_eq!(order(&mut cluster, 0, format!("{group} {heir}")), "+OK\r\n");
    assert!(cluster.run_until(1_000, |cluster| groups(cluster, 2).leads(group).is_some()));
    (0..3).for_each(|node| cluster.crash(node, Pattern::Nothing));
    (0..3).for_each(|node| cluster.restart(node));
    cluster.run_until(MILLIS, |_| false);
    assert_eq!(order(&mut cluster, 2, format!("{group} any")), "+OK\r\n");
    assert!(cluster.run_until(MILLIS, |cluster| groups(cluster, 0).leads(group).is_some()));
}

/// S9: of two hot groups on one node one moves, once, and only when the switch allows it.
#[test]
fn hot_groups_are_parted_and_then_stay() {
    let mut cluster = spread(108);
    let (keys, client) = (keys_led(&mut cluster, 1), cluster.connect(0, 0));
    let hot = vec![keys; 30].concat();
    let before = all_led(&mut cluster);
    groups(&mut cluster, 1).set_leading(false, false);
    load(&mut cluster, client, "GET", &hot, 30_000);
    assert_eq!(all_led(&mut cluster), before);
    groups(&mut cluster, 1).set_leading(false, true);
    load(&mut cluster, client, "GET", &hot, 30_000);
    assert_eq!(keys_led(&mut cluster, 1).len(), 1);
    let after = all_led(&mut cluster);
    load(&mut cluster, client, "GET", &hot, 60_000);
    assert_eq!(all_led(&mut cluster), after);
}

/// S9: leaderships even out the load of cores, not of nodes.
#[test]
fn a_node_with_twice_the_cores_leads_twice_the_load() {
    let mut cluster = Cluster::start([2, 1, 1].map(|cores| NodeOptions::small(cores, 12, seed(113))).into());
    cluster.run_until(MILLIS, |_| false);
    let routes = Routes::of(groups(&mut cluster, 0).layout());
    let group_of = |key: &String| routes.of_key(&Key::new(key.as_bytes())).group;
    let keys: std::collections::BTreeMap<_, _> =
        (0..500).map(|key| key.to_string()).map(|key| (group_of(&key), key)).collect();
    let counts = |cluster: &Cluster| {
        [0, 1, 2].map(|node| {
            let cores = cluster.node(node).expect("it runs").machines();
            cores.flat_map(|core| keys.keys().filter_map(|group| core.owner().leads(*group))).count()
        })
    };
    assert_eq!(counts(&cluster), [4; 3]);
    let (hot, client) = (vec![Vec::from_iter(keys.values().cloned()); 22].concat(), cluster.connect(0, 0));
    for _ in 0..2 {
        load(&mut cluster, client, "GET", &hot, 45_000);
        assert_eq!(counts(&cluster), [6, 3, 3]);
    }
}
