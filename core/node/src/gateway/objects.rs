//! Runs the [blob store](pinion_gateway::blobs) of a node, on the thread of the S3 gateway.

mod files;
mod wire;

use std::net::{SocketAddr, TcpListener};
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use files::Files;
use pinion_cluster::routing::objects::{Fetch, Objects};
use pinion_config::Config;
use pinion_gateway::Store;
use pinion_gateway::blobs::format::DIRECTORY;
use pinion_gateway::blobs::{Blobs, Call, Cluster, Health, Options, View, Volume as _};
use pinion_gateway::pool::Pool;
use pinion_gateway::store::Error;
use pinion_io::crypto::Keys;
use pinion_shard::cluster_view::ClusterView;
use pinion_state::Layout;
use tokio::sync::mpsc;
use tokio::task::spawn_local;
use wire::{Callee, Dialer};

use super::host::{Boxed, CoreHost};
use super::permits::{Memory, Places};
use super::{Budget, Quota, Shared, listener};
use crate::NodeError;

/// A blob store before its thread runs.
pub(super) struct ObjectStore {
    objects: Objects,
    keys: Keys,
    fetches: mpsc::Receiver<Fetch>,
    files: Files,
    /// The port for other nodes, in a cluster.
    listener: Option<TcpListener>,
    options: Options,
}

impl ObjectStore {
    /// A node that has ever served S3 keeps its store, because other nodes and backups need its files.
    pub fn open(
        config: &Config,
        layout: &Layout,
        cluster_view: &Arc<ClusterView>,
        objects: &Objects,
        keys: &Keys,
    ) -> Result<Option<Self>, NodeError> {
        let gateways = &config.gateways;
        let has_port = gateways.ports.iter().any(|(name, _)| *name == "s3");
        if !has_port && !config.data_dir.join(DIRECTORY).exists() {
            return Ok(None);
        }
        let pool = Pool::new(Budget::new(config).transfer_bytes as usize);
        let failed =
            |cause| NodeError::System { what: "cannot create the directory of the S3 objects", cause };
        let (files, mut address, mut listener) =
            (Files::open(&config.data_dir, pool).map_err(failed)?, String::new(), None);
        if let Some(nodes) = &config.nodes {
            let (bound, at) =
                listener::bind("s3-peer", SocketAddr::new(nodes.own.ip(), gateways.s3_peer_port))?;
            (address, listener) = (nodes.own_endpoint().with_port(at.port()).to_string(), Some(bound));
        }
        let options = Options { node: layout.node.0, address, grace_ms: gateways.s3_grace_seconds * 1000 };
        let fetches = objects.enable(cluster_view.clone(), layout);
        if has_port {
            objects.report_rekeyed(None);
        }
        Ok(Some(Self { objects: objects.clone(), keys: keys.clone(), fetches, files, listener, options }))
    }

    /// Starts its tasks on the current thread.
    pub fn start(self, host: Rc<CoreHost>, shared: &Shared, quota: Quota) -> Rc<Blobs> {
        let Self { objects, keys, mut fetches, files, listener, options } = self;
        let node = Node {
            host: host.clone(),
            objects,
            keys,
            dialer: Dialer::new(shared.live.clone()),
            metrics: shared.metrics.clone(),
        };
        let pool = files.pool();
        let blobs = Blobs::new(Store::new(host), Rc::new(files), Rc::new(node), options);
        let (background, reader, live) = (blobs.clone(), blobs.clone(), shared.live.clone());
        spawn_local(async move { background.maintain().await });
        spawn_local(async move {
            while let Some((id, bytes, answer)) = fetches.recv().await {
                if !answer.is_closed() {
                    let _ = answer.send(reader.fetch(id, bytes).await);
                }
            }
        });
        if let Some(listener) = listener {
            let callee = Rc::new(Callee::new(blobs.clone(), pool));
            // These connections have no buffers, and the pool counts their calls.
            let places = Places::new("s3-peer", quota.connections, Memory::new(0), 0, false);
            let has_tls = live.newest().tls.node_identity.is_some();
            let tls = move || {
                live.newest().tls.node_identity.as_ref().map(|identity| identity.accepting().config())
            };
            spawn_local(
                listener::Share::divide(listener, places, 1)
                    .remove(0)
                    .serve(has_tls.then_some(tls), move |stream, eviction| {
                        callee.clone().answer(stream, eviction)
                    }),
            );
        }
        blobs
    }
}

struct Node {
    host: Rc<CoreHost>,
    objects: Objects,
    keys: Keys,
    dialer: Dialer,
    metrics: super::Metrics,
}

impl Cluster for Node {
    fn view(&self) -> Option<View> {
        self.objects.view()
    }

    fn call<'a>(&'a self, address: &'a str, call: Call) -> Boxed<'a, Result<Bytes, String>> {
        Box::pin(self.dialer.call(address, call))
    }

    fn oldest_snapshot(&self) -> Boxed<'_, Result<Option<u64>, Error>> {
        Box::pin(async {
            let pinned =
                self.host.call(&[b"PINION", b"SNAPSHOT", b"LIST"]).await.map_err(Error::Unavailable)?;
            Ok(pinned
                .iter()
                .map(|at| pinion_protocol::resp::parse_i64(at).unwrap_or(0).cast_unsigned())
                .min())
        })
    }

    fn report(&self, health: Health) {
        self.metrics.report(&health);
        self.objects.report(health);
    }

    fn encryption_key(&self) -> Option<String> {
        self.keys.current().map(|id| id.to_string())
    }

    fn report_rekeyed(&self, key: Option<String>) {
        self.objects.report_rekeyed(key);
    }

    fn dead_after_ms(&self) -> Option<u64> {
        self.objects.dead_after_ms()
    }
}
