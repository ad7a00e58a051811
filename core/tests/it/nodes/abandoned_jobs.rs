//! Jobs that cannot complete must end, and must leave their group as it was.

use pinion_state::catalog::settings::Kind;
use pinion_state::catalog::{Phase, Request};
use pinion_state::membership::Voters;
use pinion_state::placement::Order;
use pinion_state::{Configuration, NodeId};
use pinion_wal::GroupId;

use super::ranges::{QUARTER, options, scene_of, split};
use super::transactions::Scene;
use super::*;

fn place(group: u32, nodes: [u64; 3], is_pinned: bool) -> Request {
    Request::Place { group, voters: Voters { nodes: nodes.into(), is_pinned } }
}

impl Scene {
    fn abandon(&mut self, job: u64) {
        self.request_until(&Request::Abandon { job }, |catalog| catalog.jobs[&job].abandon.is_some());
        assert_eq!(self.finish(job), Phase::Abandoned);
    }

    fn configuration(&mut self, node: usize, group: u32) -> Configuration {
        let machine = self.core_of(node, group).machine(GroupId(group)).expect("the node has the group");
        machine.state().configuration.clone().expect("it has changed once")
    }

    /// The ids of the nodes that shall vote in a group, and whether they are pinned.
    fn placement(&mut self, node: usize, group: u32) -> (Vec<u64>, bool) {
        let goal = self.configuration(node, group).goal();
        (goal.voters.iter().map(|voter| voter.node().0).collect(), goal.is_pinned)
    }
}

/// S4: group 16 has prepared a transaction, and its primary, group 17, has lost its majority.
#[test]
fn a_split_that_cannot_lock_its_group_backs_off_and_can_be_abandoned() {
    let mut scene = scene_of(options(530, 5, 2)).with_locks();
    scene.wait(4_000);
    scene.send(0, "MULTI, INCR @0, SET @2 longer, EXEC");
    while scene.prepared() == 0 {
        scene.cluster.step();
    }
    (3..5).for_each(|node| scene.cluster.crash(node, Pattern::Nothing));
    let job = scene.begin(&split(QUARTER));
    scene.wait(3_600);
    assert_eq!((scene.prepared(), scene.catalog().jobs[&job].phase), (1, Phase::Handing));
    let (end, mut stalls) = (scene.cluster.now().plus_millis(3_000), 0);
    while scene.cluster.now() < end {
        let sent = scene.cluster.now();
        assert_eq!(scene.ask(1, "GET @1"), "$-1");
        stalls += u32::from(scene.cluster.now() > sent.plus_millis(100));
        scene.wait(200);
    }
    assert!(stalls <= 1, "reads of a free key waited {stalls} times");

    scene.abandon(job);
    assert_eq!((scene.ask(0, "INCR @1"), scene.prepared()), (":1".to_owned(), 1));
    (3..5).for_each(|node| scene.cluster.restart(node));
    scene.run(&split(QUARTER));
    scene.check_settled();
}

#[test]
fn only_a_complete_move_changes_the_pin() {
    let mut scene = scene_of(options(531, 4, 1));
    scene.cluster.crash(3, Pattern::Nothing);
    let job = scene.begin(&place(16, [1, 2, 4], true));
    scene.await_state(0, 16, |state| state.configuration.as_ref().is_some_and(|it| !it.learners.is_empty()));
    scene.abandon(job);
    assert_eq!(scene.placement(0, 16), (vec![1, 2, 3], false));
    scene.cluster.restart(3);
    for is_pinned in [true, false] {
        scene.run(&place(16, [1, 2, 4], is_pinned));
        assert_eq!(scene.placement(0, 16), (vec![1, 2, 4], is_pinned));
    }
}

/// Node 2 leads group 17 on core 1. Its catalog stands still, because core 0 is paused.
#[test]
fn a_leader_with_an_old_catalog_does_not_repeat_a_move() {
    let mut scene = scene_of(options(532, 5, 2));
    // Core 1 would hand the group over after one election timeout.
    scene.set(&[("election-timeout", 10_000)]);
    scene.wait(4_000);
    let job = scene.begin(&place(17, [1, 3, 4], false));
    while scene.core_of(2, 17).catalog().is_none_or(|catalog| catalog.next_job <= job) {
        scene.cluster.step();
    }
    scene.cluster.node_mut(2).expect("it runs").pause(0, 2 * MILLIS);
    scene.wait(3_000);
    assert_eq!(scene.catalog().jobs[&job].phase, Phase::Done);

    let (seen, order) = (scene.configuration(2, 17).index, Order::Move(NodeId(1), NodeId(2)));
    let core = scene.core_of(2, 17);
    assert!(core.catalog().is_some_and(|catalog| catalog.jobs[&job].phase == Phase::Placing));
    core.place(GroupId(17), seen, order).expect("node 2 leads");
    scene.wait(3_000);
    assert_eq!(scene.placement(2, 17), (vec![2, 3, 4], true));
}

/// Node 3 reports to the scheduler, which moves to node 4, but it reaches no voter of the group.
#[test]
fn a_repair_without_progress_is_abandoned_and_goes_to_another_node() {
    let mut scene = scene_of(options(533, 5, 1));
    scene.run(&place(16, [1, 2, 3], false));
    scene.set(&[("report-interval", 200), ("dead-after", 2_000), ("free-bytes-min", 0)]);
    for (from, to) in [(0, 3), (3, 0), (1, 3), (3, 1)] {
        scene.cluster.cut(from, to, 4 * MILLIS);
    }
    scene.wait(5_000);
    scene.cluster.crash(2, Pattern::Nothing);
    let repairs = |cluster: &Cluster| {
        let jobs = cluster.catalog().expect("a node runs").jobs.values();
        let repairs = jobs.filter(|job| job.kind == Some(Kind::Repair));
        Vec::from_iter(repairs.filter_map(|job| Some((job.phase, job.voters.clone()?.nodes))))
    };
    scene
        .cluster
        .run_until(2 * MILLIS, |cluster| repairs(cluster).iter().any(|(phase, _)| *phase == Phase::Done));
    assert_eq!(repairs(&scene.cluster), [(Phase::Abandoned, vec![1, 2, 4]), (Phase::Done, vec![1, 2, 5])]);
}
