//! Simulates nodes that replicate their groups, in one thread on virtual time. The network loses,
//! duplicates and delays messages, and can be partitioned.
//!
//! A seed generates a [`Plan`], and [`run`] executes it. Clients increment a counter in every group
//! while nodes crash, pause, disconnect, join and leave. Then all faults are healed. The checks
//! are:
//!
//! - After every turn, the invariants among the nodes hold (`judge`).
//! - The replies are linearizable, and timestamps follow the same order.
//! - At the end, all nodes agree and no acknowledged write is missing.

mod disturber;
mod faults;
mod history;
mod judge;
mod network;
mod node_slot;
#[cfg(test)]
mod placed;
mod plan;
#[cfg(test)]
mod repair;
mod rounds;
#[cfg(test)]
mod sleep;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod timestamps;
mod topology;
#[cfg(test)]
mod transcripts;

use std::collections::BTreeMap;

use bytes::Bytes;
use pinion_io::{Mono, SimClock};
use pinion_shard::consensus::peer::Urgency;
use pinion_state::NodeId;
use pinion_testkit::disk::{Faults, Pattern, SimDisk};
use pinion_wal::GroupId;

use crate::crash::{SimNode, SimOptions, StartError};

pub use disturber::{Disturber, Subject};
use history::History;
pub use judge::{Judge, Nodes};
use network::Network;
use node_slot::NodeSlot;
pub use plan::{Change, Fault, KEEPER, Plan, PlannedFault, Trouble, Weather};

/// Bugs of replication, leases, time and membership that simulated clusters must find.
pub const PLANTED: [&str; 18] = [
    "acknowledge-before-sync",
    "report-before-stable",
    "ignored-sync-error",
    "vote-not-persisted",
    "term-not-restored",
    "older-term-committed",
    "vote-after-restart",
    "lease-across-a-pause",
    "lease-without-end",
    "lease-after-a-transfer",
    "late-timeout-now",
    "lease-across-a-configuration",
    "read-before-own-entry",
    "oracle-forgets-the-ceiling",
    "stamp-below-served",
    "left-over-timestamps-used",
    "lagging-learner-promoted",
    "two-changes-at-a-time",
];

/// What runs came to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// Runs.
    pub seeds: u64,
    /// Those with [`FAULTS_FULL`] faults or more.
    pub full: u64,
    /// Those with [`CHANGES_FULL`] changes of the cluster or more.
    pub changing: u64,
    /// Operations that clients began.
    pub operations: u64,
    /// Those that were carried out, as far as their clients know.
    pub done: u64,
    /// Faults that came about, changes of the cluster among them.
    pub faults: u64,
    /// Nodes that came, went or were replaced, and leaderships that were handed over.
    pub changes: u64,
    /// Splits, merges and moves between cores that were completed.
    pub hand_overs: u64,
    /// Snapshots that replicas took in.
    pub snapshots: u64,
    /// Entries that leaders read from their logs for others.
    pub read_back: u64,
    /// Tables of members that were damaged.
    pub damaged: u64,
    /// Damaged nodes that refused to start, or to serve some group.
    pub refused: u64,
    /// Of everything that was sent, in its order: two runs of a seed have the same.
    pub hash: u64,
}

/// A seed with fewer faults is not counted as one that was disturbed in full.
pub const FAULTS_FULL: u64 = 20;
/// A seed with fewer changes of the cluster is not counted as one of these.
pub const CHANGES_FULL: u64 = 10;

impl Report {
    /// Of one run that has come to its end.
    #[must_use]
    pub fn ended(self) -> Self {
        let [full, changing] = [self.faults >= FAULTS_FULL, self.changes >= CHANGES_FULL].map(u64::from);
        Self { seeds: 1, full, changing, ..self }
    }
}

impl std::fmt::Display for Report {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self {
            seeds,
            full,
            changing,
            operations,
            done,
            faults,
            changes,
            hand_overs,
            snapshots,
            read_back,
            damaged,
            refused,
            hash,
        } = self;
        write!(f, "seeds={seeds} with_{FAULTS_FULL}_faults={full} with_{CHANGES_FULL}_changes={changing} ")?;
        write!(f, "operations={operations} done={done} faults={faults} changes={changes} ")?;
        write!(
            f,
            "hand_overs={hand_overs} snapshots={snapshots} read_back={read_back} tables_damaged={damaged} "
        )?;
        write!(f, "damaged_refused={refused} hash={hash:016x}")
    }
}

impl std::ops::AddAssign for Report {
    fn add_assign(&mut self, other: Self) {
        self.seeds += other.seeds;
        self.full += other.full;
        self.changing += other.changing;
        self.operations += other.operations;
        self.done += other.done;
        self.faults += other.faults;
        self.changes += other.changes;
        self.hand_overs += other.hand_overs;
        self.snapshots += other.snapshots;
        self.read_back += other.read_back;
        self.damaged += other.damaged;
        self.refused += other.refused;
        self.hash = self.hash.wrapping_add(other.hash);
    }
}

/// How large a cluster is.
#[derive(Clone, Copy, Debug)]
pub struct Size {
    /// Nodes with which it is bootstrapped.
    pub nodes: usize,
    /// Nodes that it may have.
    pub places: usize,
    /// Data groups.
    pub groups: u32,
    /// Whether leaderships are handed over until they are spread.
    pub spreads: bool,
}

/// A turn takes so long at least, in microseconds: what comes meanwhile is for the next one.
const TURN_MICROS: u64 = 100;
/// Virtual time within which a healed cluster must agree and answer, in milliseconds.
const HEALED_MS: u64 = 20_000;

/// Runs a cluster.
///
/// # Errors
/// The first broken promise.
pub fn run(plan: &Plan) -> Result<Report, String> {
    let mut cluster = Cluster::found(plan.seed, plan.size)?;
    let (mut disturber, mut report) = (Disturber::new(plan), Report::default());
    let mut history = History::new(plan.seed, cluster.groups.clone());
    while !disturber.is_over(cluster.now) {
        disturber.disturb(&mut cluster, history.done(), &mut report)?;
        if history.operations() < plan.operations_max && !are_silent(plan.seed, cluster.now) {
            history.go_on(&mut cluster);
        }
        cluster.alarm = cluster.alarm.min(disturber.next_due());
        cluster.step()?;
        history.collect(&mut cluster)?;
    }
    cluster.heal()?;
    let end = cluster.now.plus_millis(HEALED_MS);
    while !(history.ends(&mut cluster)? && cluster.agrees()) {
        if cluster.now > end {
            return Err(format!("no agreement after {HEALED_MS} ms without faults: {}", cluster.describe()));
        }
        cluster.step()?;
        history.collect(&mut cluster)?;
    }
    let (operations, done) = (history.operations(), history.done());
    let (snapshots, refused, hash) = (cluster.snapshots(), cluster.refused, cluster.network.hash());
    Ok(Report { operations, done, snapshots, read_back: cluster.judge.read_back(), refused, hash, ..report }
        .ended())
}

/// Most clusters have three replicas of each data group, the others one on every member.
#[must_use]
pub fn replication_factor(seed: u64) -> Option<u8> {
    (seed % 7 < 5).then_some(pinion_state::limits::REPLICATION_FACTOR)
}

/// Whether the cores of all members go by the same configuration of each data group, and those with a replica have applied the same entries.
pub fn agree<'a>(mut cores: impl Iterator<Item = &'a pinion_shard::Groups>) -> bool {
    let (mut configurations, mut states) = (BTreeMap::new(), BTreeMap::new());
    let mut is_alike = |group: &pinion_shard::group::Group| {
        let (known, state) =
            (group.known_configuration(), (group.machine.applied().index, group.machine.apply.digest()));
        !known.has(group.node.replica())
            || (state.1.is_some() && *states.entry(group.id).or_insert(state) == state)
    };
    let mut is_agreed = |group: GroupId, index: u64| *configurations.entry(group).or_insert(index) == index;
    cores.all(|core| {
        core.all().count() + core.vacant().count() == core.ids().count()
            && core.vacant().all(|it| is_agreed(GroupId(it.group), it.configuration))
            && core
                .all()
                .filter(|it| it.id >= pinion_state::FIRST_DATA_GROUP)
                .all(|it| is_agreed(it.id, it.known_configuration().index.0))
            && core.all().filter(|group| group.id >= pinion_state::FIRST_DATA_GROUP).all(&mut is_alike)
    })
}

/// Clients of every fourth seed come in bursts: in between, groups fall asleep.
#[must_use]
pub fn are_silent(seed: u64, now: Mono) -> bool {
    const BURST_NANOS: u64 = 2_000_000_000;
    seed % 4 == 1 && (now.0 / BURST_NANOS) % 2 == 1
}

/// The simulated nodes, their network and the virtual clock.
struct Cluster {
    places: Vec<NodeSlot>,
    network: Network,
    now: Mono,
    /// Time passes no further than to here in one step.
    alarm: Mono,
    seed: u64,
    rng: fastrand::Rng,
    starts: u64,
    /// Taken in by nodes that have ended since.
    snapshots: u64,
    /// Damaged nodes that said so.
    refused: u64,
    /// The data groups.
    groups: Vec<GroupId>,
    /// A change of the members that the catalog is asked for until it has come about.
    wanted: Option<topology::Wanted>,
    /// Changes of the members so far.
    versions: u64,
    judge: Judge,
}

impl Cluster {
    fn found(seed: u64, size: Size) -> Result<Self, String> {
        let mut cluster = Self::new(seed, size);
        (0..size.nodes).try_for_each(|at| cluster.start(at))?;
        Ok(cluster)
    }

    /// A cluster in which nothing runs yet.
    fn new(seed: u64, size: Size) -> Self {
        let founders: Vec<NodeId> = (1..=size.nodes as u64).map(NodeId).collect();
        let place = |at: usize| {
            let node = NodeId(at as u64 + 1);
            let small = SimOptions::small(size.groups, seed ^ node.0);
            let mut options = SimOptions { node, founders: founders.clone(), ..small };
            options.replication_factor = replication_factor(seed);
            options.groups_options.spreads_leaderships = size.spreads;
            // Little is kept for who is behind, so that snapshots are frequent; where it is enough there are none.
            options.groups_options.laggard_bytes_max =
                [1 << 10, 2 << 10, 8 << 10, 64 << 20][seed as usize % 4];
            // With the others the log keeps entries for as long as it has room.
            if seed % 128 < 64 {
                options.groups_options.laggard_entries_max = 4;
            } else if seed % 4 != 1 {
                // What leaders write by themselves may use timestamps that were fetched long ago.
                options.groups_options.safe_point_ms = 100;
            }
            // Any deletion starts a full compaction soon.
            if seed.is_multiple_of(3) {
                (options.groups_options.reclaim_ms, options.groups_options.reclaim_bytes_min) = (300, 1);
            }
            options.groups_options.piece_bytes = 4 << 10;
            // One entry at a time: a replica may have one of an older term, and not the next.
            if seed % 5 < 2 {
                options.groups_options.append_bytes_max = 0;
            }
            NodeSlot::new(options, at < size.nodes)
        };
        Self {
            places: (0..size.places).map(place).collect(),
            network: Network::new(seed, size.places),
            now: Mono(0),
            alarm: Mono(u64::MAX),
            seed,
            rng: fastrand::Rng::with_seed(seed),
            starts: 0,
            snapshots: 0,
            refused: 0,
            groups: (0..size.groups).map(|at| GroupId(pinion_state::FIRST_DATA_GROUP.0 + at)).collect(),
            wanted: None,
            versions: 0,
            judge: Judge::default(),
        }
    }

    /// Starts a node on what its disk kept. It may end in the midst of that.
    fn start(&mut self, at: usize) -> Result<(), String> {
        self.starts += 1;
        // It may come back on another number of cores.
        let (seed, cores) = (self.seed ^ self.starts << 20, self.rng.u16(1..=2));
        let place = &mut self.places[at];
        let mut sim = match place.image.take() {
            Some(image) => SimDisk::from_image(image, seed, Faults::default()),
            None => SimDisk::new(seed, Faults::default()),
        };
        let halt = place.halt.take();
        sim.halt_after(halt);
        place.options.cores = cores;
        let wall_ms = (1_700_000_000_000 + self.now.0 / 1_000_000).saturating_add_signed(place.wall_set_ms);
        let mut node = match SimNode::start(sim, SimOptions { wall_ms, seed, ..place.options.clone() }) {
            Ok(node) => node,
            Err(refused) => match *refused {
                (sim, StartError::Stalled) if halt.is_some() => {
                    place.image = Some(sim.crashed(Pattern::RandomHalf, seed));
                    place.back = self.now.plus_millis(1);
                    return Ok(());
                }
                (_, error) => return Err(format!("node {at} does not start at {:?}: {error}", self.now)),
            },
        };
        node.disk_mut().halt_after(None);
        // Its start took time, in which nothing else happened.
        self.now = self.now.max(node.now().mono);
        place.clock = SimClock::new(self.now, node.now().mono);
        place.due = place.clock.when(node.next_due());
        (place.node, place.trouble, place.back) = (Some(node), None, Mono(u64::MAX));
        self.check_start(at)
    }

    /// Ends a node as a power cut would.
    fn crash(&mut self, at: usize, pattern: Pattern) {
        self.network.reset(at);
        let place = &mut self.places[at];
        place.asked.clear();
        if let Some(node) = place.node.take() {
            self.snapshots += snapshots_of(&node);
            place.image = Some(node.into_disk().crashed(pattern, self.seed ^ self.now.0));
        }
    }

    /// The same, and lets it come back.
    fn crash_for(&mut self, at: usize, pattern: Pattern, away_ms: u64) {
        if self.places[at].node.is_some() {
            self.crash(at, pattern);
            self.places[at].back = self.now.plus_millis(away_ms);
        }
    }

    /// Ends every fault.
    fn heal(&mut self) -> Result<(), String> {
        self.network.mend();
        for at in 0..self.places.len() {
            let place = &mut self.places[at];
            (place.paused, place.halt) = (Mono(0), None);
            place.trouble = place.trouble.map(|(trouble, _)| (trouble, self.now));
            if place.back < Mono(u64::MAX) {
                self.start(at)?;
            }
        }
        Ok(())
    }

    /// Lets `millis` pass, with clients that go on.
    #[cfg(test)]
    fn pass(&mut self, history: &mut History, millis: u64) -> Result<(), String> {
        let end = self.now.plus_millis(millis);
        while self.now < end {
            history.go_on(self);
            self.step()?;
            history.collect(self)?;
        }
        Ok(())
    }

    /// Lets happen what comes next.
    fn step(&mut self) -> Result<(), String> {
        let mut next = std::mem::replace(&mut self.alarm, Mono(u64::MAX));
        for (at, place) in self.places.iter().enumerate() {
            next = next.min(place.next_due(self.network.next_due(at)));
        }
        self.now = if next < Mono(u64::MAX) { next } else { self.now }.max(self.now.plus_micros(TURN_MICROS));
        self.end_troubles()?;
        self.ask_for_change();
        for at in 0..self.places.len() {
            if self.places[at].next_due(self.network.next_due(at)) <= self.now {
                self.turn(at);
                self.check(at)?;
            }
        }
        Ok(())
    }

    /// One turn of a node, if it runs.
    fn turn(&mut self, at: usize) {
        let (count, place) = (self.places.len(), &mut self.places[at]);
        let Some(node) = place.node.as_mut().filter(|_| place.paused <= self.now) else { return };
        // What came while it was paused comes at once, with the time of now.
        let local = place.clock.local(self.now);
        node.begin_turn(local);
        place.asked.drain(..).for_each(|asked| asked.ask(node));
        while let Some(frame) = self.network.arrived(at, self.now) {
            node.receive(&frame);
        }
        node.end_turn();
        node.send(|outgoing| {
            // Who comes in the place of another one has a number that leads there as well.
            let to = usize::try_from(outgoing.to.0 - 1).expect("few nodes") % count;
            let frame = Bytes::from(outgoing.frame);
            if outgoing.urgency == Urgency::Heartbeat {
                self.judge.overhear(&frame, self.now, local);
            }
            self.network.send(at, to, frame, self.now);
        });
        place.due = place.clock.when(node.next_due());
    }

    /// Starts nodes that have been away for long enough, and lets disks be well again.
    fn end_troubles(&mut self) -> Result<(), String> {
        for at in 0..self.places.len() {
            let place = &mut self.places[at];
            if let Some((trouble, _)) = place.trouble.take_if(|(_, until)| *until <= self.now)
                && let Some(node) = &mut place.node
            {
                node.disk_mut().set_faults(Faults::default());
                // What could not be read or written is not tried again before the next start.
                if trouble == Trouble::Failing {
                    self.crash_for(at, Pattern::Everything, 1);
                }
            }
            if self.places[at].back <= self.now {
                self.start(at)?;
            }
        }
        Ok(())
    }

    /// Snapshots that replicas took in.
    fn snapshots(&self) -> u64 {
        let running = self.places.iter().filter_map(|place| place.node.as_ref()).map(snapshots_of);
        self.snapshots + running.sum::<u64>()
    }

    /// The node that leads a group, as far as one says so.
    fn leader_of(&self, group: GroupId) -> Option<usize> {
        let leads = |at: &usize| {
            let term = self.places[*at].node.as_ref().and_then(|node| node.leads(group));
            term.map(|term| (term, *at))
        };
        (0..self.places.len()).filter_map(|at| leads(&at)).max().map(|(_, at)| at)
    }

    /// Whether all members run and [`agree`].
    fn agrees(&self) -> bool {
        let members = || self.places.iter().filter(|place| place.belongs).map(|place| place.node.as_ref());
        members().all(|node| node.is_some()) && agree(members().flatten().flat_map(SimNode::cores))
    }

    fn describe(&self) -> String {
        let place = |place: &NodeSlot| {
            let Some(node) = &place.node else { return "down".to_owned() };
            node.cores().iter().map(pinion_shard::Groups::describe).collect::<Vec<_>>().join(", ")
        };
        self.places.iter().map(place).collect::<Vec<_>>().join("; ")
    }
}

fn snapshots_of(node: &SimNode) -> u64 {
    node.cores().iter().map(pinion_shard::Groups::snapshots_taken).sum()
}
