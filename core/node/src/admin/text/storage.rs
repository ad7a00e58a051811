//! What the rows of all cores take and cost, as metrics.

use std::fmt;

use pinion_metrics::counters::Kind::{self, Now, Total};
use pinion_metrics::storage::FIGURES;
use prometheus_client::encoding::DescriptorEncoder;

use super::{Family, Scrape, metric_type};
use crate::admin::labels::{GROUPS_MAX, bounded};

/// The numbers of a level: name and help.
const LEVEL: [(&str, &str); 3] = [
    ("level_tables", "Tables in the level"),
    ("level_bytes", "Bytes of tables in the level"),
    ("level_rows", "Rows in the level, old versions included"),
];

/// The numbers of a group: how they are counted, name and help.
const GROUP: [(Kind, &str, &str); 3] = [
    (Now, "group_table_bytes", "Bytes of the group's tables and blob files"),
    (Total, "group_cache_hits", "Block cache hits of the group"),
    (Total, "group_cache_misses", "Block cache misses of the group"),
];

impl Scrape {
    pub(super) fn storage(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        for (place, &(_, kind, name, help)) in FIGURES.iter().enumerate() {
            let mut family = Family::of(encoder, name, help, None, metric_type(kind))?;
            for (core, number) in self.by_core(|of| of.storage.figures[place], |sum, more| *sum += more) {
                family.number(&[("core", core)], kind, number)?;
            }
        }
        self.levels(encoder)?;
        self.groups(encoder)
    }

    fn levels(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let count = self.cores.iter().flatten().map(|core| core.storage.levels.len()).max().unwrap_or(0);
        for (place, (name, help)) in LEVEL.into_iter().enumerate() {
            let mut family = Family::of(encoder, name, help, None, metric_type(Now))?;
            for level in 0..count {
                let of = |core: &[[u64; 3]]| core.get(level).map_or(0, |numbers| numbers[place]);
                for (core, number) in self.by_core(|core| of(&core.storage.levels), |sum, more| *sum += more)
                {
                    family.number(&[("core", &core[..]), ("level", &level.to_string()[..])], Now, number)?;
                }
            }
        }
        Ok(())
    }

    fn groups(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let mut groups: Vec<[u64; 4]> =
            self.cores.iter().flatten().flat_map(|core| core.storage.groups.iter().copied()).collect();
        groups.sort_unstable();
        let groups = groups.into_iter().map(|[group, numbers @ ..]| (group.to_string(), numbers));
        let groups = bounded(groups, GROUPS_MAX, |sum, more| {
            sum.iter_mut().zip(more).for_each(|(sum, more)| *sum += more);
        });
        for (place, (kind, name, help)) in GROUP.into_iter().enumerate() {
            let mut family = Family::of(encoder, name, help, None, metric_type(kind))?;
            for (group, numbers) in &groups {
                family.number(&[("group", &group[..])], kind, numbers[place])?;
            }
        }
        Ok(())
    }
}
