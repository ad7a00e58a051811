//! Bugs planted on purpose in this crate and in `pinion-state`, by name; see `pinion_io::planted` for how they are chosen.
//!
//! | name | what goes wrong |
//! |---|---|
//! | `replay-from-wrong-index` | recovery applies the entry at the boundary a second time |
//! | `vote-not-persisted` | the hard state of an election is not logged |
//! | `report-before-stable` | a Ready counts as persisted when it was appended |
//! | `stamp-below-served` | a stamp at or below a timestamp that was served is used |
//! | `rehome-forgets-entries` | re-homing carries the hard state and not the entries behind the rows |
//! | `oracle-forgets-the-ceiling` | a new oracle does not start above its predecessors' ceiling |
//! | `own-clock-believed` | an oracle goes by the wall clock of its node, whatever the others show |
//! | `term-not-restored` | a restarted replica begins at term 0 |
//! | `ceiling-ignored` | timestamps at and above the ceiling are issued |
//! | `range-one-too-short` | a range of timestamps takes one less than was asked for |
//! | `key-written-twice` | MSET writes its first key again at the end, so the first value wins |
//! | `expiry-ignores-the-given-time` | a row with an expiry counts as expired at any time |
//! | `older-term-committed` | a leader counts who has entries of older terms, and takes them for committed |
//! | `lease-across-a-pause` | a confirmation extends the lease by the newest round sent, not by the confirmed one |
//! | `lease-without-end` | a lease that a quorum confirmed once holds until the leader learns of another |
//! | `lease-after-a-transfer` | a lease holds on when leadership is handed over |
//! | `lease-follows-election-timeout` | a leader extends its lease by the election timeout that it knows |
//! | `late-timeout-now` | a lease that ended with a transfer is renewed in the same term, though the word to take over may still arrive |
//! | `vote-after-restart` | a replica gives its vote as soon as it has started, whatever lease it may have confirmed |
//! | `left-over-timestamps-used` | timestamps that were fetched from another node stamp work that came later |
//! | `read-before-own-entry` | reads are answered as soon as the lease holds |
//! | `replica-reads-before-apply` | a replica serves reads before it has applied what its leader vouched for |
//! | `replica-reads-newest-state` | a replica reads its newest state instead of the vouched one |
//! | `replica-ignores-locks` | a replica serves keys that its leader has reported as locked |
//! | `ownership-unchecked` | a group owns every slot |
//! | `key-order-ignored` | a command starts before an earlier one with the same key has retired |
//! | `barrier-ignored` | commands start before an earlier FLUSHALL has retired |
//! | `retired-in-completion-order` | a finished command writes and replies before an earlier one that still runs |
//! | `offloaded-items-reversed` | the inputs that waited for another core are folded last first |
//! | `popped-member-stays` | SPOP leaves the member in a large set |
//! | `entry-delivered-twice` | XREADGROUP moves its group past only the first entry that it delivers |
//! | `pins-ignored` | compactions drop the versions that a pinned snapshot sees |
//! | `snapshot-reads-newest` | a page of a snapshot has the newest rows |
//! | `watch-ignored` | EXEC runs although a watched key has changed |
//! | `garbage-released-before-flush` | compactions drop tombstones that a replayed EXEC still looks at |
//! | `snapshot-installed-before-sync` | the log goes on behind a snapshot before its rows are durable |
//! | `tail-kept-behind-a-snapshot` | entries that contradict a snapshot stay in the log behind it |
//! | `repair-forgets-the-log` | entries behind the rows that repair a replica leave its log |
//! | `lagging-learner-promoted` | a learner gets a vote whatever it lacks |
//! | `two-changes-at-a-time` | a change of the replicas is proposed while another one is under way |
//! | `lease-across-a-configuration` | who voted alone keeps its lease without end when others vote as well |
//! | `retry-applied-twice` | a group executes a second copy of a batch |
//! | `retry-overtaken` | a group executes a batch whose unanswered predecessor it has not executed |
//! | `read-only-participant-not-validated` | a group that a transaction only read logs no `Prepare` |
//! | `late-prepare-accepted` | a `Prepare` is logged although its locks have ended |
//! | `commit-in-another-term` | a `Commit` is logged although its locks have ended |
//! | `local-read-without-lease` | it ignores the lease |
//! | `lost-stage-means-aborted` | a coordinator runs jobs again that recovery has committed |
//! | `staged-commit-aborted` | recovery aborts a parallel commit that was acknowledged |
//! | `incomplete-stage-committed` | recovery commits although a secondary has not prepared |
//! | `peek-passes-lock` | a read without locks misses a transaction that is not resolved |
//! | `timestamp-before-prepares` | a `Commit` is stamped and logged before the prepares are acknowledged |
//! | `read-passes-lock` | a read does not wait for the transaction that has locked its key |
//! | `prepared-locks-forgotten` | a new leader does not restore the locks of prepared transactions |
//! | `intents-not-restored` | a new leader does not restore the intents of prepared rounds |
//! | `read-passes-intent`, `write-passes-intent`, `lock-passes-intent` | that request does not wait for a round on its keys |
//! | `intent-ignores-lock` | a group prepares a window whose keys are locked |
//! | `resolve-passes-lower-stamp` | a group executes rounds as their decisions arrive |
//! | `own-stamp-is-final` | a group orders a round by its own vote, not by the decision |
//! | `prepared-round-aborted` | recovery aborts a round that all groups have prepared |
//! | `question-bars-nothing` | a group prepares a round after it has told recovery that it has no record |
//! | `round-outcome-not-kept` | a group forgets a round when it has executed it |
//! | `changed-read-accepted` | the later reads of a pipeline do not run again after a change |
//! | `write-behind-the-fence` | a fenced group still executes writes, which its checkpoint lacks |
//! | `prepare-left-behind` | a group is fenced although it has a prepared transaction |
//! | `adopted-without-floor` | the target of a hand-over may stamp below the timestamps of the source |
//! | `flush-marks-left-behind` | the target of a hand-over adopts rows without the flushes that hide them |
//! | `fence-lost-in-restart` | a source serves again after a restart, although the target may have adopted its slots |
//! | `flushes-outlast-a-snapshot` | compactions apply the flushes of a range to the snapshot of a wider one |
//! | `checkpoint-removed-before-flush` | the target of a hand-over removes the checkpoint before its tables hold the decision |
//! | `logged-adoption-counts-as-copy` | a replica that has logged `Adopt` without its rows is promoted |
//! | `staged-without-own-rows` | a replica that lacks the target's rows counts in the quorum for `Adopt` |
//! | `voter-leaves-with-the-rows` | the voters change before a majority of the new ones holds the rows |
//! | `repair-begins-late` | a replica without a checkpoint halts if an entry commits before its repair begins |
//! | `cut-link-ignored` | the two ends of a cut link keep their leaderships |
//! | `time-resumes-at-ceiling` | a new oracle starts expiry time at the stored bound, ahead of the wall clock |
//! | `older-copy-admitted` | a member runs although a peer has seen a start that its directory lacks |
//! | `evicted-replies-dropped` | a full reply cache does not move replies to the tree |
//! | `waiting-read-overtaken` | a read is answered at once although an earlier read of its key waits for newer writes |
//! | `replies-expire-early` | a compaction drops replies that a retry still needs |
//! | `replies-not-stored` | a restart or a snapshot loses the replies that retries need |
//! | `cut-overwritten` | a write replaces a version of a snapshot |
//! | `earlier-term-overwritten` | a new leader replaces a version of a snapshot that its predecessor has cut |
//! | `users-without-lease` | a node that is cut off keeps serving a deleted user |
//! | `earlier-user-leases-forgotten` | a new leader of group 0 confirms a revocation while a lease of its predecessor lasts |
//! | `users-confirmed-unstored` | a deleted user can log in again after a restart without a majority |
//! | `outdated-files-imported` | a restart with an old ACL file brings a deleted user back |
//! | `undo-missing` | a command that fails inside MULTI keeps its writes |
//! | `part-not-held` | a log acknowledges its part of a commit epoch before the other parts are durable |
//! | `epoch-ignores-lock` | a window joins a commit epoch although one of its keys is locked |
//! | `lock-passes-part` | a lock is granted before its core has logged the part of a closed epoch |
//! | `unlocked-key-set` | a script sets a key that it has not locked |

mod tests {
    use pinion_io::planted::assert_caught;

    /// T1, T3, T4, T13, L1: each check fails under the bug that the table of promises names.
    #[test]
    fn bugs_within_one_group_are_caught() {
        for (bug, tests) in [
            (
                "oracle-forgets-the-ceiling",
                &["clock::oracle::tests::a_new_oracle_starts_above_every_earlier_ceiling"][..],
            ),
            (
                "term-not-restored",
                &["consensus::node::tests::a_restart_continues_behind_the_log_and_raises_the_term"],
            ),
            (
                "ceiling-ignored",
                &[
                    "clock::tests::lease_and_ceiling_bound_what_is_issued",
                    "clock::oracle::tests::without_renewal_the_ceiling_runs_out",
                ],
            ),
            (
                "range-one-too-short",
                &[
                    "clock::tests::ranges_follow_the_time_and_never_overlap",
                    "clock::tests::threads_share_the_word",
                ],
            ),
            (
                "lease-after-a-transfer",
                &["consensus::lease::tests::a_lease_ends_with_its_term_and_with_a_transfer"],
            ),
            ("ceiling-ignored", &["clock::tests::nothing_is_issued_beyond_the_bound_on_the_time"]),
            (
                "left-over-timestamps-used",
                &["clock::fetched::tests::a_range_serves_what_came_before_it_was_asked_for"],
            ),
            ("two-changes-at-a-time", &["consensus::node::tests::one_change_is_under_way_at_a_time"]),
            ("lease-across-a-pause", &["consensus::lease::tests::a_lease_counts_from_the_sending"]),
        ] {
            assert_caught(bug, tests);
        }
    }
}
