//! Replicas that have logged the `Adopt` of a hand-over, but never had its checkpoint.
#![expect(clippy::unwrap_used, reason = "a missing node or replica fails the test")]

use std::ops::RangeInclusive;

use pinion_io::disk::OpKind;
use pinion_shard::ReplicaStatus;
use pinion_state::catalog::{Phase, Request};
use pinion_state::limits::SNAPSHOT_BYTES_PER_SECOND_MIN;
use pinion_state::membership::Voters;
use pinion_testkit::disk::{Fault, Faults, Rule};
use pinion_wal::GroupId;

use super::ranges::{QUARTER, merge, options, scene_of, split};
use super::transactions::Scene;
use super::*;

const A: usize = 0;
const B: usize = 1;
const C: usize = 2;
const D: usize = 3;
const E: usize = 4;
/// A snapshot of these keys takes about 3 seconds.
const KEYS: RangeInclusive<u32> = 1..=100;
const VALUE_BYTES: usize = 2_000;
/// How long a replica waits for a missing checkpoint.
const CHECKPOINT_WAIT_MS: u64 = 2_000;

fn place(group: u32, nodes: &[usize]) -> Request {
    let nodes = nodes.iter().map(|node| *node as u64 + 1).collect();
    Request::Place { group, voters: Voters { nodes, is_pinned: true } }
}

/// A cluster with slow snapshots, and with keys in the second quarter of the slots.
fn filled(default: u64, nodes: usize, groups: u32, placements: &[Request]) -> Scene {
    let mut options = options(default, nodes, groups);
    for options in &mut options {
        options.cores = 1;
        // A replica that returns gets the entries that it has missed, and no snapshot.
        options.shard.wal.retained_bytes_max = 64 << 20;
        options.shard.append_bytes_max = 1;
        options.rows.table_bytes = 1 << 20;
        options.shard.snapshot_bytes_per_second = SNAPSHOT_BYTES_PER_SECOND_MIN;
    }
    let mut scene = scene_of(options);
    // A leads all its groups.
    (0..nodes).for_each(|node| scene.core_of(node, 0).set_leading(node != A, true));
    placements.iter().for_each(|request| scene.run(request));
    let mut rng = fastrand::Rng::with_seed(seed(default));
    for key in KEYS {
        let value: String = std::iter::repeat_with(|| rng.alphanumeric()).take(VALUE_BYTES).collect();
        assert_eq!(scene.ask(A, &format!("SET {{@1}}{key} {value}")), "+OK");
    }
    scene.wait(1_000);
    scene
}

impl Scene {
    fn status(&mut self, node: usize, group: u32) -> Option<ReplicaStatus> {
        self.core_of(node, group).statuses(GroupId(group)..GroupId(group + 1)).next()
    }

    fn stores_keys(&mut self, node: usize, group: u32) -> bool {
        self.status(node, group).is_some_and(|status| status.bytes as usize > KEYS.count() * VALUE_BYTES / 2)
    }

    fn fail_reads_of_checkpoints(&mut self, node: usize, fault: Fault) {
        let path_part = "handover".to_owned();
        let rules = vec![Rule { kind: Some(OpKind::Read), path_part, nth: 1, for_ever: true, fault }];
        self.cluster
            .node_mut(node)
            .unwrap()
            .disk_mut()
            .unwrap()
            .set_faults(Faults { rules, ..Faults::default() });
    }

    /// Runs until a job has left the phases up to `phase`.
    fn pass_phase(&mut self, job: u64, phase: Phase) {
        let has_passed = |cluster: &mut Cluster| cluster.catalog().unwrap().jobs[&job].phase > phase;
        assert!(self.cluster.run_until(4 * MILLIS, has_passed), "{:?}", self.catalog());
    }

    fn assert_keys_survive_the_loss_of(&mut self, node: usize) {
        self.cluster.crash(node, Pattern::Nothing);
        self.wait(2 * MILLIS);
        let keys: String = KEYS.map(|key| format!(" {{@1}}{key}")).collect();
        assert_eq!(self.ask(C, &format!("EXISTS{keys}")), format!(":{}", KEYS.count()));
    }
}

/// M2: C is down, so the log of the new group keeps its `Adopt`, and D and E get that instead of a snapshot.
#[test]
fn a_merge_promotes_only_replicas_that_hold_the_rows() {
    let mut scene = filled(520, 5, 2, &[place(16, &[A, B, C]), place(17, &[A, D, E])]);
    scene.cluster.crash(C, Pattern::Nothing);
    scene.run(&split(QUARTER));
    let job = scene.begin(&Request::Merge { slot: 2 * QUARTER, keeps_upper: true });
    scene.pass_phase(job, Phase::Placing);
    for node in [D, E] {
        assert!(scene.stores_keys(node, 18), "node {node} was promoted without the rows");
    }
    scene.cluster.restart(C);
    scene.wait(1_000);
    scene.assert_keys_survive_the_loss_of(A);
}

/// M2: D and E are voters already, so no promotion waits for them.
#[test]
fn voters_leave_only_when_a_majority_of_the_others_holds_the_rows() {
    let mut scene = filled(521, 5, 2, &[place(16, &[A, B, C, D, E]), place(17, &[A, B, C, D, E])]);
    [D, E].into_iter().for_each(|node| scene.cluster.crash(node, Pattern::Nothing));
    scene.run(&Request::Merge { slot: 2 * QUARTER, keeps_upper: true });
    scene.check_settled();
    [D, E].into_iter().for_each(|node| scene.cluster.restart(node));
    scene.wait(500);
    scene.cluster.dismiss(B);
    for _ in 0..4 * MILLIS / 10 {
        scene.wait(10);
        let configuration = scene.core_of(C, 17).machine(GroupId(17)).unwrap().state().configuration.clone();
        if configuration.is_some_and(|it| it.voters.len() < 5 && it.outgoing.is_empty()) {
            assert!([D, E].into_iter().any(|node| scene.stores_keys(node, 17)));
            return;
        }
    }
    panic!("B never leaves: {:?}", scene.status(C, 17));
}

/// S7: C links the checkpoint of a second merge before its log has reached the first, which it has missed.
#[test]
fn a_merge_waits_for_a_quorum_that_holds_both_ranges() {
    let mut scene = filled(522, 3, 4, &[]);
    scene.cluster.crash(C, Pattern::Nothing);
    for _ in 0..1_000 {
        scene.ask(A, "INCR @0");
    }
    scene.run(&merge(QUARTER));
    scene.check_settled();
    // An I/O error would mark the disk as failing, and end the job before C returns.
    scene.fail_reads_of_checkpoints(B, Fault::Short);
    let job = scene.begin(&merge(2 * QUARTER));
    scene.await_state(A, 18, |state| state.fence().is_some());
    scene.cluster.restart(C);
    scene.cluster.node_mut(C).unwrap().set_delay(100_000);
    scene.pass_phase(job, Phase::Handing);
    let slots = scene.core_of(C, 16).machine(GroupId(16)).unwrap().state().slots();
    assert!(
        scene.catalog().jobs[&job].abandon.is_some() || slots.contains(&QUARTER),
        "only A has both ranges"
    );
    scene.assert_keys_survive_the_loss_of(A);
}

/// D3: after a pause, the end of the wait for the checkpoint and new entries share a turn.
#[test]
fn a_replica_that_missed_a_merge_is_repaired_under_load() {
    // A receive brings a random number of bytes, so not every seed has an entry in that turn.
    (530..535).for_each(return_under_load);
}

fn return_under_load(default: u64) {
    let mut scene = filled(default, 3, 4, &[]);
    scene.cluster.crash(C, Pattern::Nothing);
    scene.run(&merge(QUARTER));
    scene.check_settled();
    scene.cluster.restart(C);
    for _ in 0..2 * CHECKPOINT_WAIT_MS / 100 {
        scene.cluster.node_mut(C).unwrap().pause(0, 95);
        let end = scene.cluster.now().plus_millis(100);
        while scene.cluster.now() < end {
            scene.send(A, "INCR @0");
            scene.wait(10);
        }
    }
    scene.wait(MILLIS);
    let status = scene.status(C, 16).unwrap();
    assert_eq!((status.refuses, status.lacks_rows), (None, false));
    scene.assert_keys_survive_the_loss_of(B);
}

/// D3
#[test]
fn a_replica_that_cannot_read_its_checkpoint_is_repaired() {
    for restarts in [false, true] {
        let mut scene = filled(524, 3, 4, &[]);
        scene.fail_reads_of_checkpoints(C, Fault::Error(libc::EIO));
        scene.run(&merge(QUARTER));
        // This entry records in C's log that `Adopt` is committed.
        scene.ask(A, "INCR @0");
        scene.wait(100);
        assert!(!scene.stores_keys(C, 16), "the fault had no effect");
        if restarts {
            scene.cluster.crash(C, Pattern::Everything);
            scene.cluster.restart(C);
        }
        scene.wait(MILLIS);
        assert!(scene.stores_keys(C, 16));
    }
}

/// M5: a node that starts during a series of moves may never see a moment without one.
#[test]
fn a_node_is_ready_throughout_a_move_to_it() {
    let mut scene = filled(525, 4, 4, &[place(17, &[A, B, C])]);
    let job = scene.begin(&place(17, &[A, B, D]));
    let has_ended = scene.cluster.run_until(4 * MILLIS, |cluster| {
        assert!(cluster.node(D).unwrap().serves());
        !cluster.catalog().unwrap().jobs[&job].is_running()
    });
    assert!(has_ended && scene.stores_keys(D, 17));
}

/// M5
#[test]
fn a_split_does_not_make_a_replacement_ready_early() {
    let mut scene = filled(526, 3, 4, &[]);
    scene.cluster.replace(C);
    assert!(scene.cluster.run_until(MILLIS, |cluster| cluster.node(C).is_some()));
    scene.begin(&split(QUARTER + 1));
    assert!(!scene.stores_keys(C, 17), "the copy is too fast");
    assert!(scene.cluster.run_until(4 * MILLIS, |cluster| cluster.node(C).unwrap().serves()));
    assert!(scene.core_of(C, 17).replica(GroupId(17)).unwrap().is_voter());
}

#[cfg(debug_assertions)]
#[test]
fn planted_bugs_of_adoptions_are_caught() {
    let tests: [(&str, fn()); 4] = [
        ("logged-adoption-counts-as-copy", a_merge_promotes_only_replicas_that_hold_the_rows),
        ("voter-leaves-with-the-rows", voters_leave_only_when_a_majority_of_the_others_holds_the_rows),
        ("staged-without-own-rows", a_merge_waits_for_a_quorum_that_holds_both_ranges),
        ("repair-begins-late", a_replica_that_missed_a_merge_is_repaired_under_load),
    ];
    super::hand_overs::assert_caught(&tests);
}
