//! The public forms of [`KeyType`] and [`row::Row`]. Their shape is released, so they describe only the six core types.

use pinion_lsm::Timestamp;

use super::row::{self, KeyType, RowError};

/// What a key holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum ValueType {
    /// A string of bytes.
    String = 1,
    /// Fields with values.
    Hash = 2,
    /// Elements in the order in which they were inserted.
    List = 3,
    /// Distinct members.
    Set = 4,
    /// Distinct members, ordered by their scores.
    SortedSet = 5,
    /// Entries with rising ids, and consumer groups.
    Stream = 6,
}

impl ValueType {
    const ALL: [Self; 6] = [Self::String, Self::Hash, Self::List, Self::Set, Self::SortedSet, Self::Stream];

    /// The word that TYPE answers.
    #[must_use]
    pub const fn name(self) -> &'static str {
        self.key_type().name()
    }

    const fn key_type(self) -> KeyType {
        match self {
            Self::String => KeyType::String,
            Self::Hash => KeyType::Hash,
            Self::List => KeyType::List,
            Self::Set => KeyType::Set,
            Self::SortedSet => KeyType::SortedSet,
            Self::Stream => KeyType::Stream,
        }
    }
}

/// A metadata row, borrowed from its cell.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Row<'a> {
    /// The type of the key.
    pub kind: ValueType,
    /// When the key expires, in milliseconds.
    pub expiry_ms: Option<u64>,
    /// The generation of its elements.
    pub generation: Option<Timestamp>,
    /// The value of a string without a generation. Otherwise the type defines it.
    pub value: &'a [u8],
}

impl<'a> Row<'a> {
    /// A string.
    #[must_use]
    pub const fn string(value: &'a [u8], expiry_ms: Option<u64>) -> Self {
        Self { kind: ValueType::String, expiry_ms, generation: None, value }
    }

    /// Whether the key is absent by `time_ms`.
    #[must_use]
    pub fn expired(&self, time_ms: u64) -> bool {
        self.internal().expired(time_ms)
    }

    /// Reads a cell. It fails for a JSON document or a Bloom filter.
    pub fn decode(cell: &'a [u8]) -> Result<Self, RowError> {
        let row::Row { kind, expiry_ms, generation, value } = row::Row::decode(cell)?;
        let kind = ValueType::ALL.into_iter().find(|known| known.key_type() == kind);
        Ok(Self { kind: kind.ok_or_else(|| RowError::of(cell))?, expiry_ms, generation, value })
    }

    /// Replaces the content of `cell` by this row.
    pub fn encode(&self, cell: &mut Vec<u8>) {
        self.internal().encode(cell);
    }

    const fn internal(&self) -> row::Row<'a> {
        let Self { kind, expiry_ms, generation, value } = *self;
        row::Row { kind: kind.key_type(), expiry_ms, generation, value }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn core_types_keep_their_numbers_and_newer_types_are_refused() {
        let mut cell = Vec::new();
        for kind in ValueType::ALL {
            let row = Row { kind, ..Row::string(b"v", Some(5)) };
            row.encode(&mut cell);
            assert_eq!((cell[1], Row::decode(&cell)), (kind as u8, Ok(row)));
        }
        assert!(Row::decode(&[1, KeyType::Json as u8, 0]).is_err());
    }
}
