//! Bugs planted on purpose: the crash harness sees each of them, and the same seeds are clean without.

use pinion_io::planted::{assert_caught, plant};
use pinion_shard_testkit::cluster::{Plan, run as run_cluster};
use pinion_shard_testkit::crash::{SealBytes, Workload, crash_moves, run};
use pinion_testkit::disk::Pattern;

const SEED: u64 = 1;

fn workload(cores: &[u16]) -> Workload {
    Workload { name: "planted", cores: cores.to_vec(), groups: 3, batches: 60, crash_in_recovery: false }
}

/// Whatever a broken promise looks like: an error of the harness, or an assertion within.
fn is_caught(check: impl Fn() -> Result<pinion_shard_testkit::crash::Report, String>) -> bool {
    std::panic::catch_unwind(std::panic::AssertUnwindSafe(check)).map_or(true, |report| report.is_err())
}

fn crash() -> Result<pinion_shard_testkit::crash::Report, String> {
    run(&workload(&[1, 1]), SEED, &[Pattern::Nothing, Pattern::RandomHalf], 3)
}

fn crash_in_moves() -> Result<pinion_shard_testkit::crash::Report, String> {
    crash_moves(&workload(&[1, 2]), SealBytes(1 << 20), SEED, &[Pattern::Nothing], 7)
}

fn caught_by(bug: &str, check: impl Fn() -> Result<pinion_shard_testkit::crash::Report, String>) {
    plant("");
    if let Err(broken) = check() {
        panic!("not clean without a planted bug: {broken}");
    }
    plant(bug);
    let caught = is_caught(check);
    plant("");
    assert!(caught, "{bug} was not caught");
}

/// D1: an answer before the write is stable.
#[test]
fn acknowledge_before_sync_is_caught() {
    caught_by("acknowledge-before-sync", crash);
}

/// D1: the same, within this crate: Raft is told too early.
#[test]
fn report_before_stable_is_caught() {
    caught_by("report-before-stable", crash);
}

/// D1: a command executed twice, or not at all, by recovery.
#[test]
fn replay_from_wrong_index_is_caught() {
    caught_by("replay-from-wrong-index", crash);
}

/// T3: a term that is taken without being logged.
#[test]
fn vote_not_persisted_is_caught() {
    caught_by("vote-not-persisted", crash);
}

/// M9: a move that forgets what is not in tables yet.
#[test]
fn rehome_forgets_entries_is_caught() {
    caught_by("rehome-forgets-entries", crash_in_moves);
}

/// T3, D1, L1, L2, M2, M4, M6: clusters find each bug within 200 seeds, which are clean without it.
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn bugs_between_nodes_are_caught() {
    for bug in pinion_shard_testkit::cluster::PLANTED {
        plant(bug);
        let fails = |seed: &u64| {
            let plan = Plan::draw(*seed);
            let outcome = std::panic::catch_unwind(|| run_cluster(&plan));
            outcome.map_or(true, |report| report.is_err())
        };
        let caught = (1..=200).find(fails);
        plant("");
        println!("{bug}: {caught:?}");
        assert!(caught.is_some(), "{bug} was not caught");
    }
}

/// T2, T3, T4, T6, M3, L2, D6, O5: each check of whole groups fails under the bug that the table of promises names.
#[test]
fn bugs_within_groups_are_caught() {
    for (bug, tests) in [
        ("oracle-forgets-the-ceiling", &["groups::timestamps_rise_across_restarts"][..]),
        ("ceiling-ignored", &["groups::without_a_disk_the_ceiling_runs_out"]),
        ("expiry-ignores-the-given-time", &["groups::keys_expire_by_the_oracles_time"]),
        ("read-before-own-entry", &["groups::reads_wait_for_an_entry_of_the_own_term"]),
        ("stamp-below-served", &["groups::nothing_is_written_at_or_below_a_served_timestamp"]),
        ("full-disk-poisons", &["groups::a_full_disk_refuses_writes_and_recovers"]),
    ] {
        assert_caught(bug, tests);
    }
}
