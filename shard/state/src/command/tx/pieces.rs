//! Strings that are stored in pieces, so that a change to a few bytes writes one short row.
//!
//! | part | bytes |
//! |---|---|
//! | value of the metadata row | `u64` each: the number of pieces, the length, the size of a piece |
//! | name of a piece | its number (`u32`, big endian) |
//! | cell of a piece | its bytes |
//!
//! A piece may be short or absent. Its missing bytes are zeros.
//!
//! Only exec level 2 divides a string. Every level reads and changes a divided one, because a transaction
//! can write it to a group before feature level 2 arrives there. The constants belong to that level.

use std::ops::Range;

use super::{Done, Elements, Tx};
use crate::Key;
use crate::encoding::row::{HEAD_BYTES_MAX, Row, RowError};

/// The size of the pieces of a string that has up to [`SHORT_BYTES_MAX`] when it is divided, and of any other.
const PIECE_BYTES: [usize; 2] = [512, 2048];
const SHORT_BYTES_MAX: usize = 256 << 10;
/// Each row repeats the key, so a piece is at least this many times as long.
const PIECE_KEYS_MIN: usize = 16;

/// A session that must fetch a second piece fetches all of a string up to this length. This affects no result.
const FETCHED_BYTES_MAX: usize = 128 << 10;

static ZEROS: [u8; 4096] = [0; _];

/// A divided string that a command has opened. Call [`Pieces::save`] after the last change.
pub(crate) struct Pieces<'k> {
    key: Key<'k>,
    expiry_ms: Option<u64>,
    elements: Elements,
    len: usize,
    piece_bytes: usize,
    /// The number of the piece that was used last, its cell, and whether that has changed.
    current: Option<(usize, Vec<u8>, bool)>,
    has_changed: bool,
}

const fn name(number: usize) -> [u8; 4] {
    (number as u32).to_be_bytes()
}

impl<'k> Pieces<'k> {
    /// Returns `None` unless the row is that of a divided string.
    pub fn open(tx: &Tx, key: Key<'k>, row: Option<Row<'_>>) -> Done<Option<Self>> {
        let Some(Row { expiry_ms, generation: Some(generation), value, .. }) = row.filter(Row::is_divided)
        else {
            return Ok(None);
        };
        let (&[_, len, piece_bytes], []) = value.as_chunks() else { return Err(RowError::of(value).into()) };
        let [len, piece_bytes] = [len, piece_bytes].map(|word| u64::from_le_bytes(word) as usize);
        if !piece_bytes.is_power_of_two() {
            return Err(RowError::of(value).into());
        }
        let elements = tx.elements(key, generation);
        Ok(Some(Self { key, expiry_ms, elements, len, piece_bytes, current: None, has_changed: false }))
    }

    /// Divides a whole string that is going to have `len` bytes. The command must call [`Pieces::save`].
    pub async fn divide(tx: &mut Tx, key: Key<'k>, row: Row<'_>, len: usize) -> Done<Self> {
        let piece_bytes = PIECE_BYTES[usize::from(len > SHORT_BYTES_MAX)]
            .max(PIECE_KEYS_MIN * key.bytes().len())
            .next_power_of_two();
        tx.expect_rows(row.value.len() / piece_bytes)?;
        let elements = tx.new_elements(key);
        for (number, piece) in row.value.chunks(piece_bytes).enumerate() {
            tx.pace_bytes(piece.len()).await?;
            if piece.iter().any(|&byte| byte != 0) {
                tx.put_element(&elements, &name(number), piece.to_vec())?;
            }
        }
        let (expiry_ms, len) = (row.expiry_ms, row.value.len());
        Ok(Self { key, expiry_ms, elements, len, piece_bytes, current: None, has_changed: true })
    }

    /// The length of the string.
    pub const fn len(&self) -> usize {
        self.len
    }

    /// Appends zeros until the string has at least `len` bytes.
    pub fn grow(&mut self, len: usize) {
        self.has_changed |= len > self.len;
        self.len = self.len.max(len);
    }

    fn put_current(&mut self, tx: &mut Tx) -> Done {
        match self.current.take() {
            Some((number, cell, true)) => tx.put_element(&self.elements, &name(number), cell),
            _ => Ok(()),
        }
    }

    /// The cell of the piece that holds a byte, and whether it has changed.
    async fn load(&mut self, tx: &mut Tx, offset: usize) -> Done<(&mut Vec<u8>, &mut bool)> {
        let number = offset >> self.piece_bytes.ilog2();
        if self.current.as_ref().is_none_or(|(current, ..)| *current != number) {
            if self.current.is_some()
                && self.len <= FETCHED_BYTES_MAX
                && tx.must_fetch(&self.elements, &name(number))
            {
                Box::pin(
                    tx.fetch_elements(&self.elements, (0..self.len.div_ceil(self.piece_bytes)).map(name)),
                )
                .await?;
            }
            self.put_current(tx)?;
            let mut cell = Vec::new();
            tx.with_element(&self.elements, &name(number), &mut |stored| cell = stored.to_vec()).await?;
            self.current = Some((number, cell, false));
        }
        let (_, cell, has_changed) = self.current.as_mut().expect("it was loaded above");
        Ok((cell, has_changed))
    }

    /// The offsets within its piece of a range, as far as the piece reaches.
    fn span(&self, offset: usize, len: usize) -> Range<usize> {
        let start = offset & (self.piece_bytes - 1);
        start..self.piece_bytes.min(start + len)
    }

    /// Reads a few bytes into `zeros`. The range may reach beyond the string.
    pub async fn read(&mut self, tx: &mut Tx, offset: usize, zeros: &mut [u8]) -> Done {
        let mut done = 0;
        while done < zeros.len() && offset + done < self.len {
            let span = self.span(offset + done, zeros.len() - done);
            let (cell, _) = self.load(tx, offset + done).await?;
            let stored = cell.get(span.start..span.end.min(cell.len())).unwrap_or_default();
            zeros[done..][..stored.len()].copy_from_slice(stored);
            done += span.len();
        }
        Ok(())
    }

    /// Overwrites bytes, and extends the string if they end beyond it.
    pub async fn write(&mut self, tx: &mut Tx, mut offset: usize, mut bytes: &[u8]) -> Done {
        self.grow(offset + bytes.len());
        self.has_changed = true;
        while !bytes.is_empty() {
            let span = self.span(offset, bytes.len());
            let (part, rest) = bytes.split_at(span.len());
            if part.len() == self.piece_bytes {
                tx.pace_bytes(part.len()).await?;
                self.put_current(tx)?;
                self.current = Some((offset / self.piece_bytes, part.to_vec(), true));
            } else {
                let (cell, has_changed) = self.load(tx, offset).await?;
                cell.resize(cell.len().max(span.end), 0);
                cell[span].copy_from_slice(part);
                *has_changed = true;
            }
            (offset, bytes) = (offset + part.len(), rest);
        }
        Ok(())
    }

    /// Writes the pieces in which `new` differs from `old`. That is the current value, and has the same length.
    pub async fn write_difference(&mut self, tx: &mut Tx, old: &[u8], new: &[u8]) -> Done {
        let pairs = old.chunks(self.piece_bytes).zip(new.chunks(self.piece_bytes));
        for (number, (_, new)) in pairs.enumerate().filter(|(_, (old, new))| old != new) {
            self.write(tx, number * self.piece_bytes, new).await?;
        }
        Ok(())
    }

    /// Passes a range within the saved string to `each` in consecutive parts, each with its offset, while it returns true.
    pub async fn visit(
        &self,
        tx: &mut Tx,
        range: Range<usize>,
        each: &mut dyn FnMut(usize, &[u8]) -> bool,
    ) -> Done {
        let numbers = range.start / self.piece_bytes..range.end.div_ceil(self.piece_bytes);
        tx.expect_rows(numbers.len())?;
        let mut scan =
            tx.scan_range(&self.elements, &name(numbers.start), Some(&name(numbers.end)), false)?;
        scan.expect(numbers.len());
        let mut next = range.start;
        // Passes on what is left of the range in `bytes`, which begin at `start`.
        let mut pass = |next: &mut usize, start: usize, bytes: &[u8]| {
            let end = range.end.min(start + bytes.len());
            if *next < end {
                *next = if each(*next, &bytes[*next - start..end - start]) { end } else { range.end };
            }
        };
        while next < range.end {
            let mut after_gap = (range.end, Vec::new());
            scan.visit(tx, &mut |_, name, cell| {
                let start = u32::from_be_bytes(name.try_into().map_err(|_| RowError::of(name))?) as usize
                    * self.piece_bytes;
                if start > next {
                    after_gap = (start, cell.to_vec());
                    return Ok(false);
                }
                pass(&mut next, start, cell);
                Ok(next < range.end)
            })
            .await?;
            while next < after_gap.0 {
                tx.pace().await?;
                let start = next;
                pass(&mut next, start, &ZEROS[..ZEROS.len().min(after_gap.0 - start)]);
            }
            pass(&mut next, after_gap.0, &after_gap.1);
        }
        Ok(())
    }

    /// Appends a range within the saved string to `out`.
    pub async fn copy(&self, tx: &mut Tx, range: Range<usize>, out: &mut Vec<u8>) -> Done {
        tx.expect_rows(range.len() / self.piece_bytes)?;
        tx.reserve(range.len())?;
        out.reserve_exact(range.len());
        self.visit(tx, range, &mut |_, bytes| {
            out.extend_from_slice(bytes);
            true
        })
        .await
    }

    /// Writes the last piece and the metadata row, if anything has changed. Returns whether it has.
    pub fn save(&mut self, tx: &mut Tx) -> Done<bool> {
        if self.has_changed {
            self.put_current(tx)?;
            let value = [self.len.div_ceil(self.piece_bytes), self.len, self.piece_bytes]
                .map(|word| (word as u64).to_le_bytes());
            let generation = Some(self.elements.generation());
            tx.put(self.key, &Row { generation, ..Row::string(value.as_flattened(), self.expiry_ms) })?;
        }
        Ok(self.has_changed)
    }

    /// The cell of an undivided string with at most `bytes_max` of its bytes.
    pub(super) async fn join(&self, tx: &mut Tx, bytes_max: usize) -> Done<Vec<u8>> {
        let mut cell = Vec::with_capacity(HEAD_BYTES_MAX);
        Row::string(b"", self.expiry_ms).encode(&mut cell);
        self.copy(tx, 0..self.len.min(bytes_max), &mut cell).await.map(|()| cell)
    }
}
