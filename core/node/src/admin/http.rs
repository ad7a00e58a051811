//! The HTTP port and its thread.
#![expect(clippy::disallowed_types, reason = "the admin port is no core's")]

use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener as BlockingListener};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::header::{ALLOW, CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use pinion_config::Live;
use pinion_gateway::service::Socket;
use pinion_mesh::publish::Published;
use pinion_metrics::board::{Board, Health};
use pinion_metrics::figures::CoreFigures;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::task::{LocalSet, spawn_local};
use tokio_rustls::TlsAcceptor;

use super::console::Console;
use super::{Process, WAIT, health_metrics, metrics};

/// Connections at a time; more wait to be accepted.
pub const CONNECTIONS_MAX: usize = 32;
/// Time for a connection, all of its requests included.
const CONNECTION_SECONDS: u64 = 60;
/// Time for a TLS handshake, and for the head of a request.
const HEAD_SECONDS: u64 = 5;
/// Bytes of the head of a request.
const HEAD_BYTES_MAX: usize = 16 << 10;
/// How often an answer of the cores is looked for.
const LOOK_MILLIS: u64 = 5;

const TEXT: &str = "text/plain; charset=utf-8";
const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
const INDEX: &str = "pinion: /metrics /livez /readyz /console/\n";

/// The port, before anybody is answered.
#[derive(Debug)]
pub struct Port {
    listener: BlockingListener,
    address: SocketAddr,
    console: Option<Arc<Console>>,
    /// The settings with the current certificate. `None` without TLS.
    tls: Option<Published<Live>>,
}

impl Port {
    /// Binds it; port 0 picks a free one.
    ///
    /// # Errors
    /// When it cannot be had: it is in use, most likely.
    pub fn bind(address: SocketAddr) -> io::Result<Self> {
        let listener = BlockingListener::bind(address)?;
        Ok(Self { address: listener.local_addr()?, listener, console: None, tls: None })
    }

    /// Also serves the web console.
    pub(crate) fn with_console(self, console: Console) -> Self {
        Self { console: Some(Arc::new(console)), ..self }
    }

    /// Accepts only HTTPS.
    pub(crate) fn with_tls(self, live: Published<Live>) -> Self {
        Self { tls: Some(live), ..self }
    }

    /// Where it listens.
    #[must_use]
    pub const fn address(&self) -> SocketAddr {
        self.address
    }

    /// Answers on a thread of its own, as long as the process lives.
    ///
    /// # Errors
    /// When there is no thread, or no descriptor, for it.
    pub fn serve(self, board: Arc<Board>) -> io::Result<()> {
        self.listener.set_nonblocking(true)?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let run = move || LocalSet::new().block_on(&runtime, accept(self, board));
        std::thread::Builder::new().name("admin".to_owned()).spawn(run).map(drop)
    }
}

/// Performs the TLS handshake, if the port has one.
async fn open(stream: TcpStream, tls: Option<Published<Live>>) -> Option<Socket> {
    let Some(live) = tls else { return Some(Box::new(stream)) };
    let handshake = TlsAcceptor::from(live.newest().tls.identity.as_ref()?.config()).accept(stream);
    Some(Box::new(tokio::time::timeout(Duration::from_secs(HEAD_SECONDS), handshake).await.ok()?.ok()?))
}

async fn accept(Port { listener, console, tls, .. }: Port, board: Arc<Board>) {
    let Ok(listener) = TcpListener::from_std(listener) else { return };
    if let Some(console) = console.clone() {
        tokio::spawn(async move { console.expire_sessions().await });
    }
    let places = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    loop {
        let Ok(place) = places.clone().acquire_owned().await else { return };
        let Ok((stream, peer)) = listener.accept().await else {
            // No descriptor is left, most likely: one may be later.
            tokio::time::sleep(Duration::from_millis(100)).await;
            continue;
        };
        let (board, console) = (board.clone(), console.clone());
        let service = service_fn(move |request| respond(request, peer.ip(), board.clone(), console.clone()));
        let opening = open(stream, tls.clone());
        spawn_local(async move {
            let Some(stream) = opening.await else { return };
            let connection = http1::Builder::new()
                .timer(TokioTimer::new())
                .header_read_timeout(Duration::from_secs(HEAD_SECONDS))
                .max_buf_size(HEAD_BYTES_MAX)
                .serve_connection(TokioIo::new(stream), service);
            // What a client does wrong is its own matter.
            let _ = tokio::time::timeout(Duration::from_secs(CONNECTION_SECONDS), connection).await;
            drop(place);
        });
    }
}

async fn respond(
    request: Request<Incoming>,
    peer: IpAddr,
    board: Arc<Board>,
    console: Option<Arc<Console>>,
) -> Result<Response<Full<Bytes>>, Infallible> {
    if let Some(console) = console.filter(|_| Console::serves(request.uri().path())) {
        return Ok(console.respond(request, peer).await);
    }
    if ![Method::GET, Method::HEAD].contains(request.method()) {
        let mut refused = text(StatusCode::METHOD_NOT_ALLOWED, "only GET and HEAD are answered here\n");
        refused.headers_mut().insert(ALLOW, HeaderValue::from_static("GET, HEAD"));
        return Ok(refused);
    }
    Ok(match request.uri().path() {
        "/metrics" => {
            let answers = answers(&board).await;
            let cores = health_metrics(&board, &answers) + &metrics(answers, env!("CARGO_PKG_VERSION"));
            let body = Process::look().metrics() + &board.other_metrics() + &cores;
            let mut shown = text(StatusCode::OK, body);
            shown.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(OPEN_METRICS));
            shown
        }
        "/livez" => verdict(&Board::liveness(&answers(&board).await)),
        "/readyz" => verdict(&board.health(&answers(&board).await)),
        "/" => text(StatusCode::OK, INDEX),
        _ => text(StatusCode::NOT_FOUND, INDEX),
    })
}

fn verdict(health: &Health) -> Response<Full<Bytes>> {
    match health {
        Health::Good => text(StatusCode::OK, "ok\n"),
        Health::Bad(lines) => text(StatusCode::SERVICE_UNAVAILABLE, lines.join("\n") + "\n"),
    }
}

pub(super) fn text(status: StatusCode, body: impl Into<Bytes>) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(body.into()));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(TEXT));
    response
}

/// Asks all cores, and waits for those that answer in time.
async fn answers(board: &Board) -> Vec<Option<CoreFigures>> {
    let question = board.ask();
    #[expect(clippy::disallowed_methods, reason = "the admin thread is no core: it waits on the wall")]
    let asked = Instant::now();
    while !board.is_answered(question) && asked.elapsed() < WAIT {
        tokio::time::sleep(Duration::from_millis(LOOK_MILLIS)).await;
    }
    board.answers(question)
}
