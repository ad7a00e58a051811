//! Adds and removes simulated nodes, and replaces those that lost their disk, as `pinion_node` does
//! for real nodes.

use pinion_io::Mono;
use pinion_protocol::handshake::{Change, Handshake};
use pinion_protocol::packet::{GREETING_BYTES_MAX, Kind, Packets, put};
use pinion_state::limits::{MEMBERS_MAX, NODES_MAX};
use pinion_state::{CATALOG_GROUP, Layout};
use pinion_testkit::disk::{Faults, Pattern, SimDisk};

use super::cluster::{Cluster, ClusterClient, Member};
use super::node::{Node, NodeOptions, address_of, wanted_of};

/// Who wants other members asks somebody so often, in milliseconds.
const ASK_MS: u64 = 100;

/// A change of the members that is asked for until it has come about.
pub(super) struct Request {
    change: Change,
    next: Mono,
    asked: Option<(ClusterClient, Packets)>,
}

impl Cluster {
    /// A node ends, its disk with it, and another one asks the others to let it join in its place. It is [down](Cluster::node) until they
    /// do.
    pub fn replace(&mut self, node: usize) {
        let gone = self.members[node].options.id();
        self.vacate(node);
        self.request(node, Change::Join(Some(gone.0)));
    }

    /// One more node asks to join, where one was taken out or at a new place. Answers where; `None`: the cluster is full.
    pub fn join(&mut self) -> Option<usize> {
        self.join_as(Change::Join(None))
    }

    /// The same for a read replica.
    pub fn join_as_reader(&mut self) -> Option<usize> {
        self.join_as(Change::JoinAsReader)
    }

    fn join_as(&mut self, change: Change) -> Option<usize> {
        let node = self.members.iter().position(|member| !member.belongs).unwrap_or(self.members.len());
        if node == NODES_MAX {
            return None;
        }
        if node < self.members.len() {
            self.vacate(node);
        } else {
            let like = self.members[node - 1].options.clone();
            let options = NodeOptions { member: (node, like.member.1), predecessors: 0, ..like };
            self.members.push(Member::new(options, self.rng.u64(..)));
        }
        self.request(node, change);
        Some(node)
    }

    /// Somebody asks that a node is taken out, though nothing is wrong with it. It runs on, and nobody needs it.
    pub fn dismiss(&mut self, node: usize) {
        self.request(node, Change::Remove(self.members[node].options.id().0));
    }

    fn request(&mut self, node: usize, change: Change) {
        let member = &mut self.members[node];
        member.belongs = !matches!(change, Change::Remove(_));
        member.request = Some(Request { change, next: self.now, asked: None });
        self.changes += 1;
    }

    /// Ends whoever is here, for ever.
    fn vacate(&mut self, node: usize) {
        if self.members[node].node.is_some() {
            self.crash(node, Pattern::Nothing);
        }
        let seed = self.rng.u64(..);
        let member = &mut self.members[node];
        member.options.predecessors += 1;
        member.disk = Some(SimDisk::new(seed, Faults::default()));
    }

    /// Whether one more disk may be lost: all members run, and know that the voters of every group are those that there are. As long as one does
    /// not, it asks for the votes of those before as well.
    #[must_use]
    pub fn is_whole(&self) -> bool {
        let has_followed = |groups: &pinion_shard::Groups| {
            // Each rise of the feature level adds a version too, and may skip levels.
            let members = groups.cluster_members();
            let belonging = || self.members.iter().filter(|member| member.belongs);
            groups.groups_changing() == 0
                && members.version >= self.changes + u64::from(members.level.0 > 0)
                && members.all().count() == belonging().count()
                && belonging().all(|member| members.has(member.options.id()))
        };
        let follows = |node: &Node| node.machines().all(|core| has_followed(core.owner()));
        self.members.iter().all(|member| {
            member.request.is_none() && (!member.belongs || member.node.as_ref().is_some_and(follows))
        })
    }

    /// Asks for the changes that have not come about, and starts nodes that are members from now on.
    pub(super) fn go_on_asking(&mut self) {
        for at in 0..self.members.len() {
            let Some(mut request) = self.members[at].request.take() else { continue };
            if !self.ask(at, &mut request) {
                self.members[at].request = Some(request);
            } else if self.members[at].belongs {
                self.restart(at);
            }
        }
    }

    /// Answers whether the change has come about.
    fn ask(&mut self, at: usize, request: &mut Request) -> bool {
        let Some((line, packets)) = &mut request.asked else {
            if self.now >= request.next {
                request.next = self.now.plus_millis(ASK_MS);
                request.asked = self.greet(at, request.change).map(|line| (line, Packets::default()));
            }
            return false;
        };
        let line = *line;
        if !self.hear(at, line.node) {
            return false;
        }
        let Some(bytes) = self.take_received(line) else {
            request.asked = None;
            return false;
        };
        packets.receive(&bytes);
        let Some((kind, body)) = packets.next(GREETING_BYTES_MAX).expect("nobody damages it") else {
            return false;
        };
        request.asked = None;
        self.vanish(line);
        let (id, belongs) = (self.members[at].options.id(), self.members[at].belongs);
        // Who is refused asks again: the one whose place it takes may seem to be there for a while.
        kind == Kind::Welcome
            && Handshake::read(&body).expect("nobody damages it").members.contains(&id.0) == belongs
    }

    /// Tells a member what is wanted.
    fn greet(&mut self, at: usize, change: Change) -> Option<ClusterClient> {
        // Who is to be taken out may lead the catalog.
        let any = self.rng.choice(self.belonging().chain([at]).collect::<Vec<_>>())?;
        // A real node asks all members in each round. Among many, chance would take too long to find the leader.
        let term =
            |node: &usize| self.node(*node)?.machines().find_map(|core| core.owner().leads(CATALOG_GROUP));
        let leader = (0..self.count())
            .filter(|node| self.count() > MEMBERS_MAX && term(node).is_some())
            .max_by_key(term);
        let to = leader.unwrap_or(any);
        let (start, hears) = (self.members[to].starts, self.hear(at, to));
        let client = self.node_mut(to).filter(|_| hears)?.let_in(0);
        let line = ClusterClient { node: to, start, client };
        let options = &self.members[at].options;
        let nodes = self.belonging().take(MEMBERS_MAX).map(address_of).collect();
        let handshake = Handshake {
            cluster: None,
            placement: Vec::new(),
            level: options.level.0,
            change: Some(change),
            ..Handshake::of(&Layout::found(&wanted_of(options)), nodes, address_of(at))
        };
        let mut hello = Vec::new();
        put(&mut hello, Kind::Hello, |out| out.extend(handshake.to_bytes()));
        self.send(line, &hello);
        Some(line)
    }
}
