//! Serves a protocol on HTTP/1.1 connections, within limits, to authenticated clients.

use std::cell::Cell;
use std::convert::Infallible;
use std::io;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::TryFutureExt as _;
use futures_util::future::{Either, LocalBoxFuture, poll_immediate, select};
use http_body_util::{BodyExt as _, Full};
use hyper::body::{Body, Incoming};
use hyper::header::{CONNECTION, HeaderValue};
use hyper::http::request::Parts;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};

use crate::access::Directory;
use crate::browser::{foreign_origin, is_for_loopback};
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
/// An evicted connection stays open for this long after its last response began, in case a request is on its way.
const EVICTION_GRACE: Duration = Duration::from_secs(1);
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

/// In the extensions of a request. Its sender is dropped when the connection should make room for another.
#[derive(Clone)]
#[cfg_attr(not(feature = "sqs"), expect(dead_code, reason = "only SQS has long polls"))]
struct Crowding(watch::Receiver<()>);

/// Waits until the connection of a request should make room for another. A request that only waits then ends early.
#[cfg(feature = "sqs")]
pub(crate) async fn crowded(head: &Parts) {
    let Some(Crowding(mut receiver)) = head.extensions.get().cloned() else {
        return std::future::pending().await;
    };
    let _ = receiver.changed().await;
}

/// Answers the requests of one connection until it ends. After `eviction`, the next response is the last.
pub(crate) async fn serve_connection<B, F>(
    mut stream: Socket,
    eviction: LocalBoxFuture<'static, ()>,
    respond: impl Fn(hyper::Request<Incoming>) -> F,
) where
    B: Body<Error: std::error::Error + Send + Sync> + 'static,
    F: Future<Output = Result<hyper::Response<B>, Infallible>>,
{
    let mut builder = http1::Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(HEAD_TIMEOUT).max_buf_size(HEAD_BYTES_MAX);
    let (is_evicted, last_used) = (Cell::new(false), Cell::new(Instant::now()));
    let (crowding_sender, crowding) = watch::channel(());
    let service = service_fn(|mut request: hyper::Request<Incoming>| {
        request.extensions_mut().insert(Crowding(crowding.clone()));
        respond(request).map_ok(|mut response| {
            last_used.set(Instant::now());
            if is_evicted.get() {
                response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
            }
            response
        })
    });
    let mut connection = builder.serve_connection(TokioIo::new(&mut stream), service);
    let grace = async {
        eviction.await;
        is_evicted.set(true);
        sleep_until(last_used.get() + EVICTION_GRACE).await;
        drop(crowding_sender);
    };
    // Errors are ignored, because hyper has answered a malformed request already.
    if let Either::Right(_) = select(&mut connection, pin!(grace)).await {
        Pin::new(&mut connection).graceful_shutdown();
        // An idle connection ends at once, and has no input to discard.
        if poll_immediate(&mut connection).await.is_some() {
            return;
        }
        let _ = (&mut connection).await;
    }
    drop(connection);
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
        let (begun, (head, mut body), mut held) =
            (Instant::now(), request.into_parts(), self.memory.charge(0));
        let response = match self.admit(&head, &mut body, &mut held).await {
            Ok((caller, body)) => self.service.handle(Request { head, body, caller, is_secure }).await,
            Err(refusal) => {
                let mut response = self.service.refuse(&head, &refusal);
                // hyper may close a connection with unread input, so the client must send no further request.
                if !body.is_end_stream() {
                    response.http.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
                }
                response
            }
        };
        (self.observer)(response.operation, response.http.status().as_u16(), begun.elapsed());
        // The request may have written, so its response cannot be refused.
        Ok(response.http.map(|body| Full::new(self.memory.charge(body.len()).attach(body))))
    }

    /// Reads the body and verifies the signature. A request with an unknown key takes no memory.
    async fn admit(
        &self,
        head: &Parts,
        body: &mut Incoming,
        held: &mut Reservation,
    ) -> Result<(crate::access::Caller, Bytes), Refusal> {
        // A web page can make a browser post a form to a loopback port, but cannot add this header.
        if !head.headers.contains_key(hyper::header::AUTHORIZATION) {
            return Err(Refusal::Unsigned);
        }
        if !self.directory.confirm().await {
            return Err(Refusal::Overloaded);
        }
        // A browser adds the header by itself if another program on this port has once asked for a password.
        let is_local = |_: &_| is_for_loopback(head) && foreign_origin(head).is_none();
        let (caller, signed) = match self.directory.anyone().filter(is_local) {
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

    async fn read(&self, body: &mut Incoming, held: &mut Reservation) -> Result<Bytes, Refusal> {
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
        self.serve_until(stream, is_secure, Box::pin(std::future::pending()))
    }

    fn serve_until(
        self: Rc<Self>,
        stream: Socket,
        is_secure: bool,
        eviction: LocalBoxFuture<'static, ()>,
    ) -> LocalBoxFuture<'static, ()> {
        Box::pin(serve_connection(stream, eviction, move |request| self.clone().respond(request, is_secure)))
    }

    fn maintain(&self) -> LocalBoxFuture<'_, ()> {
        Box::pin(async {
            self.service.maintain().await;
        })
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{DuplexStream, duplex};
    use tokio::task::{JoinHandle, spawn_local};
    use tokio::time::sleep;

    use super::*;
    use crate::memory::run;

    /// A connection that is evicted after 10 seconds. The path of a request says how many seconds it takes.
    fn connect() -> (DuplexStream, JoinHandle<()>) {
        let (near, far) = duplex(1 << 10);
        let respond = async |request: hyper::Request<Incoming>| {
            sleep(Duration::from_secs(request.uri().path()[1..].parse().unwrap())).await;
            Ok(hyper::Response::new(Full::new(Bytes::new())))
        };
        let eviction = Box::pin(sleep(Duration::from_secs(10)));
        (near, spawn_local(serve_connection(Box::new(far), eviction, respond)))
    }

    /// Returns whether the response announces the end of the connection.
    async fn ask(stream: &mut DuplexStream, seconds: u64) -> bool {
        stream.write_all(format!("GET /{seconds} HTTP/1.1\r\n\r\n").as_bytes()).await.unwrap();
        let mut response = Vec::with_capacity(1 << 10);
        stream.read_buf(&mut response).await.unwrap();
        let response = String::from_utf8(response).unwrap();
        assert!(response.starts_with("HTTP/1.1 200"), "{response:?}");
        response.contains("connection: close")
    }

    #[test]
    fn an_evicted_connection_that_is_idle_ends_at_once() {
        run(async {
            let (begun, (mut stream, served)) = (Instant::now(), connect());
            assert!(!ask(&mut stream, 0).await);
            served.await.unwrap();
            assert_eq!(begun.elapsed().as_secs(), 10);
        });
    }

    #[test]
    fn an_evicted_connection_answers_a_request_that_is_running_or_on_its_way() {
        run(async {
            assert!(ask(&mut connect().0, 20).await);

            let (mut stream, _) = connect();
            sleep(Duration::from_millis(9700)).await;
            assert!(!ask(&mut stream, 0).await);
            sleep(Duration::from_millis(600)).await;
            assert!(ask(&mut stream, 0).await);
        });
    }
}
