//! The figures of all cores as OpenMetrics text.

mod storage;

use std::collections::BTreeMap;
use std::fmt;

use pinion_metrics::counters::Counters;
use pinion_metrics::counters::Kind::{self, Now, Total};
use pinion_metrics::figures::{BOUNDS_MICROS, CoreFigures, Distribution};
use pinion_metrics::series::{SOCKET_WAITS, TRANSACTION_STAGES};
use pinion_metrics::stages::STAGES;
use pinion_metrics::stalls::CLASSES;
use pinion_shard::{Load, RangeLoad, ReplicaStatus};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{
    DescriptorEncoder, EncodeLabelSet, EncodeMetric, MetricEncoder, NoLabelSet, text,
};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::{Registry, Unit};

use super::labels::{CODES_MAX, COMMANDS_MAX, CORES_MAX, GROUPS_MAX, bounded};

/// A counter of a core as a metric: its name without prefix and suffix, what it is, its help.
type Shown = (fn(&Counters) -> u64, Kind, &'static str, &'static str);

/// A number of a load as a metric: its name without prefix and suffix, its help, what it is.
type ShownLoad = (&'static str, &'static str, fn(&Load) -> u64);

/// The same of a replica.
type ShownReplica = (&'static str, &'static str, fn(&ReplicaStatus) -> u64);

/// What is told of each group; sums of all of these make sense.
const REPLICAS: [ShownReplica; 6] = [
    ("group_leads", "1 if this node leads the group", |of| of.leads.into()),
    ("group_leaderless", "1 if this node knows no leader of the group", |of| of.leader.is_none().into()),
    ("group_term", "Raft term of the group", |of| of.term),
    ("group_lag_entries", "Committed entries that the slowest follower lacks, on the leader", |of| {
        of.followers.iter().map(|follower| follower.lag).max().unwrap_or(0)
    }),
    ("group_unapplied_entries", "Committed entries not yet applied on this node", |of| {
        of.committed.saturating_sub(of.applied)
    }),
    ("group_bytes", "Size of the group's data in dirty rows and tables", |of| of.bytes),
];

/// Every counter.
const COUNTERS: &[Shown] = &[
    (|of| of.commands, Total, "replies", "Replies sent to clients"),
    (|of| of.errors, Total, "error_replies", "Error replies"),
    (|of| of.writes, Total, "write_commands", "Write commands executed"),
    (|of| of.reads, Total, "read_commands", "Read commands executed"),
    (|of| of.batches, Total, "batches", "Write batches submitted to groups"),
    (|of| of.connections_received, Total, "connections_received", "Connections accepted"),
    (
        |of| of.connections_refused,
        Total,
        "connections_refused",
        "Connections rejected at the connection limit",
    ),
    (|of| of.handshakes_failed, Total, "tls_handshakes_failed", "Failed TLS handshakes of clients"),
    (|of| of.clients_timed_out, Total, "clients_timed_out", "Connections closed by the idle timeout"),
    (|of| of.connections, Now, "connections", "Connections"),
    (|of| of.input_bytes, Total, "input_bytes", "Bytes received from clients"),
    (|of| of.output_bytes, Total, "output_bytes", "Bytes sent to clients"),
    (|of| of.replies_refused, Total, "replies_refused", "Replies rejected because reply memory was full"),
    (
        |of| of.inputs_refused,
        Total,
        "inputs_refused",
        "Connections closed because memory for incomplete requests was full",
    ),
    (|of| of.clients_cut, Total, "clients_cut", "Connections closed for leaving too many replies unread"),
    (
        |of| of.clients_blocked,
        Now,
        "clients_blocked",
        "Clients in a blocking command or WAIT, or held back by CLIENT PAUSE",
    ),
    (|of| of.turns_stalled, Total, "turns_stalled", "Event loop turns longer than 1 ms"),
    (|of| of.turns, Total, "turns", "Turns"),
    (|of| of.input_held_bytes, Now, "input_held_bytes", "Bytes of incomplete commands"),
    (|of| of.unsent_bytes, Now, "unsent_bytes", "Bytes of replies that clients have not read"),
    (
        |of| of.requests_forwarded,
        Total,
        "requests_forwarded",
        "Requests forwarded to other cores of this node",
    ),
    (|of| of.memtable_bytes, Now, "memtable_bytes", "Bytes of dirty rows, which no table has yet"),
    (|of| of.cache_bytes, Now, "cache_bytes", "Bytes of cached blocks and clean rows"),
    (|of| of.log_bytes, Now, "log_bytes", "Bytes of the log that are still needed"),
    (|of| of.proposal_bytes, Now, "proposal_bytes", "Bytes of proposals that are not applied"),
    (|of| of.groups, Now, "groups", "Groups"),
    (|of| of.groups_damaged, Now, "groups_damaged", "Groups that refuse requests because of damage"),
    (
        |of| of.groups_halted,
        Now,
        "groups_halted",
        "Groups that refuse requests because they cannot apply an entry",
    ),
    (|of| of.groups_changing, Now, "groups_changing", "Groups with a membership change in progress"),
    (|of| of.groups_compacting, Now, "groups_compacting", "Groups that prepare or run a full compaction"),
    (|of| of.groups_asleep, Now, "groups_asleep", "Quiescent groups"),
    (
        |of| of.entries_read_back,
        Total,
        "entries_read_back",
        "Entries read back from the log for lagging replicas",
    ),
    (|of| of.snapshots_taken, Total, "snapshots_taken", "Snapshots installed"),
    (|of| of.tables_damaged, Now, "tables_damaged", "Tables in which damage was found"),
    (
        |of| of.cores_without_space,
        Now,
        "cores_without_space",
        "1 if the core refuses writes because the disk is full",
    ),
    (
        |of| of.expiry_time_ahead_millis,
        Now,
        "expiry_time_ahead_millis",
        "How far expiry time is ahead of the wall clock, on core 0",
    ),
    (
        |of| of.expiry_time_behind_millis,
        Now,
        "expiry_time_behind_millis",
        "How far expiry time is behind the wall clock, on core 0",
    ),
    (|of| of.replica_reads, Total, "replica_reads", "Reads that a read mode sent to the local replica"),
    (|of| of.requests_retried, Total, "requests_retried", "Requests sent again after a failure"),
    (|of| of.retries_given_up, Total, "retries_given_up", "Requests that failed in spite of retries"),
    (
        |of| of.duplicate_writes,
        Total,
        "duplicate_writes",
        "Retried writes answered without a second execution",
    ),
    (|of| of.rounds, Total, "rounds", "Rounds that carried pipelined writes to several groups"),
    (
        |of| of.stepwise_writes,
        Total,
        "stepwise_writes",
        "Pipelined writes that ran one by one, after a lock or a failure",
    ),
    (|of| of.repeated_reads, Total, "repeated_reads", "Pipelined reads that ran again to keep their order"),
    (|of| of.retry_bytes, Now, "retry_bytes", "Bytes of unanswered requests kept for retries"),
    (|of| of.keyspace_hits, Total, "keyspace_hits", "Key lookups that found the key"),
    (|of| of.keyspace_misses, Total, "keyspace_misses", "Key lookups that did not find the key"),
    (|of| of.expired_keys, Total, "expired_keys", "Expired keys reclaimed"),
    (
        |of| of.apply_reads_overlapped,
        Total,
        "apply_reads_overlapped",
        "Disk reads of applied writes that overlapped another read of their group",
    ),
    (
        |of| of.jobs_offloaded,
        Total,
        "jobs_offloaded",
        "Computations of heavy commands that idle cores finished for this core",
    ),
    (|of| of.denied_logins, Total, "denied_logins", "Failed logins"),
    (|of| of.denied_commands, Total, "denied_commands", "Commands denied by ACL command rules"),
    (|of| of.denied_keys, Total, "denied_keys", "Commands denied by ACL key rules"),
    (|of| of.denied_channels, Total, "denied_channels", "Commands denied by ACL channel rules"),
    (|of| of.pubsub_channels, Now, "pubsub_channels", "Channels with subscribers"),
    (|of| of.pubsub_patterns, Now, "pubsub_patterns", "Patterns with subscribers"),
    (|of| of.pubsub_shard_channels, Now, "pubsub_shard_channels", "Sharded channels with subscribers"),
    (
        |of| of.pubsub_drops,
        Total,
        "pubsub_drops",
        "Keyspace events or batches of messages dropped at a full queue",
    ),
    (
        |of| of.transactions,
        Total,
        "transactions",
        "Scripts, and commands or MULTI blocks that lock several groups",
    ),
    (|of| of.transaction_conflicts, Total, "transaction_conflicts", "Lock requests that found a key taken"),
    (|of| of.transaction_retries, Total, "transaction_retries", "Runs of a transaction that had no effect"),
    (
        |of| of.transaction_recoveries,
        Total,
        "transaction_recoveries",
        "Prepared transactions resolved without their coordinator",
    ),
    (|of| of.tracking_clients, Now, "tracking_clients", "Clients with CLIENT TRACKING on"),
    (|of| of.tracking_keys, Now, "tracking_keys", "Keys in the tracking table"),
    (|of| of.tracking_items, Now, "tracking_items", "Pairs of a key and a client in the tracking table"),
    (|of| of.tracking_prefixes, Now, "tracking_prefixes", "Prefixes that clients track"),
    (|of| of.commands_per_second, Now, "replies_per_second", "Recent replies per second"),
    (|of| of.input_bytes_per_second, Now, "input_bytes_per_second", "Recent bytes received per second"),
    (|of| of.output_bytes_per_second, Now, "output_bytes_per_second", "Recent bytes sent per second"),
];

/// How many counters are shown.
#[cfg(test)]
pub(super) const COUNTERS_SHOWN: usize = COUNTERS.len();

/// The figures of all cores, as the text of one scrape. A core that did not answer shows `pinion_core_up` 0 alone.
#[must_use]
pub fn metrics(cores: Vec<Option<CoreFigures>>, version: &'static str) -> String {
    let mut registry = Registry::with_prefix("pinion");
    registry.register_collector(Box::new(Scrape { cores, version }));
    let mut text = String::new();
    text::encode(&mut text, &registry).expect("writing to memory does not fail");
    text
}

#[derive(Debug)]
struct Scrape {
    cores: Vec<Option<CoreFigures>>,
    version: &'static str,
}

/// One metric: a family of numbers under labels.
struct Family<'a>(MetricEncoder<'a>);

impl<'a> Family<'a> {
    fn of(
        encoder: &'a mut DescriptorEncoder<'_>,
        name: &'a str,
        help: &'a str,
        unit: Option<&'a Unit>,
        kind: MetricType,
    ) -> Result<Self, fmt::Error> {
        Ok(Self(encoder.encode_descriptor(name, help, unit, kind)?))
    }

    fn put(&mut self, labels: &impl EncodeLabelSet, metric: &impl EncodeMetric) -> fmt::Result {
        metric.encode(self.0.encode_family(labels)?)
    }

    fn number(&mut self, labels: &impl EncodeLabelSet, kind: Kind, number: u64) -> fmt::Result {
        match kind {
            Total => self.put(labels, &ConstCounter::new(number)),
            Now => self.put(labels, &ConstGauge::new(i64::try_from(number).unwrap_or(i64::MAX))),
        }
    }

    fn distribution(&mut self, labels: &impl EncodeLabelSet, of: &Distribution) -> fmt::Result {
        let bounds = BOUNDS_MICROS.iter().map(|&micros| micros as f64 / 1e6).chain([f64::INFINITY]);
        let buckets: Vec<(f64, u64)> = bounds.zip(of.counts).collect();
        let mut family = self.0.encode_family(labels)?;
        family.encode_histogram::<NoLabelSet>(of.sum_nanos as f64 / 1e9, of.count(), &buckets, None)
    }
}

const fn metric_type(kind: Kind) -> MetricType {
    match kind {
        Total => MetricType::Counter,
        Now => MetricType::Gauge,
    }
}

impl Scrape {
    /// The figures of the cores that answered, under their labels.
    fn by_core<T>(&self, of: impl Fn(&CoreFigures) -> T, add: impl FnMut(&mut T, T)) -> Vec<(String, T)> {
        let answered = self.cores.iter().enumerate();
        let answered = answered.filter_map(|(core, figures)| Some((core.to_string(), of(figures.as_ref()?))));
        bounded(answered, CORES_MAX, add)
    }

    fn cores_up(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let help = "1 if the core answered the scrape in time";
        let mut family = Family::of(encoder, "core_up", help, None, MetricType::Gauge)?;
        let up = self
            .cores
            .iter()
            .enumerate()
            .map(|(core, figures)| (core.to_string(), u64::from(figures.is_some())));
        for (core, up) in bounded(up, CORES_MAX, |sum, up| *sum += up) {
            family.number(&[("core", core)], Now, up)?;
        }
        Ok(())
    }

    fn build(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let help = "Always 1; the label is the server version";
        let mut family = Family::of(encoder, "build_info", help, None, MetricType::Gauge)?;
        family.number(&[("version", self.version)], Now, 1)
    }

    fn counters(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        for &(number, kind, name, help) in COUNTERS {
            let mut family = Family::of(encoder, name, help, None, metric_type(kind))?;
            for (core, number) in self.by_core(|of| number(&of.counters), |sum, more| *sum += more) {
                family.number(&[("core", core)], kind, number)?;
            }
        }
        Ok(())
    }

    fn stages(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let help = "Request latency by stage; the stages sum to the request latency";
        let mut family = Family::of(encoder, "stage", help, Some(&Unit::Seconds), MetricType::Histogram)?;
        for (place, stage) in STAGES.iter().enumerate() {
            for (core, durations) in self.by_core(|of| of.stages[place], |sum, more| sum.add(&more)) {
                family.distribution(&[("core", &core[..]), ("stage", stage.name())], &durations)?;
            }
        }
        let help = "Request latency, from the last byte read to the send";
        let mut family = Family::of(encoder, "request", help, Some(&Unit::Seconds), MetricType::Histogram)?;
        for (core, durations) in self.by_core(|of| of.whole, |sum, more| sum.add(&more)) {
            family.distribution(&[("core", core)], &durations)?;
        }
        let help = "Time before the first stage (receive) and after the last one (send)";
        let mut family =
            Family::of(encoder, "socket_wait", help, Some(&Unit::Seconds), MetricType::Histogram)?;
        for (place, wait) in SOCKET_WAITS.into_iter().enumerate() {
            for (core, durations) in self.by_core(|of| of.socket_waits[place], |sum, more| sum.add(&more)) {
                family.distribution(&[("core", &core[..]), ("direction", wait)], &durations)?;
            }
        }
        let help = "Time that a batch of transactions waited for its locks, its prepares or its commit";
        let mut family =
            Family::of(encoder, "transaction_step", help, Some(&Unit::Seconds), MetricType::Histogram)?;
        for (place, step) in TRANSACTION_STAGES.into_iter().enumerate() {
            for (core, durations) in
                self.by_core(|of| of.transaction_steps[place], |sum, more| sum.add(&more))
            {
                family.distribution(&[("core", &core[..]), ("step", step)], &durations)?;
            }
        }
        Ok(())
    }

    fn stalls(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let help = "Stalls of 1 ms or more (10 ms for the disk), by class";
        let mut family = Family::of(encoder, "stalls", help, None, MetricType::Counter)?;
        for (place, class) in CLASSES.iter().enumerate() {
            for (core, stalls) in self.by_core(|of| of.stalls[place], |sum, more| *sum += more) {
                family.number(&[("core", &core[..]), ("class", class.name())], Total, stalls)?;
            }
        }
        Ok(())
    }

    /// Commands of all cores together: a command and a core at once would be too many labels.
    fn commands(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let mut sums: BTreeMap<&str, ([u64; 3], Distribution)> = BTreeMap::new();
        for command in self.cores.iter().flatten().flat_map(|core| &core.commands) {
            let (counts, durations) = sums.entry(command.name).or_default();
            for (sum, more) in counts.iter_mut().zip([command.calls, command.failed, command.rejected]) {
                *sum += more;
            }
            durations.add(&command.durations);
        }
        let sums = sums.into_iter().map(|(name, sum)| (name.to_owned(), sum));
        let sums = bounded(sums, COMMANDS_MAX, |sum, more| {
            (0..3).for_each(|place| sum.0[place] += more.0[place]);
            sum.1.add(&more.1);
        });
        let counts = [
            ("command_calls", "Commands executed, failed ones included"),
            ("command_failures", "Commands that failed"),
            ("command_rejections", "Commands rejected before execution"),
        ];
        for (place, (name, help)) in counts.into_iter().enumerate() {
            let mut family = Family::of(encoder, name, help, None, MetricType::Counter)?;
            for (command, (counts, _)) in &sums {
                family.number(&[("command", &command[..])], Total, counts[place])?;
            }
        }
        let help = "Command latency, including the wait for the log";
        let mut family = Family::of(encoder, "command", help, Some(&Unit::Seconds), MetricType::Histogram)?;
        for (command, (_, durations)) in &sums {
            family.distribution(&[("command", &command[..])], durations)?;
        }
        Ok(())
    }

    fn errors(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let mut sums: BTreeMap<&str, u64> = BTreeMap::new();
        for (code, count) in self.cores.iter().flatten().flat_map(|core| &core.codes) {
            *sums.entry(code).or_default() += count;
        }
        let mut family = Family::of(encoder, "errors", "Error replies by code", None, MetricType::Counter)?;
        let sums = sums.into_iter().map(|(code, count)| (code.to_owned(), count));
        for (code, count) in bounded(sums, CODES_MAX, |sum, more| *sum += more) {
            family.number(&[("code", code)], Total, count)?;
        }
        Ok(())
    }

    fn replicas(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let mut replicas: Vec<_> = self.cores.iter().flatten().flat_map(|core| &core.replicas).collect();
        replicas.sort_by_key(|replica| replica.group);
        for (name, help, number) in REPLICAS {
            let mut family = Family::of(encoder, name, help, None, MetricType::Gauge)?;
            let labelled = replicas.iter().map(|replica| (replica.group.to_string(), number(replica)));
            for (group, number) in bounded(labelled, GROUPS_MAX, |sum, more| *sum += more) {
                family.number(&[("group", &group[..])], Now, number)?;
            }
        }
        Ok(())
    }

    /// The load of each range, by its group: they are one today.
    fn ranges(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let mut ranges: Vec<&RangeLoad> = self.cores.iter().flatten().flat_map(|core| &core.ranges).collect();
        ranges.sort_by_key(|range| range.slots.start);
        let labelled = ranges.into_iter().map(|range| (range.group.to_string(), range.load));
        let labelled = bounded(labelled, GROUPS_MAX, |sum, more| {
            sum.reads += more.reads;
            sum.writes += more.writes;
            sum.written_bytes += more.written_bytes;
        });
        let shown: [ShownLoad; 3] = [
            ("range_reads", "Reads of the group's range, counted on its leader", |load| load.reads),
            ("range_writes", "Writes to the group's range, counted on its leader", |load| load.writes),
            ("range_written_bytes", "Bytes written to the group's range", |load| load.written_bytes),
        ];
        for (name, help, number) in shown {
            let mut family = Family::of(encoder, name, help, None, MetricType::Counter)?;
            for (group, load) in &labelled {
                family.number(&[("group", &group[..])], Total, number(load))?;
            }
        }
        Ok(())
    }
}

impl Collector for Scrape {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        self.build(&mut encoder)?;
        self.cores_up(&mut encoder)?;
        self.counters(&mut encoder)?;
        self.storage(&mut encoder)?;
        self.replicas(&mut encoder)?;
        self.stages(&mut encoder)?;
        self.stalls(&mut encoder)?;
        self.commands(&mut encoder)?;
        self.errors(&mut encoder)?;
        self.ranges(&mut encoder)
    }
}
