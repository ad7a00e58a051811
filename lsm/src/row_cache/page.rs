//! A page of the row cache: the rows whose hashes lead here, and which of them goes first.
//!
//! | part | bytes | |
//! |---|---|---|
//! | rows | 4 | how many |
//! | slots | 4 each | the oldest first: highest bits of the hash 16, uses 4, start of the row 12 |
//! | free | | |
//! | rows | | the oldest last: owner 4, timestamp 8, key length 1, key, value |

use super::{Owner, Row};
use crate::hash::hash_of;
use crate::ids::Timestamp;
use crate::slab::{PIECE_BYTES_MIN, Piece, Slab};

/// Bytes of a page.
pub const PAGE_BYTES: usize = PIECE_BYTES_MIN;
const WORD_BYTES: usize = 4;
/// Owner, timestamp and key length.
const HEAD_BYTES: usize = 13;
const START_BITS: u32 = PAGE_BYTES.ilog2();
const USES_MAX: u32 = 3;
/// At least this part of the rows has no uses when one goes: a new row stays while so many others come.
const UNUSED_PART: usize = 6;

const _: () = assert!(START_BITS == 12);

#[derive(Clone, Copy)]
struct Slot(u32);

impl Slot {
    const USE: u32 = 1 << START_BITS;

    const fn new(hash: u64, uses: u32, start: usize) -> Self {
        Self(((hash >> 48) as u32) << 16 | (uses * Self::USE) | start as u32)
    }

    const fn is_of(self, hash: u64) -> bool {
        self.0 >> 16 == (hash >> 48) as u32
    }

    const fn uses(self) -> u32 {
        (self.0 & 0xffff) / Self::USE
    }

    const fn start(self) -> usize {
        (self.0 % Self::USE) as usize
    }
}

/// One bucket of the row cache, stored as a slotted page. Rows are numbered from the oldest.
pub struct Page(Piece);

/// What a row takes of a page, in bytes.
pub const fn bytes_of(row: &Row<'_>) -> usize {
    WORD_BYTES + HEAD_BYTES + row.key.len() + row.value.len()
}

impl Page {
    pub fn new(slab: &Slab) -> Self {
        let mut page = Self(slab.piece(PAGE_BYTES));
        page.set_word(0, 0);
        page
    }

    #[inline]
    fn word(&self, number: usize) -> u32 {
        u32::from_le_bytes(self.0.as_chunks().0[number])
    }

    fn set_word(&mut self, number: usize, word: u32) {
        self.0.as_chunks_mut().0[number] = word.to_le_bytes();
    }

    #[inline]
    pub fn len(&self) -> usize {
        self.word(0) as usize
    }

    #[inline]
    fn slots(&self) -> impl Iterator<Item = Slot> {
        self.0.as_chunks().0[1..=self.len()].iter().map(|word| Slot(u32::from_le_bytes(*word)))
    }

    #[inline]
    fn slot(&self, number: usize) -> Slot {
        Slot(self.word(1 + number))
    }

    /// Where a row ends; of the one that comes next, too.
    #[inline]
    fn end(&self, number: usize) -> usize {
        number.checked_sub(1).map_or(PAGE_BYTES, |older| self.slot(older).start())
    }

    pub fn free_bytes(&self) -> usize {
        self.end(self.len()) - WORD_BYTES * (1 + self.len())
    }

    /// Rows without uses.
    pub fn unused(&self) -> usize {
        self.slots().filter(|slot| slot.uses() == 0).count()
    }

    #[inline]
    pub fn row(&self, number: usize) -> Row<'_> {
        let bytes = &self.0[self.slot(number).start()..self.end(number)];
        let (owner, bytes) = bytes.split_first_chunk().expect("a row has a head");
        let (at, bytes) = bytes.split_first_chunk().expect("a row has a head");
        let (key, value) = bytes[1..].split_at(bytes[0].into());
        Row { owner: Owner(u32::from_le_bytes(*owner)), at: Timestamp(u64::from_le_bytes(*at)), key, value }
    }

    #[inline]
    pub fn find(&self, owner: Owner, key: &[u8], hash: u64) -> Option<usize> {
        let alike = self.slots().enumerate().filter(|(_, slot)| slot.is_of(hash));
        alike.map(|(number, _)| number).find(|&number| {
            let row = self.row(number);
            row.owner == owner && row.key == key
        })
    }

    /// Counts a use of a row; answers whether it had none.
    #[inline]
    pub fn note_use(&mut self, number: usize) -> bool {
        let slot = self.slot(number);
        if slot.uses() < USES_MAX {
            self.set_word(1 + number, slot.0 + Slot::USE);
        }
        slot.uses() == 0
    }

    /// Adds a row for which there is room, and whose key has at most 255 bytes.
    pub fn push(&mut self, row: &Row<'_>, hash: u64, uses: u32) {
        assert!(bytes_of(row) <= self.free_bytes());
        let key_len = [u8::try_from(row.key.len()).expect("longer keys are not cached")];
        let (number, mut start) = (self.len(), self.end(self.len()));
        for part in [row.value, row.key, &key_len, &row.at.0.to_le_bytes(), &row.owner.0.to_le_bytes()] {
            start -= part.len();
            self.0[start..][..part.len()].copy_from_slice(part);
        }
        self.set_word(1 + number, Slot::new(hash, uses, start).0);
        self.set_word(0, number as u32 + 1);
    }

    pub fn remove(&mut self, number: usize) {
        let (len, start) = (self.len(), self.slot(number).start());
        let (newest, bytes) = (self.end(len), self.end(number) - start);
        self.0.copy_within(newest..start, newest + bytes);
        for newer in number + 1..len {
            self.set_word(newer, self.slot(newer).0 + bytes as u32);
        }
        self.set_word(0, len as u32 - 1);
    }

    /// Removes the oldest rows without uses until so many bytes are free; where there are too few of them, all lose a use.
    pub fn make_room(&mut self, bytes: usize) {
        while self.free_bytes() < bytes {
            while self.unused() < self.len().div_ceil(UNUSED_PART) {
                for number in 0..self.len() {
                    let slot = self.slot(number);
                    self.set_word(1 + number, slot.0 - slot.uses().min(1) * Slot::USE);
                }
            }
            let oldest = self.slots().position(|slot| slot.uses() == 0);
            self.remove(oldest.expect("an empty page has the room"));
        }
    }

    /// The rows whose hashes lack `bit`, and those that have it.
    pub fn split(&self, bit: usize, slab: &Slab) -> [Self; 2] {
        let mut halves = [Self::new(slab), Self::new(slab)];
        for (number, slot) in self.slots().enumerate() {
            let row = self.row(number);
            let hash = hash_of(row.key);
            halves[usize::from(hash as usize & bit != 0)].push(&row, hash, slot.uses());
        }
        halves
    }

    /// Asks for the slots of some thirty rows.
    #[inline]
    pub fn prefetch_slots(&self) {
        (0..2).for_each(|line| self.0.prefetch(line * 64));
    }

    /// Asks for the first row whose slot fits; answers whether there is one.
    #[inline]
    pub fn prefetch_row(&self, hash: u64) -> bool {
        let Some(slot) = self.slots().find(|slot| slot.is_of(hash)) else { return false };
        (0..4).for_each(|line| self.0.prefetch(slot.start() + line * 64));
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn push(page: &mut Page, key: &[u8], value: &[u8]) {
        let row = Row { owner: Owner(1), at: Timestamp(value.len() as u64), key, value };
        page.make_room(bytes_of(&row));
        page.push(&row, hash_of(key), 0);
    }

    #[test]
    fn rows_come_back_as_they_were_whatever_went_between_them() {
        let (slab, mut rng) = (Slab::new(), fastrand::Rng::with_seed(1));
        let mut page = Page::new(&slab);
        let value_of = |key: u8| vec![key; usize::from(key)];
        for _ in 0..5_000 {
            let key = [rng.u8(..)];
            match page.find(Owner(1), &key, hash_of(&key)) {
                Some(number) if rng.bool() => page.remove(number),
                Some(number) => drop(page.note_use(number)),
                None => push(&mut page, &key, &value_of(key[0])),
            }
            assert_eq!(page.find(Owner(2), &key, hash_of(&key)), None);
            let halves = page.split(4, &slab);
            assert_eq!(halves[0].len() + halves[1].len(), page.len());
            for row in (0..page.len()).map(|number| page.row(number)) {
                assert_eq!((row.at.0, row.value), (row.key[0].into(), &*value_of(row.key[0])));
                let half = &halves[usize::from(hash_of(row.key) & 4 != 0)];
                let found = half.find(row.owner, row.key, hash_of(row.key)).expect("it went by its hash");
                assert_eq!(half.row(found).value, row.value);
            }
        }
    }

    #[test]
    fn a_row_that_was_used_outlasts_those_that_are_not() {
        let mut page = Page::new(&Slab::new());
        push(&mut page, b"used", &[0; 100]);
        assert!(page.note_use(0) && !page.note_use(0));
        (0..1_000_u32).for_each(|number| push(&mut page, &number.to_le_bytes(), &[0; 100]));
        assert_eq!(page.find(Owner(1), b"used", hash_of(b"used")), Some(0));
    }
}
