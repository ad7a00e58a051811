//! A simulated cluster: nodes with real cores and their own clocks, on one simulated network.
//!
//! As over TCP, data between nodes arrives in order, in pieces and after a delay. A partition, in
//! one direction or both, holds the data back. A crash closes the node's connections.

use std::collections::BTreeMap;

use pinion_io::{Mono, SimClock};
use pinion_state::limits::MEMBERS_MAX;
use pinion_state::members::Level;
use pinion_testkit::disk::{Faults, Pattern, SimDisk};

use super::joining::Request;
use super::node::{PORT, address_of, name_of};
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
    /// Whether it is a member, or is to be one.
    pub belongs: bool,
    /// The others do not say so yet.
    pub request: Option<Request>,
    clock: SimClock,
    /// Nothing happens there before, by the time of the cluster.
    due: Mono,
    /// Its connections with other nodes: its own end, and theirs.
    pipes: Vec<(ClientId, ClusterClient)>,
    /// The other ends of those that it lost in a crash, until they have heard of that.
    broken: Vec<ClusterClient>,
}

impl Member {
    /// One that is down, with an empty disk.
    pub fn new(options: NodeOptions, seed: u64) -> Self {
        Self {
            options,
            node: None,
            disk: Some(SimDisk::new(seed, Faults::default())),
            starts: 0,
            belongs: true,
            request: None,
            clock: SimClock::new(Mono(0), Mono(0)),
            due: NEVER,
            pipes: Vec::new(),
            broken: Vec::new(),
        }
    }
}

/// A cluster of simulated nodes, and the network between them.
pub struct Cluster {
    pub(super) members: Vec<Member>,
    /// Whether its only node is configured without any nodes.
    is_standalone: bool,
    /// Until when nothing comes from one node to another.
    cuts: BTreeMap<(usize, usize), Mono>,
    /// When the next of these ends.
    mends_at: Mono,
    /// The nodes whose host names resolve to another node, or to none.
    names: BTreeMap<usize, Option<usize>>,
    /// What the network has carried.
    traffic: Traffic,
    /// Behind bytes from one node to another nothing comes for so long, for each of them.
    byte_nanos: u64,
    pub(super) now: Mono,
    pub(super) rng: fastrand::Rng,
    /// Changes of the members that were asked for.
    pub(super) changes: u64,
    /// Of the nodes that have crashed.
    hash: u64,
    /// Those that they took in.
    snapshots: u64,
    /// Turns since time has passed.
    turns: u32,
}

/// What the nodes of a [`Cluster`] have done since it was started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// Bytes that they sent to each other.
    pub bytes: u64,
    /// How often a connection between two of them had something to deliver.
    pub deliveries: u64,
}

/// No moment has so many turns, unless one follows the other without end.
const TURNS_MAX: u32 = 100_000;
const NEVER: Mono = Mono(u64::MAX);

impl Cluster {
    /// Starts nodes that are bootstrapped together, one with each of these options.
    ///
    /// # Panics
    /// When one cannot be opened, or there is none.
    #[must_use]
    pub fn start(options: Vec<NodeOptions>) -> Self {
        Self::start_as(options, false)
    }

    /// One node that is no member of a cluster, and therefore retries nothing.
    #[must_use]
    pub fn standalone(options: NodeOptions) -> Self {
        Self::start_as(vec![options], true)
    }

    fn start_as(options: Vec<NodeOptions>, is_standalone: bool) -> Self {
        let (count, seed) = (options.len(), options[0].seed);
        let members = options.into_iter().enumerate().map(|(own, options)| {
            Member::new(NodeOptions { member: (own, count), ..options }, seed ^ (own as u64) << 40)
        });
        let mut cluster = Self {
            members: members.collect(),
            is_standalone,
            cuts: BTreeMap::new(),
            mends_at: NEVER,
            names: BTreeMap::new(),
            traffic: Traffic::default(),
            byte_nanos: 0,
            now: Mono(1_000),
            rng: fastrand::Rng::with_seed(seed),
            changes: 0,
            hash: 0,
            snapshots: 0,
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

    /// What the clock of a node shows at a time of the cluster.
    #[must_use]
    pub fn local(&self, node: usize, now: Mono) -> Mono {
        self.members[node].clock.local(now)
    }

    /// How often a node was started in this place.
    #[must_use]
    pub fn starts(&self, node: usize) -> u32 {
        self.members[node].starts
    }

    /// The hash of everything that happened on any node.
    #[must_use]
    pub fn event_hash(&self) -> u64 {
        let running = self.members.iter().filter_map(|member| member.node.as_ref());
        running.fold(self.hash, |hash, node| hash.rotate_left(1) ^ node.event_hash())
    }

    /// What the network between the nodes has carried.
    #[must_use]
    pub const fn traffic(&self) -> Traffic {
        self.traffic
    }

    /// Snapshots that replicas took in.
    #[must_use]
    pub fn snapshots(&self) -> u64 {
        let running = self.members.iter().filter_map(|member| member.node.as_ref());
        self.snapshots + running.map(snapshots_of).sum::<u64>()
    }

    /// The nodes that are members, or are to be.
    pub fn belonging(&self) -> impl Iterator<Item = usize> {
        (0..self.members.len()).filter(|node| self.members[*node].belongs)
    }

    /// How many nodes there are, with those that were taken out.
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
        let member = &mut self.members[node];
        member.due = self.now;
        let node = member.node.as_mut()?;
        node.pass_time(member.clock.local(self.now));
        Some(node)
    }

    /// Whether every member that runs serves.
    #[must_use]
    pub fn serves(&self) -> bool {
        self.belonging().filter_map(|node| self.node(node)).all(Node::serves)
    }

    /// Starts a node that is down.
    ///
    /// # Panics
    /// When it runs, or cannot be opened.
    pub fn restart(&mut self, node: usize) {
        // The operator keeps the list of nodes in each configuration up to date. In a large cluster, it has only a few.
        let listed =
            self.belonging().enumerate().filter(|&(rank, other)| rank < MEMBERS_MAX || other == node);
        self.members[node].options.listed =
            listed.map(|(_, other)| other).filter(|_| !self.is_standalone).collect();
        let member = &mut self.members[node];
        let disk = member.disk.take().expect("it is down");
        member.starts += 1;
        let seed = member.options.seed ^ u64::from(member.starts) << 20 ^ node as u64;
        let options = NodeOptions { seed, ..member.options.clone() };
        let started =
            Node::start(disk, &options).unwrap_or_else(|failed| panic!("node {node}: {}", failed.1));
        (member.node, member.due) = (Some(started), self.now);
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

    /// Gives a node another key file, or none, for its next start.
    pub fn set_key_ring(&mut self, node: usize, ring: Option<pinion_io::crypto::KeyRing>) {
        self.members[node].options.key_ring = ring;
    }

    /// Makes the configuration of a node give all nodes by host name or by address, for its next start.
    pub fn use_names(&mut self, node: usize, uses_names: bool) {
        self.members[node].options.uses_names = uses_names;
    }

    /// From now on the host name of `node` resolves to the address of the node `to`, or to none.
    pub fn point_name(&mut self, node: usize, to: Option<usize>) {
        self.names.insert(node, to);
    }

    /// Ends a node as a crash does. Of what was not synced, `pattern` is left.
    ///
    /// # Panics
    /// When it is down.
    pub fn crash(&mut self, node: usize, pattern: Pattern) {
        let member = &mut self.members[node];
        let node = member.node.take().expect("it runs");
        member.due = self.now;
        member.broken.extend(member.pipes.drain(..).map(|(_, other)| other));
        self.snapshots += snapshots_of(&node);
        self.hash = self.hash.rotate_left(1) ^ node.event_hash();
        member.disk = Some(node.crash_with(pattern));
    }

    /// The disk of a node that is down.
    pub fn disk_mut(&mut self, node: usize) -> Option<&mut SimDisk> {
        self.members[node].disk.as_mut()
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
        let until = self.now.plus_millis(millis);
        self.cuts.insert((from, to), until);
        self.mends_at = self.mends_at.min(until);
    }

    /// From now on a way between two nodes takes so long for each byte; 0: it has no limit.
    pub const fn narrow(&mut self, byte_nanos: u64) {
        self.byte_nanos = byte_nanos;
    }

    /// Lets everything come through from now on.
    pub fn mend(&mut self) {
        self.cuts.clear();
        self.mends_at = self.now;
    }

    fn comes_through(&self, from: usize, to: usize) -> bool {
        self.cuts.get(&(from, to)).is_none_or(|until| self.now >= *until)
    }

    /// Whether two nodes hear each other.
    pub(super) fn hear(&self, one: usize, other: usize) -> bool {
        self.comes_through(one, other) && self.comes_through(other, one)
    }

    /// Breaks all connections between a node and others, whatever is under way.
    pub fn reset(&mut self, node: usize) {
        let start = self.members[node].starts;
        for (client, other) in std::mem::take(&mut self.members[node].pipes) {
            self.vanish(ClusterClient { node, start, client });
            self.vanish(other);
        }
    }

    /// The connection of a client breaks.
    pub fn vanish(&mut self, client: ClusterClient) {
        if let Some(node) = self.node_of(client) {
            node.vanish(client.client);
        }
    }

    /// From now on the clocks of a node run so fast, whether it runs or not.
    pub fn drift(&mut self, node: usize, percent: u64) {
        self.members[node].clock.run_at(percent, self.now);
        self.members[node].due = self.now;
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

    /// A gateway of a node connects to one of its cores, unless the node is down.
    pub fn connect_gateway(&mut self, node: usize, core: usize) -> Option<ClusterClient> {
        let start = self.members[node].starts;
        Some(ClusterClient { node, start, client: self.node_mut(node)?.connect_gateway(core) })
    }

    /// A client sends bytes. To a node that has crashed since it sends nothing.
    pub fn send(&mut self, client: ClusterClient, bytes: &[u8]) {
        if let Some(node) = self.node_of(client) {
            node.send(client.client, bytes);
        }
    }

    /// Makes a client stop reading, or read again.
    pub fn set_reading(&mut self, client: ClusterClient, reads: bool) {
        if let Some(node) = self.node_of(client) {
            node.set_reading(client.client, reads);
        }
    }

    /// Makes a client read so slowly that no send completes.
    pub fn read_slowly(&mut self, client: ClusterClient) {
        if let Some(node) = self.node_of(client) {
            node.read_slowly(client.client);
        }
    }

    /// Takes what a client has received; `None`: its connection is gone.
    pub fn take_received(&mut self, client: ClusterClient) -> Option<Vec<u8>> {
        let member = &mut self.members[client.node];
        let node = member.node.as_mut().filter(|_| member.starts == client.start)?;
        let received = node.take_received(client.client);
        if received.is_empty() && node.is_closed(client.client) { None } else { Some(received) }
    }

    fn node_of(&mut self, client: ClusterClient) -> Option<&mut Node> {
        if self.members[client.node].starts == client.start { self.node_mut(client.node) } else { None }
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
        self.take_turn().is_some() || self.pass_time(Mono(0))
    }

    /// Lets time pass until something happens, and `micros` at least, then all cores take the turns of that moment. `watch` is told the node and
    /// the core of each.
    ///
    /// # Errors
    /// The first of `watch`.
    pub fn pass_moment<E>(
        &mut self,
        micros: u64,
        mut watch: impl FnMut(&mut Self, usize, usize) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut take_turns = |cluster: &mut Self| {
            while let Some((node, core)) = cluster.take_turn() {
                watch(cluster, node, core)?;
            }
            Ok(())
        };
        take_turns(self)?;
        self.pass_time(self.now.plus_micros(micros));
        take_turns(self)
    }

    /// One turn of one core that has something to do at this moment, if there is one. Answers node and core.
    fn take_turn(&mut self) -> Option<(usize, usize)> {
        let count = self.members.len();
        let first = self.rng.usize(..count);
        while let Some(at) = (first..count).chain(0..first).find(|at| self.members[*at].due <= self.now) {
            let member = &mut self.members[at];
            let local = member.clock.local(self.now);
            let mut next = None;
            if let Some(node) = &mut member.node {
                node.pass_time(local);
                // Its start may have taken it ahead.
                let ahead = Some(node.now().mono).filter(|now| *now > local);
                if ahead.is_none()
                    && let Some(core) = node.take_turn()
                {
                    self.turns += 1;
                    assert!(self.turns < TURNS_MAX, "node {at} takes turns without end at {:?}", self.now);
                    self.connect_nodes(at);
                    return Some((at, core));
                }
                next = ahead.or_else(|| node.next_moment());
            }
            member.due = next.map_or(NEVER, |next| member.clock.when(next));
            self.carry(at);
        }
        None
    }

    /// Lets time pass until something happens, and until `earliest` at least. Answers whether anything does.
    fn pass_time(&mut self, earliest: Mono) -> bool {
        let next = self.members.iter().fold(self.mends_at, |next, member| next.min(member.due));
        let runs = self.members.iter().any(|member| member.due < NEVER);
        // When all are down time passes all the same.
        self.now = if runs { next.max(earliest).max(self.now) } else { self.now.plus_millis(1) };
        self.turns = 0;
        if self.now >= self.mends_at {
            self.cuts.retain(|_, until| *until > self.now);
            self.mends_at = self.cuts.values().copied().min().unwrap_or(NEVER);
            (0..self.members.len()).for_each(|node| self.carry(node));
        }
        self.go_on_asking();
        runs
    }

    /// Lets a node that runs reach those that it wants to connect to.
    fn connect_nodes(&mut self, from: usize) {
        let count = self.members.len();
        let dials = self.members[from].node.as_mut().expect("it runs").resolve_dials(|name| {
            let node = (0..count).find(|&node| name_of(node) == *name)?;
            Some(address_of(self.names.get(&node).copied().unwrap_or(Some(node))?).ip())
        });
        for (core, ticket, address) in dials {
            let to = (0..self.members.len()).find(|&to| address_of(to).ip() == address.ip());
            let to = to.expect("nodes connect to nodes");
            let (at, hear) = (usize::from(address.port() - PORT), self.hear(from, to));
            let there = self.node_mut(to).filter(|node| at < node.machines().count() && hear);
            let let_in = there.map(|node| node.let_in(at));
            let node = self.node_mut(from).expect("it has just dialed");
            let Some(let_in) = let_in else {
                node.miss(core, ticket);
                continue;
            };
            let reached = node.reach(core, ticket);
            for (here, own, node, client) in [(from, reached, to, let_in), (to, let_in, from, reached)] {
                let start = self.members[node].starts;
                self.members[here].pipes.push((own, ClusterClient { node, start, client }));
            }
        }
    }

    /// Carries what a node has sent to others, and that connections have ended.
    fn carry(&mut self, from: usize) {
        let mut busy_nanos: BTreeMap<usize, u64> = BTreeMap::new();
        for at in (0..self.members[from].pipes.len()).rev() {
            let Member { node: Some(node), pipes, broken, .. } = &mut self.members[from] else { break };
            let (own, other) = pipes[at];
            if self.cuts.get(&(from, other.node)).is_some_and(|until| self.now < *until) {
                continue;
            }
            if !node.received(own).is_empty() {
                let bytes = node.take_received(own);
                *busy_nanos.entry(other.node).or_default() += bytes.len() as u64 * self.byte_nanos;
                self.traffic.bytes += bytes.len() as u64;
                self.traffic.deliveries += 1;
                self.send(other, &bytes);
            } else if node.is_closed(own) {
                broken.push(pipes.swap_remove(at).1);
            }
        }
        for (to, nanos) in busy_nanos.into_iter().filter(|(_, nanos)| *nanos > 0) {
            self.cut(from, to, nanos.div_ceil(1_000_000));
        }
        for at in (0..self.members[from].broken.len()).rev() {
            if self.comes_through(from, self.members[from].broken[at].node) {
                let other = self.members[from].broken.swap_remove(at);
                self.vanish(other);
            }
        }
    }
}

fn snapshots_of(node: &Node) -> u64 {
    node.machines().map(|core| core.owner().snapshots_taken()).sum()
}
