//! Simulated nodes that talk to one another: real cores on all of them, one time, one network.
//!
//! What a node sends to another arrives in order, in pieces, after a while, as over TCP. Between nodes that are cut off from each other,
//! or one from the other, it stays where it is. A node that has crashed takes its connections with it.

use pinion_shard::members::Level;
use pinion_wal::Mono;
use pinion_wal::disk::sim::{Faults, Pattern, SimDisk};

use super::joining::Joining;
use super::node::{PORT, address_of};
use super::{ClientId, Node, NodeOptions, StartError};

/// A client of a cluster: of which node, and as whom there. A node that has crashed forgets its clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClusterClient {
    /// The node.
    pub node: usize,
    /// How often it had been started when the client came.
    pub(super) start: u32,
    pub(super) client: ClientId,
}

pub(super) struct Member {
    pub options: NodeOptions,
    /// `None`: it is down.
    pub node: Option<Node>,
    pub disk: Option<SimDisk>,
    pub starts: u32,
    /// It is no member yet.
    pub joining: Option<Joining>,
}

/// A connection between two nodes: who connected, then who let it in.
struct Pipe {
    ends: [ClusterClient; 2],
}

/// See the module page.
pub struct Cluster {
    pub(super) members: Vec<Member>,
    pipes: Vec<Pipe>,
    /// Until when nothing comes from one node to another.
    cuts: Vec<Vec<Mono>>,
    pub(super) now: Mono,
    pub(super) rng: fastrand::Rng,
    /// Nodes that have joined in the place of others, or are about to.
    pub(super) replaced: u64,
    /// Of the nodes that have crashed.
    hash: u64,
    /// Turns since time has passed.
    turns: u32,
}

/// No moment has so many turns, unless one follows the other without end.
const TURNS_MAX: u32 = 100_000;

impl Cluster {
    /// Starts nodes that are founded together, one with each of these options.
    ///
    /// # Panics
    /// When one cannot be opened, or there is none.
    #[must_use]
    pub fn start(options: Vec<NodeOptions>) -> Self {
        let (count, seed) = (options.len(), options[0].seed);
        let members = options.into_iter().enumerate().map(|(own, options)| Member {
            options: NodeOptions { member: (own, count), ..options },
            node: None,
            disk: Some(SimDisk::new(seed ^ (own as u64) << 40, Faults::default())),
            starts: 0,
            joining: None,
        });
        let mut cluster = Self {
            members: members.collect(),
            pipes: Vec::new(),
            cuts: vec![vec![Mono(0); count]; count],
            now: Mono(1_000),
            rng: fastrand::Rng::with_seed(seed),
            replaced: 0,
            hash: 0,
            turns: 0,
        };
        (0..count).for_each(|node| cluster.restart(node));
        cluster
    }

    /// The time.
    #[must_use]
    pub const fn now(&self) -> Mono {
        self.now
    }

    /// The hash of everything that happened on any node.
    #[must_use]
    pub fn event_hash(&self) -> u64 {
        let running = self.members.iter().filter_map(|member| member.node.as_ref());
        running.fold(self.hash, |hash, node| hash.rotate_left(1) ^ node.event_hash())
    }

    /// How many nodes there are.
    #[must_use]
    pub const fn count(&self) -> usize {
        self.members.len()
    }

    /// A node, if it runs.
    #[must_use]
    pub fn node(&self, node: usize) -> Option<&Node> {
        self.members[node].node.as_ref()
    }

    /// A node, if it runs.
    pub fn node_mut(&mut self, node: usize) -> Option<&mut Node> {
        self.members[node].node.as_mut()
    }

    /// Whether every node that runs serves.
    #[must_use]
    pub fn serves(&self) -> bool {
        self.members.iter().filter_map(|member| member.node.as_ref()).all(Node::serves)
    }

    /// Starts a node that is down.
    ///
    /// # Panics
    /// When it runs, or cannot be opened.
    pub fn restart(&mut self, node: usize) {
        let member = &mut self.members[node];
        let disk = member.disk.take().expect("it is down");
        member.starts += 1;
        let seed = member.options.seed ^ u64::from(member.starts) << 20 ^ node as u64;
        let options = NodeOptions { seed, ..member.options.clone() };
        let mut started =
            Node::start(disk, &options).unwrap_or_else(|failed| panic!("node {node}: {}", failed.1));
        started.pass_time(self.now);
        member.node = Some(started);
    }

    /// The same on another number of cores.
    ///
    /// # Panics
    /// As [`Cluster::restart`].
    pub fn restart_on(&mut self, node: usize, cores: u16) {
        self.members[node].options.cores = cores;
        self.restart(node);
    }

    /// Gives a node a program of another level, for its next start.
    pub fn install(&mut self, node: usize, level: Level) {
        self.members[node].options.level = level;
    }

    /// Ends a node as a crash does. Of what was not synced, `pattern` is left.
    ///
    /// # Panics
    /// When it is down.
    pub fn crash(&mut self, node: usize, pattern: Pattern) {
        let member = &mut self.members[node];
        let node = member.node.take().expect("it runs");
        self.hash = self.hash.rotate_left(1) ^ node.event_hash();
        member.disk = Some(node.crash_with(pattern));
    }

    /// Ends a start of a node that is down after so many operations of its disk, as a crash does.
    ///
    /// # Panics
    /// When it runs, or refuses to start.
    pub fn crash_starting(&mut self, node: usize, operations: u64, pattern: Pattern) {
        let member = &mut self.members[node];
        let mut disk = member.disk.take().expect("it is down");
        disk.halt_after(Some(disk.completed() + operations));
        let mut disk = match Node::start(disk, &member.options) {
            Ok(node) => node.crash().expect("a node has a disk"),
            Err(failed) => match *failed {
                (disk, StartError::Stalled) => disk,
                (_, error) => panic!("node {node}: {error}"),
            },
        };
        disk.crash(pattern);
        disk.halt_after(None);
        member.disk = Some(disk);
    }

    /// Lets nothing come from one node to another for so long.
    pub fn cut(&mut self, from: usize, to: usize, millis: u64) {
        self.cuts[from][to] = self.now.plus_millis(millis);
    }

    /// Lets everything come through from now on.
    pub fn mend(&mut self) {
        self.cuts.iter_mut().flatten().for_each(|until| *until = Mono(0));
    }

    fn comes_through(&self, from: usize, to: usize) -> bool {
        self.now >= self.cuts[from][to]
    }

    /// Whether two nodes hear each other.
    pub(super) fn hear(&self, one: usize, other: usize) -> bool {
        self.comes_through(one, other) && self.comes_through(other, one)
    }

    /// Breaks all connections between a node and others, whatever is under way.
    pub fn reset(&mut self, node: usize) {
        let is_its = |pipe: &Pipe| pipe.ends.iter().any(|end| end.node == node);
        let (broken, others) = std::mem::take(&mut self.pipes).into_iter().partition(is_its);
        self.pipes = others;
        let broken: Vec<Pipe> = broken;
        for end in broken.into_iter().flat_map(|pipe| pipe.ends) {
            if let Some(node) = self.node_of(end) {
                node.vanish(end.client);
            }
        }
    }

    /// Sets the wall clock of a node, whether it runs or not.
    pub fn set_clock(&mut self, node: usize, millis: i64) {
        let Member { options, node, .. } = &mut self.members[node];
        options.world.wall_ms = options.world.wall_ms.saturating_add_signed(millis);
        if let Some(node) = node {
            node.jump_wall(millis);
        }
    }

    /// A client connects to a core of a node that runs.
    ///
    /// # Panics
    /// When it is down.
    pub fn connect(&mut self, node: usize, core: usize) -> ClusterClient {
        let start = self.members[node].starts;
        let client = self.node_mut(node).expect("it runs").connect(core);
        ClusterClient { node, start, client }
    }

    /// A client sends bytes. To a node that has crashed since it sends nothing.
    pub fn send(&mut self, client: ClusterClient, bytes: &[u8]) {
        if let Some(node) = self.node_of(client) {
            node.send(client.client, bytes);
        }
    }

    /// Takes what a client has received; `None`: its connection is gone.
    pub fn take_received(&mut self, client: ClusterClient) -> Option<Vec<u8>> {
        let node = self.node_of(client)?;
        let received = node.take_received(client.client);
        if received.is_empty() && node.is_closed(client.client) { None } else { Some(received) }
    }

    pub(super) fn node_of(&mut self, client: ClusterClient) -> Option<&mut Node> {
        let member = &mut self.members[client.node];
        member.node.as_mut().filter(|_| member.starts == client.start)
    }

    /// Steps until `done`; answers whether it came to that within `millis` of virtual time.
    pub fn run_until(&mut self, millis: u64, mut done: impl FnMut(&mut Self) -> bool) -> bool {
        let end = self.now.plus_millis(millis);
        loop {
            if done(self) {
                return true;
            }
            if self.now > end || !self.step() {
                return false;
            }
        }
    }

    /// One turn of one core, or the passing of time. Answers whether anything can happen any more.
    pub fn step(&mut self) -> bool {
        self.connect_nodes();
        self.carry();
        self.go_on_joining();
        let first = self.rng.usize(..self.members.len());
        for ahead in 0..self.members.len() {
            let at = (first + ahead) % self.members.len();
            if let Some(node) = self.members[at].node.as_mut()
                && node.now().mono <= self.now
                && node.take_turn()
            {
                self.turns += 1;
                assert!(self.turns < TURNS_MAX, "node {at} takes turns without end at {:?}", self.now);
                return true;
            }
        }
        let nodes = || self.members.iter().filter_map(|member| member.node.as_ref());
        let ahead = nodes().map(|node| node.now().mono).filter(|now| *now > self.now);
        let Some(next) = nodes().filter_map(Node::next_moment).chain(ahead).min() else {
            // All are down: time passes all the same.
            self.now = self.now.plus_millis(1);
            return false;
        };
        self.now = next.max(self.now);
        self.turns = 0;
        let now = self.now;
        self.members
            .iter_mut()
            .filter_map(|member| member.node.as_mut())
            .for_each(|node| node.pass_time(now));
        true
    }

    /// Lets nodes reach those that they want to connect to.
    fn connect_nodes(&mut self) {
        for from in 0..self.members.len() {
            let Some(node) = self.members[from].node.as_mut() else { continue };
            for (core, ticket, address) in node.take_dials() {
                let to = (0..self.members.len()).find(|&to| address_of(to).ip() == address.ip());
                let to = to.expect("nodes connect to nodes");
                let at = usize::from(address.port() - PORT);
                let is_cut = !self.hear(from, to);
                let there =
                    self.members[to].node.as_mut().filter(|node| at < node.machines().count() && !is_cut);
                let let_in = there.map(|node| node.let_in(at));
                let starts = [from, to].map(|node| self.members[node].starts);
                let node = self.members[from].node.as_mut().expect("it has just dialed");
                match let_in {
                    None => node.miss(core, ticket),
                    Some(client) => {
                        let reached = node.reach(core, ticket);
                        let here = ClusterClient { node: from, start: starts[0], client: reached };
                        self.pipes.push(Pipe {
                            ends: [here, ClusterClient { node: to, start: starts[1], client }],
                        });
                    }
                }
            }
        }
    }

    /// Carries what nodes have sent to each other.
    fn carry(&mut self) {
        let mut pipes = std::mem::take(&mut self.pipes);
        pipes.retain(|Pipe { ends }| {
            let mut is_open = true;
            for (from, to) in [(ends[0], ends[1]), (ends[1], ends[0])] {
                if !self.comes_through(from.node, to.node) {
                    continue;
                }
                match self.take_received(from) {
                    Some(bytes) if bytes.is_empty() => {}
                    Some(bytes) => self.send(to, &bytes),
                    None => {
                        is_open = false;
                        if let Some(node) = self.node_of(to) {
                            node.vanish(to.client);
                        }
                    }
                }
            }
            is_open
        });
        self.pipes = pipes;
    }
}
