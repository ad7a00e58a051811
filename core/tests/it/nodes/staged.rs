//! Parallel commits. The coordinator is node 0, the secondary is on node 1, and the primary on node 2.

use pinion_state::transaction::RecordState;

use super::leadership::slow_disk;
use super::transactions::Scene;
use super::*;

const BLOCK: &str = "MULTI, INCR @1, INCR @2, SET {@2}filler 12345678, EXEC";

#[test]
fn an_acknowledged_commit_outlasts_all_nodes_without_a_decision() {
    let mut scene = Scene::locking(430);
    (0..3).for_each(|node| slow_disk(&mut scene.cluster, node, 20));
    assert_eq!(scene.ask(0, BLOCK), "+OK *3 :1 :1 +OK");
    assert_eq!(scene.open_transactions(|open| matches!(open.record_state, RecordState::Prepared { .. })), 2);
    (0..3).for_each(|node| scene.cluster.crash(node, Pattern::Nothing));
    (0..3).for_each(|node| scene.cluster.restart(node));
    scene.wait(MILLIS);
    assert_eq!(scene.ask(1, "MGET @1 @2"), "*2 1 1");
}

/// Starts the block. Its lock on key 2 waits for a slow write, so it has sent no record yet.
fn lock_secondary(scene: &mut Scene) -> ClusterClient {
    (0..3).for_each(|node| slow_disk(&mut scene.cluster, node, 30));
    scene.send(2, "SET @2 0");
    scene.pass(5);
    let client = scene.send(0, BLOCK);
    scene.pass(5);
    client
}

#[test]
fn recovery_aborts_if_a_prepare_is_lost() {
    let mut scene = Scene::locking(431);
    lock_secondary(&mut scene);
    scene.cluster.cut(0, 1, 3_000);
    scene.wait(400);
    assert_eq!(
        (
            scene.open_transactions(|open| matches!(open.record_state, RecordState::Prepared { .. })),
            scene.prepared()
        ),
        (1, 0)
    );
    scene.cluster.crash(0, Pattern::Nothing);
    assert_eq!(scene.ask(1, "MGET @1 @2"), "*2 $-1 0");
}

#[test]
fn a_coordinator_learns_that_recovery_has_committed() {
    let mut scene = Scene::locking(432);
    let client = lock_secondary(&mut scene);
    scene.cluster.cut(1, 0, 900);
    scene.wait(700);
    assert_eq!(scene.open_transactions(|open| matches!(open.record_state, RecordState::Committed { .. })), 1);
    scene.cluster.reset(0);
    assert_eq!(scene.replies(client).as_deref(), Some("+OK *3 :1 :1 +OK"));
}

/// T9
#[cfg(debug_assertions)]
#[test]
fn bugs_of_parallel_commits_are_caught() {
    for (bug, test) in [
        ("staged-commit-aborted", "an_acknowledged_commit_outlasts_all_nodes_without_a_decision"),
        ("incomplete-stage-committed", "recovery_aborts_if_a_prepare_is_lost"),
        ("lost-stage-means-aborted", "a_coordinator_learns_that_recovery_has_committed"),
    ] {
        pinion_io::planted::assert_caught(bug, &[&format!("nodes::staged::{test}")]);
    }
}
