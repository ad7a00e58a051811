//! The requests for timestamps that the oracle's node sees.

use pinion_shard::consensus::peer::{Frame, Said};

use super::*;

/// The history also checks that timestamps follow real time.
#[test]
fn a_node_has_one_request_for_timestamps_in_flight() {
    let mut requests = 0;
    for seed in [5, 6, 12] {
        let size = Size { nodes: 3, places: 3, groups: 12, spreads: true };
        let mut cluster = Cluster::found(seed, size).expect("disks without faults");
        let mut history = History::new(seed, cluster.groups.clone());
        while history.done() < 20 {
            cluster.pass(&mut history, 100).expect("nothing disturbs it");
        }
        cluster.network.weather.delay_micros_max = 20_000;
        // By node: the number of its unanswered request, and when it was sent.
        let (mut in_flight, end) = (BTreeMap::new(), cluster.now.plus_millis(6_000));
        while cluster.now < end {
            history.go_on(&mut cluster);
            cluster.step().unwrap_or_else(|e| panic!("seed {seed}: {e}"));
            history.collect(&mut cluster).unwrap_or_else(|e| panic!("seed {seed}: {e}"));
            let nodes = cluster.places.iter_mut().filter_map(|place| place.node.as_mut());
            let cores = nodes.flat_map(|node| node.cores_mut());
            for (core, outgoing) in cores.flat_map(|it| std::iter::repeat(it.core()).zip(it.take_overheard()))
            {
                match Frame::read(&outgoing.frame.into()).expect("it was just written").0 {
                    Said::Ask(ask) => {
                        // A node that has just lost the oracle answers nothing.
                        let overdue = cluster.now.plus_millis(pinion_state::limits::ASK_AGAIN_MS - 1);
                        let earlier = in_flight.insert(ask.node, (ask.number, overdue));
                        assert!(
                            earlier.is_none_or(|(_, overdue)| overdue <= cluster.now),
                            "seed {seed}: {ask:?}"
                        );
                        assert_eq!(core, ask.core);
                        requests += 1;
                    }
                    Said::Grant(grant) => in_flight.retain(|_, (number, _)| *number != grant.number),
                    _ => {}
                }
            }
        }
    }
    assert!(requests > 20, "only {requests} requests were sent");
}
