//! What a version of a row holds.

use bytes::Bytes;

use crate::blob::REF_BYTES;

/// The value of one version, borrowed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cell<'a> {
    /// The bytes of the row.
    Inline(&'a [u8]),
    /// The row does not exist from here on.
    Tombstone,
}

/// The value of one version, owned.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OwnedCell {
    /// The bytes of the row.
    Inline(Bytes),
    /// The row does not exist from here on.
    Tombstone,
}

/// What a table holds of a version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stored<'a> {
    Here(Cell<'a>),
    /// An encoded [`BlobRef`](crate::blob::BlobRef): the value is in a blob file.
    Blob(&'a [u8; REF_BYTES]),
}

/// The tag of a reference to a blob; the others are those of [`CellTag`].
const BLOB: u8 = 2;

impl<'a> Stored<'a> {
    #[inline]
    pub fn decode(tag: u8, bytes: &'a [u8]) -> Option<Self> {
        match CellTag::from_byte(tag) {
            Some(tag) => Some(Self::Here(Cell::new(tag, bytes))),
            None if tag == BLOB => bytes.try_into().ok().map(Self::Blob),
            None => None,
        }
    }

    pub const fn tag(self) -> u8 {
        match self {
            Self::Here(cell) => cell.tag() as u8,
            Self::Blob(_) => BLOB,
        }
    }

    pub const fn bytes(self) -> &'a [u8] {
        match self {
            Self::Here(cell) => cell.bytes(),
            Self::Blob(blob) => blob,
        }
    }

    pub fn is_tombstone(self) -> bool {
        self == Self::Here(Cell::Tombstone)
    }
}

impl<'a> From<Cell<'a>> for Stored<'a> {
    fn from(cell: Cell<'a>) -> Self {
        Self::Here(cell)
    }
}

/// How a cell is stored: in the pool and in blocks of tables.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum CellTag {
    Inline = 0,
    Tombstone = 1,
}

impl CellTag {
    pub(crate) const fn from_byte(byte: u8) -> Option<Self> {
        match byte {
            0 => Some(Self::Inline),
            1 => Some(Self::Tombstone),
            _ => None,
        }
    }
}

impl<'a> Cell<'a> {
    pub(crate) const fn tag(self) -> CellTag {
        match self {
            Self::Inline(_) => CellTag::Inline,
            Self::Tombstone => CellTag::Tombstone,
        }
    }

    /// The bytes; empty for a tombstone.
    #[inline]
    #[must_use]
    pub const fn bytes(self) -> &'a [u8] {
        match self {
            Self::Inline(bytes) => bytes,
            Self::Tombstone => &[],
        }
    }

    pub(crate) const fn new(tag: CellTag, bytes: &'a [u8]) -> Self {
        match tag {
            CellTag::Inline => Self::Inline(bytes),
            CellTag::Tombstone => Self::Tombstone,
        }
    }

    /// A copy that borrows nothing.
    #[must_use]
    pub fn to_owned(self) -> OwnedCell {
        match self {
            Self::Inline(bytes) => OwnedCell::Inline(Bytes::copy_from_slice(bytes)),
            Self::Tombstone => OwnedCell::Tombstone,
        }
    }
}

impl OwnedCell {
    /// This cell, borrowed.
    #[must_use]
    pub fn borrow(&self) -> Cell<'_> {
        match self {
            Self::Inline(bytes) => Cell::Inline(bytes),
            Self::Tombstone => Cell::Tombstone,
        }
    }
}
