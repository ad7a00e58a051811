//! Calls over HTTP/2. Messages are literal bytes, so that they pin the field numbers.

use std::cell::{Cell, RefCell};
use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join;
use futures_util::stream::{self, LocalBoxStream, StreamExt as _};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::Instant;
use tonic::{Code, Status};

use super::*;
use crate::Server as _;
use crate::access::{Caller, Directory, Right};
use crate::codec::Field as _;
use crate::grpc::wire::Connection;
use crate::grpc::{Grpc, LocalExecutor, OTHER_CALLS_MAX};
use crate::http::BODIES_BYTES_MAX;
use crate::pool::Pool;

const PUT: &str = "/RawKV/RawPut";
const GET: &str = "/RawKV/RawGet";
const TRANSACT: &str = "/pinion.v1.Transactions/Transact";
const WATCH: &str = "/pinion.v1.Routes/Watch";
const HEALTH: &str = "/grpc.health.v1.Health/Check";
const KEY: &[u8] = b"\x0a\x01k";
const PAIR: &[u8] = b"\x0a\x01k\x12\x01v";
const BEGIN: &[u8] = b"\x0a\0";
const READ: &[u8] = b"\x12\x03\x0a\x01k";
const WRITE: &[u8] = b"\x22\x06\x0a\x01k\x12\x01v";
const COMMIT: &[u8] = b"\x32\0";

type Rights = Rc<Cell<&'static [Right]>>;
type Frames = LocalBoxStream<'static, Result<Frame<Bytes>, Infallible>>;

/// The user `u` with the password `p:q`.
struct OneUser(Rights);

impl Directory for OneUser {
    fn anyone(&self) -> Option<Caller> {
        None
    }

    fn find(&self, _: &str) -> Option<(String, Caller)> {
        None
    }

    fn login(&self, name: &[u8], password: &[u8]) -> Option<Caller> {
        let rights = self.0.get();
        let caller =
            Caller::new("u".to_owned(), |right, resource| resource == "grpc:kv" && rights.contains(&right));
        (name == b"u" && password == b"p:q").then_some(caller)
    }
}

struct Client {
    memory: Rc<Memory>,
    grpc: Rc<Grpc>,
    rights: Rights,
    observed: Rc<RefCell<Vec<(&'static str, u16)>>>,
    metadata: BTreeMap<&'static str, &'static str>,
    sender: SendRequest<StreamBody<Frames>>,
}

fn framed(messages: &[&[u8]]) -> Vec<u8> {
    messages
        .iter()
        .flat_map(|bytes| [&[0][..], &(bytes.len() as u32).to_be_bytes(), bytes].concat())
        .collect()
}

/// Field 1 with a number, and further bytes.
fn numbered(number: u64, rest: &[u8]) -> Vec<u8> {
    let mut bytes = vec![8];
    number.write(&mut bytes);
    [&bytes, rest].concat()
}

/// The status and the messages of a response.
async fn finish(response: hyper::Response<Incoming>) -> (Code, Vec<Vec<u8>>) {
    let (head, body) = response.into_parts();
    let body = body.collect().await.unwrap();
    let status = Status::from_header_map(body.trailers().unwrap_or(&head.headers)).unwrap();
    let (mut bytes, mut messages) = (body.to_bytes(), Vec::new());
    while !bytes.is_empty() {
        let len = u32::from_be_bytes(*bytes.split_to(5).last_chunk().unwrap());
        messages.push(bytes.split_to(len as usize).to_vec());
    }
    (status.code(), messages)
}

impl Client {
    async fn new() -> Self {
        Self::evicted_after(Duration::MAX).await
    }

    async fn evicted_after(time: Duration) -> Self {
        let rights: Rights = Rc::new(Cell::new(&[Right::Read, Right::Write, Right::Manage]));
        Self::connect(Box::new(OneUser(rights.clone())), rights, time).await
    }

    async fn connect(directory: Box<dyn Directory>, rights: Rights, time: Duration) -> Self {
        let (memory, observed) = (Memory::new(1), Rc::new(RefCell::new(Vec::new())));
        let log = observed.clone();
        let observer = Box::new(move |name, status, _| log.borrow_mut().push((name, status)));
        let grpc = Grpc::new(memory.store(), directory, observer);
        let (near, far) = tokio::io::duplex(1 << 16);
        spawn_local(grpc.clone().serve_until(Box::new(far), false, Box::pin(tokio::time::sleep(time))));
        let handshake =
            Builder::new(LocalExecutor).initial_stream_window_size(1 << 16).handshake(TokioIo::new(near));
        let (sender, connection) = handshake.await.unwrap();
        spawn_local(connection);
        let metadata = [("content-type", "application/grpc"), ("authorization", "Basic dTpwOnE=")].into();
        Self { memory, grpc, rights, observed, metadata, sender }
    }

    /// Sends bytes in small frames.
    async fn send(&self, path: &str, bytes: &[u8], stays_open: bool) -> hyper::Response<Incoming> {
        let frames =
            Vec::from_iter(bytes.chunks(7).map(|part| Ok(Frame::data(Bytes::copy_from_slice(part)))));
        let frames = stream::iter(frames).chain(stream::pending().take(stays_open.into())).boxed_local();
        self.send_frames(path, frames).await
    }

    async fn send_frames(&self, path: &str, frames: Frames) -> hyper::Response<Incoming> {
        let request = hyper::Request::post(format!("http://localhost{path}"));
        let request =
            self.metadata.iter().fold(request, |request, (name, value)| request.header(*name, *value));
        self.sender.clone().send_request(request.body(StreamBody::new(frames)).unwrap()).await.unwrap()
    }

    async fn call(&self, path: &str, messages: &[&[u8]]) -> (Code, Vec<Vec<u8>>) {
        finish(self.send(path, &framed(messages), false).await).await
    }

    async fn ask(&self, path: &str, message: &[u8]) -> Vec<u8> {
        let (code, messages) = self.call(path, &[message]).await;
        assert_eq!((code, messages.len()), (Code::Ok, 1), "{path}");
        messages.concat()
    }

    async fn last_commit(&self) -> u64 {
        self.grpc.kv.get(b"k", None).await.unwrap().unwrap().timestamp
    }
}

#[test]
fn the_wire_format_is_that_of_elastickv() {
    run(async {
        let client = Client::new().await;
        for (put, delete) in [(PUT, "/RawKV/RawDelete"), ("/TransactionalKV/Put", "/TransactionalKV/Delete")]
        {
            assert_eq!(client.ask(delete, KEY).await, numbered(client.last_commit().await, b"\x10\x01"));
            assert_eq!(client.ask(GET, KEY).await, b"");
            assert_eq!(client.ask(put, PAIR).await, numbered(client.last_commit().await, b"\x10\x01"));
        }
        let at = client.last_commit().await;
        client.ask(PUT, b"\x0a\x01l").await;
        assert_eq!(client.ask(GET, b"\x0a\x01k\x18\0\x20\0").await, numbered(at, b"\x12\x01v\x18\x01"));
        assert_eq!(client.ask("/TransactionalKV/Get", KEY).await, numbered(at, b"\x12\x01v"));
        assert_eq!(client.ask("/RawKV/RawLatestCommitTS", KEY).await, numbered(at, b"\x10\x01"));
        let (scan, range) = ("/RawKV/RawScanAt", b"\x0a\x01a\x12\x01l\x18\x09");
        assert_eq!(client.ask(scan, range).await, b"\x0a\x06\x0a\x01k\x12\x01v");
        assert_eq!(
            client.ask(scan, b"\x18\x09\x28\x01\x38\x01").await,
            b"\x0a\x03\x0a\x01l\x0a\x03\x0a\x01k"
        );
        assert_eq!(client.ask(scan, b"").await, b"");
        assert_eq!(client.ask("/TransactionalKV/Scan", range).await, b"\x0a\x06\x12\x01k\x1a\x01v");
        assert_eq!(client.ask("/Distribution/GetTimestamp", b"").await[0], 8);
        assert_eq!(client.ask("/Distribution/ListRoutes", b"").await, b"\x08\x01\x12\x04\x08\x01\x28\x01");
        let split = client.ask("/Distribution/SplitRange", b"\x08\x01\x10\x01\x1a\x01k").await;
        assert!(split.starts_with(
            b"\x08\x02\x12\x07\x08\x01\x1a\x01k\x28\x01\x1a\x13\x08\x02\x12\x01k\x28\x01\x30\x01\x38"
        ));
        assert_eq!(client.ask("/Distribution/GetRoute", KEY).await, KEY);
        assert_eq!(client.ask("/Distribution/GetRoute", b"").await, b"\x12\x01k");
    });
}

#[test]
fn the_latest_commit_of_no_key_is_a_snapshot_with_all_writes() {
    run(async {
        let client = Client::new().await;
        client.ask(PUT, PAIR).await;
        let reply = client.ask("/RawKV/RawLatestCommitTS", b"").await;
        let at = u64::read(&mut &reply[1..]).unwrap();
        assert_eq!(reply, numbered(at, b"\x10\x01"));
        assert!(client.grpc.kv.get(b"k", Some(at)).await.unwrap().is_some());
    });
}

/// hyper's client cannot send such an authority, so the frames are written here.
#[test]
fn a_target_that_lists_several_nodes_gets_answers() {
    const DATA: u8 = 0;
    const HEADERS: u8 = 1;
    const RESET: u8 = 3;
    const SETTINGS: u8 = 4;
    let frame = |kind: u8, flags: u8, stream: u8, payload: &[u8]| {
        [&[0, 0, payload.len() as u8, kind, flags, 0, 0, 0, stream], payload].concat()
    };
    // Each adds the authority to the dynamic table. The last is `localhost:1,[::1]:2` in Huffman code.
    let authorities: [&[u8]; 3] = [
        b"\x41\x17localhost:1,localhost:2",
        b"\x40\x0a:authority\x0ba:1%2Cb:2/c",
        b"\x41\x90\xa0\xe4\x1d\x13\x9d\x09\xb8\x1f\xaf\xfd\xdc\xb8\x1f\xfe\x5c\x17",
    ];
    for authority in authorities {
        run(async {
            let (client, (mut near, far)) = (Client::new().await, tokio::io::duplex(5));
            spawn_local(client.grpc.clone().serve(Box::new(far), false));
            let mut bytes = [&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..], &frame(SETTINGS, 0, 0, b"")].concat();
            for (stream, authority) in [(1, authority), (3, b"\xbe")] {
                let path = [&[4, HEALTH.len() as u8], HEALTH.as_bytes()].concat();
                let fields = [b"\x83\x86", authority, &path, b"\x0f\x10\x10application/grpc"].concat();
                bytes.extend([frame(HEADERS, 4, stream, &fields), frame(DATA, 1, stream, &[0; 5])].concat());
            }
            let (mut input, mut output) = tokio::io::split(&mut near);
            let receive = async {
                let mut answered = 0;
                while answered < 2 {
                    let mut head = [0; 9];
                    input.read_exact(&mut head).await.unwrap();
                    input.read_exact(&mut vec![0; head[2].into()]).await.unwrap();
                    assert_ne!(head[3], RESET, "{authority:?}");
                    answered += u8::from(head[3] == DATA);
                }
            };
            futures_util::future::join(output.write_all(&bytes), receive).await.0.unwrap();
        });
    }
}

#[test]
fn bad_requests_get_their_status_and_write_nothing() {
    run(async {
        let mut client = Client::new().await;
        for (path, bytes, code) in [
            ("/TransactionalKV/PreWrite", framed(&[b""]), Code::Unimplemented),
            (PUT, framed(&[]), Code::InvalidArgument),
            (PUT, framed(&[b""]), Code::InvalidArgument),
            (PUT, framed(&[PAIR, PAIR]), Code::InvalidArgument),
            (PUT, framed(&[b"\x0a\x05k"]), Code::InvalidArgument),
            (PUT, framed(&[PAIR])[..8].to_vec(), Code::InvalidArgument),
            (PUT, framed(&[b"\x0a\x01k\x18\x01"]), Code::Unimplemented),
            (PUT, vec![1, 0, 0, 0, 0], Code::Unimplemented),
            (PUT, vec![0, 255, 255, 255, 255], Code::ResourceExhausted),
            (HEALTH, vec![0, 0, 0, 8, 0], Code::ResourceExhausted),
            (HEALTH, framed(&[KEY]), Code::NotFound),
            (GET, framed(&[b"\x0a\x01k\x20\x01"]), Code::Unimplemented),
            (GET, framed(&[b"\x0a\x01k\x18\x01"]), Code::FailedPrecondition),
            ("/RawKV/RawScanAt", framed(&[b"\x18\x01\x20\x01"]), Code::FailedPrecondition),
            ("/RawKV/RawScanAt", framed(&[b"\x30\x01"]), Code::Unimplemented),
            (WATCH, framed(&[b"\x08\x09"]), Code::OutOfRange),
            (TRANSACT, framed(&[WRITE, COMMIT]), Code::FailedPrecondition),
            (TRANSACT, framed(&[BEGIN, WRITE]), Code::FailedPrecondition),
            (TRANSACT, framed(&[BEGIN, WRITE, b"", COMMIT]), Code::InvalidArgument),
        ] {
            assert_eq!(finish(client.send(path, &bytes, false).await).await.0, code, "{path} {bytes:?}");
        }
        assert_eq!(finish(client.send(PUT, &[0], true).await).await.0, Code::DeadlineExceeded);
        client.metadata.insert("content-type", "text/plain");
        assert_eq!(client.send(PUT, &framed(&[PAIR]), false).await.status(), 415);
        assert_eq!(client.observed.borrow()[..2], [("Unknown", 400), ("RawPut", 400)]);
        assert_eq!(client.memory.records(), 0);
    });
}

#[test]
fn mutated_requests_always_get_a_status() {
    run(async {
        let (client, mut rng) = (Client::new().await, Rng::with_seed(1));
        for _ in 0..500 {
            let path = [PUT, GET, "/RawKV/RawScanAt", TRANSACT][rng.usize(..4)];
            let mut bytes = framed(if path == TRANSACT { &[BEGIN, READ, WRITE, COMMIT] } else { &[PAIR] });
            let place = rng.usize(..bytes.len());
            bytes[place] ^= 1 << rng.u8(..8);
            bytes.truncate(rng.usize(..4 * bytes.len()));
            assert_ne!(finish(client.send(path, &bytes, false).await).await.0, Code::Unknown, "{bytes:?}");
        }
        assert_eq!(client.grpc.memory.used(), 0);
    });
}

#[test]
fn each_operation_needs_its_right() {
    run(async {
        let mut client = Client::new().await;
        let reads = "/RawKV/RawGet /RawKV/RawScanAt /RawKV/RawLatestCommitTS /TransactionalKV/Get /TransactionalKV/Scan \
            /Distribution/GetRoute /Distribution/ListRoutes /Distribution/GetTimestamp /pinion.v1.Routes/Watch";
        let writes = "/RawKV/RawPut /RawKV/RawDelete /TransactionalKV/Put /TransactionalKV/Delete";
        for (others, paths, operation) in [
            (&[Right::Write, Right::Manage], reads, Some(READ)),
            (&[Right::Read, Right::Manage], writes, Some(WRITE)),
            (&[Right::Read, Right::Write], "/Distribution/SplitRange", None),
        ] {
            client.rights.set(others);
            for path in paths.split(' ') {
                assert_eq!(client.call(path, &[KEY]).await.0, Code::PermissionDenied, "{path}");
            }
            if let Some(operation) = operation {
                assert_eq!(
                    client.call(TRANSACT, &[BEGIN, operation, COMMIT]).await.0,
                    Code::PermissionDenied
                );
            }
        }
        for wrong in ["", "Basic dTpw", "Basic dQ==", "Basic !", "Bearer dTpwOnE="] {
            client.metadata.insert("authorization", wrong);
            assert_eq!(client.call(GET, &[KEY]).await.0, Code::Unauthenticated);
            assert_eq!(client.ask(HEALTH, b"").await, b"\x08\x01");
        }
    });
}

#[test]
fn only_a_write_without_effect_is_unavailable() {
    run(async {
        let client = Client::new().await;
        client.ask(PUT, PAIR).await;
        client.memory.failure_percent.set(100);
        for _ in 0..20 {
            let (before, (code, _)) = (client.memory.records(), client.call(PUT, &[PAIR]).await);
            assert_eq!(
                code,
                if client.memory.records() > before { Code::Unknown } else { Code::Unavailable }
            );
        }
        assert_eq!(client.ask(HEALTH, b"").await, b"\x08\x02");
        client.memory.failure_percent.set(0);
        let mut watch = client.send("/grpc.health.v1.Health/Watch", &framed(&[b""]), false).await;
        for status in [b"\x08\x02", b"\x08\x01"] {
            assert_eq!(watch.frame().await.unwrap().unwrap().into_data().unwrap(), framed(&[status]));
        }
    });
}

#[test]
fn a_transaction_commits_or_times_out() {
    run(async {
        let client = Client::new().await;
        let idle = client.send(TRANSACT, &framed(&[BEGIN, WRITE]), true).await;
        let _others = client.grpc.transactions.reserve(OTHER_CALLS_MAX - 1).unwrap();
        assert_eq!(client.call(TRANSACT, &[BEGIN]).await.0, Code::Unavailable);
        assert_eq!(finish(idle).await.0, Code::Aborted);
        let (code, responses) = client.call(TRANSACT, &[BEGIN, READ, WRITE, READ, COMMIT]).await;
        assert_eq!(code, Code::Ok);
        assert_eq!(
            responses[1..],
            [&b""[..], b"", b"\x12\x01v\x18\x01", &numbered(client.last_commit().await, b"")]
        );
    });
}

#[test]
fn a_watch_ends_with_its_client_its_deadline_or_its_rights() {
    run(async {
        let (mut client, request) = (Client::new().await, framed(&[b"\x08\x01"]));
        drop(client.send(WATCH, &request, false).await);
        let revoked = client.send(WATCH, &request, false).await;
        client.metadata.insert("grpc-timeout", "500m");
        let brief = client.send(WATCH, &request, false).await;
        client.grpc.kv.split(1, 1, b"k").await.unwrap();
        let catalog = vec![client.ask("/Distribution/ListRoutes", b"").await];
        assert_eq!(finish(brief).await, (Code::DeadlineExceeded, catalog.clone()));
        assert!(client.grpc.watches.reserve(OTHER_CALLS_MAX - 1).is_ok());
        client.rights.set(&[]);
        assert_eq!(finish(revoked).await, (Code::PermissionDenied, catalog));
    });
}

/// O1
#[test]
fn the_memory_limits_the_unary_calls() {
    run(async {
        assert_eq!(Pool::new(32 << 20).calls().available_permits(), 2048);
        let client = Client::new().await;
        let other_threads = client.grpc.memory.calls().try_acquire_many_owned(4096).unwrap();
        assert_eq!(client.call(GET, &[KEY]).await.0, Code::Unavailable);
        assert_eq!(client.ask(HEALTH, b"").await, b"\x08\x01");
        drop(other_threads);
        client.ask(GET, KEY).await;
    });
}

/// O1
#[test]
fn a_large_message_is_refused_if_the_memory_has_filled_while_it_arrived() {
    run(async {
        let client = Client::new().await;
        let put = framed(&[&[&b"\x0a\x01k\x12\x80\x40"[..], &[0; 8 << 10]].concat()]);
        for (taken_bytes, code) in [(BODIES_BYTES_MAX, Code::Unavailable), (BODIES_BYTES_MAX - 1, Code::Ok)] {
            let parts = stream::iter(Vec::from_iter(put.chunks(5000).map(Bytes::copy_from_slice)));
            let frames = parts.then(async |part| {
                tokio::time::sleep(Duration::from_secs(2)).await;
                Ok(Frame::data(part))
            });
            let others = async {
                tokio::time::sleep(Duration::from_secs(3)).await;
                client.grpc.memory.charge(taken_bytes)
            };
            let (response, _others) = join(client.send_frames(PUT, frames.boxed_local()), others).await;
            assert_eq!(finish(response).await.0, code);
            assert_eq!(client.ask(GET, KEY).await.is_empty(), code != Code::Ok);
        }
    });
}

#[test]
fn only_a_transaction_that_already_holds_data_can_use_the_second_half_of_the_memory() {
    run(async {
        let client = Client::new().await;
        let write = [&b"\x22\x87\x80\x02\x0a\x01k\x12\x80\x80\x02"[..], &[0; 32 << 10]].concat();
        for (first, code) in [(WRITE, Code::Unavailable), (&write, Code::Ok)] {
            let (others, pool) = (Rc::new(Cell::new(None)), client.grpc.memory.clone());
            let (held, rest) = (others.clone(), framed(&[&write, COMMIT]));
            let later = stream::once(async move {
                tokio::time::sleep(Duration::from_secs(1)).await;
                held.set(Some(pool.charge(BODIES_BYTES_MAX / 2)));
                rest
            });
            let parts = stream::iter([framed(&[BEGIN, first])]).chain(later);
            let frames = parts.map(|part| Ok(Frame::data(part.into()))).boxed_local();
            assert_eq!(finish(client.send_frames(TRANSACT, frames).await).await.0, code);
            others.take();
        }
    });
}

#[test]
fn unread_responses_hold_memory_until_the_client_is_disconnected() {
    run(async {
        let client = Client::new().await;
        client.grpc.kv.write(b"k", Some(&vec![0; 1 << 20])).await.unwrap();
        let _others = client.grpc.memory.reserve(BODIES_BYTES_MAX - (1 << 19)).unwrap();
        assert!(client.ask(GET, KEY).await.len() > 1 << 20);
        client.memory.sleep(200_000).await;
        let _unread = client.send(GET, &framed(&[KEY]), false).await;
        assert_eq!(client.call(GET, &[KEY]).await.0, Code::Unavailable);
        assert_eq!(finish(client.send(PUT, &[0, 0, 16, 0, 0], true).await).await.0, Code::Unavailable);
        client.ask(PUT, PAIR).await;
        client.memory.sleep(31_000).await;
        assert!(client.sender.is_closed() && client.grpc.memory.reserve(3 << 19).is_ok());
    });
}

#[test]
fn an_evicted_connection_waits_for_its_transactions_but_not_for_its_watches() {
    run(async {
        let (client, begun) = (Client::evicted_after(Duration::from_secs(10)).await, Instant::now());
        let watch = client.send(WATCH, &framed(&[b"\x08\x01"]), false).await;
        let transaction = client.send(TRANSACT, &framed(&[BEGIN]), true).await;
        assert_eq!(finish(transaction).await.0, Code::Aborted, "it ends only by its own timeout");
        assert!(watch.into_body().collect().await.is_err());
        assert!((30..33).contains(&begun.elapsed().as_secs()));
    });
}

#[test]
fn a_new_connection_is_not_evicted_before_its_first_call() {
    run(async {
        let client = Client::evicted_after(Duration::ZERO).await;
        client.memory.sleep(500).await;
        client.ask(PUT, PAIR).await;
        client.memory.sleep(100).await;
        assert!(client.sender.is_closed());
    });
}

#[test]
fn an_evicted_connection_leaves_time_for_the_response_to_a_short_call() {
    run(async {
        let (connection, begun) = (Connection::new(Pool::new(1 << 20)), Instant::now());
        let calls = async {
            for (start_ms, end_ms) in [(0, 100), (900, 990)] {
                tokio::time::sleep_until(begun + Duration::from_millis(start_ms)).await;
                let _hold = connection.hold();
                tokio::time::sleep_until(begun + Duration::from_millis(end_ms)).await;
            }
        };
        join(calls, connection.released()).await;
        assert!((1490..2000).contains(&begun.elapsed().as_millis()), "{:?}", begun.elapsed());
    });
}

#[test]
fn an_evicted_connection_ends_although_its_client_is_silent() {
    run(async {
        let (client, (_near, far)) = (Client::new().await, tokio::io::duplex(1 << 10));
        let served = spawn_local(client.grpc.clone().serve_until(Box::new(far), false, Box::pin(async {})));
        client.memory.sleep(2000).await;
        assert!(served.is_finished());
    });
}

#[test]
fn a_connection_without_a_call_is_closed() {
    run(async {
        let (client, (_near, far)) = (Client::new().await, tokio::io::duplex(1 << 10));
        let served = spawn_local(client.grpc.clone().serve(Box::new(far), false));
        client.memory.sleep(76_000).await;
        assert!(served.is_finished());
    });
}

#[test]
fn a_server_without_a_password_refuses_web_pages() {
    run(async {
        let mut client =
            Client::connect(Box::new(crate::access::Open), Rights::default(), Duration::MAX).await;
        client.ask(PUT, PAIR).await;
        client.metadata.insert("origin", "https://rebound.test");
        assert_eq!(client.call(GET, &[KEY]).await.0, Code::PermissionDenied);
    });
}
