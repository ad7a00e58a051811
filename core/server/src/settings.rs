//! The start-up settings of one core, and its handles to state that the cores share.

use std::sync::Arc;

use pinion_cluster::routing::Advertising;
use pinion_cluster::routing::objects::Objects;
use pinion_cluster::routing::peers::Neighbours;
use pinion_command::acl::{Seed, Users};
use pinion_config::{DATABASES, DebugAccess, IoBackend, Live};
use pinion_io::Mono;
use pinion_lsm::CompactionPool;
use pinion_mesh::publish::Published;
use pinion_metrics::vitals::Vitals;
use pinion_runtime::budget::memory_budget::Budgets;
use pinion_runtime::budget::usage::Usage;
use pinion_script::Busy;
use pinion_state::{CoreId, NodeId};

use crate::connection::clients::Traffic;
use crate::pubsub::Audience;

/// What a core is told at its start. The same on all cores, but for `core`.
#[derive(Clone, Debug)]
pub struct Settings {
    /// This core.
    pub core: CoreId,
    /// Cores of the node.
    pub cores: u16,
    /// The node.
    pub node: NodeId,
    /// Who may connect, and do what; the settings of all cores of a node are clones of one.
    pub users: Published<Users>,
    /// Where generated passwords come from.
    pub password_seed: Seed,
    /// Whether other machines are refused while the default user needs no password.
    pub protected: bool,
    /// Bytes of the longest argument.
    pub value_bytes_max: usize,
    /// The node's memory budgets, from which the cores reserve. All cores of a node hold clones of
    /// the same budgets.
    pub budgets: Budgets,
    /// Bytes of memory that the whole server may use.
    pub memory_bytes_max: u64,
    /// Bytes of buffers that the whole server holds whatever clients do.
    pub buffer_bytes: u64,
    /// What the cores hold together; the settings of all cores of a node are clones of one.
    pub usage: Usage,
    /// Lets idle cores compact for the others.
    pub compaction_pool: CompactionPool,
    /// Who may use DEBUG.
    pub debug: DebugAccess,
    /// The number of databases that clients can SELECT.
    pub databases: u16,
    /// The port that clients connect to.
    pub port: u16,
    /// What cluster clients are told; `None`: that this is no cluster.
    pub cluster: Option<Advertising>,
    /// The other nodes of the cluster; `None`: this one stands alone.
    pub neighbours: Option<Neighbours>,
    /// 40 hexadecimal digits that name this run of the server.
    pub run_id: String,
    /// When the server started.
    pub started: Mono,
    /// The process, for INFO.
    pub process_id: u32,
    /// The I/O back end in use, for INFO.
    pub io_backend: IoBackend,
    /// What the system says about it.
    pub vitals: Arc<Vitals>,
    /// What may change while the server runs; the settings of all cores of a node are clones of one.
    pub live: Published<Live>,
    /// What clients have decided for the commands of all; shared likewise.
    pub traffic: Published<Traffic>,
    /// The cores that have subscribers or tracking clients; shared likewise.
    pub audience: Published<Audience>,
    /// The long-running scripts; shared likewise.
    pub busy_scripts: Busy,
    /// The keys for encryption at rest; shared likewise.
    pub keys: pinion_io::crypto::Keys,
    /// The store of the files of S3 objects; shared likewise.
    pub objects: Objects,
}

impl Settings {
    /// Settings of one of `cores` cores, for anybody and with the default bounds.
    #[must_use]
    pub fn new(core: CoreId, cores: u16, node: NodeId) -> Self {
        Self {
            core,
            cores,
            node,
            users: Published::default(),
            password_seed: Seed::default(),
            protected: true,
            value_bytes_max: pinion_protocol::resp::limits::BULK_BYTES_MAX,
            budgets: Budgets::fixed(128 << 20),
            memory_bytes_max: 0,
            buffer_bytes: 1 << 20,
            usage: Usage::default(),
            compaction_pool: CompactionPool::new(cores.into()),
            debug: DebugAccess::No,
            databases: DATABASES,
            port: 6379,
            cluster: None,
            neighbours: None,
            run_id: "0".repeat(40),
            started: Mono(0),
            process_id: 0,
            io_backend: IoBackend::IoUring,
            vitals: Arc::default(),
            live: Published::new(Live::default()),
            traffic: Published::new(Traffic::default()),
            audience: Published::default(),
            busy_scripts: Busy::default(),
            keys: pinion_io::crypto::Keys::default(),
            objects: Objects::default(),
        }
    }
}
