//! The properties, bounds and broken variants of the hand-over model.

use pinion_state::Slot;
use pinion_state::catalog::{Phase, Request, Voters};
use stateright::Property;

use super::cluster::{Cluster, State};
use super::committed::{Committed, id_of, index_of};
use super::leader::nodes_in;
use super::log::{Entry, Log};
use super::{Bounds, Bug, FLUSH_POINT, SLOT};
use crate::check::{CAN_FINISH, Hashed, Search, assert_correct, assert_violates};
use crate::product::replica_state::Rows;
use crate::set::Set;

const ONE_OWNER: &str = "one owner";
const WRITE_KEPT: &str = "write kept";
const TRUE_CATALOG: &str = "true catalog";
const ROWS_EXIST: &str = "rows exist";
const SURVIVES_LOSS: &str = "survives a loss";
const SAFE_PROMOTION: &str = "safe promotion";
const SAFE_DELETION: &str = "safe deletion";

const ALL_DONE: &str = "all jobs complete";
const FENCED_AFTER_LOSS: &str = "a node is lost under a fence";
const RESUMES: &str = "a fenced source resumes";
const LATE_ABANDON: &str = "Abandon follows Adopt";
const SECOND_TRY: &str = "Adopt follows the Abandon of an earlier job";
const WRITE_MOVES: &str = "a checkpoint carries the write";
const ROWS_MISSING: &str = "a replica lacks its checkpoint";
const JOINT_AFTER_LOSS: &str = "a node is lost in a joint configuration";
const DELETES: &str = "a removed replica deletes adopted rows";
const RETIRES: &str = "a merged group is retired";

impl Committed {
    fn servers(&self, slot: Slot) -> impl Iterator<Item = &Log> {
        self.logs()
            .map(|(_, log)| log)
            .filter(move |log| log.state().tenure.serves(0) && log.state().owns(slot))
    }

    /// Between jobs, each group serves the range and epoch in the catalog, and the last job's voters stay.
    fn has_true_catalog(&self) -> bool {
        let Some((_, last)) = self.catalog.jobs.last_key_value().filter(|(_, job)| !job.is_running()) else {
            return true;
        };
        let is_routed = |(group, log): (usize, &Log)| {
            let record = &self.catalog.groups[&id_of(group)];
            log.state().slots() == record.slots && log.state().tenure.serves(record.epoch)
        };
        let mut placed = last.groups().filter_map(|group| self.logs[index_of(group)].as_ref());
        self.catalog.is_whole()
            && self.logs().all(is_routed)
            && (last.phase != Phase::Done
                || placed.all(|log| last.voters.as_ref().map(nodes_in) == Some(log.voters)))
    }
}

impl Cluster {
    /// Some live node has the rows of the watched slot, in a replica of any group or in a checkpoint.
    fn has_rows(&self, state: &State) -> bool {
        let moves_slot = |job: usize| {
            let hand_over = &self.committed(state).catalog.jobs[&(job as u64)].hand_over;
            hand_over.as_ref().is_some_and(|it| it.slots.contains(&SLOT.0))
        };
        let has_replica = |(group, log): (usize, &Log)| {
            !state
                .nodes(group, |it| it.rows != Rows::Vacated && log.state_at(it.applied).owns(SLOT))
                .is_empty()
        };
        state.checkpoints.iter().flat_map(|jobs| jobs.iter()).any(moves_slot)
            || self.committed(state).logs().any(has_replica)
    }

    /// In each group, two voters can rebuild the committed state. After the loss of a node, one can.
    fn survives_loss(&self, state: &State) -> bool {
        self.committed(state).logs().all(|(group, log)| {
            let can_replay =
                |node: usize| state.replicas[group][node].can_replay(log, log.end(), state.checkpoints[node]);
            log.all_voters().filter(can_replay).len() + u32::from(state.has_lost_node()) >= 2
        })
    }

    fn has_log(&self, state: &State, condition: impl Fn(&Log) -> bool) -> bool {
        self.committed(state).logs().any(|(_, log)| condition(log))
    }

    fn is_done(&self, state: &State) -> bool {
        let jobs = self.committed(state).catalog.jobs.values();
        jobs.filter(|job| job.phase == Phase::Done).count() == self.bounds.requests.len()
    }
}

pub fn properties() -> Vec<Property<Search<Cluster>>> {
    let (always, sometimes) = (Property::<Search<Cluster>>::always, Property::<Search<Cluster>>::sometimes);
    vec![
        always(ONE_OWNER, |it, Hashed(state, _)| {
            [Slot(0), SLOT].into_iter().all(|slot| it.protocol.committed(state).servers(slot).count() <= 1)
        }),
        always(WRITE_KEPT, |it, Hashed(state, _)| {
            let committed = it.protocol.committed(state);
            committed.servers(SLOT).all(|log| log.has_write == committed.is_write_acknowledged)
        }),
        always(TRUE_CATALOG, |it, state| it.protocol.committed(&state.0).has_true_catalog()),
        always(ROWS_EXIST, |it, state| it.protocol.has_rows(&state.0)),
        always(SURVIVES_LOSS, |it, state| it.protocol.survives_loss(&state.0)),
        always(SAFE_PROMOTION, |_, state| !state.0.has_promoted_early),
        always(SAFE_DELETION, |_, state| !state.0.has_deleted_early),
        sometimes(ALL_DONE, |it, state| it.protocol.is_done(&state.0)),
        sometimes(FENCED_AFTER_LOSS, |it, Hashed(state, _)| {
            state.has_lost_node() && it.protocol.has_log(state, |log| log.state().fence().is_some())
        }),
        sometimes(RESUMES, |it, Hashed(state, _)| {
            it.protocol.has_log(
                state,
                |log| matches!(log.entries.last(), Some(Entry::Release { slots, .. }) if slots.is_empty()),
            )
        }),
        sometimes(LATE_ABANDON, |it, Hashed(state, _)| {
            it.protocol
                .has_log(state, |log| matches!(log.entries[..], [Entry::Adopt { .. }, Entry::Abandon { .. }]))
        }),
        sometimes(SECOND_TRY, |it, Hashed(state, _)| {
            it.protocol
                .has_log(state, |log| matches!(log.entries[..], [Entry::Abandon { .. }, Entry::Adopt { .. }]))
        }),
        sometimes(WRITE_MOVES, |it, Hashed(state, _)| {
            it.protocol
                .has_log(state, |log| matches!(log.entries[..], [Entry::Adopt { has_write: true, .. }]))
        }),
        sometimes(ROWS_MISSING, |_, state| {
            state.0.replicas.iter().flatten().any(|it| it.rows == Rows::Missing)
        }),
        sometimes(JOINT_AFTER_LOSS, |it, Hashed(state, _)| {
            it.protocol.has_log(state, |log| !state.live.has_all(log.outgoing))
        }),
        sometimes(DELETES, |it, Hashed(state, _)| {
            it.protocol.committed(state).logs[2].is_some()
                && !state.nodes(2, |it| it.rows == Rows::Vacated).is_empty()
        }),
        sometimes(RETIRES, |it, Hashed(state, _)| {
            it.protocol.is_done(state) && it.protocol.committed(state).logs[0].is_none()
        }),
    ]
}

/// Node 0 is A.
fn nodes(names: &str) -> Set {
    Set::of(names.bytes().map(|name| usize::from(name - b'A')))
}

const SPLIT: Request = Request::Split { slot: SLOT.0 };
const MERGE: Request = Request::Merge { slot: FLUSH_POINT, keeps_upper: true };

fn place(group: usize, names: &str) -> Request {
    let nodes = nodes(names).iter().map(|node| node as u64).collect();
    Request::Place { group: id_of(group), voters: Voters { nodes, is_pinned: false } }
}

fn jobs(requests: &[Request], laggards: &str, losable: &str) -> Bounds {
    Bounds {
        voters: [nodes("ABC"), nodes("ADE")],
        requests: requests.to_vec(),
        abandons: false,
        has_write: false,
        restarts: false,
        laggards: nodes(laggards),
        losable: nodes(losable),
        bug: None,
    }
}

fn split() -> Bounds {
    Bounds { abandons: true, has_write: true, restarts: true, ..jobs(&[SPLIT], "ABC", "ABC") }
}

fn merge() -> Bounds {
    Bounds {
        voters: [nodes("ABC"), nodes("ABD")],
        abandons: true,
        has_write: true,
        ..jobs(&[MERGE], "ABCD", "ABCD")
    }
}

/// The first job must be abandoned for the second to begin.
fn merge_twice() -> Bounds {
    Bounds { voters: [nodes("ABC"); 2], abandons: true, restarts: true, ..jobs(&[MERGE, MERGE], "C", "A") }
}

fn split_and_move() -> Bounds {
    jobs(&[SPLIT, place(2, "ABD")], "ABCD", "ABCD")
}

fn split_and_shrink() -> Bounds {
    Bounds { restarts: true, ..jobs(&[SPLIT, place(2, "AB")], "ABC", "") }
}

fn split_and_merge_away() -> Bounds {
    jobs(&[SPLIT, MERGE], "C", "ABCDE")
}

fn split_and_merge_back() -> Bounds {
    jobs(&[SPLIT, Request::Merge { slot: SLOT.0, keeps_upper: true }], "ABC", "ABC")
}

fn move_and_return() -> Bounds {
    Bounds { abandons: true, ..jobs(&[place(0, "ABD"), place(0, "ABC")], "ABCD", "ABCD") }
}

#[test]
fn a_split() {
    assert_correct(Cluster::new(split()), &[ALL_DONE, FENCED_AFTER_LOSS, RESUMES, LATE_ABANDON, WRITE_MOVES]);
}

#[test]
fn a_merge_that_moves_a_replica() {
    assert_correct(Cluster::new(merge()), &[RETIRES, WRITE_MOVES, RESUMES, LATE_ABANDON, JOINT_AFTER_LOSS]);
}

#[test]
fn a_merge_after_an_abandoned_one() {
    assert_correct(Cluster::new(merge_twice()), &[RESUMES, SECOND_TRY, ROWS_MISSING]);
}

#[test]
fn a_split_whose_new_group_moves() {
    assert_correct(Cluster::new(split_and_move()), &[ALL_DONE, ROWS_MISSING, JOINT_AFTER_LOSS, DELETES]);
}

#[test]
fn a_split_whose_new_group_drops_a_voter() {
    assert_correct(Cluster::new(split_and_shrink()), &[ALL_DONE, ROWS_MISSING, DELETES]);
}

#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn a_split_whose_new_group_merges_onto_other_nodes() {
    assert_correct(
        Cluster::new(split_and_merge_away()),
        &[ALL_DONE, ROWS_MISSING, JOINT_AFTER_LOSS, DELETES],
    );
}

#[test]
fn a_split_whose_new_group_adopts_the_rest() {
    assert_correct(Cluster::new(split_and_merge_back()), &[RETIRES, ROWS_MISSING, FENCED_AFTER_LOSS]);
}

#[test]
fn a_move_and_its_return() {
    assert_correct(Cluster::new(move_and_return()), &[ALL_DONE, JOINT_AFTER_LOSS]);
}

#[test]
fn each_broken_variant_violates_its_invariant() {
    for (bug, bounds, invariant) in [
        (Bug::LoggedAdoptionCountsAsCopy, split_and_merge_away(), ROWS_EXIST),
        (Bug::LearnerPromotedWithoutRows, merge(), SAFE_PROMOTION),
        (Bug::DeletionIgnoresVoters, split_and_move(), SAFE_DELETION),
        (Bug::VoterLeavesWithTheRows, split_and_shrink(), SURVIVES_LOSS),
        (Bug::AdoptWithoutQuorum, split(), SURVIVES_LOSS),
        (Bug::StagedWithoutOwnRows, split_and_merge_back(), SURVIVES_LOSS),
        (Bug::CheckpointRemovedBeforeFlush, split(), SURVIVES_LOSS),
        (Bug::WriteAfterFence, split(), WRITE_KEPT),
        (Bug::LastDecisionStands, split(), ONE_OWNER),
        (Bug::TargetSkipsAbandon, split(), ONE_OWNER),
        (Bug::EndedJobMovesVoters, move_and_return(), TRUE_CATALOG),
        (Bug::WaitsForCheckpointForever, split_and_shrink(), CAN_FINISH),
    ] {
        assert_violates(Cluster::new(Bounds { bug: Some(bug), ..bounds }), bug, invariant);
    }
}
