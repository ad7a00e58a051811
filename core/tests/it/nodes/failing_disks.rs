//! Requests that meet the failing disk of a leader are served by another replica.

use pinion_io::disk::OpKind;
use pinion_testkit::disk::{Fault, Faults, Rule, SimDisk};

use super::leadership::{groups, keys_led, spread};
use super::*;

/// Returns a cluster and a key with the value 1. Node 1 leads the key, and has it only on its disk. The
/// key's core has no system group, so it writes nothing by itself.
fn with_cold_key() -> (Cluster, String) {
    let mut options = NodeOptions { request_timeout_ms: MILLIS, ..NodeOptions::small(2, 6, 720) };
    (options.cache_bytes, options.clean_bytes) = (0, [0; 3]);
    let mut cluster = Cluster::start(vec![options; 3]);
    cluster.run_until(MILLIS, |_| false);
    let core = cluster.node_mut(1).expect("it runs").machine_mut(1).owner();
    let routes = pinion_cluster::routing::route::Routes::of(core.layout());
    let is_led =
        |key: &String| core.leads(routes.of_key(&pinion_state::Key::new(key.as_bytes())).group).is_some();
    let key = (0..200).map(|key| key.to_string()).find(is_led).expect("the core leads a group");
    let client = cluster.connect(0, 0);
    assert_eq!(
        settled(&mut cluster, client, &format!("HSET {key} field 1 long {}", "x".repeat(5_000))),
        ":2\r\n"
    );
    cluster.node_mut(1).expect("it runs").machine_mut(1).owner_mut().flush();
    cluster.run_until(500, |_| false);
    cluster.crash(1, Pattern::Nothing);
    cluster.restart(1);
    cluster.run_until(3 * MILLIS, |_| false);
    (cluster, key)
}

fn disk(cluster: &mut Cluster) -> &mut SimDisk {
    cluster.node_mut(1).and_then(|node| node.disk_mut()).expect("it runs")
}

fn spoil_tables(cluster: &mut Cluster, kind: OpKind, fault: Fault) {
    let rule = Rule { kind: Some(kind), path_part: ".table".into(), nth: 1, for_ever: true, fault };
    disk(cluster).set_faults(Faults { rules: vec![rule], ..Faults::default() });
}

/// Requires a reply through a node, after a pause in which the leadership has moved.
#[track_caller]
fn expect(cluster: &mut Cluster, node: usize, command: &str, reply: &str) {
    let (client, begun) = (cluster.connect(node, 0), cluster.now());
    assert_eq!(answer(cluster, client, command).expect("its node runs"), reply);
    let millis = cluster.now().nanos_since(begun) / 1_000_000;
    assert!((10..5_000).contains(&millis), "{command} took {millis} ms");
}

/// D3
#[test]
fn a_read_that_meets_damage_or_an_io_error_is_served_elsewhere() {
    for is_damage in [true, false] {
        let (mut cluster, key) = with_cold_key();
        if is_damage {
            let image = disk(&mut cluster).image_mut();
            for (path, _) in image.paths().iter().filter(|(path, _)| path.ends_with(".table")) {
                image.flip(path, 20, 0);
            }
        } else {
            spoil_tables(&mut cluster, OpKind::Read, Fault::Error(libc::EIO));
        }
        expect(&mut cluster, 0, &format!("HGET {key} field"), "$1\r\n1\r\n");
    }
}

/// O8
#[test]
fn a_read_that_waits_for_a_hung_disk_is_served_elsewhere() {
    let (mut cluster, key) = with_cold_key();
    disk(&mut cluster).halt_after(Some(0));
    expect(&mut cluster, 0, &format!("HGET {key} field"), "$1\r\n1\r\n");
}

#[test]
fn a_committed_write_that_waits_for_a_hung_disk_is_answered_elsewhere() {
    for node in [0, 1] {
        let (mut cluster, key) = with_cold_key();
        spoil_tables(&mut cluster, OpKind::Read, Fault::Slow(20_000_000));
        expect(&mut cluster, node, &format!("HINCRBY {key} field 1"), ":2\r\n");
        disk(&mut cluster).set_faults(Faults::default());
        cluster.run_until(3 * MILLIS, |_| false);
        let client = cluster.connect(node, 0);
        assert_eq!(settled(&mut cluster, client, &format!("HINCRBY {key} field 1")), ":3\r\n");
    }
}

#[test]
fn a_node_whose_flushes_fail_or_hang_hands_over_and_says_why() {
    for fault in [Fault::Error(libc::EIO), Fault::Slow(20_000_000)] {
        let mut cluster = spread(721);
        let (key, client) = (keys_led(&mut cluster, 1).remove(0), cluster.connect(0, 0));
        spoil_tables(&mut cluster, OpKind::Write, fault);
        for number in 0..20 {
            let command = format!("SET {{{key}}}{number} {}", "x".repeat(3_000));
            assert_eq!(settled(&mut cluster, client, &command), "+OK\r\n");
            cluster.run_until(300, |_| false);
        }
        assert!(!keys_led(&mut cluster, 1).contains(&key), "{fault:?}");
        assert!(groups(&mut cluster, 1).take_remarks().iter().any(|line| line.contains("check its disk")));
    }
}
