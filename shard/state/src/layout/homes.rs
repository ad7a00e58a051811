//! The groups of a node, once they differ from those that it was bootstrapped with.
//!
//! | invariant | reason |
//! |---|---|
//! | a group is listed before a log or a tree has anything of it, and until none has | a start can tell what is left over from what is stray |
//! | a replica runs only while it is listed as live, and its log has a record by then | a replica that lost its votes is never taken for a new one |
//! | the node creates and retires groups only by a catalog as new as the last that it used | after a restart it may see an older one, which lists a retired group |

use pinion_wal::GroupId;
use serde::{Deserialize, Serialize};

use super::{FIRST_INCARNATION, Layout};
use crate::limits::MEMBERS_MAX;
use crate::members::{Level, Members};
use crate::membership::Voters;
use crate::placement::Placement;
use crate::{Configuration, FIRST_DATA_GROUP, NodeId, ReplicaId};

/// The data groups of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Homes {
    /// The version of the catalog by which the list was last changed.
    pub catalog_version: u64,
    /// By ascending id.
    pub groups: Vec<Home>,
}

/// Where a node keeps a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Home {
    /// The group.
    pub group: u32,
    /// Its core.
    pub core: u16,
    /// If not, it is being created or retired, and whatever the disk has of it is deleted.
    pub is_live: bool,
    /// Its first voters, unless the cluster was bootstrapped with it.
    #[serde(rename = "founding", default, skip_serializing_if = "Option::is_none")]
    pub bootstrap: Option<Voters>,
}

impl Homes {
    /// The home of a group, live or not.
    #[must_use]
    pub fn get(&self, group: GroupId) -> Option<&Home> {
        self.groups.get(self.groups.binary_search_by_key(&group.0, |home| home.group).ok()?)
    }

    /// Whether the list is possible on so many cores.
    pub(super) fn fit(&self, cores: u16) -> bool {
        let is_sound = |voters: &Voters| {
            (1..=MEMBERS_MAX).contains(&voters.nodes.len())
                && voters.nodes.is_sorted_by(|one, next| one < next)
        };
        let fits = |home: &Home| {
            home.group >= FIRST_DATA_GROUP.0
                && home.core < cores
                && home.bootstrap.as_ref().is_none_or(is_sound)
        };
        self.groups.iter().all(fits) && self.groups.is_sorted_by(|one, next| one.group < next.group)
    }
}

/// A new group knows no other members than its voters. Its leader adds them with its first change.
pub(super) fn first_configuration(voters: &Voters) -> Configuration {
    let replica = |node: &u64| ReplicaId::new(NodeId(*node), FIRST_INCARNATION);
    let replicas: Vec<_> = voters.nodes.iter().map(replica).collect();
    let placement = Placement { voters: replicas.clone(), learners: Vec::new(), is_pinned: voters.is_pinned };
    let members = Members { replicas: replicas.clone(), level: Level::RELEASE_0_2, ..Members::default() };
    Configuration { members, placement: Some(placement), voters: replicas, ..Configuration::default() }
}

impl Layout {
    /// The live data groups of this node, by id.
    #[must_use]
    pub fn data_groups(&self) -> Vec<GroupId> {
        match &self.homes {
            Some(homes) => {
                homes.groups.iter().filter(|home| home.is_live).map(|home| GroupId(home.group)).collect()
            }
            None => self.groups.iter().map(|spec| spec.id).collect(),
        }
    }

    /// Whether a group is listed, live or not.
    #[must_use]
    pub fn lists(&self, group: GroupId) -> bool {
        self.homes.as_ref().map_or_else(|| self.spec(group).is_some(), |homes| homes.get(group).is_some())
    }

    /// The groups that are being created or retired.
    pub fn unsettled(&self) -> impl Iterator<Item = &Home> {
        self.homes.iter().flat_map(|homes| &homes.groups).filter(|home| !home.is_live)
    }

    /// The same layout with another home for a group, or without the group.
    pub fn with_home(&self, group: GroupId, home: Option<Home>, catalog_version: u64) -> Self {
        self.with_homes(&[group], home.as_slice(), catalog_version)
    }

    /// The same for several groups, in ascending order.
    pub fn with_homes(&self, groups: &[GroupId], new: &[Home], catalog_version: u64) -> Self {
        let founded = || {
            let home = |spec: &super::GroupSpec| Home {
                group: spec.id.0,
                core: spec.core.0,
                is_live: true,
                bootstrap: None,
            };
            Homes { catalog_version, groups: self.groups.iter().map(home).collect() }
        };
        let mut homes = self.homes.clone().unwrap_or_else(founded);
        homes.catalog_version = homes.catalog_version.max(catalog_version);
        homes.groups.retain(|home| groups.binary_search(&GroupId(home.group)).is_err());
        homes.groups.extend_from_slice(new);
        homes.groups.sort_by_key(|home| home.group);
        Self { homes: Some(homes), ..self.clone() }
    }
}
