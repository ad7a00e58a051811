//! What tests and the simulator need to know about the ranges of a [`Cluster`].

use std::sync::Arc;

use pinion_shard::{Groups, ReplicaHealth};
use pinion_state::FIRST_DATA_GROUP;
use pinion_state::catalog::Catalog;
use pinion_wal::GroupId;

use super::Cluster;

impl Cluster {
    /// The groups of each core of the members that run.
    pub fn running_cores(&self) -> impl Iterator<Item = &Groups> {
        let nodes = self.belonging().filter_map(|node| self.node(node));
        nodes.flat_map(|node| node.machines()).map(|core| core.owner())
    }

    /// The newest catalog that a running member has.
    #[must_use]
    pub fn catalog(&self) -> Option<&Arc<Catalog>> {
        self.running_cores().filter_map(Groups::catalog).max_by_key(|catalog| catalog.version)
    }

    /// Whether no job runs, every group has slots, and each running member has just these groups (S2, S4).
    #[must_use]
    pub fn has_settled_ranges(&self) -> bool {
        let Some(catalog) = self.catalog() else { return false };
        let follows = |core: &Groups| {
            let has_its_range = |id: GroupId| {
                catalog.groups.get(&id.0).is_some_and(|record| {
                    // A node without a replica of the group owns nothing.
                    let Some(state) = core.machine(id).map(|machine| machine.state()) else {
                        return core.replica_health(id) == Some(&ReplicaHealth::Healthy);
                    };
                    state.owned().is_empty()
                        || (state.slots(), state.epoch()) == (record.slots.clone(), record.epoch)
                })
            };
            core.layout().unsettled().next().is_none()
                && core.layout().data_groups().into_iter().map(|id| id.0).eq(catalog.groups.keys().copied())
                && core.ids().filter(|id| *id >= FIRST_DATA_GROUP).all(has_its_range)
        };
        catalog.running().next().is_none()
            && catalog.groups.len() == catalog.ranges().len()
            && self.running_cores().all(follows)
    }
}
