//! Short simulations, and searches for planted bugs.

use pinion_simulator::campaign::Clusters;
use pinion_simulator::workload::Kind;
use pinion_simulator::{
    Counts, Report, broken, changes_election_timeout, changes_ranges, mixed, nodes, run_seed, runs_scheduler,
    workload_of,
};
use pinion_testkit::seeds::{Seeds, seed};

/// D1: what was acknowledged is there after every crash, what was not is there whole or not at all, and reads are
/// linearizable over all lives, with disk faults and other numbers of cores in between.
#[test]
fn acknowledged_writes_survive_whatever_a_seed_draws() {
    let mut total = Report::default();
    for seed in Seeds::new(6).iter() {
        match run_seed(seed) {
            Ok(report) => total.add(&report),
            Err(broken) => panic!("{broken}"),
        }
    }
    println!("{total}");
    assert!(
        total.judged > 10 * total.seeds && total.checked > 2 * total.seeds,
        "the load proves nothing: {total}"
    );
}

#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn seeds_that_broke_a_promise_keep_it() {
    for seed in broken::seeds("--single") {
        run_seed(seed).unwrap_or_else(|broken| panic!("{broken}"));
    }
    for seed in broken::seeds("--mixed") {
        mixed::run(seed).unwrap_or_else(|broken| panic!("seed {seed} of --mixed: {broken}"));
    }
    for clusters in [Clusters::Groups, Clusters::Nodes] {
        for seed in broken::seeds(clusters.flag()) {
            let outcome = clusters.run(&clusters.draw(seed));
            outcome.unwrap_or_else(|broken| panic!("seed {seed} of {}: {broken}", clusters.flag()));
        }
    }
}

/// T12: one seed decides everything: two runs of it do the same to the last byte.
#[test]
fn a_seed_replays_to_the_same_hash() {
    let seed = seed(1);
    let first = run_seed(seed).unwrap_or_else(|broken| panic!("{broken}"));
    let second = run_seed(seed).unwrap_or_else(|broken| panic!("{broken}"));
    assert_eq!(first.event_hash, second.event_hash);
    assert_eq!((first.lives, first.judged), (second.lives, second.judged));
}

/// Puts the seeds first that are known to find a rare bug. That shortens the search, and cannot change
/// whether it succeeds. A protocol change can outdate them, and make the tests take minutes longer.
/// `--nocapture` shows the current seeds.
#[cfg(debug_assertions)]
fn likely_first(bug: &str, seeds: impl Iterator<Item = u64>) -> impl Iterator<Item = u64> {
    let likely: &[u64] = match bug {
        "acknowledge-before-sync" => &[15],
        "ignored-sync-error" => &[25, 75],
        "retry-failed-sync" => &[25],
        "report-before-stable" => &[18],
        "order-ignored" => &[8, 28],
        "lock-passes-intent" | "resolve-passes-lower-stamp" => &[21],
        "lost-vote-means-aborted" => &[125],
        "own-stamp-is-final" => &[99],
        "question-bars-nothing" => &[1568, 2114],
        "part-not-held" | "incomplete-epoch-kept" => &[60],
        "lock-passes-part" => &[47],
        "write-passes-intent" => &[203],
        "changed-read-accepted" => &[34],
        "replica-reads-before-apply" => &[72],
        "retry-applied-twice" => &[15],
        "left-over-timestamps-used" => &[3],
        "late-prepare-accepted" => &[57],
        "cut-link-ignored" => &[16],
        "commit-in-another-term" => &[44],
        "fence-lost-in-restart" => &[13],
        "adopted-without-floor" => &[62],
        "logged-adoption-counts-as-copy" => &[23],
        "rerouted-wait-fails" => &[6],
        "repair-begins-late" => &[6],
        "time-resumes-at-ceiling" => &[3],
        _ => &[],
    };
    let (first, rest): (Vec<_>, Vec<_>) = seeds.partition(|seed| likely.contains(seed));
    first.into_iter().chain(rest)
}

/// Bugs of every layer that the simulator must find. `cut-record-comes-back` is not among them: it takes whole nodes some
/// 300 seeds to meet it, and the crash points of the log find it in their first.
#[cfg(debug_assertions)]
const PLANTED: [&str; 9] = [
    "acknowledge-before-sync",
    "ignored-sync-error",
    "retry-failed-sync",
    "lost-directory-sync",
    "manifest-directory-sync-lost",
    "replay-from-wrong-index",
    "report-before-stable",
    "vote-not-persisted",
    "rehome-forgets-entries",
];

/// D1, D2, D5, M9: each planted bug is caught within 200 seeds. The same seeds are run without one by the test above and
/// by `pinion-sim`.
#[cfg(debug_assertions)]
#[test]
fn bugs_of_every_layer_are_caught() {
    for bug in PLANTED {
        pinion_io::planted::plant(bug);
        let caught = likely_first(bug, 1..=200).find_map(|seed| run_seed(seed).err());
        pinion_io::planted::plant("");
        println!("{bug}: {}", caught.unwrap_or_else(|| panic!("{bug} was not caught")));
    }
}

/// Clusters of whole nodes find each bug between nodes within 200 seeds, which `pinion-sim` finds clean without it.
#[cfg(debug_assertions)]
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn whole_nodes_catch_bugs_between_them() {
    for bug in pinion_shard_testkit::cluster::PLANTED {
        pinion_io::planted::plant(bug);
        let caught = likely_first(bug, 1..=200)
            .find_map(|seed| Some((seed, Clusters::Nodes.run(&nodes::draw(seed)).err()?)));
        pinion_io::planted::plant("");
        let (seed, broken) = caught.unwrap_or_else(|| panic!("{bug} was not caught"));
        println!("{bug}: seed {seed}: {broken:.120}");
    }
}

#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn two_checkers_accept_the_histories_of_clusters() {
    for seed in Seeds::new(4).iter() {
        nodes::run(&nodes::draw(seed)).unwrap_or_else(|broken| panic!("--cluster, seed {seed}: {broken}"));
    }
}

/// The first cluster seeds that run a workload.
fn seeds_of(kind: Kind) -> impl Iterator<Item = u64> {
    (1..).filter(move |&seed| workload_of(seed) == Some(kind))
}

/// Runs the first seeds of a workload, and requires that each situation occurs at least so often.
fn assert_covers(kind: Kind, situations: &[(&str, u64)]) {
    let mut total = Counts::default();
    for seed in seeds_of(kind).take(3) {
        let outcome = nodes::run_with_coverage(&nodes::draw(seed));
        total.join(&outcome.unwrap_or_else(|anomaly| panic!("--cluster, seed {seed}: {anomaly}")).1);
    }
    println!("{total}");
    assert!(total.get("calls") > total.get("done") + total.get("refused"), "no unknown outcome: {total}");
    for &(situation, least) in situations {
        assert!(total.get(situation) >= least, "{situation} is too rare: {total}");
    }
}

/// Requires that one of the first seeds of a workload reports a planted bug as one of these anomalies.
#[cfg(debug_assertions)]
fn assert_workload_catches(kind: Kind, bug: &str, anomalies: &[&str]) {
    pinion_io::planted::plant(bug);
    let run = |seed| Some((seed, Clusters::Nodes.run(&nodes::draw(seed)).err()?));
    let is_expected = |(_, report): &(u64, String)| anomalies.iter().any(|anomaly| report.contains(anomaly));
    let caught = likely_first(bug, seeds_of(kind).take(200)).filter_map(run).find(is_expected);
    pinion_io::planted::plant("");
    let (seed, report) = caught.unwrap_or_else(|| panic!("{bug} was not caught"));
    println!("{bug}: seed {seed}: {report}");
}

/// Q1: on streams, and on both forms of the other collections.
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn queues_neither_lose_nor_repeat_elements_under_faults() {
    let large = ["large_lists", "large_sets", "large_sorted_sets"].map(|name| (name, 1));
    assert_covers(Kind::Queues, &[&large[..], &[("done", 200), ("empty_pops", 20)]].concat());
}

/// Q1: the checker notices an element that is lost or delivered twice.
#[cfg(debug_assertions)]
#[test]
fn lost_and_repeated_elements_are_caught() {
    assert_workload_catches(Kind::Queues, "timed-out-waiter-drops-element", &["elements were lost"]);
    assert_workload_catches(Kind::Queues, "popped-member-stays", &["delivered twice"]);
    assert_workload_catches(Kind::Queues, "entry-delivered-twice", &["delivered twice"]);
}

/// T9, T11: no transaction is half applied, and no lock outlasts the faults.
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn appends_are_strictly_serializable_under_faults() {
    assert_covers(Kind::Append, &[("done", 200), ("multi_key_writes", 50)]);
}

/// T15
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn pipelines_keep_their_order_in_a_cluster_under_faults() {
    assert_covers(Kind::Pipelines, &[("done", 100), ("long_pipelines", 30), ("multi_key_writes", 30)]);
}

/// T15
#[cfg(debug_assertions)]
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn reordered_pipelines_are_caught() {
    assert_workload_catches(Kind::Pipelines, "order-ignored", &["order: was sent before"]);
    assert_workload_catches(Kind::Pipelines, "failed-write-ignored", &["order: was sent", "after a refusal"]);
}

/// T15
#[cfg(debug_assertions)]
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn bugs_of_rounds_and_validated_reads_are_caught() {
    for bug in [
        "resolve-passes-lower-stamp",
        "own-stamp-is-final",
        "read-passes-intent",
        "write-passes-intent",
        "lock-passes-intent",
        "intent-ignores-lock",
        "intents-not-restored",
        "question-bars-nothing",
        "prepared-round-aborted",
        "lost-vote-means-aborted",
        "round-outcome-not-kept",
        "changed-read-accepted",
    ] {
        assert_workload_catches(
            Kind::Pipelines,
            bug,
            &["dependency cycle", "lost append", "duplicate append"],
        );
    }
}

/// T15
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn pipelines_keep_their_order_in_commit_epochs_under_faults() {
    let run = |seed| Clusters::Sized(1).run(&Clusters::Sized(1).draw(seed));
    for seed in seeds_of(Kind::Pipelines).take(5) {
        run(seed).unwrap_or_else(|broken| panic!("--cluster --nodes 1, seed {seed}: {broken}"));
    }
    #[cfg(debug_assertions)]
    for bug in ["part-not-held", "incomplete-epoch-kept", "epoch-ignores-lock", "lock-passes-part"] {
        pinion_io::planted::plant(bug);
        let caught = likely_first(bug, seeds_of(Kind::Pipelines).take(100)).find(|seed| run(*seed).is_err());
        pinion_io::planted::plant("");
        println!("{bug}: seed {}", caught.unwrap_or_else(|| panic!("{bug} was not caught")));
    }
}

/// T10, T11: every acknowledged transfer is applied exactly once, and as a whole.
#[test]
fn transfers_are_strictly_serializable_under_faults() {
    assert_covers(Kind::Bank, &[("transfers", 50), ("watched_transfers", 10), ("aborted_transfers", 10)]);
}

#[cfg(debug_assertions)]
#[test]
fn a_transfer_that_ignores_its_watch_is_caught() {
    assert_workload_catches(Kind::Bank, "watch-ignored", &["lost update"]);
}

/// T9, T11: the simulator finds bugs in the commit protocol and in the locks of transactions across groups.
#[cfg(debug_assertions)]
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn transaction_bugs_are_caught() {
    for bug in [
        "read-passes-lock",
        "timestamp-before-prepares",
        "commit-in-another-term",
        "prepared-locks-forgotten",
        "late-prepare-accepted",
    ] {
        assert_workload_catches(Kind::Append, bug, &["Append: "]);
    }
}

/// T10: the simulator finds a retry that is applied twice.
#[cfg(debug_assertions)]
#[test]
fn a_repeated_append_is_caught() {
    assert_workload_catches(Kind::Append, "retry-applied-twice", &["duplicate append"]);
}

/// L3, L4
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn replica_reads_keep_the_promises_of_their_modes_under_faults() {
    let modes = ["replica_reads", "session_reads", "stale_reads"].map(|mode| (mode, 50));
    assert_covers(Kind::Reads, &[&modes[..], &[("old_values", 10)]].concat());
}

/// L3, L4
#[cfg(debug_assertions)]
#[test]
fn bugs_of_replica_reads_are_caught() {
    for bug in [
        "replica-reads-before-apply",
        "replica-ignores-locks",
        "stale-bound-ignored",
        "session-forgets-its-writes",
        "session-token-ignored",
    ] {
        assert_workload_catches(Kind::Reads, bug, &["stale value"]);
    }
}

fn seeds_of_election_timeouts() -> impl Iterator<Item = u64> {
    (1..).filter(|&seed| changes_election_timeout(seed))
}

/// L1
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn leases_stay_safe_while_the_election_timeout_changes_under_faults() {
    let mut total = Counts::default();
    for seed in seeds_of_election_timeouts().take(2) {
        let outcome = nodes::run_with_coverage(&nodes::draw(seed));
        total.join(&outcome.unwrap_or_else(|anomaly| panic!("--cluster, seed {seed}: {anomaly}")).1);
    }
    for situation in ["timeouts_raised", "timeouts_lowered", "timeouts_differed"] {
        assert!(total.get(situation) >= 1, "{situation} is too rare: {total}");
    }
}

/// L1
#[cfg(debug_assertions)]
#[test]
fn a_lease_that_grows_with_the_election_timeout_is_caught() {
    pinion_io::planted::plant("lease-follows-election-timeout");
    let caught = seeds_of_election_timeouts().take(4).find_map(|seed| nodes::run(&nodes::draw(seed)).err());
    pinion_io::planted::plant("");
    assert!(caught.as_ref().is_some_and(|report| report.contains("lease")), "{caught:?}");
}

/// The first cluster seeds that change ranges beside transactions.
fn seeds_of_ranges() -> impl Iterator<Item = u64> {
    seeds_of(Kind::Append).filter(|&seed| changes_ranges(seed))
}

/// S2, S7
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn ranges_change_beside_faults_and_transactions() {
    let mut total = Counts::default();
    for seed in seeds_of_ranges().take(3) {
        let outcome = nodes::run_with_coverage(&nodes::draw(seed));
        total.join(&outcome.unwrap_or_else(|anomaly| panic!("--cluster, seed {seed}: {anomaly}")).1);
    }
    for situation in ["splits", "merges", "moves_between_cores", "abandoned", "multi_key_writes"] {
        assert!(total.get(situation) >= 2, "{situation} is too rare: {total}");
    }
}

/// S9
#[test]
fn the_scheduler_comes_to_rest_after_faults() {
    let splits_and_merges = |seed| {
        let outcome = nodes::run_with_coverage(&nodes::draw(seed));
        let (_, total) = outcome.unwrap_or_else(|anomaly| panic!("--cluster, seed {seed}: {anomaly}"));
        println!("{total}");
        total.get("load-split") > 0 && total.get("merge") > 0
    };
    assert!(
        (1..).filter(|&seed| changes_ranges(seed) && runs_scheduler(seed)).take(6).any(splits_and_merges)
    );
}

/// S2, S4, S6
#[cfg(debug_assertions)]
#[test]
fn two_owners_and_a_missing_timestamp_floor_are_caught() {
    for (bug, anomaly) in
        [("fence-lost-in-restart", "two owners"), ("adopted-without-floor", "below their fence")]
    {
        pinion_io::planted::plant(bug);
        let run = |seed| Some((seed, Clusters::Nodes.run(&nodes::draw(seed)).err()?));
        let caught = likely_first(bug, 1..400)
            .filter(|&seed| changes_ranges(seed))
            .filter_map(run)
            .find(|(_, report)| report.contains(anomaly));
        pinion_io::planted::plant("");
        let (seed, report) = caught.unwrap_or_else(|| panic!("{bug} was not caught"));
        println!("{bug}: seed {seed}: {report:.120}");
    }
}

/// Random seeds find the bugs that show only when features and lasting faults meet.
#[cfg(debug_assertions)]
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn mixed_seeds_catch_bugs_between_features() {
    for (bug, violation) in [
        ("logged-adoption-counts-as-copy", "only a minority holds the rows"),
        ("repair-begins-late", "a replica has halted"),
        ("cut-without-locks", "in the restored"),
        ("cut-link-ignored", "no progress"),
        ("time-resumes-at-ceiling", "expired early"),
        ("order-ignored", "out of order"),
        ("waiting-read-overtaken", "a read went back"),
        ("rerouted-wait-fails", "Blocking: no progress"),
    ] {
        pinion_io::planted::plant(bug);
        let run = |seed| Some((seed, mixed::run(seed).err()?));
        let caught =
            likely_first(bug, 1..=200).filter_map(run).find(|(_, report)| report.contains(violation));
        pinion_io::planted::plant("");
        let (seed, report) = caught.unwrap_or_else(|| panic!("{bug} was not caught"));
        println!("{bug}: seed {seed}: {report:.120}");
    }
}
