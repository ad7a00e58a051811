//! Trees on a simulated disk, against their model.

use pinion_lsm_testkit::{RandomRun, random_operations};
use pinion_testkit::seeds::Seeds;

/// D3, D8: under random operations every answer is what a map of versions says.
#[test]
fn equals_a_map_of_versions_under_random_operations() {
    let seeds = Seeds::new(12);
    let mut total = RandomRun::default();
    for seed in seeds.iter() {
        match random_operations(seed, 600) {
            Ok(run) => {
                total.reopened += run.reopened;
                total.excised += run.excised;
                total.ingested += run.ingested;
                total.flushes += run.flushes;
                total.compactions += run.compactions;
                total.evicted += run.evicted;
            }
            Err(what) => panic!("{what}"),
        }
    }
    println!("{total:?}");
    if seeds.is_full_run() {
        let RandomRun { reopened, excised, ingested, flushes, compactions, evicted, .. } = total;
        let counts = [reopened, excised, ingested, flushes, compactions, evicted];
        assert!(counts.iter().all(|&count| count > 0), "{total:?}");
    }
}
