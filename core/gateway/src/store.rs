//! Records, and transactions on them.
//!
//! A *record* is a value under a *key* and a *name*. The key is hashed to a slot, and is the unit of routing
//! and locking. The records of one key are ordered by their names. Keys cannot be listed, and need not be created.
//!
//! A [request](Host::execute) is a list of steps that the cluster executes atomically. It costs one log entry
//! if all its keys are in one group, and a two-phase commit otherwise. A [`Transaction`] is built from requests.

mod signals;
mod transaction;
mod turns;

use std::rc::Rc;

use futures_util::future::LocalBoxFuture;

use crate::pool::{Exhausted, Pool};
pub use signals::{Signals, Watch};
pub use transaction::Transaction;
pub use turns::{Turn, Turns};

/// The longest key.
pub const KEY_BYTES_MAX: usize = 1 << 10;
/// The longest name.
pub const NAME_BYTES_MAX: usize = 8 << 10;
/// The longest value.
pub const VALUE_BYTES_MAX: usize = 2 << 20;
/// The keys, names and written values of one request.
pub const REQUEST_BYTES_MAX: usize = 15 << 20;
/// The most steps of one request.
pub const STEPS_MAX: usize = 20_000;

/// A name and its value.
pub type Record = (Vec<u8>, Vec<u8>);

/// Consecutive records of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Range {
    /// The key.
    pub key: Vec<u8>,
    /// The first name.
    pub from: Vec<u8>,
    /// The name after the last one. `None` if there is no bound.
    pub to: Option<Vec<u8>>,
    /// Whether it is read from its end.
    pub is_reverse: bool,
    /// It ends after this many records.
    pub count_max: u32,
    /// It ends after the record with which its names and values reach this size.
    pub bytes_max: u32,
}

impl Range {
    /// One record. It is read with a point lookup.
    #[must_use]
    pub fn one(key: &[u8], name: &[u8]) -> Self {
        Self { to: Some([name, &[0]].concat()), ..Self::new(key, name, None, 1) }
    }

    /// At most `count_max` records from `from` up to but excluding `to`, and about 1 MiB.
    #[must_use]
    pub fn new(key: &[u8], from: &[u8], to: Option<&[u8]>, count_max: u32) -> Self {
        let (key, from, to) = (key.to_vec(), from.to_vec(), to.map(<[u8]>::to_vec));
        Self { key, from, to, is_reverse: false, count_max, bytes_max: 1 << 20 }
    }

    /// The same for the names that begin with `prefix`.
    #[must_use]
    pub fn prefixed(key: &[u8], prefix: &[u8], count_max: u32) -> Self {
        Self::new(key, prefix, prefix_end(prefix).as_deref(), count_max)
    }

    /// Whether further records may follow those that it has returned.
    #[must_use]
    pub fn is_cut(&self, records: &[Record]) -> bool {
        let bytes: usize = records.iter().map(|(name, value)| name.len() + value.len()).sum();
        records.len() >= self.count_max as usize || bytes >= self.bytes_max as usize
    }
}

/// The smallest name that is greater than all which begin with `prefix`.
#[must_use]
pub fn prefix_end(prefix: &[u8]) -> Option<Vec<u8>> {
    let last = prefix.iter().rposition(|&byte| byte < u8::MAX)?;
    Some([&prefix[..last], &[prefix[last] + 1]].concat())
}

/// A part of a request. Each step sees the writes of those before it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RequestStep {
    /// Returns the records of a range.
    Read(Range),
    /// Fails the request with [`Error::Conflict`], unless a read of the range returns exactly these records.
    /// Only a fingerprint of them is sent.
    Expect(Range, Vec<Record>),
    /// Fails the request with [`Error::Conflict`], unless the cluster has reached this Unix time in milliseconds.
    /// The cluster's time follows the clocks of a majority, so one wrong clock cannot advance it.
    ExpectTime(u64),
    /// Writes a record, or deletes it.
    Write {
        /// The key.
        key: Vec<u8>,
        /// The name.
        name: Vec<u8>,
        /// `None` deletes the record.
        value: Option<Vec<u8>>,
    },
    /// Returns the *timestamp* of the request, as one record whose name [`timestamp_of`] takes.
    ///
    /// The cluster's oracle issues it. It is unique, and its upper 48 bits count milliseconds. The request sees
    /// all writes to its keys that have a lower timestamp, and all later writes to them have a higher one.
    /// A request that only reads takes shared locks for that, so it is slower with this step.
    Timestamp,
    /// Writes a record whose name is [`stamped`] with the timestamp of the request.
    Append {
        /// The key.
        key: Vec<u8>,
        /// The name without the timestamp.
        name: Vec<u8>,
        /// The value.
        value: Vec<u8>,
    },
    /// Moves the records of a range to another key. Fails the request with [`Error::Conflict`] if the
    /// range [is cut](Range::is_cut).
    Move(Range, Vec<u8>),
}

/// A name followed by the 8 inverted bytes of a timestamp, so that newer records sort first.
#[must_use]
pub fn stamped(name: &[u8], timestamp: u64) -> Vec<u8> {
    [name, &(!timestamp).to_be_bytes()].concat()
}

/// The timestamp at the end of a [`stamped`] name. 0 if the name is too short for one.
#[must_use]
pub fn timestamp_of(name: &[u8]) -> u64 {
    name.last_chunk().map_or(0, |bytes| !u64::from_be_bytes(*bytes))
}

/// The milliseconds of a timestamp. They never go back, but can differ from Unix time.
#[must_use]
pub const fn millis_of(timestamp: u64) -> u64 {
    timestamp >> 16
}

impl RequestStep {
    /// Writes a record.
    #[must_use]
    pub fn put(key: &[u8], name: &[u8], value: Vec<u8>) -> Self {
        Self::Write { key: key.to_vec(), name: name.to_vec(), value: Some(value) }
    }

    /// Deletes a record.
    #[must_use]
    pub fn delete(key: &[u8], name: &[u8]) -> Self {
        Self::Write { key: key.to_vec(), name: name.to_vec(), value: None }
    }

    /// Writes a record under a name and the timestamp of the request.
    #[must_use]
    pub fn append(key: &[u8], name: &[u8], value: Vec<u8>) -> Self {
        Self::Append { key: key.to_vec(), name: name.to_vec(), value }
    }

    /// Whether it changes records.
    #[must_use]
    pub const fn writes(&self) -> bool {
        matches!(self, Self::Write { .. } | Self::Append { .. } | Self::Move(..))
    }

    /// What it sends, unless a part of it is too long.
    fn bytes(&self) -> Option<usize> {
        /// The lengths, the flags and a fingerprint.
        const FRAME_BYTES: usize = 64;
        let (key, names, value) = match self {
            Self::ExpectTime(_) | Self::Timestamp => return Some(FRAME_BYTES),
            Self::Append { key, name, value } => (key, [name.len() + 9, 0], value.len()),
            Self::Read(range) | Self::Expect(range, _) | Self::Move(range, _) => {
                (&range.key, [range.from.len(), range.to.as_ref().map_or(0, Vec::len)], 0)
            }
            Self::Write { key, name, value } => {
                (key, [name.len() + 1, 0], value.as_ref().map_or(0, Vec::len))
            }
        };
        let fits = key.len() <= KEY_BYTES_MAX
            && names[0].max(names[1]) <= NAME_BYTES_MAX + 1
            && value <= VALUE_BYTES_MAX;
        fits.then(|| FRAME_BYTES + key.len() + names[0] + names[1] + value)
    }
}

/// Why a request has failed. Only after [`Error::Unknown`] can it have had an effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// An expectation has failed, or a transaction has met too many conflicts.
    #[error("the request conflicts with others. Try again")]
    Conflict,
    /// It exceeds a limit of this module.
    #[error("the request is too large for one transaction")]
    TooLarge,
    /// The cluster cannot serve it now.
    #[error("{0}")]
    Unavailable(String),
    /// It may have been applied.
    #[error("the outcome of the request is unknown: {0}")]
    Unknown(String),
}

impl From<Exhausted> for Error {
    fn from(error: Exhausted) -> Self {
        Self::Unavailable(error.to_string())
    }
}

/// What a gateway needs from outside.
pub trait Host {
    /// Executes steps atomically, and returns the records of each [`RequestStep::Read`] and [`RequestStep::Timestamp`].
    fn execute<'a>(&'a self, steps: &'a [RequestStep])
    -> LocalBoxFuture<'a, Result<Vec<Vec<Record>>, Error>>;

    /// Unix time in milliseconds, by this node's clock. It can go back, and differ from that of other nodes.
    fn now_ms(&self) -> u64;

    /// Cryptographically secure random bytes.
    fn random(&self) -> [u8; 16];

    /// Waits for some milliseconds.
    fn sleep(&self, millis: u64) -> LocalBoxFuture<'_, ()>;

    /// Passes a topic to the [`Host::signals`] of all nodes, soon. It is lost if a node or a link fails.
    fn signal(&self, topic: &[u8]);

    /// Where this node's watches wait.
    fn signals(&self) -> &Signals;

    /// A gateway calls this before it adds data. Deletions may write records too, so the host cannot tell by itself.
    ///
    /// # Errors
    /// [`Error::Unavailable`] while the free disk space is reserved for deletions.
    fn check_room(&self) -> Result<(), Error> {
        Ok(())
    }

    /// The memory for requests, responses and transfers. By default, each caller gets a pool of its own.
    fn pool(&self) -> Pool {
        Pool::new(crate::http::BODIES_BYTES_MAX)
    }

    /// The queues of this node's transactions. By default, each caller gets its own.
    fn turns(&self) -> Turns {
        Turns::default()
    }

    /// The Raft group that owns a key, as far as this node knows.
    fn group_of(&self, _key: &[u8]) -> Option<u64> {
        None
    }
}

/// The records of the cluster. Clones share their host.
#[derive(Clone)]
pub struct Store(Rc<dyn Host>);

impl std::ops::Deref for Store {
    type Target = dyn Host;

    fn deref(&self) -> &Self::Target {
        &*self.0
    }
}

impl Store {
    /// A store over a host.
    pub fn new(host: Rc<dyn Host>) -> Self {
        Self(host)
    }

    /// Checks the limits, and [executes](Host::execute) a request.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn request(&self, steps: &[RequestStep]) -> Result<Vec<Vec<Record>>, Error> {
        match steps.iter().map(RequestStep::bytes).sum::<Option<usize>>() {
            Some(0) => Ok(Vec::new()),
            Some(..=REQUEST_BYTES_MAX) if steps.len() <= STEPS_MAX => self.0.execute(steps).await,
            _ => Err(Error::TooLarge),
        }
    }

    /// Reads a range. The result is linearizable.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn read(&self, range: Range) -> Result<Vec<Record>, Error> {
        Ok(self.request(&[RequestStep::Read(range)]).await?.pop().unwrap_or_default())
    }

    /// Reads one record.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn get(&self, key: &[u8], name: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        Ok(self.read(Range::one(key, name)).await?.pop().map(|(_, value)| value))
    }

    /// A new [timestamp](RequestStep::Timestamp). It is higher than that of every request that has ended.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn timestamp(&self) -> Result<u64, Error> {
        let found = self.request(&[RequestStep::Timestamp]).await?.concat();
        found.first().map(|(name, _)| timestamp_of(name)).ok_or_else(crate::codec::unreadable)
    }

    /// Begins to watch a topic. Call it before you read what a signal would announce.
    #[must_use]
    pub fn watch(&self, topic: &[u8]) -> Watch {
        self.signals().watch(topic, self.clone())
    }

    /// A random number below `bound`, which must not be 0.
    #[must_use]
    pub fn random_below(&self, bound: u64) -> u64 {
        (u128::from_le_bytes(self.random()) % u128::from(bound)) as u64
    }
}
