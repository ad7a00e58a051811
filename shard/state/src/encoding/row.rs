//! The cell of a metadata row: type, expiry, generation, and the value of a string.
//!
//! | bytes | field |
//! |---|---|
//! | 1 | version: 1 |
//! | 1 | type: 1 string, 2 hash, 3 list, 4 set, 5 sorted set, 6 stream, 7 JSON, 8 Bloom filter |
//! | 1 | flags: 1 has an expiry, 2 has a generation |
//! | 0 or 8 | expiry, in milliseconds of the oracle's wall time |
//! | 0 or 8 | generation (a timestamp): of collections and divided strings |
//! | n | the value of a string; for a collection, what its type defines |
//!
//! The value of a collection with a generation begins with two `u64`: the number of its elements and
//! their bytes. In a hash, a third `u64` may follow: the time at which its last field expires.

use pinion_io::planted;
use pinion_lsm::Timestamp;

const VERSION: u8 = 1;
const FLAG_EXPIRY: u8 = 1;
const FLAG_GENERATION: u8 = 2;
/// Bytes before the value, at most.
pub(crate) const HEAD_BYTES_MAX: usize = 3 + 8 + 8;
/// Bytes at the start of a value that [`Row::deadline_ms`] needs.
pub(crate) const DEADLINE_BYTES: usize = 3 * 8;

/// What a key holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum KeyType {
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
    /// A JSON document.
    Json = 7,
    /// A Bloom filter.
    Bloom = 8,
}

impl KeyType {
    /// The word that TYPE answers.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::String => "string",
            Self::Hash => "hash",
            Self::List => "list",
            Self::Set => "set",
            Self::SortedSet => "zset",
            Self::Stream => "stream",
            Self::Json => "ReJSON-RL",
            Self::Bloom => "MBbloom--",
        }
    }
}

/// A metadata row, borrowed from where it stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Row<'a> {
    /// The type of the key.
    pub kind: KeyType,
    /// When the key expires, in milliseconds.
    pub expiry_ms: Option<u64>,
    /// The generation of its elements.
    pub generation: Option<Timestamp>,
    /// The value of a string without a generation. Otherwise the type defines it.
    pub value: &'a [u8],
}

/// A cell that is no metadata row: damage, or a newer version wrote it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the cell of a row is malformed: it starts with {head:02x?} and has {bytes} bytes")]
pub struct RowError {
    /// Its first bytes.
    pub head: [u8; 3],
    /// Its length.
    pub bytes: usize,
}

impl RowError {
    /// The error for a malformed cell.
    pub(crate) fn of(cell: &[u8]) -> Self {
        let mut head = [0; 3];
        let known = cell.len().min(3);
        head[..known].copy_from_slice(&cell[..known]);
        Self { head, bytes: cell.len() }
    }
}

impl<'a> Row<'a> {
    /// A string.
    #[must_use]
    pub const fn string(value: &'a [u8], expiry_ms: Option<u64>) -> Self {
        Self { kind: KeyType::String, expiry_ms, generation: None, value }
    }

    /// Whether it is a string whose bytes are in element rows.
    #[inline]
    pub(crate) fn is_divided(&self) -> bool {
        self.generation.is_some() && self.kind == KeyType::String
    }

    /// When the key ceases to exist: at its own expiry, or earlier with the last field of a hash.
    #[inline]
    pub(crate) fn deadline_ms(&self) -> Option<u64> {
        if self.kind != KeyType::Hash || self.generation.is_none() {
            return self.expiry_ms;
        }
        let word = self.value.first_chunk::<DEADLINE_BYTES>().and_then(|words| words.last_chunk());
        let last_field = word.map(|word| u64::from_le_bytes(*word)).filter(|&at| at != u64::MAX);
        self.expiry_ms.into_iter().chain(last_field).min()
    }

    /// Whether the key is absent by `time_ms`.
    #[must_use]
    pub fn expired(&self, time_ms: u64) -> bool {
        self.deadline_ms()
            .is_some_and(|expiry| time_ms > expiry || planted::is("expiry-ignores-the-given-time"))
    }

    /// The number of elements and their bytes, if the key has element rows.
    pub fn totals(&self) -> Option<[u64; 2]> {
        let ([len, bytes, ..], _) = self.generation.and(Some(self.value))?.as_chunks() else { return None };
        Some([*len, *bytes].map(u64::from_le_bytes))
    }

    /// Reads a cell.
    #[inline]
    pub fn decode(cell: &'a [u8]) -> Result<Self, RowError> {
        Self::parse(cell).ok_or_else(|| RowError::of(cell))
    }

    #[inline]
    fn parse(cell: &'a [u8]) -> Option<Self> {
        let (&[version, kind, flags], mut rest) = cell.split_first_chunk()?;
        let kind = match kind {
            1 => KeyType::String,
            2 => KeyType::Hash,
            3 => KeyType::List,
            4 => KeyType::Set,
            5 => KeyType::SortedSet,
            6 => KeyType::Stream,
            7 => KeyType::Json,
            8 => KeyType::Bloom,
            _ => return None,
        };
        if version != VERSION || flags & !(FLAG_EXPIRY | FLAG_GENERATION) != 0 {
            return None;
        }
        let mut word = |flag| {
            if flags & flag == 0 {
                return Some(None);
            }
            let (word, behind) = rest.split_first_chunk()?;
            rest = behind;
            Some(Some(u64::from_le_bytes(*word)))
        };
        let (expiry_ms, generation) = (word(FLAG_EXPIRY)?, word(FLAG_GENERATION)?);
        Some(Self { kind, expiry_ms, generation: generation.map(Timestamp), value: rest })
    }

    /// Replaces the content of `cell` by this row, without its value.
    #[inline]
    pub(crate) fn encode_head(&self, cell: &mut Vec<u8>) {
        cell.clear();
        let flags = if self.expiry_ms.is_some() { FLAG_EXPIRY } else { 0 }
            | if self.generation.is_some() { FLAG_GENERATION } else { 0 };
        cell.extend_from_slice(&[VERSION, self.kind as u8, flags]);
        if let Some(expiry_ms) = self.expiry_ms {
            cell.extend_from_slice(&expiry_ms.to_le_bytes());
        }
        if let Some(generation) = self.generation {
            cell.extend_from_slice(&generation.0.to_le_bytes());
        }
    }

    /// Replaces the content of `cell` by this row.
    #[inline(always)]
    pub fn encode(&self, cell: &mut Vec<u8>) {
        self.encode_head(cell);
        cell.extend_from_slice(self.value);
    }
}

/// Why a read has no answer. Other reads go on.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadFailure {
    /// The disk failed or a block is damaged.
    #[error(transparent)]
    Disk(#[from] pinion_lsm::ReadError),
    /// The row is malformed.
    #[error(transparent)]
    Row(#[from] RowError),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden_bytes() {
        let mut cell = Vec::new();
        Row::string(b"v", None).encode(&mut cell);
        assert_eq!(cell, [1, 1, 0, b'v']);
        let mut row = Row::string(b"v", Some(0x0102));
        row.encode(&mut cell);
        assert_eq!(cell, [1, 1, 1, 2, 1, 0, 0, 0, 0, 0, 0, b'v']);
        row.generation = Some(Timestamp(3));
        row.encode(&mut cell);
        assert_eq!(cell, [1, 1, 3, 2, 1, 0, 0, 0, 0, 0, 0, 3, 0, 0, 0, 0, 0, 0, 0, b'v']);
        assert_eq!(Row::decode(&cell), Ok(row));
        for len in 0..19 {
            assert!(Row::decode(&cell[..len]).is_err(), "{len}");
        }
    }

    #[test]
    fn an_unknown_version_type_or_flag_is_refused() {
        for cell in [[2, 1, 0], [1, 9, 0], [1, 1, 4]] {
            assert_eq!(Row::decode(&cell), Err(RowError { head: cell, bytes: 3 }));
        }
    }

    /// T6: a key is there at its expiry, and absent right after, as in Redis.
    #[test]
    fn expiry_is_judged_by_the_given_time() {
        let row = Row::string(b"", Some(5));
        assert!(!row.expired(5) && row.expired(6));
        assert!(!Row::string(b"", None).expired(u64::MAX));
    }
}
