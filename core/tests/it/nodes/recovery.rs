//! Forced recovery of a cluster from the disk of node 0.

use pinion_io::disk::{Disk, block_on};
use pinion_server_testkit::Node;
use pinion_shard::directory::recovery::{self, Holding, Options, Plan, RecoveryError};
use pinion_state::{ClusterId, Halt, Key};
use pinion_testkit::disk::{Faults, Image, PATTERNS, SimDisk};
use pinion_wal::{EntryRef, GroupId, LogId, Wal};

use super::leadership::groups;
use super::*;

const KEYS: usize = 24;
const NEW_CLUSTER: ClusterId = ClusterId(2);

pub fn options(emptied: &[u32]) -> Options {
    let node = NodeOptions::small(1, 1, 0);
    Options {
        wal: node.shard.wal,
        rows: node.rows,
        emptied: emptied.iter().copied().map(GroupId).collect(),
        keys: Default::default(),
    }
}

pub fn disk_of(image: &Image) -> SimDisk {
    SimDisk::from_image(image.clone(), 1, Faults::default())
}

pub fn plan_of(image: &Image, emptied: &[u32]) -> Option<Plan> {
    recovery::plan(&mut disk_of(image), &options(emptied)).expect("the disk works")
}

/// Plans and runs a recovery, and then cuts the power.
pub fn recovered(image: &Image, emptied: &[u32]) -> (Image, Plan, Vec<(GroupId, Halt)>) {
    let (mut disk, plan) = (disk_of(image), plan_of(image, emptied).expect("it belongs to a cluster"));
    let mut halts = Vec::new();
    let mut record = |group, halt: &Halt| {
        halts.push((group, halt.clone()));
        Ok(())
    };
    let cluster = NEW_CLUSTER.0.max(plan.layout.cluster.0 + 1);
    recovery::recover(&mut disk, &options(emptied), &plan, ClusterId(cluster), &mut record)
        .expect("the disk works");
    (disk.crashed(Pattern::Nothing, 1), plan, halts)
}

/// Stops all nodes that run. Returns the disk of node 0.
pub fn crash_all(cluster: &mut Cluster) -> Image {
    for node in 0..cluster.count() {
        if cluster.node(node).is_some() {
            cluster.crash(node, Pattern::Nothing);
        }
    }
    cluster.disk_mut(0).expect("it is down").image().clone()
}

pub fn start_from(cluster: &mut Cluster, image: &Image) -> ClusterClient {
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

pub fn path_with(image: &Image, start: &str, end: &str) -> String {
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

#[test]
fn a_learner_of_the_system_groups_can_be_recovered() {
    let mut cluster = super::scale::grown(169, 8, 1, 8);
    let client = cluster.connect(7, 0);
    increment_all(&mut cluster, client, |_| 1);
    cluster.run_until(1_000, |_| false);
    assert!(groups(&mut cluster, 7).statuses(GroupId(0)..GroupId(2)).all(|status| status.learns));
    crash_all(&mut cluster);
    let (image, plan, _) = recovered(cluster.disk_mut(7).expect("it is down").image(), &[]);
    assert_eq!(plan.former_members().count(), 7);
    assert!(plan.groups.iter().any(|group| group.holding == Holding::Voter), "{plan:?}");
    *cluster.disk_mut(7).expect("it is down") = disk_of(&image);
    cluster.restart(7);
    assert!(cluster.run_until(MILLIS, |cluster| cluster.serves()));
    let (client, lost) = (cluster.connect(7, 0), plan.lost_slots());
    increment_all(
        &mut cluster,
        client,
        |slot| if lost.iter().any(|slots| slots.contains(&slot)) { 1 } else { 2 },
    );
}

/// D5: after a crash at any disk operation, the directory is unchanged, refused or recovered. A rerun loses nothing.
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn a_recovery_can_be_interrupted_anywhere() {
    let (mut cluster, before) = lost_cluster(162);
    let (plan, mut refusals) = (plan_of(&before, &[]).expect("it belongs to a cluster"), 0);
    for (operations, pattern) in (0..).zip(PATTERNS.into_iter().cycle()) {
        let mut disk = disk_of(&before);
        disk.halt_after(Some(operations));
        let outcome = recovery::recover(&mut disk, &options(&[]), &plan, NEW_CLUSTER, &mut |_, _| Ok(()));
        assert!(matches!(outcome, Ok(()) | Err(RecoveryError::Stalled)), "{outcome:?}");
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
    // The entries are not dropped before their loss is recorded, so a rerun reports it again.
    let (mut disk, plan) = (disk_of(&damaged), plan_of(&damaged, &[]).expect("it belongs to a cluster"));
    let outcome =
        recovery::recover(&mut disk, &options(&[]), &plan, NEW_CLUSTER, &mut |_, _| Err("full".into()));
    assert!(matches!(outcome, Err(RecoveryError::Unrecorded(_))), "{outcome:?}");
    let (image, plan, halts) = recovered(&disk.crashed(Pattern::Everything, 1), &[]);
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

/// A recovered node whose keys are 2 in the first image. In the second, they are 3 in newer tables and 4 in the log.
fn single_node(default: u64) -> (Cluster, Image, Image) {
    let (mut cluster, image) = lost_cluster(default);
    let earlier = recovered(&image, &[]).0;
    let client = start_from(&mut cluster, &earlier);
    increment_all(&mut cluster, client, |_| 3);
    flush(&mut cluster, client);
    increment_all(&mut cluster, client, |_| 4);
    let later = crash_all(&mut cluster);
    (cluster, earlier, later)
}

/// D3: copied tables do not hide a gap before the log, and the files of the lost edits are kept.
#[test]
fn a_manifest_that_lost_its_end_is_reported_and_its_tables_are_preserved() {
    let (mut cluster, earlier, mut image) = single_node(165);
    let manifest = path_with(&image, "tree-00000017/MANIFEST", "");
    let mut old = earlier.contents(&manifest).expect("the manifest was not replaced");
    old.resize(image.contents(&manifest).expect("it was listed").len(), 0);
    image.damage(&manifest, 0, |bytes| bytes.copy_from_slice(&old), old.len());
    let (after, plan, _) = recovered(&image, &[]);
    assert_eq!(plan.groups.iter().map(|group| group.is_log_damaged).collect::<Vec<_>>(), [false, true]);
    let paths = image.paths().into_iter().map(|(path, _)| path);
    let newer: Vec<_> =
        paths.filter(|it| it.starts_with("tree-00000017/") && earlier.contents(it).is_none()).collect();
    assert!(!newer.is_empty());
    for path in newer {
        assert!(after.contents(&format!("lost-1-{path}")) == image.contents(&path), "{path}");
    }
    let client = start_from(&mut cluster, &after);
    increment_all(&mut cluster, client, |slot| if slot < 8192 { 5 } else { 3 });
}

#[test]
fn a_single_node_gets_a_plan_only_for_damage_or_emptied_groups() {
    let (_, _, mut image) = single_node(166);
    assert_eq!(plan_of(&image, &[]), None);
    assert_eq!(plan_of(&image, &[17]).map(|plan| plan.groups[1].holding), Some(Holding::Emptied));
    image.remove("log-0001/HEAD");
    assert_eq!(plan_of(&image, &[]).map(|plan| plan.groups[1].is_log_damaged), Some(true));
}

/// A damaged catalog could not be copied to a node that joins.
#[test]
fn damaged_tables_of_the_catalog_are_set_aside() {
    let (mut cluster, _, mut image) = single_node(167);
    let table = path_with(&image, "tree-00000000/", ".table");
    image.flip(&table, 20, 1);
    let after = recovered(&image, &[17]).0;
    assert!(after.contents(&format!("lost-1-{table}")) == image.contents(&table));
    let client = start_from(&mut cluster, &after);
    increment_all(&mut cluster, client, |slot| if slot < 8192 { 5 } else { 1 });
    flush(&mut cluster, client);
    path_with(&crash_all(&mut cluster), "tree-00000000/", ".table");
}

/// The plan lists the entry as kept, so the recovery must not drop it by itself.
#[test]
fn an_entry_that_cannot_be_executed_stops_the_recovery() {
    let (mut cluster, image) = lost_cluster(168);
    let (disk, mut sim, group) = (Disk::new(), disk_of(&image), GroupId(17));
    block_on(&disk, &mut sim, None, async {
        let (mut wal, found) = Wal::open(&disk, LogId(1), options(&[]).wal).await.expect("it is whole");
        let log = &found.groups[&group];
        let last = log.entries.iter().rfind(|entry| !entry.data.is_empty()).expect("it has writes");
        let index = log.entries.last().expect("it has entries").index.next();
        // The repeated batch has timestamps that do not rise.
        let again = EntryRef { index, term: log.hard_state.term, kind: last.kind, data: &last.data };
        wal.append_entries(group, log.commit, &[again]);
        wal.settle_and_mark().await.expect("the disk works");
        wal.close().await.expect("the disk works");
    });
    let plan = plan_of(sim.image(), &[]).expect("it belongs to a cluster");
    let outcome = recovery::recover(&mut sim, &options(&[]), &plan, NEW_CLUSTER, &mut |_, _| Ok(()));
    let error = outcome.expect_err("the loss was not announced").to_string();
    assert!(error.contains("cannot be executed") && error.ends_with("--empty-groups 17"), "{error}");
    let image = recovered(&sim.crashed(Pattern::Nothing, 1), &[17]).0;
    let client = start_from(&mut cluster, &image);
    increment_all(&mut cluster, client, |slot| if slot < 8192 { 3 } else { 1 });
}
