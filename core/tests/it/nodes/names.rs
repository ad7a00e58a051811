//! Nodes that know each other by host name.

use super::*;

/// Takes what the cores of a node have logged about their links.
fn logged(cluster: &mut Cluster, node: usize) -> Vec<String> {
    let node = cluster.node_mut(node).expect("it runs");
    (0..node.machines().count()).flat_map(|core| node.machine_mut(core).take_told()).collect()
}

/// Checks that each of `nodes` reads and writes keys of all groups.
fn all_serve(cluster: &mut Cluster, nodes: &[usize], round: &mut u64) {
    cluster.run_until(3_000, |_| false);
    for &node in nodes {
        *round += 1;
        let client = cluster.connect(node, 1);
        for key in 0..12 {
            assert_eq!(settled(cluster, client, &format!("INCR key:{key}")), format!(":{round}\r\n"));
        }
    }
}

#[test]
fn a_name_is_resolved_again_until_it_leads_to_its_node() {
    let options = NodeOptions { uses_names: true, ..NodeOptions::small(2, 4, seed(101)) };
    let (mut cluster, mut round) = (Cluster::start(vec![options; 3]), 0);
    all_serve(&mut cluster, &[0, 1, 2], &mut round);
    cluster.crash(2, Pattern::Nothing);
    cluster.point_name(2, None);
    all_serve(&mut cluster, &[0, 1], &mut round);
    assert!(logged(&mut cluster, 0).iter().any(|line| line.contains("node2:7400: it cannot be reached")));

    // A stale record leads to another member. The link to that member must survive.
    cluster.point_name(2, Some(1));
    all_serve(&mut cluster, &[0, 1], &mut round);
    let lines = logged(&mut cluster, 0);
    assert!(lines.iter().any(|line| line.contains("node2:7400: node node1:7400 answers there")), "{lines:?}");
    assert!(lines.iter().all(|line| line.starts_with("no connection to node node2:7400")), "{lines:?}");

    cluster.point_name(2, Some(2));
    cluster.restart(2);
    all_serve(&mut cluster, &[0, 1, 2], &mut round);
}

#[test]
fn a_running_cluster_changes_to_names_and_back_one_node_at_a_time() {
    let (mut cluster, mut round) = (start(102, 2, 4), 0);
    for uses_names in [true, false] {
        for node in 0..3 {
            cluster.crash(node, Pattern::Nothing);
            cluster.use_names(node, uses_names);
            cluster.restart(node);
            all_serve(&mut cluster, &[0, 1, 2], &mut round);
            (0..3).for_each(|node| drop(logged(&mut cluster, node)));
            cluster.run_until(1_000, |_| false);
            let lines: Vec<String> = (0..3).flat_map(|node| logged(&mut cluster, node)).collect();
            // Dials to the endpoints that a node does not have are refused, and disturb no link.
            for other in 0..3 {
                let is_named = (other <= node) == uses_names;
                let host = if is_named { format!("node{other}") } else { format!("10.0.0.{}", other + 1) };
                let ended = format!("no connection to node {host}:7400");
                assert!(!lines.iter().any(|line| line.starts_with(&ended)), "{lines:?}");
            }
        }
    }
}
