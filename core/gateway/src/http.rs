//! Serves a protocol on HTTP/1.1 connections, within limits, to authenticated clients.

use std::convert::Infallible;
use std::io;
use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use http_body_util::{BodyExt as _, Full};
use hyper::body::{Body, Incoming};
use hyper::http::request::Parts;
use hyper::http::uri::Authority;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::{Instant, timeout};

use crate::access::Directory;
use crate::pool::{Pool, Reservation};
use crate::service::{Refusal, Request, Server, Service, Socket};
use crate::signature::Signature;
use crate::store::Store;

/// The time for the head of a request. It also ends an idle connection.
const HEAD_TIMEOUT: Duration = Duration::from_secs(75);
const HEAD_BYTES_MAX: usize = 64 << 10;
/// The time for the body of a request.
const BODY_TIMEOUT: Duration = Duration::from_secs(30);
/// A connection that has ended is closed when its client has sent nothing for this long.
const LINGER_SILENCE: Duration = Duration::from_secs(2);
const LINGER_BUFFER_BYTES: usize = 16 << 10;
/// The size of a [`Pool`], unless the host has one.
pub const BODIES_BYTES_MAX: usize = 64 << 20;

/// Counts a response by its operation, its status and the time that it took.
pub type Observer = Box<dyn Fn(&'static str, u16, Duration)>;

/// A service with what its connections share.
pub struct Front<S> {
    /// The protocol.
    pub service: S,
    store: Store,
    directory: Box<dyn Directory>,
    observer: Observer,
    memory: Pool,
}

/// The host that a request names, in lowercase and without the port.
pub(crate) fn host_of(head: &Parts) -> String {
    let host =
        head.headers.get(hyper::header::HOST).and_then(|host| Authority::try_from(host.as_bytes()).ok());
    host.as_ref().map_or("", |host| host.host().trim_matches(['[', ']'])).to_ascii_lowercase()
}

/// Whether the client has named this machine. A web page whose own name resolves to loopback has not.
pub(crate) fn is_for_loopback(head: &Parts) -> bool {
    is_loopback(&host_of(head))
}

/// Whether a host name or address always means this machine.
pub(crate) fn is_loopback(host: &str) -> bool {
    let host = host.trim_matches(['[', ']']);
    host.rsplit('.').next() == Some("localhost") || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

/// Answers the requests of one connection until it ends.
pub(crate) async fn serve_connection<B, F>(
    mut stream: Socket,
    respond: impl Fn(hyper::Request<Incoming>) -> F,
) where
    B: Body<Error: std::error::Error + Send + Sync> + 'static,
    F: Future<Output = Result<hyper::Response<B>, Infallible>>,
{
    let mut builder = http1::Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(HEAD_TIMEOUT).max_buf_size(HEAD_BYTES_MAX);
    // hyper has answered a malformed request already.
    let _ = builder.serve_connection(TokioIo::new(&mut stream), service_fn(respond)).await;
    let _ = timeout(BODY_TIMEOUT, linger(stream)).await;
}

/// Discards the rest of a refused body. Closing a socket with unread input resets the connection, and a client
/// that is still sending then sees a broken pipe instead of the response.
async fn linger(mut stream: Socket) -> io::Result<()> {
    stream.shutdown().await?;
    let mut buffer = vec![0; LINGER_BUFFER_BYTES];
    while timeout(LINGER_SILENCE, stream.read(&mut buffer)).await?? > 0 {}
    Ok(())
}

/// About how much memory a body takes when it is parsed.
fn parsed_bytes(body: &[u8]) -> usize {
    body.len() + 32 * body.iter().filter(|byte| matches!(byte, b'{' | b'[' | b',')).count()
}

impl<S: Service> Front<S> {
    /// Wraps a service.
    pub fn new(service: S, store: Store, directory: Box<dyn Directory>, observer: Observer) -> Rc<Self> {
        Rc::new(Self { service, memory: store.pool(), store, directory, observer })
    }

    async fn respond(
        self: Rc<Self>,
        request: hyper::Request<Incoming>,
        is_secure: bool,
    ) -> Result<hyper::Response<Full<Bytes>>, Infallible> {
        let (begun, (head, body), mut held) = (Instant::now(), request.into_parts(), self.memory.charge(0));
        let response = match self.admit(&head, body, &mut held).await {
            Ok((caller, body)) => self.service.handle(Request { head, body, caller, is_secure }).await,
            Err(refusal) => self.service.refuse(&head, &refusal),
        };
        (self.observer)(response.operation, response.http.status().as_u16(), begun.elapsed());
        // The request may have written, so its response cannot be refused.
        Ok(response.http.map(|body| Full::new(self.memory.charge(body.len()).attach(body))))
    }

    /// Reads the body and verifies the signature. A request with an unknown key takes no memory.
    async fn admit(
        &self,
        head: &Parts,
        body: Incoming,
        held: &mut Reservation,
    ) -> Result<(crate::access::Caller, Bytes), Refusal> {
        // A web page can make a browser post a form to a loopback port, but cannot add this header.
        if !head.headers.contains_key(hyper::header::AUTHORIZATION) {
            return Err(Refusal::Unsigned);
        }
        if !self.directory.confirm().await {
            return Err(Refusal::Overloaded);
        }
        let (caller, signed) = match self.directory.anyone().filter(|_| is_for_loopback(head)) {
            Some(caller) => (caller, None),
            None => {
                let signature = Signature::of(head, S::NAME, self.store.now_ms())?;
                let (secret, caller) = self.directory.find(signature.key_id).ok_or(Refusal::UnknownKey)?;
                (caller, Some((signature, secret)))
            }
        };
        let body = timeout(BODY_TIMEOUT, self.read(body, held)).await.map_err(|_| Refusal::Incomplete)??;
        signed.map_or(Ok(()), |(signature, secret)| signature.verify(head, &body, &secret))?;
        // A request must leave room for its own reads and writes.
        held.admit(parsed_bytes(&body).min((self.memory.bytes_max() / 4 * 3).saturating_sub(body.len())))?;
        Ok((caller, body))
    }

    async fn read(&self, mut body: Incoming, held: &mut Reservation) -> Result<Bytes, Refusal> {
        let mut bytes = Vec::new();
        while bytes.len() as u64 + body.size_hint().lower() <= S::BODY_BYTES_MAX as u64 {
            let Some(frame) = body.frame().await else { return Ok(bytes.into()) };
            let data = frame.map_err(|_| Refusal::Incomplete)?.into_data().unwrap_or_default();
            held.admit(data.len())?;
            bytes.extend_from_slice(&data);
        }
        Err(Refusal::TooLarge(S::BODY_BYTES_MAX))
    }
}

impl<S: Service> Server for Front<S> {
    fn serve(self: Rc<Self>, stream: Socket, is_secure: bool) -> LocalBoxFuture<'static, ()> {
        Box::pin(async move {
            serve_connection(stream, move |request| self.clone().respond(request, is_secure)).await;
        })
    }

    fn maintain(&self) -> LocalBoxFuture<'_, ()> {
        Box::pin(async {
            self.service.maintain().await;
        })
    }
}
