//! Reading and writing the element rows of large collections.
//!
//! The rows of one collection share a prefix that ends with its generation, the timestamp at which
//! they were first written. The collection type chooses the rest of each row key, its name.

use std::ops::Bound;
use std::rc::Rc;

use pinion_lsm::{Cursor, KeyRange, OwnedCell, Row, Timestamp, Tree};

use super::chunks::CursorSlot;
use super::pages::Pages;
use super::{Done, Interrupt, Source, Tx};
use crate::Key;
use crate::encoding::key::{RowKey, element_prefix, prefix_end};
use crate::limits::{FIELD_BYTES_MAX, REPLY_CHUNK_BYTES, TX_PACE_ROW_BYTES, TX_STACK_SCAN_BYTES_MAX};

/// The element rows of one generation of a key.
#[derive(Clone)]
pub(crate) struct Elements {
    generation: Timestamp,
    prefix: Vec<u8>,
}

impl Elements {
    /// The rows of all collections. Their names are whole row keys.
    pub const ALL: Self = Self { generation: Timestamp::ZERO, prefix: Vec::new() };

    /// The rows that the metadata row with this key refers to.
    #[inline]
    pub fn of(metadata: &RowKey, generation: Timestamp) -> Self {
        Self { generation, prefix: metadata.element_prefix(generation) }
    }

    pub const fn generation(&self) -> Timestamp {
        self.generation
    }

    fn row(&self, name: &[u8]) -> RowKey {
        RowKey::join(&self.prefix, name)
    }
}

/// Visits element rows in the order of their names, or in reverse. It sees writes ahead of its position.
///
/// A short scan runs on the stack while its rows are in the memtables or the block cache.
pub(crate) struct Scan {
    prefix_len: usize,
    is_reverse: bool,
    /// The rows that are left are beyond this bound.
    position: Bound<Vec<u8>>,
    /// The first row of a reverse scan's range, or the row after a forward scan's range.
    end: Vec<u8>,
    /// `None` when the tree has no more rows.
    cursor: Option<Reader>,
    /// The next row of the tree, if it was read already.
    stored: Option<(Vec<u8>, Vec<u8>)>,
}

/// Reads the stored rows of a scan.
enum Reader {
    Tree(Box<Cursor>),
    Leader(Box<Pages>),
    Streamed(Rc<CursorSlot>),
}

impl Tx {
    /// The element rows that a metadata row refers to.
    pub fn elements(&self, key: Key<'_>, generation: Timestamp) -> Elements {
        Elements { generation, prefix: element_prefix(self.keyspace(), &key, generation) }
    }

    /// Begins an empty generation of element rows for a key.
    pub fn new_elements(&mut self, key: Key<'_>) -> Elements {
        let elements = self.elements(key, self.context.env.at);
        // An earlier command of this transaction may have used the same generation.
        self.overlay.clear_prefix(&elements.prefix);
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
    fn is_new(&self, elements: &Elements) -> bool {
        self.context.is_logged && elements.generation == self.context.env.at && !self.has_spilled()
    }

    /// Reads the cell of an element row.
    pub async fn element(&mut self, elements: &Elements, name: &[u8]) -> Done<Option<bytes::Bytes>> {
        let row = elements.row(name);
        if self.is_new(elements) && self.overlay.get(&row, Tree::hash(&row)).is_none() {
            return self.pace().await.map(|()| None);
        }
        let before = self.reserved_bytes();
        let stored = match self.source {
            Source::Memory(_) => self.version_in_memory(&row, usize::MAX)?,
            _ => self.version(&row, usize::MAX).await?,
        };
        let Some(OwnedCell::Inline(cell)) = stored.map(|stored| stored.cell) else { return Ok(None) };
        if self.count_element(cell.len()) {
            // Any number of reads may pause here, each with its copy of the cell. One from the disk is counted already.
            if !self.context.is_logged && cell.len() > REPLY_CHUNK_BYTES && self.reserved_bytes() <= before {
                self.reserve(cell.len())?;
            }
            self.pace_bytes(cell.len()).await?;
        }
        Ok(Some(cell))
    }

    /// Like [`Tx::element`], but it lends the cell to `with` if the row exists.
    pub async fn with_element(
        &mut self,
        elements: &Elements,
        name: &[u8],
        with: &mut dyn FnMut(&[u8]),
    ) -> Done {
        if !matches!(self.source, Source::Memory(_)) || self.is_new(elements) {
            return self.element(elements, name).await.map(|cell| cell.as_deref().map_or((), with));
        }
        let mut bytes = 0;
        self.lend(&elements.row(name), &mut |_, cell| {
            if let pinion_lsm::Cell::Inline(cell) = cell {
                bytes = cell.len();
                with(cell);
            }
        })?;
        if self.count_element(bytes) { self.pace_bytes(bytes).await } else { Ok(()) }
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
        let rows = Vec::from_iter(names.map(|name| elements.row(name.as_ref())));
        Ok(self.remote_mut().fetch_ahead(&rows).await?)
    }

    /// Prefetches element rows that the command is going to read, so that their cache misses overlap.
    pub fn prefetch_elements<const N: usize>(&self, elements: &Elements, names: [&[u8]; N]) {
        if let Source::Memory(tree) = &self.source {
            let hashes = names.map(|name| Tree::hash(&elements.row(name)));
            hashes.iter().for_each(|&hash| tree.prefetch_slot(hash));
            hashes.iter().for_each(|&hash| tree.prefetch_entry(hash));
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

    /// Begins a scan at the first element whose name is `from` or greater.
    pub fn scan(&self, elements: &Elements, from: &[u8]) -> Done<Scan> {
        self.scan_range(elements, from, None, false)
    }

    /// Begins a scan of the elements whose names are at least `from` and less than `to`.
    pub fn scan_range(
        &self,
        elements: &Elements,
        from: &[u8],
        to: Option<&[u8]>,
        is_reverse: bool,
    ) -> Done<Scan> {
        let (from, to) = (
            elements.row(from).to_vec(),
            to.map_or_else(|| prefix_end(&elements.prefix), |to| elements.row(to).to_vec()),
        );
        let range = KeyRange { from: &from, to: Some(&to) };
        let cursor = match &self.source {
            _ if self.is_new(elements) || from >= to => None,
            Source::Memory(tree) => {
                Some(Reader::Tree(Box::new(tree.cursor(range, self.context.visible_at()))))
            }
            _ if let Some(outlet) = &self.outlet => Some(Reader::Streamed(outlet.add_cursor())),
            Source::Pinned(_, view) => Some(Reader::Tree(Box::new(view.cursor(range)))),
            Source::Remote(remote) => Some(Reader::Leader(Box::new(Pages::new(remote, &from, &to)))),
        };
        let (position, end) =
            if is_reverse { (Bound::Excluded(to), from) } else { (Bound::Included(from), to) };
        Ok(Scan { prefix_len: elements.prefix.len(), is_reverse, position, end, cursor, stored: None })
    }
}

/// Takes the name and the cell of an element, and returns whether to go on. It must not read or write rows.
pub(crate) type Visitor<'a> = &'a mut dyn FnMut(&mut Tx, &[u8], &[u8]) -> Done<bool>;

impl Scan {
    /// Lets a session fetch this many rows with its first request.
    pub fn expect(&mut self, rows: usize) {
        if let Some(Reader::Leader(pages)) = &mut self.cursor {
            pages.count = (rows as u64).saturating_add(1);
        }
    }

    /// Lends the next elements to `each`. It counts the same work as [`Scan::next`], and mostly copies nothing.
    /// Box its future, which holds that of a disk read.
    pub async fn visit(&mut self, tx: &mut Tx, each: Visitor<'_>) -> Done {
        let is_plain = !self.is_reverse
            && self.stored.is_none()
            && tx
                .overlay
                .first_from(self.position.as_ref().map(Vec::as_slice))
                .is_none_or(|(row, _)| row >= &self.end[..]);
        let Some(Reader::Tree(cursor)) = self.cursor.as_mut().filter(|_| is_plain) else {
            while let Some((name, cell)) = self.next(tx).await?
                && each(tx, name, &cell)?
            {}
            return Ok(());
        };
        let mut lend = |tx: &mut Tx, row: Row<'_>| -> Done<bool> {
            tx.processed_bytes += row.key.len() + row.value.len();
            tx.element_bytes += row.value.len();
            let goes_on = each(tx, &row.key[self.prefix_len..], row.value)?;
            if !goes_on {
                self.position = Bound::Excluded(row.key.to_vec());
            }
            Ok(goes_on)
        };
        loop {
            let mut should_yield = tx.count_row()?;
            let row = match tx.source {
                Source::Memory(_) if tx.processed_bytes > TX_STACK_SCAN_BYTES_MAX => {
                    return Err(Interrupt::NeedsTask.into());
                }
                Source::Memory(_) => cursor.try_step(false).ok_or(Interrupt::NeedsTask)??,
                _ => cursor.next().await?,
            };
            let Some(row) = row else { break };
            let mut goes_on = Ok(lend(tx, row)?);
            if matches!(goes_on, Ok(true)) {
                cursor.lend_from_memtable(&mut |row| {
                    goes_on =
                        tx.count_row().map(|is_due| should_yield |= is_due).and_then(|()| lend(tx, row));
                    matches!(goes_on, Ok(true)) && row.value.len() <= TX_PACE_ROW_BYTES
                });
            }
            if should_yield {
                tx.context.spawner.pace().await;
            }
            if !goes_on? {
                return Ok(());
            }
        }
        self.cursor = None;
        Ok(())
    }

    /// Returns the name and the cell of the next element.
    pub async fn next(&mut self, tx: &mut Tx) -> Done<Option<(&[u8], Vec<u8>)>> {
        let cell = loop {
            tx.pace().await?;
            self.read_stored(tx).await?;
            let (position, is_reverse) = (self.position.as_ref().map(Vec::as_slice), self.is_reverse);
            let written = match is_reverse {
                true => tx.overlay.last_before(position).filter(|(row, _)| *row >= &self.end[..]),
                false => tx.overlay.first_from(position).filter(|(row, _)| *row < &self.end[..]),
            };
            let comes_first = |row: &[u8], other: &[u8]| if is_reverse { row >= other } else { row <= other };
            let (row, cell) = match (written, &self.stored) {
                (None, None) => return Ok(None),
                (Some((row, cell)), stored)
                    if stored.as_ref().is_none_or(|(stored, _)| comes_first(row, stored)) =>
                {
                    self.stored.take_if(|(stored, _)| stored == row);
                    (row.to_vec(), cell.map(<[u8]>::to_vec))
                }
                _ => self.stored.take().map(|(row, cell)| (row, Some(cell))).expect("matched above"),
            };
            self.position = Bound::Excluded(row);
            if let Some(cell) = cell {
                break cell;
            }
        };
        let Bound::Excluded(row) = &self.position else { unreachable!("the loop has set it") };
        tx.processed_bytes += row.len() + cell.len();
        tx.element_bytes += cell.len();
        Ok(Some((&row[self.prefix_len..], cell)))
    }

    async fn read_stored(&mut self, tx: &Tx) -> Done {
        let (None, Some(cursor)) = (&self.stored, &mut self.cursor) else { return Ok(()) };
        let is_reverse = self.is_reverse;
        self.stored = match (cursor, &tx.source) {
            (Reader::Leader(pages), Source::Remote(remote)) => match pages.next_lent(remote, is_reverse) {
                None => Box::pin(pages.next(remote, is_reverse)).await?,
                row => row,
            },
            (Reader::Streamed(slot), Source::Pinned(_, view)) => {
                let mut cursor = slot.take().unwrap_or_else(|| {
                    let after;
                    Box::new(view.cursor(match (&self.position, is_reverse) {
                        (Bound::Excluded(row), true) => KeyRange { from: &self.end, to: Some(row) },
                        (Bound::Excluded(row), false) => {
                            after = [row, &[0][..]].concat();
                            KeyRange { from: &after, to: Some(&self.end) }
                        }
                        (Bound::Included(row), _) => KeyRange { from: row, to: Some(&self.end) },
                        (Bound::Unbounded, _) => unreachable!("a scan has a range"),
                    }))
                });
                let row = step(&mut cursor, is_reverse).await?;
                slot.set(Some(cursor));
                row
            }
            (Reader::Leader(_) | Reader::Streamed(_), _) => {
                unreachable!("the reader belongs to another source")
            }
            (_, Source::Memory(_)) if tx.processed_bytes > TX_STACK_SCAN_BYTES_MAX => {
                return Err(Interrupt::NeedsTask.into());
            }
            (Reader::Tree(cursor), Source::Memory(_)) => {
                cursor.try_step(is_reverse).ok_or(Interrupt::NeedsTask)??.map(own)
            }
            (Reader::Tree(cursor), _) => step(cursor, is_reverse).await?,
        };
        if self.stored.is_none() {
            self.cursor = None;
        }
        Ok(())
    }
}

fn own(row: Row<'_>) -> (Vec<u8>, Vec<u8>) {
    (row.key.to_vec(), row.value.to_vec())
}

async fn step(cursor: &mut Cursor, is_reverse: bool) -> Done<Option<(Vec<u8>, Vec<u8>)>> {
    // Boxed, because the future of a disk read would make every program's future large.
    let step = async move { if is_reverse { cursor.prev().await } else { cursor.next().await } };
    Ok(Box::pin(step).await?.map(own))
}
