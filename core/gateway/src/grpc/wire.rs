//! Messages and statuses on HTTP/2 streams.
//!
//! tonic's generated servers allocate a message before a handler can refuse it, and do not report when a
//! response has left. The framing is done here, so that both directions count against one memory budget.

use std::cell::Cell;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _};
use http_body_util::{BodyExt as _, Empty, StreamBody};
use hyper::HeaderMap;
use hyper::body::{Frame, Incoming};
use hyper::header::{CONTENT_TYPE, HeaderValue};
use prost::Message;
use prost::encoding::{DecodeContext, decode_key, skip_field};
use tokio::sync::{Notify, oneshot};
use tokio::time::{sleep, timeout};
use tonic::{Code, Status};

use super::kv;
use crate::pool::{Pool, Reservation};
use crate::store;

/// The longest request message.
pub const MESSAGE_BYTES_MAX: usize = kv::VALUE_BYTES_MAX + (64 << 10);
/// A message up to this size needs no reservation. So the response to a write is never refused.
pub const SMALL_BYTES_MAX: usize = 1 << 10;
/// A call counts as a new request until it has received more than this. New requests are refused first, so the others can finish.
const NEW_CALL_BYTES_MAX: usize = 16 << 10;
/// The time for a client to send a request, and to take a large response.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(30);
/// An evicted connection stays open for at least this long after its last call, so that the response can leave.
const QUIET_TIME: Duration = Duration::from_millis(500);
/// A flag for compression, and the length.
const HEADER_BYTES: usize = 5;

pub type Body = Pin<Box<dyn hyper::body::Body<Data = Bytes, Error = Status>>>;
pub type Response = hyper::Response<Body>;

impl From<kv::Error> for Status {
    fn from(error: kv::Error) -> Self {
        use kv::Error::*;
        let code = match error {
            Invalid(_) => Code::InvalidArgument,
            Future(_) => Code::OutOfRange,
            Expired(_) => Code::FailedPrecondition,
            NoRoute(_) => Code::NotFound,
            TooLarge(_) | Store(store::Error::TooLarge) => Code::ResourceExhausted,
            StaleCatalog(_) | Store(store::Error::Conflict) => Code::Aborted,
            Overloaded(_) | Store(store::Error::Unavailable(_)) => Code::Unavailable,
            Store(store::Error::Unknown(_)) => Code::Unknown,
        };
        Self::new(code, error.to_string())
    }
}

/// The HTTP status under which the metrics count a code.
pub const fn http_status(code: Code) -> u16 {
    match code {
        Code::Ok => 200,
        Code::Unknown | Code::Internal | Code::DataLoss => 500,
        Code::Unavailable => 503,
        Code::DeadlineExceeded => 504,
        _ => 400,
    }
}

/// Parses the value of `grpc-timeout`.
pub fn parse_timeout(text: &[u8]) -> Option<Duration> {
    let (unit, digits) = text.split_last().filter(|(_, digits)| digits.len() <= 8)?;
    let unit = match unit {
        b'H' => Duration::from_secs(3600),
        b'M' => Duration::from_secs(60),
        b'S' => Duration::from_secs(1),
        b'm' => Duration::from_millis(1),
        b'u' => Duration::from_micros(1),
        b'n' => Duration::from_nanos(1),
        _ => return None,
    };
    unit.checked_mul(str::from_utf8(digits).ok()?.parse().ok()?)
}

fn response(body: Body) -> Response {
    let mut response = Response::new(body);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    response
}

/// A response of messages, whose last frame has the [`trailers`].
pub fn streamed(frames: impl Stream<Item = Frame<Bytes>> + 'static) -> Response {
    response(Box::pin(StreamBody::new(frames.map(Ok))))
}

/// A response that has only a status.
pub fn refusal(status: &Status) -> Response {
    let mut response = response(Box::pin(Empty::new().map_err(|never| match never {})));
    response.headers_mut().extend(trailers(status));
    response.headers_mut().insert("grpc-accept-encoding", HeaderValue::from_static("identity"));
    response
}

pub fn trailers(status: &Status) -> HeaderMap {
    let mut headers = HeaderMap::new();
    // The code is added first, and the message is percent-encoded.
    let _ = status.add_header(&mut headers);
    headers
}

/// Decodes a message, and refuses any field but the given ones.
fn decode<M: Message + Default>(mut bytes: &[u8], fields: &[u32]) -> Result<M, Status> {
    let malformed = |error: prost::DecodeError| Status::invalid_argument(error.to_string());
    let message = M::decode(bytes).map_err(malformed)?;
    while !bytes.is_empty() {
        let (field, wire_type) = decode_key(&mut bytes).map_err(malformed)?;
        if !fields.contains(&field) {
            return Err(Status::unimplemented(format!(
                "field {field} of the request is not supported. Leave it unset"
            )));
        }
        skip_field(wire_type, field, &mut bytes, DecodeContext::default()).map_err(malformed)?;
    }
    Ok(message)
}

/// What the calls of a connection share.
pub struct Connection {
    /// The memory of the node's gateways.
    pub memory: Pool,
    /// Closes the connection.
    pub close: Notify,
    /// Each call that an eviction must wait for holds a clone.
    calls: Arc<()>,
    /// Whether a call has held it since the last check.
    was_held: Cell<bool>,
}

impl Connection {
    pub fn new(memory: Pool) -> Self {
        Self { memory, close: Notify::new(), calls: Arc::default(), was_held: Cell::new(false) }
    }

    /// Keeps an evicted connection open until the result is dropped.
    pub fn hold(&self) -> Arc<()> {
        self.was_held.set(true);
        self.calls.clone()
    }

    /// Waits until nothing has held the connection for [`QUIET_TIME`].
    pub async fn released(&self) {
        loop {
            self.was_held.set(Arc::strong_count(&self.calls) > 1);
            sleep(QUIET_TIME).await;
            if !self.was_held.get() {
                return;
            }
        }
    }
}

/// An encoded response. HTTP/2 drops it when it is sent.
struct Unsent {
    bytes: Vec<u8>,
    _memory: Reservation,
    _hold: Arc<()>,
    _on_drop: oneshot::Sender<()>,
}

impl AsRef<[u8]> for Unsent {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// The messages of one call.
pub struct Messages {
    connection: Rc<Connection>,
    body: Incoming,
    unread: Bytes,
    /// The field numbers that a request may have.
    fields: &'static [u32],
    bytes_max: usize,
    /// The memory of the last request.
    reserved: Option<Reservation>,
    /// The size of its messages so far.
    received_bytes: usize,
}

impl Messages {
    pub fn new(connection: Rc<Connection>, body: Incoming, fields: &'static [u32], bytes_max: usize) -> Self {
        Self { connection, body, unread: Bytes::new(), fields, bytes_max, reserved: None, received_bytes: 0 }
    }

    /// Waits for unread bytes or the end of the stream.
    async fn has_more(&mut self) -> Result<bool, Status> {
        while self.unread.is_empty() {
            let Some(frame) = self.body.frame().await else { return Ok(false) };
            self.unread =
                frame.map_err(|error| Status::cancelled(error.to_string()))?.into_data().unwrap_or_default();
        }
        Ok(true)
    }

    async fn take(&mut self, len: usize) -> Result<Bytes, Status> {
        if self.unread.len() >= len {
            return Ok(self.unread.split_to(len));
        }
        let mut bytes = Vec::with_capacity(len);
        while bytes.len() < len {
            if !self.has_more().await? {
                return Err(Status::invalid_argument("the stream ends inside a message"));
            }
            bytes.extend_from_slice(&self.unread.split_to(self.unread.len().min(len - bytes.len())));
        }
        Ok(bytes.into())
    }

    async fn next_bytes(&mut self) -> Result<Option<Bytes>, Status> {
        self.reserved = None;
        if !self.has_more().await? {
            return Ok(None);
        }
        let header = self.take(HEADER_BYTES).await?;
        let len = u32::from_be_bytes([header[1], header[2], header[3], header[4]]) as usize;
        if header[0] != 0 {
            return Err(Status::unimplemented("compressed messages are not supported. Turn compression off"));
        }
        if len > self.bytes_max {
            return Err(Status::resource_exhausted(format!(
                "a request has at most {} bytes, not {len}",
                self.bytes_max
            )));
        }
        if len > SMALL_BYTES_MAX {
            let reserved = self.reserved.insert(self.connection.memory.charge(0));
            let is_new = self.received_bytes <= NEW_CALL_BYTES_MAX;
            if is_new { reserved.admit(len) } else { reserved.grow(len) }.map_err(kv::Error::from)?;
        }
        let bytes = self.take(len).await?;
        self.received_bytes += len;
        // A request takes four times its size while it runs, so not all admitted ones can run together.
        self.reserved.as_ref().map_or(Ok(()), Reservation::check_room).map_err(kv::Error::from)?;
        Ok(Some(bytes))
    }

    async fn only_bytes(&mut self) -> Result<Bytes, Status> {
        match self.next_bytes().await? {
            Some(bytes) if !self.has_more().await? => Ok(bytes),
            _ => Err(Status::invalid_argument("this method takes exactly one message")),
        }
    }

    /// The next request of a stream.
    pub async fn next<M: Message + Default>(&mut self) -> Result<Option<M>, Status> {
        self.next_bytes().await?.map(|bytes| decode(&bytes, self.fields)).transpose()
    }

    /// The request of a method that takes one.
    pub async fn only<M: Message + Default>(&mut self) -> Result<M, Status> {
        let late = |_| Status::deadline_exceeded("the request has not arrived within 30 seconds");
        decode(&timeout(TRANSFER_TIMEOUT, self.only_bytes()).await.map_err(late)??, self.fields)
    }

    /// Frames a response.
    pub fn encode(&self, message: impl Message) -> Result<Bytes, Status> {
        let len = message.encoded_len();
        let mut bytes = Vec::with_capacity(HEADER_BYTES + len);
        bytes.push(0);
        bytes.extend((len as u32).to_be_bytes());
        message.encode(&mut bytes).expect("a vector grows");
        if len <= SMALL_BYTES_MAX { Ok(bytes.into()) } else { self.reserve_until_sent(bytes) }
    }

    /// A client that does not take the response in time is disconnected, which frees the memory.
    fn reserve_until_sent(&self, bytes: Vec<u8>) -> Result<Bytes, Status> {
        let (connection, (on_drop, dropped)) = (self.connection.clone(), oneshot::channel());
        let memory = connection.memory.reserve(bytes.len()).map_err(kv::Error::from)?;
        tokio::task::spawn_local(async move {
            if timeout(TRANSFER_TIMEOUT, dropped).await.is_err() {
                connection.close.notify_one();
            }
        });
        Ok(Bytes::from_owner(Unsent {
            bytes,
            _memory: memory,
            _hold: self.connection.hold(),
            _on_drop: on_drop,
        }))
    }
}
