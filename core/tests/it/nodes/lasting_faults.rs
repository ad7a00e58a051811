//! Faults of a minority that do not pass by themselves.

use pinion_io::disk::OpKind;
use pinion_metrics::board::Health;
use pinion_protocol::resp::reply::Value;
use pinion_state::CLOCK_GROUP;
use pinion_testkit::disk::{Fault, Faults, Rule};

use super::leadership::{groups, keys_led, spread};
use super::order::pipeline;
use super::*;

fn oracle(cluster: &mut Cluster) -> usize {
    (0..cluster.count()).find(|node| groups(cluster, *node).leads(CLOCK_GROUP).is_some()).expect("one leads")
}

/// Writes 30 keys, and requires that all writes succeed.
#[track_caller]
fn write_all_groups(cluster: &mut Cluster, node: usize, value: &str) {
    let client = cluster.connect(node, 0);
    let sets = Vec::from_iter((0..30).map(|key| format!("SET key:{key} {value}")));
    assert_eq!(pipeline(cluster, client, &sets.join("; ")), vec![Value::Simple("OK".into()); 30]);
}

/// O8, O9
#[test]
fn all_nodes_serve_all_keys_soon_after_a_link_to_the_oracle_is_cut() {
    let mut cluster = spread(710);
    let (first, begun) = (oracle(&mut cluster), cluster.now());
    let [second, third] = [1, 2].map(|ahead| (first + ahead) % 3);
    cluster.cut(first, second, 10 * MILLIS);
    cluster.cut(second, first, 10 * MILLIS);
    [third, second, first].into_iter().for_each(|node| write_all_groups(&mut cluster, node, "v"));
    assert!(cluster.now() < begun.plus_millis(5_000), "from {begun:?} to {:?}", cluster.now());
    cluster.mend();
    cluster.run_until(MILLIS, |_| false);
    assert_eq!([0, 1, 2].map(|node| keys_led(&mut cluster, node).len()), [2; 3], "the leaderships return");
}

/// D6, O9
#[test]
fn a_node_whose_tables_find_no_space_hands_over_and_says_why() {
    let mut cluster = spread(711);
    let rule = Rule {
        kind: Some(OpKind::Write),
        path_part: ".table".into(),
        nth: 1,
        for_ever: true,
        fault: Fault::NoSpace,
    };
    let disk = cluster.node_mut(1).and_then(|node| node.disk_mut()).expect("it runs");
    disk.set_faults(Faults { rules: vec![rule], ..Faults::default() });
    for _ in 0..10 {
        write_all_groups(&mut cluster, 0, &"x".repeat(3_000));
        cluster.run_until(100, |_| false);
    }
    assert_eq!((keys_led(&mut cluster, 1).len(), groups(&mut cluster, 1).declines()), (0, Some("full disk")));
    assert!(groups(&mut cluster, 1).take_remarks().iter().any(|line| line.contains("the disk is full")));
    assert_ne!(cluster.node(1).expect("it runs").health(), Health::Good);
}

/// T6, T14
#[test]
fn a_lock_outlasts_a_change_of_the_oracle() {
    for nodes in [1, 3] {
        let mut cluster = Cluster::start(vec![NodeOptions::small(1, 2, 712); nodes]);
        cluster.run_until(3_000, |_| false);
        let (node, begun) = (oracle(&mut cluster), cluster.now());
        let mut client = cluster.connect(node, 0);
        assert_eq!(settled(&mut cluster, client, "SET lock a NX PX 5000"), "+OK\r\n");
        if nodes == 1 {
            cluster.crash(node, Pattern::Nothing);
            cluster.restart(node);
            client = cluster.connect(node, 0);
        } else {
            groups(&mut cluster, node).set_leading(true, true);
        }
        while settled(&mut cluster, client, "SET lock b NX") != "+OK\r\n" {
            cluster.run_until(50, |_| false);
        }
        let held_ms = cluster.now().nanos_since(begun) / 1_000_000;
        assert!((5_000..5_500).contains(&held_ms), "{held_ms} ms on {nodes} nodes");
    }
}

#[test]
fn the_oracle_leaves_a_node_that_keeps_stalling_but_not_one_that_stalls_once() {
    let mut cluster = spread(714);
    let node = oracle(&mut cluster);
    for (stalls, millis, stays) in [(1, 450, true), (12, 200, false)] {
        for _ in 0..stalls {
            cluster.node_mut(node).expect("it runs").pause(0, millis);
            cluster.run_until(millis + 20, |_| false);
        }
        cluster.run_until(1_000, |_| false);
        assert_eq!(oracle(&mut cluster) == node, stays, "after {stalls} stalls");
    }
}

/// Nodes with 1 MB in one group, whose snapshot takes more than 15 seconds.
fn with_slow_snapshots(nodes: usize, before_writes: impl FnOnce(&mut Cluster)) -> Cluster {
    let mut options = NodeOptions::small(2, 2, 713);
    (options.shard.snapshot_bytes_per_second, options.shard.laggard_bytes_max) = (64 << 10, 4 << 10);
    let (mut cluster, mut rng) = (Cluster::start(vec![options; nodes]), fastrand::Rng::with_seed(1));
    cluster.run_until(3_000, |_| false);
    before_writes(&mut cluster);
    let client = cluster.connect(0, 0);
    for key in 0..50 {
        let value = String::from_iter(std::iter::repeat_with(|| rng.alphanumeric()).take(20_000));
        assert_eq!(settled(&mut cluster, client, &format!("SET {{a}}{key} {value}")), "+OK\r\n");
    }
    cluster.run_until(1_000, |_| false);
    cluster
}

#[test]
fn a_single_node_outlives_a_joiner_that_dies_during_its_copy() {
    let mut cluster = with_slow_snapshots(1, |_| ());
    let joiner = cluster.join().expect("there is room");
    cluster.run_until(4_000, |_| false);
    assert!(cluster.node(joiner).is_some_and(|node| !node.serves()), "the copy is under way");
    cluster.crash(joiner, Pattern::Nothing);
    cluster.run_until(3_000, |_| false);
    write_all_groups(&mut cluster, 0, "v");
    cluster.restart(joiner);
    assert!(cluster.run_until(10 * MILLIS, |cluster| cluster.serves() && cluster.is_whole()));
}

#[test]
fn a_snapshot_that_a_quorum_needs_is_not_throttled() {
    let mut cluster = with_slow_snapshots(3, |cluster| cluster.crash(2, Pattern::Nothing));
    cluster.restart(2);
    cluster.crash(1, Pattern::Nothing);
    write_all_groups(&mut cluster, 0, "v");
    assert!(cluster.snapshots() > 0);
}

#[test]
fn a_snapshot_that_replaces_a_hung_disk_in_the_quorum_is_not_throttled() {
    let mut cluster = with_slow_snapshots(3, |cluster| cluster.crash(2, Pattern::Nothing));
    cluster.restart(2);
    cluster.run_until(1_000, |_| false);
    let routes = pinion_cluster::routing::route::Routes::of(groups(&mut cluster, 0).layout());
    let group = routes.of_key(&pinion_state::Key::new(b"a")).group;
    let follower = usize::from(groups(&mut cluster, 0).leads(group).is_some());
    cluster.node_mut(follower).and_then(|node| node.disk_mut()).expect("it runs").halt_after(Some(0));
    let (client, begun) = (cluster.connect(1 - follower, 0), cluster.now());
    assert_eq!(settled(&mut cluster, client, "SET a v"), "+OK\r\n");
    assert!(cluster.snapshots() > 0 && cluster.now() < begun.plus_millis(6_000), "at {:?}", cluster.now());
}

fn fill_table_disk(cluster: &mut Cluster, node: usize) {
    let (kind, path_part) = (Some(OpKind::Write), ".table".into());
    let rule = Rule { kind, path_part, nth: 1, for_ever: true, fault: Fault::NoSpace };
    let disk = cluster.node_mut(node).and_then(|node| node.disk_mut()).expect("it runs");
    disk.set_faults(Faults { rules: vec![rule], ..Faults::default() });
}

/// Node 0 comes first among the new voters. With enough writes, it cannot apply their configuration.
#[test]
fn a_leader_leaves_its_group_beside_a_full_disk() {
    [3, 15, 60].into_iter().for_each(move_leader_beside_full_disk);
}

fn move_leader_beside_full_disk(writes: usize) {
    use pinion_state::catalog::Request;
    use pinion_state::membership::Voters;
    let place = |nodes| Request::Place { group: 16, voters: Voters { nodes, is_pinned: false } };
    let mut scene = super::ranges::scene_of(super::ranges::options(717, 4, 1));
    scene.run(&place(vec![1, 2, 3]));
    fill_table_disk(&mut scene.cluster, 0);
    for key in 0..writes {
        assert_eq!(scene.ask(1, &format!("SET key{key} {}", "x".repeat(20_000))), "+OK");
    }
    groups(&mut scene.cluster, 0).flush();
    scene.wait(2_000);
    let stays =
        if groups(&mut scene.cluster, 1).leads(pinion_state::FIRST_DATA_GROUP).is_some() { 3 } else { 2 };
    scene.begin(&place(vec![1, stays, 4]));
    let has_ended = |cluster: &mut Cluster| {
        let replica = groups(cluster, 0).replica(pinion_state::FIRST_DATA_GROUP);
        assert!(replica.is_some_and(|it| !it.is_leader()), "the node with the full disk leads");
        cluster.catalog().is_some_and(|it| it.running().next().is_none())
    };
    assert!(scene.cluster.run_until(MILLIS, has_ended), "{:?}", scene.catalog());
}

/// The flush for the split shows the fault, so the leader changes during the job.
#[test]
fn a_split_ends_well_beside_one_full_disk() {
    use super::ranges::{options, scene_of, split};
    for (full, slow) in [(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)] {
        let mut scene = scene_of(options(716, 3, 1));
        assert_eq!(scene.ask(0, "MSET @0 a @2 b"), "+OK");
        fill_table_disk(&mut scene.cluster, full);
        super::leadership::slow_disk(&mut scene.cluster, slow, 30);
        scene.run(&split(12_000));
    }
}

/// Node 2 is down, and node 1 can write only its log.
#[test]
fn a_split_that_no_quorum_can_store_does_not_pause_its_range() {
    let mut cluster = with_slow_snapshots(3, |cluster| cluster.crash(2, Pattern::Nothing));
    fill_table_disk(&mut cluster, 1);
    write_all_groups(&mut cluster, 0, &"x".repeat(1_000));
    cluster.run_until(2_000, |_| false);
    let mut scene = super::transactions::Scene::of(cluster, Default::default());
    let (job, begun) = (scene.begin(&super::ranges::split(12_000)), scene.cluster.now());
    while scene.catalog().running().any(|(id, _)| id == job) {
        let sent = scene.cluster.now();
        assert_eq!(scene.ask(0, "STRLEN {a}0"), ":20000");
        assert!(scene.cluster.now() < sent.plus_millis(1_000) && sent < begun.plus_millis(MILLIS));
        scene.wait(50);
    }
    assert!(scene.catalog().jobs[&job].abandon.as_ref().is_some_and(|why| why.contains("working disk")));
}

/// The key `a` is in the second group, which loses its majority.
#[test]
fn transactions_that_wait_for_a_lost_group_free_their_other_keys() {
    use pinion_state::placement::VoterSet;
    let mut options = NodeOptions { request_timeout_ms: 60_000, ..NodeOptions::small(1, 2, 719) };
    (options.replication_factor, options.placement) = (Some(3), vec![VoterSet(0b00111), VoterSet(0b11001)]);
    let mut scene = super::transactions::Scene::of(Cluster::start(vec![options; 5]), Default::default());
    scene.wait(3_000);
    (3..5).for_each(|node| scene.cluster.crash(node, Pattern::Nothing));
    scene.wait(3_000);
    let waiter = scene.send(0, "MULTI, INCR a, INCR b, EXEC");
    scene.pass(5_000);
    for _ in 0..3 {
        let begun = scene.cluster.now();
        assert!(scene.ask(1, "INCR b").starts_with(':') && scene.cluster.now() < begun.plus_millis(200));
        scene.pass(300);
    }
    (3..5).for_each(|node| scene.cluster.restart(node));
    assert_eq!(scene.replies(waiter).unwrap(), "+OK *2 :1 :4");
}

/// New groups take turns in their first leader, so node 2 leads one of the targets.
#[test]
fn splits_succeed_while_a_replica_of_their_source_is_in_repair() {
    let mut cluster = with_slow_snapshots(3, |cluster| cluster.crash(2, Pattern::Nothing));
    cluster.restart(2);
    let mut scene = super::transactions::Scene::of(cluster, Default::default());
    scene.wait(1_000);
    for slot in [16_300, 16_250, 16_200, 16_150, 16_100, 16_050] {
        scene.run(&super::ranges::split(slot));
    }
    assert!(scene.catalog().jobs.values().all(|job| job.abandon.is_none()));
    assert_eq!(scene.ask(2, "STRLEN {a}0"), ":20000");
}

/// D6, O9. A drained node declines to lead, like one whose disk was slow a moment ago.
#[test]
fn a_leader_that_cannot_make_a_checkpoint_lets_another_give_the_snapshot() {
    let faults = [(Fault::NoSpace, false), (Fault::Error(libc::EACCES), false), (Fault::NoSpace, true)];
    for (fault, is_drained) in faults {
        let mut options = NodeOptions::small(1, 6, 715);
        options.shard.laggard_bytes_max = 4 << 10;
        let mut cluster = Cluster::start(vec![options; 3]);
        cluster.run_until(MILLIS, |_| false);
        cluster.crash(2, Pattern::Nothing);
        for _ in 0..10 {
            write_all_groups(&mut cluster, 0, &"x".repeat(3_000));
            cluster.run_until(100, |_| false);
        }
        let rule =
            Rule { kind: Some(OpKind::MakeDir), path_part: String::new(), nth: 1, for_ever: true, fault };
        let disk = cluster.node_mut(1).and_then(|node| node.disk_mut()).expect("it runs");
        disk.set_faults(Faults { rules: vec![rule], ..Faults::default() });
        groups(&mut cluster, 0).set_leading(is_drained, true);
        cluster.restart(2);
        assert!(cluster.run_until(MILLIS, |cluster| cluster.snapshots() >= 6), "{fault:?}, {is_drained}");
    }
}

#[cfg(debug_assertions)]
#[test]
fn lasting_outages_are_caught() {
    for (bug, test) in [
        ("cut-link-ignored", "all_nodes_serve_all_keys_soon_after_a_link_to_the_oracle_is_cut"),
        ("time-resumes-at-ceiling", "a_lock_outlasts_a_change_of_the_oracle"),
    ] {
        pinion_io::planted::assert_caught(bug, &[&format!("nodes::lasting_faults::{test}")]);
    }
}
