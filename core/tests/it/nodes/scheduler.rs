//! The scheduler in a simulated cluster. Only its settings are given to it.

use std::collections::BTreeSet;

use pinion_shard::scheduler::{Health, Outlook};
use pinion_state::catalog::settings::Kind;
use pinion_state::catalog::{Catalog, Phase, Request};

use super::leadership::groups;
use super::*;

const KEYS: usize = 300;
/// The tiny tables of the simulation take about 500 KB for these keys.
const SPLIT_BYTES: u64 = 160 << 10;

fn options(cores: u16, groups: u32, default: u64) -> NodeOptions {
    let mut options =
        NodeOptions { replication_factor: Some(3), ..NodeOptions::small(cores, groups, seed(default)) };
    (options.shard.reclaim_ms, options.shard.reclaim_bytes_min, options.shard.linger_ms) =
        (300, 1 << 10, 300);
    (options.shard.safe_point_ms, options.shard.load_window_ms) = (100, 200);
    options
}

fn catalog(cluster: &mut Cluster) -> Catalog {
    Catalog::clone(groups(cluster, 0).catalog().expect("it serves"))
}

fn outlook(cluster: &Cluster) -> Option<Outlook> {
    (0..cluster.count()).find_map(|node| cluster.node(node)?.machines().next()?.owner().outlook())
}

fn ask(cluster: &mut Cluster, request: &Request) {
    let mut expected = catalog(cluster);
    let members = groups(cluster, 0).cluster_members().clone();
    expected.request(request, "", &members, 0).expect("it fits");
    for _ in 0..100 {
        groups(cluster, 0).request(request.clone(), "").expect("it fits");
        cluster.run_until(100, |_| false);
        let catalog = catalog(cluster);
        if catalog.settings == expected.settings && catalog.nodes.len() >= expected.nodes.len() {
            return;
        }
    }
    panic!("{request:?} has no effect");
}

fn set(cluster: &mut Cluster, settings: &[(&str, u64)]) {
    for &(name, value) in settings {
        ask(cluster, &Request::Set { name: name.to_owned(), value: Some(value) });
    }
}

fn start(options: Vec<NodeOptions>) -> Cluster {
    let mut cluster = Cluster::start(options);
    assert!(cluster.run_until(MILLIS, |cluster| cluster.serves()));
    set(&mut cluster, &[("report-interval", 200), ("cooldown", 1_000), ("dead-after", 3_000)]);
    cluster
}

/// Runs until the scheduler is at rest in a state that satisfies `is_reached`.
fn await_rest(cluster: &mut Cluster, is_reached: impl Fn(&Outlook) -> bool) -> Outlook {
    for _ in 0..300 {
        cluster.run_until(200, |_| false);
        let is_idle = catalog(cluster).running().next().is_none();
        let rests =
            |it: &Outlook| is_idle && it.next.is_empty() && it.later.is_empty() && it.ranges_unreported == 0;
        if let Some(outlook) = outlook(cluster).filter(|it| rests(it) && is_reached(it)) {
            return outlook;
        }
    }
    panic!("no rest: {:#?}\n{:?}", outlook(cluster), catalog(cluster));
}

fn kinds_done(cluster: &mut Cluster) -> BTreeSet<Kind> {
    catalog(cluster).jobs.values().filter(|job| job.phase == Phase::Done).filter_map(|job| job.kind).collect()
}

fn value(key: usize) -> String {
    let mut rng = fastrand::Rng::with_seed(key as u64);
    (0..500).map(|_| rng.alphanumeric()).collect()
}

fn replicas(outlook: &Outlook) -> Vec<usize> {
    outlook.nodes.iter().map(|node| node.replicas).collect()
}

/// S8, S9.
#[test]
fn a_growing_range_splits_survives_a_dead_node_and_merges_when_emptied() {
    let in_zone = |zone: &str| {
        let mut options = options(1, 1, 540);
        zone.clone_into(&mut options.shard.zone);
        options
    };
    let mut cluster = start(["a", "b", "c", "c"].map(in_zone).into());
    set(&mut cluster, &[("split-bytes", SPLIT_BYTES), ("ranges-min", 1)]);
    let client = cluster.connect(0, 0);
    for key in 0..KEYS {
        assert_eq!(
            answer(&mut cluster, client, &format!("SET key:{key} {}", value(key))).unwrap(),
            "+OK\r\n"
        );
    }
    let grown = await_rest(&mut cluster, |it| {
        let is_even = it.nodes[2].replicas.abs_diff(it.nodes[3].replicas) <= 1;
        is_even && it.nodes[0].bytes < it.ranges as u64 * SPLIT_BYTES
    });
    let (ranges, counts) = (grown.ranges, replicas(&grown));
    assert!((3..=8).contains(&ranges), "{grown:?}");
    assert_eq!([counts[0], counts[1], counts[2] + counts[3]], [ranges; 3], "one replica per zone");

    cluster.crash(3, Pattern::Nothing);
    let next_job = catalog(&mut cluster).next_job;
    cluster.run_until(2_000, |_| false);
    assert_eq!(catalog(&mut cluster).next_job, next_job, "a short silence moves nothing");
    let repaired = await_rest(&mut cluster, |it| it.nodes[3].health == Health::Dead);
    assert_eq!(replicas(&repaired), [repaired.ranges, repaired.ranges, repaired.ranges, 0]);
    for key in 0..KEYS {
        let reply = answer(&mut cluster, client, &format!("GET key:{key}")).unwrap();
        assert_eq!(reply.lines().nth(1), Some(&value(key)[..]));
    }

    assert_eq!(answer(&mut cluster, client, "FLUSHALL").unwrap(), "+OK\r\n");
    await_rest(&mut cluster, |it| it.ranges == 1);
    assert!(kinds_done(&mut cluster).is_superset(&[Kind::SizeSplit, Kind::Repair, Kind::Merge].into()));
    let next_job = catalog(&mut cluster).next_job;
    cluster.run_until(3_000, |_| false);
    assert_eq!(catalog(&mut cluster).next_job, next_job);
}

/// S8.
#[test]
fn a_hot_key_gets_a_range_of_its_own_once_the_scheduler_is_on() {
    let mut cluster = start(vec![options(2, 1, 541)]);
    set(&mut cluster, &[("scheduler", 0), ("split-load", 16)]);
    let client = cluster.connect(0, 0);
    let read_for = |cluster: &mut Cluster, seconds: u64| {
        let end = cluster.now().plus_millis(seconds * 1_000);
        while cluster.now() < end {
            for _ in 0..8 {
                assert_eq!(answer(cluster, client, "GET hot").unwrap(), "$-1\r\n");
            }
            cluster.run_until(20, |_| false);
        }
    };
    read_for(&mut cluster, 3);
    let plan = answer(&mut cluster, client, "PINION PLAN").unwrap();
    assert!(
        plan.contains(r#""next":[{"kind":"load-split""#) && catalog(&mut cluster).jobs.is_empty(),
        "{plan}"
    );

    set(&mut cluster, &[("scheduler", 1)]);
    read_for(&mut cluster, 8);
    let (catalog, slot) = (catalog(&mut cluster), pinion_state::Key::new(b"hot").slot().0);
    assert_eq!(catalog.owner_of(slot).unwrap().1.slots, slot..slot + 1);
    assert_eq!(catalog.jobs.len(), 2, "{catalog:?}");
    let lines = groups(&mut cluster, 0).take_decisions();
    assert!(
        lines.len() == 2 && lines[0].starts_with("scheduler: load-split, job 2: group 16 splits"),
        "{lines:?}"
    );
}

/// S9.
#[test]
fn replicas_follow_a_new_node_the_replication_factor_and_a_decommissioning() {
    let mut cluster = start(vec![options(1, 4, 542); 3]);
    cluster.join();
    await_rest(&mut cluster, |it| replicas(it) == [3; 4]);
    assert_eq!((catalog(&mut cluster).jobs.len(), kinds_done(&mut cluster)), (3, [Kind::SizeBalance].into()));
    for factor in [4, 3] {
        set(&mut cluster, &[("replication-factor", factor)]);
        await_rest(&mut cluster, |it| replicas(it) == [factor as usize; 4]);
    }
    ask(&mut cluster, &Request::Decommission { node: 2, is_leaving: true });
    await_rest(&mut cluster, |it| replicas(it) == [4, 0, 4, 4]);
    cluster.dismiss(1);
    await_rest(&mut cluster, |it| replicas(it) == [4; 3]);
    cluster.run_until(1_000, |_| false);
    assert!(catalog(&mut cluster).nodes.is_empty(), "the record of a removed node goes");
}

/// S9.
#[test]
fn a_node_with_a_smaller_disk_gets_fewer_replicas() {
    let mut cluster = start(vec![options(1, 10, 544); 4]);
    for (node, gibibytes) in [100, 300, 300, 300].into_iter().enumerate() {
        let disk = cluster.node_mut(node).and_then(|node| node.disk_mut()).expect("it runs");
        disk.set_capacity(Some(gibibytes << 30));
    }
    let rested = await_rest(&mut cluster, |it| it.nodes[0].replicas <= 4);
    assert!(rested.nodes[0].replicas >= 3, "{rested:?}");
    let next_job = catalog(&mut cluster).next_job;
    cluster.run_until(3_000, |_| false);
    assert_eq!(catalog(&mut cluster).next_job, next_job);
}
