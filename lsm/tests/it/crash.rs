//! Crash points, failing operations and damage.
//!
//! Sizes come from `PINION_STRIDE` (every how manieth case is tried; 1 tries all) and `PINION_SEEDS`.

use pinion_lsm_testkit::{Report, WORKLOADS, Workload, crash_points, failing_operations, flipped_bytes};
use pinion_testkit::seeds::{Seeds, size};

fn check(name: &str, stride: u64, seeds: u64, run: impl Fn(Workload, u64, u64) -> Report) {
    let stride = size("PINION_STRIDE", stride);
    let mut cases = 0;
    for workload in WORKLOADS {
        for seed in Seeds::new(seeds).iter() {
            let report = run(workload, seed, stride);
            cases += report.cases;
            if let Some(what) = report.failure {
                panic!("{what}\nwith PINION_STRIDE={stride}");
            }
        }
    }
    println!("{name}: {cases} cases");
    assert!(cases > 100, "{cases} cases");
}

/// D1, D4, D5, D8: after any crash, the tree opens at a flush point that was sealed, and holds
/// exactly the rows up to it.
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn every_crash_point_recovers() {
    check("every_crash_point_recovers", 13, 1, crash_points);
}

/// D2: after a failed operation nothing wrong is durable, and no answer is wrong.
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn every_failing_operation_is_survived() {
    check("every_failing_operation_is_survived", 11, 1, failing_operations);
}

/// D3: every flipped byte is found before anybody reads it, and never served; all other rows are.
#[test]
fn every_flipped_byte_is_found() {
    check("every_flipped_byte_is_found", 401, 1, flipped_bytes);
}
