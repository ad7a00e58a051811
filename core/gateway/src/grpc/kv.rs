//! A multi-versioned, ordered key-value store. It needs neither a transport nor a runtime.
//!
//! | Invariant | Kept by |
//! |---|---|
//! | A version is named by its commit timestamp, and never changes. | [`RequestStep::Append`] |
//! | After a read at a timestamp, no version appears at or below it. | [`RequestStep::Timestamp`] in the same request |
//! | A read at a timestamp fails if the collector may have passed it. | the same step |
//! | A tombstone that hides older versions is not removed before them. | `collector` |
//! | A transaction writes only if its reads are still current (T8). | `transaction` |
//!
//! The alternative, the newest value in place beside a separate history, would make each put read first.

mod catalog;
mod collector;
mod format;
mod scan;
mod transaction;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use futures_util::future::join;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::codec::unreadable;
use crate::ordered::{KEY, Ordered};
use crate::pool::{Exhausted, Pool};
use crate::store::{self, Range, Record, RequestStep, Store, stamped, timestamp_of};
pub use catalog::KeyRoute;
pub use format::Version;
use format::{after, prefix, tagged};
pub use scan::{Pair, Scan};
pub use transaction::Transaction;

/// The longest key.
pub const KEY_BYTES_MAX: usize = 4000;
/// The longest value.
pub const VALUE_BYTES_MAX: usize = 1 << 20;
/// How long a timestamp can be read at. All nodes must agree on it.
pub const RETENTION_MS: u64 = 60_000;
/// The scans and listings of routes that run at one time. Others wait.
const SCANS_MAX: usize = 16;

const _: () =
    assert!(2 * KEY_BYTES_MAX + 16 <= store::NAME_BYTES_MAX && VALUE_BYTES_MAX < store::VALUE_BYTES_MAX);

/// Why an operation has failed. Only after [`store::Error::Unknown`] can it have changed keys.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// An argument is wrong.
    #[error("{0}")]
    Invalid(String),
    /// The cluster has not reached the timestamp.
    #[error("timestamp {0} is in the future. Use one from GetTimestamp, or 0 for the newest data")]
    Future(u64),
    /// The timestamp is older than the retention.
    #[error("timestamp {0} is too old: versions are kept for {seconds} seconds. Use a newer one", seconds = RETENTION_MS / 1000)]
    Expired(u64),
    /// A result or a transaction exceeds a limit.
    #[error("{0}")]
    TooLarge(String),
    /// The catalog has this version, and not the expected one.
    #[error("the catalog has version {0}, not the expected one. List the routes again")]
    StaleCatalog(u64),
    /// No route has this id.
    #[error("there is no route {0}. List the routes again")]
    NoRoute(u64),
    /// The node has reached its limit of this resource.
    #[error("the node has reached its limit of {0}. Try again")]
    Overloaded(&'static str),
    /// The cluster has failed the request, or a transaction conflicts.
    #[error(transparent)]
    Store(#[from] store::Error),
}

impl From<Exhausted> for Error {
    fn from(_: Exhausted) -> Self {
        Self::Overloaded("memory for gateways")
    }
}

/// A limited resource of a node.
pub(super) struct Budget(Arc<Semaphore>, &'static str);

impl Budget {
    pub fn new(amount: usize, name: &'static str) -> Self {
        Self(Arc::new(Semaphore::new(amount)), name)
    }

    pub const fn shared(places: Arc<Semaphore>, name: &'static str) -> Self {
        Self(places, name)
    }

    pub fn reserve(&self, amount: usize) -> Result<OwnedSemaphorePermit, Error> {
        let amount = u32::try_from(amount).unwrap_or(u32::MAX);
        self.0.clone().try_acquire_many_owned(amount).map_err(|_| Error::Overloaded(self.1))
    }
}

/// One node's handle of the store.
pub struct Kv {
    /// The keyspace that holds the versions.
    pub ordered: Rc<Ordered>,
    /// [`RETENTION_MS`]. Tests lower it.
    pub retention_ms: Cell<u64>,
    store: Store,
    written: RefCell<collector::Written>,
    memory: Pool,
    scans: Semaphore,
}

fn check_sizes(key: &[u8], value: Option<&[u8]>) -> Result<(), Error> {
    match (key.len(), value.map_or(0, <[u8]>::len)) {
        (1..=KEY_BYTES_MAX, ..=VALUE_BYTES_MAX) => Ok(()),
        (1..=KEY_BYTES_MAX, len) => {
            Err(Error::Invalid(format!("a value has at most {VALUE_BYTES_MAX} bytes, not {len}")))
        }
        (len, _) => Err(Error::Invalid(format!("a key has 1 to {KEY_BYTES_MAX} bytes, not {len}"))),
    }
}

fn append(key: &[u8], value: Option<&[u8]>) -> RequestStep {
    RequestStep::Append { key: KEY.to_vec(), name: prefix(key), value: tagged(value) }
}

/// Takes the result of a request's last step, which is [`RequestStep::Timestamp`].
fn pop_timestamp(found: &mut Vec<Vec<Record>>) -> Result<u64, Error> {
    Ok(timestamp_of(&found.pop().and_then(|mut records| records.pop()).ok_or_else(unreadable)?.0))
}

/// The newest version at or below a timestamp.
fn visible(prefix: &[u8], timestamp: u64) -> Range {
    Range::new(KEY, &stamped(prefix, timestamp), Some(&after(prefix)), 1)
}

impl Kv {
    /// Opens the store. Run [`Kv::maintain`] beside it.
    #[must_use]
    pub fn new(store: Store) -> Self {
        let (memory, ordered) = (store.pool(), Ordered::new(store, "grpc"));
        Self {
            store: ordered.store(),
            ordered,
            retention_ms: Cell::new(RETENTION_MS),
            written: RefCell::default(),
            memory,
            scans: Semaphore::new(SCANS_MAX),
        }
    }

    /// Balances routes and removes old versions, for ever. It runs on every node at the same time.
    pub async fn maintain(&self) {
        join(self.ordered.maintain(), self.collect()).await;
    }

    /// A timestamp above that of every acknowledged write.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn timestamp(&self) -> Result<u64, Error> {
        Ok(self.store.timestamp().await?)
    }

    /// Puts a value, or deletes the key. Returns the commit timestamp.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn write(&self, key: &[u8], value: Option<&[u8]>) -> Result<u64, Error> {
        self.check_write(key, value)?;
        self.commit(&[append(key, value), RequestStep::Timestamp]).await
    }

    fn check_write(&self, key: &[u8], value: Option<&[u8]>) -> Result<(), Error> {
        check_sizes(key, value)?;
        Ok(value.map_or(Ok(()), |_| self.store.check_room())?)
    }

    /// The newest version of a key, or the newest at a timestamp.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn get(&self, key: &[u8], at: Option<u64>) -> Result<Option<Version>, Error> {
        check_sizes(key, None)?;
        let range = visible(&prefix(key), at.unwrap_or(u64::MAX));
        let mut records = match at {
            None => self.store.read(range).await?,
            Some(_) => self.read_at(range, at).await?.1,
        };
        Ok(records.pop().map(Version::decode).transpose()?)
    }

    /// Executes a request that ends in [`RequestStep::Timestamp`], and reports its versions to the collector.
    async fn commit(&self, steps: &[RequestStep]) -> Result<u64, Error> {
        let result = self.store.request(steps).await;
        for step in steps {
            if let (RequestStep::Append { name, value, .. }, Ok(_) | Err(store::Error::Unknown(_))) =
                (step, &result)
            {
                self.written.borrow_mut().note(name, value.len());
            }
        }
        pop_timestamp(&mut result?)
    }

    /// The oldest timestamp that can be read at `now`.
    fn horizon(&self, now: u64) -> u64 {
        now.saturating_sub(self.retention_ms.get() << 16)
    }

    /// Reads records for a snapshot, and returns its timestamp. `None` takes a new snapshot.
    async fn read_at(&self, range: Range, at: Option<u64>) -> Result<(u64, Vec<Record>), Error> {
        let mut found = self.store.request(&[RequestStep::Read(range), RequestStep::Timestamp]).await?;
        let now = pop_timestamp(&mut found)?;
        match at.unwrap_or(now) {
            at if at > now => Err(Error::Future(at)),
            at if at < self.horizon(now) => Err(Error::Expired(at)),
            at => Ok((at, found.pop().unwrap_or_default())),
        }
    }
}
