//! Positions in the order of the metadata rows of all databases.

use std::ops::Range;

use crate::encoding::key::PREFIX_BYTES;
use crate::{Keyspace, REDIS_KEYSPACE, RowKind, SLOT_COUNT, ScanPosition, Slot};

/// The bits of a SCAN cursor.
const CURSOR_BITS: u32 = 53;
/// Those of them that come from the key's hash. The others are its slot.
const HASH_BITS: u32 = CURSOR_BITS - SLOT_COUNT.ilog2();

/// A database, followed by a SCAN cursor. Two keys rarely share a point.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Point(u64);

impl Point {
    pub const FIRST: Self = Self(0);
    /// The point after the last database.
    pub const END: Self = Self(256 << CURSOR_BITS);

    /// A position beyond the last slot stands for the end of the database.
    pub fn new(database: u8, position: ScanPosition) -> Self {
        Self((u64::from(database) << CURSOR_BITS) + position.cursor().min(1 << CURSOR_BITS))
    }

    pub fn of_slot(database: u8, slot: Slot) -> Self {
        Self::new(database, ScanPosition(u64::from(slot.0) << 48))
    }

    pub fn range_of(database: u8) -> Range<Self> {
        Self::of_slot(database, Slot(0))..Self::of_slot(database, Slot(SLOT_COUNT))
    }

    /// The point of a metadata row of a Redis key. `None` for any other row.
    #[inline]
    pub fn of_row(row: &[u8]) -> Option<Self> {
        let [kind, database, position @ ..] = *row.first_chunk::<PREFIX_BYTES>()?;
        let cursor = ScanPosition(u64::from_be_bytes(position)).cursor();
        let is_metadata = kind == REDIS_KEYSPACE.kind && row.last() == Some(&(RowKind::Metadata as u8));
        is_metadata.then_some(Self(u64::from(database) << CURSOR_BITS | cursor))
    }

    /// The first row key at or after this point.
    pub fn first_row(self) -> [u8; PREFIX_BYTES] {
        let kind = REDIS_KEYSPACE.kind + u8::from(self >= Self::END);
        self.position().first_row(Keyspace { kind, id: self.database() })
    }

    #[inline]
    pub const fn database(self) -> u8 {
        (self.0 >> CURSOR_BITS) as u8
    }

    /// The position within the database.
    pub const fn position(self) -> ScanPosition {
        ScanPosition::of_cursor(self.0 % (1 << CURSOR_BITS))
    }

    #[inline]
    pub const fn slot(self) -> Slot {
        Slot((self.0 >> HASH_BITS) as u16 % SLOT_COUNT)
    }

    /// The first point of a later slot, which may be in a later database.
    pub const fn slots_later(self, slots: u64) -> Self {
        Self(((self.0 >> HASH_BITS) + slots) << HASH_BITS)
    }

    pub const fn previous(self) -> Self {
        Self(self.0 - 1)
    }

    /// The distance from an earlier point.
    pub const fn since(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }

    pub const fn is_database_start(self) -> bool {
        self.0.trailing_zeros() >= CURSOR_BITS
    }

    /// Whether a key at this point is a sample if one in `1 << shift` keys is.
    #[inline]
    pub const fn is_sample(self, shift: u32) -> bool {
        self.0.trailing_ones() >= shift
    }
}
