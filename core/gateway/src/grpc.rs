//! The gRPC gateway: an ordered key-value store with snapshots and serializable transactions.
//!
//! | module | job |
//! |---|---|
//! | [`kv`] | versions, scans, transactions and routes, without a transport |
//! | this one | connections, authentication and limits |
//! | `authority` | accepts any `:authority` |
//! | `paced` | bounds what a connection reads ahead |
//! | `methods` | the table of methods |
//! | `wire` | framing, statuses and the memory of messages |
//! | `unary`, `streaming` | the handlers |
//! | `standard` | health and reflection |

mod authority;
pub mod kv;
mod methods;
mod paced;
mod standard;
mod streaming;
#[cfg(test)]
mod tests;
mod unary;
mod wire;

/// The messages of the `.proto` files.
mod pb {
    include!("../proto/generated/_.rs");

    pub const DESCRIPTORS: &[u8] = include_bytes!("../proto/generated/descriptors.bin");

    pub mod pinion {
        pub mod v1 {
            include!("../proto/generated/pinion.v1.rs");
        }
    }
}

use std::cell::Cell;
use std::convert::Infallible;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use futures_util::future::{Either, LocalBoxFuture, join, select};
use futures_util::{FutureExt as _, Stream, StreamExt as _, stream};
use http_body_util::BodyExt as _;
use hyper::body::{Frame, Incoming};
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HeaderValue, ORIGIN};
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper::{Request, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::sync::{Notify, mpsc};
use tokio::task::spawn_local;
use tokio::time::{Instant, timeout, timeout_at};
use tonic::{Code, Status};

use crate::access::{Caller, Directory};
use crate::http::Observer;
use crate::pool::Pool;
use crate::service::Socket;
use crate::{Server, Store};
use kv::{Budget, Kv};
use methods::{Access, Handler, Method, Streaming, Unary};
use wire::{Connection, Messages, Response};

/// The name of the keyspace in ACL rules.
const RESOURCE: &str = "grpc:kv";
/// The calls of one connection. Further ones wait in the client.
const STREAMS_MAX: u32 = 128;
/// The calls of a thread, for each kind other than unary calls.
const OTHER_CALLS_MAX: usize = 1024;
/// An eviction waits this long for the first call of a new connection. Otherwise its client would only queue again.
const FIRST_CALL_TIMEOUT: Duration = Duration::from_secs(1);
const METADATA_BYTES_MAX: u32 = 8 << 10;
/// What a client may send ahead on one connection. One stream may use half of it.
const WINDOW_BYTES: u32 = 256 << 10;
/// A silent connection gets a ping after this time. One that has never made a call is closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(75);

/// The gateway of one node.
pub struct Grpc {
    kv: Kv,
    directory: Box<dyn Directory>,
    observer: Observer,
    health: standard::Health,
    reflection: standard::Reflection,
    memory: Pool,
    calls: Budget,
    transactions: Budget,
    watches: Budget,
    health_checks: Budget,
    health_watches: Budget,
}

#[derive(Clone, Copy)]
struct LocalExecutor;

impl<F: Future + 'static> hyper::rt::Executor<F> for LocalExecutor {
    fn execute(&self, future: F) {
        spawn_local(future);
    }
}

/// Ends a call at the client's deadline.
async fn until<T>(
    deadline: Option<Instant>,
    call: Pin<&mut impl Future<Output = Result<T, Status>>>,
) -> Result<T, Status> {
    let Some(deadline) = deadline else { return call.await };
    let late = |_| Status::deadline_exceeded("the deadline has passed. A write may have been applied");
    timeout_at(deadline, call).await.map_err(late)?
}

/// The last frames of a response.
fn ending(result: Result<Option<Bytes>, Status>) -> impl Stream<Item = Frame<Bytes>> {
    let (last, status) = result.map_or_else(|status| (None, status), |last| (last, Status::ok("")));
    stream::iter(last.map(Frame::data).into_iter().chain([Frame::trailers(wire::trailers(&status))]))
}

fn is_grpc(request: &Request<Incoming>) -> bool {
    let suffix = request
        .headers()
        .get(CONTENT_TYPE)
        .and_then(|text| text.as_bytes().strip_prefix(b"application/grpc"));
    request.method() == hyper::Method::POST && matches!(suffix, Some(b"" | b"+proto" | [b';', ..]))
}

impl Grpc {
    /// A gateway over a store. It must be served inside a `LocalSet`.
    #[must_use]
    pub fn new(store: Store, directory: Box<dyn Directory>, observer: Observer) -> Rc<Self> {
        Rc::new(Self {
            kv: Kv::new(store.clone()),
            memory: store.pool(),
            directory,
            observer,
            calls: Budget::shared(store.pool().calls(), "calls"),
            health: standard::Health::new(store),
            reflection: standard::reflection(),
            transactions: Budget::new(OTHER_CALLS_MAX, "open transactions"),
            watches: Budget::new(OTHER_CALLS_MAX, "watches and reflection streams"),
            health_checks: Budget::new(OTHER_CALLS_MAX, "health checks"),
            health_watches: Budget::new(OTHER_CALLS_MAX, "health watches"),
        })
    }

    fn login(&self, credentials: &HeaderValue) -> Option<Caller> {
        let (scheme, encoded) = credentials.to_str().ok()?.split_once(' ')?;
        let decoded =
            BASE64_STANDARD.decode(encoded.trim()).ok().filter(|_| scheme.eq_ignore_ascii_case("basic"))?;
        let colon = decoded.iter().position(|&byte| byte == b':')?;
        self.directory.login(&decoded[..colon], &decoded[colon + 1..])
    }

    async fn authorize(&self, credentials: Option<&HeaderValue>, access: Access) -> Result<(), Status> {
        if access == Access::Public {
            return Ok(());
        }
        if !self.directory.confirm().await {
            return Err(Status::unavailable(
                "this node cannot confirm that it has the current users. Try another node",
            ));
        }
        let Some(caller) = credentials.and_then(|text| self.login(text)).or_else(|| self.directory.anyone())
        else {
            return Err(Status::unauthenticated(
                "the credentials are missing or wrong. Send the metadata 'authorization: Basic BASE64(USER:PASSWORD)'",
            ));
        };
        match access {
            Access::With(rights) if !rights.iter().any(|&right| caller.may(right, RESOURCE)) => {
                let (name, right) = (caller.name, rights[0]);
                Err(Status::permission_denied(format!("user {name} lacks the right {right:?} on {RESOURCE}")))
            }
            _ => Ok(()),
        }
    }

    fn observe(&self, name: &'static str, code: Code, begun: Instant) {
        (self.observer)(name, wire::http_status(code), begun.elapsed());
    }

    async fn respond(
        self: Rc<Self>,
        request: Request<Incoming>,
        connection: Rc<Connection>,
    ) -> Result<Response, Infallible> {
        let (begun, method, is_grpc) =
            (Instant::now(), methods::find(request.uri().path()), is_grpc(&request));
        let name = method.as_ref().map_or("Unknown", |method| method.name);
        let result = match method {
            _ if !is_grpc => Err(Status::invalid_argument("expected a POST of application/grpc")),
            None => Err(Status::unimplemented(
                "this method is not supported. Reflection lists the supported ones",
            )),
            Some(method) => self.call(method, request, connection, begun).await,
        };
        Ok(result.unwrap_or_else(|status| {
            self.observe(name, status.code(), begun);
            let mut response = wire::refusal(&status);
            if !is_grpc {
                *response.status_mut() = StatusCode::UNSUPPORTED_MEDIA_TYPE;
            }
            response
        }))
    }

    /// Admits a call and runs it. A call without the necessary rights takes no memory.
    async fn call(
        self: &Rc<Self>,
        method: Method,
        request: Request<Incoming>,
        connection: Rc<Connection>,
        begun: Instant,
    ) -> Result<Response, Status> {
        // Every POST of a browser has this header. The authority is masked, so it cannot reveal DNS rebinding.
        if request.headers().contains_key(ORIGIN) && self.directory.anyone().is_some() {
            return Err(Status::permission_denied(
                "a server without a password takes no calls from web pages. Set requirepass or access-keys-file",
            ));
        }
        let credentials = request.headers().get(AUTHORIZATION).cloned();
        self.authorize(credentials.as_ref(), method.access).await?;
        let deadline =
            match request.headers().get("grpc-timeout").map(|text| wire::parse_timeout(text.as_bytes())) {
                Some(None) => return Err(Status::invalid_argument("grpc-timeout is malformed")),
                time => time.flatten().and_then(|time| begun.checked_add(time)),
            };
        let (slots, bytes_max) = match method.handler {
            Handler::Unary(Unary::CheckHealth) => (&self.health_checks, wire::SMALL_BYTES_MAX),
            Handler::Unary(_) => (&self.calls, wire::MESSAGE_BYTES_MAX),
            Handler::Streaming(Streaming::Transact) => (&self.transactions, wire::MESSAGE_BYTES_MAX),
            Handler::Streaming(Streaming::WatchHealth) => (&self.health_watches, wire::SMALL_BYTES_MAX),
            Handler::Streaming(Streaming::WatchRoutes) | Handler::Reflection { .. } => {
                (&self.watches, wire::SMALL_BYTES_MAX)
            }
        };
        // The other calls may never end, and their clients can resume them.
        let is_finite = matches!(method.handler, Handler::Unary(_) | Handler::Streaming(Streaming::Transact));
        let slot = (slots.reserve(1)?, is_finite.then(|| connection.hold()));
        let messages = |body| Messages::new(connection, body, method.fields, bytes_max);
        match method.handler {
            Handler::Unary(unary) => {
                let mut messages = messages(request.into_body());
                let response = until(deadline, pin!(self.unary(unary, &mut messages))).await?;
                self.observe(method.name, Code::Ok, begun);
                Ok(wire::streamed(ending(Ok(Some(response)))))
            }
            // It has a task of its own, so that its timeouts also run while the client does not read.
            Handler::Streaming(streaming) => {
                let (grpc, messages) = (self.clone(), messages(request.into_body()));
                let (responses, mut receiver) = mpsc::channel(1);
                let task = spawn_local(async move {
                    let call = streaming::Call { grpc: &grpc, messages, responses: &responses, credentials };
                    let call = pin!(call.run(streaming));
                    let result = match select(pin!(until(deadline, call)), pin!(responses.closed())).await {
                        Either::Left((result, _)) => result,
                        Either::Right(_) => Err(Status::cancelled("the client has left")),
                    };
                    grpc.observe(method.name, result.as_ref().map_or_else(Status::code, |_| Code::Ok), begun);
                    drop(slot);
                    result
                });
                let end = task.map(|result| {
                    ending(result.unwrap_or_else(|_| Err(Status::unknown("the call was stopped"))))
                });
                let frames = stream::poll_fn(move |context| receiver.poll_recv(context)).map(Frame::data);
                Ok(wire::streamed(frames.chain(end.flatten_stream())))
            }
            Handler::Reflection { is_alpha } => {
                let Ok(response) = (self.reflection)(request, is_alpha).await;
                self.observe(method.name, Code::Ok, begun);
                let hold_slot = move |status| {
                    let _slot = &slot;
                    status
                };
                Ok(response.map(|body| Box::pin(body.map_err(hold_slot)) as wire::Body))
            }
        }
    }
}

impl Server for Grpc {
    fn serve(self: Rc<Self>, stream: Socket, is_secure: bool) -> LocalBoxFuture<'static, ()> {
        self.serve_until(stream, is_secure, Box::pin(std::future::pending()))
    }

    fn serve_until(
        self: Rc<Self>,
        stream: Socket,
        _is_secure: bool,
        eviction: LocalBoxFuture<'static, ()>,
    ) -> LocalBoxFuture<'static, ()> {
        Box::pin(async move {
            let connection = Rc::new(Connection::new(self.memory.clone()));
            let (is_used, first_call) = (Cell::new(false), Notify::new());
            let service = service_fn(|request| {
                if !is_used.replace(true) {
                    first_call.notify_one();
                }
                let (grpc, connection) = (self.clone(), connection.clone());
                // The large future is allocated when the call begins. Many calls can wait for that, and most
                // are then refused under overload.
                async move { grpc.respond(request, connection).boxed_local().await }
            });
            let mut served = http2::Builder::new(LocalExecutor)
                .timer(TokioTimer::new())
                .auto_date_header(false)
                .keep_alive_interval(IDLE_TIMEOUT)
                .max_concurrent_streams(STREAMS_MAX)
                .max_pending_accept_reset_streams(STREAMS_MAX as usize)
                .max_header_list_size(METADATA_BYTES_MAX)
                .max_frame_size(authority::FRAME_BYTES_MAX)
                .max_send_buf_size(16 << 10)
                .initial_connection_window_size(WINDOW_BYTES)
                .initial_stream_window_size(WINDOW_BYTES / 2)
                .serve_connection(TokioIo::new(authority::Masked::new(stream)), service);
            let closed = async {
                if timeout(IDLE_TIMEOUT, connection.close.notified()).await.is_err() && is_used.get() {
                    connection.close.notified().await;
                }
            };
            let eviction = join(eviction, timeout(FIRST_CALL_TIMEOUT, first_call.notified()));
            // hyper has reported a protocol error to the client already.
            let serve = async {
                if let Either::Right(_) = select(&mut served, pin!(eviction)).await {
                    Pin::new(&mut served).graceful_shutdown();
                    select(served, pin!(connection.released())).await;
                }
            };
            select(pin!(serve), pin!(closed)).await;
        })
    }

    fn maintain(&self) -> LocalBoxFuture<'_, ()> {
        Box::pin(async {
            self.kv.maintain().await;
        })
    }
}
