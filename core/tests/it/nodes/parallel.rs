//! Parallel apply on leaders and followers, with the real event loop.

use pinion_server_testkit::Cluster;

use super::{MILLIS, settled, start};

/// Sorts four lists at once on three nodes of two cores, which have one data group.
fn sort_lists() -> Cluster {
    let mut cluster = start(551, 2, 1);
    let client = cluster.connect(0, 0);
    let elements: Vec<_> = (0..800).map(|number| (number * 7 % 800).to_string()).collect();
    for list in 0..4 {
        assert_eq!(
            settled(&mut cluster, client, &format!("RPUSH in:{list} {}", elements.join(" "))),
            ":800\r\n"
        );
    }
    for list in 0..4 {
        cluster.send(client, &super::words(&format!("SORT in:{list} DESC STORE out:{list}")));
    }
    cluster.run_until(200, |_| false);
    assert_eq!(cluster.take_received(client), Some(b":800\r\n".repeat(4)));
    assert_eq!(settled(&mut cluster, client, "LINDEX out:3 1"), "$3\r\n798\r\n");
    cluster
}

/// T12: every replica offloads by itself, and a seed decides when its siblings run.
#[test]
fn every_replica_offloads_heavy_commands_and_a_seed_repeats_the_run() {
    let mut cluster = sort_lists();
    assert_eq!(cluster.event_hash(), sort_lists().event_hash());
    for node in 0..3 {
        let cores = cluster.node(node).expect("it runs").machines();
        assert!(cores.map(|core| core.counters().jobs_offloaded).sum::<u64>() > 0, "node {node}");
    }
    let agree = |cluster: &mut Cluster| {
        let digests = [0, 1, 2].map(|node| cluster.node(node).expect("it runs").digests());
        digests[0].len() == 3 && digests.iter().all(|other| *other == digests[0])
    };
    assert!(cluster.run_until(MILLIS, agree), "the digests differ");
}
