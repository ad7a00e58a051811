//! Balance between nodes with unequal cores and disks.

use super::model::{CORES, MIB, Model};
use crate::scheduler::Health;
use crate::scheduler::space::DiskSpace;
use crate::scheduler::view::Range;

const GIB: u64 = 1 << 30;

/// What node 0 has, in percent of the mean of the others.
fn percent_on_first(model: &Model, amount: impl Fn(&Range) -> u64) -> u64 {
    let count = model.cluster.nodes.len();
    let others: u64 = (1..count).map(|node| model.total_on(node, &amount)).sum();
    100 * model.total_on(0, &amount) * (count as u64 - 1) / others
}

/// S9: half of the ranges are large and idle, and the others are small and busy.
#[test]
fn load_follows_cores_and_bytes_follow_disk_space() {
    for (cores, disk) in [(1, 1), (2, 1), (1, 2), (2, 2)] {
        let mut model = Model::new(9, 0, 360, 1);
        for (number, slot) in model.slots.iter_mut().enumerate() {
            *slot = if number % 2 == 0 { [900 * MIB, 0] } else { [64 * MIB, 6_000] };
        }
        model.cluster.nodes[0].cores = cores * CORES;
        model.cluster.nodes[0].disk_bytes *= disk;
        model.converge(400);
        let load = percent_on_first(&model, |range| range.reads) / u64::from(cores);
        let bytes = percent_on_first(&model, |range| range.bytes) / disk;
        assert!(
            [load, bytes].iter().all(|percent| (85..=115).contains(percent)),
            "{cores} times the cores and {disk} times the disk: {load} % and {bytes} % of its share"
        );
    }
}

#[test]
fn repair_fills_a_larger_disk_faster() {
    let mut model = Model::new(4, 0, 80, 1);
    model.add_nodes(2, 0);
    model.settings.jobs[super::Kind::SizeBalance as usize] = 0;
    (model.settings.moves_per_node, model.cluster.nodes[0].health) = (100, Health::Dead);
    model.cluster.nodes[5].disk_bytes *= 3;
    model.converge(50);
    assert_eq!([0, 4, 5].map(|node| model.replicas_on(node)), [0, 15, 45]);
}

/// S9: also if a replica takes twice its estimated size, and the free space fluctuates.
#[test]
fn unequal_clusters_come_to_rest() {
    for seed in 0..60 {
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut model = Model::new(rng.usize(3..8), rng.usize(..5), rng.u32(4..40), 1);
        model.add_nodes(rng.usize(1..4), 0);
        model.slots.fill_with(|| [MIB << rng.u8(..10), (1 << rng.u8(..13)) * rng.u64(..2)]);
        model.cluster.nodes.iter_mut().for_each(|node| node.cores = 1 << rng.u8(..5));
        let disks = Vec::from_iter(model.cluster.nodes.iter().map(|_| (16 * GIB) << rng.u8(..5)));
        let mut spaces = vec![DiskSpace::default(); disks.len()];
        let mut late = 0;
        for round in 0..150 {
            for (index, (disk, space)) in disks.iter().zip(&mut spaces).enumerate() {
                let held = model.total_on(index, |range| range.bytes);
                let node = &mut model.cluster.nodes[index];
                node.free_bytes = disk.saturating_sub(2 * held) * rng.u64(97..=103) / 100;
                space.measure(node.free_bytes, held);
                node.disk_bytes = space.bytes().expect("it was measured");
            }
            let plan = model.plan();
            model.apply(&plan.decisions);
            late += if round >= 110 { plan.decisions.len() } else { 0 };
        }
        assert_eq!(late, 0, "seed {seed}: {:?} jobs in all", model.jobs);
    }
}
