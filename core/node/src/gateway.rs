//! Runs the [gateways](pinion_gateway), each on threads of its own.
//!
//! The threads of a gateway share only a port, the memory pool, the turns of hot records and the metrics.
//! Otherwise each acts like another node.
#![expect(clippy::disallowed_types, reason = "the port of a gateway is no core's")]
#![cfg_attr(
    not(all(feature = "dynamodb", feature = "grpc", feature = "s3", feature = "sqs")),
    allow(dead_code, unused_variables, unused_imports)
)]

mod budget;
mod directory;
mod host;
mod lanes;
mod link;
mod links;
mod listener;
mod metrics;
mod objects;
mod permits;
mod quota;
pub mod records;

use std::net::SocketAddr;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;

use budget::Budget;
pub(super) use budget::memory_bytes;
use directory::Accounts;
use host::CoreHost;
use listener::Share;
use metrics::Metrics;
use objects::ObjectStore;
use permits::{Eviction, Places};
use pinion_cluster::routing::objects::Objects;
use pinion_command::acl::Users;
use pinion_config::{Config, Live};
use pinion_gateway::access::AccessKeys;
use pinion_gateway::pool::Pool;
use pinion_gateway::store::Turns;
use pinion_gateway::{Server, Store};
use pinion_io::crypto::Keys;
use pinion_mesh::publish::Published;
use pinion_metrics::logging::NODE;
use pinion_runtime::allocator::keep_recent_blocks;
use pinion_runtime::linux::Siblings;
use pinion_runtime::text_file;
use pinion_shard::cluster_view::ClusterView;
use pinion_state::Layout;
use prometheus_client::registry::Registry;
use quota::Quota;
pub(super) use quota::descriptors_wanted;
use tokio::task::{LocalSet, spawn_local};
use tracing::warn;

use super::NodeError;

/// Reads the file of access keys, if there is one.
pub(super) fn read_access_keys(path: Option<&Path>) -> Result<Option<AccessKeys>, String> {
    let read = |path: &Path| {
        let text = text_file::read_settings(path).map_err(|error| error.to_string());
        text.and_then(|text| AccessKeys::parse(&text))
            .map_err(|why| format!("access-keys-file {}: {why}", path.display()))
    };
    path.map(read).transpose()
}

/// The gateways of a node, before they serve.
pub(super) struct Gateways {
    listeners: Vec<(&'static str, Quota, Vec<Share>, SocketAddr)>,
    object_store: Option<ObjectStore>,
    config: pinion_config::Gateways,
    /// `None` without a file.
    pub access_keys: Published<Option<AccessKeys>>,
    metrics: Metrics,
    pool: Pool,
    /// An object store needs it also without a port.
    s3_quota: Quota,
}

/// What the thread of a gateway shares with the node.
#[derive(Clone)]
struct Shared {
    cores: Arc<Siblings>,
    cluster_view: Arc<ClusterView>,
    live: Published<Live>,
    accounts: Accounts,
    metrics: Metrics,
    pool: Pool,
    turns: Turns,
    config: pinion_config::Gateways,
}

impl Gateways {
    /// Binds their ports. Their connections get at most about `descriptors`.
    pub fn bind(config @ Config { gateways, .. }: &Config, descriptors: usize) -> Result<Self, NodeError> {
        let budget = Budget::new(config);
        let (memory, share) = (permits::Memory::new(budget.connection_bytes), gateways.ports.len() > 1);
        let keys = read_access_keys(gateways.access_keys_file.as_deref()).map_err(NodeError::Users)?;
        let bind = |&(name, port)| {
            let (listener, address) = listener::bind(name, SocketAddr::new(gateways.bind, port))?;
            let quota @ Quota { threads, .. } = Quota::new(config, name, descriptors);
            if threads < quota::threads_wanted(config, name) {
                warn!(
                    target: NODE,
                    "gateway-threads is lowered to {threads} for the {name} gateway. Raise maxclients and the open file limit"
                );
            }
            let bytes_each = budget::bytes_per_connection(config, name);
            let places = Places::new(name, quota.connections, memory.clone(), bytes_each, share);
            Ok((name, quota, Share::divide(listener, places, threads), address))
        };
        let listeners = gateways.ports.iter().map(bind).collect::<Result<_, NodeError>>()?;
        Ok(Self {
            listeners,
            object_store: None,
            config: gateways.clone(),
            access_keys: Published::new(keys),
            metrics: Metrics::default(),
            pool: budget.request_pool(),
            s3_quota: Quota::new(config, "s3", descriptors),
        })
    }

    /// Opens the files of S3 objects, if the node stores any.
    pub fn open_objects(
        &mut self,
        config: &Config,
        layout: &Layout,
        cluster_view: &Arc<ClusterView>,
        objects: &Objects,
        keys: &Keys,
    ) -> Result<(), NodeError> {
        ObjectStore::open(config, layout, cluster_view, objects, keys).map(|store| self.object_store = store)
    }

    /// Their metrics. There are none without a gateway.
    pub fn registry(&self) -> Registry {
        if self.listeners.is_empty() { Registry::default() } else { self.metrics.registry() }
    }

    /// Starts their threads, which run as long as the process.
    pub fn serve(
        self,
        cores: &Arc<Siblings>,
        cluster_view: &Arc<ClusterView>,
        live: &Published<Live>,
        users: &Published<Users>,
        say: &mut dyn FnMut(&str),
    ) -> Result<(), NodeError> {
        let Self { listeners, mut object_store, config, access_keys, metrics, pool, s3_quota } = self;
        let scheme = if config.has_tls { "https" } else { "http" };
        let accounts = Accounts {
            users: users.clone(),
            access_keys,
            cluster_view: cluster_view.clone(),
            cores: cores.clone(),
            live: live.clone(),
        };
        let shared = Shared {
            cores: cores.clone(),
            cluster_view: cluster_view.clone(),
            live: live.clone(),
            accounts,
            metrics,
            pool,
            turns: Turns::default(),
            config,
        };
        for (name, quota, shares, address) in listeners {
            for share in shares {
                shared.clone().spawn(name, quota, Some(share), object_store.take_if(|_| name == "s3"))?;
            }
            say(&format!("{name} gateway on {scheme}://{address}"));
        }
        object_store.map_or(Ok(()), |store| shared.spawn("s3", s3_quota, None, Some(store)))
    }
}

impl Shared {
    fn spawn(
        self,
        name: &'static str,
        quota: Quota,
        listener: Option<Share>,
        objects: Option<ObjectStore>,
    ) -> Result<(), NodeError> {
        let failed = |cause| NodeError::System { what: "cannot start the thread of a gateway", cause };
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .thread_name("s3-disk")
            .build()
            .map_err(failed)?;
        let run = move || {
            keep_recent_blocks();
            let tasks = LocalSet::new();
            tasks.spawn_local(async move { self.start(name, quota, listener, objects) });
            runtime.block_on(tasks);
        };
        std::thread::Builder::new()
            .name(name.to_owned())
            .stack_size(8 << 20)
            .spawn(run)
            .map(drop)
            .map_err(failed)
    }

    /// Starts the tasks of a gateway on its thread.
    fn start(&self, name: &'static str, quota: Quota, listener: Option<Share>, objects: Option<ObjectStore>) {
        let host = Rc::new(CoreHost::new(name, self, quota.links));
        spawn_local(host.clone().send_signals());
        spawn_local(host.clone().receive_signals());
        let blobs = objects.map(|objects| objects.start(host.clone(), self, quota));
        let Some(listener) = listener else { return };
        let (store, users, observer) =
            (Store::new(host), Box::new(self.accounts.clone()), self.metrics.clone().observer(name));
        match name {
            #[cfg(feature = "dynamodb")]
            "dynamodb" => {
                self.listen(listener, "http/1.1", pinion_gateway::dynamodb::server(store, users, observer))
            }
            #[cfg(feature = "grpc")]
            "grpc" => self.listen(listener, "h2", pinion_gateway::grpc::Grpc::new(store, users, observer)),
            #[cfg(feature = "s3")]
            "s3" => {
                let (blobs, domains) =
                    (blobs.expect("its port has opened them"), self.config.s3_domains.clone());
                self.listen(
                    listener,
                    "http/1.1",
                    pinion_gateway::s3::S3::new(store, blobs, domains, users, observer),
                );
            }
            #[cfg(feature = "sqs")]
            "sqs" => self.listen(listener, "http/1.1", pinion_gateway::sqs::server(store, users, observer)),
            _ => unreachable!("the settings refuse a gateway that is not built"),
        }
    }

    /// `protocol` is the name of the HTTP version in a TLS handshake.
    fn listen(&self, listener: Share, protocol: &'static str, server: Rc<dyn Server>) {
        let (background, live, has_tls) = (server.clone(), self.live.clone(), self.config.has_tls);
        spawn_local(async move { background.maintain().await });
        let tls = move || {
            let mut config = live.newest().tls.identity.as_ref()?.config();
            Arc::make_mut(&mut config).alpn_protocols = vec![protocol.into()];
            Some(config)
        };
        let serve = move |stream, eviction: Eviction| {
            server.clone().serve_until(stream, has_tls, Box::pin(async move { drop(eviction.await) }))
        };
        spawn_local(listener.serve(has_tls.then_some(tls), serve));
    }
}
