//! The planner against a model of the cluster.

mod capacity;
mod history;
mod model;

use model::{MIB, Model};
use pinion_state::catalog::settings::{KINDS, Kind};

use super::Health;
use super::view::{Action, Running};

/// S9.
#[test]
fn a_thousand_nodes_converge_and_then_plan_nothing() {
    let (mut model, mut rng) = (Model::new(990, 5, 100_000, 2), fastrand::Rng::with_seed(1));
    model.add_nodes(10, 5);
    (model.settings.jobs, model.settings.moves_per_node) = ([100_000; KINDS], 1_000);
    model.slots.fill_with(|| [rng.u64(100..300) * MIB, rng.u64(..400)]);
    for _ in 0..50 {
        let [large, hot] = [(); 2].map(|()| rng.usize(..200_000));
        (model.slots[large][0], model.slots[hot][1]) = (1_000 * MIB, 12_000);
    }
    model.slots[5_000..5_400].fill([MIB, 0]);
    model.cluster.ranges_chosen = 1;
    (model.cluster.nodes[7].health, model.cluster.nodes[500].is_leaving) = (Health::Dead, true);
    model.cluster.nodes[100].zone = "z1".into();
    model.cluster.nodes.iter_mut().for_each(|node| node.cores = 1);

    model.converge(20);
    assert_eq!((model.replicas_on(7), model.replicas_on(500)), (0, 0));
    assert!(model.has_distinct_zones() && model.cluster.ranges.iter().all(|range| range.voters.len() == 3));
    assert!(model.deviation(|range| range.bytes) <= 25 && model.deviation(|range| range.reads) <= 25);
    assert!([Kind::Zone, Kind::SizeSplit, Kind::Merge].iter().all(|kind| model.count(*kind) > 0));
    // The ten new nodes need about 3,000 of the 300,000 replicas.
    assert!(model.jobs.iter().sum::<usize>() < 6_000, "{:?}", model.jobs);
    assert_eq!(model.plan(), Default::default());
}

/// S9: from any state, and also when the measurements fluctuate afterwards.
#[test]
fn random_clusters_converge_and_ignore_noise() {
    for seed in 0..60 {
        let mut rng = fastrand::Rng::with_seed(seed);
        let zones = rng.usize(..5);
        let mut model = Model::new(rng.usize(1..8), zones, rng.u32(1..20), 16);
        model.add_nodes(rng.usize(..4), zones);
        model.cluster.replication_factor = rng.usize(3..=5);
        model.slots.fill_with(|| [(MIB << rng.u8(..9)) * rng.u64(..2), (1 << rng.u8(..14)) * rng.u64(..2)]);
        println!("seed {seed}");
        model.converge(200);
        let (before, exact) = (model.jobs.iter().sum::<usize>(), model.slots.clone());
        let mut late = 0;
        for round in 0..60 {
            model.slots = exact.iter().map(|slot| slot.map(|it| it * rng.u64(97..=103) / 100)).collect();
            let plan = model.plan();
            model.apply(&plan.decisions);
            late += if round >= 40 { plan.decisions.len() } else { 0 };
        }
        assert!(late <= 2, "{late} late jobs, {before} before the noise, {:?} in all", model.jobs);
    }
}

#[test]
fn one_node_grows_to_five_loses_one_and_shrinks_again() {
    let mut model = Model::new(1, 0, 1, 1_024);
    (0..).zip(&mut model.slots).for_each(|(rank, slot)| *slot = [8 * MIB, 400_000 / (rank + 20)]);
    model.converge(20);
    assert!(model.count(Kind::LoadSplit) > 0 && model.count(Kind::CoreBalance) > 0, "{:?}", model.jobs);

    model.add_nodes(4, 0);
    model.converge(100);
    let deviations = [model.deviation(|range| range.bytes), model.deviation(|range| range.reads)];
    assert!(deviations.iter().all(|percent| *percent <= 25), "{deviations:?}");

    model.cluster.nodes[1].health = Health::Dead;
    model.converge(100);
    assert!(model.replicas_on(1) == 0 && model.cluster.ranges.iter().all(|range| range.voters.len() == 3));

    model.slots.fill([0, 0]);
    model.converge(100);
    assert_eq!(model.cluster.ranges.len(), 4 * usize::from(model::CORES));
}

/// S8.
#[test]
fn a_hot_slot_is_isolated_once() {
    let mut model = Model::new(3, 0, 1, 1_024);
    model.slots.fill([1, 1]);
    model.slots[700][1] = 1_000_000;
    model.settings.ranges_min = Some(1);
    model.converge(10);
    let bounds: Vec<_> = model.cluster.ranges.iter().map(|range| range.bounds.clone()).collect();
    assert_eq!(bounds, [0..700, 700..701, 701..1_024]);
    assert_eq!((model.count(Kind::LoadSplit), model.count(Kind::Merge)), (2, 0));
}

/// S8.
#[test]
fn a_split_is_not_undone_until_the_range_is_much_smaller_and_has_been_cold() {
    let mut model = Model::new(1, 0, 1, 2);
    model.settings.ranges_min = Some(1);
    let mut ranges_at = |mebibytes: u64, load: u64| {
        model.slots.fill([mebibytes * MIB / 2, load / 2]);
        model.converge(5);
        model.cluster.ranges.len()
    };
    let by_size = [1_000, 1_100, 1_000, 300, 200, 1_000].map(|mebibytes| ranges_at(mebibytes, 0));
    assert_eq!(by_size, [1, 2, 2, 2, 1, 1]);
    assert_eq!([9_000, 11_000, 9_000, 3_000].map(|load| ranges_at(1, load)), [1, 2, 2, 2]);
    model.slots.fill([0, 0]);
    model.now_ms += model.settings.cooldown_ms - 1;
    assert_eq!(model.plan_now().decisions, []);
    assert_eq!(model.plan().decisions[0].kind, Kind::Merge);
}

#[test]
fn evenly_loaded_and_idle_bootstrap_groups_stay() {
    for slot in [[0, 0], [MIB, 100_000]] {
        let mut model = Model::new(1, 0, 8, 16);
        model.cluster.ranges[..4].iter_mut().for_each(|range| range.voters[0].core = Some(1));
        model.slots.fill(slot);
        assert_eq!(model.plan().decisions, []);
    }
}

/// A cluster in which every kind has something to do.
fn troubled() -> Model {
    let mut model = Model::new(12, 4, 96, 4);
    model.add_nodes(3, 4);
    model.settings.moves_per_node = 20;
    (model.cluster.nodes[0].health, model.cluster.nodes[3].is_leaving) = (Health::Dead, true);
    model.cluster.nodes[8].zone = "z1".into();
    model.slots.iter_mut().for_each(|slot| slot[1] = 2_000);
    model.slots[16][0] = 2_000 * MIB;
    model.slots[20..24].fill([MIB, 50_000]);
    model.slots[64..80].fill([0, 0]);
    let stuck = Running {
        id: 9,
        kind: None,
        source: 0,
        absorber: None,
        nodes: vec![0, 1, 2],
        is_hand_over: true,
        can_abandon: true,
    };
    model.cluster.jobs.push(stuck);
    model
}

/// S8.
#[test]
fn every_kind_has_a_switch() {
    let mut model = troubled();
    model.converge(100);
    assert!(model.jobs.iter().all(|count| *count > 0), "{:?}", model.jobs);
    for kind in 0..KINDS {
        let mut model = troubled();
        model.settings.jobs[kind] = 0;
        // The model checks the limits.
        let plan = model.plan();
        model.apply(&plan.decisions);
        assert!(model.jobs[kind] == 0 && !plan.decisions.is_empty());
    }
}

/// S8.
#[test]
fn only_urgent_jobs_start_within_the_cooldown() {
    let mut kinds: Vec<_> = troubled().plan_now().decisions.iter().map(|decision| decision.kind).collect();
    kinds.dedup();
    assert_eq!(kinds, [Kind::Abandon, Kind::Repair, Kind::Decommission]);
}

/// S8.
#[test]
fn balance_waits_after_a_leader_has_moved() {
    let mut model = Model::new(3, 0, 12, 1);
    model.add_nodes(1, 0);
    model.slots.fill([MIB, 9_000]);
    model.cluster.ranges.iter_mut().for_each(|range| range.led_ms = 1);
    assert_eq!(model.plan().decisions, []);
    assert_ne!(model.plan().decisions, []);
}

#[test]
fn running_jobs_count_towards_limits_and_balance() {
    let mut model = Model::new(3, 0, 4, 1);
    model.add_nodes(1, 0);
    model.settings.moves_per_node = 9;
    let decisions = model.plan().decisions;
    assert_eq!(decisions.len(), 3);
    for (id, decision) in (0..).zip(decisions) {
        let Action::Place { range: source, nodes } = decision.action else { panic!("{decision:?}") };
        let kind = Some(decision.kind);
        let job = Running { id, kind, source, absorber: None, nodes, is_hand_over: false, can_abandon: true };
        model.cluster.jobs.push(job);
    }
    assert_eq!(model.plan().decisions, []);
    model.cluster.jobs.truncate(1);
    model.settings.jobs[Kind::SizeBalance as usize] = 2;
    assert_eq!(model.plan().decisions.len(), 1);
}

#[test]
fn a_partition_moves_nothing_until_an_operator_decommissions() {
    let mut model = Model::new(9, 3, 90, 1);
    model.cluster.nodes[0].health = Health::Silent;
    assert_eq!(model.plan(), Default::default());
    [0, 3, 6].into_iter().for_each(|node| model.cluster.nodes[node].health = Health::Dead);
    let plan = model.plan();
    assert!(
        plan.decisions.is_empty() && plan.obstacles[0].starts_with("3 of 9 nodes are silent"),
        "{plan:?}"
    );
    [0, 3].into_iter().for_each(|node| model.cluster.nodes[node].is_leaving = true);
    model.converge(50);
    assert_eq!([0, 3, 6].map(|node| model.replicas_on(node)), [0; 3]);
}

#[test]
fn a_node_without_disk_space_receives_nothing() {
    let mut model = Model::new(3, 0, 6, 1);
    model.add_nodes(1, 0);
    model.cluster.nodes[3].free_bytes = 1_200 * MIB;
    assert_eq!(model.plan().decisions, []);
    model.cluster.nodes[0].health = Health::Dead;
    model.cluster.nodes[3].free_bytes = 1_400 * MIB;
    let plan = model.converge(5);
    assert!(model.replicas_on(3) == 1 && plan.obstacles[0].contains("free disk space"), "{plan:?}");
}

/// A job that moves range 0 from node 0 to node 3.
fn moving(kind: Option<Kind>) -> Running {
    Running {
        id: 9,
        kind,
        source: 0,
        absorber: None,
        nodes: vec![1, 2, 3],
        is_hand_over: false,
        can_abandon: true,
    }
}

#[test]
fn a_full_receiver_ends_a_repair_but_not_the_move_of_an_operator() {
    let mut model = Model::new(5, 0, 1, 1);
    (model.cluster.nodes[0].health, model.cluster.jobs) = (Health::Dead, vec![moving(Some(Kind::Repair))]);
    assert_eq!(model.plan(), Default::default());
    model.cluster.nodes[3].free_bytes = model.settings.free_bytes_min;
    model.converge(3);
    assert_eq!(Vec::from_iter(model.cluster.ranges[0].nodes()), [1, 2, 4]);

    model.cluster.ranges[0].voters[2].node = 0;
    model.cluster.jobs = vec![moving(None)];
    let plan = model.plan();
    assert!(plan.decisions.is_empty() && plan.obstacles[0].ends_with("job abandon 9`"), "{plan:?}");
}

#[test]
fn a_hand_over_does_not_wait_for_a_dead_joining_node() {
    let mut model = Model::new(4, 0, 1, 1);
    (model.cluster.nodes[3].health, model.cluster.ranges[0].joining) = (Health::Dead, vec![3]);
    // This move is the repair of such a group.
    model.cluster.jobs = vec![Running { nodes: vec![0, 1, 2], ..moving(None) }];
    assert_eq!(model.plan().decisions, []);
    model.cluster.jobs[0].is_hand_over = true;
    assert_eq!(model.plan().decisions[0].action, Action::Abandon { job: 9 });
}

#[test]
fn a_range_stops_waiting_for_a_node_that_has_failed_to_receive_it() {
    let mut model = Model::new(4, 0, 1, 1);
    (model.cluster.ranges[0].is_settled, model.cluster.ranges[0].joining) = (false, vec![3]);
    assert_eq!(model.plan().decisions, []);
    model.cluster.ranges[0].failed = vec![3];
    assert_eq!(model.plan().decisions[0].action, Action::Place { range: 0, nodes: vec![0, 1, 2] });
    // An operator may try that node again.
    model.cluster.ranges[0].is_pinned = true;
    assert_eq!(model.plan().decisions, []);
}

/// The node may finish joining before the job runs. A job that kept the reported voters would then remove it.
#[test]
fn a_short_range_that_waits_for_a_failed_node_gets_a_full_set_of_voters() {
    let mut model = Model::new(3, 0, 1, 1);
    let range = &mut model.cluster.ranges[0];
    range.voters.pop();
    (range.is_settled, range.joining, range.failed) = (false, vec![2], vec![2]);
    assert_eq!(model.plan().decisions[0].action, Action::Place { range: 0, nodes: vec![0, 1, 2] });
}

#[test]
fn a_pinned_range_keeps_its_number_of_voters_when_the_successor_of_a_removed_voter_dies() {
    let mut model = Model::new(4, 0, 1, 1);
    let range = &mut model.cluster.ranges[0];
    range.voters.pop();
    (range.is_pinned, range.is_settled, range.voters_removed, range.joining) = (true, false, 1, vec![3]);
    model.cluster.nodes[3].health = Health::Dead;
    assert_eq!(model.plan().decisions[0].action, Action::Place { range: 0, nodes: vec![0, 1, 2] });
    model.cluster.nodes[2].free_bytes = 0;
    assert_eq!(model.plan().decisions, []);
}

#[test]
fn replicas_follow_the_replication_factor_in_distinct_zones() {
    let mut model = Model::new(10, 5, 40, 1);
    for factor in [5, 3] {
        model.cluster.replication_factor = factor;
        model.converge(50);
        assert!(model.cluster.ranges.iter().all(|range| range.voters.len() == factor));
        assert!(model.has_distinct_zones());
    }
    assert_eq!((model.count(Kind::Repair), model.count(Kind::Zone)), (160, 0));
}

#[test]
fn pinned_replicas_move_only_off_dead_and_leaving_nodes() {
    let mut model = Model::new(4, 2, 8, 1);
    model.add_nodes(3, 7);
    model.slots.fill([0, 0]);
    (model.cluster.replication_factor, model.settings.ranges_min) = (5, Some(1));
    model.cluster.ranges.iter_mut().for_each(|range| range.is_pinned = true);
    assert_eq!(model.plan().decisions, []);
    (model.cluster.nodes[0].health, model.settings.ranges_min) = (Health::Dead, None);
    model.converge(10);
    assert_eq!((model.replicas_on(0), model.jobs.iter().sum::<usize>()), (0, 6));

    let mut model = Model::new(3, 0, 12, 1);
    model.add_nodes(3, 0);
    model.cluster.ranges.iter_mut().for_each(|range| range.pinned_leader = Some(0));
    model.converge(20);
    assert!(model.replicas_on(0) == 12 && model.replicas_on(5) > 0);
}
