//! How the configuration of a group relates to the catalog's list of members.
//!
//! In a large cluster, a data group [omits](Configuration::omits_members) that list. It logs a new version of the
//! list only if its own replicas, its feature level or its time shift must change.
//!
//! | invariant | reason |
//! |---|---|
//! | a placement names only members of the configuration's version | only a later list makes the leader look for removed nodes |
//! | a leader whose list is older than that version adds no replica | the same |

use std::borrow::Cow;
use std::sync::Arc;

use pinion_state::members::Members;
use pinion_state::{Configuration, FIRST_DATA_GROUP, ReplicaId};

use super::Groups;
use super::env::Env;
use crate::group::Group;

impl Env {
    /// Whether a configuration must change because of this core's list.
    pub fn lags(&self, configuration: &Configuration) -> bool {
        let (has, wanted) = (&configuration.members, &*self.peers.members);
        let is_unaffected = || {
            let mut placed =
                configuration.placement.iter().flat_map(|it| it.voters.iter().chain(&it.learners));
            configuration.omits_members()
                && wanted.is_large()
                && (has.level, has.time_shift_ms, &has.readers)
                    == (wanted.level, wanted.time_shift_ms, &wanted.readers)
                && placed.all(|replica| wanted.replicas.binary_search(replica).is_ok())
        };
        has.version < wanted.version && !is_unaffected()
    }

    /// The same for a leader, which may also owe a replica to a new member.
    pub fn leader_lags(&self, group: &Group) -> bool {
        self.lags(&group.configuration)
            || (group.earlier_members.is_some()
                && group.configuration.members.version < self.peers.members.version)
    }

    /// The members on which a group may place replicas, unless this core's list is too old.
    pub fn members_of<'a>(&'a self, configuration: &'a Configuration) -> Option<&'a Members> {
        if !configuration.omits_members() {
            return Some(&configuration.members);
        }
        Some(&*self.peers.members).filter(|members| members.version >= configuration.members.version)
    }

    /// The configuration of a leader, with the members that it omits.
    pub fn with_members<'a>(&self, group: &'a Group) -> Cow<'a, Configuration> {
        let mut now = Cow::Borrowed(&group.configuration);
        if now.omits_members() {
            let (lags, known) = (self.leader_lags(group), self.members_of(&group.configuration));
            let members = &mut now.to_mut().members;
            let list = group.earlier_members.as_deref().filter(|_| lags).or(known);
            members.replicas.clone_from(list.map_or(&group.configuration.voters, |list| &list.replicas));
            if !lags {
                members.version = members.version.max(self.peers.members.version);
            }
        }
        now
    }

    /// What a leader logs for its next configuration.
    pub fn as_logged(&self, group: &Group, next: &Configuration) -> Configuration {
        let (now, mut next) = (&group.configuration, next.clone());
        if now.omits_members() && next.members.version == now.members.version {
            next.members.replicas.clear();
            if !self.leader_lags(group) {
                next.members.version = next.members.version.max(self.peers.members.version);
            }
        } else if group.id >= FIRST_DATA_GROUP && next.members.is_large() && next.placement.is_some() {
            next.members.replicas.clear();
        }
        next
    }

    /// The members that a leader tells about its group.
    pub fn audience<'a>(&'a self, configuration: &'a Configuration) -> &'a [ReplicaId] {
        &self.members_of(configuration).unwrap_or(&self.peers.members).replicas
    }
}

impl Groups {
    /// Tells the groups that omit the list which members are new since the `earlier` one.
    pub(super) fn note_new_members(&mut self, earlier: &Arc<Members>) {
        let (wanted, shares) = (self.env.peers.members.clone(), !self.scheduler_fills_new_members());
        let is_new = |member: &&ReplicaId| earlier.replicas.binary_search(member).is_err();
        let new: Vec<ReplicaId> = wanted.replicas.iter().filter(is_new).copied().collect();
        for at in 0..self.members.len() {
            let (rule, group) = (self.rule(self.member_ids[at]), &mut self.members[at].group);
            if !group.configuration.omits_members() {
                continue;
            }
            group.outsiders.retain(|member| wanted.replicas.binary_search(member).is_ok());
            new.iter().for_each(|member| _ = group.inform_again(*member));
            let now = &group.configuration;
            let owes_replica = || {
                let before = Configuration { members: Members::clone(earlier), ..now.clone() };
                shares && group.node.is_leader() && rule.place(&before, &wanted.replicas) != now.placement
            };
            group.earlier_members.take_if(|list| list.version < now.members.version);
            if now.members.version <= earlier.version && (self.env.lags(now) || owes_replica()) {
                group.earlier_members.get_or_insert_with(|| earlier.clone());
            }
        }
    }
}
