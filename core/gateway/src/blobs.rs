//! Large immutable values, whose bytes stay out of the Raft log. `docs/internals/gateways.md` describes the
//! design.
//!
//! A *blob* is one file on each of its *holders*, or on a *stand-in* for a holder that has failed.
//! Only a few small records describe it. Its life is: [`Blobs::put`], [`Blob::claim`] in the transaction that
//! stores the reference, and [`release`] in the one that drops it. A blob has one reference. A blob that is never
//! claimed is deleted by itself.
//!
//! | Invariant | Kept by |
//! |---|---|
//! | A blob has a record from before its first byte until its files may be deleted. | `upload`, `collect` |
//! | An upload ends only when a majority of its copies is synced on current members. | `upload` |
//! | An upload is either claimed or cancelled. | both delete its lease in a transaction |
//! | A node deletes a live blob only after enough higher-ranked nodes have verified all its copies. | `repair` |
//! | A released blob stays for the grace period, and while an older snapshot is pinned. | `collect` |

mod collect;
mod download;
pub mod format;
mod liveness;
pub mod memory;
mod peer;
mod ranking;
mod repair;
mod roster;
#[cfg(test)]
mod tests;
mod upload;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::pin::pin;
use std::rc::Rc;

use bytes::Bytes;
use futures_util::future::{Either, LocalBoxFuture, join5, select};
use tokio::sync::Semaphore;

use crate::codec::stored;
use crate::pool::Pool;
use crate::store::{Error, Store};
pub use collect::release;
use format::{CHUNK_BYTES, FRAME_BYTES, STORED_FRAME_BYTES};
pub use peer::{Call, MESSAGE_BYTES_MAX};
pub use roster::{Health, Member, Placement, View};

/// The chunks of uploads that a node stores at a time, and those of downloads that it reads. Further ones wait.
/// A transfer that waits for its client is not among them.
pub const TRANSFERS_MAX: usize = 64;

stored! {
    /// The reference to a blob. It has the blob's encryption key, so it must not be logged or shown.
    pub struct Blob {
        /// A random number.
        pub id: u128,
        /// Its length in bytes.
        pub size: u64,
        /// 32 random bytes.
        pub key: Vec<u8>,
    }
}

/// A file of a [`Volume`]: the id of a blob, and whether the file is complete.
pub type File = (u128, bool);

/// The blob files of one node.
pub trait Volume {
    /// Writes into the partial file of a blob, and syncs it. Fails if that would leave a hole. With `is_last`,
    /// the file then becomes the complete one, durably.
    fn write(&self, id: u128, offset: u64, bytes: Bytes, is_last: bool)
    -> LocalBoxFuture<'_, io::Result<()>>;

    /// Reads exactly `len` bytes of a complete file.
    fn read(&self, id: u128, offset: u64, len: usize) -> LocalBoxFuture<'_, io::Result<Bytes>>;

    /// Deletes a file if it exists.
    fn delete(&self, file: File) -> LocalBoxFuture<'_, io::Result<()>>;

    /// The files whose ids begin with this byte.
    fn list(&self, section: u8) -> LocalBoxFuture<'_, io::Result<BTreeSet<File>>>;

    /// The memory for the chunks of transfers. It is not that of requests, so slow clients cannot keep those out.
    fn pool(&self) -> Pool {
        Pool::new(crate::http::BODIES_BYTES_MAX)
    }
}

/// What the blob store needs from its node, besides records and files.
pub trait Cluster {
    /// What the node knows of the members, once it knows them.
    fn view(&self) -> Option<View>;

    /// Passes a call to [`Blobs::answer`] of the node at an address.
    fn call<'a>(&'a self, address: &'a str, call: Call) -> LocalBoxFuture<'a, Result<Bytes, String>>;

    /// The timestamp of the oldest snapshot that a backup has pinned.
    fn oldest_snapshot(&self) -> LocalBoxFuture<'_, Result<Option<u64>, Error>>;

    /// Takes the newest state of all nodes.
    fn report(&self, health: Health);

    /// The silence after which the files of a node are copied to other nodes. `None` disables that.
    fn dead_after_ms(&self) -> Option<u64> {
        None
    }

    /// The id of the key with which this node encrypts its records.
    fn encryption_key(&self) -> Option<String> {
        None
    }

    /// Takes the id of this node's key if no file waits for a new key, and otherwise `None`.
    fn report_rekeyed(&self, _key: Option<String>) {}
}

/// The settings of one node.
#[derive(Clone, Debug)]
pub struct Options {
    /// The node's id.
    pub node: u64,
    /// Where other nodes call it.
    pub address: String,
    /// How long a released blob can still be read.
    pub grace_ms: u64,
}

/// The blob store of one node.
pub struct Blobs {
    store: Store,
    volume: Rc<dyn Volume>,
    cluster: Rc<dyn Cluster>,
    options: Options,
    roster: RefCell<Rc<roster::Roster>>,
    /// The version of the roster by which the newest pass decides what this node keeps.
    pass_version: Cell<Option<u64>>,
    /// The local files that could not be read.
    damaged: RefCell<BTreeSet<u128>>,
    /// When a call to a node last timed out.
    suspects: RefCell<BTreeMap<u64, u64>>,
    /// What the probes have found.
    failures: RefCell<BTreeMap<u64, liveness::Failure>>,
    /// Whether the newest pass could not write a file.
    is_full: Cell<bool>,
    /// Whether the last poll of the roster failed.
    is_cut_off: Cell<bool>,
    memory: Pool,
    uploads: Semaphore,
    downloads: Semaphore,
}

impl Blobs {
    /// Run [`Blobs::maintain`] beside it.
    pub fn new(store: Store, volume: Rc<dyn Volume>, cluster: Rc<dyn Cluster>, options: Options) -> Rc<Self> {
        Rc::new(Self {
            memory: volume.pool(),
            store,
            volume,
            cluster,
            options,
            roster: RefCell::default(),
            pass_version: Cell::new(None),
            damaged: RefCell::default(),
            suspects: RefCell::default(),
            failures: RefCell::default(),
            is_full: Cell::new(false),
            is_cut_off: Cell::new(false),
            uploads: Semaphore::new(TRANSFERS_MAX),
            downloads: Semaphore::new(TRANSFERS_MAX),
        })
    }

    /// Follows the members, repairs, moves and verifies files, and collects garbage, for ever.
    pub fn maintain(&self) -> LocalBoxFuture<'_, ()> {
        Box::pin(async {
            join5(self.follow_members(), self.probe_members(), self.repair(), self.scrub(), self.collect())
                .await;
        })
    }

    #[cfg(feature = "s3")]
    pub(crate) const fn node(&self) -> u64 {
        self.options.node
    }

    #[cfg(feature = "s3")]
    pub(crate) fn cluster(&self) -> &dyn Cluster {
        &*self.cluster
    }

    #[cfg(feature = "s3")]
    pub(crate) fn chunk_memory_bytes(&self) -> usize {
        self.memory.bytes_max()
    }

    /// The result of `work`, unless it takes too long.
    async fn within<T>(&self, millis: u64, work: impl Future<Output = T>) -> Option<T> {
        match select(pin!(work), self.store.sleep(millis)).await {
            Either::Left((result, _)) => Some(result),
            Either::Right(_) => None,
        }
    }

    /// The stored bytes that a transfer may move next. A slow client holds them, so they shrink to one frame
    /// as the pool fills.
    fn chunk_bytes(&self) -> u64 {
        let spare = self.memory.bytes_max().saturating_sub(self.memory.used()) as u64;
        ((spare / 16 / FRAME_BYTES).max(1) * STORED_FRAME_BYTES).min(CHUNK_BYTES)
    }
}
