//! Groups with replicas on several nodes, under faults.

use pinion_shard_testkit::cluster::{Plan, Report, run};
use pinion_testkit::seeds::Seeds;

/// T3, T12, D1: whatever happens to nodes, disks and network, counters answer as one that is counted in one place.
#[test]
fn replicas_agree_and_lose_nothing_under_faults() {
    let seeds = Seeds::new(12);
    let mut sum = Report::default();
    for seed in seeds.iter() {
        match run(&Plan::draw(seed)) {
            Ok(report) => {
                println!("seed {seed}: {report}");
                sum += report;
            }
            Err(error) => panic!("seed {seed}: {error}"),
        }
    }
    println!("{sum}");
    assert!(sum.faults > seeds.count() && sum.done > 100 * seeds.count(), "little was tried");
    assert!(sum.snapshots > 0 || !seeds.is_full_run(), "no replica was so far behind");
}

/// T12: one seed decides everything that happens.
#[test]
fn a_cluster_replays_to_the_same_frames() {
    let plan = Plan::draw(3);
    let report = run(&plan).expect("a sound seed");
    assert!(report.faults > 0 && run(&plan) == Ok(report));
}
