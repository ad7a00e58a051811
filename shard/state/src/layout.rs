//! Who this node is, which groups it holds, and which core each of them calls home.
//!
//! The layout is decided at the first start, stored in the file `NODE`, and never reinterpreted: later flags either agree
//! with it or are refused (M3). Only the number of cores may change: groups are then re-homed (M9).
//!
//! The data groups split the slots evenly, in order; the group at position `p` lives on core `p % cores`. Groups below
//! [`FIRST_DATA_GROUP`] live on core 0. Once a group is created or retired, [`Homes`] lists the groups of the node.

mod file;
mod format;
mod homes;

use std::ops::Range;

pub use file::{FILE, LayoutError, MARKER, load, load_for_recovery, open, store, store_for_recovery};
pub use format::FormatError;
pub use homes::{Home, Homes};

use pinion_wal::GroupId;

use crate::ids::{ClusterId, CoreId, FIRST_DATA_GROUP, NodeId, ReplicaId};
use crate::limits::{CORES_MAX, DATA_GROUPS_MAX, MEMBERS_MAX, NODES_MAX};
use crate::membership::members::Members;
use crate::membership::placement::{Rule, VoterSet};
use crate::{Configuration, SLOT_COUNT, Slot};

/// The level of features that this version of the program can use.
pub const FEATURE_LEVEL: u32 = 3;
/// What a node needs that stands alone …
const FEATURE_LEVEL_ALONE: u32 = 1;
/// … one that was bootstrapped together with others …
const FEATURE_LEVEL_REPLICATED: u32 = 2;
/// … and one that joined them later.
const FEATURE_LEVEL_JOINED: u32 = 3;
/// The incarnation of replicas that were bootstrapped.
pub const FIRST_INCARNATION: u16 = 1;
/// The number of data groups, unless the first start says otherwise. Every core gets as many as the others.
///
/// Each group adds a batch to every round, so a node with many cores has fewer groups on each.
#[must_use]
pub fn default_group_count(cores: u16) -> u32 {
    let cores = u32::from(cores.clamp(1, CORES_MAX));
    cores * (32 / cores).clamp(1, 4)
}

/// A data group and the slots it owns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupSpec {
    /// The group.
    pub id: GroupId,
    /// Its slots.
    pub slots: Range<u16>,
    /// The core it lives on.
    pub core: CoreId,
}

/// Identities that the first start gives a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bootstrap {
    /// The cluster.
    pub cluster: ClusterId,
    /// The node, in 48 bits and not 0.
    pub node: NodeId,
    /// The nodes that bootstrapped the cluster. Nodes that joined later are not among them.
    pub founders: Vec<NodeId>,
    /// Voters of each data group; `None`: one on every member.
    pub replication_factor: Option<u8>,
    /// On which founders the data groups begin, in turn; without any they are spread evenly.
    pub placement: Vec<VoterSet>,
}

impl Bootstrap {
    /// Of a node that stands alone.
    #[must_use]
    pub fn alone(cluster: ClusterId, node: NodeId) -> Self {
        Self { cluster, node, founders: vec![node], replication_factor: None, placement: Vec::new() }
    }
}

/// What the flags of a start ask for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wanted {
    /// Cores to run on.
    pub cores: u16,
    /// Data groups, when the flags name a number.
    pub groups: Option<u32>,
    /// Identities for a first start.
    pub bootstrap: Bootstrap,
}

/// The identity of a node, its groups, and the core of each group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Layout {
    /// The cluster this node belongs to.
    pub cluster: ClusterId,
    /// This node.
    pub node: NodeId,
    /// How often its replicas were bootstrapped again; part of every replica id.
    pub incarnation: u16,
    /// The features that may be used.
    pub feature_level: u32,
    /// Cores that the groups are homed on.
    pub cores: u16,
    /// A move of the groups to so many cores has begun and is not finished: any log may hold any of them. Equal to
    /// `cores` in a directory that is being bootstrapped: no log need hold any.
    pub moving_to: Option<u16>,
    /// The data groups that the cluster was bootstrapped with, by their slots. The
    /// [catalog](crate::catalog) has the current ranges.
    pub groups: Vec<GroupSpec>,
    /// The members with which the cluster was bootstrapped, by the ids of their replicas.
    pub founders: Vec<ReplicaId>,
    /// Voters of each data group; `None`: one on every member.
    pub replication_factor: Option<u8>,
    /// On which founders the data groups begin, in turn; without any they are spread evenly.
    pub placement: Vec<VoterSet>,
    /// `None` while the node has just the groups that it was bootstrapped with.
    pub homes: Option<Homes>,
}

impl Layout {
    /// The layout of a first start.
    ///
    /// # Panics
    /// When the numbers are outside their limits.
    #[must_use]
    pub fn found(wanted: &Wanted) -> Self {
        let count = wanted.groups.unwrap_or_else(|| default_group_count(wanted.cores));
        assert!((1..=DATA_GROUPS_MAX).contains(&count) && (1..=CORES_MAX).contains(&wanted.cores));
        let first_slot = |position: u32| {
            u16::try_from((position * u32::from(SLOT_COUNT)).div_ceil(count))
                .expect("at most the number of slots")
        };
        let groups = (0..count).map(|position| GroupSpec {
            id: GroupId(FIRST_DATA_GROUP.0 + position),
            slots: first_slot(position)..first_slot(position + 1),
            core: CoreId(0),
        });
        let Bootstrap { cluster, node, founders, replication_factor, placement } = &wanted.bootstrap;
        let replica = |&node: &NodeId| ReplicaId::new(node, FIRST_INCARNATION);
        let mut founders: Vec<ReplicaId> = founders.iter().map(replica).collect();
        founders.sort_unstable();
        let mut layout = Self {
            cluster: *cluster,
            node: *node,
            incarnation: FIRST_INCARNATION,
            feature_level: match &founders[..] {
                founders if !founders.contains(&replica(node)) => FEATURE_LEVEL_JOINED,
                [_] => FEATURE_LEVEL_ALONE,
                _ => FEATURE_LEVEL_REPLICATED,
            },
            cores: wanted.cores,
            moving_to: None,
            groups: groups.collect(),
            founders,
            replication_factor: *replication_factor,
            placement: placement.clone(),
            homes: None,
        };
        layout.home_on(wanted.cores);
        layout.check();
        layout
    }

    /// The data group that owned a slot when the cluster was bootstrapped.
    #[must_use]
    pub fn group_of(&self, slot: Slot) -> &GroupSpec {
        let position = self.groups.partition_point(|group| group.slots.end <= slot.0);
        &self.groups[position]
    }

    /// The core that a group lives on.
    #[must_use]
    pub fn core_of(&self, group: GroupId) -> CoreId {
        match &self.homes {
            Some(homes) => homes.get(group).map_or(CoreId(0), |home| CoreId(home.core)),
            None => self.spec(group).map_or(CoreId(0), |spec| spec.core),
        }
    }

    /// A data group that the cluster was bootstrapped with.
    #[must_use]
    pub fn spec(&self, group: GroupId) -> Option<&GroupSpec> {
        let at = self.groups.binary_search_by_key(&group, |spec| spec.id).ok()?;
        Some(&self.groups[at])
    }

    /// All groups that live on a core, the system's included, in the order of their ids.
    #[must_use]
    pub fn groups_on(&self, core: CoreId) -> Vec<GroupId> {
        let system = [GroupId(0), GroupId(1)].into_iter().filter(|_| core.0 == 0);
        system.chain(self.data_groups().into_iter().filter(|group| self.core_of(*group) == core)).collect()
    }

    /// The id of this node's replica of any group: the node, then the incarnation.
    #[must_use]
    pub const fn replica(&self) -> ReplicaId {
        ReplicaId::new(self.node, self.incarnation)
    }

    /// The members of the cluster when it was bootstrapped.
    #[must_use]
    pub fn first_members(&self) -> Members {
        Members { replicas: self.founders.clone(), ..Members::default() }
    }

    /// How a group is placed. Those of the system have a replica on every member.
    #[must_use]
    pub fn rule(&self, group: GroupId) -> Rule {
        let factor = self.replication_factor.map_or(MEMBERS_MAX, usize::from);
        Rule { group, factor: if group < FIRST_DATA_GROUP { NODES_MAX } else { factor } }
    }

    /// The configuration of a group when it was bootstrapped.
    #[must_use]
    pub fn first_configuration(&self, group: GroupId) -> Configuration {
        if let Some(voters) = self.homes.as_ref().and_then(|homes| homes.get(group)?.bootstrap.as_ref()) {
            return homes::first_configuration(voters);
        }
        let position = group.0.checked_sub(FIRST_DATA_GROUP.0);
        match position.and_then(|position| (position as usize).checked_rem(self.placement.len())) {
            Some(turn) => self.placement[turn].found(&self.founders),
            None => self.rule(group).found(&self.founders),
        }
    }

    /// Whether this node was bootstrapped alone. Other nodes may have joined since.
    #[must_use]
    pub fn began_alone(&self) -> bool {
        self.founders == [self.replica()]
    }

    /// The same node and groups, as the only founder of another cluster.
    pub fn alone_in(&self, cluster: ClusterId) -> Self {
        let (founders, placement) = (vec![self.replica()], Vec::new());
        Self { cluster, founders, placement, feature_level: FEATURE_LEVEL_ALONE, ..self.clone() }
    }

    /// Whether the logs of the directory were not all made yet. Nothing was ever served from it.
    #[must_use]
    pub fn is_being_founded(&self) -> bool {
        self.moving_to == Some(self.cores)
    }

    /// The bytes of the file `NODE`, as the catalog keeps them too.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        format::encode(self)
    }

    /// Homes the groups on `cores` cores.
    pub fn home_on(&mut self, cores: u16) {
        assert!((1..=CORES_MAX).contains(&cores));
        let is_changed = std::mem::replace(&mut self.cores, cores) != cores;
        for homes in self.homes.iter_mut().filter(|_| is_changed) {
            homes.groups.iter_mut().zip((0..cores).cycle()).for_each(|(home, core)| home.core = core);
        }
        for (position, group) in self.groups.iter_mut().enumerate() {
            let core = position % usize::from(cores);
            group.core = CoreId(u16::try_from(core).expect("below the number of cores"));
        }
    }

    /// Executes the invariants: the groups cover all slots once, in order, on cores that exist.
    ///
    /// # Panics
    /// When one is broken.
    pub fn check(&self) {
        assert!(self.node.0 > 0 && self.node.0 < 1 << 48 && self.incarnation > 0);
        assert!(!self.founders.is_empty() && self.founders.is_sorted_by(|a, b| a < b));
        assert!(self.placement.iter().all(|set| set.fits(self.founders.len())));
        assert!(self.homes.as_ref().is_none_or(|homes| homes.fit(self.cores)));
        let mut next_slot = 0;
        let mut next_id = FIRST_DATA_GROUP;
        for group in &self.groups {
            assert!(group.slots.start == next_slot && group.slots.end > next_slot, "slots of {:?}", group.id);
            assert!(group.id >= next_id && group.core.0 < self.cores, "{:?} is out of order", group.id);
            next_slot = group.slots.end;
            next_id = GroupId(group.id.0 + 1);
        }
        assert_eq!(next_slot, SLOT_COUNT, "every slot has a group");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    pub fn wanted(cores: u16, groups: Option<u32>) -> Wanted {
        Wanted { cores, groups, bootstrap: Bootstrap::alone(ClusterId(0xabcd), NodeId(1)) }
    }

    #[test]
    fn every_slot_has_one_group_and_groups_spread_over_cores() {
        for (cores, groups) in [(1, Some(1)), (1, None), (2, None), (3, Some(7)), (64, None), (1, Some(1024))]
        {
            let layout = Layout::found(&wanted(cores, groups));
            let mut owned = 0_u32;
            for spec in &layout.groups {
                owned += u32::try_from(spec.slots.len()).unwrap();
                assert_eq!(layout.group_of(Slot(spec.slots.start)).id, spec.id);
                assert_eq!(layout.group_of(Slot(spec.slots.end - 1)).id, spec.id);
            }
            assert_eq!(owned, u32::from(SLOT_COUNT));
            let by_core: usize = (0..cores).map(|core| layout.groups_on(CoreId(core)).len()).sum();
            assert_eq!(by_core, layout.groups.len() + 2);
        }
    }

    #[test]
    fn many_cores_get_fewer_groups_each() {
        let counts = [1, 2, 8, 10, 16, 17, 64].map(|cores| Layout::found(&wanted(cores, None)).groups.len());
        assert_eq!(counts, [4, 8, 32, 30, 32, 17, 64]);
    }

    #[test]
    fn replica_ids_carry_the_node_and_the_incarnation() {
        assert_eq!(Layout::found(&wanted(1, None)).replica(), ReplicaId(1 << 16 | 1));
    }
}
