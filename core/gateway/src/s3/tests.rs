//! Three gateways on one store in memory, on virtual time.

mod access;
mod cors;
mod defaults;
mod faults;
mod forms;
mod lifecycle;
mod objects;
mod parsers;
mod rekey;
mod tags;
mod uploads;

use std::cell::Cell;

use futures_util::future::{join, join_all};
use futures_util::stream::{self, Stream, StreamExt as _};
use http_body_util::{BodyExt as _, Full, StreamBody};
use hyper::body::Frame;
use tokio::task::spawn_local;

use super::*;
use crate::access::{Caller, Right};
use crate::blobs::memory::Network;
use crate::memory::{Memory, run};
use crate::ordered::KEY;
use crate::store::{Host as _, Range};

const SECRET: &str = "0123456789abcdef";
const MIB: usize = 1 << 20;

type Pairs<'a> = &'a [(&'a str, &'a str)];

/// Loopback is open. Elsewhere, the keys `reader` and `writer` have rights on the bucket `bkt`.
struct Users;

impl Directory for Users {
    fn anyone(&self) -> Option<Caller> {
        Some(Caller::unrestricted())
    }

    fn find(&self, key_id: &str) -> Option<(String, Caller)> {
        let rights: &[Right] = match key_id {
            "reader" => &[Right::Read],
            "writer" => &[Right::Read, Right::Write],
            _ => return None,
        };
        let judge = move |right, resource: &str| rights.contains(&right) && resource == "s3:bkt";
        Some((SECRET.to_owned(), Caller::new(key_id.to_owned(), judge)))
    }

    fn login(&self, _: &[u8], _: &[u8]) -> Option<Caller> {
        None
    }
}

struct World {
    memory: Rc<Memory>,
    network: Rc<Network>,
    nodes: [Rc<S3>; 3],
}

struct Answer {
    status: u16,
    headers: hyper::HeaderMap,
    body: Bytes,
}

impl Answer {
    fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", |value| value.to_str().unwrap())
    }

    /// The text after each occurrence of a start tag.
    fn all(&self, tag: &str) -> Vec<String> {
        let text = String::from_utf8_lossy(&self.body);
        text.split(&format!("<{tag}>"))
            .skip(1)
            .map(|rest| rest.split('<').next().unwrap().to_owned())
            .collect()
    }

    /// The error code, or else the status.
    fn code(&self) -> String {
        self.all("Code").pop().unwrap_or_else(|| self.status.to_string())
    }
}

fn content(size: usize) -> Vec<u8> {
    let mut bytes = vec![0; size];
    fastrand::Rng::with_seed(size as u64).fill(&mut bytes);
    bytes
}

fn escaped(text: &str) -> String {
    percent_encoding::utf8_percent_encode(text, crate::signature::RESERVED_IN_PATH).to_string()
}

/// `line` has a method and a URI. Unless the headers name a host, it is a request of the open server's user.
fn build<B>(line: &str, headers: Pairs<'_>, body: B) -> hyper::Request<B> {
    let (method, uri) = line.split_once(' ').unwrap();
    let mut request = hyper::Request::builder().method(method).uri(uri);
    if headers.iter().all(|(name, _)| *name != "host") {
        request = request.header("host", "localhost").header("authorization", "any");
    }
    headers
        .iter()
        .fold(request, |request, (name, value)| request.header(*name, value.as_bytes()))
        .body(body)
        .unwrap()
}

impl World {
    /// It has the bucket `bkt`.
    async fn new(seed: u64) -> Self {
        println!("seed {seed}");
        let (memory, network) = (Memory::new(seed), Network::new(3));
        let nodes = [0, 1, 2].map(|node| {
            let (blobs, domains) = (network.start(node, memory.store()), vec!["S3.test".to_owned()]);
            let s3 = S3::new(memory.store(), blobs.clone(), domains, Box::new(Users), Box::new(|_, _, _| {}));
            let background = s3.clone();
            spawn_local(async move { join(blobs.maintain(), background.maintain()).await });
            s3
        });
        let world = Self { memory, network, nodes };
        world.memory.sleep(2500).await;
        world.ok("PUT /bkt", &[], b"").await;
        world
    }

    fn random(&self, bound: usize) -> usize {
        self.memory.store().random_below(bound as u64) as usize
    }

    /// Asks a random node. A body that breaks off has status 599.
    async fn send(&self, request: hyper::Request<impl hyper::body::Body<Data = Bytes> + 'static>) -> Answer {
        let (head, body) = self.nodes[self.random(3)].handle(request).await.into_parts();
        let (status, body) =
            body.collect().await.map_or((599, Bytes::new()), |body| (head.status.as_u16(), body.to_bytes()));
        Answer { status, headers: head.headers, body }
    }

    async fn ask(&self, line: &str, headers: Pairs<'_>, body: &[u8]) -> Answer {
        self.send(build(line, headers, Full::new(Bytes::copy_from_slice(body)))).await
    }

    async fn stream(&self, line: &str, pieces: impl Stream<Item = Result<Bytes, ()>> + 'static) -> Answer {
        self.send(build(line, &[], StreamBody::new(pieces.map(|piece| piece.map(Frame::data))))).await
    }

    async fn ok(&self, line: &str, headers: Pairs<'_>, body: &[u8]) -> Answer {
        let answer = self.ask(line, headers, body).await;
        assert!(answer.status < 300, "{line}: {:?}", answer.body);
        answer
    }

    async fn expect(&self, line: &str, headers: Pairs<'_>, body: &[u8], code: &str) {
        assert_eq!(self.ask(line, headers, body).await.code(), code, "{line} {headers:?}");
    }

    /// Creates a multipart upload, and returns its URI.
    async fn begin(&self, path: &str, headers: Pairs<'_>) -> String {
        let created = self.ok(&format!("POST {path}?uploads"), headers, b"").await;
        format!("{path}?uploadId={}", created.all("UploadId")[0])
    }

    /// Waits until the sweep and the collector have left no record and no file.
    async fn expect_empty(&self) {
        for _ in 0..100 {
            self.memory.sleep(20_000).await;
            let records = self.nodes[0].store.read(Range::prefixed(KEY, b"", 1)).await.unwrap();
            if records.is_empty() && self.network.files.borrow().is_empty() {
                return;
            }
        }
        panic!("records or {} files are left", self.network.files.borrow().len());
    }
}

fn completion(parts: &[(u64, &str)]) -> Vec<u8> {
    let parts = parts
        .iter()
        .map(|(number, etag)| format!("<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>"));
    format!("<CompleteMultipartUpload>{}</CompleteMultipartUpload>", String::from_iter(parts)).into()
}
