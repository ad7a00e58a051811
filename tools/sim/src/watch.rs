//! The [`Judge`] of groups, beside a cluster of whole nodes: it sees every turn of every core.

use std::collections::BTreeMap;

use pinion_io::Mono;
use pinion_server_testkit::Cluster;
use pinion_shard::Groups;
use pinion_shard_testkit::cluster::{Judge, Nodes};

/// Behind one of so many turns the groups of its core are read at a new timestamp.
const TURNS_PER_READ: u64 = 101;

/// Runs the [`Judge`] on the groups of a simulated cluster of whole nodes.
#[derive(Default)]
pub(super) struct Watch {
    pub judge: Judge,
    /// Of each node, as far as they were judged.
    starts: BTreeMap<usize, u32>,
    turns: u64,
}

struct Whole<'a>(&'a Cluster);

impl Nodes for Whole<'_> {
    fn count(&self) -> usize {
        self.0.count()
    }

    fn cores(&self, at: usize) -> impl Iterator<Item = &Groups> {
        self.0.node(at).into_iter().flat_map(|node| node.machines()).map(|core| core.owner())
    }

    fn local(&self, at: usize, now: Mono) -> Mono {
        self.0.local(at, now)
    }
}

impl Watch {
    /// Judges a core that has just taken a turn.
    pub fn turned(&mut self, cluster: &mut Cluster, at: usize, core: usize) -> Result<(), String> {
        let (now, starts) = (cluster.now(), cluster.starts(at));
        let node = cluster.node_mut(at).expect("it has taken a turn");
        if node.machine_mut(core).has_rejected_peer() {
            return Err(format!(
                "node {at} rejected a message: {:?}",
                node.machine_mut(core).take_told().last()
            ));
        }
        for outgoing in node.machine_mut(core).owner_mut().take_overheard() {
            self.judge.overhear(&outgoing.frame.into(), now, node.now().mono);
        }
        let nodes = Whole(cluster);
        if self.starts.insert(at, starts) != Some(starts) {
            self.judge.started(&nodes, at)?;
        }
        let groups = nodes.cores(at).nth(core).expect("it has taken a turn");
        groups.check();
        self.judge.turned(&nodes, at, groups, now)?;
        self.turns += 1;
        if self.turns.is_multiple_of(TURNS_PER_READ)
            && let Some(timestamp) = nodes.timestamp(now)
        {
            let node = cluster.node_mut(at).expect("it has taken a turn");
            self.judge.read_at(node.machine_mut(core).owner_mut(), timestamp);
        }
        Ok(())
    }
}
