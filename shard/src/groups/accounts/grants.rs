//! The leases on accounts that may be in force, as the leader of group 0 knows them.

use std::collections::{BTreeMap, VecDeque};

use pinion_io::{Mono, planted};
use pinion_state::NodeId;
use pinion_state::catalog::accounts::ACCOUNT_LEASE_MS;
use pinion_wal::Term;

/// No node has this id.
const FORMER_MEMBER: NodeId = NodeId(0);

#[derive(Default)]
struct Holder {
    /// The version that the node has installed and stored. It will not use an older one again.
    stored: u64,
    /// Versions and the ends of the leases on them, oldest first.
    leases: VecDeque<(u64, Mono)>,
}

pub(super) struct Grants {
    pub term: Term,
    holders: BTreeMap<NodeId, Holder>,
}

impl Grants {
    /// Every member may hold a lease from an earlier leader. That of a version before `newest` began before
    /// `committed_by`, the time at which this node saw the newest version.
    pub fn new(
        term: Term,
        members: impl Iterator<Item = NodeId>,
        (newest, committed_by): (u64, Mono),
        now: Mono,
    ) -> Self {
        let leases = [(0, committed_by), (newest, now)]
            .map(|(version, granted_by)| (version, granted_by.plus_millis(ACCOUNT_LEASE_MS)));
        let members = members.filter(|_| !planted::is("earlier-user-leases-forgotten"));
        let holders = members.map(|node| (node, Holder { stored: 0, leases: leases.into() })).collect();
        Self { term, holders }
    }

    /// Assumes that a member was removed by this time. It may hold a lease on any version, and confirms none.
    pub fn with_former_member(mut self, removed_by: Option<Mono>) -> Self {
        let leases = removed_by.map(|at| (0, at.plus_millis(ACCOUNT_LEASE_MS))).into_iter().collect();
        self.holders.insert(FORMER_MEMBER, Holder { stored: 0, leases });
        self
    }

    /// Notes a request, and the version of the lease that it gets.
    pub fn note(&mut self, node: NodeId, stored: u64, granted: Option<u64>, now: Mono) {
        let holder = self.holders.entry(node).or_default();
        holder.stored = holder.stored.max(stored);
        if let Some(version) = granted {
            holder.leases.pop_back_if(|(last, _)| *last == version);
            holder.leases.push_back((version, now.plus_millis(ACCOUNT_LEASE_MS)));
        }
    }

    pub fn has_stored(&self, node: NodeId) -> bool {
        self.holders.get(&node).is_some_and(|holder| holder.stored > 0)
    }

    /// The oldest version with which some node may still serve.
    pub fn oldest_in_use(&mut self, now: Mono) -> Option<u64> {
        let oldest = self.holders.values_mut().filter_map(|Holder { stored, leases }| {
            leases.retain(|&(_, end)| now < end);
            leases.front().map(|&(version, _)| version.max(*stored))
        });
        oldest.min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// O12: the node is behind, so this leader grants it nothing.
    #[test]
    fn a_lease_of_an_earlier_leader_covers_the_version_that_its_node_reports() {
        let mut grants = Grants::new(Term(2), [NodeId(1)].into_iter(), (9, Mono(0)), Mono(0));
        grants.note(NodeId(1), 7, None, Mono(1));
        assert_eq!(grants.oldest_in_use(Mono(2)), Some(7));
        grants.note(NodeId(1), 8, None, Mono(3));
        assert_eq!(grants.oldest_in_use(Mono(4)), Some(8));
        assert_eq!(grants.oldest_in_use(Mono(0).plus_millis(ACCOUNT_LEASE_MS)), None);
    }

    /// O12
    #[test]
    fn leases_on_older_versions_end_one_lease_after_the_commit_of_the_newest() {
        let at = |millis| Mono(0).plus_millis(millis);
        let mut grants = Grants::new(Term(2), [NodeId(1)].into_iter(), (9, at(1_000)), at(4_000));
        let oldest = [5_999, 6_000, 8_999, 9_000].map(|millis| grants.oldest_in_use(at(millis)));
        assert_eq!(oldest, [Some(0), Some(9), Some(9), None]);
    }
}
