//! The cluster-wide setting `election-timeout`.

use pinion_state::catalog::{Refusal, Request};
use pinion_wal::{GroupId, Term};

use super::leadership::{groups, keys_led, spread};
use super::*;

fn request(millis: Option<u64>) -> Request {
    Request::Set { name: "election-timeout".to_owned(), value: millis }
}

/// Changes the setting, and waits until `node` knows the new value.
fn set_timeout(cluster: &mut Cluster, node: usize, millis: Option<u64>) {
    for _ in 0..100 {
        groups(cluster, node).request(request(millis), "").expect("it fits");
        cluster.run_until(100, |_| false);
        let catalog = groups(cluster, node).catalog().expect("it serves");
        if catalog.settings.get("election-timeout").copied() == millis {
            cluster.run_until(1_000, |_| false);
            return;
        }
    }
    panic!("the timeout does not become {millis:?}");
}

fn terms(cluster: &mut Cluster) -> Vec<(GroupId, Term)> {
    let groups = &*groups(cluster, 0);
    groups.ids().filter_map(|id| Some((id, groups.replica(id)?.term()))).collect()
}

/// Whether any group has an election if the nodes in `paused` stop for so long.
fn pause_causes_election(cluster: &mut Cluster, paused: &[usize], millis: u64) -> bool {
    let before = terms(cluster);
    paused.iter().for_each(|node| cluster.node_mut(*node).expect("it runs").pause(0, millis));
    cluster.run_until(millis + 6_000, |_| false);
    terms(cluster) != before
}

/// The data groups sleep, and the system groups are awake.
#[test]
fn leaders_and_followers_tolerate_silence_up_to_the_timeout() {
    let mut cluster = spread(740);
    set_timeout(&mut cluster, 0, Some(4_000));
    for paused in [&[0][..], &[1], &[2], &[1, 2], &[0, 2]] {
        assert!(!pause_causes_election(&mut cluster, paused, 1_700), "nodes {paused:?}");
    }
    assert!(pause_causes_election(&mut cluster, &[1], 5_000));
    cluster.run_until(MILLIS, |_| false);
    set_timeout(&mut cluster, 0, None);
    assert!(pause_causes_election(&mut cluster, &[1], 1_700));
}

#[test]
fn the_timeout_survives_a_restart_of_all_nodes_and_does_not_delay_their_start() {
    let mut cluster = spread(741);
    set_timeout(&mut cluster, 0, Some(10_000));
    (0..3).for_each(|node| cluster.crash(node, Pattern::Nothing));
    (0..3).for_each(|node| cluster.restart(node));
    assert!(cluster.run_until(5_000, |cluster| cluster.serves()));
    cluster.run_until(MILLIS, |_| false);
    assert!(!pause_causes_election(&mut cluster, &[1], 3_000));
}

/// L1: a leader that is cut off misses the lowering, and the others replace it before its own timeout.
#[test]
fn a_leader_with_an_outdated_timeout_serves_no_old_value() {
    let mut cluster = spread(745);
    set_timeout(&mut cluster, 0, Some(10_000));
    // Its reads need the time, so it must also lead the timestamp group.
    let stale = (0..3).find(|node| groups(&mut cluster, *node).leads(pinion_state::CLOCK_GROUP).is_some());
    let stale = stale.expect("the group has a leader");
    let others = [(stale + 1) % 3, (stale + 2) % 3];
    let key = keys_led(&mut cluster, stale).remove(0);
    let [reader, writer] = [stale, others[0]].map(|node| cluster.connect(node, 0));
    assert_eq!(settled(&mut cluster, reader, &format!("SET {key} old")), "+OK\r\n");
    for other in others {
        cluster.cut(stale, other, 60_000);
        cluster.cut(other, stale, 60_000);
    }
    set_timeout(&mut cluster, others[0], None);
    assert_eq!(settled(&mut cluster, writer, &format!("SET {key} new")), "+OK\r\n");
    let statuses = Vec::from_iter(groups(&mut cluster, stale).statuses(GroupId(0)..GroupId(100)));
    assert!(statuses.iter().all(|status| !status.has_lease), "two leaders hold a lease");
    assert!(groups(&mut cluster, stale).leads(pinion_state::CLOCK_GROUP).is_some(), "it has not noticed yet");
    assert!(answer(&mut cluster, reader, &format!("GET {key}")).unwrap().starts_with("-TRYAGAIN"));
}

/// O10
#[test]
fn a_long_election_is_no_outage() {
    let mut cluster = spread(745);
    set_timeout(&mut cluster, 0, Some(6_000));
    let oracle = (0..3).find(|node| groups(&mut cluster, *node).leads(pinion_state::CLOCK_GROUP).is_some());
    let [oracle, survivor, third] = [0, 1, 2].map(|ahead| (oracle.expect("one leads") + ahead) % 3);
    cluster.crash(oracle, Pattern::Nothing);
    assert!(!cluster.run_until(MILLIS, |cluster| groups(cluster, survivor).outage().is_some()));
    cluster.crash(third, Pattern::Nothing);
    assert!(cluster.run_until(2 * MILLIS, |cluster| groups(cluster, survivor).outage().is_some()));
}

#[test]
fn the_timeout_cannot_be_shorter_than_a_lease_allows() {
    let refusal = groups(&mut start(744, 1, 1), 0).request(request(Some(749)), "");
    assert_eq!(refusal, Err(Refusal::Value { name: "election-timeout", min: 750, max: 10_000 }));
}

#[test]
#[cfg(debug_assertions)]
fn bugs_of_the_election_timeout_are_caught() {
    pinion_io::planted::assert_caught(
        "lease-follows-election-timeout",
        &["nodes::election_timeout::a_leader_with_an_outdated_timeout_serves_no_old_value"],
    );
}
