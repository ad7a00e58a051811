//! The values of the cluster-wide settings, as the planner uses them.

use std::collections::BTreeMap;

use pinion_state::catalog::settings::{KINDS, SETTINGS, Setting};

/// The values in force. [`SETTINGS`] describes them.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    pub is_on: bool,
    pub replication_factor: Option<usize>,
    pub split_bytes: u64,
    pub split_load: u64,
    pub ranges_min: Option<usize>,
    pub dead_after_ms: u64,
    pub cooldown_ms: u64,
    pub interval_ms: u64,
    pub free_bytes_min: u64,
    pub moves_per_node: usize,
    /// By kind.
    pub jobs: [usize; KINDS],
}

impl Settings {
    pub fn new(stored: &BTreeMap<String, u64>) -> Self {
        let optional = |name| Setting::named(name).expect("the table has this setting").value(stored);
        let value = |name| optional(name).expect("this setting has a default");
        Self {
            is_on: value("scheduler") == 1,
            replication_factor: optional("replication-factor").map(|factor| factor as usize),
            split_bytes: value("split-bytes"),
            split_load: value("split-load"),
            ranges_min: optional("ranges-min").map(|count| count as usize),
            dead_after_ms: value("dead-after"),
            cooldown_ms: value("cooldown"),
            interval_ms: value("report-interval"),
            free_bytes_min: value("free-bytes-min"),
            moves_per_node: value("moves-per-node") as usize,
            jobs: std::array::from_fn(|kind| value(SETTINGS[SETTINGS.len() - KINDS + kind].name) as usize),
        }
    }

    /// Two ranges merge only if they have fewer bytes together (S8).
    pub const fn merge_bytes(&self) -> u64 {
        self.split_bytes / 4
    }

    /// A range is cold below this load. Two cold ranges have less than a quarter of a hot one's (S8).
    pub const fn cold_load(&self) -> u64 {
        self.split_load / 8
    }

    /// A smaller replica counts as this large. Small ranges are thus balanced by their number, which
    /// flushes and compactions do not change.
    pub const fn replica_bytes_min(&self) -> u64 {
        self.split_bytes / 16
    }
}
