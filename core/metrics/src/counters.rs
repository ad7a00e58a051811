//! The counters of a core. They have no labels: there is one number per name and core, and reports
//! sum them over the cores.

use pinion_io::Mono;

/// How a number behaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// It only grows.
    Total,
    /// It is what is there at the moment.
    Now,
}

macro_rules! counters {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// Numbers that a core counts, or holds at a moment.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        pub struct Counters {
            $($(#[$doc])* pub $name: u64,)*
        }

        impl Counters {
            /// How many numbers there are.
            pub const COUNT: usize = [$(stringify!($name)),*].len();

            /// Appends all numbers to `out`, for a sibling core.
            pub fn write(&self, out: &mut Vec<u8>) {
                $(out.extend_from_slice(&self.$name.to_le_bytes());)*
            }

            /// Adds what a sibling core wrote.
            ///
            /// # Panics
            /// When the bytes were not written by [`Counters::write`].
            pub fn add(&mut self, mut bytes: &[u8]) {
                assert_eq!(bytes.len(), Self::COUNT * 8, "counters of another version");
                $(
                    let (number, rest) = bytes.split_first_chunk().expect("the length was checked");
                    self.$name += u64::from_le_bytes(*number);
                    bytes = rest;
                )*
                assert!(bytes.is_empty());
            }
        }
    };
}

counters! {
    /// Replies that left towards their clients.
    commands,
    /// Replies that were errors of the server.
    errors,
    /// Commands that changed rows.
    writes,
    /// Commands that looked at rows.
    reads,
    /// Batches given to groups.
    batches,
    /// Connections accepted since the start.
    connections_received,
    /// Connections refused because there were too many.
    connections_refused,
    /// Clients that did not come in because of TLS.
    handshakes_failed,
    /// Connections ended because their clients were silent for too long.
    clients_timed_out,
    /// Connections now.
    connections,
    /// Bytes received.
    input_bytes,
    /// Bytes sent.
    output_bytes,
    /// Replies refused because clients had not taken too many others.
    replies_refused,
    /// Connections ended because too much input was incomplete.
    inputs_refused,
    /// Connections ended because they left too much of their replies untaken, by the limits for it or while others were refused.
    clients_cut,
    /// Clients whose commands wait by the wish of a client, now.
    clients_blocked,
    /// Turns that took longer than a millisecond.
    turns_stalled,
    /// Turns.
    turns,
    /// Bytes of incomplete commands now.
    input_held_bytes,
    /// Reply bytes that clients have not taken, now.
    unsent_bytes,
    /// Requests to sibling cores.
    requests_forwarded,
    /// Reads that went to this node's replica, whether or not it led.
    replica_reads,
    /// Requests that were sent again after a failure.
    requests_retried,
    /// Requests that failed in spite of retries.
    retries_given_up,
    /// Rounds of prepared commands.
    rounds,
    /// Pipelined writes that ran one by one, because their window was dropped or refused.
    stepwise_writes,
    /// Pipelined reads that ran again, because an earlier one had found a change.
    repeated_reads,
    /// Retried writes that a group answered without executing them again.
    duplicate_writes,
    /// Bytes of unanswered requests that are kept for retries, now.
    retry_bytes,
    /// Bytes of unflushed rows, now.
    memtable_bytes,
    /// Bytes of cached blocks, now.
    cache_bytes,
    /// Bytes of the log that are still needed, now.
    log_bytes,
    /// Bytes of proposals that are not applied, now.
    proposal_bytes,
    /// Groups, now.
    groups,
    /// Groups that lost records or rows and refuse to serve, now.
    groups_damaged,
    /// Groups that cannot execute an entry and refuse to serve, now.
    groups_halted,
    /// Groups that are getting other replicas, now.
    groups_changing,
    /// Groups that prepare or run a full compaction, now.
    groups_compacting,
    /// Groups that nobody wants anything of, now.
    groups_asleep,
    /// Entries that were read from the log for replicas that lacked them.
    entries_read_back,
    /// Snapshots that replicas took in.
    snapshots_taken,
    /// Tables in which damage was found, now.
    tables_damaged,
    /// Cores that refuse writes because the disk is full, now.
    cores_without_space,
    /// Milliseconds by which expiry time is ahead of the wall clock, now. Only the first core reports it.
    expiry_time_ahead_millis,
    /// The same for an expiry time that is behind.
    expiry_time_behind_millis,
    /// Keys that reads looked for and found.
    keyspace_hits,
    /// Keys that reads looked for and did not find.
    keyspace_misses,
    /// Keys that were reclaimed after their time.
    expired_keys,
    /// Disk reads of applied commands that overlapped another one of their group.
    apply_reads_overlapped,
    /// Computations of heavy commands that sibling cores finished for this core.
    jobs_offloaded,
    /// Attempts to log in that failed.
    denied_logins,
    /// Commands refused to users that may not run them.
    denied_commands,
    /// Commands refused to users that may not use their keys.
    denied_keys,
    /// Commands denied by ACL channel rules.
    denied_channels,
    /// Channels with subscribers, now.
    pubsub_channels,
    /// Patterns with subscribers, now.
    pubsub_patterns,
    /// Sharded channels with subscribers, now.
    pubsub_shard_channels,
    /// Keyspace events or batches of messages dropped at a full queue.
    pubsub_drops,
    /// Commands, MULTI blocks and scripts that the coordinator has answered.
    transactions,
    /// Lock requests that found a key taken.
    transaction_conflicts,
    /// Runs of those commands that had no effect.
    transaction_retries,
    /// Prepared transactions that a group has resolved without their coordinator.
    transaction_recoveries,
    /// Clients with CLIENT TRACKING on, now.
    tracking_clients,
    /// Keys in the tracking table, now.
    tracking_keys,
    /// Pairs of a key and a client in the tracking table, now.
    tracking_items,
    /// Prefixes that clients track, now.
    tracking_prefixes,
    /// Replies in a second, of late.
    commands_per_second,
    /// Bytes received in a second, of late.
    input_bytes_per_second,
    /// Bytes sent in a second, of late.
    output_bytes_per_second,
}

impl Counters {
    /// What was counted since then; what is held at a moment stays.
    #[must_use]
    pub fn since(&self, then: &Self) -> Self {
        let mut counted = *self;
        let mut subtract = |of: fn(&mut Self) -> &mut u64| {
            let before = *of(&mut then.clone());
            let number = of(&mut counted);
            *number = number.saturating_sub(before);
        };
        subtract(|of| &mut of.commands);
        subtract(|of| &mut of.errors);
        subtract(|of| &mut of.writes);
        subtract(|of| &mut of.reads);
        subtract(|of| &mut of.batches);
        subtract(|of| &mut of.connections_received);
        subtract(|of| &mut of.connections_refused);
        subtract(|of| &mut of.handshakes_failed);
        subtract(|of| &mut of.clients_timed_out);
        subtract(|of| &mut of.input_bytes);
        subtract(|of| &mut of.output_bytes);
        subtract(|of| &mut of.replies_refused);
        subtract(|of| &mut of.inputs_refused);
        subtract(|of| &mut of.clients_cut);
        subtract(|of| &mut of.turns_stalled);
        subtract(|of| &mut of.turns);
        subtract(|of| &mut of.requests_forwarded);
        subtract(|of| &mut of.replica_reads);
        subtract(|of| &mut of.requests_retried);
        subtract(|of| &mut of.retries_given_up);
        subtract(|of| &mut of.duplicate_writes);
        subtract(|of| &mut of.apply_reads_overlapped);
        subtract(|of| &mut of.jobs_offloaded);
        subtract(|of| &mut of.keyspace_hits);
        subtract(|of| &mut of.keyspace_misses);
        subtract(|of| &mut of.expired_keys);
        subtract(|of| &mut of.denied_logins);
        subtract(|of| &mut of.denied_commands);
        subtract(|of| &mut of.denied_keys);
        subtract(|of| &mut of.denied_channels);
        subtract(|of| &mut of.pubsub_drops);
        subtract(|of| &mut of.transactions);
        subtract(|of| &mut of.transaction_conflicts);
        subtract(|of| &mut of.transaction_retries);
        subtract(|of| &mut of.transaction_recoveries);
        counted
    }
}

/// A rate is that of the last window of at least so many milliseconds.
const WINDOW_MILLIS: u64 = 1_000;

/// How much of each of `N` counts comes in a second.
#[derive(Clone, Copy, Debug)]
pub struct Pace<const N: usize> {
    since: Mono,
    counted: [u64; N],
    per_second: [u64; N],
}

impl<const N: usize> Default for Pace<N> {
    fn default() -> Self {
        Self { since: Mono::default(), counted: [0; N], per_second: [0; N] }
    }
}

impl<const N: usize> Pace<N> {
    fn is_over(&self, now: Mono) -> bool {
        now >= self.since.plus_millis(WINDOW_MILLIS)
    }

    /// Takes what has been counted until `now`. Call it in every turn.
    #[inline]
    pub fn follow(&mut self, now: Mono, counts: [u64; N]) {
        if self.is_over(now) {
            *self = Self { since: now, counted: counts, per_second: self.per_second(now, counts) };
        }
    }

    /// What comes in a second, given what has been counted until `now`.
    #[must_use]
    pub fn per_second(&self, now: Mono, counts: [u64; N]) -> [u64; N] {
        if !self.is_over(now) {
            return self.per_second;
        }
        let nanos = u128::from(now.nanos_since(self.since));
        let rate = |new: u64, old: u64| {
            u64::try_from(u128::from(new.saturating_sub(old)) * 1_000_000_000 / nanos).unwrap_or(u64::MAX)
        };
        std::array::from_fn(|index| rate(counts[index], self.counted[index]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pace_is_that_of_the_last_window_also_after_idling() {
        let mut pace = Pace::default();
        let at = |millis: u64| Mono(millis * 1_000_000);
        pace.follow(at(10_000), [0, 0]);
        pace.follow(at(10_500), [500, 7]);
        assert_eq!(pace.per_second(at(10_600), [500, 7]), [0, 0], "the window is not over");
        pace.follow(at(12_000), [3_000, 8]);
        assert_eq!(pace.per_second(at(12_100), [3_100, 8]), [1_500, 4]);
        assert_eq!(pace.per_second(at(22_000), [3_000, 8]), [0, 0]);
    }

    #[test]
    fn counters_of_cores_are_added_by_name() {
        let mut sum = Counters { commands: 1, requests_forwarded: 2, ..Counters::default() };
        let mut bytes = Vec::new();
        Counters { commands: 10, turns: 5, requests_forwarded: 1, ..Counters::default() }.write(&mut bytes);
        sum.add(&bytes);
        let expected = Counters { commands: 11, turns: 5, requests_forwarded: 3, ..Counters::default() };
        assert_eq!(sum, expected);
    }
}
