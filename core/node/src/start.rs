//! From a configuration to serving cores, and to their end.

use std::mem::ManuallyDrop;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use pinion_cluster::routing::Advertising;
use pinion_cluster::routing::peers::Neighbours;
use pinion_command::acl::{Seed, Users};
use pinion_config::{
    ClientRules, Config, ConfigError, Live, Nodes, Notifications, SAFE_MEMORY_BYTES_PER_CORE, TlsRules,
};
use pinion_io::collect::CollectTree as _;
use pinion_io::crypto::Keys;
use pinion_io::disk::direct::DirectDisk;
use pinion_io::disk::volumes::Volumes;
use pinion_io::disk::{Disk, SyncTimes, block_on};
use pinion_io::task::Tasks;
use pinion_lsm::{Cache, Engine, PoolShares};
use pinion_mesh::publish::Published;
use pinion_metrics::board::Board;
use pinion_metrics::logging::{Logs, NODE};
use pinion_protocol::handshake::Handshake;
use pinion_runtime::budget::memory_budget::{MemoryBudget, RECEIVE_BUFFER_BYTES, Reservations, Use};
use pinion_runtime::linux::{
    Cores, HostOptions, ListenSockets, Opening, Plan, StartError, Way, choose_backend,
};
use pinion_runtime::{Tsc, allocator, text_file};
use pinion_server::turn::reporter::Reporter;
use pinion_server::turn::{Core, Settings};
use pinion_shard::clock::TimestampAllocator;
use pinion_shard::cluster_view::ClusterView;
use pinion_shard::directory::loss::accept_loss;
use pinion_shard::directory::rehome;
use pinion_shard::{Groups, OpenError, ReplicaHealth};
use pinion_state::layout::{self, Bootstrap, Wanted};
use pinion_state::members::Level;
use pinion_state::{CATALOG_GROUP, ClusterId, Layout, NodeId};
use pinion_wal::GroupId;
use rustix::rand::{GetRandomFlags, getrandom};
use tracing::{debug, error, info, warn};

use super::address_book::AddressBook;
use super::calls::Caller;
use super::disk_reserve::DiskReserve;
use super::limits::{fit_clients, fit_gateways};
use super::listen_sockets::{self, NodeListeners};
use super::served::Served;
use super::shared_users::{self, SharedUsers};
use super::watch::watch;
use super::{
    Directory, Load, NodeError, Reload, Supervisor, acl_file, bootstrap, joining, key_file, make_room_for,
    reload, report_panics, volumes,
};
use crate::admin::http::Port;
use crate::signal::{Asked, StopSignals};

/// With less memory than this, a mix of overloads can exceed it by more than a tenth.
const SAFE_MEMORY_BYTES: u64 = 256 << 20;

/// Of the memory of a core for rows, the kernel gives so much at the start at most: half a second on a machine whose host
/// has to find it first, a few hundredths on bare metal.
const WARM_BYTES_MAX: usize = 256 << 20;

/// Serves until a signal, or until a core must not go on. `load` reads the configuration again.
/// The `warnings` about the configuration are logged first.
///
/// # Errors
/// When the node cannot be started, or ended other than by being asked to.
pub fn run(config: &Config, load: Load<'_>, warnings: &[String]) -> Result<(), NodeError> {
    allocator::give_back_what_is_freed();
    super::code::put_on_huge_pages();
    allocator::disable_huge_pages_if_small(config.memory_bytes);
    let signals = StopSignals::take_over()
        .map_err(|cause| NodeError::System { what: "cannot install the signal handlers", cause })?;
    let logs = Logs::start(&config.logs)
        .map_err(|cause| NodeError::System { what: "cannot start the logging thread", cause })?;
    logs.install();
    report_panics(&config.data_dir, logs.clone());
    for line in warnings {
        warn!(target: NODE, "{line}");
    }
    for (name, value) in &config.shown {
        debug!(target: NODE, name, value, "setting");
    }
    let served = serve(config, load, &signals, &logs, &mut |line| info!(target: NODE, "{line}"));
    // In a terminal the caller's own words are enough.
    if let Err(error) = &served
        && !logs.is_plain()
    {
        error!(target: NODE, "{error}");
    }
    logs.flush();
    served
}

fn serve(
    config: &Config,
    load: Load<'_>,
    signals: &StopSignals,
    logs: &Logs,
    say: &mut dyn FnMut(&str),
) -> Result<(), NodeError> {
    let connections_possible = make_room_for(config.clients.clients_max)?;
    let gateway_descriptors = fit_gateways(config, connections_possible);
    let clients_possible = connections_possible - gateway_descriptors;
    let config = &fit_clients(config.clone(), clients_possible);
    let load: Load<'_> = &|| load().map(|config| fit_clients(config, clients_possible));
    let tls =
        TlsRules { files: config.tls.clone(), node_files: config.nodes_tls.clone(), ..TlsRules::default() };
    let tls = reload::read_identities(tls, config, &text_file::read_pem)?;
    let keys = key_file::open(config.key_file.as_deref()).map_err(NodeError::KeyFile)?;
    let io =
        choose_backend(config.io_backend).map_err(|cause| NodeError::Backend(config.io_backend, cause))?;
    let mut asked = || signals.next() == Some(Asked::Stop);
    let config = &super::names::resolve(config, &pinion_runtime::resolver::lookup, &mut asked)?;
    let NodeListeners { listen_sockets, names, port, core_ports, socket_file } = NodeListeners::open(config)?;
    let unbound = |address, cause| NodeError::Admin { address, cause };
    let admin = config
        .admin
        .map(|address| Port::bind(address).map_err(|cause| unbound(address, cause)))
        .transpose()?;
    let mut gateways = super::gateway::Gateways::bind(config, gateway_descriptors)?;
    // Held until the process is gone: on some ways out, cores that nobody waits for still write.
    let directory = ManuallyDrop::new(Directory::hold(&config.data_dir)?);
    let allowed = std::fs::read_to_string("/proc/sys/net/core/somaxconn").unwrap_or_default();
    for line in [listen_sockets::shortened(config.backlog, &allowed), listen_sockets::out_of_reach(config)]
        .into_iter()
        .flatten()
    {
        say(&line);
    }
    let (version, data) = (env!("CARGO_PKG_VERSION"), directory.path().display());
    say(&format!("pinion {version} starts with the data in {data}"));
    if let Some(path) = &config.key_file {
        say(&key_file::describe(&keys));
        key_file::exposure(path, directory.path()).inspect(|line| warn!(target: NODE, "{line}"));
    }
    say(&format!("I/O back end: {io}"));
    let gateway_bytes = super::gateway::memory_bytes(config);
    let memory_budget = MemoryBudget::divide(config.memory_bytes - gateway_bytes, config.cpus.len());
    let memory_budget = if tls.identity.is_some() { memory_budget.with_tls() } else { memory_budget };
    let memory_budget =
        if config.nodes.is_some() { memory_budget.with_nodes() } else { memory_budget }.with_program();
    let gateway_line =
        if gateway_bytes > 0 { format!(", gateways {} MiB", gateway_bytes >> 20) } else { String::new() };
    say(&format!("memory: {} MiB ({memory_budget}{gateway_line})", config.memory_bytes >> 20));
    let safe_mib = SAFE_MEMORY_BYTES.max(config.cpus.len() as u64 * SAFE_MEMORY_BYTES_PER_CORE) >> 20;
    if config.memory_bytes < safe_mib << 20 {
        warn!(target: NODE, "overload can exceed a memory budget this small. Raise memory to {safe_mib}MiB or more");
    }
    let stored = stored_layout(&directory)?;
    // The bootstrap of a new cluster checks the other nodes itself.
    if let Some(nodes) = config.nodes.as_ref().filter(|nodes| stored.is_some() || nodes.join.is_some()) {
        joining::refuse_older_peers(nodes, directory.path(), tls.node_identity.as_ref())?;
    }
    let mut opened = open_volumes(config, &directory, say)?;
    let joins = stored.is_none() && config.nodes.as_ref().is_some_and(|nodes| nodes.join.is_some());
    if (joins || stored.is_some()) && config.nodes.as_ref().is_some_and(|nodes| !nodes.placement.is_empty()) {
        warn!(target: NODE, "--placement is ignored because the cluster already exists: remove it. `pinionctl cluster \
         status` shows where the groups are");
    }
    let is_new = bootstrap::is_joining(directory.path(), joins)? || stored.is_none();
    let acl_text = acl_file::read(config.acl_file.as_deref()).map_err(NodeError::Users)?;
    let keys_of_file = gateways.access_keys.newest();
    let user_files = shared_users::files(config, acl_text.as_deref(), Option::as_ref(&keys_of_file))
        .map_err(NodeError::Users)?;
    let founds = stored.is_none() && !joins;
    let (bootstrap, groups) = match stored {
        Some(layout) => (bootstrap_of(&layout, config), config.groups),
        None => bootstrap(config, &directory, &listen_sockets, port, &tls, &mut asked, say)?,
    };
    if founds && config.nodes.is_some() {
        shared_users::mark_new_cluster(directory.path(), &user_files)?;
    }
    let layout =
        lay_out(config, (&directory, &opened.volumes, &keys), &memory_budget, bootstrap, groups, say)?;
    bootstrap::forget_identity(directory.path())?;
    let mut node = Node {
        cluster_view: Arc::new(ClusterView::new(layout.first_members())),
        layout,
        is_new,
        volumes: opened.volumes.clone(),
        board: admin
            .is_some()
            .then(|| Arc::new(Board::new(config.cpus.len()).with_metrics(gateways.registry()))),
        ..Node::new(config, &memory_budget, port, live(config, clients_possible, tls), acl_text.as_deref())?
    };
    let shared_users = SharedUsers::open(directory.path(), node.cluster_view.clone(), user_files, founds);
    gateways.open_objects(config, &node.layout, &node.cluster_view, &node.settings.objects, &keys)?;
    node.settings.keys = keys.clone();
    node.settings.io_backend = io.backend;
    if !core_ports.is_empty() {
        say(&format!("ports of the cores: {core_ports:?}"));
    }
    if let Some(advertising) = &mut node.settings.cluster {
        advertising.core_ports = core_ports;
    }
    node.settings.neighbours = config.nodes.as_ref().map(|nodes| Neighbours {
        // The other half is for entries that they lack.
        unsent_bytes_max: memory_budget.bytes_per_core(Use::Nodes) / 2,
        ..Neighbours::new(handshake(config, nodes, &node.layout, port))
            .announcing(Some(&config.announce.for_ports(config.has_plain_port())))
    });
    let (board, cluster_view) = (node.board.clone(), node.cluster_view.clone());
    let mut address_book = node.settings.neighbours.as_ref().map(|neighbours| {
        AddressBook::open(
            directory.path(),
            node.layout.cluster,
            neighbours.leaders.clone(),
            cluster_view.clone(),
        )
    });
    let (layout, cores) = (node.layout.clone(), config.cpus.len());
    let (vitals, live) = (node.settings.vitals.clone(), node.settings.live.clone());
    let users = node.settings.users.clone();
    let (memory, healthy_cores) = (node.settings.usage.share(), node.healthy_cores.clone());
    let reserve =
        DiskReserve { bytes: config.disk_reserve_bytes, memory, cluster_view: cluster_view.clone() };
    let plan = Plan {
        cpus: config.cpus.clone(),
        listen_sockets,
        backlog: config.backlog,
        data_dir: Some(directory.path().to_owned()),
        options: HostOptions {
            receive_buffers: memory_budget.receive_buffers(),
            receive_buffer_bytes: usize::try_from(RECEIVE_BUFFER_BYTES).expect("small"),
            backend: io.backend,
            ..HostOptions::default()
        },
        live: live.clone(),
        tls_memory: memory_budget.tls_memory(),
    };
    super::trimmer::start(config.memory_bytes)
        .map_err(|cause| NodeError::System { what: "cannot start the thread that trims the heaps", cause })?;
    let cores_running = match Cores::start_unless(plan, &mut asked, move |opening| node.open(opening)) {
        Err(StartError::Stopped) => {
            say("stopped before it was ready");
            return Ok(());
        }
        started => started.map_err(|error| NodeError::Start(error.to_string()))?,
    };
    super::monitor::start(directory.path(), opened.volumes.clone(), live.clone(), board.clone(), reserve)
        .map_err(|cause| NodeError::System { what: "cannot start the monitoring thread", cause })?;
    if let (Some(admin), Some(board)) = (admin, board) {
        let address = admin.address();
        let console =
            super::console::new(config, cores_running.siblings().clone(), live.clone(), users.clone());
        let (admin, scheme) =
            if config.has_admin_tls() { (admin.with_tls(live.clone()), "https") } else { (admin, "http") };
        admin.with_console(console).serve(board).map_err(|cause| unbound(address, cause))?;
        say(&format!("metrics on {scheme}://{address}/metrics, health on /livez and /readyz"));
        say(&format!("console on {scheme}://{address}/console/"));
    }
    let access_keys = gateways.access_keys.clone();
    gateways.serve(cores_running.siblings(), &cluster_view, &live, &users, say)?;
    if let Err(error) = bootstrap::end_joining(directory.path()) {
        warn!(target: NODE, "{error}; the next start will accept clients only when all groups have leaders");
    }
    warn_of_a_wrong_list(config, &cluster_view);
    let mut upkeep = || {
        address_book.iter_mut().for_each(AddressBook::update);
        shared_users.update_marker();
        if healthy_cores.load(Ordering::Relaxed) == cores {
            let count = opened.remove_orphans();
            if count > 0 {
                info!(target: NODE, "removed {count} unused files from table-dirs and wal-dirs");
            }
        }
    };
    upkeep();
    if names.len() > 1 {
        say(&format!("listening on {}", names.join(", ")));
    }
    Supervisor::of_environment().ready(&format!("serving on {}", names[0]));
    say(&format!(
        "ready on {}: {cores} cores (CPUs {:?}), {} data groups, data in {}",
        names[0],
        config.cpus,
        layout.groups.len(),
        directory.path().display()
    ));
    let mut reload = Reload::new(load, config.clone(), live, users)
        .with_logs(logs.clone())
        .with_keys(keys)
        .with_access_keys(access_keys)
        .with_shared_users(shared_users.clone());
    watch(signals, cores_running, &vitals, &mut reload, say, &mut upkeep)?;
    drop(socket_file);
    say("stopped");
    Ok(())
}

fn open_volumes(
    config: &Config,
    directory: &Directory,
    say: &mut dyn FnMut(&str),
) -> Result<volumes::Opened, NodeError> {
    let (tables, logs) = (config.table_dirs.clone(), config.wal_dirs.clone());
    let opened = volumes::open(directory.path(), &tables, &logs).map_err(NodeError::Start)?;
    if opened.moved_segments > 0 {
        say(&format!("moved {} log segments to their disks", opened.moved_segments));
    }
    Ok(opened)
}

/// Why a core cannot be opened.
#[derive(Debug, thiserror::Error)]
enum CoreError {
    /// Its groups cannot.
    #[error("the data directory cannot be opened: {0}")]
    Groups(#[from] OpenError),
    /// Other nodes have to be reached.
    #[error("the data directory belongs to a node of a cluster: start it with --nodes and --node, as before")]
    Company,
    /// It may hold what this program cannot execute.
    #[error("the cluster of this data directory uses feature level {}, which this version does not support: \
     start a newer version", .0.0)]
    Level(Level),
    /// The users of its files may include revoked ones.
    #[error(
        "the users are stored in group 0, which is damaged, and this node has no peer to ask. To serve with the users of \
     its own settings, check those, and delete the file {} in the data directory",
        shared_users::SHARED
    )]
    Users,
    /// It waits for something that never comes.
    #[error("the data directory cannot be opened: recovery has stalled. This is a bug in Pinion")]
    Stalled,
}

/// What every core of a node is opened with.
struct Node {
    layout: Layout,
    /// Whether its directory was laid out by this start, or it has not finished joining.
    is_new: bool,
    allocator: Arc<TimestampAllocator>,
    cluster_view: Arc<ClusterView>,
    seed: u64,
    settings: Settings,
    log_buffer_bytes: usize,
    /// A core's part of the memory for rows.
    pool_bytes: usize,
    /// What a core keeps for other nodes that lack it.
    laggard_bytes: usize,
    /// What a core copies from other nodes in a second.
    snapshot_bytes_per_second: u64,
    zone: String,
    apply_parallelism: u32,
    blob_bytes_min: u64,
    /// Where the admin port asks; `None`: there is none.
    board: Option<Arc<Board>>,
    volumes: Arc<Volumes>,
    /// Counts the cores whose groups have all begun to serve, without damage.
    healthy_cores: Arc<AtomicUsize>,
}

impl Node {
    fn new(
        config: &Config,
        memory_budget: &MemoryBudget,
        port: u16,
        live: Live,
        acl_text: Option<&[u8]>,
    ) -> Result<Self, NodeError> {
        let cores = count_of(config);
        let [a, b, c] = [random_number()?, random_number()?, random_number()?];
        let mut settings = Settings::new(pinion_state::CoreId(0), cores, NodeId(0));
        let users = acl_file::users(config, acl_text, &Users::default()).map_err(NodeError::Users)?;
        if let Some(line) = acl_file::overridden(config, &users) {
            warn!(target: NODE, "{line}");
        }
        let open = config.protected && users.default_user().is_open();
        if let Some(bind) = config.beyond_loopback().filter(|_| open) {
            return Err(NodeError::Exposed(ConfigError::Exposed { bind }));
        }
        settings.users = Published::new(users);
        settings.password_seed = Seed(random()?);
        settings.protected = config.protected;
        settings.budgets = memory_budget.budgets();
        settings.memory_bytes_max = config.memory_bytes;
        settings.buffer_bytes = memory_budget.bytes(Use::ReceiveBuffers);
        settings.debug = config.debug;
        settings.databases = config.databases;
        settings.port = port;
        settings.cluster = config.cluster.then(|| Advertising {
            announced: config.announced,
            announce: config.announce.for_ports(config.has_plain_port()),
            tls_port: config.tls_port.filter(|_| config.has_plain_port()),
            ..Advertising::default()
        });
        settings.run_id = format!("{a:016x}{b:016x}{:08x}", c >> 32);
        settings.process_id = std::process::id();
        settings.vitals.set_facts(super::hardware::facts(config.file.as_deref()));
        settings.live = Published::new(live);
        // Replaced by the layout that the directory has.
        let bootstrap = Bootstrap::alone(ClusterId(1), NodeId(1));
        let layout = Layout::found(&Wanted { cores, groups: None, bootstrap });
        let log_buffer_bytes = memory_budget.bytes_per_core(Use::LogBuffers);
        let pool_bytes = memory_budget.bytes_per_core(Use::Rows);
        Ok(Self {
            layout,
            is_new: true,
            allocator: Arc::default(),
            cluster_view: Arc::default(),
            seed: random_number()?,
            settings,
            log_buffer_bytes,
            pool_bytes,
            laggard_bytes: memory_budget.bytes_per_core(Use::Nodes) / 2,
            snapshot_bytes_per_second: config.snapshot_bytes_per_second.div_ceil(cores.into()),
            zone: config.zone.clone(),
            apply_parallelism: config.apply_parallelism,
            blob_bytes_min: config.blob_bytes_min,
            board: None,
            volumes: Arc::default(),
            healthy_cores: Arc::default(),
        })
    }

    /// Opens the machine of a core, on its thread and ring.
    fn open(&self, opening: Opening<'_>) -> Result<Served, CoreError> {
        allocator::keep_recent_blocks();
        allocator::keep_large_blocks(self.settings.memory_bytes_max / u64::from(self.settings.cores));
        let Opening { core, host, disk } = opening;
        host.use_volumes(self.volumes.clone());
        let ticks = host.ticks();
        let mut tasks = Tasks::new(ticks.clone());
        let spawner = tasks.spawner();
        let times = Rc::new(SyncTimes::new(ticks.clone()));
        let disk = disk.timed(&times).with_keys(self.settings.keys.clone());
        // A core's reservation starts at its floor.
        let floors = Reservations::of(&self.settings.budgets);
        let shares = PoolShares::of(floors.rows.bytes(), 0);
        let rows = pinion_lsm::Options {
            pool_bytes: floors.rows.bytes(),
            dirty_bytes_max: shares.dirty_bytes,
            ..rows(self.pool_bytes, self.blob_bytes_min)
        };
        let engine = Engine::new(disk.clone(), spawner.clone(), Cache::new(shares.cache_bytes), rows);
        engine.warm(shares.dirty_bytes.min(WARM_BYTES_MAX));
        let mut options = groups(floors.proposals.bytes(), self.log_buffer_bytes, self.pool_bytes);
        if self.settings.neighbours.is_some() {
            options.wal = options.wal.patient();
        }
        let setup = pinion_shard::Setup {
            core,
            layout: self.layout.clone(),
            disk,
            spawner,
            engine,
            allocator: self.allocator.clone(),
            cluster_view: self.cluster_view.clone(),
            seed: self.seed ^ u64::from(core.0) << 48,
            options: pinion_shard::Options {
                stores_load_history: true,
                lanes: self.apply_parallelism,
                replay_bytes_max: self.pool_bytes * usize::from(self.settings.cores),
                // The cache is empty during a start.
                recovered_bytes_max: shares.cache_bytes / 2,
                laggard_bytes_max: self.laggard_bytes,
                census_bytes_max: (self.settings.memory_bytes_max / 64) as usize
                    / usize::from(self.settings.cores),
                snapshot_bytes_per_second: self.snapshot_bytes_per_second,
                zone: self.zone.clone(),
                ..options
            },
        };
        let now = host.now();
        let groups =
            host.complete(Some(&mut tasks), Groups::open(setup, now)).ok_or(CoreError::Stalled)??;
        groups.engine().divide_pool(floors.rows.bytes());
        groups.engine().load_trees(self.pool_bytes / 4 * 3);
        if groups.cluster_members().level > Level::OWN {
            return Err(CoreError::Level(groups.cluster_members().level));
        }
        if self.settings.neighbours.is_none() && !groups.cluster_members().all().eq([self.layout.replica()]) {
            return Err(CoreError::Company);
        }
        let (accounts, is_alone) = (&self.cluster_view.accounts, groups.cluster_members().all().count() == 1);
        let is_catalog_lost = matches!(
            groups.replica_health(CATALOG_GROUP),
            Some(ReplicaHealth::Damaged(_) | ReplicaHealth::Halted(_))
        );
        if is_alone && is_catalog_lost && accounts.is_expected() && accounts.version() == 0 {
            return Err(CoreError::Users);
        }
        let mut settings =
            Settings { core, node: self.layout.node, started: now.mono, ..self.settings.clone() };
        if let Some(advertising) = &mut settings.cluster {
            advertising.cluster = self.layout.cluster;
        }
        let reporter = self.board.clone().map(|board| Reporter::new(board, usize::from(core.0)));
        let core = Core::new(Rc::new(settings), groups, tasks, ticks).timing_syncs(times);
        Ok(Served::new(core, reporter, self.is_new, self.healthy_cores.clone()))
    }
}

/// What is in force, and what clients see of it: our own settings, and those of Redis that its tools ask for, as they are
/// here.
fn live(config: &Config, clients_possible: usize, tls: TlsRules) -> Live {
    let fixed = [
        ("appendfsync", "always"),
        ("appendonly", "yes"),
        ("maxmemory-policy", "noeviction"),
        ("proto-max-bulk-len", "16777216"),
        ("save", ""),
    ];
    let own = config.shown.iter().map(|(name, value)| (*name, value.as_str()));
    Live {
        latency_tracking: config.latency_tracking,
        socket_timestamps: config.socket_timestamps,
        is_order_strict: config.is_order_strict,
        is_drained: config.is_drained,
        spreads_leaderships: config.spreads_leaderships,
        log_level: config.logs.level,
        slowlog_above_micros: config.slowlog_above_micros,
        slowlog_max: config.slowlog_max,
        acl_log_max: config.acl_log_max,
        maxmemory: config.maxmemory,
        disk_bytes_per_second: config.disk_bytes_per_second,
        scrub_bytes_per_second: config.scrub_bytes_per_second,
        clients: ClientRules { clients_possible, ..config.clients.clone() },
        latency_monitor_millis: config.latency_monitor_millis,
        request_timeout_ms: config.request_timeout_ms,
        reads: config.reads,
        notifications: Notifications { classes: config.event_classes, ..Notifications::default() },
        tls,
        sentinel_name: config.sentinel_name.clone(),
        shown: own.chain(fixed).map(|(name, value)| (name.to_owned(), value.to_owned())).collect_tree(),
    }
}

/// What this node says of itself to the others.
fn handshake(config: &Config, nodes: &Nodes, layout: &Layout, port: u16) -> Handshake {
    Handshake {
        cluster_name: nodes.cluster_name.clone(),
        named_nodes: nodes.named.clone(),
        host_name: nodes.own_name.clone(),
        client_host: config.announced,
        client_port: port,
        client_tls_port: config.tls_port,
        ..Handshake::of(layout, nodes.all.clone(), nodes.own)
    }
}

/// The layout of a directory that is not new.
fn stored_layout(directory: &Directory) -> Result<Option<Layout>, NodeError> {
    let disk = Disk::new();
    Ok(block_on(&disk, &mut DirectDisk::new(directory.path())?, None, layout::load(&disk))?)
}

/// What a node wants that was bootstrapped before.
fn bootstrap_of(layout: &Layout, config: &Config) -> Bootstrap {
    let founders = layout.founders.iter().map(|founder| founder.node()).collect();
    Bootstrap {
        cluster: layout.cluster,
        node: layout.node,
        founders,
        replication_factor: replication_factor(config),
        placement: layout.placement.clone(),
    }
}

/// The one that is asked for. Who joins takes that of the cluster.
fn replication_factor(config: &Config) -> Option<u8> {
    config.nodes.as_ref().filter(|nodes| nodes.join.is_none()).and_then(|nodes| nodes.replication_factor)
}

/// A node that began alone and has kept its settings would found a second cluster, should it lose its directory.
/// A node that was recovered and has kept its settings has no replicas, although they name other nodes.
fn warn_of_a_wrong_list(config: &Config, cluster_view: &ClusterView) {
    let members = cluster_view.members().all().count();
    if members > 1 && config.nodes.as_ref().is_some_and(|nodes| nodes.endpoints().len() == 1) {
        warn!(
            target: NODE,
            "--nodes names only this node, but its cluster has {members}. List other members too: otherwise a \
             start with an empty directory creates a second cluster while the others are down"
        );
    }
    if members == 1 && config.nodes.as_ref().is_some_and(|nodes| nodes.endpoints().len() > 1) {
        warn!(
            target: NODE,
            "--nodes names other nodes, but this node is the only member of its cluster and serves alone. To \
             add one, start it with an empty data directory and --join yes. After `pinionctl recover`, former \
             members are refused while they have their old data"
        );
    }
}

/// With whom a node with a new directory is bootstrapped, or whom it joins, and how many data
/// groups it has.
fn bootstrap(
    config: &Config,
    directory: &Directory,
    listen_sockets: &[ListenSockets],
    port: u16,
    tls: &TlsRules,
    stop: &mut dyn FnMut() -> bool,
    say: &mut dyn FnMut(&str),
) -> Result<(Bootstrap, Option<u32>), NodeError> {
    // 48 bits, and never zero.
    let drawn = NodeId(random_number()? >> 16 | 1);
    // A single server gets one too, because it may grow into a cluster.
    let replication_factor = replication_factor(config).or(Some(pinion_state::limits::REPLICATION_FACTOR));
    let Some(nodes) = &config.nodes else {
        let cluster = u128::from(random_number()?) << 64 | u128::from(random_number()?);
        return Ok((
            Bootstrap { replication_factor, ..Bootstrap::alone(ClusterId(cluster), drawn) },
            config.groups,
        ));
    };
    let node = bootstrap::identity(directory.path(), drawn)?;
    let alone = Bootstrap { replication_factor, ..Bootstrap::alone(ClusterId(1), node) };
    let layout = Layout::found(&Wanted { cores: count_of(config), groups: config.groups, bootstrap: alone });
    let own = Handshake {
        cluster: None,
        members: Vec::new(),
        change: nodes.join,
        ..handshake(config, nodes, &layout, port)
    };
    let placement = if nodes.join.is_none() { &nodes.placement[..] } else { &[] };
    let caller = Caller::new(own.placing(placement), tls.node_identity.as_ref());
    if nodes.join.is_some() {
        let (bootstrap, groups) = joining::join(&caller, stop, say)?;
        return Ok((bootstrap, Some(groups)));
    }
    let listen_socket = listen_sockets[0]
        .iter()
        .find(|listen_socket| listen_socket.way == Way::RemoteRequester)
        .expect("a node of a cluster has a port for the others");
    Ok((bootstrap::found(&caller, &listen_socket.socket, stop, say)?, config.groups))
}

/// Reads the layout of the directory, or bootstraps it, gives up what a person said is lost, and
/// homes the groups on the cores there are.
fn lay_out(
    config: &Config,
    (directory, volumes, keys): (&Directory, &Arc<Volumes>, &Keys),
    memory_budget: &MemoryBudget,
    bootstrap: Bootstrap,
    groups_wanted: Option<u32>,
    say: &mut dyn FnMut(&str),
) -> Result<Layout, NodeError> {
    let wanted = Wanted { cores: count_of(config), groups: groups_wanted, bootstrap };
    let disk = Disk::new().with_keys(keys.clone());
    let mut driver = DirectDisk::new(directory.path())?.with_volumes(volumes.clone());
    let layout = block_on(&disk, &mut driver, None, layout::open(&disk, &wanted))?;
    let [proposals, buffers, pool] =
        [Use::Proposals, Use::LogBuffers, Use::Rows].map(|of| memory_budget.bytes_per_core(of));
    let wal = groups(proposals, buffers, pool).wal;
    for group in config.accept_losses.iter().copied().map(GroupId) {
        let tasks = Tasks::new(Rc::new(Tsc::new()));
        let engine =
            Engine::new(disk.clone(), tasks.spawner(), Cache::new(0), rows(pool, config.blob_bytes_min));
        let accepted = accept_loss(&disk, &engine, &layout, group, &wal);
        say(&block_on(&disk, &mut driver, None, accepted)?.to_string());
    }
    Ok(block_on(&disk, &mut driver, None, rehome::rehome(&disk, layout, wanted.cores, &wal))?)
}

fn rows(pool_bytes: usize, blob_bytes_min: u64) -> pinion_lsm::Options {
    let dirty_bytes_max = PoolShares::of(pool_bytes, 0).dirty_bytes;
    pinion_lsm::Options {
        // The other half is for the writes during a flush.
        dirty_bytes_seal: dirty_bytes_max / 2,
        dirty_bytes_max,
        blob_bytes_min: usize::try_from(blob_bytes_min).ok().filter(|&bytes| bytes > 0).unwrap_or(usize::MAX),
        ..pinion_lsm::Options::default()
    }
}

fn groups(proposal_bytes_max: usize, log_buffer_bytes: usize, pool_bytes: usize) -> pinion_shard::Options {
    let wal = pinion_wal::Options::default().with_buffer_bytes(log_buffer_bytes);
    // A flush is cheap while the log since the last one is about as long as the dirty rows.
    let log_bytes = pool_bytes / 8 * 3;
    // The log retains two segments at least.
    let wal = pinion_wal::Options { segment_bytes: wal.segment_bytes.min(1 << log_bytes.ilog2()), ..wal };
    let retained_bytes_max = (log_bytes as u64).clamp(2 * wal.segment_bytes, wal.retained_bytes_max);
    let wal = pinion_wal::Options { retained_bytes_max, ..wal };
    pinion_shard::Options { proposal_bytes_max, wal, ..pinion_shard::Options::default() }
}

fn count_of(config: &Config) -> u16 {
    u16::try_from(config.cpus.len()).unwrap_or(u16::MAX)
}

pub(super) fn random_number() -> Result<u64, NodeError> {
    Ok(u64::from_ne_bytes(random()?))
}

fn random<const N: usize>() -> Result<[u8; N], NodeError> {
    let mut bytes = [0; N];
    let filled = getrandom(&mut bytes, GetRandomFlags::empty()).map_err(|errno| NodeError::System {
        what: "cannot get random bytes from the kernel",
        cause: errno.into(),
    })?;
    assert_eq!(filled, bytes.len(), "short requests are filled whole");
    Ok(bytes)
}
