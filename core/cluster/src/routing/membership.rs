//! Requests to add, replace or remove a node.
//!
//! The requester repeats its request until the member list shows the change. A node is not removed
//! if a group could lose its quorum without it, or if it may have the only copies of S3 objects.

use pinion_protocol::handshake::Change;
use pinion_shard::{Groups, Led, Unchanged};
use pinion_state::members::Level;
use pinion_state::{CATALOG_GROUP, CLOCK_GROUP, CoreId, NodeId};
use pinion_wal::GroupId;

use super::Cluster;
use super::peering::Peering;

impl Cluster {
    /// Starts a membership change that `remote_requester` requested, or sends it the reason for a refusal.
    pub fn change_members(
        &mut self,
        owner: &mut Groups,
        remote_requester: CoreId,
        node: NodeId,
        level: Level,
        change: Change,
    ) {
        let Some(peering) = &mut self.peering else { return };
        let is_there = |gone: &NodeId| *gone == self.node || peering.links.place_of(*gone).is_some();
        let needs = |gone: u64| peering.group_that_needs(NodeId(gone), owner, &is_there);
        let leaver = match change {
            Change::Join(gone) => gone,
            Change::Remove(gone) | Change::RemoveLost(gone) => Some(gone),
            Change::JoinAsReader => None,
        };
        let needed_by = leaver.and_then(needs);
        let objects_at_risk = leaver.and_then(|gone| {
            let is_running = is_there(&NodeId(gone));
            self.objects
                .need_of(gone, is_running)
                .filter(|_| is_running || change != Change::RemoveLost(gone))
        });
        let changed = match change {
            Change::Join(Some(gone)) if is_there(&NodeId(gone)) => {
                Err(format!("node {gone:012x} is still running: only a lost node can be replaced"))
            }
            // It asks again.
            Change::Join(_) if needed_by.is_some() || objects_at_risk.is_some() => Ok(()),
            Change::Remove(gone) | Change::RemoveLost(gone) if let Some(group) = needed_by => Err(format!(
                "group {group} may have no majority without node {gone:012x}: try again when `pinionctl cluster status` shows its other voters up; \
                 where only two vote, add a third first"
            )),
            _ if let Some(why) = objects_at_risk => Err(why),
            Change::Join(gone) => {
                owner.check_level(level).and_then(|()| owner.admit(node, gone.map(NodeId))).or_else(refusal)
            }
            Change::JoinAsReader => {
                owner.check_level(level).and_then(|()| owner.admit_reader(node)).or_else(refusal)
            }
            Change::Remove(gone) | Change::RemoveLost(gone) => owner.dismiss(NodeId(gone)).or_else(refusal),
        };
        peering.links.answer_change(remote_requester, changed.err().as_deref());
    }
}

impl Peering {
    /// A group that may lose its majority of reachable voters if `gone` is removed. A removed node cannot rejoin.
    fn group_that_needs(
        &self,
        gone: NodeId,
        owner: &Groups,
        is_there: &dyn Fn(&NodeId) -> bool,
    ) -> Option<GroupId> {
        let members =
            Some(owner.cluster_members()).filter(|members| members.has(gone) && !members.is_reader(gone))?;
        let all: Vec<u64> = members.replicas.iter().map(|member| member.node().0).collect();
        let depend = |voters: &[u64]| {
            let known = || voters.iter().copied().filter(|voter| *voter > 0).map(NodeId);
            let left = known().filter(|voter| *voter != gone && members.has(*voter) && is_there(voter));
            voters.contains(&gone.0) && left.count() <= known().count() / 2
        };
        let is_lost = !is_there(&gone);
        // A node that seems lost may return and commit its own removal. The other nodes must be a majority before that is logged.
        let may_all_vote = !members.is_large();
        if (!is_lost && may_all_vote && depend(&all))
            || owner.catalog_voters().is_some_and(|voters| depend(&voters))
        {
            return Some(CATALOG_GROUP);
        }
        let needs = |led: &Led| {
            // The catalog has a majority without the lost node. That proves the same only for a group with a voter on every member.
            let is_shown = is_lost && all.iter().all(|member| led.voters.contains(member));
            // Without a leader, this node does not know the group's voters.
            let is_known = led.by.is_some() && led.is_settled;
            !is_shown && (!is_known || depend(&led.voters))
        };
        // The timestamp group chooses its own voters, which may differ from the catalog's.
        if !may_all_vote && needs(&self.leaders.clock()) {
            return Some(CLOCK_GROUP);
        }
        self.groups().find(|(_, place)| needs(&place.led.unpack())).map(|(group, _)| group)
    }
}

/// The error text for a refused change. A temporary refusal has none, because the caller retries.
fn refusal(unchanged: Unchanged) -> Result<(), String> {
    if unchanged == Unchanged::Later { Ok(()) } else { Err(unchanged.to_string()) }
}
