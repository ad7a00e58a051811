//! Runs the [gateways](pinion_gateway), each on a thread of its own.
#![expect(clippy::disallowed_types, reason = "the port of a gateway is no core's")]
#![cfg_attr(not(any(feature = "dynamodb", feature = "sqs")), allow(dead_code, unused_variables))]

mod directory;
mod host;
mod link;
mod metrics;
pub mod records;

use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use pinion_gateway::access::AccessKeys;
use pinion_gateway::http::Front;
use pinion_gateway::{Service, Store};
use prometheus_client::registry::Registry;
use tokio::sync::Semaphore;
use tokio::task::{LocalSet, spawn_local};
use tokio_rustls::TlsAcceptor;

use super::NodeError;
use crate::acl::Users;
use crate::config::{Config, Live};
use crate::host::linux::Siblings;
use crate::host::text_file;
use crate::mesh::publish::Published;
use directory::Accounts;
use host::CoreHost;
use metrics::Metrics;

/// The connections of one gateway. More wait to be accepted.
const CONNECTIONS_MAX: usize = 1024;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The kernel closes a connection whose client takes nothing of a response for this long.
const UNREAD_TIMEOUT_MS: u32 = 30_000;
/// The pause after an accept has failed, most likely for lack of descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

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
    listeners: Vec<(&'static str, TcpListener)>,
    has_tls: bool,
    /// `None` without a file.
    pub access_keys: Published<Option<AccessKeys>>,
    metrics: Metrics,
}

/// What the thread of a gateway shares with the node.
#[derive(Clone)]
struct Shared {
    cores: Arc<Siblings>,
    live: Published<Live>,
    accounts: Accounts,
    metrics: Metrics,
    has_tls: bool,
}

impl Gateways {
    /// Binds their ports.
    pub fn bind(Config { gateways, .. }: &Config) -> Result<Self, NodeError> {
        let keys = read_access_keys(gateways.access_keys_file.as_deref()).map_err(NodeError::Users)?;
        let bind = |&(name, port): &(&'static str, u16)| {
            let address = SocketAddr::new(gateways.bind, port);
            let listener = TcpListener::bind(address)
                .and_then(|listener| listener.set_nonblocking(true).map(|()| listener));
            listener.map(|listener| (name, listener)).map_err(|cause| NodeError::Gateway {
                name,
                address,
                cause,
            })
        };
        let listeners = gateways.ports.iter().map(bind).collect::<Result<_, _>>()?;
        Ok(Self {
            listeners,
            has_tls: gateways.has_tls,
            access_keys: Published::new(keys),
            metrics: Metrics::default(),
        })
    }

    /// Their metrics. There are none without a gateway.
    pub fn registry(&self) -> Registry {
        if self.listeners.is_empty() { Registry::default() } else { self.metrics.registry() }
    }

    /// Starts their threads, which run as long as the process.
    pub fn serve(
        self,
        cores: &Arc<Siblings>,
        live: &Published<Live>,
        users: &Published<Users>,
        say: &mut dyn FnMut(&str),
    ) -> Result<(), NodeError> {
        let Self { listeners, has_tls, access_keys, metrics } = self;
        let accounts = Accounts { users: users.clone(), access_keys };
        let shared = Shared { cores: cores.clone(), live: live.clone(), accounts, metrics, has_tls };
        for (name, listener) in listeners {
            let failed = |cause| NodeError::System { what: "cannot start the thread of a gateway", cause };
            let address = listener.local_addr().map_err(failed)?;
            let started: std::io::Result<()> = match name {
                #[cfg(feature = "dynamodb")]
                "dynamodb" => start(listener, shared.clone(), pinion_gateway::dynamodb::DynamoDb::new),
                #[cfg(feature = "sqs")]
                "sqs" => start(listener, shared.clone(), pinion_gateway::sqs::Sqs::new),
                _ => Err(std::io::ErrorKind::Unsupported.into()),
            };
            started.map_err(failed)?;
            say(&format!("{name} gateway on {}://{address}", if has_tls { "https" } else { "http" }));
        }
        Ok(())
    }
}

fn start<S: Service>(listener: TcpListener, shared: Shared, new: fn(Store) -> S) -> std::io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let listener = runtime.block_on(async { tokio::net::TcpListener::from_std(listener) })?;
    let run = move || LocalSet::new().block_on(&runtime, accept(listener, shared, new));
    std::thread::Builder::new().name(S::NAME.to_owned()).spawn(run).map(drop)
}

async fn accept<S: Service>(listener: tokio::net::TcpListener, shared: Shared, new: fn(Store) -> S) {
    let Shared { cores, live, accounts, metrics, has_tls } = shared;
    let host = Rc::new(CoreHost::new(S::NAME, cores, live.clone()));
    spawn_local(host.clone().send_signals());
    spawn_local(host.clone().receive_signals());
    let store = Store::new(host);
    let front = Front::new(new(store.clone()), store, Box::new(accounts), metrics.observer(S::NAME));
    let background = front.clone();
    spawn_local(async move { background.service.maintain().await });
    let places = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    while let Ok(place) = places.clone().acquire_owned().await {
        let Ok((stream, _)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let (front, identity) = (front.clone(), live.newest().tls.identity.clone());
        let _ = stream.set_nodelay(true);
        let _ = rustix::net::sockopt::set_socket_keepalive(&stream, true);
        let _ = rustix::net::sockopt::set_tcp_user_timeout(&stream, UNREAD_TIMEOUT_MS);
        spawn_local(async move {
            if !has_tls {
                front.serve(stream, false).await;
            } else if let Some(identity) = identity {
                let handshake = TlsAcceptor::from(identity.config()).accept(stream);
                if let Ok(Ok(stream)) = tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake).await {
                    front.serve(stream, true).await;
                }
            }
            drop(place);
        });
    }
}
