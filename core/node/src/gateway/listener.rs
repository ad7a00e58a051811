//! Accepts connections for the threads of a gateway, within a limit, and with or without TLS.

use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use pinion_gateway::service::Socket;
use rustls::ServerConfig;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::spawn_local;
use tokio_rustls::TlsAcceptor;

use super::permits::{ConnectionPermit, Eviction, Places};
use crate::NodeError;

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The kernel closes a connection whose client takes nothing of a response for this long.
const UNREAD_TIMEOUT_MS: u32 = 30_000;
/// The pause after an accept has failed, most likely for lack of descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The connections that can wait for a place. The kernel lowers it to `net.core.somaxconn`.
const BACKLOG: i32 = 4096;

/// Binds the port of the setting `NAME-port`, and returns its address too.
pub(super) fn bind(name: &'static str, address: SocketAddr) -> Result<(TcpListener, SocketAddr), NodeError> {
    let bound = TcpListener::bind(address).and_then(|listener| {
        rustix::net::listen(&listener, BACKLOG)?;
        listener.set_nonblocking(true)?;
        listener.local_addr().map(|address| (listener, address))
    });
    bound.map_err(|cause| NodeError::Gateway { name, address, cause })
}

/// A connection, and its place within the limit.
type Accepted = (TcpStream, (ConnectionPermit, Eviction));

struct Port {
    listener: TcpListener,
    threads: Vec<UnboundedSender<Accepted>>,
    places: Places,
}

/// The connections of a port that one thread serves.
pub(super) struct Share {
    connections: UnboundedReceiver<Accepted>,
    /// One thread accepts for all.
    port: Option<Port>,
}

/// Hands the connections of a port to the threads in turn, for ever.
async fn accept(Port { listener, threads, places }: Port) {
    let listener = tokio::net::TcpListener::from_std(listener).expect("a new runtime can poll one socket");
    for thread in threads.iter().cycle() {
        let Ok(stream) = listener.accept().await.and_then(|(stream, _)| stream.into_std()) else {
            tokio::time::sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let _ = stream.set_nodelay(true);
        let _ = rustix::net::sockopt::set_socket_keepalive(&stream, true);
        let _ = rustix::net::sockopt::set_tcp_user_timeout(&stream, UNREAD_TIMEOUT_MS);
        let _ = thread.send((stream, places.take().await));
    }
}

impl Share {
    /// Divides a port among the threads of a gateway.
    pub fn divide(listener: TcpListener, places: Places, threads: usize) -> Vec<Self> {
        let (senders, receivers): (Vec<_>, Vec<_>) = (0..threads).map(|_| unbounded_channel()).unzip();
        let mut port = Some(Port { listener, threads: senders, places });
        receivers.into_iter().map(|connections| Self { connections, port: port.take() }).collect()
    }

    /// Serves its connections for ever. With `tls`, it asks for the current certificate before each handshake.
    pub async fn serve<F: Future<Output = ()>>(
        mut self,
        tls: Option<impl Fn() -> Option<Arc<ServerConfig>>>,
        serve: impl Fn(Socket, Eviction) -> F + Clone + 'static,
    ) {
        if let Some(port) = self.port {
            spawn_local(accept(port));
        }
        while let Some((stream, (place, eviction))) = self.connections.recv().await {
            let Ok(stream) = tokio::net::TcpStream::from_std(stream) else { continue };
            let (serve, tls) = (serve.clone(), tls.as_ref().map(|config| config()));
            spawn_local(async move {
                let _place = place;
                let Some(tls) = tls else { return serve(Box::new(stream), eviction).await };
                if let Some(config) = tls
                    && let Ok(Ok(stream)) =
                        tokio::time::timeout(HANDSHAKE_TIMEOUT, TlsAcceptor::from(config).accept(stream))
                            .await
                {
                    serve(Box::new(stream), eviction).await;
                }
            });
        }
    }
}
