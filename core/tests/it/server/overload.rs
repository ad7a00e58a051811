//! Resident memory while several kinds of overload fill all budgets at once.

use std::cell::RefCell;
use std::error::Error;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use http_body_util::{BodyExt as _, Full};
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::task::{JoinSet, LocalSet};
use tokio::time::{sleep, timeout};

use super::gateway_memory::{ok, request};
use super::gateways::address_of;
use super::memory::{check_peak_of, get, noise, set, status};
use super::process::{Scratch, Server};

/// An optimized build needs 256 MiB for these loads. This one has more code.
const MEMORY_MIB: u64 = 320;
/// Together, these rows are larger than the pool.
const ROWS: usize = 60_000;
const ROW_BYTES: usize = 3000;

type Outcome = Result<(), Box<dyn Error>>;

fn random() -> usize {
    thread_local!(static RNG: RefCell<fastrand::Rng> = const { RefCell::new(fastrand::Rng::with_seed(1)) });
    RNG.with_borrow_mut(|rng| rng.usize(..))
}

/// Starts a server, and fills its cache.
fn start_full(scratch: &Scratch, gateway_flags: &[&str]) -> Server {
    let hard = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: hard, maximum: hard })
        .expect("the soft limit can be raised");
    let (cpu, memory) = (super::cpus(1).expect("a CPU"), format!("{MEMORY_MIB}MiB"));
    let server = Server::start(scratch, &[&["--cores", &cpu, "--memory", &memory], gateway_flags].concat());
    let (mut client, mut rng) = (server.connect(), fastrand::Rng::with_seed(1));
    let text = String::from_iter((0..1 << 20).map(|_| rng.alphanumeric()));
    for words in [3, 2] {
        for first in (0..ROWS).step_by(100) {
            for row in first..first + 100 {
                let value = &text[rng.usize(..text.len() - ROW_BYTES)..][..ROW_BYTES];
                client.send(&[if words == 3 { "SET" } else { "GET" }, &row.to_string(), value][..words]);
            }
            (0..100).for_each(|_| drop(client.receive().expect("it answers")));
        }
    }
    server
}

/// Sends a request, and never reads.
async fn stall(address: SocketAddr, request: Vec<u8>) -> TcpStream {
    let mut stream = TcpStream::connect(address).await.expect("it listens");
    // The server may close a connection that holds too much.
    let _ = stream.write_all(&request).await;
    stream
}

/// Sends a request again and again, and counts the replies whose first line begins with `success`.
async fn repeat(address: SocketAddr, request: &[u8], success: &str, successes: &Semaphore) -> Outcome {
    let (mut stream, mut line) = (BufReader::new(TcpStream::connect(address).await?), String::new());
    loop {
        stream.write_all(request).await?;
        line.clear();
        stream.read_line(&mut line).await?;
        successes.add_permits(line.starts_with(success).into());
        if !line.starts_with(['+', '-']) {
            return Ok(());
        }
    }
}

/// A gRPC message with a key and a value.
fn put_message(key: u32, value: &[u8]) -> Bytes {
    let len = value.len();
    let head = [
        &[0x0a, 4][..],
        &key.to_be_bytes(),
        &[0x12, len as u8 | 128, (len >> 7) as u8 | 128, (len >> 14) as u8],
    ];
    let message = [&head.concat(), value].concat();
    [&[0][..], &(message.len() as u32).to_be_bytes(), &message].concat().into()
}

/// Keeps some puts running on one connection.
async fn put(address: SocketAddr, value: &[u8], streams: usize, successes: &Semaphore) -> Outcome {
    let stream = TokioIo::new(TcpStream::connect(address).await?);
    let (sender, connection) = http2::handshake(TokioExecutor::new(), stream).await?;
    tokio::spawn(connection);
    let call = async |_| -> Outcome {
        loop {
            let request = hyper::Request::post("http://localhost/RawKV/RawPut")
                .header("content-type", "application/grpc")
                .body(Full::new(put_message(random() as u32, value)))?;
            let body = sender.clone().send_request(request).await?.into_body().collect().await?;
            match body.to_bytes().is_empty() {
                true => sleep(Duration::from_millis(20)).await,
                false => successes.add_permits(1),
            }
        }
    };
    join_all((0..streams).map(call)).await.into_iter().collect()
}

/// Starts clients that connect again when the server closes their connections.
/// The result waits until the server has accepted so many of their requests, and then ends them.
fn spawn(
    (clients, requests): (usize, u32),
    client: impl AsyncFn(&Semaphore) -> Outcome + 'static,
) -> impl Future<Output = ()> {
    let (client, successes) = (Rc::new(client), Rc::new(Semaphore::new(0)));
    let mut tasks = JoinSet::new();
    for _ in 0..clients {
        let (client, successes) = (client.clone(), successes.clone());
        tasks.spawn_local(async move {
            loop {
                let _ = client(&successes).await;
                sleep(Duration::from_millis(50)).await;
            }
        });
    }
    async move {
        let served = timeout(Duration::from_secs(120), successes.acquire_many(requests)).await;
        assert!(served.is_ok(), "fewer than {requests} requests of {clients} clients were accepted");
        drop(tasks);
    }
}

/// Fills the budgets for replies, incomplete commands, proposals and dirty rows.
async fn overload_cores(address: SocketAddr) {
    let value = Rc::new(noise(1));
    let writes = spawn((200, 1500), async move |successes| {
        let key = format!("large:{}", random());
        repeat(address, &set(&key, &value[..100_000]), "+OK", successes).await
    });
    let mut readers = Vec::new();
    for _ in 0..100 {
        let reads = (0..3000).flat_map(|_| get(&(random() % ROWS).to_string()));
        readers.push(stall(address, reads.collect()).await);
    }
    writes.await;
}

fn run(load: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    LocalSet::new().block_on(&runtime, load);
}

/// O1
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn slow_readers_and_large_writers_together_stay_within_the_memory() {
    let scratch = Scratch::new("mixed-overload");
    let server = start_full(&scratch, &[]);
    run(overload_cores(server.address));
    check_peak_of(&server, MEMORY_MIB, "readers and writers");
    assert_eq!(status(&server, "THP_enabled"), 0, "a small budget has no room for huge pages");
}

/// O1
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn overloaded_gateways_and_cores_together_stay_within_the_memory() {
    let scratch = Scratch::new("mixed-gateway-overload");
    let server = start_full(&scratch, &["--s3-port", "0", "--grpc-port", "0"]);
    let (s3, grpc) = (address_of(&server, "s3"), address_of(&server, "grpc"));
    ok(s3, &request("PUT /data", "", ""));
    ok(s3, &request("PUT /data/large", "", &"x".repeat(16 << 20)));
    run(async {
        let mut downloads = Vec::new();
        for _ in 0..340 {
            downloads.push(stall(s3, request("GET /data/large", "", "").into_bytes()).await);
        }
        let (upload, value) = (request("PUT /data/new", "", &"x".repeat(1 << 20)), noise(2));
        let uploads =
            spawn((30, 3), async move |done| repeat(s3, upload.as_bytes(), "HTTP/1.1 200", done).await);
        let large = spawn((100, 10), async move |done| put(grpc, &value[..500_000], 2, done).await);
        let small = spawn((100, 10_000), async move |done| put(grpc, &[0; 100], 128, done).await);
        overload_cores(server.address).await;
        large.await;
        small.await;
        drop(downloads);
        uploads.await;
    });
    check_peak_of(&server, MEMORY_MIB, "all clients");
}
