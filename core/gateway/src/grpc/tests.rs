//! Seeded tests on the host in memory, on virtual time.

mod protocol;
mod transactions;
mod versions;

use std::collections::BTreeMap;
use std::rc::Rc;

use fastrand::Rng;
use futures_util::future::join_all;
use tokio::task::spawn_local;

use super::kv::{Error, Kv, Pair, Scan};
use crate::memory::{Memory, run};
use crate::store::{self, Host as _};

type Model = BTreeMap<Vec<u8>, Vec<u8>>;

/// A node with its background work.
fn node(memory: &Rc<Memory>, piece_records: u32, retention_ms: u64) -> Rc<Kv> {
    let kv = Rc::new(Kv::new(memory.store()));
    kv.ordered.piece_records.set(piece_records);
    kv.retention_ms.set(retention_ms);
    let background = kv.clone();
    spawn_local(async move { background.maintain().await });
    kv
}

fn everything() -> Scan {
    Scan { limit: u64::MAX, ..Scan::default() }
}

fn random_key(rng: &mut Rng) -> Vec<u8> {
    (0..rng.usize(1..4)).map(|_| [0, 1, 255][rng.usize(..3)]).collect()
}

fn random_value(rng: &mut Rng) -> Option<Vec<u8>> {
    (rng.u8(..3) > 0).then(|| vec![rng.u8(..); rng.usize(..3)])
}

fn random_scan(rng: &mut Rng) -> Scan {
    let [start, end] = [(); 2].map(|()| if rng.bool() { random_key(rng) } else { Vec::new() });
    Scan { start, end, limit: 1 << rng.u8(..6), is_reverse: rng.bool(), is_keys_only: rng.u8(..5) == 0 }
}

fn write_model(model: &mut Model, key: &[u8], value: Option<Vec<u8>>) {
    model.remove(key);
    model.extend(value.map(|value| (key.to_vec(), value)));
}

fn scan_model(model: &Model, scan: &Scan) -> Vec<Pair> {
    let mut pairs = Vec::from_iter(model.clone());
    pairs.retain(|(key, _)| *key >= scan.start && (scan.end.is_empty() || *key < scan.end));
    if scan.is_reverse {
        pairs.reverse();
    }
    if scan.is_keys_only {
        pairs.iter_mut().for_each(|(_, value)| value.clear());
    }
    pairs.truncate(scan.limit as usize);
    pairs
}

/// Repeats an operation while it fails without effect.
async fn insist<T>(mut operation: impl AsyncFnMut() -> Result<T, Error>) -> Result<T, Error> {
    loop {
        match operation().await {
            Err(Error::Store(store::Error::Unavailable(_))) => {}
            result => return result,
        }
    }
}

#[test]
fn generated_messages_match_the_proto_files() {
    let sources = concat!(
        include_str!("../../proto/kv.proto"),
        include_str!("../../proto/distribution.proto"),
        include_str!("../../proto/pinion.proto"),
    );
    assert_eq!(
        format!("{:08x}", crc32c::crc32c(sources.as_bytes())),
        include_str!("../../proto/generated/sources.crc32c").trim(),
        "run: cargo run -p pinion-gateway --features generate --example generate"
    );
}
