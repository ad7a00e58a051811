//! The cluster-wide settings. The catalog stores those that differ from their defaults.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::limits::{
    ELECTION_TICKS, ELECTION_TIMEOUT_MS_MAX, JOBS_MAX, PEERS_MAX, REPLICATION_FACTOR, TICK_MS,
};

/// A kind of decision, in the order of priority. Each kind has a limit on its running jobs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    /// Ends a job that waits for a dead or full node.
    Abandon,
    /// Replaces a replica of a dead node, or follows the replication factor.
    Repair,
    /// Moves a replica to a zone with fewer replicas of its group.
    Zone,
    /// Moves a replica off a node that is being decommissioned.
    Decommission,
    /// Splits a large range.
    SizeSplit,
    /// Splits a hot range.
    LoadSplit,
    /// Moves a replica to a node that stores less.
    SizeBalance,
    /// Moves a replica to a node with less load.
    LoadBalance,
    /// Moves a range to a core with less load.
    CoreBalance,
    /// Merges two cold, small neighbours.
    Merge,
}

pub const KINDS: usize = Kind::Merge as usize + 1;

impl Kind {
    /// Its name in logs and in the setting that limits it.
    #[must_use]
    pub fn name(self) -> &'static str {
        self.setting().name.trim_end_matches("-jobs")
    }

    pub fn setting(self) -> &'static Setting {
        &SETTINGS[SETTINGS.len() - KINDS + self as usize]
    }
}

/// What the number of a setting means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    /// 1 for yes, 0 for no.
    Switch,
    /// A plain number.
    Count,
    /// Bytes.
    Bytes,
    /// Milliseconds.
    Millis,
}

/// The definition of a cluster-wide setting.
#[derive(Debug)]
pub struct Setting {
    /// Its name.
    pub name: &'static str,
    /// Its unit.
    pub unit: Unit,
    /// Its value until an operator sets it. `None` if that depends on the cluster.
    pub default: Option<u64>,
    /// The lowest value.
    pub min: u64,
    /// The highest value.
    pub max: u64,
    /// What it does.
    pub help: &'static str,
}

/// The name of the setting that scales the ticks of Raft.
pub const ELECTION_TIMEOUT: &str = "election-timeout";

const ELECTION_MS: u64 = ELECTION_TICKS as u64 * TICK_MS;
const DAY_MS: u64 = 86_400_000;

const fn setting(
    name: &'static str,
    unit: Unit,
    default: Option<u64>,
    [min, max]: [u64; 2],
    help: &'static str,
) -> Setting {
    Setting { name, unit, default, min, max, help }
}

const fn jobs(name: &'static str, default: u64, help: &'static str) -> Setting {
    setting(name, Unit::Count, Some(default), [0, JOBS_MAX as u64], help)
}

/// All cluster-wide settings. The limits of the [kinds](Kind) come last, in their order.
#[rustfmt::skip]
pub static SETTINGS: [Setting; 11 + KINDS] = [
    setting("scheduler", Unit::Switch, Some(1), [0, 1], "whether the scheduler starts jobs"),
    setting("replication-factor", Unit::Count, None, [REPLICATION_FACTOR as u64, PEERS_MAX as u64 + 1], "voters of each data group"),
    setting("split-bytes", Unit::Bytes, Some(1 << 30), [64 << 10, 1 << 50], "a larger range is split"),
    setting("split-load", Unit::Count, Some(10_000), [16, 1 << 32], "a range with more requests per second may be split"),
    setting("ranges-min", Unit::Count, None, [1, 16_384], "merges leave at least this many ranges"),
    setting("dead-after", Unit::Millis, Some(600_000), [1_000, 365 * DAY_MS], "the replicas of a node are rebuilt after this much silence"),
    setting("cooldown", Unit::Millis, Some(120_000), [100, 365 * DAY_MS], "the pause between two optional changes of a range"),
    setting("report-interval", Unit::Millis, Some(10_000), [100, 600_000], "how often nodes report and the scheduler plans"),
    setting("free-bytes-min", Unit::Bytes, Some(512 << 20), [0, 1 << 50], "the disk space that a job must leave free"),
    setting("moves-per-node", Unit::Count, Some(2), [1, JOBS_MAX as u64], "replicas that one node receives at a time"),
    setting(ELECTION_TIMEOUT, Unit::Millis, Some(ELECTION_MS), [ELECTION_MS, ELECTION_TIMEOUT_MS_MAX], "a leader is replaced after this much silence"),
    jobs("abandon-jobs", 16, "jobs abandoned per interval because they wait for a dead or full node"),
    jobs("repair-jobs", 16, "jobs that replace lost replicas or follow the replication factor"),
    jobs("zone-jobs", 4, "jobs that spread replicas over zones"),
    jobs("decommission-jobs", 8, "jobs that empty a node"),
    jobs("size-split-jobs", 2, "splits of large ranges"),
    jobs("load-split-jobs", 2, "splits of hot ranges"),
    jobs("size-balance-jobs", 4, "moves that even out bytes between nodes"),
    jobs("load-balance-jobs", 2, "moves that even out load between nodes"),
    jobs("core-balance-jobs", 2, "moves that even out load between the cores of a node"),
    jobs("merge-jobs", 2, "merges of cold, small ranges"),
];

impl Setting {
    /// The setting with this name.
    #[must_use]
    pub fn named(name: &str) -> Option<&'static Self> {
        SETTINGS.iter().find(|setting| setting.name == name)
    }

    /// Its value, given the settings that the catalog stores.
    #[must_use]
    pub fn value(&self, stored: &BTreeMap<String, u64>) -> Option<u64> {
        stored.get(self.name).map(|value| (*value).clamp(self.min, self.max)).or(self.default)
    }
}
