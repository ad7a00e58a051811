//! Each planted bug is caught, by the cases that are clean without it.

use pinion_io::planted::plant;
use pinion_lsm_testkit::{Report, Workload, crash_points, flipped_bytes, random_operations};

use crate::compaction_pool::loss_by_a_failed_loan;
use crate::ingest::loss_of_a_copied_checkpoint;
use crate::metamorphic::failure;
use crate::pool::wrong_answer;

fn text_of(panic: Box<dyn std::any::Any + Send>) -> String {
    panic
        .downcast()
        .map_or_else(|panic| panic.downcast_ref::<&str>().expect("it says why").to_string(), |text| *text)
}

/// One of `cases` fails while `bug` is planted, and `by` is part of what it says; without it all must be clean up to there.
fn is_caught(bug: &str, by: &str, cases: impl Iterator<Item = Box<dyn Fn() -> Option<String>>>) {
    for case in cases {
        plant("");
        assert_eq!(case(), None, "without {bug}");
        plant(bug);
        let failure = std::panic::catch_unwind(std::panic::AssertUnwindSafe(&case));
        plant("");
        if let Some(what) = failure.unwrap_or_else(|panic| Some(text_of(panic))) {
            return assert!(what.contains(by), "{bug} was not caught by `{by}`: {what}");
        }
    }
    panic!("{bug} was not caught");
}

fn random_runs() -> impl Iterator<Item = Box<dyn Fn() -> Option<String>>> {
    (1..200)
        .map(|seed| Box::new(move || random_operations(seed, 400).err()) as Box<dyn Fn() -> Option<String>>)
}

fn settings() -> impl Iterator<Item = Box<dyn Fn() -> Option<String>>> {
    (1..20).map(|seed| Box::new(move || failure(seed, 150)) as Box<dyn Fn() -> Option<String>>)
}

fn crashes(workload: Workload) -> impl Iterator<Item = Box<dyn Fn() -> Option<String>>> {
    let failure = |report: Report| report.failure;
    let case = move |seed| {
        Box::new(move || failure(crash_points(workload, seed, 7))) as Box<dyn Fn() -> Option<String>>
    };
    (1..200).map(case)
}

#[test]
fn a_tombstone_dropped_under_a_reader_is_caught() {
    is_caught("tombstone-dropped-under-reader", "instead of", random_runs());
    is_caught("tombstone-dropped-under-reader", "instead of", settings());
}

#[test]
fn a_replay_from_the_wrong_index_is_caught() {
    is_caught("replay-from-wrong-index", "a checkpoint at", random_runs());
    is_caught("replay-from-wrong-index", "a checkpoint at", settings());
}

#[test]
fn rows_that_survive_their_excision_are_caught() {
    is_caught("excised-rows-flushed", "instead of", random_runs());
    is_caught("excised-rows-flushed", "instead of", crashes(Workload::Excise));
}

#[test]
fn tables_that_enter_before_they_are_durable_are_caught() {
    let case: Box<dyn Fn() -> Option<String>> = Box::new(loss_of_a_copied_checkpoint);
    is_caught("ingested-before-sync", "table is damaged", std::iter::once(case));
}

#[test]
fn garbage_counted_twice_is_caught() {
    is_caught("blob-garbage-counted-twice", "an edit ", random_runs());
    is_caught("blob-garbage-counted-twice", "an edit ", settings());
}

#[test]
fn a_lost_sync_of_blob_files_is_caught() {
    is_caught("blobs-not-synced", "blobs is damaged", crashes(Workload::Flush));
}

#[test]
fn a_lost_directory_sync_of_the_manifest_is_caught() {
    is_caught("manifest-directory-sync-lost", "MANIFEST", crashes(Workload::Rollover));
}

#[test]
fn scrubbing_that_compares_nothing_is_caught() {
    let failure = |seed| flipped_bytes(Workload::Flush, seed, 997).failure;
    is_caught(
        "scrub-without-comparison",
        "scrubbing found []",
        (1..20).map(|seed| Box::new(move || failure(seed)) as Box<_>),
    );
}

#[test]
fn a_lost_directory_sync_of_a_checkpoint_is_caught() {
    is_caught("checkpoint-directory-sync-lost", "the checkpoint copies/", crashes(Workload::Checkpoint));
}

#[test]
fn bugs_of_the_pool_are_caught() {
    for bug in [
        "dirty-row-evicted",
        "frozen-row-edited",
        "row-evicted-under-reader",
        "evicted-object-stays-complete",
        "history-released-early",
        "row-of-replaced-tables",
        "old-row-loaded",
        "row-loaded-behind-excision",
    ] {
        is_caught(
            bug,
            "instead of",
            (1..=12).map(|seed| Box::new(move || wrong_answer(seed)) as Box<dyn Fn() -> Option<String>>),
        );
    }
}

#[test]
fn a_failed_loan_that_is_not_done_again_is_caught() {
    is_caught(
        "failed-loan-forgotten",
        "rows are lost",
        std::iter::once(Box::new(loss_by_a_failed_loan) as Box<_>),
    );
}
