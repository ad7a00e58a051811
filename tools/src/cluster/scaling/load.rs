//! The skewed load of the demonstration. Each client owns its keys, so it knows what every read must return.

use std::io;
use std::sync::OnceLock;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::time::{Duration, Instant};

use pinion_protocol::resp::reply::Value;

use crate::client::Client;
use crate::cluster::stop_after;
use crate::faults::site::{REQUEST_TIMEOUT, Site};

const CLIENTS: usize = 4;
/// The keys of each client.
const KEYS: usize = 12_000;
const VALUE_BYTES: usize = 1_000;
/// Requests that a client sends at a time.
const PIPELINE: u32 = 50;
/// One of this many requests is a write.
const REQUESTS_PER_WRITE: u8 = 20;
/// After the deletion, the clients are this many times slower.
const SLOWDOWN: u32 = 20;

#[derive(Default)]
pub(super) struct Load {
    /// The clients that have written all their keys.
    filled: AtomicUsize,
    is_deleting: AtomicBool,
    is_over: AtomicBool,
    requests: AtomicU64,
    failure: OnceLock<String>,
}

/// One client, and the version of each of its keys. Version 0 stands for no value.
struct Owner<'a> {
    load: &'a Load,
    number: usize,
    client: Client,
    versions: Vec<u64>,
    expected: Vec<(usize, Value)>,
}

/// A value that does not compress.
fn value_of(version: u64) -> Vec<u8> {
    let mut value = vec![0; VALUE_BYTES];
    fastrand::Rng::with_seed(version).fill(&mut value);
    value
}

impl Load {
    /// Runs `work` while clients send `rate` requests per second to the first `nodes`. Returns the number of requests.
    pub fn run(
        site: &Site,
        nodes: usize,
        rate: u32,
        work: impl FnOnce(&Self) -> Result<(), String>,
    ) -> Result<u64, String> {
        let load = &Self::default();
        let pause = Duration::from_secs(u64::from(PIPELINE) * CLIENTS as u64) / rate;
        let result = std::thread::scope(|scope| {
            for number in 0..CLIENTS {
                scope.spawn(move || {
                    if let Err(error) = load.run_client(site, number, number % nodes, pause) {
                        load.failure.get_or_init(|| format!("client {number}: {error}"));
                    }
                });
            }
            stop_after(&load.is_over, || work(load))
        });
        load.check().and(result).map(|()| load.requests.load(Relaxed))
    }

    pub fn is_filled(&self) -> bool {
        self.filled.load(Relaxed) == CLIENTS
    }

    /// Has the clients delete their keys. They go on reading them at a low rate.
    pub fn delete(&self) {
        self.is_deleting.store(true, Relaxed);
    }

    /// Fails if a client has seen an error or a wrong reply.
    pub fn check(&self) -> Result<(), String> {
        self.failure.get().cloned().map_or(Ok(()), Err)
    }

    fn run_client(&self, site: &Site, number: usize, node: usize, pause: Duration) -> io::Result<()> {
        // Each check concerns one key, so the order across keys does not matter.
        let connect = |node| {
            let mut client = site.connect(node, REQUEST_TIMEOUT)?;
            client.call(&[b"PINION", b"ORDER", b"RELAXED"]).map(|_| client)
        };
        let client = connect(0)?;
        let mut owner = Owner { load: self, number, client, versions: vec![0; KEYS], expected: Vec::new() };
        let (mut rng, mut moves_to, mut has_deleted) =
            (fastrand::Rng::with_seed(number as u64), Some(node), false);
        owner.for_all_keys(pause, |owner, key| owner.write(key, rng.u64(1..)))?;
        self.filled.fetch_add(1, Relaxed);
        while !self.is_over.load(Relaxed) {
            if let Some(client) = moves_to.and_then(|node| connect(node).ok()) {
                (owner.client, moves_to) = (client, None);
            }
            if self.is_deleting.load(Relaxed) && !std::mem::replace(&mut has_deleted, true) {
                owner.for_all_keys(pause, Owner::read)?;
                owner.for_all_keys(pause, |owner, key| owner.write(key, 0))?;
            }
            for _ in 0..PIPELINE {
                // A quarter of the keys gets 63 % of the requests. The hottest key gets 1.1 % of all.
                let key = (rng.f64().powi(3) * KEYS as f64) as usize;
                if rng.u8(..REQUESTS_PER_WRITE) == 0 && !has_deleted {
                    owner.write(key, rng.u64(1..));
                } else {
                    owner.read(key);
                }
            }
            owner.exchange(if has_deleted { SLOWDOWN * pause } else { pause })?;
        }
        Ok(())
    }
}

impl Owner<'_> {
    fn name(&self, key: usize) -> String {
        format!("demo:{}:{key}", self.number)
    }

    fn read(&mut self, key: usize) {
        self.client.push(&[b"GET", self.name(key).as_bytes()]);
        self.expected
            .push((key, Value::Bulk(Some(self.versions[key]).filter(|version| *version > 0).map(value_of))));
    }

    fn write(&mut self, key: usize, version: u64) {
        self.versions[key] = version;
        if version == 0 {
            self.client.push(&[b"DEL", self.name(key).as_bytes()]);
            self.expected.push((key, Value::Int(1)));
        } else {
            self.client.push(&[b"SET", self.name(key).as_bytes(), &value_of(version)]);
            self.expected.push((key, Value::Simple("OK".into())));
        }
    }

    fn for_all_keys(&mut self, pause: Duration, mut request: impl FnMut(&mut Self, usize)) -> io::Result<()> {
        for first in (0..KEYS).step_by(PIPELINE as usize) {
            (first..KEYS.min(first + PIPELINE as usize)).for_each(|key| request(self, key));
            self.exchange(pause)?;
        }
        Ok(())
    }

    /// Sends the requests and checks their replies. It takes at least `time`.
    fn exchange(&mut self, time: Duration) -> io::Result<()> {
        let begun = Instant::now();
        self.client.flush()?;
        for (key, expected) in std::mem::take(&mut self.expected) {
            let reply = self.client.reply()?;
            if reply != expected {
                return Err(io::Error::other(format!(
                    "wrong reply for {}: {:.200}",
                    self.name(key),
                    format!("{reply:?}")
                )));
            }
            self.load.requests.fetch_add(1, Relaxed);
        }
        std::thread::sleep(time.saturating_sub(begun.elapsed()));
        Ok(())
    }
}
