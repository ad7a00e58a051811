//! The names of a stream's element rows.
//!
//! | name | row |
//! |---|---|
//! | 0 | the top of the [garbage stack](super::garbage) |
//! | 0, depth | a full chunk of that stack |
//! | 1, number | a [page](super::tree) or a sealed [block](super::block) |
//! | 2, number of the block, id | the fields of an entry |
//!
//! Numbers are never reused. An entry's name includes its block because XSETID allows an id to be
//! used again while the trimmed entry with that id still waits for the garbage collector.

use std::cell::Cell;
use std::rc::Rc;

use bytes::Bytes;

use super::Id;
use super::codec::put_ordered;
use crate::command::tx::{Done, Elements, Tx};

/// The root of the tree that maps ids to sealed blocks.
pub(super) const BLOCK_INDEX: u64 = 0;
/// The root of the tree that maps names to groups.
pub(super) const GROUP_DIRECTORY: u64 = 1;
pub(super) const FIRST_FREE_NUMBER: u64 = 2;

/// The name of the row that exists while a stream has garbage. It sorts before all other names.
pub const GARBAGE_ROW: &[u8] = &[0];

/// The first byte of a numbered row. It tells the garbage collector which rows this one owns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// A leaf page that owns no rows.
    Leaf = 0,
    /// A leaf page whose values are the numbers of rows that it owns.
    Directory = 1,
    /// A page whose values are the numbers of its child pages.
    Inner = 2,
    /// A block, which owns the rows of its entries.
    Block = 3,
}

impl Kind {
    pub fn take(input: &mut &[u8]) -> Option<Self> {
        let byte = *input.split_off_first()?;
        [Self::Leaf, Self::Directory, Self::Inner, Self::Block].into_iter().find(|kind| *kind as u8 == byte)
    }
}

/// An element row of a stream.
#[derive(Clone, Copy)]
pub(super) enum Name {
    GarbageTop,
    GarbageChunk(u64),
    Numbered(u64),
    Entry(u64, Id),
}

impl Name {
    fn encode(self) -> Vec<u8> {
        let (tag, numbers): (u8, &[u64]) = match self {
            Self::GarbageTop => return GARBAGE_ROW.to_vec(),
            Self::GarbageChunk(depth) => (0, &[depth]),
            Self::Numbered(number) => (1, &[number]),
            Self::Entry(block, id) => (2, &[block, id.ms, id.sequence]),
        };
        let mut name = Vec::with_capacity(28);
        name.push(tag);
        numbers.iter().for_each(|number| put_ordered(&mut name, *number));
        name
    }
}

/// The element rows of one stream. Its trees share this value while a command runs.
pub(super) struct Rows {
    pub elements: Elements,
    /// Stored in the metadata row.
    pub next_number: Cell<u64>,
}

impl Rows {
    pub fn new(elements: Elements, next_number: u64) -> Rc<Self> {
        Rc::new(Self { elements, next_number: Cell::new(next_number) })
    }

    /// Returns an unused row number.
    pub fn allocate(&self) -> u64 {
        self.next_number.replace(self.next_number.get() + 1)
    }

    pub async fn get(&self, tx: &mut Tx, name: Name) -> Done<Option<Bytes>> {
        tx.element(&self.elements, &name.encode()).await
    }

    /// Reads a row that must exist. A missing row is returned as an empty cell, which no decoder accepts.
    pub async fn require(&self, tx: &mut Tx, name: Name) -> Done<Bytes> {
        self.get(tx, name).await.map(Option::unwrap_or_default)
    }

    pub fn put(&self, tx: &mut Tx, name: Name, cell: Vec<u8>) -> Done {
        tx.put_element(&self.elements, &name.encode(), cell)
    }

    pub fn delete(&self, tx: &mut Tx, name: Name) -> Done {
        tx.delete_element(&self.elements, &name.encode())
    }
}
