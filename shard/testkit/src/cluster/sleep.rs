//! Tests of quiescence: idle groups sleep, and work or a failure wakes them.

use pinion_shard::Groups;
use pinion_state::FIRST_DATA_GROUP;

use super::*;

const GROUPS: u32 = 12;
const SIZE: Size = Size { nodes: 3, places: 3, groups: GROUPS, spreads: true };

/// Lets time pass in which nobody asks for anything.
fn rest(cluster: &mut Cluster, millis: u64) -> Result<(), String> {
    let end = cluster.now.plus_millis(millis);
    while cluster.now < end {
        cluster.step()?;
    }
    Ok(())
}

fn asleep(cluster: &Cluster) -> usize {
    let nodes = cluster.places.iter().filter_map(|place| place.node.as_ref());
    nodes.flat_map(|node| node.cores()).map(Groups::groups_asleep).sum()
}

/// A cluster all groups of which have a leader, and sleep.
fn sleeping(seed: u64) -> (Cluster, History) {
    let mut cluster = Cluster::found(seed, SIZE).expect("disks without faults");
    let mut history = History::new(seed, cluster.groups.clone());
    cluster.pass(&mut history, 15_000).unwrap_or_else(|e| panic!("seed {seed}: {e}"));
    rest(&mut cluster, 15_000).unwrap_or_else(|e| panic!("seed {seed}: {e}"));
    assert_eq!(asleep(&cluster), 3 * GROUPS as usize, "seed {seed}: {}", cluster.describe());
    (cluster, history)
}

/// Groups that nobody uses cost nothing, however many they are, and answer as soon as somebody asks.
#[test]
fn unused_groups_sleep_and_wake() {
    for seed in 0..4 {
        let (mut cluster, mut history) = sleeping(seed);
        let sent = cluster.network.sent();
        rest(&mut cluster, 1_000).unwrap_or_else(|e| panic!("seed {seed}: {e}"));
        // Raft heartbeats of the 2 system groups, liveness heartbeats, and the time.
        let sent = cluster.network.sent() - sent;
        assert!(sent < 200, "seed {seed}: {sent} frames in a second");
        let done = history.done();
        cluster.pass(&mut history, 2_000).unwrap_or_else(|e| panic!("seed {seed}: {e}"));
        assert!(history.done() > done + 10, "seed {seed}: {} operations", history.done() - done);
    }
}

/// Heartbeats of thousands of groups make answers late and turns long. If that kept groups awake, it would never end.
#[test]
fn groups_fall_asleep_although_their_nodes_are_slow() {
    for (delay_micros, pause_ms) in [(120_000, 0), (20, 200)] {
        let (mut cluster, mut history) = sleeping(0);
        cluster.pass(&mut history, 2_000).expect("nothing is broken");
        assert!(asleep(&cluster) < GROUPS as usize, "{}", cluster.describe());
        cluster.network.delay_micros_min = delay_micros;
        for _ in 0..50 {
            cluster.places[0].paused = cluster.now.plus_millis(pause_ms);
            rest(&mut cluster, 201).expect("nothing is broken");
        }
        assert_eq!(asleep(&cluster), 3 * GROUPS as usize, "{pause_ms} ms: {}", cluster.describe());
    }
}

/// A leader that is heard and hears nobody keeps the others from electing. Attempts to sleep do not put the end of that off.
#[test]
fn a_deaf_leader_of_an_unused_group_steps_down_in_time() {
    for seed in 0..8 {
        let mut cluster = Cluster::found(seed, Size { groups: 1, ..SIZE }).expect("disks without faults");
        let mut history = History::new(seed, cluster.groups.clone());
        cluster.pass(&mut history, 10_000 + 100 * seed).expect("nothing is broken");
        rest(&mut cluster, 100).expect("nothing is broken");
        let deaf = cluster.leader_of(FIRST_DATA_GROUP).expect("somebody leads");
        (0..3).for_each(|other| cluster.network.cut(other, deaf, Mono(u64::MAX)));
        rest(&mut cluster, 2_100).expect("nothing is broken");
        assert_ne!(cluster.leader_of(FIRST_DATA_GROUP), Some(deaf), "seed {seed}");
    }
}

/// A node that is drained gives away also the group whose followers have just agreed to rest.
#[test]
fn a_drain_reaches_a_group_that_is_falling_asleep() {
    for seed in 0..8 {
        let mut cluster = Cluster::found(seed, Size { groups: 1, ..SIZE }).expect("disks without faults");
        let mut history = History::new(seed, cluster.groups.clone());
        cluster.pass(&mut history, 10_000).expect("nothing is broken");
        cluster.network.delay_micros_min = 10_000;
        let end = cluster.now.plus_millis(5_000);
        while asleep(&cluster) < 2 && cluster.now < end {
            cluster.step().expect("nothing is broken");
        }
        assert_eq!(asleep(&cluster), 2, "seed {seed}: the agreements are on their way");
        let drained = cluster.leader_of(FIRST_DATA_GROUP).expect("somebody leads");
        let node = cluster.places[drained].node.as_mut().expect("it runs");
        node.cores_mut().iter_mut().for_each(|core| core.set_leading(true, true));
        rest(&mut cluster, 2_000).expect("nothing is broken");
        assert_ne!(cluster.leader_of(FIRST_DATA_GROUP), Some(drained), "seed {seed}");
    }
}

/// A group that is asked again and again stays awake, though nothing is under way most of the time: its lease is renewed before it ends.
#[test]
fn used_groups_stay_awake() {
    for seed in 0..4 {
        let size = Size { groups: 1, ..SIZE };
        let mut cluster = Cluster::found(seed, size).expect("disks without faults");
        let mut history = History::new(seed, cluster.groups.clone());
        cluster.pass(&mut history, 10_000).unwrap_or_else(|e| panic!("seed {seed}: {e}"));
        for _ in 0..100 {
            cluster.pass(&mut history, 100).unwrap_or_else(|e| panic!("seed {seed}: {e}"));
            assert_eq!(asleep(&cluster), 0, "seed {seed}: {}", cluster.describe());
        }
    }
}

/// L1: when the node that leads sleeping groups is lost, or stands still, the others notice, and elect; what it says when it is back is
/// nothing old.
#[test]
fn sleeping_groups_notice_that_their_leader_is_gone() {
    for seed in 0..8 {
        let (mut cluster, mut history) = sleeping(seed);
        let gone = cluster.leader_of(FIRST_DATA_GROUP).expect("somebody leads");
        if seed % 2 == 0 {
            cluster.crash(gone, Pattern::Everything);
        } else {
            cluster.places[gone].paused = cluster.now.plus_millis(6_000);
        }
        rest(&mut cluster, 5_000).unwrap_or_else(|e| panic!("seed {seed}: {e}"));
        let leads = |group: &GroupId| {
            let lives = |at: &usize| *at != gone;
            (0..3)
                .filter(lives)
                .any(|at| cluster.places[at].node.as_ref().is_some_and(|node| node.leads(*group).is_some()))
        };
        assert!(cluster.groups.iter().all(leads), "seed {seed}: {}", cluster.describe());
        cluster.pass(&mut history, 3_000).unwrap_or_else(|e| panic!("seed {seed}: {e}"));
    }
}

/// A node that has restarted, or had been cut off, has its sleeping groups again, and they sleep on.
#[test]
fn sleeping_groups_take_back_who_was_away() {
    for seed in 0..8 {
        let (mut cluster, mut history) = sleeping(seed);
        let away = seed as usize % 3;
        if seed % 2 == 0 {
            cluster.crash(away, Pattern::Everything);
            rest(&mut cluster, 300).unwrap_or_else(|e| panic!("seed {seed}: {e}"));
            cluster.start(away).expect("its disk is sound");
        } else {
            for other in (0..3).filter(|other| *other != away) {
                cluster.network.cut(other, away, Mono(u64::MAX));
                cluster.network.cut(away, other, Mono(u64::MAX));
            }
            cluster.pass(&mut history, 5_000).unwrap_or_else(|e| panic!("seed {seed}: {e}"));
            cluster.network.mend();
        }
        rest(&mut cluster, 30_000).unwrap_or_else(|e| panic!("seed {seed}: {e}"));
        assert_eq!(asleep(&cluster), 3 * GROUPS as usize, "seed {seed}: {}", cluster.describe());
        assert!(cluster.agrees(), "seed {seed}");
        cluster.pass(&mut history, 1_000).unwrap_or_else(|e| panic!("seed {seed}: {e}"));
    }
}
