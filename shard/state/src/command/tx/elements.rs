//! Reading and writing the element rows of large collections.
//!
//! The rows of one collection share a prefix that ends with its generation, the timestamp at which
//! they were first written. The collection type chooses the rest of each row key, its name.

use std::ops::Bound;

use bytes::Bytes;
use pinion_lsm::{Cell, OwnedCell, Resident, ResidentElements, Timestamp, Tree};
use smallvec::SmallVec;

use super::remote::position;
use super::{Done, Source, Tx};
use crate::limits::{FIELD_BYTES_MAX, REPLY_CHUNK_BYTES, TX_PACE_ROW_BYTES};
use crate::{Key, RowKey, RowKind};

/// This many rows are prefetched together.
const BATCH_ROWS: usize = 16;

/// The element rows of one generation of a key.
#[derive(Clone)]
pub(crate) struct Elements {
    generation: Timestamp,
    pub(super) prefix: RowKey,
}

impl Elements {
    /// The rows of all collections. Their names are whole row keys.
    pub const ALL: Self = Self { generation: Timestamp::ZERO, prefix: RowKey::EMPTY };

    /// The rows that the metadata row with this key refers to.
    #[inline]
    pub fn of(metadata: &RowKey, generation: Timestamp) -> Self {
        Self { generation, prefix: metadata.element(generation, b"") }
    }

    pub const fn generation(&self) -> Timestamp {
        self.generation
    }

    pub(super) fn row(&self, name: &[u8]) -> RowKey {
        RowKey::join(&self.prefix, name)
    }
}

impl Tx {
    /// The element rows that a metadata row refers to.
    pub fn elements(&self, key: Key<'_>, generation: Timestamp) -> Elements {
        Elements::of(&key.row(self.keyspace(), RowKind::Metadata), generation)
    }

    /// Begins an empty generation of element rows for a key.
    pub fn new_elements(&mut self, key: Key<'_>) -> Elements {
        let elements = self.elements(key, self.context.env.at);
        // An earlier command of this transaction may have used the same generation.
        if self.overlay.may_have_prefix(&elements.prefix) {
            self.overlay.clear_prefix(&elements.prefix);
        }
        elements
    }

    /// Discards the element rows that this transaction has written for a key.
    pub async fn discard_elements(&mut self, key: Key<'_>) -> Done {
        let prefix = self.elements(key, self.context.env.at).prefix;
        while let Some((row, _)) =
            self.overlay.first_from(Bound::Included(&prefix)).filter(|(row, _)| row.starts_with(&prefix))
        {
            let row = row.to_vec();
            self.overlay.clear_prefix(&row);
            self.pace().await?;
        }
        Ok(())
    }

    /// Whether this transaction began the generation, so that the tree has none of its rows.
    pub(super) fn is_new(&self, elements: &Elements) -> bool {
        self.context.is_logged && elements.generation == self.context.env.at && !self.has_spilled()
    }

    /// The resident elements of the tree that has the object with this prefix. A session needs a loan of that tree.
    #[inline]
    pub(super) fn resident(&self, prefix: &[u8]) -> Option<ResidentElements> {
        match &self.source {
            Source::Memory(tree) => Some(tree.elements(self.context.visible_at())),
            Source::Pinned(_, view) => Some(view.elements()),
            Source::Remote(remote) if remote.covers(position(prefix)) => {
                remote.loan_of(prefix)?.elements(prefix[1])
            }
            Source::Remote(_) => None,
        }
    }

    /// Lends the cell of an element row to `with`, if the overlay or the pool has the answer. Returns the length of
    /// the cell then, and 0 if the row does not exist.
    #[inline]
    fn lend_resident(&self, elements: &Elements, name: &[u8], with: &mut dyn FnMut(&[u8])) -> Option<usize> {
        let mut lend = |cell: Cell<'_>| {
            if let Cell::Inline(cell) = cell {
                with(cell);
            }
            cell.bytes().len()
        };
        // A streamed reply must be suspended before it has a copy of the cell.
        let resident = self
            .resident(&elements.prefix)
            .filter(|_| !self.is_streamed() && !self.overlay.flushes(&elements.prefix))?;
        if self.overlay.may_have(name) && self.overlay.may_have_prefix(&elements.prefix) {
            let row = elements.row(name);
            if let Some(cell) = self.overlay.get(&row, Tree::hash(&row)) {
                return Some(lend(cell.map_or(Cell::Tombstone, Cell::Inline)));
            }
        }
        match resident.get(&elements.prefix, name, |_, cell| lend(cell)) {
            Resident::Found(bytes) => Some(bytes),
            Resident::Unknown if !self.is_new(elements) => None,
            _ => Some(0),
        }
    }

    /// Reads the cell of an element row.
    pub async fn element(&mut self, elements: &Elements, name: &[u8]) -> Done<Option<Bytes>> {
        let (before, mut cell) = (self.reserved_bytes(), None);
        match self.lend_resident(elements, name, &mut |lent| cell = Some(Bytes::copy_from_slice(lent))) {
            Some(_) => self.pace().await?,
            None => cell = Box::pin(self.cold_element(elements, name)).await?,
        }
        let Some(cell) = cell else { return Ok(None) };
        if self.count_element(cell.len()) {
            // A cell from the disk is counted already.
            if self.reserved_bytes() <= before {
                self.reserve_copy(cell.len())?;
            }
            self.pace_bytes(cell.len()).await?;
        }
        Ok(Some(cell))
    }

    async fn cold_element(&mut self, elements: &Elements, name: &[u8]) -> Done<Option<Bytes>> {
        let row = elements.row(name);
        if self.is_new(elements) && self.overlay.get(&row, Tree::hash(&row)).is_none() {
            return self.pace().await.map(|()| None);
        }
        let stored = match self.source {
            Source::Memory(_) => self.version_in_memory(&row, usize::MAX)?,
            _ => self.version(&row, usize::MAX).await?,
        };
        Ok(stored
            .and_then(|stored| if let OwnedCell::Inline(cell) = stored.cell { Some(cell) } else { None }))
    }

    /// Like [`Tx::element`], but it lends the cell to `with` if the row exists.
    pub async fn with_element(
        &mut self,
        elements: &Elements,
        name: &[u8],
        with: &mut dyn FnMut(&[u8]),
    ) -> Done {
        let Some(bytes) = self.lend_resident(elements, name, with) else {
            return Box::pin(self.element(elements, name)).await.map(|cell| cell.as_deref().map_or((), with));
        };
        self.pace().await?;
        if self.count_element(bytes) {
            self.reserve_copy(bytes)?;
            self.pace_bytes(bytes).await?;
        }
        Ok(())
    }

    /// Like [`Tx::with_element`] for each of these names in turn, with overlapping cache misses and round trips.
    /// `each` must not read or write rows.
    pub async fn with_elements<'n>(
        &mut self,
        elements: &Elements,
        mut names: impl Iterator<Item = &'n [u8]> + Clone,
        each: &mut dyn FnMut(&mut Self, Option<&[u8]>) -> Done,
    ) -> Done {
        let prefix = &elements.prefix[..];
        if self.is_session() {
            Box::pin(self.fetch_elements(elements, names.clone())).await?;
        }
        let is_plain =
            !(self.is_streamed() || self.overlay.flushes(prefix) || self.overlay.may_have_prefix(prefix));
        while let batch = SmallVec::<_, BATCH_ROWS>::from_iter(names.by_ref().take(BATCH_ROWS))
            && !batch.is_empty()
        {
            let (mut done, mut should_yield) = (0, false);
            if let Some(resident) = self.resident(prefix).filter(|_| is_plain) {
                resident.prefetch(prefix, batch.iter().map(|name| (name, 0)));
                let mut lend = |cell: Cell<'_>| {
                    should_yield |= self.count_row()?;
                    self.count_element(cell.bytes().len());
                    each(self, if let Cell::Inline(cell) = cell { Some(cell) } else { None })
                };
                for name in &batch {
                    let lend_short =
                        |_, cell: Cell<'_>| (cell.bytes().len() <= TX_PACE_ROW_BYTES).then(|| lend(cell));
                    match resident.get(prefix, name, lend_short) {
                        Resident::Found(Some(lent)) => lent?,
                        Resident::Absent => lend(Cell::Tombstone)?,
                        Resident::Found(None) | Resident::Unknown => break,
                    }
                    done += 1;
                }
            }
            if should_yield {
                self.context.spawner.pace().await;
            }
            for name in &batch[done..] {
                let cell = Box::pin(self.element(elements, name)).await?;
                each(self, cell.as_deref())?;
            }
        }
        Ok(())
    }

    /// Call it before a pause. Any number of reads may pause, each with its copy of a long cell.
    fn reserve_copy(&mut self, bytes: usize) -> Done {
        if !self.context.is_logged && bytes > REPLY_CHUNK_BYTES { self.reserve(bytes) } else { Ok(()) }
    }

    /// Returns whether the cell counts as several rows of work.
    const fn count_element(&mut self, bytes: usize) -> bool {
        self.processed_bytes += bytes;
        self.element_bytes += bytes;
        bytes > TX_PACE_ROW_BYTES
    }

    /// Whether a session needs a round trip to read an element row.
    pub(super) fn must_fetch(&self, elements: &Elements, name: &[u8]) -> bool {
        matches!(&self.source, Source::Remote(remote) if !self.is_new(elements) && remote.must_fetch(&elements.row(name)))
    }

    /// Fetches element rows of a session side by side.
    pub async fn fetch_elements(
        &mut self,
        elements: &Elements,
        names: impl Iterator<Item = impl AsRef<[u8]>>,
    ) -> Done {
        if self.resident(&elements.prefix).is_some_and(|it| it.is_complete(&elements.prefix)) {
            return Ok(());
        }
        let rows = Vec::from_iter(names.map(|name| elements.row(name.as_ref())));
        if rows.len() > 1 { Ok(self.remote_mut().fetch_ahead(&rows).await?) } else { Ok(()) }
    }

    /// Prefetches element rows that the command is going to read, given by their names and about their sizes.
    #[inline]
    pub fn prefetch_elements(
        &self,
        elements: &Elements,
        rows: impl IntoIterator<Item = (impl AsRef<[u8]>, usize)>,
    ) {
        if let Some(resident) = self.resident(&elements.prefix) {
            resident.prefetch(&elements.prefix, rows.into_iter());
        }
    }

    /// Counts the work of hashing a long member. Exec level 1 counts none.
    #[inline]
    pub async fn pace_member(&mut self, member: &[u8]) -> Done {
        if member.len() <= FIELD_BYTES_MAX || member.len() > self.limits.member_bytes_max {
            return Ok(());
        }
        self.element_bytes += member.len();
        self.pace_bytes(member.len()).await
    }

    /// Writes an element row. The command must also write the metadata row, which WATCH checks.
    pub fn put_element(&mut self, elements: &Elements, name: &[u8], cell: Vec<u8>) -> Done {
        self.write(&elements.row(name), Some(cell))
    }

    /// Deletes an element row.
    pub fn delete_element(&mut self, elements: &Elements, name: &[u8]) -> Done {
        self.write(&elements.row(name), None)
    }
}
