//! What a protocol implements.

use std::rc::Rc;

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use hyper::http::request::Parts;
use tokio::io::{AsyncRead, AsyncWrite};

use crate::access::Caller;
use crate::pool::Exhausted;

/// An authenticated request with its whole body.
pub struct Request {
    /// The method, the path and the headers.
    pub head: Parts,
    /// The body.
    pub body: Bytes,
    /// The user that signed the request.
    pub caller: Caller,
    /// Whether it came over TLS.
    pub is_secure: bool,
}

/// A response with its whole body.
pub struct Response {
    /// The status, the headers and the body.
    pub http: hyper::Response<Bytes>,
    /// The name of the operation, for metrics. `Unknown` if the request names none that exists.
    pub operation: &'static str,
}

/// Why a request does not reach its service. The service words it in its own protocol.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// It has no signature.
    #[error("The request is not signed. Give the client an access key")]
    Unsigned,
    /// A part of its signature is missing or malformed.
    #[error("The signature is incomplete: {0}")]
    Malformed(&'static str),
    /// Its access key is unknown, or the key's user is disabled.
    #[error("The access key is not known, or its user is disabled. Check the server's access-keys-file")]
    UnknownKey,
    /// Its signature is wrong.
    #[error("The signature does not match. Check the secret access key")]
    WrongSignature,
    /// It was signed too long ago, or in the future.
    #[error("Signature expired: its time is more than 15 minutes from the server's. Check both clocks")]
    Expired,
    /// Its body is longer than this.
    #[error("The body of a request may have at most {0} bytes")]
    TooLarge(usize),
    /// Its body has not arrived whole and in time.
    #[error("The body of the request is incomplete")]
    Incomplete,
    /// The gateway has no memory for it now.
    #[error("The server is overloaded. Try again")]
    Overloaded,
}

impl From<Exhausted> for Refusal {
    fn from(_: Exhausted) -> Self {
        Self::Overloaded
    }
}

/// Counts the objects in JSON without parsing it. Each takes far more memory than its text.
#[must_use]
pub fn count_objects(json: &[u8]) -> usize {
    let (mut bytes, mut is_in_string, mut count) = (json.iter(), false, 0);
    while let Some(byte) = bytes.next() {
        match byte {
            b'\\' => drop(bytes.next()),
            b'"' => is_in_string = !is_in_string,
            b'{' if !is_in_string => count += 1,
            _ => {}
        }
    }
    count
}

/// What a [`Socket`] can do.
pub trait Duplex: AsyncRead + AsyncWrite + Unpin {}
impl<T: AsyncRead + AsyncWrite + Unpin> Duplex for T {}

/// A connection with or without TLS.
pub type Socket = Box<dyn Duplex>;

/// A gateway. One instance serves all connections of a node, concurrently and on one thread.
///
/// Its futures are boxed, so that the crates that poll them do not compile them again.
pub trait Server: 'static {
    /// Serves one connection until it ends. `is_secure` says whether it has TLS.
    fn serve(self: Rc<Self>, stream: Socket, is_secure: bool) -> LocalBoxFuture<'static, ()>;

    /// The same, but after `eviction` it ends the connection as soon as that interrupts no request.
    fn serve_until(
        self: Rc<Self>,
        stream: Socket,
        is_secure: bool,
        _eviction: LocalBoxFuture<'static, ()>,
    ) -> LocalBoxFuture<'static, ()> {
        self.serve(stream, is_secure)
    }

    /// Does the background work, for ever. It runs on every node at the same time.
    fn maintain(&self) -> LocalBoxFuture<'_, ()>;
}

/// A protocol whose requests and responses fit in memory. [`Front`](crate::http::Front) makes it a [`Server`].
pub trait Service: 'static {
    /// Its name in signatures, settings and metrics.
    const NAME: &'static str;
    /// The longest body of a request.
    const BODY_BYTES_MAX: usize;

    /// Answers a request. The future is dropped if the client disconnects.
    fn handle(&self, request: Request) -> impl Future<Output = Response>;

    /// The response for a refusal.
    fn refuse(&self, head: &Parts, refusal: &Refusal) -> Response;

    /// Does the background work, for ever. It runs on every node at the same time.
    fn maintain(&self) -> impl Future<Output = ()>;
}
