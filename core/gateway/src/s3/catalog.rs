//! Looks buckets up.
//!
//! A write does not include its bucket in its transaction, because that would take a two-phase commit on one
//! key for all writes. It reads the bucket *after* its commit instead. DeleteBucket atomically expects no
//! objects, so either it sees the object, or the writer sees that the bucket is gone and reports no success.
//! The sweep removes what such a writer leaves.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use tokio::sync::Mutex;

use super::fault::{Fault, Result};
use super::layout::{BUCKETS, Bucket, bucket_name, decoded};
use crate::store::{Error, Store};

const CACHED_MAX: usize = 10_000;
/// A request gives up after its bucket was replaced this often.
const ATTEMPTS_MAX: u32 = 3;

type Lookup = Result<Option<Bucket>, Error>;

#[derive(Default)]
struct Entry {
    /// The id that the bucket had last.
    id: Cell<Option<u128>>,
    reads_begun: Cell<u64>,
    /// The number and the result of the last read. It is locked during a read.
    last: Mutex<Option<(u64, Lookup)>>,
}

pub struct Catalog {
    store: Store,
    entries: RefCell<BTreeMap<String, Rc<Entry>>>,
}

fn unknown(error: Error) -> Error {
    Error::Unknown(error.to_string())
}

impl Catalog {
    pub fn new(store: Store) -> Self {
        Self { store, entries: RefCell::default() }
    }

    fn entry(&self, name: &str) -> Rc<Entry> {
        let mut entries = self.entries.borrow_mut();
        if entries.len() > CACHED_MAX {
            entries.clear();
        }
        entries.entry(name.to_owned()).or_default().clone()
    }

    /// A linearizable read. Concurrent callers share one request that begins after they have all called.
    pub async fn find(&self, name: &str) -> Lookup {
        let entry = self.entry(name);
        let begun_before = entry.reads_begun.get();
        let mut last = entry.last.lock().await;
        if let Some((_, found)) = last.as_ref().filter(|(number, _)| *number > begun_before) {
            return found.clone();
        }
        entry.reads_begun.update(|count| count + 1);
        let found: Lookup = self.store.get(BUCKETS, &bucket_name(name)).await.and_then(decoded);
        if let Ok(bucket) = &found {
            entry.id.set(bucket.as_ref().map(|bucket| bucket.id));
        }
        *last = Some((entry.reads_begun.get(), found.clone()));
        found
    }

    pub async fn id(&self, name: &str) -> Result<u128> {
        Ok(self.find(name).await?.ok_or_else(Fault::no_bucket)?.id)
    }

    /// Checks after a commit that its bucket still exists.
    pub async fn confirm(&self, name: &str, id: u128) -> Result<()> {
        self.find(name)
            .await
            .map_err(unknown)?
            .filter(|bucket| bucket.id == id)
            .map(drop)
            .ok_or_else(Fault::no_bucket)
    }

    /// Runs `work` with the cached id of a bucket, and again if that turns out to be outdated.
    /// `admit` judges each lookup, and `writes` says whether the work may have an effect.
    pub async fn with_cached<T>(
        &self,
        name: &str,
        writes: bool,
        admit: impl Fn(Option<Bucket>) -> Result<Bucket>,
        work: impl AsyncFn(u128) -> Result<T>,
    ) -> Result<T> {
        let mut id = match self.entry(name).id.get() {
            Some(id) => id,
            None => admit(self.find(name).await?)?.id,
        };
        for _ in 0..ATTEMPTS_MAX {
            let result = work(id).await;
            if result.as_ref().is_err_and(|fault| fault.code.status() >= 500) {
                return result;
            }
            let found = self.find(name).await.map_err(|error| if writes { unknown(error) } else { error })?;
            let current = admit(found)?.id;
            if current == id {
                return result;
            }
            id = current;
        }
        Err(Error::Conflict.into())
    }

    /// The same for a write that is authorized already.
    pub async fn write(&self, name: &str, work: impl AsyncFn(u128) -> Result<()>) -> Result<()> {
        self.with_cached(name, true, |bucket| bucket.ok_or_else(Fault::no_bucket), work).await
    }
}
