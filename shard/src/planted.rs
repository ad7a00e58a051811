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
//! | `ceiling-renewed-by-time-only` | a ceiling that is nearly used up is not renewed early |
//! | `range-one-too-short` | a range of timestamps takes one less than was asked for |
//! | `key-written-twice` | MSET writes its first key again at the end, so the first value wins |
//! | `expiry-ignores-the-given-time` | a row with an expiry counts as expired at any time |
//! | `older-term-committed` | a leader counts who has entries of older terms, and takes them for committed |
//! | `lease-across-a-pause` | a confirmation extends the lease by the newest round sent, not by the confirmed one |
//! | `lease-without-end` | a lease that a quorum confirmed once holds until the leader learns of another |
//! | `lease-after-a-transfer` | a lease holds on when leadership is handed over |
//! | `lease-follows-election-timeout` | a leader extends its lease by the election timeout that it knows |
//! | `election-timeout-ignored` | replicas keep the default election timeout |
//! | `late-timeout-now` | a lease that ended with a transfer is renewed in the same term, though the word to take over may still arrive |
//! | `vote-after-restart` | a replica gives its vote as soon as it has started, whatever lease it may have confirmed |
//! | `left-over-timestamps-used` | timestamps that were fetched from another node stamp work that came later |
//! | `late-core-joins-request` | a core gets timestamps from a request that was sent before it asked |
//! | `requests-not-combined` | a core asks for timestamps although its node has a request in flight |
//! | `read-before-own-entry` | reads are answered as soon as the lease holds |
//! | `replica-reads-before-apply` | a replica serves reads before it has applied what its leader vouched for |
//! | `replica-reads-newest-state` | a replica reads its newest state instead of the vouched one |
//! | `replica-ignores-locks` | a replica serves keys that its leader has reported as locked |
//! | `ownership-unchecked` | a group owns every slot |
//! | `groups-from-the-flags` | the layout follows the flags of every start |
//! | `key-order-ignored` | a command starts before an earlier one with the same key has retired |
//! | `barrier-ignored` | commands start before an earlier FLUSHALL has retired |
//! | `retired-in-completion-order` | a finished command writes and replies before an earlier one that still runs |
//! | `offloaded-items-reversed` | the inputs that waited for another core are folded last first |
//! | `stale-key-count` | DBSIZE reuses the count of a segment that was written since |
//! | `long-members-ordered-by-name` | a sorted set ignores the tails of long members |
//! | `popped-member-stays` | SPOP leaves the member in a large set |
//! | `entry-delivered-twice` | XREADGROUP moves its group past only the first entry that it delivers |
//! | `pins-ignored` | compactions drop the versions that a pinned snapshot sees |
//! | `snapshot-reads-newest` | a page of a snapshot has the newest rows |
//! | `watch-misses-swapped-key` | EXEC runs although a watched key was written and then swapped away |
//! | `watch-ignored` | EXEC runs although a watched key has changed |
//! | `garbage-released-before-flush` | compactions drop tombstones that a replayed EXEC still looks at |
//! | `missed-wake-of-a-fetch` | a row that was read asks for no run of what waits for it |
//! | `snapshot-installed-before-sync` | the log goes on behind a snapshot before its rows are durable |
//! | `tail-awaits-timeout` | a candidate fetches one part of a longer log per election timeout |
//! | `damaged-leader-drops-voter` | a damaged leader removes a voter that could have repaired it |
//! | `missing-rows-ignored` | a leader ignores that a follower reports missing rows |
//! | `tail-kept-behind-a-snapshot` | entries that contradict a snapshot stay in the log behind it |
//! | `repair-forgets-the-log` | entries behind the rows that repair a replica leave its log |
//! | `lagging-learner-promoted` | a learner gets a vote whatever it lacks |
//! | `two-changes-at-a-time` | a change of the replicas is proposed while another one is under way |
//! | `lease-across-a-configuration` | who voted alone keeps its lease without end when others vote as well |
//! | `retry-applied-twice` | a group executes a second copy of a batch |
//! | `retry-overtaken` | a group executes a batch whose unanswered predecessor it has not executed |
//! | `admission-without-bound` | batches are taken whatever the group holds |
//! | `read-only-participant-not-validated` | a group that a transaction only read logs no `Prepare` |
//! | `late-prepare-accepted` | a `Prepare` is logged although its locks have ended |
//! | `commit-in-another-term` | a `Commit` is logged although its locks have ended |
//! | `local-read-passes-lock` | a read within one core ignores the locks of transactions |
//! | `local-read-without-lease` | it ignores the lease |
//! | `local-read-revives-key` | it judges expiry by the earliest time of its groups |
//! | `later-lock-passes`, `second-lock-passes` | a running session passes a lock without inheriting its rows, in a new group or in one that it has locked |
//! | `unlocked-rows-inherited` | a session inherits the rows of keys that it has not locked |
//! | `lost-stage-means-aborted` | a coordinator runs jobs again that recovery has committed |
//! | `staged-commit-aborted` | recovery aborts a parallel commit that was acknowledged |
//! | `incomplete-stage-committed` | recovery commits although a secondary has not prepared |
//! | `peek-passes-lock` | a read without locks misses a transaction that is not resolved |
//! | `peek-misses-write` | it returns a key that has changed during the read |
//! | `peek-misses-flush` | it returns a key that was flushed or swapped during the read |
//! | `inherited-rows-shown-early` | a session that logs nothing replies before its predecessor is durable |
//! | `block-fetches-singly` | a long block makes a round trip for each key |
//! | `one-sync-with-replicas` | a transaction logs all its records at once although its groups have other voters |
//! | `records-logged-by-group` | those records reach the log in the order of their groups |
//! | `commit-behind-refused-prepare` | among them, `Commit` follows a `Prepare` that was not appended |
//! | `resolve-behind-refused-commit` | among them, `Resolve` follows a `Commit` that was not appended |
//! | `timestamp-before-prepares` | a `Commit` is stamped and logged before the prepares are acknowledged |
//! | `read-passes-lock` | a read does not wait for the transaction that has locked its key |
//! | `prepared-locks-forgotten` | a new leader does not restore the locks of prepared transactions |
//! | `write-behind-the-fence` | a fenced group still executes writes, which its checkpoint lacks |
//! | `prepare-left-behind` | a group is fenced although it has a prepared transaction |
//! | `fences-starve-flushes` | a source is fenced while a flush tries to lock all groups |
//! | `adopted-without-floor` | the target of a hand-over may stamp below the timestamps of the source |
//! | `flush-marks-left-behind` | the target of a hand-over adopts rows without the flushes that hide them |
//! | `fence-lost-in-restart` | a source serves again after a restart, although the target may have adopted its slots |
//! | `flushes-outlast-a-snapshot` | compactions apply the flushes of a range to the snapshot of a wider one |
//! | `checkpoint-removed-before-flush` | the target of a hand-over removes the checkpoint before its tables hold the decision |
//! | `logged-adoption-counts-as-copy` | a replica that has logged `Adopt` without its rows is promoted |
//! | `staged-without-own-rows` | a replica that lacks the target's rows counts in the quorum for `Adopt` |
//! | `voter-leaves-with-the-rows` | the voters change before a majority of the new ones holds the rows |
//! | `stale-condition-believed` | an answer from before an `Adopt` counts as proof of its rows |
//! | `repair-begins-late` | a replica without a checkpoint halts if an entry commits before its repair begins |
//! | `move-delays-start` | a starting node accepts no clients while a range moves to it |
//! | `diverged-tail-ignored` | a candidate takes no entries from a replica without rows if their logs have diverged |
//! | `cut-link-ignored` | the two ends of a cut link keep their leaderships |
//! | `full-tables-ignored` | a node keeps its leaderships, and reports health, while its tables find no space |
//! | `time-resumes-at-ceiling` | a new oracle starts expiry time at the stored bound, ahead of the wall clock |
//! | `needed-snapshot-throttled` | the rate limit also slows a snapshot that a quorum waits for |
//! | `older-copy-admitted` | a member runs although a peer has seen a start that its directory lacks |
//! | `committed-entries-unchecked` | a follower accepts a leader whose log contradicts its committed entries |
//! | `joiner-votes-early` | the second node of a cluster votes in one group while it still copies another |
//! | `evicted-replies-dropped` | a full reply cache does not move replies to the tree |
//! | `waiting-read-overtaken` | a read is answered at once although an earlier read of its key waits for newer writes |
//! | `replies-expire-early` | a compaction drops replies that a retry still needs |
//! | `acknowledged-replies-kept` | large stored replies stay on the disk until they expire |
//! | `lock-wait-delays-others` | a request that waits for a lock holds back those of other clients |
//! | `scan-loses-its-place` | a scan that meets an old lock begins again |
//! | `recent-rows-forgotten` | each session fetches the pages of a collection one by one |
//! | `replies-not-stored` | a restart or a snapshot loses the replies that retries need |
//! | `unreadable-row-not-retried` | a read fails on a damaged replica although another one has the row |
//! | `failed-checkpoint-ignored` | a core judges its disk only by its log, its flushes and its reads |
//! | `unheard-voter-written-off` | a new leader abandons a hand-over before a healthy voter has answered |
//! | `full-disk-made-heir` | a leader that leaves its group keeps handing it to a voter with a full disk |
//! | `lagging-heir-awaited` | a leader with a full disk waits for a voter that needs its snapshot, although another has caught up |
//! | `unstaged-leader-stays` | a range stays fenced because only the leader of the target lacks its rows |
//! | `hopeless-fence` | a hand-over pauses its source although no quorum can make a checkpoint |
//! | `failing-tables-ignored` | a core whose flushes fail with I/O errors keeps its leaderships |
//! | `hung-tables-unnoticed` | a core keeps its leaderships while reads or writes of its tables hang |
//! | `short-stalls-ignored` | a core keeps its leaderships although many short stalls take most of its time |
//! | `stuck-requests-kept` | a former leader keeps the requests that its disk cannot finish |
//! | `laggard-chases-evictions` | a leader evicts new entries as fast as it reads older ones for a replica |
//! | `catch-up-displaced` | a growing log drops the entries that follow a snapshot, although they are few |
//! | `log-shrinks-after-snapshot` | a log drops those entries as soon as the snapshot is installed |
//! | `full-segments-copied` | a log copies those entries forward although they fill it |
//! | `log-freed-at-half-rate` | while a node is away, a log frees one segment for every two that it starts |
//! | `unapplied-entry-holds-log` | a replica that awaits a snapshot keeps its log from freeing any segment |
//! | `large-entry-copied-again` | a log keeps copying an uncommitted entry that exceeds its size |
//! | `backlog-looks-like-outage` | requests time out while their leader applies earlier entries |
//! | `changed-piece-forgotten` | a command that changes two pieces of a string writes only the last |
//! | `spilled-rows-collected` | the garbage collector ignores locks, and deletes the rows of a copy in progress |
//! | `read-passes-after-deadline` | a read finds a key expired that a long command has found alive |
//! | `overwritten-under-waiting-read` | a write replaces a version that an earlier pipelined read needs |
//! | `overwritten-between-slices` | a large write replaces versions before it is published |
//! | `cut-overwritten` | a write replaces a version of a snapshot |
//! | `earlier-term-overwritten` | a new leader replaces a version of a snapshot that its predecessor has cut |
//! | `shared-lock-waits-for-steps` | a transaction that only reads waits for a command in steps |
//! | `shared-lock-outlives-commit` | such a transaction keeps its locks when that command commits |
//! | `streamed-reply-holds-memtables` | a slow client keeps flushed memtables in memory |
//! | `extended-lock-passes` | a script gets an undeclared key of its own core although another claim has it |
//! | `users-polled-for-ever` | a node asks every 5 ms for the settlement of a change that no client waits for |
//! | `users-without-lease` | a node that is cut off keeps serving a deleted user |
//! | `earlier-user-leases-forgotten` | a new leader of group 0 confirms a revocation while a lease of its predecessor lasts |
//! | `users-confirmed-unstored` | a deleted user can log in again after a restart without a majority |
//! | `outdated-files-imported` | a restart with an old ACL file brings a deleted user back |
//! | `vacancy-never-votes` | a node without a replica ignores a candidate with an older configuration |
//! | `vacancy-forgets-log` | a closed replica is opened again without its term and the end of its log |
//! | `members-listed-in-every-group` | a join to a large cluster logs an entry in every group |
//! | `removed-member-overlooked` | a group that omits the member list keeps the replica of a removed node |
//! | `returned-member-uninformed` | a member that was cut off keeps an outdated lasting notice |
//! | `any-core-asks-for-time` | a stalled core of the oracle's node delays all cores of other nodes |
//! | `stalled-sibling-ignored` | a core keeps its groups while another core of its node is stalled |
//! | `joiner-told-too-early` | a new member gets a notice from a group that owes it a replica |
//! | `returned-replica-looks-vacant` | a replica that has returned keeps the vote of a vacancy |
//! | `hung-log-awaited` | a single server does not answer writes while its disk hangs |
//! | `flushed-replica-stays` | a removed replica keeps its rows if its tables hold the last entry of an idle group |
//! | `stuck-tables-awaited` | a single server does not answer logged writes while it cannot write tables |
//! | `election-restarts-user-wait` | each new leader of group 0 waits a whole lease for a member that cannot confirm a change |
//! | `leftovers-kept` | a start keeps the directories that a crash has left of checkpoints and deleted trees |
//! | `outage-unreported` | a node that cannot serve looks healthy |
//! | `balance-interrupts-steps` | a leadership moves for balance while a command runs in steps |
//! | `members-fetched-singly` | an intersection needs a round trip for each member on another node |
//! | `collector-pins-memtables` | a pass of the garbage collector keeps flushed memtables in memory |
//! | `steps-look-like-outage` | a write times out while a command on its key runs in steps |
//! | `undo-missing` | a command that fails inside MULTI keeps its writes |
//! | `large-reads-not-queued` | the 17th read that waits for memory is refused |
//! | `backlog-uses-up-timeout` | a request that has waited for a busy leader has no time left for a failover |
//! | `evicted-tail-withheld` | a replica without rows gives a candidate only the entries in its memory |
//! | `shared-tail-repeated` | a diverged candidate keeps fetching entries that it has |
//! | `nodes-count-as-equal` | the scheduler ignores the cores and the disk space of nodes |
//! | `assumption-unchecked` | a call commits although its function was replaced while it ran |

mod tests {
    use pinion_io::planted::assert_caught;

    /// T1, T3, T4, T5, T6, T13, L1, S1, D1: each check fails under the bug that the table of promises names.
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
            ("ceiling-renewed-by-time-only", &["clock::oracle::tests::heavy_use_renews_the_ceiling_early"]),
            (
                "range-one-too-short",
                &[
                    "clock::tests::ranges_follow_the_time_and_never_overlap",
                    "clock::tests::threads_share_the_word",
                ],
            ),
            ("lease-without-end", &["cluster::tests::a_leader_that_stood_still_answers_nothing_old"]),
            (
                "lease-after-a-transfer",
                &["consensus::lease::tests::a_lease_ends_with_its_term_and_with_a_transfer"],
            ),
            (
                "tail-kept-behind-a-snapshot",
                &["cluster::tests::a_tail_that_nobody_else_has_goes_with_a_snapshot"],
            ),
            (
                "tail-awaits-timeout",
                &["consensus::node::tests::a_long_tail_is_fetched_without_an_election_timeout"],
            ),
            (
                "damaged-leader-drops-voter",
                &["group::tests::a_damaged_leader_keeps_a_voter_that_could_repair_it"],
            ),
            (
                "missing-rows-ignored",
                &[
                    "cluster::repair::a_damaged_leader_hands_over_to_a_voter_with_rows",
                    "cluster::repair::a_stopping_leader_prefers_a_voter_with_rows",
                ],
            ),
            (
                "diverged-tail-ignored",
                &["consensus::node::tests::a_diverged_candidate_takes_a_newer_log_in_a_new_term"],
            ),
            (
                "committed-entries-unchecked",
                &["consensus::node::tests::an_append_that_contradicts_any_committed_entry_is_refused"],
            ),
            (
                "evicted-tail-withheld",
                &["cluster::repair::a_replica_without_rows_reads_its_log_for_a_candidate"],
            ),
            (
                "shared-tail-repeated",
                &["consensus::node::tests::logs_that_diverge_after_many_uncommitted_entries_elect_a_leader"],
            ),
            (
                "collector-pins-memtables",
                &["groups::reclamation::elements::tests::a_pass_ends_when_its_memtable_is_flushed"],
            ),
            (
                "nodes-count-as-equal",
                &["scheduler::tests::capacity::load_follows_cores_and_bytes_follow_disk_space"],
            ),
            (
                "vacancy-never-votes",
                &["cluster::placed::a_vacancy_votes_by_the_term_and_the_log_that_it_had"],
            ),
            (
                "vacancy-forgets-log",
                &["cluster::placed::a_vacancy_votes_by_the_term_and_the_log_that_it_had"],
            ),
            ("ceiling-ignored", &["clock::tests::nothing_is_issued_beyond_the_bound_on_the_time"]),
            ("vote-after-restart", &["cluster::tests::who_has_restarted_helps_nobody_to_power"]),
            (
                "left-over-timestamps-used",
                &["clock::fetched::tests::a_range_serves_what_came_before_it_was_asked_for"],
            ),
            (
                "late-core-joins-request",
                &["clock::combiner::tests::a_demand_is_served_only_by_a_later_request"],
            ),
            (
                "requests-not-combined",
                &["cluster::timestamps::a_node_has_one_request_for_timestamps_in_flight"],
            ),
            ("stale-condition-believed", &["group::tests::an_answer_from_before_an_adoption_proves_no_rows"]),
            ("two-changes-at-a-time", &["consensus::node::tests::one_change_is_under_way_at_a_time"]),
            ("lease-across-a-pause", &["consensus::lease::tests::a_lease_counts_from_the_sending"]),
        ] {
            assert_caught(bug, tests);
        }
    }
}
