//! Several nodes: real cores and groups on simulated disks, clocks and connections.

mod abandoned_jobs;
mod admission;
mod adoptions;
mod backlog;
mod blocking;
mod bulk;
mod bystanders;
mod chains;
mod clocks;
mod copies;
mod corks;
mod disks;
mod election_timeout;
mod encryption;
mod epochs;
mod expiry_time;
mod failing_disks;
mod flushes;
mod forwarding;
mod gateways;
mod hand_overs;
mod hung_server;
mod interest;
mod keyspace;
mod keyviz;
mod laggards;
mod large_copies;
mod large_reads;
mod large_replies;
mod lasting_faults;
mod leadership;
mod levels;
mod local;
mod lock_waits;
mod merged_flushes;
mod names;
mod older_copies;
mod order;
mod overwriting;
mod parallel;
mod peeks;
mod placement;
mod prepared;
mod pubsub;
mod ranges;
mod recovery;
mod recovery_ranges;
mod replica_reads;
mod replica_topology;
mod retirements;
mod retries;
mod rounds;
mod scale;
mod scheduler;
mod scripts;
mod sentinel;
mod shares;
mod shipping;
mod single_rows;
mod snapshots;
mod spread;
mod staged;
mod stages;
mod stalled_cores;
mod streamed_replies;
mod topology;
mod transactions;
mod users;
mod vacancies;
mod validated_reads;
mod window_reads;

use pinion_server_testkit::{Cluster, ClusterClient, NodeOptions};
use pinion_state::limits::{ELECTION_TICKS, TICK_MS};
use pinion_testkit::disk::Pattern;

use crate::turn::{seed, words};

/// Virtual time within which a cluster answers, whatever has happened to one of its nodes.
const MILLIS: u64 = 10_000;

fn start(default: u64, cores: u16, groups: u32) -> Cluster {
    let mut cluster = Cluster::start(vec![NodeOptions::small(cores, groups, seed(default)); 3]);
    assert!(cluster.run_until(MILLIS, |cluster| cluster.serves()), "the groups have no leaders");
    // Everybody has heard of everybody.
    cluster.run_until(1_000, |_| false);
    cluster
}

/// What a client is answered; `None`: its connection ended.
fn answer(cluster: &mut Cluster, client: ClusterClient, line: &str) -> Option<String> {
    cluster.send(client, &words(line));
    let (mut reply, mut ended) = (Vec::new(), false);
    let done = cluster.run_until(MILLIS, |cluster| {
        match cluster.take_received(client) {
            Some(bytes) => reply.extend(bytes),
            None => ended = true,
        }
        ended || reply.ends_with(b"\r\n")
    });
    assert!(done, "{line} is not answered");
    (!ended).then(|| String::from_utf8(reply).expect("the replies of these tests are text"))
}

/// The same, asked again as long as the answer says so.
fn settled(cluster: &mut Cluster, client: ClusterClient, line: &str) -> String {
    for _ in 0..50 {
        let reply = answer(cluster, client, line).expect("its node runs");
        if !reply.starts_with("-TRYAGAIN") {
            return reply;
        }
        cluster.run_until(100, |_| false);
    }
    panic!("{line} is never answered")
}

/// Any node answers for any key, whichever leads its group, and for all keys together.
#[test]
fn every_node_answers_for_every_key() {
    for cores in [1, 2] {
        let mut cluster = start(90 + u64::from(cores), cores, 4);
        let clients = [0, 1, 2].map(|node| cluster.connect(node, 0));
        for key in 0..30 {
            let client = clients[key % 3];
            assert_eq!(answer(&mut cluster, client, &format!("SET key:{key} {key}")).unwrap(), "+OK\r\n");
        }
        for client in clients {
            for key in 0..30 {
                let value = answer(&mut cluster, client, &format!("GET key:{key}")).unwrap();
                assert_eq!(value.lines().nth(1), Some(&key.to_string()[..]), "of key {key}");
            }
            assert_eq!(answer(&mut cluster, client, "DBSIZE").unwrap(), ":30\r\n");
            let several = answer(&mut cluster, client, "MGET key:1 key:2 none key:3").unwrap();
            assert_eq!(several, "*4\r\n$1\r\n1\r\n$1\r\n2\r\n$-1\r\n$1\r\n3\r\n");
        }
    }
}

/// Clients that ask without a pause while groups are bootstrapped do not keep these from learning
/// their slots.
#[test]
fn requests_wait_until_a_new_group_has_its_slots() {
    let mut cluster = Cluster::start(vec![NodeOptions::small(1, 6, seed(96)); 3]);
    let client = cluster.connect(0, 0);
    let mut replies = Vec::new();
    for key in 0..400 {
        cluster.send(client, &[words(&format!("SET {key} v")), words(&format!("GET other:{key}"))].concat());
        cluster.run_until(5, |_| false);
        replies.extend(cluster.take_received(client).expect("its node runs"));
    }
    let replies = String::from_utf8_lossy(&replies);
    assert!(replies.contains("+OK") && !replies.contains("not owned"), "{replies}");
}

/// D1: what was acknowledged survives the crash of any node, and nobody waits for longer than two elections.
#[test]
fn a_node_that_crashes_costs_errors_and_no_data() {
    let mut cluster = start(93, 1, 4);
    for victim in 0..3 {
        let other = (victim + 1) % 3;
        let client = cluster.connect(other, 0);
        for key in 0..20 {
            assert_eq!(settled(&mut cluster, client, &format!("SET {victim}:{key} {key}")), "+OK\r\n");
        }
        cluster.crash(victim, Pattern::Nothing);
        let before = cluster.now();
        for key in 0..20 {
            let value = settled(&mut cluster, client, &format!("GET {victim}:{key}"));
            assert_eq!(
                value.lines().nth(1),
                Some(&key.to_string()[..]),
                "node {victim} took key {key} with it"
            );
            assert_eq!(settled(&mut cluster, client, &format!("SET {victim}:{key} again")), "+OK\r\n");
        }
        let took_ms = cluster.now().nanos_since(before) / 1_000_000;
        assert!(took_ms < 2 * ELECTION_TICKS as u64 * TICK_MS, "the others took {took_ms} ms");
        cluster.restart(victim);
        assert!(cluster.run_until(MILLIS, |cluster| cluster.serves()));
        cluster.run_until(1_000, |_| false);
        let back = cluster.connect(victim, 0);
        assert_eq!(settled(&mut cluster, back, &format!("GET {victim}:7")), "$5\r\nagain\r\n");
    }
}

/// M5, D1: a node that has lost everything is replaced by another one, which serves when it votes in every group, and not before. Nothing is
/// lost, whichever goes next.
#[test]
fn who_joins_serves_when_it_votes() {
    let mut cluster = start(95, 2, 4);
    for (value, gone) in [2, 0, 1].into_iter().enumerate() {
        let client = cluster.connect((gone + 1) % 3, 0);
        for key in 0..20 {
            assert_eq!(settled(&mut cluster, client, &format!("SET key:{key} {value}")), "+OK\r\n");
        }
        cluster.replace(gone);
        let served = cluster.run_until(4 * MILLIS, |cluster| {
            let Some(node) = cluster.node(gone).filter(|node| node.serves()) else { return false };
            let replicas =
                node.machines().flat_map(|core| core.owner().ids().map(|id| core.owner().replica(id)));
            assert!(
                replicas.flatten().all(pinion_shard::consensus::node::Node::is_voter),
                "node {gone} serves too early"
            );
            true
        });
        assert!(served, "node {gone} does not come to serve");
        assert!(cluster.run_until(4 * MILLIS, |cluster| cluster.is_whole()), "not all groups follow");
        let joined = cluster.connect(gone, 1);
        for key in 0..20 {
            let reply = settled(&mut cluster, joined, &format!("GET key:{key}"));
            assert_eq!(
                reply.lines().nth(1),
                Some(&value.to_string()[..]),
                "node {gone} has not got key {key}"
            );
        }
    }
}
