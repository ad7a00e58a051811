//! The rows of a session: it locks keys at their leaders, and fetches and caches their rows.
//!
//! The last part of this file serves those requests at the leader.

use std::collections::VecDeque;

use bytes::Bytes;
use pinion_lsm::OwnedCell;
use rustc_hash::FxHashMap;

use super::rows::{Stored, Version};
use super::{Abort, Answer, Done, Elements, Footprint, Interrupt, Link, Source, Stop, Tx};
use crate::encoding::key::is_element;
use crate::encoding::part::Part;
use crate::limits::{FETCH_AHEAD_BYTES, FETCH_AHEAD_ROWS, FETCHED_BYTES_MAX, LOCKED_KEYS_MAX};
use crate::operation::hash::Deadlines;
use crate::operation::transaction::{Fetch, FetchRange, Grant, Lock, Release, RowName};
use crate::operation::{Argument, Sequence};
use crate::replicated::DatabaseMap;
use crate::replicated::records::TransactionId;
use crate::{
    GroupId, Key, Keyspace, Malformed, OwnedReply, Reply, ReplyError, Row, RowKey, RowKind, ScanPosition,
    Timestamp,
};

/// The rows in one `Fetch`. A leader reads them one after the other, and several requests side by side.
const ROWS_PER_FETCH: usize = 16;
/// The first page of a scan has this many rows. Each further page has four times as many.
const PAGE_ROWS: std::ops::RangeInclusive<u64> = 4..=4096;
/// A page ends after this many bytes.
const PAGE_BYTES: usize = 256 << 10;
/// The memory of a cached row besides its bytes.
const CACHED_ROW_BYTES: usize = 128;

/// The timestamp of a version and, unless it is a deletion, the length and the start of its cell.
type EncodedVersion<'a> = Option<(u64, Option<(u64, &'a [u8])>)>;

/// The position of the key that a row belongs to.
pub(super) fn position(row: &[u8]) -> ScanPosition {
    crate::position_of(row).expect("a row begins with its position")
}

impl From<Abort> for Stop {
    fn from(abort: Abort) -> Self {
        Interrupt::Aborted(abort).into()
    }
}

/// The locks of a session, and the rows that it has fetched.
pub(crate) struct Remote {
    pub link: Link,
    pub id: TransactionId,
    is_shared: bool,
    lease_ms: u64,
    pub locked: Footprint,
    /// When each database was last swapped, according to the grants. It maps each number to itself.
    pub databases: DatabaseMap,
    /// The keys that the current job has used or asked for.
    pub touched: Footprint,
    /// Keys that were locked after the session had chosen its time, each with the later time of its grant.
    late: FxHashMap<u64, u64>,
    /// Whether a key or a field may have counted as expired.
    pub saw_expiry: bool,
    /// Each row with the safe point of its group at the time.
    cache: FxHashMap<Vec<u8>, (Version, Timestamp)>,
    cached_bytes: usize,
}

impl Drop for Remote {
    fn drop(&mut self) {
        for group in self.link.end(&self.id) {
            drop(self.link.ask(group, &Release { id: &self.id, time_ms: 0, hits: 0, misses: 0 }));
        }
    }
}

async fn bulk(group: GroupId, answer: Answer) -> Result<Bytes, Abort> {
    match answer.await {
        Ok(OwnedReply::Bulk(bytes)) => Ok(bytes.into()),
        Ok(OwnedReply::Plain(Reply::Nil)) => Err(Abort::Conflict(group)),
        Ok(_) => Err(Abort::Unavailable(group, ReplyError::TryAgain)),
        Err(error) => Err(Abort::Unavailable(group, error)),
    }
}

const fn malformed(group: GroupId) -> impl Fn(Malformed) -> Abort {
    move |_| Abort::Unavailable(group, ReplyError::TryAgain)
}

impl Remote {
    pub fn new(link: &Link, is_shared: bool, lease_ms: u64) -> Self {
        Self {
            link: link.clone(),
            id: link.begin(),
            is_shared,
            lease_ms,
            locked: Footprint::default(),
            databases: DatabaseMap::default(),
            touched: Footprint::default(),
            late: FxHashMap::default(),
            saw_expiry: false,
            cache: FxHashMap::default(),
            cached_bytes: 0,
        }
    }

    /// Locks keys in all their groups at once, and fetches their metadata rows. Returns the latest
    /// time of any grant. The first lock of a session that writes also gets a timestamp.
    pub async fn lock(&mut self, wanted: &Footprint, waits: bool) -> Result<Grant, Abort> {
        let (link, id) = (self.link.clone(), &{ self.id });
        let (mut locks, mut fetches, mut room) = (Vec::new(), Vec::new(), FETCH_AHEAD_ROWS);
        for (&group, keys) in &wanted.groups {
            let mut packed = Vec::new();
            let lock = Lock {
                id,
                positions: keys.as_ref().map(|keys| Sequence::pack(keys.keys().copied(), &mut packed)),
                is_shared: self.is_shared,
                is_first: !self.locked.touches(group),
                waits,
                wants_timestamp: !self.is_shared && self.locked.groups.is_empty() && locks.is_empty(),
                lease_ms: self.lease_ms,
            };
            link.enlist(id, group);
            locks.push((group, keys, link.ask(group, &lock)));
            let rows = keys.iter().flat_map(|keys| keys.values().flatten().map(|row| &row[..]));
            let rows: Vec<&[u8]> = rows.take(room).collect();
            room -= rows.len();
            self.ask_for_rows(group, &rows, &mut fetches);
        }
        let mut latest = Grant::default();
        let mut failure = None;
        // Every reply is awaited, so that `locked` says which locks the session holds.
        for (group, keys, answer) in locks {
            match bulk(group, answer).await.and_then(|bytes| Grant::decode(&bytes).map_err(malformed(group)))
            {
                Ok(grant) => {
                    let (timestamp, time_ms) = (latest.timestamp, latest.time_ms);
                    latest.timestamp = timestamp.max(grant.timestamp);
                    (latest.time_ms, latest.time_shift_ms) =
                        (time_ms.max(grant.time_ms), grant.time_shift_ms);
                    self.note_locked(group, keys.as_ref().map(|keys| keys.keys().copied()), grant.time_ms);
                    self.databases.note_swap_times(&grant.databases);
                }
                Err(conflict @ Abort::Conflict(_)) => {
                    link.count(|statistics| statistics.conflicts += 1);
                    failure.get_or_insert(conflict);
                }
                Err(abort) => failure = Some(abort),
            }
        }
        match failure {
            Some(abort) => Err(abort),
            None => self.cache_all(fetches).await.map(|()| latest),
        }
    }

    /// Asks a group that the session has locked for a new timestamp.
    pub async fn take_timestamp(&self) -> Result<Grant, Abort> {
        let (group, mut packed) =
            (*self.locked.groups.keys().next().expect("an open session has a lock"), Vec::new());
        let lock = Lock {
            id: &self.id,
            positions: Some(Sequence::pack([], &mut packed)),
            is_shared: self.is_shared,
            is_first: false,
            waits: true,
            wants_timestamp: true,
            lease_ms: self.lease_ms,
        };
        Grant::decode(&bulk(group, self.link.ask(group, &lock)).await?).map_err(malformed(group))
    }

    fn note_locked(&mut self, group: GroupId, positions: Option<impl Iterator<Item = u64>>, time_ms: u64) {
        let Some(positions) = positions else { return self.locked.add_group(group) };
        let locked = self.locked.groups.entry(group).or_insert_with(|| Some(Default::default()));
        for position in positions {
            locked.as_mut().map(|keys| keys.insert(position, None));
            self.late.insert(position, time_ms);
        }
    }

    /// Notes that the session has chosen its time, which is that of the latest grant so far.
    pub fn fix_time(&mut self) {
        self.late.clear();
    }

    /// Locks those keys that the session has not locked yet, without waiting for other sessions.
    pub async fn lock_missing(&mut self, mut wanted: Footprint) -> Result<(), Abort> {
        let mut crowded = None;
        wanted.groups.retain(|&group, keys| {
            match keys {
                Some(keys) => keys.keys().for_each(|&at| self.touched.insert(group, at, None)),
                None => self.touched.add_group(group),
            }
            let locked = match self.locked.groups.get(&group) {
                Some(None) => return false,
                Some(Some(locked)) => locked.len(),
                None => 0,
            };
            keys.iter_mut()
                .for_each(|keys| keys.retain(|&at, _| !self.locked.covers(group, ScanPosition(at))));
            if keys.as_ref().is_none_or(|keys| locked + keys.len() > LOCKED_KEYS_MAX) {
                crowded = Some(group);
            }
            keys.as_ref().is_some_and(|keys| !keys.is_empty())
        });
        if let Some(group) = crowded {
            self.touched.add_group(group);
            return Err(Abort::Conflict(group));
        }
        if wanted.groups.is_empty() { Ok(()) } else { self.lock(&wanted, false).await.map(drop) }
    }

    fn ask_for_rows<'r>(&self, group: GroupId, rows: &[&'r [u8]], out: &mut Vec<Fetching<'r>>) {
        out.extend(rows.chunks(ROWS_PER_FETCH).map(|rows| self.fetch(group, rows, FETCH_AHEAD_BYTES)));
    }

    fn fetch<'r>(&self, group: GroupId, rows: &[&'r [u8]], bytes_max: usize) -> Fetching<'r> {
        let mut packed = Vec::new();
        let names = Sequence::pack(rows.iter().map(|row| RowName(row)), &mut packed);
        let answer = self.link.ask(group, &Fetch { id: &self.id, rows: names, bytes_max: bytes_max as u64 });
        Fetching { group, rows: rows.to_vec(), answer }
    }

    async fn cache_all(&mut self, fetches: Vec<Fetching<'_>>) -> Result<(), Abort> {
        if self.cached_bytes > FETCHED_BYTES_MAX {
            (self.cache, self.cached_bytes) = Default::default();
        }
        for Fetching { group, rows, answer } in fetches {
            let bytes = bulk(group, answer).await?;
            let mut input = &bytes[..];
            let safe_point = Timestamp(u64::take(&mut input).map_err(malformed(group))?);
            self.cached_bytes += bytes.len();
            for row in rows {
                let version: EncodedVersion<'_> = Argument::take(&mut input).map_err(malformed(group))?;
                let version = version.map(|(at, cell)| Stored {
                    at: Timestamp(at),
                    cell: cell
                        .map_or(OwnedCell::Tombstone, |(_, cell)| OwnedCell::Inline(bytes.slice_ref(cell))),
                    bytes: cell.map_or(0, |(len, _)| len as usize),
                });
                self.cached_bytes += row.len() + CACHED_ROW_BYTES;
                self.cache.insert(row.to_vec(), (version, safe_point));
            }
        }
        Ok(())
    }

    /// Fetches the metadata rows of locked keys side by side, unless they are cached.
    pub async fn fetch_ahead(&mut self, rows: &[RowKey]) -> Result<(), Abort> {
        let mut by_group = std::collections::BTreeMap::<GroupId, Vec<&[u8]>>::new();
        for row in rows.iter().map(|row| &row[..]).filter(|row| !self.cache.contains_key(*row)) {
            let group = self.link.group_of(position(row).slot());
            if self.locked.covers(group, position(row)) {
                by_group.entry(group).or_default().push(row);
            }
        }
        let mut fetches = Vec::new();
        by_group.iter().for_each(|(&group, rows)| self.ask_for_rows(group, rows, &mut fetches));
        if fetches.is_empty() { Ok(()) } else { self.cache_all(fetches).await }
    }

    fn cached(&self, row: &[u8], bytes_max: usize) -> Option<(Version, Timestamp)> {
        let is_enough = |stored: &Stored| stored.cell.borrow().bytes().len() >= stored.bytes.min(bytes_max);
        self.cache.get(row).filter(|(version, _)| version.as_ref().is_none_or(is_enough)).cloned()
    }

    /// Whether a string without a TTL has this committed value now. An absent key counts as empty. The read
    /// leaves no new lock, and waits for no running session.
    pub async fn has_value(&mut self, keyspace: Keyspace, key: Key<'_>, value: &[u8]) -> Done<bool> {
        let mut reader;
        let remote = if self.locked.covers(self.link.group_of(key.slot()), key.position()) {
            self
        } else {
            let mut wanted = Footprint::default();
            wanted.add_key(&self.link, keyspace, key);
            reader = Self::new(&self.link, true, self.lease_ms);
            reader.lock_missing(wanted).await?;
            &mut reader
        };
        Ok(match remote.version(&key.row(keyspace, RowKind::Metadata), usize::MAX, 0).await?.0 {
            Some(Stored { cell: OwnedCell::Inline(cell), .. }) => Row::decode(&cell)?.value == value,
            _ => value.is_empty(),
        })
    }

    /// Reads a row, and locks its key first if necessary. `time_ms` is the time of the session.
    pub(super) async fn version(
        &mut self,
        row: &[u8],
        bytes_max: usize,
        time_ms: u64,
    ) -> Done<(Version, Timestamp)> {
        let (at, bytes_max) = (position(row), bytes_max.max(FETCH_AHEAD_BYTES));
        let group = self.link.group_of(at.slot());
        if !self.touched.covers(group, at) {
            let mut wanted = Footprint::default();
            wanted.insert(group, at.0, None);
            self.lock_missing(wanted).await?;
        }
        let mut cached = self.cached(row, bytes_max);
        if cached.is_none() {
            self.cache_all(vec![self.fetch(group, &[row], bytes_max)]).await?;
            cached = self.cached(row, bytes_max);
        }
        let (version, safe_point) = cached.ok_or(Abort::Unavailable(group, ReplyError::TryAgain))?;
        if let Some(Stored { cell: OwnedCell::Inline(cell), .. }) =
            version.as_ref().filter(|_| !is_element(row))
        {
            let row = Row::decode(cell)?;
            let fields = Deadlines::of_row(&row).map(|deadlines| deadlines.due_ms());
            let deadline_ms = row.deadline_ms().into_iter().chain(fields).min().unwrap_or(u64::MAX);
            self.saw_expiry |= deadline_ms < time_ms;
            // A reader may already have seen it expired, so this session must not find it alive.
            let granted_ms = self.late.get(&at.0).copied().filter(|&granted_ms| granted_ms > time_ms);
            if granted_ms.is_some_and(|granted_ms| deadline_ms < granted_ms) && !row.expired(time_ms) {
                return Err(Abort::Conflict(group).into());
            }
        }
        Ok((version, safe_point))
    }
}

/// A `Fetch` that is on its way.
struct Fetching<'r> {
    group: GroupId,
    rows: Vec<&'r [u8]>,
    answer: Answer,
}

/// Reads a range of element rows from their leader, a page at a time.
pub(super) struct Pages {
    /// The range that is left to fetch. `None` after its last page.
    range: Option<(Vec<u8>, Vec<u8>)>,
    page: VecDeque<(Vec<u8>, Vec<u8>)>,
    count: u64,
}

impl Pages {
    pub fn new(from: &[u8], to: &[u8]) -> Self {
        Self { range: Some((from.to_vec(), to.to_vec())), page: VecDeque::new(), count: *PAGE_ROWS.start() }
    }

    pub async fn next(&mut self, tx: &Tx, is_reverse: bool) -> Done<Option<(Vec<u8>, Vec<u8>)>> {
        let Source::Remote(remote) = &tx.source else { unreachable!("only a session has pages") };
        if let Some((from, to)) = self.range.take_if(|_| self.page.is_empty()) {
            let (group, count) = (remote.link.group_of(position(&from).slot()), self.count);
            let request = FetchRange { id: &remote.id, from: &from, to: &to, is_reverse, count };
            let bytes = bulk(group, remote.link.ask(group, &request)).await?;
            let mut input = &bytes[..];
            while input.len() > 1 {
                let (row, cell): (&[u8], &[u8]) = Argument::take(&mut input).map_err(malformed(group))?;
                self.page.push_back((row.to_vec(), cell.to_vec()));
            }
            let has_more = bool::take(&mut input).map_err(malformed(group))?;
            let last = self.page.back().filter(|_| has_more).map(|(row, _)| &row[..]);
            self.range =
                last.map(|last| if is_reverse { (from, last.to_vec()) } else { ([last, &[0]].concat(), to) });
            self.count = (count * 4).min(*PAGE_ROWS.end());
        }
        Ok(self.page.pop_front())
    }
}

impl Tx {
    /// Answers a `Fetch` with the safe point and then each version. A flushed row counts as deleted.
    pub async fn serve_rows(&mut self, rows: Sequence<'_, RowName<'_>>, bytes_max: usize) -> Done {
        let mut reply = Vec::new();
        self.context.safe_point.0.put(&mut reply);
        for RowName(row) in rows.iter() {
            let row = &*self.context.databases.stored_row(row);
            let floor = self.context.marks.floor(row[1], position(row).slot(), self.context.visible_at());
            let stored = self.version(row, bytes_max).await?;
            let version: EncodedVersion<'_> = stored.as_ref().map(|Stored { at, cell, bytes }| match cell {
                OwnedCell::Inline(cell) if *at >= floor => {
                    (at.0, Some((*bytes as u64, &cell[..cell.len().min(bytes_max)])))
                }
                // WATCH needs to know until when the row existed.
                OwnedCell::Inline(_) if self.limits.sees_transient_keys => {
                    (self.context.marks.first_after(row[1], position(row).slot(), *at).unwrap_or(*at).0, None)
                }
                _ => (at.0, None),
            });
            version.put(&mut reply);
        }
        self.reply(Part::Bulk(&reply))
    }

    /// Answers a `FetchRange` with rows and their cells, and then whether more may follow.
    pub async fn serve_range(
        &mut self,
        FetchRange { from, to, is_reverse, count, .. }: FetchRange<'_>,
    ) -> Done {
        let [first, after] = [from, to].map(|row| self.context.databases.stored_row(row));
        let mut scan = self.scan_range(&Elements::ALL, &first, Some(&after), is_reverse)?;
        let (mut reply, mut left) = (Vec::new(), count.min(*PAGE_ROWS.end()));
        let has_more = loop {
            if left == 0 || reply.len() >= PAGE_BYTES {
                break true;
            }
            let Some((row, cell)) = scan.next(self).await? else { break false };
            // The session knows the database by its number.
            let named = [&from[..2], &row[2..]].concat();
            (&named[..], &cell[..]).put(&mut reply);
            left -= 1;
        };
        has_more.put(&mut reply);
        self.reply(Part::Bulk(&reply))
    }
}
