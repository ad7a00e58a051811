//! A whole simulated node: real cores over real groups, logs and trees, on one simulated disk.

use std::net::{Ipv4Addr, SocketAddr};
use std::rc::Rc;
use std::sync::Arc;

use pinion_cluster::routing::Advertising;
use pinion_cluster::routing::peers::Neighbours;
use pinion_command::acl::Users;
use pinion_config::{DebugAccess, Live};
use pinion_io::Ticks;
use pinion_io::collect::CollectTree as _;
use pinion_io::crypto::{KeyRing, Keys};
use pinion_io::disk::{Disk, SyncTimes, run_until};
use pinion_io::task::Tasks;
use pinion_lsm::{Cache, Engine};
use pinion_mesh::publish::Published;
use pinion_metrics::board::{Board, Health};
use pinion_protocol::endpoint::{Endpoint, HostName};
use pinion_protocol::handshake::Handshake;
use pinion_runtime::budget::memory_budget::{Budget, Transit};
use pinion_server::turn::reporter::Reporter;
use pinion_server::turn::{Core, Settings};
use pinion_shard::clock::TimestampAllocator;
use pinion_shard::cluster_view::ClusterView;
use pinion_shard::directory::rehome::{RehomeError, rehome};
use pinion_shard::{Groups, OpenError, Setup};
use pinion_state::layout::{self, Bootstrap, LayoutError, Wanted};
use pinion_state::limits::PEERS_MAX;
use pinion_state::members::Level;
use pinion_state::placement::VoterSet;
use pinion_state::{ClusterId, CoreId, Digest, Layout, NodeId};
use pinion_testkit::disk::{Pattern, SimDisk};
use pinion_wal::GroupId;

use super::{SimHost, SimTicks, World};

/// How a simulated node is started.
#[derive(Clone, Debug)]
pub struct NodeOptions {
    /// Cores.
    pub cores: u16,
    /// Data groups; what a first start decides holds for ever.
    pub groups: u32,
    /// Voters of each of them; `None`: one on every member.
    pub replication_factor: Option<u8>,
    /// On which founders they begin, if that is said.
    pub placement: Vec<VoterSet>,
    /// Seeds everything random.
    pub seed: u64,
    /// The world around the cores.
    pub world: World,
    /// The groups of each core.
    pub shard: pinion_shard::Options,
    /// The rows of each core.
    pub rows: pinion_lsm::Options,
    /// Bytes of the block cache of each core.
    pub cache_bytes: usize,
    /// What the pool has besides that. The seed and the place of a node choose one, so that replicas differ.
    pub clean_bytes: [usize; 3],
    /// What clients must give, if anything.
    pub password: Option<Vec<u8>>,
    /// Who may use DEBUG.
    pub debug: DebugAccess,
    /// What cluster clients are told; `None`: that this is no cluster.
    pub cluster: Option<Advertising>,
    /// Its place, from 0 on, and how many nodes were bootstrapped together.
    pub member: (usize, usize),
    /// How many nodes had its place before.
    pub predecessors: u64,
    /// The level that it says its program has.
    pub level: Level,
    /// The places of the nodes that its configuration names.
    pub listed: Vec<usize>,
    /// Whether its configuration gives the nodes by host name.
    pub uses_names: bool,
    /// Its `request-timeout`, in milliseconds.
    pub request_timeout_ms: u64,
    /// Its setting `reads`.
    pub reads: pinion_command::ReadMode,
    /// Its setting `strict-order`.
    pub is_order_strict: bool,
    /// The memory of each core for replies, if it is small.
    pub reply_bytes: Option<u64>,
    /// Its key file, if it has one.
    pub key_ring: Option<KeyRing>,
}

impl NodeOptions {
    /// The engine of one of its cores.
    #[must_use]
    pub fn engine(&self, disk: Disk, spawner: pinion_io::task::Spawner, cache: Cache) -> Engine {
        let clean_bytes = self.clean_bytes[((self.seed / 3 % 3) as usize + self.member.0) % 3];
        let pool_bytes = if clean_bytes == 0 { 0 } else { self.cache_bytes + clean_bytes };
        let engine =
            Engine::new(disk, spawner, cache, pinion_lsm::Options { pool_bytes, ..self.rows.clone() });
        engine.load_trees(clean_bytes);
        engine
    }

    /// Small segments, flushes and caches, so that little work reaches every corner.
    #[must_use]
    pub fn small(cores: u16, groups: u32, seed: u64) -> Self {
        Self {
            cores,
            groups,
            seed,
            world: World::default(),
            shard: pinion_shard::Options {
                wal: pinion_wal::Options::tiny(),
                ..pinion_shard::Options::default()
            },
            rows: pinion_lsm::Options {
                dirty_bytes_seal: 8 << 10,
                block_bytes: 512,
                partition_blocks: 2,
                table_bytes: 4 << 10,
                lent_bytes_min: 0,
                ..pinion_lsm::Options::default()
            },
            cache_bytes: 1 << 20,
            clean_bytes: [0, 96 << 10, 64 << 20],
            replication_factor: None,
            placement: Vec::new(),
            password: None,
            debug: DebugAccess::No,
            cluster: None,
            member: (0, 1),
            predecessors: 0,
            level: Level::OWN,
            listed: Vec::new(),
            uses_names: false,
            request_timeout_ms: 5_000,
            reads: pinion_command::ReadMode::Leader,
            is_order_strict: true,
            reply_bytes: None,
            key_ring: None,
        }
    }

    /// Who the node is.
    #[must_use]
    pub fn id(&self) -> NodeId {
        // Places are numbered in blocks, which keeps the ids of a small cluster short.
        let (place, block) = (self.member.0 as u64, 2 * PEERS_MAX as u64);
        NodeId(((place / block) << 24) + place % block + 1 + self.predecessors * block)
    }
}

/// Why a node did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The disk completes nothing any more.
    #[error("the disk has stopped")]
    Stalled,
    /// The layout cannot be used.
    #[error("{0}")]
    Layout(#[from] LayoutError),
    /// The groups cannot be moved to this number of cores.
    #[error("{0}")]
    Rehome(#[from] RehomeError),
    /// The groups of a core cannot be opened.
    #[error("{0}")]
    Open(#[from] OpenError),
}

/// A simulated node with its clients.
pub type Node = SimHost<Core>;

impl Node {
    /// Opens the directory on a disk: bootstraps it when it is new, moves groups when the number of
    /// cores has changed, and opens the groups of every core.
    ///
    /// # Errors
    /// The disk, and why not.
    pub fn start(sim: SimDisk, options: &NodeOptions) -> Result<Self, Box<(SimDisk, StartError)>> {
        Self::start_adjusted(sim, options, &|_| {})
    }

    /// Starts with settings that `adjust` has changed.
    ///
    /// # Errors
    /// Those of [`Node::start`].
    pub fn start_adjusted(
        mut sim: SimDisk,
        options: &NodeOptions,
        adjust: &dyn Fn(&mut Settings),
    ) -> Result<Self, Box<(SimDisk, StartError)>> {
        match open(&mut sim, options, adjust) {
            Ok((disk, ticks, cores)) => {
                let started = Some((disk, sim));
                Ok(Self::new(options.seed, options.world, cores, ticks, started))
            }
            Err(error) => Err(Box::new((sim, error))),
        }
    }

    /// Crashes: of what was not synced, `pattern` is left. Answers the disk, for the next start.
    #[must_use]
    pub fn crash_with(self, pattern: Pattern) -> SimDisk {
        let mut disk = self.crash().expect("a node has a disk");
        disk.crash(pattern);
        disk
    }

    /// Whether every group serves, or refuses for good.
    #[must_use]
    pub fn serves(&self) -> bool {
        self.machines().all(|core| core.has_started())
    }

    /// What `/readyz` would answer.
    #[must_use]
    pub fn health(&self) -> Health {
        let board = Arc::new(Board::new(self.machines().count()));
        let question = board.ask();
        for (number, core) in self.machines().enumerate() {
            let mut reporter = Reporter::new(board.clone(), number);
            while board.answers(question)[number].is_none() {
                reporter.after_turn(core, false, self.now().mono, &mut pinion_runtime::Outbox::new());
            }
        }
        board.health(&board.answers(question))
    }

    /// The digests of all groups, by id.
    #[must_use]
    pub fn digests(&self) -> Vec<(GroupId, Digest)> {
        let mut digests: Vec<(GroupId, Digest)> = self
            .machines()
            .flat_map(|core| {
                let groups = core.owner();
                groups.ids().filter_map(|id| Some((id, groups.machine(id)?.digest()?)))
            })
            .collect();
        digests.sort_by_key(|(id, _)| *id);
        digests
    }

    /// Executes the invariants of every core and every group.
    ///
    /// # Panics
    /// When one is broken.
    pub fn check(&self) {
        for core in self.machines() {
            core.check();
            core.owner().check();
        }
    }
}

/// The settings that CONFIG SET can change on a simulated node, with their defaults.
const LIVE_SETTINGS: [(&str, &str); 3] =
    [("notify-keyspace-events", ""), ("timeout", "0"), ("tracking-table-max-keys", "1000000")];

type Opened = (Disk, SimTicks, Vec<Core>);

fn open(
    sim: &mut SimDisk,
    options: &NodeOptions,
    adjust: &dyn Fn(&mut Settings),
) -> Result<Opened, StartError> {
    let keys = options.key_ring.clone().map(|ring| Keys::simulated(ring, options.seed)).unwrap_or_default();
    let (disk, ticks, allocator) =
        (Disk::new().with_keys(keys.clone()), SimTicks::new(), Arc::new(TimestampAllocator::new()));
    let layout =
        run_until(&disk, sim, None, layout_for(&disk, options)).map_err(|_| StartError::Stalled)??;
    let mut settings = Settings::new(CoreId(0), options.cores, layout.node);
    settings.run_id = format!("{:040x}", options.seed);
    settings.cluster = options.cluster.clone();
    settings.users = Published::new(Users::new(options.password.as_deref()));
    settings.debug = options.debug;
    settings.keys = keys;
    if let Some(bytes) = options.reply_bytes {
        settings.budgets.send_buffers = Budget::fixed(bytes).with_overdraft();
        settings.budgets.transit = Transit::new(bytes);
    }
    let order = ("strict-order".to_owned(), if options.is_order_strict { "yes" } else { "no" }.to_owned());
    let timeout = ("request-timeout".to_owned(), options.request_timeout_ms.to_string());
    let shown = LIVE_SETTINGS.map(|(name, value)| (name.to_owned(), value.to_owned()));
    let spreads_leaderships = options.shard.spreads_leaderships;
    settings.live = Published::new(Live {
        spreads_leaderships,
        request_timeout_ms: options.request_timeout_ms,
        reads: options.reads,
        is_order_strict: options.is_order_strict,
        disk_bytes_per_second: options.rows.disk_bytes_per_second,
        shown: shown
            .into_iter()
            .chain([order, timeout, ("reads".to_owned(), options.reads.to_string())])
            .collect_tree(),
        ..Live::default()
    });
    settings.neighbours = (!options.listed.is_empty()).then(|| {
        let nodes: Vec<SocketAddr> = options.listed.iter().copied().map(address_of).collect();
        let mut handshake = Handshake::of(&layout, nodes, address_of(options.member.0));
        if options.uses_names {
            handshake.nodes.clear();
            handshake.named_nodes =
                options.listed.iter().map(|&node| Endpoint::Name(name_of(node), PORT)).collect();
            handshake.host_name = Some(name_of(options.member.0));
        }
        let client_host = settings.cluster.as_ref().and_then(|it| it.announced);
        let handshake = Handshake { client_host, client_port: 6_379, level: options.level.0, ..handshake };
        let neighbours =
            Neighbours::new(handshake).announcing(settings.cluster.as_ref().map(|it| &it.announce));
        // Values are shorter here, and shall travel in parts all the same.
        Neighbours { ahead_bytes_max: 16 << 10, ..neighbours }
    });
    adjust(&mut settings);
    let cluster_view = Arc::new(ClusterView::new(layout.first_members()));
    let mut cores = Vec::new();
    for core in (0..options.cores).map(CoreId) {
        let shared: Rc<dyn Ticks> = Rc::new(ticks.clone());
        let mut tasks = Tasks::new(shared.clone());
        let spawner = tasks.spawner();
        let times = Rc::new(SyncTimes::new(shared.clone()));
        let own = disk.timed(&times);
        let cache = Cache::new(options.cache_bytes);
        let setup = Setup {
            core,
            layout: layout.clone(),
            disk: own.clone(),
            spawner: spawner.clone(),
            engine: options.engine(own, spawner, cache),
            allocator: allocator.clone(),
            cluster_view: cluster_view.clone(),
            seed: options.seed ^ u64::from(core.0) << 32,
            options: options.shard.clone(),
        };
        let now = pinion_state::Now { mono: sim.clock(), wall_ms: options.world.wall_at(sim.clock()) };
        let opening = Groups::open(setup, now);
        let groups = run_until(&disk, sim, Some(&mut tasks), opening).map_err(|_| StartError::Stalled)??;
        let settings = Settings { core, ..settings.clone() };
        cores.push(Core::new(Rc::new(settings), groups, tasks, shared).timing_syncs(times));
    }
    Ok((disk, ticks, cores))
}

/// Where the first core of a simulated node listens to the others.
pub(super) fn address_of(node: usize) -> SocketAddr {
    let [high, low] = u16::try_from(node + 1).expect("the nodes of a cluster are limited").to_be_bytes();
    SocketAddr::from((Ipv4Addr::new(10, 0, high, low), PORT))
}

/// That port of the others.
pub(super) const PORT: u16 = 7_400;

/// The host name of the node in a place.
pub(super) fn name_of(node: usize) -> HostName {
    format!("node{node}").parse().expect("it is a name")
}

/// What a node is bootstrapped with.
pub(super) fn wanted_of(options: &NodeOptions) -> Wanted {
    let founders = (0..options.member.1 as u64).map(|node| NodeId(node + 1)).collect();
    let bootstrap = Bootstrap {
        cluster: ClusterId(1),
        node: options.id(),
        founders,
        replication_factor: options.replication_factor,
        placement: options.placement.clone(),
    };
    Wanted { cores: options.cores, groups: Some(options.groups), bootstrap }
}

async fn layout_for(disk: &Disk, options: &NodeOptions) -> Result<Layout, StartError> {
    let stored = layout::open(disk, &wanted_of(options)).await?;
    Ok(rehome(disk, stored, options.cores, &options.shard.wal).await?)
}
