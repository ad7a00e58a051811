//! Forced recovery of a cluster from the disk of node 0.

use pinion_core::host::sim::Node;
use pinion_shard::recovery::{self, Holding, Options, Plan, RecoveryError};
use pinion_shard::{ClusterId, GroupId, Halt, Key};
use pinion_wal::disk::sim::{Faults, Image, PATTERNS, SimDisk};

use super::leadership::groups;
use super::*;

const KEYS: usize = 24;
const NEW_CLUSTER: ClusterId = ClusterId(2);

fn options(emptied: &[u32]) -> Options {
    let node = NodeOptions::small(1, 1, 0);
    Options { wal: node.shard.wal, rows: node.rows, emptied: emptied.iter().copied().map(GroupId).collect() }
}

fn disk_of(image: &Image) -> SimDisk {
    SimDisk::from_image(image.clone(), 1, Faults::default())
}

fn plan_of(image: &Image, emptied: &[u32]) -> Option<Plan> {
    recovery::plan(&mut disk_of(image), &options(emptied)).expect("the disk works")
}

/// Plans and runs a recovery, and then cuts the power.
fn recovered(image: &Image, emptied: &[u32]) -> (Image, Plan, Vec<(GroupId, Halt)>) {
    let (mut disk, plan) = (disk_of(image), plan_of(image, emptied).expect("it belongs to a cluster"));
    let halts = recovery::recover(&mut disk, &options(emptied), &plan, NEW_CLUSTER).expect("the disk works");
    (disk.crashed(Pattern::Nothing, 1), plan, halts)
}

/// Stops all nodes that run. Returns the disk of node 0.
fn crash_all(cluster: &mut Cluster) -> Image {
    for node in 0..cluster.count() {
        if cluster.node(node).is_some() {
            cluster.crash(node, Pattern::Nothing);
        }
    }
    cluster.disk_mut(0).expect("it is down").image().clone()
}

fn start_from(cluster: &mut Cluster, image: &Image) -> ClusterClient {
    *cluster.disk_mut(0).expect("it is down") = disk_of(image);
    cluster.restart(0);
    let serves = cluster.run_until(MILLIS, |cluster| cluster.node(0).is_some_and(Node::serves));
    assert!(serves, "{}", groups(cluster, 0).describe());
    cluster.connect(0, 0)
}

/// Increments every key. A lost or repeated log entry would change the result.
#[track_caller]
fn increment_all(cluster: &mut Cluster, client: ClusterClient, expected: impl Fn(u16) -> u32) {
    for key in (0..KEYS).map(|key| format!("key:{key}")) {
        let expected = format!(":{}\r\n", expected(Key::new(key.as_bytes()).slot().0));
        assert_eq!(settled(cluster, client, &format!("INCR {key}")), expected, "{key}");
    }
}

fn flush(cluster: &mut Cluster, client: ClusterClient) {
    // A follower applies the last write only after the next heartbeat.
    cluster.run_until(1_000, |_| false);
    assert_eq!(settled(cluster, client, "PINION FLUSH"), "+OK\r\n");
    cluster.run_until(1_000, |_| false);
}

/// Three nodes with two cores and groups 16 and 17. Every key is 1 in the tables of node 0, and 2 in its log.
fn lost_cluster(default: u64) -> (Cluster, Image) {
    let mut cluster = start(default, 2, 2);
    // From now on, every acknowledged write is on node 0. It leads nothing, so it learns of commits late.
    let client = cluster.connect(0, 0);
    for core in 0..2 {
        cluster.node_mut(0).expect("it runs").machine_mut(core).owner_mut().set_leading(true, false);
    }
    cluster.crash(2, Pattern::Nothing);
    cluster.run_until(5_000, |_| false);
    increment_all(&mut cluster, client, |_| 1);
    flush(&mut cluster, client);
    increment_all(&mut cluster, client, |_| 2);
    let image = crash_all(&mut cluster);
    (cluster, image)
}

fn path_with(image: &Image, start: &str, end: &str) -> String {
    let mut paths = image.paths().into_iter().map(|(path, _)| path);
    paths.find(|path| path.starts_with(start) && path.ends_with(end)).expect("there is such a file")
}

/// D1, M8: acknowledged writes in the unconfirmed tail are kept. The former members stay apart, even as a majority.
#[test]
fn a_survivor_keeps_its_log_and_refuses_the_former_members() {
    let (mut cluster, image) = lost_cluster(160);
    let (image, plan, halts) = recovered(&image, &[]);
    assert!(plan.groups.iter().all(|group| group.holding == Holding::Voter && !group.is_log_damaged));
    assert!(plan.groups.iter().any(|group| group.unconfirmed > 0), "{plan:?}");
    assert_eq!(plan.former_members().map(|node| node.0).collect::<Vec<_>>(), [2, 3]);
    assert!(halts.is_empty() && plan.lost_slots().is_empty() && plan_of(&image, &[]).is_none());
    let survivor = start_from(&mut cluster, &image);
    increment_all(&mut cluster, survivor, |_| 3);
    assert_eq!(settled(&mut cluster, survivor, "HSET hash field value"), ":1\r\n");

    (1..3).for_each(|node| cluster.restart(node));
    cluster.run_until(MILLIS, |_| false);
    let former = cluster.connect(1, 0);
    increment_all(&mut cluster, former, |_| 3);
    increment_all(&mut cluster, survivor, |_| 4);
    increment_all(&mut cluster, former, |_| 4);
    assert_eq!(groups(&mut cluster, 0).cluster_members().replicas.len(), 1);
    // If the survivor still counted for them, one former member would keep a majority.
    cluster.crash(2, Pattern::Nothing);
    cluster.run_until(MILLIS, |_| false);
    assert!(answer(&mut cluster, former, "INCR key:0").is_some_and(|reply| reply.starts_with('-')));
}

#[test]
fn groups_without_a_replica_are_named_and_become_empty() {
    let node = NodeOptions { replication_factor: Some(3), ..NodeOptions::small(1, 5, seed(161)) };
    let mut cluster = Cluster::start(vec![node; 5]);
    cluster.run_until(MILLIS, |_| false);
    let client = cluster.connect(0, 0);
    increment_all(&mut cluster, client, |_| 1);
    cluster.run_until(1_000, |_| false);
    let (image, plan, _) = recovered(&crash_all(&mut cluster), &[]);
    let absent = plan.groups.iter().filter(|group| group.holding == Holding::NoReplica);
    assert_eq!(absent.map(|group| group.group.0).collect::<Vec<_>>(), [16, 17]);
    assert_eq!(
        plan.lost_slots().iter().map(|slots| (slots.start, slots.end)).collect::<Vec<_>>(),
        [(0, 6554)]
    );
    let client = start_from(&mut cluster, &image);
    increment_all(&mut cluster, client, |slot| if slot < 6554 { 1 } else { 2 });
}

/// D5: after a crash at any disk operation, the directory is unchanged, refused or recovered. A rerun loses nothing.
#[test]
fn a_recovery_can_be_interrupted_anywhere() {
    let (mut cluster, before) = lost_cluster(162);
    let (plan, mut refusals) = (plan_of(&before, &[]).expect("it belongs to a cluster"), 0);
    for (operations, pattern) in (0..).zip(PATTERNS.into_iter().cycle()) {
        let mut disk = disk_of(&before);
        disk.halt_after(Some(operations));
        let outcome = recovery::recover(&mut disk, &options(&[]), &plan, NEW_CLUSTER);
        assert!(matches!(outcome, Ok(_) | Err(RecoveryError::Stalled)), "{outcome:?}");
        let mut image = disk.crashed(pattern, operations);
        if let Some(again) = plan_of(&image, &[]) {
            if again.is_resumed {
                let refusal = Node::start(disk_of(&image), &NodeOptions::small(2, 2, 1)).err();
                assert!(refusal.is_some_and(|it| it.1.to_string().contains("`pinionctl recover` again")));
                refusals += 1;
            } else {
                assert_eq!(again, plan, "after {operations} operations");
            }
            image = recovered(&image, &[]).0;
        }
        let client = start_from(&mut cluster, &image);
        let keys: String = (0..KEYS).map(|key| format!(" key:{key}")).collect();
        let values = settled(&mut cluster, client, &format!("MGET{keys}"));
        assert_eq!(
            values,
            format!("*{KEYS}\r\n{}", "$1\r\n2\r\n".repeat(KEYS)),
            "after {operations} operations"
        );
        assert_eq!(groups(&mut cluster, 0).layout().cluster, NEW_CLUSTER);
        crash_all(&mut cluster);
        if outcome.is_ok() {
            break;
        }
    }
    assert!(refusals > 50, "{refusals}");
}

/// T3: the ceiling is rebuilt from the data groups if the clock group is lost, and the wall clock does not help.
#[test]
fn timestamps_stay_above_the_data_when_the_clock_group_is_lost() {
    let (mut cluster, mut image) = lost_cluster(163);
    image.remove("log-0000/HEAD");
    image.flip("tree-00000001/CURRENT", 9, 1);
    cluster.set_clock(0, -86_400_000);
    let (image, plan, _) = recovered(&image, &[]);
    assert_eq!(plan.groups.iter().map(|group| group.is_log_damaged).collect::<Vec<_>>(), [true, false]);
    path_with(&image, "lost-1-log-0000/", "");
    let client = start_from(&mut cluster, &image);
    // Group 16 shared the lost log, and keeps only its tables.
    increment_all(&mut cluster, client, |slot| if slot < 8192 { 2 } else { 3 });
}

/// D3: damage is named in the plan, and costs only the group that has it.
#[test]
fn damaged_tables_cost_only_their_group() {
    let (mut cluster, whole) = lost_cluster(164);
    let mut image = whole.clone();
    image.remove(&path_with(&whole, "tree-00000017/", ".table"));
    // Without its log, nothing can rebuild the group.
    image.remove("log-0001/HEAD");
    let (image, plan, _) = recovered(&image, &[]);
    assert_eq!((plan.groups[0].holding, plan.groups[1].holding), (Holding::Voter, Holding::Unreadable));
    path_with(&image, "lost-1-tree-00000017/", "CURRENT");
    let client = start_from(&mut cluster, &image);
    increment_all(&mut cluster, client, |slot| if slot < 8192 { 3 } else { 1 });
    crash_all(&mut cluster);

    let mut damaged = whole.clone();
    damaged.flip(&path_with(&whole, "tree-00000017/", ".table"), 20, 1);
    let (image, plan, halts) = recovered(&damaged, &[]);
    assert_eq!(plan.groups.iter().map(|group| group.are_tables_damaged).collect::<Vec<_>>(), [false, true]);
    assert!(matches!(&halts[..], [(GroupId(17), halt)] if halt.is_of_damaged_rows()), "{halts:?}");
    let client = start_from(&mut cluster, &image);
    assert!(
        (0..KEYS).any(|key| settled(&mut cluster, client, &format!("GET key:{key}")).starts_with("-IOERR"))
    );
    crash_all(&mut cluster);

    let (image, plan, _) = recovered(&damaged, &[17]);
    assert_eq!(plan.groups[1].holding, Holding::Emptied);
    let client = start_from(&mut cluster, &image);
    increment_all(&mut cluster, client, |slot| if slot < 8192 { 3 } else { 1 });
}
