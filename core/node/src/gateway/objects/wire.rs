//! Carries the calls between blob stores, with the TLS of the peer ports.
//!
//! A connection has one call at a time. A call and its answer each have two `u32` lengths, a head and a body.
//! The head of an answer is empty, or a minus sign and the text of an error.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{Either, select};
use pinion_config::Live;
use pinion_gateway::blobs::{Blobs, Call, MESSAGE_BYTES_MAX};
use pinion_gateway::pool::Pool;
use pinion_gateway::service::Socket;
use pinion_mesh::publish::Published;
use pinion_protocol::endpoint::Endpoint;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use crate::gateway::permits::Eviction;

/// The calls of other nodes that a node holds in memory.
const CALLS_MAX: usize = 64;
const HEAD_BYTES_MAX: usize = 4096;
/// The idle connections that a node keeps to all others.
const IDLE_MAX: usize = 128;
/// The callee closes a connection that completes no call in this time.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);

async fn send(stream: &mut Socket, head: &[u8], body: &[u8]) -> io::Result<()> {
    let lengths = [head, body].map(|part| (part.len() as u32).to_le_bytes());
    stream.write_all(&[lengths.as_flattened(), head].concat()).await?;
    stream.write_all(body).await?;
    stream.flush().await
}

async fn receive(stream: &mut Socket, lengths: u64) -> io::Result<(Vec<u8>, Bytes)> {
    let (head, body) = (lengths as u32 as usize, (lengths >> 32) as usize);
    if head > HEAD_BYTES_MAX || body > MESSAGE_BYTES_MAX {
        return Err(io::Error::new(ErrorKind::InvalidData, "it speaks another protocol"));
    }
    let (mut head, mut body) = (vec![0; head], vec![0; body]);
    stream.read_exact(&mut head).await?;
    stream.read_exact(&mut body).await?;
    Ok((head, body.into()))
}

/// Answers other nodes.
pub(super) struct Callee {
    blobs: Rc<Blobs>,
    pool: Pool,
    calls: Semaphore,
}

impl Callee {
    pub fn new(blobs: Rc<Blobs>, pool: Pool) -> Self {
        Self { blobs, pool, calls: Semaphore::new(CALLS_MAX) }
    }

    /// Answers the calls on a connection. An eviction waits for the first call, because a caller repeats only later ones.
    pub async fn answer(self: Rc<Self>, mut stream: Socket, mut eviction: Eviction) {
        let mut head = timeout(CALL_TIMEOUT, stream.read_u64_le()).await;
        while let Ok(Ok(lengths)) = head
            && let Ok(Ok(())) = timeout(CALL_TIMEOUT, self.answer_one(&mut stream, lengths)).await
            && let Either::Right((next, _)) =
                select(&mut eviction, pin!(timeout(CALL_TIMEOUT, stream.read_u64_le()))).await
        {
            head = next;
        }
    }

    async fn answer_one(&self, stream: &mut Socket, lengths: u64) -> io::Result<()> {
        let _permit = self.calls.acquire().await;
        let (head, body) = receive(stream, lengths).await?;
        let mut memory = self.pool.charge(body.len());
        match self.blobs.answer(Call { head, body }).await {
            Ok(body) => {
                memory.charge(body.len());
                send(stream, b"", &body).await
            }
            Err(why) => send(stream, format!("-{why}").as_bytes(), b"").await,
        }
    }
}

/// Calls other nodes.
pub(super) struct Dialer {
    live: Published<Live>,
    idle: RefCell<VecDeque<(String, Socket)>>,
}

impl Dialer {
    pub fn new(live: Published<Live>) -> Self {
        Self { live, idle: RefCell::default() }
    }

    async fn connect(&self, address: &str) -> io::Result<Socket> {
        let endpoint: Endpoint = address.parse().map_err(io::Error::other)?;
        let addresses = match endpoint.clone() {
            Endpoint::Ip(address) => vec![address],
            Endpoint::Name(name, port) => {
                let ips =
                    tokio::task::spawn_blocking(move || pinion_runtime::resolver::lookup(&name)).await??;
                ips.into_iter().map(|ip| SocketAddr::new(ip, port)).collect()
            }
        };
        let stream = TcpStream::connect(&addresses[..]).await?;
        stream.set_nodelay(true)?;
        let Some(identity) = self.live.newest().tls.node_identity.clone() else {
            return Ok(Box::new(stream));
        };
        let (config, name) = identity.dialing_to(&endpoint).map_err(io::Error::other)?;
        Ok(Box::new(TlsConnector::from(config).connect(name, stream).await?))
    }

    async fn exchange(
        &self,
        address: &str,
        mut stream: Socket,
        call: &Call,
    ) -> io::Result<Result<Bytes, String>> {
        send(&mut stream, &call.head, &call.body).await?;
        let lengths = stream.read_u64_le().await?;
        let (head, body) = receive(&mut stream, lengths).await?;
        let idle = &mut *self.idle.borrow_mut();
        idle.push_front((address.to_owned(), stream));
        idle.truncate(IDLE_MAX);
        Ok(head.get(1..).map_or(Ok(body), |why| Err(String::from_utf8_lossy(why).into_owned())))
    }

    pub async fn call(&self, address: &str, call: Call) -> Result<Bytes, String> {
        let position = self.idle.borrow().iter().position(|(other, _)| other == address);
        // The callee may have closed it. Every call can be repeated.
        if let Some((_, stream)) = position.and_then(|position| self.idle.borrow_mut().remove(position))
            && let Ok(answer) = self.exchange(address, stream, &call).await
        {
            return answer;
        }
        let answer = async { self.exchange(address, self.connect(address).await?, &call).await };
        answer.await.map_err(|error| format!("cannot reach its s3-peer-port at {address}: {error}"))?
    }
}
