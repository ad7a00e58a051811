//! The difference between two versions of the catalog, as group 0 logs it.

use std::collections::BTreeMap;

use pinion_io::collect::CollectTree as _;
use serde::{Deserialize, Serialize};

use super::accounts::Edit;
use super::{Catalog, GroupRecord, Job, NodeRecord};

/// The changed entries of a map. `None` removes one.
type Changes<K, V> = BTreeMap<K, Option<V>>;

/// Turns the version before `version` into that one. It holds results and no requests, so programs
/// of different releases arrive at the same catalog.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Delta {
    version: u64,
    next_group: u32,
    next_job: u64,
    groups: Changes<u32, GroupRecord>,
    jobs: Changes<u64, Job>,
    nodes: Changes<u64, NodeRecord>,
    settings: Changes<String, u64>,
    ranges_chosen: u32,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub accounts: Vec<Edit>,
}

fn changes<K: Ord + Clone, V: PartialEq + Clone>(
    old: &BTreeMap<K, V>,
    new: &BTreeMap<K, V>,
) -> Changes<K, V> {
    let changed = old.keys().chain(new.keys()).filter(|key| old.get(key) != new.get(key));
    changed.map(|key| (key.clone(), new.get(key).cloned())).collect_tree()
}

fn apply<K: Ord, V>(changes: Changes<K, V>, map: &mut BTreeMap<K, V>) {
    for (key, value) in changes {
        match value {
            Some(value) => map.insert(key, value),
            None => map.remove(&key),
        };
    }
}

impl Delta {
    /// The delta that follows `old` and leads to the contents of `new`.
    pub fn between(old: &Catalog, new: &Catalog) -> Self {
        Self {
            version: old.version + 1,
            next_group: new.next_group,
            next_job: new.next_job,
            groups: changes(&old.groups, &new.groups),
            jobs: changes(&old.jobs, &new.jobs),
            nodes: changes(&old.nodes, &new.nodes),
            settings: changes(&old.settings, &new.settings),
            ranges_chosen: new.ranges_chosen,
            accounts: Vec::new(),
        }
    }

    /// Whether it has more than edits of the accounts.
    pub(crate) const fn changes_catalog(&self) -> bool {
        self.version > 0
    }

    /// Changes nothing unless the catalog has the version that the delta was made for.
    pub fn apply(self, catalog: &mut Catalog) {
        if self.version == catalog.version + 1 {
            (catalog.version, catalog.next_group, catalog.next_job) =
                (self.version, self.next_group, self.next_job);
            apply(self.groups, &mut catalog.groups);
            apply(self.jobs, &mut catalog.jobs);
            apply(self.nodes, &mut catalog.nodes);
            apply(self.settings, &mut catalog.settings);
            catalog.ranges_chosen = self.ranges_chosen;
        }
    }
}
