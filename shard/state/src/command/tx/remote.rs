//! The rows of a session: it borrows them from the leaders on its core, and fetches and caches all others.
//!
//! The last part of this file serves those requests at the leader.

use std::rc::{Rc, Weak};

use bytes::Bytes;
use pinion_lsm::{Cell, OwnedCell, Timestamp};
use pinion_wal::GroupId;
use rustc_hash::FxHashMap;

use super::rows::{Stored, Version};
use super::{
    Abort, Answer, AppendedRows, Done, Footprint, GroupKeys, Interrupt, LentRows, Link, Locks, Stop, Tx,
};
use crate::encoding::key::is_element;
use crate::encoding::part::Part;
use crate::limits::{ExecLimits, FETCH_AHEAD_BYTES, FETCH_AHEAD_ROWS, FETCHED_BYTES_MAX};
use crate::operation::hash::Deadlines;
use crate::operation::transaction::{Fetch, Release, RowName};
use crate::operation::{Argument, Encode, OperationBuf, Sequence};
use crate::replicated::records::TransactionId;
use crate::replicated::{DatabaseMap, FlushMarks};
use crate::{Key, Keyspace, Malformed, OwnedReply, Reply, ReplyError, Row, RowKey, RowKind, ScanPosition};

/// The rows in one `Fetch`. A leader reads them one after the other, and several requests side by side.
const ROWS_PER_FETCH: usize = 16;
/// Prefetching this many lent rows counts like fetching one.
const LENT_ROWS_PER_FETCHED: usize = 8;
/// The memory of a cached row besides its bytes.
const CACHED_ROW_BYTES: usize = 128;

/// The timestamp of a version and, unless it is a deletion, the length and the start of its cell.
type EncodedVersion<'a> = Option<(u64, Option<(u64, &'a [u8])>)>;

/// The position of the key that a row belongs to.
pub(super) fn position(row: &[u8]) -> ScanPosition {
    ScanPosition(u64::from_be_bytes(*row[2..].first_chunk().expect("a row begins with its position")))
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
    pub(super) is_shared: bool,
    pub(super) lease_ms: u64,
    /// See [`Footprint::let_yield`].
    pub yields: bool,
    /// See [`Footprint::let_preempt`].
    pub preempts: bool,
    pub locked: Locks,
    /// When each database was last swapped, according to the grants. It maps each number to itself.
    pub databases: DatabaseMap,
    /// The keys that the current job has asked for because they were not locked.
    pub touched: Option<Box<Footprint>>,
    pub(super) loans: FxHashMap<GroupId, Weak<LentRows>>,
    /// The rows of the transactions whose locks it has [passed](super::chain). `None` if it may pass none.
    pub predecessors: Option<Vec<Rc<AppendedRows>>>,
    /// The metadata rows that it has inherited, if it needs them for [events](Tx::derive_events).
    pub(super) inherited_keys: Vec<(Vec<u8>, Option<Vec<u8>>)>,
    pub(super) has_inherited: bool,
    pub(super) deadlines: SeenDeadlines,
    /// Whether it has locked keys without fetching their rows ahead.
    pub(super) has_unfetched_keys: bool,
    /// Whether it has [spilled](super::spill) rows. `None` if it must not.
    pub has_spilled: Option<Rc<std::cell::Cell<bool>>>,
    /// The groups that its flushes cover, if those are [not all](super::scope) that it has locked.
    pub(super) flushed_groups: Option<std::collections::BTreeSet<GroupId>>,
    /// Each row with the safe point of its group at the time.
    cache: FxHashMap<Vec<u8>, (Version, Timestamp)>,
    cached_bytes: usize,
    used: super::recent::UsedRows,
}

impl Drop for Remote {
    fn drop(&mut self) {
        self.link.recent_rows().keep(std::mem::take(&mut self.used));
        for group in self.link.end(&self.id) {
            drop(self.link.ask(group, &Release { id: &self.id, time_ms: 0, hits: 0, misses: 0 }));
        }
    }
}

pub(super) async fn bulk(group: GroupId, answer: Answer) -> Result<Bytes, Abort> {
    bulk_of(group, answer.await)
}

pub(super) fn bulk_of(group: GroupId, reply: Result<OwnedReply, ReplyError>) -> Result<Bytes, Abort> {
    match reply {
        Ok(OwnedReply::Bulk(bytes)) => Ok(bytes.into()),
        Ok(OwnedReply::Plain(Reply::Nil)) => Err(Abort::Conflict(group)),
        Ok(_) => Err(Abort::Unavailable(group, ReplyError::TryAgain)),
        Err(error) => Err(Abort::Unavailable(group, error)),
    }
}

pub(super) const fn malformed(group: GroupId) -> impl Fn(Malformed) -> Abort {
    move |_| Abort::Unavailable(group, ReplyError::TryAgain)
}

impl Remote {
    pub fn new(link: &Link, is_shared: bool, lease_ms: u64) -> Self {
        Self {
            link: link.clone(),
            id: link.begin(),
            is_shared,
            lease_ms,
            yields: false,
            preempts: false,
            inherited_keys: Vec::new(),
            locked: Locks::default(),
            databases: DatabaseMap::default(),
            touched: None,
            loans: FxHashMap::default(),
            predecessors: None,
            has_inherited: false,
            deadlines: SeenDeadlines { has_passed: false, first_ms: u64::MAX },
            has_unfetched_keys: false,
            has_spilled: None,
            flushed_groups: None,
            cache: FxHashMap::default(),
            cached_bytes: 0,
            used: Default::default(),
        }
    }

    /// Whether its reads hold only after the proposed entries: it has inherited a row, or may have found one expired.
    pub const fn awaits_proposed(&self) -> bool {
        self.has_inherited || self.deadlines.has_passed
    }

    /// Those of the groups that this core leads, in the same order.
    pub(super) async fn lenders(&self, wanted: &[GroupKeys<'_>]) -> Vec<GroupId> {
        let mut groups = Vec::from_iter(wanted.iter().map(|keys| keys.group));
        if groups.iter().all(|group| self.locked.groups.contains_key(group)) {
            groups.retain(|group| self.loans.contains_key(group));
            return groups;
        }
        let heir = self.predecessors.is_some().then_some(self.id);
        let lenders = self.link.locally(move |_, local| {
            groups.retain(|&group| local.leads(group));
            if let Some(heir) = heir {
                groups.iter().for_each(|&group| local.let_pass(group, &heir));
            }
            groups
        });
        lenders.await
    }

    /// Borrows the rows of groups that have just granted locks.
    pub(super) async fn borrow_rows(&mut self, locked: &[&GroupKeys<'_>]) {
        let fetches =
            Vec::from_iter(locked.iter().map(|keys| (keys.group, self.encode_fetch(&keys.rows, 0))));
        if fetches.is_empty() {
            return;
        }
        let id = self.id;
        let loans = self.link.locally(move |_, local| {
            Vec::from_iter(fetches.into_iter().map(|(group, fetch)| {
                (group, local.lend_rows(group, fetch.as_operation()), local.passed_rows(group, &id))
            }))
        });
        for (group, loan, passed) in loans.await {
            self.loans.insert(group, loan);
            if let Some(predecessors) = &mut self.predecessors {
                predecessors.extend(passed);
            }
        }
    }

    /// The lent rows of the group of a row. Do not keep them across an `await`.
    pub(super) fn loan_of(&self, row: &[u8]) -> Option<Rc<LentRows>> {
        self.loans.get(&self.link.group_of(position(row).slot()))?.upgrade()
    }

    /// Fetches up to `room` rows of one group, except those that it can borrow.
    pub(super) fn ask_for_rows<'r>(
        &self,
        group: GroupId,
        rows: &[&'r [u8]],
        room: &mut usize,
        out: &mut Vec<Fetching<'r>>,
    ) {
        let lent = rows.first().and_then(|row| self.loan_of(row)).map(|loan| {
            let rows = &rows[..rows.len().min(*room * LENT_ROWS_PER_FETCHED)];
            (loan.on_disk(rows), rows.len().div_ceil(LENT_ROWS_PER_FETCHED))
        });
        let (missing, cost) = lent.as_ref().map_or((rows, 0), |(on_disk, cost)| (on_disk, *cost));
        let missing = &missing[..missing.len().min(*room)];
        *room -= missing.len().max(cost);
        out.extend(missing.chunks(ROWS_PER_FETCH).map(|rows| self.fetch(group, rows, FETCH_AHEAD_BYTES)));
    }

    /// Fetches [rows that earlier sessions have used](super::recent).
    pub(super) fn ask_for_recent<'r>(
        &self,
        group: GroupId,
        rows: &'r [Vec<u8>],
        out: &mut Vec<Fetching<'r>>,
    ) {
        for rows in rows.chunks(ROWS_PER_FETCH) {
            out.push(self.fetch(
                group,
                &Vec::from_iter(rows.iter().map(Vec::as_slice)),
                super::recent::CELL_BYTES_MAX,
            ));
        }
    }

    fn encode_fetch(&self, rows: &[&[u8]], bytes_max: usize) -> OperationBuf {
        let mut packed = Vec::new();
        let rows = Sequence::pack(rows.iter().map(|row| RowName(row)), &mut packed);
        Fetch { id: &self.id, rows, bytes_max: bytes_max as u64 }.encode()
    }

    fn fetch<'r>(&self, group: GroupId, rows: &[&'r [u8]], bytes_max: usize) -> Fetching<'r> {
        Fetching {
            group,
            rows: rows.to_vec(),
            answer: self.link.read(group, 0, self.encode_fetch(rows, bytes_max)),
        }
    }

    pub(super) fn forget(&mut self, row: &[u8]) {
        self.cache.remove(row);
    }

    pub(super) async fn cache_all(&mut self, fetches: Vec<Fetching<'_>>) -> Result<(), Abort> {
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

    /// Fetches rows of locked keys side by side, unless they are cached.
    pub async fn fetch_ahead(&mut self, rows: &[RowKey]) -> Result<(), Abort> {
        let mut by_group = std::collections::BTreeMap::<GroupId, Vec<&[u8]>>::new();
        for row in rows.iter().map(|row| &row[..]).filter(|row| !self.cache.contains_key(*row)) {
            let group = self.link.group_of(position(row).slot());
            if self.covers(position(row)) {
                by_group.entry(group).or_default().push(row);
            }
        }
        let (mut fetches, mut room) = (Vec::new(), FETCH_AHEAD_ROWS);
        by_group.iter().for_each(|(&group, rows)| self.ask_for_rows(group, rows, &mut room, &mut fetches));
        if fetches.is_empty() { Ok(()) } else { self.cache_all(fetches).await }
    }

    pub(super) fn must_fetch(&self, row: &[u8]) -> bool {
        self.loan_of(row).is_none() && !self.cache.contains_key(row)
    }

    fn cached(&self, row: &[u8], bytes_max: usize) -> Option<(Version, Timestamp)> {
        let is_enough = |stored: &Stored| stored.cell.borrow().bytes().len() >= stored.bytes.min(bytes_max);
        self.cache.get(row).filter(|(version, _)| version.as_ref().is_none_or(is_enough)).cloned()
    }

    /// Whether a string without a TTL has this committed value now. An absent key counts as empty. The read
    /// leaves no new lock, and waits for no running session.
    pub async fn has_value(&mut self, keyspace: Keyspace, key: Key<'_>, value: &[u8]) -> Done<bool> {
        let mut reader;
        let remote = if self.covers(key.position()) {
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
        let (at, group) = (position(row), self.link.group_of(position(row).slot()));
        if !self.covers(at) {
            let mut wanted = Footprint::default();
            wanted.insert(group, at.0, &[]);
            self.lock_missing(wanted).await?;
        }
        if let Some(known) = self.known_version(row, bytes_max, time_ms)? {
            return Ok(known);
        }
        self.cache_all(vec![self.fetch(group, &[row], bytes_max.max(FETCH_AHEAD_BYTES))]).await?;
        let fetched = self.known_version(row, bytes_max, time_ms)?;
        Ok(fetched.ok_or(Abort::Unavailable(group, ReplyError::TryAgain))?)
    }

    /// The same, unless that needs a message.
    pub(super) fn known_version(
        &mut self,
        row: &[u8],
        bytes_max: usize,
        time_ms: u64,
    ) -> Done<Option<(Version, Timestamp)>> {
        let (at, bytes_max) = (position(row), bytes_max.max(FETCH_AHEAD_BYTES));
        let Some(granted_ms) = self.locked.granted_ms(&self.link, at) else { return Ok(None) };
        let known = match self.cached(row, bytes_max) {
            Some(cached) => {
                cached.0.iter().for_each(|stored| self.used.note(row, stored.bytes));
                Some(cached)
            }
            None => self.loan_of(row).and_then(|loan| loan.get(row, bytes_max)),
        };
        let Some((version, safe_point)) = known else { return Ok(None) };
        if let Some(Stored { cell: OwnedCell::Inline(cell), .. }) =
            version.as_ref().filter(|_| !is_element(row))
            && !self.deadlines.admit(&Row::decode(cell)?, granted_ms, time_ms)
        {
            let group = self.link.group_of(at.slot());
            self.touched.get_or_insert_default().insert(group, at.0, &[]);
            return Err(Abort::Conflict(group).into());
        }
        Ok(Some((version, safe_point)))
    }

    /// Lends a whole metadata row and the length of its cell to `with`. `None` if that needs a message, or if
    /// [`Remote::version`] would fail.
    #[inline]
    pub(super) fn with_row_at_hand<R>(
        &mut self,
        row: &[u8],
        hash: u64,
        time_ms: u64,
        with: impl FnOnce(Option<(Row<'_>, usize)>) -> Option<R>,
    ) -> Option<R> {
        let granted_ms = self.locked.granted_ms(&self.link, position(row))?;
        let (loan, deadlines) = (self.loan_of(row), &mut self.deadlines);
        let with = |cell: Option<&[u8]>| {
            let Some(cell) = cell else { return with(None) };
            let row = Row::decode(cell).ok().filter(|row| deadlines.admit(row, granted_ms, time_ms))?;
            with(Some((row, cell.len())))
        };
        match self.cache.get(row) {
            None => loan?.lend(row, hash, with),
            Some((None | Some(Stored { cell: OwnedCell::Tombstone, .. }), _)) => with(None),
            Some((Some(Stored { cell: OwnedCell::Inline(cell), bytes, .. }), _)) => {
                (*bytes <= FETCH_AHEAD_BYTES && *bytes == cell.len()).then(|| with(Some(cell)))?
            }
        }
    }
}

/// What a session has learned from the deadlines of the keys that it has read.
pub(super) struct SeenDeadlines {
    /// Whether it may have found a key or a field expired.
    has_passed: bool,
    /// The earliest deadline of the keys that it has found alive.
    pub first_ms: u64,
}

impl SeenDeadlines {
    /// Notes a metadata row. Returns false if the session must not use it: it would find the key alive at its own
    /// `time_ms`, but a reader may have seen it expired before the lock was granted.
    #[inline]
    fn admit(&mut self, row: &Row<'_>, granted_ms: u64, time_ms: u64) -> bool {
        let own_ms = row.deadline_ms().unwrap_or(u64::MAX);
        let deadline_ms = Deadlines::of_row(row).map_or(own_ms, |fields| fields.due_ms().min(own_ms));
        self.has_passed |= deadline_ms < time_ms;
        if row.expired(time_ms) {
            return true;
        }
        self.first_ms = self.first_ms.min(own_ms);
        granted_ms <= time_ms || deadline_ms >= granted_ms
    }
}

/// A `Fetch` that is on its way.
pub(super) struct Fetching<'r> {
    group: GroupId,
    rows: Vec<&'r [u8]>,
    answer: Answer,
}

/// The newest version of a stored row as a session sees it. A flushed row counts as deleted.
pub(super) fn as_fetched<'c>(
    marks: &FlushMarks,
    limits: &ExecLimits,
    row: &[u8],
    at: Timestamp,
    cell: Cell<'c>,
) -> (Timestamp, Cell<'c>) {
    let (database, slot) = (row[1], position(row).slot());
    match cell {
        Cell::Inline(_) if at >= marks.floor(database, slot, Timestamp::MAX) => (at, cell),
        // WATCH needs to know until when the row existed.
        Cell::Inline(_) if limits.sees_transient_keys => {
            (marks.first_after(database, slot, at).unwrap_or(at), Cell::Tombstone)
        }
        _ => (at, Cell::Tombstone),
    }
}

impl Tx {
    /// Answers a `Fetch` with the safe point and then each version.
    pub async fn serve_rows(&mut self, rows: Sequence<'_, RowName<'_>>, bytes_max: usize) -> Done {
        let mut reply = Vec::new();
        self.context.safe_point.0.put(&mut reply);
        for RowName(row) in rows.iter() {
            let row = &*self.context.databases.stored_row(row);
            let stored = self.version(row, bytes_max).await?;
            let version: EncodedVersion<'_> = stored.as_ref().map(|Stored { at, cell, bytes }| {
                match as_fetched(&self.context.marks, &self.limits, row, *at, cell.borrow()) {
                    (at, Cell::Inline(cell)) => {
                        (at.0, Some((*bytes as u64, &cell[..cell.len().min(bytes_max)])))
                    }
                    (at, _) => (at.0, None),
                }
            });
            version.put(&mut reply);
        }
        self.reply(Part::Bulk(&reply))
    }
}
