//! Reading and writing the metadata rows of keys.

use std::ops::Bound;

use bytes::Bytes;
use pinion_io::task::{Class, Join};
use pinion_lsm::{Cell, Get, OwnedCell, Probe, ReadError, Timestamp, Tree};

use super::{Done, Interrupt, Pieces, Reservation, Source, Tx};
use crate::encoding::row::{DEADLINE_BYTES, HEAD_BYTES_MAX, Row};
use crate::limits::{FETCH_AHEAD_ROWS, READ_ROWS_IN_FLIGHT, READ_TASK_BYTES_MAX};
use crate::{Key, Keyspace, RowKey, RowKind};

/// The newest version of a row, if there is one.
pub(super) type Version = Option<Stored>;

#[derive(Clone)]
pub(super) struct Stored {
    pub at: Timestamp,
    /// The cell, or as much of it as was asked for.
    pub cell: OwnedCell,
    /// The length of the whole cell.
    pub bytes: usize,
}

impl Stored {
    /// Copies at most `bytes_max` bytes of a cell.
    #[inline]
    pub(super) fn copy(at: Timestamp, cell: Cell<'_>, bytes_max: usize) -> Self {
        let Cell::Inline(whole) = cell else { return (at, OwnedCell::Tombstone).into() };
        Self { at, cell: Cell::Inline(&whole[..whole.len().min(bytes_max)]).to_owned(), bytes: whole.len() }
    }
}

impl From<(Timestamp, OwnedCell)> for Stored {
    fn from((at, cell): (Timestamp, OwnedCell)) -> Self {
        Self { at, bytes: cell.borrow().bytes().len(), cell }
    }
}

/// How much of a row's value a command looks at. The rest may be missing from what it is given.
#[derive(Clone, Copy)]
pub(crate) enum Need {
    /// Only the type, the expiry and the generation.
    Head,
    /// At most this many bytes.
    Prefix(usize),
    /// All of it.
    Value,
    /// Like `Prefix`, but a divided string appears as an undivided one.
    StringPrefix(usize),
    /// The same for all of it. It fails if no reply could hold the string.
    String,
}

impl Need {
    const fn cell_bytes(self) -> usize {
        match self {
            Self::Head => HEAD_BYTES_MAX + DEADLINE_BYTES,
            Self::Prefix(bytes) | Self::StringPrefix(bytes) => HEAD_BYTES_MAX + DEADLINE_BYTES + bytes,
            Self::Value | Self::String => usize::MAX,
        }
    }
}

/// The newest version of a key's metadata row.
pub(crate) struct Found {
    version: Version,
    /// A flush hides versions below this timestamp.
    floor: Timestamp,
    time_ms: u64,
}

impl Found {
    /// The timestamp of the last write to the key, including a deletion that is still stored.
    pub fn written_at(&self) -> Option<Timestamp> {
        self.version.as_ref().map(|stored| stored.at)
    }

    /// Whether the last write to the key has deleted it.
    pub const fn is_deletion(&self) -> bool {
        matches!(self.version, Some(Stored { cell: OwnedCell::Tombstone, .. }))
    }

    /// The length of the stored cell, however little of it was read.
    pub fn cell_bytes(&self) -> usize {
        self.version.as_ref().map_or(0, |stored| stored.bytes)
    }

    /// The row, even if it has expired.
    pub fn stored(&self) -> Done<Option<Row<'_>>> {
        match &self.version {
            Some(Stored { at, cell: OwnedCell::Inline(cell), .. }) if *at >= self.floor => {
                Ok(Some(Row::decode(cell)?))
            }
            _ => Ok(None),
        }
    }

    /// Turns a part of the row's value into owned bytes, without a copy.
    pub fn share(&self, part: &[u8]) -> Bytes {
        match &self.version {
            Some(Stored { cell: OwnedCell::Inline(cell), .. }) => cell.slice_ref(part),
            _ => unreachable!("only a row has parts"),
        }
    }

    #[inline]
    fn lacks_pieces(&self, need: Need) -> bool {
        matches!(need, Need::String | Need::StringPrefix(_))
            && matches!(self.live(), Ok(Some(row)) if row.is_divided())
    }

    /// The row, if the key exists.
    pub fn live(&self) -> Done<Option<Row<'_>>> {
        Ok(self.stored()?.filter(|row| !row.expired(self.time_ms)))
    }
}

/// A row that is in memory, or that a task is reading.
enum Lookup {
    Ready(Version),
    Reading(Join<Fetched>),
}

type Fetched = Result<Option<(Timestamp, OwnedCell)>, ReadError>;

/// Spares the task of a read another search for the row that has ended its run on the stack.
pub(super) enum ColdRow {
    Missed(Probe),
    Read(RowKey, Option<(Timestamp, OwnedCell)>, Reservation),
}

impl Tx {
    /// The disk read that has ended the last run on the stack, if one has.
    pub fn take_missed_row(&mut self) -> Option<Probe> {
        if let ColdRow::Missed(probe) = *self.cold_row.take()? { Some(probe) } else { None }
    }

    /// Supplies the result of such a read, at the timestamp of this transaction. The program may wait for other rows
    /// before it uses this one. So the row counts as memory of the read tasks, and is dropped if they have no room.
    pub fn supply_row(&mut self, row: RowKey, version: Option<(Timestamp, OwnedCell)>) {
        let mut memory = self.context.lookups.read_pool.reserve(READ_TASK_BYTES_MAX);
        let fits = memory.grow(version.as_ref().map_or(0, |(_, cell)| cell.borrow().bytes().len()));
        self.cold_row = fits.then(|| Box::new(ColdRow::Read(row, version, memory)));
    }

    fn metadata_row(&self, key: &Key<'_>) -> RowKey {
        key.row(self.keyspace(), RowKind::Metadata)
    }

    /// The version of a row that this transaction has written or flushed.
    #[inline]
    fn written(&self, row: &[u8], hash: u64, bytes_max: usize) -> Option<Version> {
        let Some(cell) = self.overlay.get(row, hash) else {
            return (self.overlay.flushes(row) && !self.spares_row(row)).then_some(None);
        };
        Some(Some(Stored::copy(self.context.env.at, cell.map_or(Cell::Tombstone, Cell::Inline), bytes_max)))
    }

    /// Whether this transaction has written, deleted or flushed a key.
    pub fn has_written(&self, key: Key<'_>) -> bool {
        let row = self.metadata_row(&key);
        self.written(&row, Tree::hash(&row), 0).is_some()
    }

    /// Returns a row from the overlay or from memory, or else the disk read that finds it. It copies
    /// at most `bytes_max` bytes of the cell.
    fn peek(&self, row: &[u8], bytes_max: usize) -> Done<Result<Version, Probe>> {
        let hash = Tree::hash(row);
        if let Some(version) = self.written(row, hash, bytes_max) {
            return Ok(Ok(version));
        }
        let own = |at, cell: Cell<'_>| Stored::copy(at, cell, bytes_max);
        let got = match &self.source {
            Source::Pinned(_, view) => view.get(row, hash, own),
            _ => self.tree().get(row, hash, self.context.visible_at(), own),
        };
        match got {
            Get::Found(version) => Ok(Ok(Some(version))),
            Get::Absent => Ok(Ok(None)),
            Get::OnDisk(probe) => self.need_task().map(|()| Err(probe)),
        }
    }

    /// Like [`Tx::version`], for a program on the stack.
    #[inline(always)]
    pub(super) fn version_in_memory(&mut self, row: &[u8], bytes_max: usize) -> Done<Version> {
        let mut version = None;
        self.lend(row, &mut |at, cell| version = Some(Stored::copy(at, cell, bytes_max)))?;
        Ok(version)
    }

    /// Lends the newest visible version of a row, if there is one, to a program on the stack.
    pub(super) fn lend(&mut self, row: &[u8], with: &mut dyn FnMut(Timestamp, Cell<'_>)) -> Done {
        self.count_row()?;
        let hash = Tree::hash(row);
        if let Some(cell) = self.overlay.get(row, hash) {
            with(self.context.env.at, cell.map_or(Cell::Tombstone, Cell::Inline));
        } else if !self.overlay.flushes(row)
            && let Get::OnDisk(probe) = self.tree().get(row, hash, self.context.visible_at(), with)
        {
            self.cold_row = Some(Box::new(ColdRow::Missed(probe)));
            return Err(Interrupt::NeedsTask.into());
        }
        Ok(())
    }

    /// Lends the metadata row of a key, and its row key, to `with`, if the key exists. A value above 64 KiB may be incomplete.
    pub async fn with_row(&mut self, key: &Key<'_>, mut with: impl FnMut(&RowKey, Row<'_>) -> Done) -> Done {
        if !matches!(self.source, Source::Memory(_)) {
            let found = self.find(*key, Need::Prefix(u16::MAX.into())).await?;
            return found.live()?.map_or(Ok(()), |row| with(&self.metadata_row(key), row));
        }
        let floor = self.context.marks.floor(self.keyspace().id, key.slot(), self.context.visible_at());
        let (mut bytes, mut result) = (0, Ok(()));
        let (name, time_ms) = (self.metadata_row(key), self.context.env.time_ms);
        self.lend(&name, &mut |at, cell| {
            if let Cell::Inline(cell) = cell
                && at >= floor
            {
                bytes = cell.len();
                result = match Row::decode(cell) {
                    Ok(row) if row.expired(time_ms) => Ok(()),
                    Ok(row) => with(&name, row),
                    Err(error) => Err(error.into()),
                };
            }
        })?;
        self.processed_bytes += bytes;
        result
    }

    /// Reads a row from the disk. The reads of logged commands count how often they overlap.
    fn read(&self, probe: Probe) -> impl Future<Output = Fetched> + use<> {
        let (tree, lookups) = (self.tree().clone(), self.context.lookups.clone());
        let is_logged = self.context.is_logged;
        async move {
            lookups.overlapped.update(|reads| reads + u64::from(is_logged && lookups.reading.get() > 0));
            lookups.reading.update(|reads| reads + usize::from(is_logged));
            let fetched = tree.read(probe).await;
            lookups.reading.update(|reads| reads - usize::from(is_logged));
            fetched
        }
    }

    /// Accounts for a row that came from the disk.
    fn fetched(&mut self, row: Option<(Timestamp, OwnedCell)>) -> Done<Version> {
        let version = row.map(Stored::from);
        if self.context.is_logged {
            self.context.lookups.fetched.update(|rows| rows + 1);
        }
        self.reserve(version.as_ref().map_or(0, |stored| stored.bytes))?;
        Ok(version)
    }

    /// Reads the newest visible version of any row.
    pub(super) async fn version(&mut self, row: &[u8], bytes_max: usize) -> Done<Version> {
        self.pace().await?;
        if matches!(self.source, Source::Remote(_)) {
            return match self.known_remote_version(row, bytes_max)? {
                Some(version) => Ok(version),
                None => Box::pin(self.remote_version(row, bytes_max)).await,
            };
        }
        if let Some(cold) =
            self.cold_row.take_if(|cold| matches!(&**cold, ColdRow::Read(name, ..) if **name == *row))
            && let ColdRow::Read(_, version, memory) = *cold
        {
            drop(memory);
            return self.fetched(version);
        }
        match self.peek(row, bytes_max)? {
            Ok(version) => Ok(version),
            Err(probe) => {
                // Boxed, because the future of a disk read would make every program's future large.
                let version = Box::pin(self.read(probe)).await?;
                self.fetched(version)
            }
        }
    }

    #[inline(never)]
    fn known_remote_version(&mut self, row: &[u8], bytes_max: usize) -> Done<Option<Version>> {
        if let written @ Some(_) = self.written(row, Tree::hash(row), bytes_max) {
            return Ok(written);
        }
        let time_ms = self.context.env.time_ms;
        let Some((version, safe_point)) = self.remote_mut().known_version(row, bytes_max, time_ms)? else {
            return Ok(None);
        };
        self.context.safe_point = safe_point;
        Ok(Some(version))
    }

    async fn remote_version(&mut self, row: &[u8], bytes_max: usize) -> Done<Version> {
        let time_ms = self.context.env.time_ms;
        let (version, safe_point) = self.remote_mut().version(row, bytes_max, time_ms).await?;
        self.context.safe_point = safe_point;
        Ok(version)
    }

    fn found(&mut self, key: &Key<'_>, version: Version) -> Found {
        let env = &self.context.env;
        let floor = self.context.marks.floor(self.keyspace().id, key.slot(), self.context.visible_at());
        self.processed_bytes += version.as_ref().filter(|row| row.at >= floor).map_or(0, |row| row.bytes);
        Found { version, floor, time_ms: env.time_ms }
    }

    /// Reads the metadata row of a key.
    pub async fn find(&mut self, key: Key<'_>, need: Need) -> Done<Found> {
        let version = match self.source {
            Source::Memory(_) => self.version_in_memory(&self.metadata_row(&key), need.cell_bytes())?,
            _ => self.version(&self.metadata_row(&key), need.cell_bytes()).await?,
        };
        let found = self.found(&key, version);
        if found.lacks_pieces(need) { Box::pin(self.join(key, found, need)).await } else { Ok(found) }
    }

    /// Replaces the row of a divided string by that of the same string undivided.
    async fn join(&mut self, key: Key<'_>, found: Found, need: Need) -> Done<Found> {
        let pieces = Pieces::open(self, key, found.live()?)?.expect("the string is divided");
        let bytes_max = match need {
            Need::StringPrefix(bytes) => bytes,
            _ => self.check_value(pieces.len()).map(|()| usize::MAX)?,
        };
        let cell = OwnedCell::Inline(pieces.join(self, bytes_max).await?.into());
        Ok(Found { version: found.written_at().map(|at| (at, cell).into()), ..found })
    }

    /// Reads the metadata rows of several keys with overlapping disk reads, and passes them to
    /// `each` in order. `each` must not write: later rows may have been read already.
    pub async fn find_each<'k>(
        &mut self,
        mut keys: impl Iterator<Item = Key<'k>>,
        need: Need,
        mut each: impl FnMut(&mut Self, Key<'k>, &Found) -> Done,
    ) -> Done {
        if matches!(self.source, Source::Remote(_)) {
            return Box::pin(self.find_each_remotely(&mut keys, need, &mut each)).await;
        }
        let is_serial = self.context.is_logged && !self.context.lanes.is_parallel();
        let reads_max = if is_serial { 1 } else { READ_ROWS_IN_FLIGHT };
        let mut window = std::collections::VecDeque::new();
        loop {
            // Rows in memory are handled at once, unless they have to wait for an earlier one.
            let is_waiting = matches!(window.front(), Some((_, Lookup::Reading(_))));
            if (window.is_empty() || is_waiting && window.len() < reads_max)
                && let Some(key) = keys.next()
            {
                window.push_back((key, self.look_up(&key, need)?));
                continue;
            }
            let Some((key, lookup)) = window.pop_front() else { return Ok(()) };
            // Only rows that are used count as work. How many are read ahead differs between replicas.
            self.pace().await?;
            let version = match lookup {
                Lookup::Ready(version) => version,
                Lookup::Reading(read) => self.fetched(read.await?)?,
            };
            let mut found = self.found(&key, version);
            if found.lacks_pieces(need) {
                found = Box::pin(self.join(key, found, need)).await?;
            }
            each(self, key, &found)?;
        }
    }

    async fn find_each_remotely<'k>(
        &mut self,
        keys: &mut dyn Iterator<Item = Key<'k>>,
        need: Need,
        each: &mut dyn FnMut(&mut Self, Key<'k>, &Found) -> Done,
    ) -> Done {
        loop {
            let window: Vec<Key<'k>> = keys.take(FETCH_AHEAD_ROWS / 4).collect();
            if window.is_empty() {
                return Ok(());
            }
            let rows: Vec<RowKey> = window.iter().map(|key| self.metadata_row(key)).collect();
            if rows.len() > 1 {
                self.remote_mut().fetch_ahead(&rows).await?;
            }
            for key in window {
                let found = self.find(key, need).await?;
                each(self, key, &found)?;
            }
        }
    }

    fn look_up(&self, key: &Key<'_>, need: Need) -> Done<Lookup> {
        Ok(match self.peek(&self.metadata_row(key), need.cell_bytes())? {
            Ok(version) => Lookup::Ready(version),
            Err(probe) => {
                let class = if self.context.is_logged { Class::Apply } else { Class::Client };
                Lookup::Reading(self.context.spawner.spawn_join(class, self.read(probe)))
            }
        })
    }

    /// Writes the metadata row of a key.
    pub fn put(&mut self, key: Key<'_>, row: &Row<'_>) -> Done {
        let mut cell = Vec::with_capacity(HEAD_BYTES_MAX + row.value.len());
        row.encode(&mut cell);
        self.put_cell(key, cell)
    }

    /// Writes the metadata row of a key from its encoded form.
    pub fn put_cell(&mut self, key: Key<'_>, cell: Vec<u8>) -> Done {
        self.write(&self.metadata_row(&key), Some(cell))
    }

    /// Writes the metadata row of a key from a new header and the value that it has.
    pub fn put_header(&mut self, key: Key<'_>, mut header: Vec<u8>, value: &[u8]) -> Done {
        let row = self.metadata_row(&key);
        header.extend_from_slice(value);
        self.write_hashed(&row, Tree::hash(&row), Some(header), true)
    }

    /// Deletes a key. The element rows of a collection become garbage and are reclaimed later.
    pub fn delete(&mut self, key: Key<'_>) -> Done {
        self.write(&self.metadata_row(&key), None)
    }

    /// Deletes the group's keys in the selected keyspace. The command must not fail afterwards.
    ///
    /// Each key that this transaction has written there leaves a tombstone, which WATCH checks.
    pub async fn flush_database(&mut self) -> Done {
        let (scope, mut written) = (self.keyspace().flush_scope(), Vec::<Vec<u8>>::new());
        let [prefix, _] = Keyspace::flushed_prefixes(scope);
        while self.limits.sees_transient_keys
            && let Some((row, _)) =
                self.overlay.first_from(Bound::Excluded(written.last().unwrap_or(&prefix)))
            && row.starts_with(&prefix)
        {
            let row = row.to_vec();
            self.pace_bytes(row.len()).await?;
            written.push(row);
        }
        self.overlay.flush(scope);
        for row in written {
            self.pace().await?;
            self.overlay.insert(&row, None);
        }
        Ok(())
    }
}
