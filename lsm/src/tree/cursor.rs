//! Cursors: the rows of a range that are visible at a timestamp, in key order, both ways.
//!
//! A cursor merges its sources, newest first: pools, then tables. Each source stands at one key; of equal keys the
//! first source that has a visible version decides, because versions of a key are written in their order.
//! While the pool has every row of the range, the other sources stay dormant.

use std::pin::pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use pinion_io::task::Spawner;

use super::excise::Excision;
use crate::blob::{BlobRef, ValuesAhead};
use crate::cell::{Cell, CellTag, Stored};
use crate::error::ReadError;
use crate::ids::Timestamp;
use crate::pool::{Pool, PoolCursor, Reader};
use crate::table::{RunWalk, Table};

/// Keys that are passed between two offers to let other tasks run.
const KEYS_PER_PACE: u32 = 32;
/// [`Cursor::try_step`] gives up each time the cursor has passed this many keys without a visible row.
const KEYS_PER_TRY: u32 = 256;

/// Keys from `from` (inclusive) up to `to` (exclusive; all if none).
#[derive(Clone, Copy, Debug, Default)]
pub struct KeyRange<'a> {
    /// The first key.
    pub from: &'a [u8],
    /// The key after the last, if there is an end.
    pub to: Option<&'a [u8]>,
}

/// A visible row, borrowed from its cursor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Row<'a> {
    /// The key.
    pub key: &'a [u8],
    /// The timestamp of the visible version.
    pub at: Timestamp,
    /// Its value.
    pub value: &'a [u8],
}

/// The rows of a range that are visible at a timestamp, in the order of their keys, both ways. A fresh cursor stands outside the
/// range: `next` answers the first row, `prev` the last one. While it lives, the rows and tables that it reads stay, though
/// they may be flushed or replaced meanwhile.
pub struct Cursor {
    sources: Vec<Source>,
    /// The sources after the first, while that has every row.
    dormant: Vec<Source>,
    reader: Rc<Reader>,
    from: Vec<u8>,
    to: Option<Vec<u8>>,
    at: Timestamp,
    /// The way the sources were moved last; none when they stand nowhere.
    way: Option<Way>,
    ranks: Ranks,
    /// The key of the last answer; none outside the range.
    key: Option<Vec<u8>>,
    value: Vec<u8>,
    values: ValuesAhead,
    /// A buffer for the next key.
    spare: Vec<u8>,
    /// Lets other tasks run when many keys without a visible row are passed.
    spawner: Spawner,
    passed: u32,
    /// Whether a deleted key is returned, with an empty value.
    returns_tombstones: bool,
    is_at_tombstone: bool,
    /// The timestamp of the last answer.
    written_at: Timestamp,
    /// Values in blob files are read only for versions from this timestamp on.
    blobs_since: Timestamp,
    /// Whether the current step stays pending forever instead of starting a read or yielding.
    avoids_io: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Way {
    Forward,
    Backward,
}

impl Way {
    /// Whether a walk comes to `key` before `other`.
    fn is_nearer(self, key: &[u8], other: &[u8]) -> bool {
        match self {
            Self::Forward => key < other,
            Self::Backward => key > other,
        }
    }
}

/// Which sources stand at the two nearest keys: while one alone is ahead of the others, it is compared with the next one only.
#[derive(Default)]
struct Ranks {
    /// Of equals the newest.
    best: Option<usize>,
    second: Option<usize>,
    /// No other source stands at the key of the best.
    alone: bool,
}

/// Rows that are older or newer than those of other sources as a whole.
pub(super) struct Source {
    rows: Rows,
    /// Keys that are passed by: they were excised after these rows were written.
    excised: Vec<Rc<Excision>>,
    /// No key is left, since the rest is excised.
    over: bool,
}

enum Rows {
    Pool(PoolCursor),
    Tables(RunWalk),
}

/// A visible version.
enum Seen {
    Here(CellTag),
    /// Its value is in a blob file of this table.
    Blob(Rc<Table>, BlobRef),
}

impl Cursor {
    /// Over `sources`, newest first.
    pub(super) fn new(
        sources: Vec<Source>,
        range: KeyRange<'_>,
        at: Timestamp,
        reader: Rc<Reader>,
        spawner: Spawner,
    ) -> Self {
        Self {
            sources,
            dormant: Vec::new(),
            reader,
            from: range.from.to_vec(),
            to: range.to.map(<[u8]>::to_vec),
            at,
            way: None,
            ranks: Ranks::default(),
            key: None,
            value: Vec::new(),
            values: ValuesAhead::default(),
            spare: Vec::new(),
            spawner,
            passed: 0,
            returns_tombstones: false,
            is_at_tombstone: false,
            written_at: Timestamp::ZERO,
            blobs_since: Timestamp::ZERO,
            avoids_io: false,
        }
    }

    /// Lets the cursor skip the tables while the pool has every row. The pool lacks some tombstones.
    pub(super) fn resident_first(mut self) -> Self {
        self.dormant = self.sources.split_off(1);
        self
    }

    /// Makes it a cursor of [changes](super::View::changes_since).
    pub(super) fn of_changes(mut self, since: Timestamp) -> Self {
        for source in &mut self.sources {
            if let Rows::Pool(walk) = &mut source.rows {
                walk.skip_stored(&self.reader);
            }
        }
        Self { blobs_since: since, returns_tombstones: true, ..self }
    }

    /// Wakes the dormant sources if rows of the range may be missing from the pool.
    fn follow_pool(&mut self) {
        if let (false, Some(Source { rows: Rows::Pool(walk), .. })) =
            (self.dormant.is_empty(), self.sources.first())
            && !walk.pool().has_all(&self.from, self.to.as_deref(), self.at)
        {
            self.sources.append(&mut self.dormant);
            self.way = None;
        }
    }

    /// Makes the cursor return deleted keys too, with an empty value. The caller can then bound its
    /// work in a range that is full of tombstones. It need not return all of them.
    #[must_use]
    pub const fn with_tombstones(mut self) -> Self {
        self.returns_tombstones = true;
        self
    }

    /// Whether the last answer was a deleted key, and not an empty value.
    #[must_use]
    pub const fn is_at_tombstone(&self) -> bool {
        self.is_at_tombstone
    }

    /// The key, the timestamp and the cell of the last answer.
    pub(super) fn current(&self) -> (&[u8], Timestamp, Cell<'_>) {
        let cell = if self.is_at_tombstone { Cell::Tombstone } else { Cell::Inline(&self.value) };
        (self.key.as_deref().expect("it has answered a row"), self.written_at, cell)
    }

    /// The first visible row after the last answer. Once it has answered none, it starts over from the other end of
    /// the range.
    ///
    /// # Errors
    /// When the disk fails or a block is damaged.
    pub async fn next(&mut self) -> Result<Option<Row<'_>>, ReadError> {
        self.step(Way::Forward, false).await
    }

    /// The last visible row before the last answer; otherwise as [`Cursor::next`].
    ///
    /// # Errors
    /// When the disk fails or a block is damaged.
    pub async fn prev(&mut self) -> Result<Option<Row<'_>>, ReadError> {
        self.step(Way::Backward, false).await
    }

    /// Like [`Cursor::next`], or [`Cursor::prev`] if `is_reverse`, over the pool and the cache.
    /// Returns `None` if the step needs the disk or passes many deleted keys. It starts no I/O, and a
    /// later step in the same direction returns the row that this one would have returned.
    pub fn try_step(&mut self, is_reverse: bool) -> Option<Result<Option<Row<'_>>, ReadError>> {
        let step = pin!(self.step(if is_reverse { Way::Backward } else { Way::Forward }, true));
        match step.poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(row) => Some(row),
            Poll::Pending => None,
        }
    }

    async fn step(&mut self, way: Way, avoids_io: bool) -> Result<Option<Row<'_>>, ReadError> {
        if std::mem::replace(&mut self.avoids_io, avoids_io) != avoids_io {
            for source in self.sources.iter_mut().chain(&mut self.dormant) {
                if let Rows::Tables(walk) = &mut source.rows {
                    walk.avoids_io = avoids_io;
                }
            }
        }
        loop {
            self.follow_pool();
            if self.way != Some(way) {
                self.way = None;
                self.values = ValuesAhead::new(way == Way::Backward);
                for source in &mut self.sources {
                    source.position(way, self.key.as_deref(), &self.from, self.to.as_deref()).await?;
                }
                self.rank(way);
                self.way = Some(way);
            }
            let Some(best) = self.best(way) else {
                self.key = None;
                self.way = None;
                return Ok(None);
            };
            let mut key = std::mem::take(&mut self.spare);
            key.clear();
            key.extend_from_slice(self.sources[best].key().expect("the best source stands at a key"));
            let found = match self.visible(best, &key) {
                Some((at, Seen::Blob(..))) if at < self.blobs_since => {
                    self.value.clear();
                    Some((at, CellTag::Inline))
                }
                Some((at, Seen::Blob(table, blob))) => {
                    let file = table.blob_file(blob)?;
                    let value = match avoids_io.then(|| file.look(blob)) {
                        None => self.values.read(file, blob).await?,
                        Some(Some(cached)) => cached,
                        Some(None) => std::future::pending().await,
                    };
                    self.value.clear();
                    self.value.extend_from_slice(&value);
                    Some((at, CellTag::Inline))
                }
                Some((at, Seen::Here(tag))) => Some((at, tag)),
                None => None,
            };
            // A move that fails leaves the sources apart: the next step positions them anew, beyond the last answer.
            self.way = None;
            self.leave(best, &key, way).await?;
            self.way = Some(way);
            self.spare = self.key.replace(key).unwrap_or_default();
            if let Some((at, tag)) =
                found.filter(|(_, tag)| *tag == CellTag::Inline || self.returns_tombstones)
            {
                (self.is_at_tombstone, self.written_at) = (tag != CellTag::Inline, at);
                let key = self.key.as_deref().expect("just set");
                return Ok(Some(Row { key, at, value: &self.value }));
            }
            self.passed = self.passed.wrapping_add(1);
            if avoids_io && self.passed.is_multiple_of(KEYS_PER_TRY) {
                std::future::pending::<()>().await;
            } else if !avoids_io && self.passed.is_multiple_of(KEYS_PER_PACE) {
                self.spawner.pace().await;
            }
        }
    }

    /// The source with the nearest key, if that lies in the range.
    fn best(&self, way: Way) -> Option<usize> {
        let best = self.ranks.best?;
        let key = self.sources[best].key()?;
        let within = match way {
            Way::Forward => self.to.as_ref().is_none_or(|to| *key < **to),
            Way::Backward => *key >= *self.from,
        };
        within.then_some(best)
    }

    fn rank(&mut self, way: Way) {
        let key = |index: usize| self.sources[index].key();
        let is_nearer = |index: usize, other: Option<usize>| match (key(index), other.and_then(key)) {
            (Some(key), Some(other)) => way.is_nearer(key, other),
            (key, _) => key.is_some(),
        };
        let (mut best, mut second) = (None, None);
        for index in 0..self.sources.len() {
            if is_nearer(index, best) {
                second = best.replace(index);
            } else if is_nearer(index, second) {
                second = Some(index);
            }
        }
        let alone = best.and_then(key) != second.and_then(key);
        self.ranks = Ranks { best, second, alone };
    }

    /// Moves all sources that stand at `key`, of which `best` is one.
    async fn leave(&mut self, best: usize, key: &[u8], way: Way) -> Result<(), ReadError> {
        if !self.ranks.alone {
            for source in &mut self.sources {
                if source.key() == Some(key) {
                    source.advance(way).await?;
                }
            }
            self.rank(way);
            return Ok(());
        }
        self.sources[best].advance(way).await?;
        let second = self.ranks.second.and_then(|second| self.sources[second].key());
        let stays = self.sources[best]
            .key()
            .is_some_and(|key| second.is_none_or(|second| way.is_nearer(key, second)));
        if !stays {
            self.rank(way);
        }
        Ok(())
    }

    /// The newest visible version of `key`, at which `best` stands; its value is copied if it is here.
    fn visible(&mut self, best: usize, key: &[u8]) -> Option<(Timestamp, Seen)> {
        let (value, at) = (&mut self.value, self.at);
        let mut take = |at: Timestamp, cell: Cell<'_>| {
            value.clear();
            value.extend_from_slice(cell.bytes());
            (at, Seen::Here(cell.tag()))
        };
        let end = if self.ranks.alone { best + 1 } else { self.sources.len() };
        let mut sources = self.sources[best..end].iter().filter(|source| source.key() == Some(key));
        sources.find_map(|source| match &source.rows {
            Rows::Pool(walk) => walk.visible(at, &mut take),
            Rows::Tables(walk) => walk.visible().map(|(at, cell, table)| match cell {
                Stored::Here(cell) => take(at, cell),
                Stored::Blob(blob) => (at, Seen::Blob(table.clone(), BlobRef::decode(blob))),
            }),
        })
    }
}

impl Source {
    pub fn pool(pool: Rc<Pool>, excised: &[Rc<Excision>]) -> Self {
        Self { rows: Rows::Pool(PoolCursor::new(pool)), excised: excised.to_vec(), over: false }
    }

    /// The versions at or before `at` in tables that follow one another.
    pub fn tables(run: Vec<Rc<Table>>, at: Timestamp, excised: &[Rc<Excision>]) -> Self {
        Self { rows: Rows::Tables(RunWalk::new(run, at)), excised: excised.to_vec(), over: false }
    }

    fn key(&self) -> Option<&[u8]> {
        match &self.rows {
            _ if self.over => None,
            Rows::Pool(walk) => walk.key(),
            Rows::Tables(walk) => walk.key(),
        }
    }

    /// Moves to the first key beyond `last`, or the first within the bounds.
    async fn position(
        &mut self,
        way: Way,
        last: Option<&[u8]>,
        from: &[u8],
        to: Option<&[u8]>,
    ) -> Result<(), ReadError> {
        self.over = false;
        match way {
            Way::Forward => self.rows.seek(last.unwrap_or(from)).await?,
            Way::Backward => self.rows.seek_before(last.or(to)).await?,
        }
        self.pass_excised(way).await?;
        if way == Way::Forward && last.is_some() && self.key() == last {
            self.advance(way).await?;
        }
        Ok(())
    }

    async fn advance(&mut self, way: Way) -> Result<(), ReadError> {
        self.rows.advance(way).await?;
        self.pass_excised(way).await
    }

    async fn pass_excised(&mut self, way: Way) -> Result<(), ReadError> {
        while let Some(key) = self.key()
            && let Some(span) = self.excised.iter().find_map(|excision| excision.span_of(key))
        {
            match (way, &span.to) {
                (Way::Forward, Some(to)) => self.rows.seek(to).await?,
                (Way::Forward, None) => self.over = true,
                (Way::Backward, _) => self.rows.seek_before(Some(&span.from)).await?,
            }
        }
        Ok(())
    }
}

impl Rows {
    async fn seek(&mut self, key: &[u8]) -> Result<(), ReadError> {
        match self {
            Self::Pool(walk) => walk.seek(key),
            Self::Tables(walk) => walk.seek(key).await?,
        }
        Ok(())
    }

    async fn seek_before(&mut self, key: Option<&[u8]>) -> Result<(), ReadError> {
        match self {
            Self::Pool(walk) => walk.seek_before(key),
            Self::Tables(walk) => walk.seek_before(key).await?,
        }
        Ok(())
    }

    async fn advance(&mut self, way: Way) -> Result<(), ReadError> {
        match (&mut *self, way) {
            (Self::Pool(walk), Way::Forward) => walk.next(),
            (Self::Pool(walk), Way::Backward) => walk.previous(),
            (Self::Tables(walk), Way::Forward) => walk.next().await?,
            (Self::Tables(walk), Way::Backward) => walk.previous().await?,
        }
        Ok(())
    }
}
