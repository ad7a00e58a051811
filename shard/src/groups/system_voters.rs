//! Keeps the voters of the system groups alive and in different zones, in a large cluster.
//!
//! Every other member is a learner with all rows, so a vote moves without a copy. The leader of each
//! group swaps one voter for one learner in a joint configuration. It needs no job, and no catalog leader.

use pinion_io::Mono;
use pinion_state::catalog::NodeRecord;
use pinion_state::catalog::settings::Kind;
use pinion_state::{CATALOG_GROUP, CLOCK_GROUP, Configuration, ReplicaId};

use super::Groups;
use crate::group::Group;

impl Groups {
    /// Moves at most one vote in each system group that this core leads.
    pub(super) fn review_system_voters(&mut self) {
        for id in [CATALOG_GROUP, CLOCK_GROUP] {
            let Some(at) = self.position_of(id) else { continue };
            let (group, now) = (&self.members[at].group, &self.members[at].group.configuration);
            let may_change = now.members.is_large()
                && group.leads_ready()
                && group.node.takes_changes()
                && now.outgoing.is_empty()
                && now.members.version >= self.env.peers.members.version
                && now.voters.iter().all(|voter| now.members.replicas.contains(voter))
                && self.env.wal.writable().is_ok();
            let Some((from, to, why)) = may_change.then(|| self.choose_swap(group)).flatten() else {
                continue;
            };
            let mut next = Configuration { outgoing: now.voters.clone(), ..now.clone() };
            next.learners.retain(|learner| *learner != to);
            next.voters.retain(|voter| *voter != from);
            next.voters.insert(next.voters.partition_point(|voter| *voter < to), to);
            if self.env.propose_configuration(&mut self.members[at].group, &next) {
                let (from, to) = (from.node().0, to.node().0);
                self.env
                    .say(format!("node {to:012x} takes the vote of node {from:012x} in group {id}: {why}"));
            }
        }
    }

    /// The voter to demote, the learner to promote, and the reason.
    fn choose_swap(&self, group: &Group) -> Option<(ReplicaId, ReplicaId, &'static str)> {
        let (Configuration { members, voters, learners, .. }, now) =
            (&group.configuration, self.env.now.mono);
        let (records, unknown) = (&self.catalog()?.nodes, NodeRecord::default());
        let record = |replica: ReplicaId| records.get(&replica.node().0).unwrap_or(&unknown);
        // The voters other than `without` in the zone of `replica`.
        let crowd = |replica: ReplicaId, without: ReplicaId| {
            let zone = &record(replica).zone;
            voters
                .iter()
                .filter(|it| **it != without && !zone.is_empty() && record(**it).zone == *zone)
                .count()
        };
        let successor = |from: ReplicaId| {
            let eligible = learners.iter().copied().filter(|learner| members.replicas.contains(learner));
            let is_willing = |learner| group.condition_of(learner).is_some_and(|it| !it.declines);
            let well = eligible.filter(|learner| group.is_well(*learner, now) && is_willing(*learner));
            well.filter(|learner| !record(*learner).is_leaving).min_by_key(|learner| crowd(*learner, from))
        };
        let dead = self.scheduling.settings_if_enabled(Kind::Repair).and_then(|settings| {
            let then = Mono(now.0.checked_sub(settings.dead_after_ms * 1_000_000)?);
            voters.iter().copied().find(|voter| group.is_unheard_since(*voter, then))
        });
        if let Some(from) = dead {
            return Some((from, successor(from)?, "that node is dead"));
        }
        self.scheduling
            .settings_if_enabled(Kind::Zone)
            .filter(|_| voters.iter().all(|it| group.is_well(*it, now)))?;
        let movable = group.configuration.others(group.node.replica());
        let from = movable
            .filter(|it| group.configuration.pinned() != Some(*it))
            .max_by_key(|it| crowd(*it, *it))?;
        let to = successor(from).filter(|to| crowd(*to, from) < crowd(from, from))?;
        Some((from, to, "its zone has fewer voters"))
    }
}
