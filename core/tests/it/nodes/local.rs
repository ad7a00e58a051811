//! Reads and transactions whose groups are led by the core of their client.

use pinion_state::FIRST_DATA_GROUP;
use pinion_state::operation::transaction::Fetch;
use pinion_state::operation::{Encode, Sequence};
use pinion_testkit::disk::PATTERNS;

use super::leadership::{groups, keys_led, slow_disk, spread};
use super::transactions::Scene;
use super::*;

/// A node with one core, and a key in each of its three groups.
pub fn single(seed: u64) -> Scene {
    let mut cluster = Cluster::start(vec![NodeOptions::small(1, 3, seed)]);
    cluster.run_until(3_000, |_| false);
    let keys = keys_led(&mut cluster, 0).try_into().expect("it leads all groups");
    Scene::of(cluster, keys).with_locks()
}

/// Waits no longer than asked. The end of a cut that affects nothing keeps the time from jumping further.
pub fn wait(scene: &mut Scene, millis: u64) {
    let end = scene.cluster.now().plus_millis(millis);
    scene.cluster.cut(0, 0, millis);
    scene.cluster.run_until(millis, |cluster| cluster.now() >= end);
}

fn transactions(scene: &Scene) -> u64 {
    scene.cluster.node(0).expect("it runs").machines().map(|core| core.counted().transactions).sum()
}

#[test]
fn reads_of_several_groups_need_no_transaction() {
    let mut scene = single(730);
    scene.ask(0, "SET @2 flushed, FLUSHDB, SET @0 a, RPUSH @1 b, SWAPDB 0 1, SET @1 c");
    let before = transactions(&scene);
    assert_eq!(scene.ask(0, "SELECT 1, MGET @2 @1 @0 @0, EXISTS @2 @1 @0 @0"), "+OK *4 $-1 $-1 a a :3");
    assert_eq!(scene.ask(0, "SET @0 d, MGET @0 @1, SET @1 e, MGET @0 @1"), "+OK *2 d c +OK *2 d e");
    assert_eq!(transactions(&scene), before);
}

/// T11
#[test]
fn a_local_read_waits_until_a_committed_transaction_is_resolved() {
    for (node, other) in [(0, 1), (1, 2), (2, 0)] {
        let mut scene = Scene::locking(731);
        slow_disk(&mut scene.cluster, node, 120);
        assert_eq!(scene.ask(other, &format!("MSET @{node} 1 @{other} longer")), "+OK");
        assert_eq!(scene.ask(node, &format!("MGET @{node} @{node}")), "*2 1 1");
    }
}

#[test]
fn a_deposed_leader_answers_no_local_read() {
    let mut scene = Scene::locking(732);
    assert_eq!(scene.ask(0, "SET @0 old, MGET @0 @0"), "+OK *2 old old");
    scene.cluster.node_mut(0).expect("it runs").pause(0, 8_000);
    [1, 2].into_iter().for_each(|node| scene.cluster.cut(node, 0, 8_500));
    wait(&mut scene, 5_000);
    assert_eq!(scene.ask(1, "SET @0 new"), "+OK");
    assert_eq!(scene.ask(0, "MGET @0 @0"), "*2 new new");
}

/// T6: a slow write holds the time of one group back.
#[test]
fn a_local_read_finds_no_key_that_was_seen_expired() {
    let mut scene = single(733);
    scene.ask(0, "SET @0 v PX 60");
    slow_disk(&mut scene.cluster, 0, 240);
    scene.send(0, "SET {@1}other v");
    groups(&mut scene.cluster, 0).set_reaping(false);
    wait(&mut scene, 100);
    assert_eq!(scene.ask(0, "GET @0, MGET @0 @1"), "$-1 *2 $-1 $-1");
}

/// The entries that node 0 appends to its data groups in the first turn that appends any.
fn first_entries(cluster: &mut Cluster) -> u64 {
    let entries = |cluster: &mut Cluster| {
        let groups = groups(cluster, 0);
        let replicas = groups.ids().filter(|id| *id >= FIRST_DATA_GROUP).filter_map(|id| groups.replica(id));
        replicas.map(|replica| replica.last().index.0).sum::<u64>()
    };
    let (before, client) = (entries(cluster), cluster.connect(0, 0));
    let keys = keys_led(cluster, 0);
    cluster.send(client, &words(&format!("MSETNX {} v", keys.join(" v "))));
    assert!(cluster.run_until(MILLIS, |cluster| entries(cluster) > before));
    entries(cluster) - before
}

#[test]
fn only_groups_without_other_voters_log_all_records_at_once() {
    assert_eq!(first_entries(&mut single(734).cluster), 5, "two prepares, the commit and two resolves");
    let mut cluster = spread(734);
    // Node 0 gets the oracle, so that no record waits for its timestamp.
    let node = groups(&mut cluster, 0).layout().node;
    (0..3).for_each(|at| _ = groups(&mut cluster, at).pin_leader(pinion_state::CLOCK_GROUP, Some(node)));
    cluster.run_until(MILLIS, |_| false);
    assert_eq!(first_entries(&mut cluster), 2, "a prepare and the staged record");
}

/// T11
#[test]
fn every_prefix_of_those_records_leaves_the_transaction_whole_or_absent() {
    let (mut scene, mut outcomes) = (single(735), std::collections::BTreeSet::new());
    scene.ask(0, "MSET @0 0 @1 0 @2 0");
    let mut count = 0;
    for round in 0..150 {
        // Each record fills some blocks, and each group becomes the primary.
        let filler =
            |at| format!("SET {{@{at}}}filler {}", "x".repeat(4_000 + (round + at) % 3 * 700 + round * 29));
        let block = format!("MULTI, INCR @0, INCR @1, INCR @2, {}, EXEC", [0, 1, 2].map(filler).join(", "));
        let (before, client) = (groups(&mut scene.cluster, 0).log().appended(), scene.send(0, &block));
        scene.cluster.run_until(MILLIS, |cluster| groups(cluster, 0).log().appended() > before);
        (0..round % 7).for_each(|_| _ = scene.cluster.step());
        let is_answered = scene.cluster.take_received(client).expect("it runs").contains(&b'*');
        scene.cluster.crash(0, PATTERNS[round % PATTERNS.len()]);
        scene.cluster.restart(0);
        wait(&mut scene, 100);
        let (is_in_doubt, seen) = (scene.prepared() > 0, scene.ask(0, "MGET @0 @1 @2"));
        let is_committed = is_answered || seen != format!("*3 {count} {count} {count}");
        count += usize::from(is_committed);
        assert_eq!(seen, format!("*3 {count} {count} {count}"), "round {round}");
        outcomes.insert((is_in_doubt, is_committed));
    }
    assert!(outcomes.contains(&(true, false)) && outcomes.contains(&(false, true)), "{outcomes:?}");
}

/// T9: the lease on key 0 ends during a pause, while the transaction waits for key 1.
#[test]
fn no_record_follows_one_whose_locks_have_ended() {
    for (first, second) in [("a", "longer"), ("longer", "a")] {
        let mut scene = single(736);
        scene.ask(0, "MSET @0 old @1 old");
        slow_disk(&mut scene.cluster, 0, 120);
        scene.send(0, "PINION ORDER RELAXED, SET {@0}other v, SET @1 v");
        wait(&mut scene, 5);
        let client = scene.send(0, &format!("MSET @0 {first} @1 {second}"));
        wait(&mut scene, 5);
        let core = groups(&mut scene.cluster, 0);
        let lock = core.locks().into_iter().find(|lock| lock.state == "running").expect("key 0 is locked");
        let fetch = Fetch { id: &lock.id, rows: Sequence::pack([], &mut Vec::new()), bytes_max: 0 }.encode();
        let loan = core.lend_rows(lock.group, fetch.as_operation());
        assert_eq!(loan.strong_count(), 1);
        scene.cluster.node_mut(0).expect("it runs").pause(0, 1_000);
        wait(&mut scene, 1_005);
        assert_eq!(loan.strong_count(), 0, "the loan ends with the lock");
        assert_eq!(scene.replies(client).as_deref(), Some("+OK"));
        assert_eq!(scene.ask(0, "MGET @0 @1"), format!("*2 {first} {second}"));
    }
}

/// Some blocks are cached and others are not, so scans change from lent rows to pages on their way.
#[test]
fn a_transaction_scans_rows_that_are_partly_on_disk() {
    let mut scene = single(737);
    let members = Vec::from_iter((0..300).map(|at| format!("{at:040}")));
    let (all, reversed) = (members.join(" "), Vec::from_iter(members.iter().rev().cloned()).join(" "));
    scene.ask(
        0,
        &format!("SELECT 1, SADD @0 {all}, ZADD @1 0 {}, RPUSH @2 {all}, SWAPDB 0 1", members.join(" 0 ")),
    );
    groups(&mut scene.cluster, 0).flush();
    scene.wait(500);
    scene.cluster.crash(0, Pattern::Nothing);
    scene.cluster.restart(0);
    scene.wait(500);
    scene.ask(0, "SSCAN @0 0 COUNT 50, ZREVRANGE @1 0 50, LRANGE @2 0 50");
    let replies = scene.ask(0, "MULTI, SORT_RO @0 ALPHA, ZREVRANGE @1 0 -1, LRANGE @2 0 -1, EXEC");
    assert_eq!(replies, format!("+OK *3 *300 {all} *300 {reversed} *300 {all}"));
}

#[cfg(debug_assertions)]
#[test]
fn planted_bugs_of_local_access_are_caught() {
    pinion_io::planted::assert_caught(
        "local-read-without-lease",
        &["nodes::local::a_deposed_leader_answers_no_local_read"],
    );
}
