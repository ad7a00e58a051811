//! Where cluster clients find followers and read replicas.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use pinion_cluster::routing::{Advertised, Advertising, Topology};
use pinion_protocol::resp::Protocol;
use pinion_state::{ClusterId, NodeId, SLOT_COUNT};

use super::transactions::Scene;
use super::*;

const LETTUCE: &str = "lettuce#ClusterTopologyRefresh";
/// The read replica.
const READER: usize = 3;

/// A line of CLUSTER NODES.
#[derive(Debug, PartialEq)]
struct Line {
    id: String,
    address: String,
    flags: String,
    primary: String,
}

fn parse(text: &str) -> Vec<Line> {
    let words: Vec<&str> = text.split_whitespace().collect();
    let lines = words.windows(4).filter(|words| words[1].ends_with("@0"));
    let line = |words: &[&str]| {
        let [id, address, flags, primary] = [0, 1, 2, 3].map(|at| words[at].to_owned());
        Line { id, address, flags, primary }
    };
    lines.map(line).collect()
}

/// The lines that `node` shows to a connection named `name`, with those of the nodes in the order of their ids.
fn lines(scene: &mut Scene, node: usize, name: &str) -> Vec<Line> {
    let mut lines = parse(&scene.ask(node, &format!("CLIENT SETNAME {name}, CLUSTER NODES")));
    lines[..=READER].sort_by(|a, b| a.id.cmp(&b.id));
    lines
}

/// The nodes whose addresses the entries under `primary` have.
fn replicas_of(lines: &[Line], primary: usize) -> Vec<usize> {
    let entries = lines.iter().filter(|line| line.primary == lines[primary].id);
    entries
        .map(|entry| lines.iter().position(|line| line.address == entry.address).expect("a node"))
        .collect()
}

/// Three voters in cluster mode, which lead one group each, and a read replica. There are 30 keys.
fn start_with_read_replica(default: u64) -> Scene {
    let mut options = ranges::options(default, 3, 3);
    for node in &mut options {
        (node.cores, node.cluster) = (1, Some(Advertising::default()));
    }
    let mut scene = ranges::scene_of(options);
    assert_eq!(scene.cluster.join_as_reader(), Some(READER));
    assert!(scene.cluster.run_until(4 * MILLIS, |cluster| cluster.is_whole()), "it does not join");
    let is_balanced = (0..100).any(|_| {
        scene.wait(500);
        scene.ask(READER, "CLUSTER INFO").contains("cluster_size:3")
    });
    assert!(is_balanced, "the leaderships are not spread");
    let pairs: Vec<String> = (0..30).map(|number| format!("key:{number} v")).collect();
    assert_eq!(scene.ask(0, &format!("MSET {}", pairs.join(" "))), "+OK");
    scene
}

#[test]
fn a_read_replica_is_a_replica_in_every_reply() {
    let mut scene = start_with_read_replica(570);
    for node in 0..=READER {
        let lines = lines(&mut scene, node, "any");
        let flags: Vec<&str> = lines.iter().map(|line| line.flags.trim_start_matches("myself,")).collect();
        assert_eq!(
            (flags, replicas_of(&lines, 0)),
            (vec!["master", "master", "master", "slave"], vec![READER])
        );
        let (first, reader) = (&lines[0].id, &lines[READER].id);
        assert_eq!(parse(&scene.ask(node, &format!("CLUSTER REPLICAS {first}"))), lines[READER..]);
        let others = format!("CLUSTER REPLICAS {}, CLUSTER REPLICAS {reader}", lines[1].id);
        assert_eq!(scene.ask(node, &others), "*0 -ERR The specified node is not a master");

        let slots = scene.ask(node, "CLUSTER SLOTS");
        let ids: Vec<&str> = slots.split(' ').filter(|word| word.len() == 40).collect();
        assert!(ids.len() == 6 && ids.chunks(2).all(|ids| ids[0] != reader && ids[1] == reader), "{slots}");
        let shards = scene.ask(node, "CLUSTER SHARDS");
        let counts = ["role master", "role replica", reader].map(|text| shards.matches(text).count());
        assert_eq!(counts, [3, 9, 3], "{shards}");
    }
    assert!(scene.ask(READER, "ROLE").starts_with("*5 slave 10.0.0.1 "));
    assert!(scene.ask(READER, "HELLO").contains("role replica"));
    let info = scene.ask(READER, "INFO replication");
    assert!(info.contains("role:slave master_host:10.0.0.1 ") && info.contains("link_status:up"), "{info}");
    assert!(scene.ask(0, "ROLE").starts_with("*3 master "));

    scene.cluster.crash(READER, Pattern::Nothing);
    scene.wait(3_000);
    let lines = lines(&mut scene, 0, "any");
    assert_eq!(lines[READER].flags, "slave,fail");
    assert!(!scene.ask(0, "CLUSTER SLOTS").contains(&lines[READER].id));
}

#[test]
fn a_read_replica_scans_the_slots_of_its_primary_and_flushes_nothing() {
    let mut scene = start_with_read_replica(571);
    let refusal = "-READONLY You can't write against a read only replica.";
    assert_eq!(scene.ask(READER, "FLUSHALL, FLUSHDB"), format!("{refusal} {refusal}"));
    for (primary, voters) in [(0, 0..3), (1, 1..3)] {
        assert_eq!(replicas_of(&lines(&mut scene, 2, "any"), primary), [READER]);
        let sizes: Vec<usize> = voters.map(|node| scene.ask(node, "DBSIZE")[1..].parse().unwrap()).collect();
        assert!(sizes.iter().sum::<usize>() == 30 && sizes[0] > 0, "{sizes:?}");
        let asked = "DBSIZE, KEYS *, SCAN 0 COUNT 100";
        assert_eq!(scene.ask(READER, asked), scene.ask(primary, asked));
        if primary == 0 {
            scene.cluster.crash(0, Pattern::Nothing);
            scene.wait(5_000);
        }
    }

    // After a restart without a majority it knows no leader, and still claims no slots.
    [1, READER].into_iter().for_each(|node| scene.cluster.crash(node, Pattern::Nothing));
    scene.wait(3_000);
    scene.cluster.restart(READER);
    scene.wait(3_000);
    assert_eq!(lines(&mut scene, READER, "any")[READER].flags, "myself,slave");
}

#[test]
fn lettuce_is_given_followers_that_it_does_not_scan() {
    let mut scene = start_with_read_replica(572);
    let healthy = lines(&mut scene, 0, LETTUCE);
    assert!(healthy[READER..].iter().all(|line| line.flags == "noflags"), "{healthy:?}");
    assert_eq!([0, 1, 2].map(|node| replicas_of(&healthy, node)), [[1, 2, 3], [2, 3, 0], [3, 0, 1]]);
    let ids = |lines: &[Line]| lines.iter().map(|line| line.id.clone()).collect::<BTreeSet<_>>();
    assert_eq!(ids(&healthy).len(), 13);

    [2, READER].into_iter().for_each(|node| scene.cluster.crash(node, Pattern::Nothing));
    scene.wait(5_000);
    let degraded = lines(&mut scene, 1, LETTUCE);
    assert_eq!([0, 1, 2].map(|node| replicas_of(&degraded, node)), [[1; 3], [0; 3], [2; 3]]);
    assert_eq!(ids(&degraded), ids(&healthy));
    assert_eq!(degraded.iter().filter(|line| line.flags.contains("fail")).count(), 5, "{degraded:?}");
}

#[test]
fn lettuce_gets_three_lines_for_each_of_1024_nodes() {
    let slots = |node: u16| node * 16..(node + 1) * 16;
    // The first 10 nodes have copies of all slots except the last one.
    let node = |node: u16| {
        Advertised::node(ClusterId(1), NodeId(node.into()), None, 7_000 + node, slots(node))
            .copying(if node < 10 { 0..SLOT_COUNT - 1 } else { slots(node) })
    };
    let mut topology = Topology::of_nodes(None, (0..1_024).map(node).collect());
    let reply = topology.nodes_for(LETTUCE.as_bytes(), Ipv4Addr::LOCALHOST.into(), Protocol::Resp2);
    let lines = parse(&String::from_utf8_lossy(reply));
    assert_eq!(lines.len(), 3 * 1_024);
    let firsts: Vec<usize> = (0..1_024).map(|node| replicas_of(&lines, node)[0]).collect();
    for follower in 0..10 {
        assert!((102..=103).contains(&firsts.iter().filter(|first| **first == follower).count()));
    }
    assert_eq!(replicas_of(&lines, 1_023), [1_023; 2], "no other node has all its slots");
}

#[test]
fn a_read_replica_serves_a_long_pipeline_after_readonly() {
    let mut scene = start_with_read_replica(574);
    let reads: Vec<String> = (0..30).map(|number| format!("GET key:{number}")).collect();
    let replies = scene.ask(READER, &format!("PINION ORDER STRICT, READONLY, {}", reads.join(", ")));
    assert_eq!(replies, format!("+OK +OK{}", " v".repeat(30)));
}
