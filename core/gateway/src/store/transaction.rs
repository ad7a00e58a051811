//! Optimistic, serializable transactions.
//!
//! Reads take no locks. The commit is one request that repeats them as expectations, and then writes. So a
//! transaction takes effect at its commit, and range reads have no phantoms (T8).

use super::{Error, Range, Record, RequestStep, Store};

/// A transaction gives up after this many conflicts.
const ATTEMPTS_MAX: u32 = 24;
/// The longest pause between two attempts, in milliseconds.
const PAUSE_MS_MAX: u64 = 128;

/// The reads and the buffered writes of one attempt. **Reads do not see its own writes.**
pub struct Transaction {
    store: Store,
    expected: Vec<RequestStep>,
    writes: Vec<RequestStep>,
    /// How many requests the expectations come from.
    sources: u32,
}

impl Transaction {
    /// Reads ranges in one request.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn read_all(&mut self, ranges: Vec<Range>) -> Result<Vec<Vec<Record>>, Error> {
        let found =
            self.store.request(&Vec::from_iter(ranges.iter().cloned().map(RequestStep::Read))).await?;
        self.expected.extend(
            ranges.into_iter().zip(&found).map(|(range, found)| RequestStep::Expect(range, found.clone())),
        );
        self.sources += 1;
        Ok(found)
    }

    /// Reads a range.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn read(&mut self, range: Range) -> Result<Vec<Record>, Error> {
        Ok(self.read_all(vec![range]).await?.pop().unwrap_or_default())
    }

    /// Reads one record.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn get(&mut self, key: &[u8], name: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        Ok(self.read(Range::one(key, name)).await?.pop().map(|(_, value)| value))
    }

    /// Makes the commit depend on a value that was not read here, such as a cached one.
    pub fn expect(&mut self, key: &[u8], name: &[u8], value: Option<Vec<u8>>) {
        let records = value.map(|value| (name.to_vec(), value)).into_iter().collect();
        self.expected.push(RequestStep::Expect(Range::one(key, name), records));
        self.sources += 2;
    }

    /// Makes the commit depend on the cluster's time. See [`RequestStep::ExpectTime`].
    pub fn expect_time(&mut self, unix_ms: u64) {
        self.expected.push(RequestStep::ExpectTime(unix_ms));
    }

    /// Writes a record at the commit.
    pub fn put(&mut self, key: &[u8], name: &[u8], value: Vec<u8>) {
        self.writes.push(RequestStep::put(key, name, value));
    }

    /// Writes a record at the commit, under a name and the timestamp of the commit.
    pub fn append(&mut self, key: &[u8], name: &[u8], value: Vec<u8>) {
        self.writes.push(RequestStep::append(key, name, value));
    }

    /// Deletes a record at the commit.
    pub fn delete(&mut self, key: &[u8], name: &[u8]) {
        self.writes.push(RequestStep::delete(key, name));
    }

    async fn commit(mut self) -> Result<(), Error> {
        // A single request was atomic already.
        if self.writes.is_empty() && self.sources <= 1 {
            return Ok(());
        }
        self.expected.append(&mut self.writes);
        self.store.request(&self.expected).await.map(drop)
    }
}

impl Store {
    /// Runs `work` until its transaction commits. `work` may see reads that never coexisted, but only the result of
    /// a consistent attempt is returned. If it fails, its writes are dropped.
    ///
    /// # Errors
    /// That of `work`, or why the transaction could not commit.
    pub async fn transact<T, E: From<Error>>(
        &self,
        mut work: impl AsyncFnMut(&mut Transaction) -> Result<T, E>,
    ) -> Result<T, E> {
        for attempt in 0..ATTEMPTS_MAX {
            if attempt > 1 {
                self.sleep(self.random_below((1 << attempt).min(PAUSE_MS_MAX))).await;
            }
            let mut transaction =
                Transaction { store: self.clone(), expected: Vec::new(), writes: Vec::new(), sources: 0 };
            let result = work(&mut transaction).await;
            if result.is_err() {
                transaction.writes.clear();
            }
            match transaction.commit().await {
                Ok(()) => return result,
                Err(Error::Conflict) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Err(Error::Conflict.into())
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;

    use super::*;
    use crate::memory::{Memory, run};

    /// T8: each transaction adds a record unless the range has three.
    #[test]
    fn a_range_read_has_no_phantom() {
        run(async {
            let store = Memory::new(1).store();
            let add = async |name: u8| {
                let work = async |transaction: &mut Transaction| {
                    if transaction.read(Range::prefixed(b"k", b"", 100)).await?.len() < 3 {
                        transaction.put(b"k", &[name], Vec::new());
                    }
                    Ok::<_, Error>(())
                };
                store.transact(work).await.expect("it commits");
            };
            join_all((0..10).map(add)).await;
            assert_eq!(store.read(Range::prefixed(b"k", b"", 100)).await.map(|records| records.len()), Ok(3));
        });
    }

    #[test]
    fn an_error_from_reads_that_never_coexisted_is_not_returned() {
        run(async {
            let (store, mut attempts) = (Memory::new(2).store(), 0);
            let work = async |transaction: &mut Transaction| {
                attempts += 1;
                let first = transaction.get(b"a", b"").await?;
                store
                    .request(&[RequestStep::put(b"a", b"", vec![1]), RequestStep::put(b"b", b"", vec![1])])
                    .await?;
                if first == transaction.get(b"b", b"").await? { Ok(()) } else { Err(Error::TooLarge) }
            };
            assert_eq!((store.transact(work).await, attempts), (Ok(()), 2));
        });
    }
}
