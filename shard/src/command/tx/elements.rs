//! Reading and writing the element rows of large collections.
//!
//! The rows of one collection share a prefix that ends with its generation, the timestamp at which
//! they were first written. The collection type chooses the rest of each row key, its name.

use std::ops::Bound;

use pinion_lsm::{Cursor, KeyRange, OwnedCell};

use super::{Done, Tx};
use crate::encoding::key::{element_prefix, prefix_end};
use crate::{Key, Timestamp};

/// The element rows of one generation of a key.
pub(crate) struct Elements {
    generation: Timestamp,
    prefix: Vec<u8>,
}

impl Elements {
    pub const fn generation(&self) -> Timestamp {
        self.generation
    }

    fn row(&self, name: &[u8]) -> Vec<u8> {
        [&self.prefix, name].concat()
    }
}

/// Visits element rows in the order of their names. It sees writes ahead of its position.
pub(crate) struct Scan {
    prefix: Vec<u8>,
    /// The rows that are left are after this bound.
    position: Bound<Vec<u8>>,
    /// `None` when the tree has no more rows.
    cursor: Option<Box<Cursor>>,
    /// The next row of the tree, if it was read already.
    stored: Option<(Vec<u8>, Vec<u8>)>,
}

impl Tx {
    /// The element rows that a metadata row refers to.
    pub fn elements(&self, key: Key<'_>, generation: Timestamp) -> Elements {
        Elements { generation, prefix: element_prefix(self.context.env.keyspace, &key, generation) }
    }

    /// Begins an empty generation of element rows for a key.
    pub fn new_elements(&mut self, key: Key<'_>) -> Elements {
        let elements = self.elements(key, self.context.env.at);
        // An earlier command of this transaction may have used the same generation.
        self.overlay.clear_prefix(&elements.prefix);
        elements
    }

    /// Whether this transaction began the generation, so that the tree has none of its rows.
    fn is_new(&self, elements: &Elements) -> bool {
        self.context.is_logged && elements.generation == self.context.env.at
    }

    /// Reads the cell of an element row.
    pub async fn element(&mut self, elements: &Elements, name: &[u8]) -> Done<Option<bytes::Bytes>> {
        let row = elements.row(name);
        if self.is_new(elements) && self.overlay.get(&row).is_none() {
            return self.pace().await.map(|()| None);
        }
        let stored = self.version(&row, usize::MAX).await?;
        let Some(OwnedCell::Inline(cell)) = stored.map(|stored| stored.cell) else { return Ok(None) };
        self.processed_bytes += cell.len();
        Ok(Some(cell))
    }

    /// Writes an element row. The command must also write the metadata row, which WATCH checks.
    pub fn put_element(&mut self, elements: &Elements, name: &[u8], cell: Vec<u8>) -> Done {
        self.write(elements.row(name), Some(cell))
    }

    /// Deletes an element row.
    pub fn delete_element(&mut self, elements: &Elements, name: &[u8]) -> Done {
        self.write(elements.row(name), None)
    }

    /// Begins a scan at the first element whose name is `from` or greater.
    pub fn scan(&self, elements: &Elements, from: &[u8]) -> Done<Scan> {
        let (from, to) = (elements.row(from), prefix_end(&elements.prefix));
        let cursor = match self.is_new(elements) {
            true => None,
            false => Some(Box::new(self.view()?.cursor(KeyRange { from: &from, to: Some(&to) }))),
        };
        Ok(Scan { prefix: elements.prefix.clone(), position: Bound::Included(from), cursor, stored: None })
    }
}

impl Scan {
    /// Returns the name and the cell of the next element.
    pub async fn next(&mut self, tx: &mut Tx) -> Done<Option<(&[u8], Vec<u8>)>> {
        let cell = loop {
            tx.pace().await?;
            self.read_stored().await?;
            let written = tx.overlay.first_from(self.position.as_ref().map(Vec::as_slice));
            let written = written.filter(|(row, _)| row.starts_with(&self.prefix));
            let (row, cell) = match (written, &self.stored) {
                (None, None) => return Ok(None),
                (Some((row, cell)), stored)
                    if stored.as_ref().is_none_or(|(stored, _)| row <= &stored[..]) =>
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
        Ok(Some((&row[self.prefix.len()..], cell)))
    }

    async fn read_stored(&mut self) -> Done {
        let (None, Some(cursor)) = (&self.stored, &mut self.cursor) else { return Ok(()) };
        // Boxed, because the future of a disk read would make every program's future large.
        self.stored = Box::pin(cursor.next()).await?.map(|row| (row.key.to_vec(), row.value.to_vec()));
        if self.stored.is_none() {
            self.cursor = None;
        }
        Ok(())
    }
}
