//! Data blocks: rows in order, each to be found without reading its neighbours.
//!
//! | part | bytes | |
//! |---|---|---|
//! | rows | 4 | how many, at least one |
//! | prefix length | 4 | what all keys of the block share |
//! | tags | 1 each | lowest byte of the hash of the key |
//! | starts | 2 each | where a row starts, from the first one |
//! | prefix | | |
//! | rows | | timestamp 8, cell tag 1, varint suffix length, varint value length, suffix, value |
//!
//! Rows are ordered by key, then from the newest version to the oldest. Every row is a restart point relative to the
//! prefix of the block: points compare one row, and walks go both ways. Between blocks of one collection this shares
//! what prefixes of neighbours would share; between hashed keys there is nothing more to share.

use std::cmp::Ordering;

use crate::cell::Stored;
use crate::format::{Put, Take, varint_bytes};
use crate::ids::Timestamp;
use crate::slab::Piece;

const HEAD_BYTES: usize = 8;
/// Tag and start of a row.
const SLOT_BYTES: usize = 3;
/// Timestamp and cell tag of a row.
const ROW_BYTES: usize = 9;
/// Head, tags, starts and prefix of most blocks lie within so many bytes.
const USUAL_FRONT_BYTES: usize = 160;
/// Starts are 16 bits: only the last row of a block may end beyond.
pub(crate) const BLOCK_BYTES_MAX: usize = 1 << 16;

/// Collects the rows of a block.
#[derive(Default)]
pub(crate) struct BlockBuilder {
    rows: Vec<Pending>,
    /// Keys and values, one after another.
    bytes: Vec<u8>,
    key_bytes: usize,
    other_bytes: usize,
}

struct Pending {
    at: Timestamp,
    tag: u8,
    hash: u8,
    start: usize,
    key_len: usize,
    value_len: usize,
}

impl BlockBuilder {
    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// Whether the block, which has rows, may have more bytes than this after this one was added.
    pub fn may_exceed(&self, bytes: usize, key: &[u8], cell: Stored<'_>) -> bool {
        let keys = self.key_bytes + key.len();
        let others = HEAD_BYTES + self.other_bytes + Self::other(key, cell);
        let is_larger = |shared: usize| others + keys - self.rows.len() * shared > bytes;
        // What keys share is looked at when it matters.
        is_larger(0) && is_larger(shared(self.key(0), key))
    }

    fn other(key: &[u8], cell: Stored<'_>) -> usize {
        let value = cell.bytes().len();
        SLOT_BYTES + ROW_BYTES + varint_bytes(key.len()) + varint_bytes(value) + value
    }

    pub fn add(&mut self, key: &[u8], hash: u64, at: Timestamp, cell: Stored<'_>) {
        let (start, value) = (self.bytes.len(), cell.bytes());
        self.bytes.extend_from_slice(key);
        self.bytes.extend_from_slice(value);
        self.key_bytes += key.len();
        self.other_bytes += Self::other(key, cell);
        let (key_len, value_len) = (key.len(), value.len());
        self.rows.push(Pending { at, tag: cell.tag(), hash: hash as u8, start, key_len, value_len });
    }

    fn key(&self, row: usize) -> &[u8] {
        let Pending { start, key_len, .. } = self.rows[row];
        &self.bytes[start..start + key_len]
    }

    pub fn last_key(&self) -> &[u8] {
        self.key(self.rows.len() - 1)
    }

    /// Writes the block to `out`, which it clears, and starts the next one.
    pub fn finish(&mut self, out: &mut Vec<u8>) {
        out.clear();
        let prefix = shared(self.key(0), self.last_key());
        out.put_u32(u32::try_from(self.rows.len()).expect("rows of a block"));
        out.put_u32(u32::try_from(prefix).expect("keys are far below 4 GiB"));
        out.extend(self.rows.iter().map(|row| row.hash));
        let starts = out.len();
        out.resize(starts + 2 * self.rows.len(), 0);
        out.put(&self.key(0)[..prefix]);
        let first = out.len();
        for (index, row) in self.rows.iter().enumerate() {
            let start = u16::try_from(out.len() - first).expect("blocks are cut before they exceed 64 KiB");
            out[starts + 2 * index..][..2].copy_from_slice(&start.to_le_bytes());
            out.put_u64(row.at.0);
            out.put_u8(row.tag);
            out.put_varint(u32::try_from(row.key_len - prefix).expect("far below 4 GiB"));
            out.put_varint(u32::try_from(row.value_len).expect("far below 4 GiB"));
            out.put(&self.bytes[row.start + prefix..row.start + row.key_len + row.value_len]);
        }
        *self = Self {
            rows: std::mem::take(&mut self.rows),
            bytes: std::mem::take(&mut self.bytes),
            ..Self::default()
        };
        self.rows.clear();
        self.bytes.clear();
    }
}

/// The order of two keys. Nearly all differ in their first eight bytes, which takes no call of `memcmp`.
#[inline]
pub(crate) fn compare(a: &[u8], b: &[u8]) -> Ordering {
    match (a.first_chunk(), b.first_chunk()) {
        (Some(&a), Some(&b)) if a != b => u64::from_be_bytes(a).cmp(&u64::from_be_bytes(b)),
        _ => a.cmp(b),
    }
}

/// The length of the common start of two keys.
pub(crate) fn shared(a: &[u8], b: &[u8]) -> usize {
    a.iter().zip(b).take_while(|(a, b)| a == b).count()
}

/// A block in memory, whose layout was verified.
#[derive(Debug)]
pub(crate) struct Block {
    piece: Piece,
    count: usize,
    /// Offset of the starts, of the prefix and of the first row.
    starts: usize,
    prefix: usize,
    rows: usize,
    end: usize,
    /// The rows that point reads have found, here or where they stood before.
    pub found: std::cell::Cell<RowSet>,
}

/// Some rows of a block. Those that lie 128 apart, which only tiny ones do, count as one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct RowSet(u128);

impl RowSet {
    pub const NONE: Self = Self(0);

    pub const fn with(self, row: usize) -> Self {
        Self(self.0 | 1 << (row % 128))
    }

    pub fn has(self, row: usize) -> bool {
        self.with(row) == self
    }
}

/// A row of a block, in place.
#[derive(Clone, Copy)]
pub(crate) struct BlockRow<'a> {
    pub suffix: &'a [u8],
    pub at: Timestamp,
    pub cell: Stored<'a>,
}

/// What a block knows about a key at a timestamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Found {
    /// This row is the newest visible version.
    Row(usize),
    /// The block does not hold the key, or no visible version of it; neither does any later block.
    Nothing,
    /// The block ends within the versions of the key: the next block may go on.
    GoOn,
}

impl Block {
    /// Takes `len` bytes for a block; the error is the offset of the first byte that makes no sense.
    pub fn parse(piece: Piece, len: usize) -> Result<Self, usize> {
        let block = Self::of_head(piece, len)?;
        block.check(0..block.count)?;
        Ok(block)
    }

    /// Reads nothing but the head.
    fn of_head(piece: Piece, len: usize) -> Result<Self, usize> {
        let mut take = Take::new(&piece[..len]);
        let count = take.u32().ok_or(0usize)? as usize;
        let prefix_len = take.u32().ok_or(4usize)? as usize;
        let starts = HEAD_BYTES.checked_add(count).ok_or(0usize)?;
        let prefix = count.checked_mul(2).and_then(|bytes| starts.checked_add(bytes)).ok_or(0usize)?;
        let rows = prefix.checked_add(prefix_len).ok_or(4usize)?;
        if count == 0 || rows > len {
            return Err(0);
        }
        Ok(Self { piece, count, starts, prefix, rows, end: len, found: RowSet::NONE.into() })
    }

    fn check(&self, rows: impl Iterator<Item = usize>) -> Result<(), usize> {
        rows.map(|row| self.start(row)).try_for_each(|start| self.decode(start).map(drop).ok_or(start))
    }

    /// As much of a block of `len` bytes as it takes to [find](Self::find) keys with this `hash`, and good for nothing else: rows with other
    /// tags are not verified, and those behind the last one that fits are not there. `unpack` fills its slice with the front of the block.
    ///
    /// `None`: something makes no sense, and [`Block::parse`] is to judge.
    pub fn skim(
        mut piece: Piece,
        len: usize,
        hash: u64,
        unpack: impl Fn(&mut [u8]) -> Option<()>,
    ) -> Option<Self> {
        unpack(&mut piece[..len.min(USUAL_FRONT_BYTES)])?;
        let mut block = Self::of_head(piece, len).ok()?;
        if block.rows > USUAL_FRONT_BYTES {
            unpack(&mut block.piece[..block.rows])?;
        }
        let behind = block.tagged(hash).next_back().map_or(0, |last| last + 1);
        if behind < block.count {
            block.end = block.start(behind).min(len);
        }
        unpack(&mut block.piece[..block.end])?;
        block.check(block.tagged(hash)).ok()?;
        Some(block)
    }

    /// The rows whose tags fit.
    #[inline]
    fn tagged(&self, hash: u64) -> impl DoubleEndedIterator<Item = usize> {
        let tags = self.piece[HEAD_BYTES..self.starts].iter().enumerate();
        tags.filter(move |&(_, &tag)| tag == hash as u8).map(|(row, _)| row)
    }

    pub const fn count(&self) -> usize {
        self.count
    }

    /// Bytes of memory held.
    pub fn memory_bytes(&self) -> usize {
        self.piece.len()
    }

    pub fn prefix(&self) -> &[u8] {
        &self.piece[self.prefix..self.rows]
    }

    fn start(&self, row: usize) -> usize {
        let at = self.starts + 2 * row;
        self.rows + usize::from(u16::from_le_bytes([self.piece[at], self.piece[at + 1]]))
    }

    #[inline(always)]
    fn decode(&self, start: usize) -> Option<BlockRow<'_>> {
        let mut take = Take::new(self.piece.get(start..self.end)?);
        let at = Timestamp(take.u64()?);
        let tag = take.u8()?;
        let suffix_len = take.varint()? as usize;
        let value_len = take.varint()? as usize;
        let suffix = take.bytes(suffix_len)?;
        let value = take.bytes(value_len)?;
        Some(BlockRow { suffix, at, cell: Stored::decode(tag, value)? })
    }

    #[inline]
    pub fn row(&self, row: usize) -> BlockRow<'_> {
        self.decode(self.start(row)).expect("the row was decoded when the block was parsed or skimmed")
    }

    /// A row that a point read has found.
    #[inline]
    pub fn found_row(&self, row: usize) -> BlockRow<'_> {
        self.found.update(|found| found.with(row));
        self.row(row)
    }

    pub fn copy_key(&self, row: usize, into: &mut Vec<u8>) {
        into.clear();
        into.extend_from_slice(self.prefix());
        into.extend_from_slice(self.row(row).suffix);
    }

    pub fn key_is(&self, row: usize, key: &[u8]) -> bool {
        key.strip_prefix(self.prefix()) == Some(self.row(row).suffix)
    }

    /// The first of the rows `others` whose key is not that of `row`. Tags tell nearly all keys apart.
    #[inline]
    pub fn other_key(&self, row: usize, mut others: impl Iterator<Item = usize>) -> Option<usize> {
        let tag = |row: usize| self.piece[HEAD_BYTES + row];
        others.find(|&other| tag(other) != tag(row) || self.row(other).suffix != self.row(row).suffix)
    }

    /// The number of rows whose key lies before `key`.
    pub fn lower_bound(&self, key: &[u8]) -> usize {
        self.bound(key, |suffix, of_key| suffix < of_key)
    }

    /// The first row whose key is behind `key`; the number of rows if none is.
    pub fn upper_bound(&self, key: &[u8]) -> usize {
        self.bound(key, |suffix, of_key| suffix <= of_key)
    }

    /// The first row whose suffix does not lie before that of `key`, as `is_before` judges.
    fn bound(&self, key: &[u8], is_before: impl Fn(&[u8], &[u8]) -> bool) -> usize {
        let prefix = self.prefix();
        let head = &key[..prefix.len().min(key.len())];
        match prefix.cmp(head) {
            Ordering::Less => self.count,
            Ordering::Greater => 0,
            Ordering::Equal => {
                let suffix = &key[prefix.len()..];
                let (mut low, mut high) = (0, self.count);
                while low < high {
                    let middle = low.midpoint(high);
                    if is_before(self.row(middle).suffix, suffix) { low = middle + 1 } else { high = middle }
                }
                low
            }
        }
    }

    /// Where its bytes begin: tags, starts and prefix of a few dozen rows lie in two lines.
    pub fn bytes_at(&self) -> *const u8 {
        self.piece.as_ptr()
    }

    /// Asks for the first row whose tag fits.
    #[inline]
    pub fn prefetch_row(&self, hash: u64) {
        if let Some(row) = self.tagged(hash).next() {
            let start = self.start(row);
            (0..4).for_each(|line| self.piece.prefetch(start + line * 64));
        }
    }

    /// Looks for the newest version of `key` at or before `at`, by the tags.
    #[inline]
    pub fn find(&self, key: &[u8], hash: u64, at: Timestamp) -> Found {
        let Some(suffix) = key.strip_prefix(self.prefix()) else { return Found::Nothing };
        for row in self.tagged(hash) {
            let found = self.row(row);
            if found.suffix == suffix {
                if found.at <= at {
                    return Found::Row(row);
                }
                if row + 1 == self.count {
                    return Found::GoOn;
                }
            }
        }
        Found::Nothing
    }
}
