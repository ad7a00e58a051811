//! A node comes back that lacks entries which the others have not kept in memory.

use pinion_io::disk::{BLOCK_BYTES, OpKind};
use pinion_shard::Groups;
use pinion_state::FIRST_DATA_GROUP;
use pinion_testkit::disk::{Fault, Faults, Rule};

use super::leadership::groups;
use super::*;

const WRITES: u64 = 300;
/// Bytes of a log that holds them all.
const ROOMY: u64 = 64 << 20;

/// Three nodes whose logs keep so many bytes, of which the last has missed all writes.
fn without_one(default: u64, retained_bytes_max: u64) -> Cluster {
    with_options_without_one(NodeOptions::small(1, 1, seed(default)), retained_bytes_max)
}

fn with_options_without_one(mut options: NodeOptions, retained_bytes_max: u64) -> Cluster {
    (options.shard.laggard_bytes_max, options.shard.wal.retained_bytes_max) = (0, retained_bytes_max);
    let mut cluster = Cluster::start(vec![options; 3]);
    cluster.run_until(MILLIS, |_| false);
    cluster.crash(2, Pattern::Everything);
    cluster.run_until(MILLIS, |_| false);
    let client = cluster.connect(0, 0);
    for key in 0..WRITES {
        assert_eq!(settled(&mut cluster, client, &format!("SET {key} {key:0500}")), "+OK\r\n");
        cluster.run_until(1, |_| false);
    }
    cluster.run_until(MILLIS, |_| false);
    for node in 0..2 {
        let groups = groups(&mut cluster, node);
        assert_eq!(groups.replica(FIRST_DATA_GROUP).expect("it has one").cached_bytes(), 0);
        assert!(groups.log().retained_bytes() <= 2 * retained_bytes_max);
        assert_eq!(groups.entries_read_back(), 0, "nothing is read for who is away");
    }
    cluster
}

/// Lets it come back. Answers the entries that were read for it, and the snapshots that it took.
fn come_back(cluster: &mut Cluster) -> (u64, u64) {
    cluster.restart(2);
    cluster.run_until(MILLIS, |_| false);
    let digest = |groups: &Groups| {
        groups.machine(FIRST_DATA_GROUP).and_then(|machine| machine.digest()).expect("it has rows")
    };
    assert_eq!(digest(groups(cluster, 2)), digest(groups(cluster, 0)));
    ((0..2).map(|node| groups(cluster, node).entries_read_back()).sum(), cluster.snapshots())
}

#[test]
fn it_catches_up_from_the_log_of_its_leader() {
    for restarted in [0..0, 0..2] {
        let mut cluster = without_one(130, ROOMY);
        for node in restarted {
            cluster.crash(node, Pattern::Nothing);
            cluster.restart(node);
        }
        let (read, snapshots) = come_back(&mut cluster);
        assert!(
            (WRITES..2 * WRITES).contains(&read) && snapshots == 0,
            "{read} entries, {snapshots} snapshots"
        );
    }
}

/// O1
#[test]
fn it_catches_up_from_entries_that_a_restart_has_left_on_the_disk() {
    for recovered_bytes_max in [0, 40 << 10] {
        let mut options = NodeOptions::small(1, 1, seed(135));
        options.shard.recovered_bytes_max = recovered_bytes_max;
        let mut cluster = with_options_without_one(options, ROOMY);
        (0..2).for_each(|node| cluster.crash(node, Pattern::Nothing));
        (0..2).for_each(|node| cluster.restart(node));
        let (read, snapshots) = come_back(&mut cluster);
        assert!(read >= WRITES && snapshots == 0, "{read} entries, {snapshots} snapshots");
    }
}

fn slow_down_log_reads(cluster: &mut Cluster, micros: u64) {
    for node in 0..2 {
        let rule = Rule {
            kind: Some(OpKind::Read),
            path_part: "segment-".into(),
            nth: 1,
            for_ever: true,
            fault: Fault::Slow(micros),
        };
        let faults = Faults { rules: vec![rule], ..Faults::default() };
        cluster.node_mut(node).and_then(|node| node.disk_mut()).expect("it runs").set_faults(faults);
    }
}

#[test]
fn it_reaches_the_entries_in_memory_although_reads_are_slow() {
    let mut cluster = without_one(133, ROOMY);
    slow_down_log_reads(&mut cluster, 200_000);
    cluster.restart(2);
    let client = cluster.connect(0, 0);
    let [before, after] = [300, 50].map(|writes| {
        for _ in 0..writes {
            cluster.send(client, &words("INCR counter"));
            cluster.cut(0, 0, 50);
            cluster.run_until(50, |_| false);
        }
        (0..2).map(|node| groups(&mut cluster, node).entries_read_back()).sum::<u64>()
    });
    assert!(before >= WRITES && after == before, "{before} entries were read, and then {after}");
}

/// Each small write takes a block of the log, so the log turns over several times during the copy.
#[test]
fn one_slow_snapshot_suffices_while_the_log_turns_over() {
    let mut options = NodeOptions::small(1, 1, seed(134));
    (options.shard.laggard_bytes_max, options.shard.snapshot_bytes_per_second) = (0, 64 << 10);
    let (mut cluster, mut rng) = (Cluster::start(vec![options; 3]), fastrand::Rng::with_seed(1));
    cluster.run_until(MILLIS, |_| false);
    cluster.crash(2, Pattern::Everything);
    cluster.run_until(MILLIS, |_| false);
    let client = cluster.connect(0, 0);
    for key in 0..200 {
        let value = String::from_iter(std::iter::repeat_with(|| rng.alphanumeric()).take(1_500));
        assert_eq!(settled(&mut cluster, client, &format!("SET {key} {value}")), "+OK\r\n");
        cluster.run_until(5, |_| false);
    }
    slow_down_log_reads(&mut cluster, 30_000);
    cluster.restart(2);
    let mut write = |count| {
        for _ in 0..count {
            cluster.send(client, &words("INCR counter"));
            cluster.cut(0, 0, 30);
            cluster.run_until(30, |_| false);
        }
        let has_rows =
            groups(&mut cluster, 2).machine(FIRST_DATA_GROUP).is_some_and(|it| it.applied().0.0 > 100);
        (has_rows, cluster.snapshots())
    };
    let (has_rows, system_snapshots) = write(130);
    assert!(!has_rows, "the copy is under way");
    assert_eq!(write(300), (true, system_snapshots + 1));
}

/// The normal size of a log in these simulations.
const LOG_BYTES: u64 = 512 << 10;

/// Fills the log of one group several times, and rarely writes to the other. Returns the largest log of a node.
fn turn_log_over(cluster: &mut Cluster, busy_key: &str, quiet_key: &str, node: usize) -> u64 {
    let client = cluster.connect(0, 0);
    let sizes = (0..400).map(|number| {
        // It takes room only in the log.
        assert_eq!(settled(cluster, client, &format!("SET {busy_key} {number:08000} XX")), "$-1\r\n");
        if number % 4 == 0 {
            assert_eq!(settled(cluster, client, &format!("SET {{{quiet_key}}}q 1")), "+OK\r\n");
        }
        cluster.cut(0, 0, 10);
        cluster.run_until(10, |_| false);
        groups(cluster, node).log().retained_bytes()
    });
    sizes.max().expect("there are writes")
}

/// Two groups with slow snapshots. The last node has crashed before it learned that its last entry is committed.
fn two_groups_without_one(last_entry_bytes: usize) -> Cluster {
    let mut options = NodeOptions::small(1, 2, seed(135));
    (options.shard.laggard_bytes_max, options.shard.snapshot_bytes_per_second) = (128 << 10, 64 << 10);
    let mut cluster = Cluster::start(vec![options; 3]);
    cluster.run_until(MILLIS, |_| false);
    let client = cluster.connect(0, 0);
    assert_eq!(
        settled(&mut cluster, client, &format!("SET a {} XX", "x".repeat(last_entry_bytes))),
        "$-1\r\n"
    );
    cluster.run_until(20, |_| false);
    cluster.crash(2, Pattern::Everything);
    cluster.run_until(MILLIS, |_| false);
    cluster
}

/// The last node has just come back, and needs over 10 seconds to copy the group of the key `a`.
fn during_a_long_copy(last_entry_bytes: usize) -> Cluster {
    let (mut cluster, mut rng) = (two_groups_without_one(last_entry_bytes), fastrand::Rng::with_seed(1));
    let client = cluster.connect(0, 0);
    for key in 0..100 {
        let value = String::from_iter(std::iter::repeat_with(|| rng.alphanumeric()).take(10_000));
        assert_eq!(settled(&mut cluster, client, &format!("SET {{a}}{key} {value}")), "+OK\r\n");
    }
    cluster.run_until(MILLIS, |_| false);
    cluster.restart(2);
    cluster.run_until(1_000, |_| false);
    cluster
}

#[test]
fn a_quiet_group_does_not_make_the_log_grow_while_a_node_is_away() {
    let bytes = turn_log_over(&mut two_groups_without_one(1), "a", "b", 0);
    assert!(bytes < 2 * LOG_BYTES, "{bytes}");
}

#[test]
fn the_receiver_of_a_snapshot_keeps_its_log_small() {
    let bytes = turn_log_over(&mut during_a_long_copy(1), "b", "a", 2);
    assert!(bytes < 2 * LOG_BYTES, "{bytes}");
}

#[test]
fn a_large_unapplied_entry_leaves_the_log_bounded() {
    let bytes = turn_log_over(&mut during_a_long_copy(300_000), "b", "a", 2);
    assert!(bytes < 2 * LOG_BYTES + 3 * 300_000, "{bytes}");
}

#[test]
fn entries_that_fill_the_log_are_not_copied_forward() {
    let mut cluster = during_a_long_copy(1);
    turn_log_over(&mut cluster, "a", "a", 0);
    let copied = [0, 1].map(|node| groups(&mut cluster, node).log().metrics().entries_rewritten);
    assert!(copied[0].abs_diff(copied[1]) < 25, "the leader and its follower copied {copied:?} entries");
}

#[test]
fn an_uncommitted_entry_that_exceeds_the_log_is_not_copied_again_and_again() {
    // Whether the entry is copied at all depends on where in its segments it begins and ends.
    let copies = Vec::from_iter((130_000..200_000).step_by(10_000).map(copies_beside_an_uncommitted_entry));
    assert!(copies.iter().all(|[before, after]| before == after), "{copies:?}");
    assert!(copies.iter().any(|&[before, _]| before > 0), "no entry was copied");
}

/// The number of entries that the leader has copied forward, 2 and 2.5 seconds after its followers have crashed.
fn copies_beside_an_uncommitted_entry(bytes: usize) -> [u64; 2] {
    let mut options = NodeOptions::small(1, 1, seed(136));
    options.shard.wal.retained_bytes_max = 128 << 10;
    let mut cluster = Cluster::start(vec![options; 3]);
    cluster.run_until(MILLIS, |_| false);
    let leads =
        |&node: &usize| groups(&mut cluster, node).replica(FIRST_DATA_GROUP).is_some_and(|it| it.is_leader());
    let leader = (0..3).find(leads).expect("one leads");
    let client = cluster.connect(leader, 0);
    assert_eq!(settled(&mut cluster, client, "SET k 1"), "+OK\r\n");
    cluster.run_until(200, |_| false);
    cluster.send(client, &words(&format!("SET k {}", "x".repeat(bytes))));
    assert!(cluster.run_until(1_000, |cluster| {
        cluster
            .running_cores()
            .filter_map(|core| core.replica(FIRST_DATA_GROUP))
            .any(|it| it.cached_bytes() >= bytes)
    }));
    (0..3).filter(|node| *node != leader).for_each(|node| cluster.crash(node, Pattern::Nothing));
    [2_000, 500].map(|millis| {
        cluster.run_until(millis, |_| false);
        groups(&mut cluster, leader).log().metrics().entries_rewritten
    })
}

#[test]
fn a_log_that_needs_its_room_keeps_nothing_for_it() {
    let (_, snapshots) = come_back(&mut without_one(131, 256 << 10));
    assert!(snapshots > 0);
}

#[test]
fn what_is_damaged_in_the_log_of_its_leader_comes_by_a_snapshot() {
    let mut cluster = without_one(132, ROOMY);
    for node in 0..2 {
        let image = cluster.node_mut(node).and_then(|node| node.disk_mut()).expect("it runs").image_mut();
        for (path, bytes) in image.paths().into_iter().filter(|(path, _)| path.contains("segment-")) {
            (100..bytes).step_by(BLOCK_BYTES).for_each(|offset| image.flip(&path, offset, 0));
        }
    }
    assert!(come_back(&mut cluster).1 > 0);
    let said = [0, 1].map(|node| groups(&mut cluster, node).take_remarks()).concat();
    assert!(
        said.iter().any(|line| line.contains("group 16 cannot be read from the log: log-0000/segment-")),
        "{said:?}"
    );
}

/// All that were there before it have everything, and nothing is written: only its asking keeps the checkpoint.
#[test]
fn a_new_member_may_take_its_time_to_copy_an_idle_group() {
    let mut options = NodeOptions::small(1, 1, seed(133));
    options.shard.snapshot_bytes_per_second = pinion_state::limits::SNAPSHOT_BYTES_PER_SECOND_MIN;
    let mut cluster = Cluster::start(vec![options; 3]);
    cluster.run_until(MILLIS, |_| false);
    let client = cluster.connect(0, 0);
    for key in 0..WRITES {
        assert_eq!(settled(&mut cluster, client, &format!("SET {key} {key:0500}")), "+OK\r\n");
    }
    cluster.run_until(MILLIS, |_| false);
    cluster.replace(2);
    assert!(cluster.run_until(2 * MILLIS, |cluster| cluster.is_whole()));
    assert!(cluster.snapshots() > 0);
}
