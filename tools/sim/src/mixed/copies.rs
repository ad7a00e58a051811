//! Checks that no replica halts, and that a group relies only on voters that hold its rows.
//!
//! The check looks at what the state machines have applied, and not at what the replicas report.

use std::collections::BTreeMap;

use pinion_server_testkit::Cluster;
use pinion_state::{Configuration, FIRST_DATA_GROUP, NodeId};
use pinion_wal::GroupId;

#[derive(Default)]
pub(super) struct Copies {
    groups: BTreeMap<GroupId, Holders>,
    /// The nodes that were put back from an older copy. They must stop, and count as lost.
    ignored: Vec<NodeId>,
}

#[derive(Default)]
struct Holders {
    /// The newest configuration that a replica has applied.
    configuration: Option<Configuration>,
    /// The last hand-over whose rows the group has adopted.
    adopted: u64,
    /// The same when that configuration appeared.
    required: u64,
    /// The last hand-over that each node with rows has applied.
    applied: BTreeMap<NodeId, u64>,
}

impl Copies {
    pub fn ignore(&mut self, node: NodeId) {
        self.ignored.push(node);
    }

    pub fn check(&mut self, cluster: &Cluster) -> Result<(), String> {
        let mut changes = Vec::new();
        for core in cluster.running_cores().filter(|core| !self.ignored.contains(&core.layout().node)) {
            let node = core.layout().node;
            if let Some(&group) = core.halted().first() {
                return Err(format!(
                    "a replica has halted: group {group} on {node:?}, {:?}",
                    core.replica_health(group)
                ));
            }
            if let Some(why) = core.stopped().map(ToString::to_string).or_else(|| core.retirement()) {
                return Err(format!("a core of {node:?} has stopped: {why}"));
            }
            let data = core.ids().filter(|id| *id >= FIRST_DATA_GROUP);
            for group in data {
                let holders = self.groups.entry(group).or_default();
                let Some((machine, state)) = core.machine(group).map(|it| (it, it.state())) else {
                    holders.applied.remove(&node);
                    continue;
                };
                if machine.lacks_rows() {
                    // A replica under repair keeps its old rows. One that has left deletes them.
                    if !state.is_founded() {
                        holders.applied.remove(&node);
                    }
                    continue;
                }
                let (job, is_adopted) = state.tenure.decision;
                let applied = holders.applied.entry(node).or_default();
                *applied = job.max(*applied);
                holders.adopted = holders.adopted.max(if is_adopted { job } else { 0 });
                changes.extend(
                    state.configuration.iter().filter(|next| holders.is_new(next)).map(|next| (group, next)),
                );
            }
        }
        changes
            .into_iter()
            .try_for_each(|(group, next)| self.groups.entry(group).or_default().change(group, next))
    }
}

impl Holders {
    fn is_new(&self, next: &Configuration) -> bool {
        self.configuration.as_ref().is_none_or(|known| known.index < next.index)
    }

    fn change(&mut self, group: GroupId, next: &Configuration) -> Result<(), String> {
        if !self.is_new(next) {
            return Ok(());
        }
        let before = self.configuration.replace(next.clone());
        let required = std::mem::replace(&mut self.required, self.adopted);
        let changes_voters =
            before.is_some_and(|it| it.voters != next.voters || it.outgoing != next.outgoing);
        let copies =
            next.voters.iter().filter(|voter| self.applied.get(&voter.node()) >= Some(&required)).count();
        if changes_voters && copies <= next.voters.len() / 2 {
            return Err(format!(
                "only a minority holds the rows: group {group} has the voters {:?}, and needs job {required} of {:?}",
                next.voters, self.applied
            ));
        }
        Ok(())
    }
}
