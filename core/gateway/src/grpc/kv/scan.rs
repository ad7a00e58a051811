//! Scans of a snapshot. They read pages of records, and seek past the versions that fill a page.

use std::collections::VecDeque;

use super::format::{after, prefix, prefix_of};
use super::{Error, KEY_BYTES_MAX, Kv, Version, visible};
use crate::ordered::KEY;
use crate::store::{Range, stamped, timestamp_of};

/// The largest result. It is also the largest message that gRPC clients accept by default.
const RESULT_BYTES_MAX: usize = 4 << 20;
/// What a pair counts besides its key and value.
const PAIR_BYTES: usize = 32;
const PAGE_RECORDS_MAX: usize = 1024;
/// A page has this many records for each key of the previous page.
const RECORDS_PER_KEY: usize = 32;

/// A key and its value.
pub type Pair = (Vec<u8>, Vec<u8>);

/// The arguments of a scan.
#[derive(Clone, Debug, Default)]
pub struct Scan {
    /// The inclusive lower bound.
    pub start: Vec<u8>,
    /// The exclusive upper bound. Empty for none.
    pub end: Vec<u8>,
    /// The most pairs to return. A result has fewer only if the range has no more.
    pub limit: u64,
    /// Whether it begins at the upper bound.
    pub is_reverse: bool,
    /// Whether the values are left empty.
    pub is_keys_only: bool,
}

impl Scan {
    /// The names of its records.
    pub(super) fn range(&self) -> Result<Range, Error> {
        // The successor of the longest key is a valid bound.
        if self.start.len().max(self.end.len()) > KEY_BYTES_MAX + 1 {
            return Err(Error::Invalid(format!("a bound has at most {} bytes", KEY_BYTES_MAX + 1)));
        }
        let to = (!self.end.is_empty()).then(|| prefix(&self.end));
        let count_max = self.limit.min(PAGE_RECORDS_MAX as u64 - 1) as u32 + 1;
        Ok(Range {
            is_reverse: self.is_reverse,
            ..Range::new(KEY, &prefix(&self.start), to.as_deref(), count_max)
        })
    }
}

/// The result of a scan so far.
#[derive(Default)]
pub(super) struct Output {
    pub pairs: Vec<Pair>,
    bytes: usize,
}

impl Output {
    pub fn is_full(&self, scan: &Scan) -> bool {
        self.pairs.len() as u64 >= scan.limit
    }

    /// Adds a key unless it is deleted.
    pub fn push(&mut self, scan: &Scan, key: Vec<u8>, value: Option<Vec<u8>>) -> Result<(), Error> {
        let Some(value) = value.map(|value| if scan.is_keys_only { Vec::new() } else { value }) else {
            return Ok(());
        };
        self.bytes += PAIR_BYTES + key.len() + value.len();
        if self.bytes > RESULT_BYTES_MAX {
            let count = self.pairs.len();
            return Err(Error::TooLarge(format!(
                "the result exceeds {RESULT_BYTES_MAX} bytes. Use a limit of at most {count}"
            )));
        }
        self.pairs.push((key, value));
        Ok(())
    }
}

/// Yields the visible version of each key of a range, tombstones included.
pub(super) struct Cursor<'a> {
    kv: &'a Kv,
    at: Option<u64>,
    unread: Option<Range>,
    ready: VecDeque<Version>,
}

impl<'a> Cursor<'a> {
    pub fn new(kv: &'a Kv, range: Range, at: Option<u64>) -> Self {
        Self { kv, at, unread: Some(range), ready: VecDeque::new() }
    }

    /// The next version, if its key is wanted.
    pub async fn next_if(&mut self, is_wanted: impl Fn(&[u8]) -> bool) -> Result<Option<Version>, Error> {
        while self.ready.is_empty()
            && let Some(range) = self.unread.take()
        {
            self.read_page(range).await?;
        }
        let is_wanted = self.ready.front().is_some_and(|version| is_wanted(&version.key));
        Ok(if is_wanted { self.ready.pop_front() } else { None })
    }

    async fn read_page(&mut self, mut range: Range) -> Result<(), Error> {
        let (at, mut records) = self.kv.read_at(range.clone(), self.at).await?;
        self.at = Some(at);
        let is_reverse = range.is_reverse;
        if let Some((name, _)) = records.last().filter(|_| range.is_cut(&records)) {
            let (last, is_newer) = (prefix_of(name).to_vec(), timestamp_of(name) > at);
            let keys = records.chunk_by(|left, right| prefix_of(&left.0) == prefix_of(&right.0)).count();
            match (is_reverse, is_newer) {
                (false, false) => range.from = after(&last),
                (false, true) => range.from = stamped(&last, at),
                (true, true) => range.to = Some(last),
                // Old versions come first here, so the visible one of the last key may be beyond the page.
                (true, false) if keys > 1 => {
                    records.retain(|(name, _)| prefix_of(name) != last);
                    range.to = Some(after(&last));
                }
                (true, false) => {
                    records = self.kv.read_at(visible(&last, at), self.at).await?.1;
                    range.to = Some(last);
                }
            }
            range.count_max = (keys * RECORDS_PER_KEY).min(PAGE_RECORDS_MAX) as u32;
            self.unread = Some(range);
        }
        records.retain(|(name, _)| timestamp_of(name) <= at);
        for versions in records.chunk_by_mut(|left, right| prefix_of(&left.0) == prefix_of(&right.0)) {
            let newest = if is_reverse { versions.len() - 1 } else { 0 };
            self.ready.push_back(Version::decode(std::mem::take(&mut versions[newest]))?);
        }
        Ok(())
    }
}

impl Kv {
    /// Scans the snapshot at a timestamp, or a new snapshot.
    ///
    /// # Errors
    /// [`Error::TooLarge`] if the result exceeds 4 MiB.
    pub async fn scan(&self, scan: &Scan, at: Option<u64>) -> Result<Vec<Pair>, Error> {
        let (mut cursor, mut output) = (Cursor::new(self, scan.range()?, at), Output::default());
        let _turn = self.scans.acquire().await;
        while !output.is_full(scan)
            && let Some(version) = cursor.next_if(|_| true).await?
        {
            output.push(scan, version.key, version.value)?;
        }
        Ok(output.pairs)
    }
}
