//! Simulated nodes that lose their disks for ever, and others that join the cluster in their place, as
//! [`crate::node`] lets real ones.

use pinion_shard::NodeId;
use pinion_shard::layout::Layout;
use pinion_wal::Mono;
use pinion_wal::disk::sim::{Faults, Pattern, SimDisk};

use super::cluster::{Cluster, ClusterClient};
use super::node::{address_of, wanted_of};
use crate::peers::card::{Card, Change};
use crate::peers::packet::{GREETING_BYTES_MAX, Kind, Packets, put};

/// Who is no member yet asks somebody so often, in milliseconds.
const ASK_MS: u64 = 100;

/// What a node does that is no member yet.
pub(super) struct Joining {
    replaces: NodeId,
    next: Mono,
    asked: Option<(ClusterClient, Packets)>,
}

impl Cluster {
    /// A node ends, its disk with it, and another one asks the others to let it join in its place. It is [down](Cluster::node) until they
    /// do.
    pub fn replace(&mut self, node: usize) {
        if self.members[node].node.is_some() {
            self.crash(node, Pattern::Nothing);
        }
        let seed = self.rng.u64(..);
        let member = &mut self.members[node];
        let replaces = member.options.id();
        member.options.predecessors += 1;
        member.disk = Some(SimDisk::new(seed, Faults::default()));
        member.joining = Some(Joining { replaces, next: self.now, asked: None });
        self.replaced += 1;
    }

    /// Whether one more disk may be lost: all nodes run, and know that the voters of every group are those that there are. As long as one does
    /// not, it asks for the votes of those before as well.
    #[must_use]
    pub fn is_whole(&self) -> bool {
        let has_followed = |groups: &pinion_shard::Groups| {
            groups.groups_changing() == 0 && groups.cluster_members().version == self.replaced
        };
        self.members.iter().all(|member| {
            member.node.as_ref().is_some_and(|node| node.machines().all(|core| has_followed(core.owner())))
        })
    }

    /// Lets nodes ask that are no members yet, and starts those that are from now on.
    pub(super) fn go_on_joining(&mut self) {
        for at in 0..self.members.len() {
            let Some(mut joining) = self.members[at].joining.take() else { continue };
            if !self.ask_to_join(at, &mut joining) {
                self.members[at].joining = Some(joining);
                continue;
            }
            self.restart(at);
        }
    }

    /// Answers whether the node is a member.
    fn ask_to_join(&mut self, at: usize, joining: &mut Joining) -> bool {
        let Some((line, packets)) = &mut joining.asked else {
            if self.now >= joining.next {
                joining.next = self.now.plus_millis(ASK_MS);
                joining.asked = self.greet(at, joining.replaces).map(|line| (line, Packets::default()));
            }
            return false;
        };
        let line = *line;
        if !self.hear(at, line.node) {
            return false;
        }
        let Some(bytes) = self.take_received(line) else {
            joining.asked = None;
            return false;
        };
        packets.receive(&bytes);
        let Some((kind, body)) = packets.next(GREETING_BYTES_MAX).expect("nobody damages it") else {
            return false;
        };
        joining.asked = None;
        if let Some(node) = self.node_of(line) {
            node.vanish(line.client);
        }
        let id = self.members[at].options.id();
        // Who is refused asks again: the one whose place it takes may seem to be there for a while.
        kind == Kind::Welcome && Card::read(&body).expect("nobody damages it").members.contains(&id.0)
    }

    /// Tells another node who wants to join.
    fn greet(&mut self, at: usize, replaces: NodeId) -> Option<ClusterClient> {
        let to = self.rng.usize(..self.members.len());
        let (start, hears) = (self.members[to].starts, self.hear(at, to));
        let client = self.members[to].node.as_mut().filter(|_| hears)?.let_in(0);
        let line = ClusterClient { node: to, start, client };
        let options = &self.members[at].options;
        let nodes = (0..self.members.len()).map(address_of).collect();
        let card = Card {
            cluster: None,
            level: options.level.0,
            change: Some(Change::Join(Some(replaces.0))),
            ..Card::of(&Layout::found(&wanted_of(options)), nodes, address_of(at))
        };
        let mut hello = Vec::new();
        put(&mut hello, Kind::Hello, |out| out.extend(card.to_bytes()));
        self.send(line, &hello);
        Some(line)
    }
}
