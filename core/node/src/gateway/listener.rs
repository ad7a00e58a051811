//! Accepts connections on the thread of a gateway, within a limit, and with or without TLS.

use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;

use pinion_gateway::service::Socket;
use rustls::ServerConfig;
use tokio::sync::Semaphore;
use tokio::task::spawn_local;
use tokio_rustls::TlsAcceptor;

use crate::NodeError;

/// The connections of one port. More wait to be accepted.
const CONNECTIONS_MAX: usize = 1024;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The kernel closes a connection whose client takes nothing of a response for this long.
const UNREAD_TIMEOUT_MS: u32 = 30_000;
/// The pause after an accept has failed, most likely for lack of descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Binds the port of the setting `NAME-port`, and returns its address too.
pub(super) fn bind(name: &'static str, address: SocketAddr) -> Result<(TcpListener, SocketAddr), NodeError> {
    let bound = TcpListener::bind(address).and_then(|listener| {
        listener.set_nonblocking(true)?;
        listener.local_addr().map(|address| (listener, address))
    });
    bound.map_err(|cause| NodeError::Gateway { name, address, cause })
}

/// Serves a port for ever. With `tls`, it asks for the current certificate before each handshake.
pub(super) async fn accept<F: Future<Output = ()>>(
    listener: TcpListener,
    tls: Option<impl Fn() -> Option<Arc<ServerConfig>>>,
    serve: impl Fn(Socket) -> F + Clone + 'static,
) {
    let listener = tokio::net::TcpListener::from_std(listener).expect("a new runtime can poll one socket");
    let places = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    while let Ok(place) = places.clone().acquire_owned().await {
        let Ok((stream, _)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let (serve, tls) = (serve.clone(), tls.as_ref().map(|config| config()));
        let _ = stream.set_nodelay(true);
        let _ = rustix::net::sockopt::set_socket_keepalive(&stream, true);
        let _ = rustix::net::sockopt::set_tcp_user_timeout(&stream, UNREAD_TIMEOUT_MS);
        spawn_local(async move {
            let _place = place;
            let Some(tls) = tls else { return serve(Box::new(stream)).await };
            if let Some(config) = tls
                && let Ok(Ok(stream)) =
                    tokio::time::timeout(HANDSHAKE_TIMEOUT, TlsAcceptor::from(config).accept(stream)).await
            {
                serve(Box::new(stream)).await;
            }
        });
    }
}
