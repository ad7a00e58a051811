//! Interactive, optimistic, serializable transactions.
//!
//! Reads see the snapshot at the start timestamp. The commit expects that each value read is still stored, and
//! that no record has appeared between it and the previous key. A newer version or a phantom would be there.
//! The expectations leave out older versions and tombstones, so the collector causes no conflicts.

use std::collections::BTreeMap;

use super::format::{after, prefix, tagged};
use super::scan::{Cursor, Output};
use super::{Error, Kv, Pair, Scan, Version, append};
use crate::ordered::KEY;
use crate::pool::Reservation;
use crate::store::{Range, RequestStep, stamped};

/// The most reads and writes of keys. A scan counts each key that it passes, and 1 more.
const ENTRIES_MAX: usize = 10_000;
/// The most memory of one transaction.
const BYTES_MAX: usize = 12 << 20;
/// What an entry takes besides its names and its value.
const ENTRY_BYTES: usize = 256;

/// What a transaction has used of its limits.
struct Usage {
    entries: usize,
    memory: Reservation,
}

impl Usage {
    fn add(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<(), Error> {
        // An expectation holds three names.
        let bytes = ENTRY_BYTES + 3 * prefix(key).len() + value.map_or(0, <[u8]>::len);
        self.entries += 1;
        if self.entries > ENTRIES_MAX || self.memory.bytes() + bytes > BYTES_MAX {
            return Err(Error::TooLarge(format!(
                "a transaction reads and writes at most {ENTRIES_MAX} keys and {BYTES_MAX} bytes. Scans count recently deleted keys too. Divide it, or narrow its scans"
            )));
        }
        Ok(self.memory.grow(bytes)?)
    }
}

/// An open transaction. It holds no locks. Dropping it rolls it back.
pub struct Transaction<'a> {
    kv: &'a Kv,
    start: u64,
    expected: Vec<RequestStep>,
    writes: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
    usage: Usage,
}

impl Kv {
    /// Begins a transaction that sees every acknowledged write.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn begin(&self) -> Result<Transaction<'_>, Error> {
        let usage = Usage { entries: 0, memory: self.memory.charge(ENTRY_BYTES) };
        let start = self.timestamp().await?;
        Ok(Transaction { kv: self, start, expected: Vec::new(), writes: BTreeMap::new(), usage })
    }
}

impl Transaction<'_> {
    /// The timestamp of its snapshot.
    #[must_use]
    pub const fn start(&self) -> u64 {
        self.start
    }

    /// Reads a key. It sees the transaction's own writes.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn get(&mut self, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        if let Some(value) = self.writes.get(key) {
            return Ok(value.clone());
        }
        let version = self.kv.get(key, Some(self.start)).await?;
        self.usage.add(key, version.as_ref().and_then(|version| version.value.as_deref()))?;
        self.expect(prefix(key), Some(after(&prefix(key))), version.as_slice());
        Ok(version.and_then(|version| version.value))
    }

    /// Scans a range. It sees the transaction's own writes. If it reaches its limit, the commit does not
    /// depend on the keys after the last one returned.
    ///
    /// # Errors
    /// See [`Error`].
    pub async fn scan(&mut self, scan: &Scan) -> Result<Vec<Pair>, Error> {
        if scan.limit == 0 {
            return Err(Error::Invalid("a scan needs a limit of at least 1".to_owned()));
        }
        let (kv, mut range) = (self.kv, scan.range()?);
        self.usage.add(&[&scan.start[..], &scan.end].concat(), None)?;
        let _turn = kv.scans.acquire().await;
        let mut cursor = Cursor::new(kv, range.clone(), Some(self.start));
        let own = self.writes.range(scan.start.clone()..);
        // A stack, with the next write in the order of the scan on top.
        let mut own = Vec::from_iter(own.take_while(|(key, _)| scan.end.is_empty() || **key < scan.end));
        if !scan.is_reverse {
            own.reverse();
        }
        let (mut output, mut seen) = (Output::default(), Vec::new());
        while !output.is_full(scan) {
            let next_own = own.last().map(|(key, _)| &key[..]);
            let is_first =
                |key: &[u8]| next_own.is_none_or(|own| if scan.is_reverse { key >= own } else { key <= own });
            if let Some(version) = cursor.next_if(is_first).await? {
                self.usage.add(&version.key, version.value.as_deref())?;
                if next_own != Some(&version.key) {
                    output.push(scan, version.key.clone(), version.value.clone())?;
                }
                seen.push(version);
            } else if let Some((key, value)) = own.pop() {
                output.push(scan, key.clone(), value.clone())?;
            } else {
                break;
            }
        }
        match output.pairs.last().filter(|_| output.is_full(scan)) {
            Some((last, _)) if scan.is_reverse => range.from = prefix(last),
            Some((last, _)) => range.to = Some(after(&prefix(last))),
            None => {}
        }
        if scan.is_reverse {
            seen.reverse();
        }
        self.expect(range.from, range.to, &seen);
        Ok(output.pairs)
    }

    /// Puts a value, or deletes the key, at the commit.
    ///
    /// # Errors
    /// See [`Error`].
    pub fn write(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<(), Error> {
        self.kv.check_write(key, value)?;
        self.usage.add(key, value)?;
        self.writes.insert(key.to_vec(), value.map(<[u8]>::to_vec));
        Ok(())
    }

    /// Returns the timestamp at which the transaction took effect. Without writes, that is its start.
    ///
    /// # Errors
    /// [`Conflict`](crate::store::Error::Conflict) if it writes, and a key or a range that it has read has changed.
    pub async fn commit(self) -> Result<u64, Error> {
        if self.writes.is_empty() {
            return Ok(self.start);
        }
        let mut steps = self.expected;
        steps.extend(self.writes.into_iter().map(|(key, value)| append(&key, value.as_deref())));
        steps.push(RequestStep::Timestamp);
        self.kv.commit(&steps).await
    }

    /// Makes the commit depend on these versions, in key order, being the newest between two names.
    fn expect(&mut self, mut from: Vec<u8>, to: Option<Vec<u8>>, versions: &[Version]) {
        for Version { key, timestamp, value } in versions {
            let prefix = prefix(key);
            let (mut end, mut records) = (stamped(&prefix, *timestamp), Vec::new());
            if value.is_some() {
                records = vec![(end.clone(), tagged(value.as_deref()))];
                end.push(0);
            }
            self.expected.push(RequestStep::Expect(Range::new(KEY, &from, Some(&end), 1), records));
            from = after(&prefix);
        }
        if to.as_ref().is_none_or(|to| from < *to) {
            self.expected.push(RequestStep::Expect(Range::new(KEY, &from, to.as_deref(), 1), Vec::new()));
        }
    }
}
