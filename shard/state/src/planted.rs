//! Bugs planted on purpose. `pinion_io::planted` lists them.

mod tests {
    use pinion_io::planted::assert_caught;

    #[test]
    fn bugs_of_the_state_machine_are_caught() {
        for (bug, tests) in [
            (
                "watch-ignored",
                &["apply::tests::operations::exec_fails_exactly_when_a_watched_key_has_changed"][..],
            ),
            (
                "garbage-released-before-flush",
                &["apply::tests::operations::a_replayed_exec_sees_the_tombstone_that_the_first_run_saw"],
            ),
            ("key-written-twice", &["apply::tests::one_command_writes_a_key_once"]),
            (
                "expiry-ignores-the-given-time",
                &[
                    "encoding::row::tests::expiry_is_judged_by_the_given_time",
                    "apply::tests::expiry_follows_the_time_of_the_batch",
                ],
            ),
            (
                "lagging-learner-promoted",
                &["membership::configuration::tests::a_learner_that_lags_is_not_promoted"],
            ),
            (
                "ownership-unchecked",
                &[
                    "apply::tests::ownership_is_checked_at_apply",
                    "replicated::tests::ownership_follows_the_newest_version",
                ],
            ),
        ] {
            assert_caught(bug, tests);
        }
    }
}
