//! A record: one version of a row, with its key, so that a point read touches one place.
//!
//! | offset | bytes | field |
//! |---|---|---|
//! | 0 | 8 | timestamp |
//! | 8 | 4 | the epoch that wrote it, or 0 if it was read from a table |
//! | 12 | 4 | the previous version, in the history of that epoch |
//! | 16 | 8 | length of the value (28 bits) and of the key (20), spare room in units (10), flags (6) |
//! | 24 | | key, value, padding to a unit of 8 bytes, spare room |
//!
//! The key of an element is the id of its object (4 bytes) and its name. A record in a history has no key.

use crate::cell::Cell;
use crate::ids::Timestamp;
use crate::slab::REGION_BYTES;

/// Where a record starts: 14 bits of chunk, and 18 bits of offset in units.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Ref(pub u32);

const OFFSET_BITS: u32 = (REGION_BYTES / UNIT).ilog2();
/// Chunk numbers are below this. 0 is not used.
pub(super) const CHUNKS_MAX: usize = 1 << (32 - OFFSET_BITS);

impl Ref {
    pub const NONE: Self = Self(0);

    #[inline(always)]
    pub fn new(chunk: usize, offset: usize) -> Self {
        assert!(chunk < CHUNKS_MAX, "a tree with {CHUNKS_MAX} chunks in memory was not sealed");
        debug_assert!(offset < REGION_BYTES);
        Self((chunk << OFFSET_BITS | (offset / UNIT)) as u32)
    }

    #[inline(always)]
    pub const fn chunk(self) -> usize {
        (self.0 >> OFFSET_BITS) as usize
    }

    #[inline(always)]
    pub const fn offset(self) -> usize {
        (self.0 & ((1 << OFFSET_BITS) - 1)) as usize * UNIT
    }
}

const UNIT: usize = 8;
const HEADER_BYTES: usize = 24;
pub(super) const OBJECT_ID_BYTES: usize = size_of::<u32>();
const VALUE_BITS: u32 = 28;
const KEY_BITS: u32 = 20;
const SPARE_BITS: u32 = 10;
const SPARE_SHIFT: u32 = VALUE_BITS + KEY_BITS;
const SPARE_BYTES_MAX: usize = ((1 << SPARE_BITS) - 1) * UNIT;

const TOMBSTONE: u64 = 1 << 58;
pub(super) const ELEMENT: u64 = 1 << 59;
/// No index refers to the record.
pub(super) const DEAD: u64 = 1 << 60;
/// The row was read or replaced since the cleaner has passed it.
pub(super) const USED: u64 = 1 << 61;
/// The element did not exist when its epoch began.
pub(super) const NEW: u64 = 1 << 62;
const FLAGS: u64 = ELEMENT | DEAD | USED | NEW;

/// The fields of a record besides its key and its cell.
#[derive(Clone, Copy)]
pub(super) struct Stamp {
    pub at: Timestamp,
    pub epoch: u32,
    pub older: Ref,
    pub flags: u64,
}

/// A record, read in place.
#[derive(Clone, Copy)]
pub(super) struct Record<'a> {
    header: &'a [u8; HEADER_BYTES],
    rest: &'a [u8],
}

impl<'a> Record<'a> {
    /// The record at the start of `bytes`.
    #[inline(always)]
    pub fn new(bytes: &'a [u8]) -> Self {
        let (header, rest) = bytes.split_first_chunk().expect("a record has a header");
        Self { header, rest }
    }

    #[inline(always)]
    fn word(self, index: usize) -> u64 {
        u64::from_le_bytes(self.header.as_chunks().0[index])
    }

    #[inline(always)]
    pub fn at(self) -> Timestamp {
        Timestamp(self.word(0))
    }

    #[inline(always)]
    pub fn epoch(self) -> u32 {
        self.word(1) as u32
    }

    #[inline(always)]
    pub fn stamp(self) -> Stamp {
        let older = Ref((self.word(1) >> 32) as u32);
        Stamp { at: self.at(), epoch: self.epoch(), older, flags: self.word(2) & FLAGS }
    }

    #[inline(always)]
    pub fn has(self, flag: u64) -> bool {
        self.word(2) & flag != 0
    }

    #[inline(always)]
    pub fn is_tombstone(self) -> bool {
        self.has(TOMBSTONE)
    }

    #[inline(always)]
    fn key_len(self) -> usize {
        (self.word(2) >> VALUE_BITS) as usize & ((1 << KEY_BITS) - 1)
    }

    #[inline(always)]
    fn value_len(self) -> usize {
        self.word(2) as usize & ((1 << VALUE_BITS) - 1)
    }

    #[inline(always)]
    pub fn key(self) -> &'a [u8] {
        &self.rest[..self.key_len()]
    }

    /// The name of an element.
    #[inline(always)]
    pub fn name(self) -> &'a [u8] {
        &self.rest[OBJECT_ID_BYTES..self.key_len()]
    }

    /// The object of an element.
    pub fn object(self) -> u32 {
        u32::from_le_bytes(*self.rest.first_chunk().expect("an element names its object"))
    }

    #[inline(always)]
    pub fn cell(self) -> Cell<'a> {
        match self.is_tombstone() {
            true => Cell::Tombstone,
            false => Cell::Inline(&self.rest[self.key_len()..][..self.value_len()]),
        }
    }

    /// Its bytes without the spare room.
    #[inline(always)]
    pub fn used_bytes(self) -> usize {
        bytes_for(self.key_len(), self.value_len())
    }

    /// Its bytes with the spare room.
    #[inline(always)]
    pub fn bytes(self) -> usize {
        self.used_bytes() + ((self.word(2) >> SPARE_SHIFT) as usize & ((1 << SPARE_BITS) - 1)) * UNIT
    }

    /// Whether a value of this length fits in its place, and leaves little of it unused.
    #[inline(always)]
    pub fn suits(self, value_len: usize) -> bool {
        let spare = self.bytes().checked_sub(bytes_for(self.key_len(), value_len));
        spare.is_some_and(|spare| spare <= (1024 + value_len / 2).min(SPARE_BYTES_MAX))
    }
}

/// The bytes of a record without spare room.
#[inline(always)]
pub(super) const fn bytes_for(key_len: usize, value_len: usize) -> usize {
    (HEADER_BYTES + key_len + value_len).next_multiple_of(UNIT)
}

/// The spare room for a value that has outgrown its record.
pub(super) fn spare_for(value_len: usize) -> usize {
    (value_len / 2).clamp(16, 512).max(value_len / 8).min(SPARE_BYTES_MAX) / UNIT * UNIT
}

/// Writes a record that fills `place`, except for its key. Returns the bytes for the key.
#[inline(always)]
pub(super) fn write<'p>(place: &'p mut [u8], stamp: Stamp, key_len: usize, cell: Cell<'_>) -> &'p mut [u8] {
    let value = cell.bytes();
    let flags = stamp.flags | if matches!(cell, Cell::Tombstone) { TOMBSTONE } else { 0 };
    let (key, rest) =
        write_header(place, Stamp { flags, ..stamp }, key_len, value.len()).split_at_mut(key_len);
    rest[..value.len()].copy_from_slice(value);
    key
}

/// Replaces all but the last `kept_bytes` of the value of the record that fills `place`.
pub(super) fn write_front(place: &mut [u8], stamp: Stamp, front: &[u8], kept_bytes: usize) {
    let (key_len, old_len) = (Record::new(place).key_len(), Record::new(place).value_len());
    let value = &mut write_header(place, stamp, key_len, front.len() + kept_bytes)[key_len..];
    if old_len - kept_bytes != front.len() {
        value.copy_within(old_len - kept_bytes..old_len, front.len());
    }
    value[..front.len()].copy_from_slice(front);
}

/// Returns the bytes after the header.
#[inline(always)]
fn write_header(place: &mut [u8], stamp: Stamp, key_len: usize, value_len: usize) -> &mut [u8] {
    assert!(value_len < 1 << VALUE_BITS, "a value of {value_len} bytes");
    assert!(key_len < 1 << KEY_BITS, "a key of {key_len} bytes");
    let spare = (place.len() - bytes_for(key_len, value_len)) / UNIT;
    debug_assert!(spare < 1 << SPARE_BITS);
    let lengths = value_len as u64 | (key_len as u64) << VALUE_BITS | (spare as u64) << SPARE_SHIFT;
    let words = [stamp.at.0, u64::from(stamp.epoch) | u64::from(stamp.older.0) << 32, lengths | stamp.flags];
    let (header, rest) = place.split_at_mut(HEADER_BYTES);
    header.copy_from_slice(words.map(u64::to_le_bytes).as_flattened());
    rest
}

/// Sets or clears a flag of the record at the start of `bytes`.
#[inline(always)]
pub(super) fn set_flag(bytes: &mut [u8], flag: u64, is_set: bool) {
    let (byte, bit) = (&mut bytes[HEADER_BYTES - 1], (flag >> 56) as u8);
    *byte = if is_set { *byte | bit } else { *byte & !bit };
}

/// Makes the spare room of the record at the start of `bytes` empty.
pub(super) fn drop_spare(bytes: &mut [u8]) {
    let word = Record::new(bytes).word(2) & !(((1 << SPARE_BITS) - 1) << SPARE_SHIFT);
    bytes[HEADER_BYTES - 8..HEADER_BYTES].copy_from_slice(&word.to_le_bytes());
}
