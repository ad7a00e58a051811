//! Replicas that have logged the `Adopt` of a hand-over, but never had its checkpoint.

use std::ops::RangeInclusive;

use pinion_shard::catalog::{Phase, Request, Voters};
use pinion_shard::limits::{CHECKPOINT_WAIT_MS, SNAPSHOT_BYTES_PER_SECOND_MIN};
use pinion_shard::{GroupId, ReplicaStatus};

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

fn place(group: u32, nodes: &[usize]) -> Request {
    let nodes = nodes.iter().map(|node| *node as u64 + 1).collect();
    Request::Place { group, voters: Voters { nodes, is_pinned: true } }
}

/// A cluster with slow snapshots, and with keys in the second quarter of the slots.
fn filled(default: u64, nodes: usize, groups: u32, placements: &[Request]) -> Scene {
    let mut options = options(default, nodes, groups);
    for (node, options) in options.iter_mut().enumerate() {
        options.cores = 1;
        options.rows.table_bytes = 1 << 20;
        options.shard.snapshot_bytes_per_second = SNAPSHOT_BYTES_PER_SECOND_MIN;
        options.shard.is_drained = node != A;
    }
    let mut scene = scene_of(options);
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

    fn votes(&mut self, node: usize, group: u32) -> bool {
        self.status(node, group).is_some_and(|status| status.votes)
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
        let configuration = scene.core_of(A, 17).machine(GroupId(17)).unwrap().state().configuration.clone();
        if configuration.is_some_and(|it| it.voters.len() == 4 && it.outgoing.is_empty()) {
            assert!([D, E].into_iter().any(|node| scene.votes(node, 17) && scene.stores_keys(node, 17)));
            return;
        }
    }
    panic!("B never leaves");
}

/// S7: C has missed the first merge, and B misses the second. C has only the checkpoint of the second.
#[test]
fn a_merge_waits_for_a_quorum_that_holds_both_ranges() {
    let mut scene = filled(522, 3, 4, &[]);
    scene.cluster.crash(C, Pattern::Nothing);
    scene.run(&merge(QUARTER));
    scene.check_settled();
    scene.cluster.restart(C);
    scene.cluster.crash(B, Pattern::Nothing);
    scene.wait(CHECKPOINT_WAIT_MS / 2);
    let job = scene.begin(&merge(2 * QUARTER));
    scene.pass_phase(job, Phase::Handing);
    assert!(scene.catalog().jobs[&job].abandon.is_some() || scene.stores_keys(C, 16));
    scene.cluster.restart(B);
    scene.assert_keys_survive_the_loss_of(A);
}

/// D3: after a pause, the end of the wait for the checkpoint and new entries share a turn.
#[test]
fn a_replica_that_missed_a_merge_is_repaired_under_load() {
    let mut scene = filled(523, 3, 4, &[]);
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
