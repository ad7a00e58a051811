//! The index of field deadlines in a large hash.
//!
//! A field with a deadline has it as its index key, and has an index row. The name of that row ends
//! with the field's position (8 bytes, big endian) and the field. Its cell is empty. An expired field
//! is invisible, but keeps both rows until it is [reclaimed](Deadlines::reclaim).
//!
//! While any field has a deadline, the metadata row has six more `u64` after its totals: the deadline
//! of the whole hash (see [`Row::deadline_ms`]), then the fields of [`Deadlines`] in order.

use crate::KeyType;
use crate::command::operation::dictionary::{Large, Name, inconsistent, index_name, position_of};
use crate::command::tx::{Done, Tx};
use crate::encoding::row::Row;
use crate::limits::PAGE_BYTES_MAX;

const WORDS: usize = 6;

/// A deadline and a position. Index rows are in this order.
type Mark = (u64, u64);

/// A summary of the index. Its bounds keep scans away from the tombstones at both ends.
#[derive(Clone, Copy, Default)]
pub struct Deadlines {
    /// The number of index rows.
    pub count: u64,
    /// No index row is below this.
    floor: Mark,
    /// No deadline is later than this.
    ceiling_ms: u64,
    /// Whether `ceiling_ms` is known to be the deadline of a field.
    is_ceiling_exact: bool,
}

fn row_name((deadline_ms, position): Mark, field: &[u8]) -> crate::RowKey {
    index_name(deadline_ms, &[&position.to_be_bytes(), field].concat())
}

fn split_name(name: &[u8]) -> Done<(Mark, &[u8])> {
    let ([_], rest) = name.split_first_chunk().ok_or_else(inconsistent)?;
    let (deadline_ms, rest) = rest.split_first_chunk().ok_or_else(inconsistent)?;
    let (position, field) = rest.split_first_chunk().ok_or_else(inconsistent)?;
    Ok(((u64::from_be_bytes(*deadline_ms), u64::from_be_bytes(*position)), field))
}

impl Deadlines {
    /// The length of the value in a metadata row with deadlines: the two totals, and the summary.
    pub(crate) const VALUE_BYTES: usize = (2 + WORDS) * size_of::<u64>();

    /// Decodes what follows the totals in a metadata row.
    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        if bytes.is_empty() {
            return Some(Self::default());
        }
        let (words, []) = bytes.as_chunks::<8>() else { return None };
        let [_, count, floor_ms, position, ceiling_ms, is_exact] =
            <[[u8; 8]; WORDS]>::try_from(words).ok()?.map(u64::from_le_bytes);
        Some(Self { count, floor: (floor_ms, position), ceiling_ms, is_ceiling_exact: is_exact != 0 })
    }

    pub(super) fn encode(&self, hash_deadline_ms: u64) -> [[u8; 8]; WORDS] {
        let Self { count, floor: (floor_ms, position), ceiling_ms, is_ceiling_exact } = *self;
        [hash_deadline_ms, count, floor_ms, position, ceiling_ms, is_ceiling_exact.into()]
            .map(u64::to_le_bytes)
    }

    /// The summary in a metadata row, if it is that of a hash with deadlines.
    pub fn of_row(row: &Row<'_>) -> Option<Self> {
        let totals = row.totals().filter(|_| row.kind == KeyType::Hash)?;
        Self::decode(&row.value[size_of_val(&totals)..]).filter(|deadlines| deadlines.count > 0)
    }

    /// No field expires before this time has passed.
    pub const fn due_ms(&self) -> u64 {
        if self.count == 0 { u64::MAX } else { self.floor.0 }
    }

    /// Updates the index for a field whose deadline changes from `old` to `new`.
    pub(super) fn change(
        &mut self,
        tx: &mut Tx,
        large: &Large,
        field: &Name<'_>,
        old: Option<u64>,
        new: Option<u64>,
    ) -> Done {
        if old == new {
            return Ok(());
        }
        let (field, position) = (field.bytes(), position_of(field.bytes()));
        if let Some(old) = old {
            tx.delete_element(&large.elements, &row_name((old, position), field))?;
            self.count -= 1;
            self.is_ceiling_exact &= old != self.ceiling_ms;
        }
        if let Some(new) = new {
            tx.put_element(&large.elements, &row_name((new, position), field), Vec::new())?;
            if self.count == 0 || (new, position) < self.floor {
                self.floor = (new, position);
            }
            if self.count == 0 || new >= self.ceiling_ms {
                (self.ceiling_ms, self.is_ceiling_exact) = (new, true);
            }
            self.count += 1;
        }
        Ok(())
    }

    /// Counts the fields that have expired and still have rows.
    pub(super) async fn count_expired(&self, tx: &mut Tx, large: &Large) -> Done<u64> {
        let now_ms = tx.context().env.time_ms;
        if self.ceiling_ms < now_ms {
            return Ok(self.count);
        }
        let (from, to, mut expired) = (row_name(self.floor, b""), index_name(now_ms, b""), 0);
        let mut scan = tx.scan_range(&large.elements, &from, Some(&to), false)?;
        while scan.next(tx).await?.is_some() {
            expired += 1;
        }
        Ok(expired)
    }

    /// The first deadline that has not passed.
    pub(super) async fn next_ms(&self, tx: &mut Tx, large: &Large) -> Done<Option<u64>> {
        let now_ms = tx.context().env.time_ms;
        if self.count == 0 || self.ceiling_ms < now_ms {
            return Ok(None);
        }
        let (from, to) = (row_name(self.floor.max((now_ms, 0)), b""), index_name(self.ceiling_ms + 1, b""));
        let mut scan = tx.scan_range(&large.elements, &from, Some(&to), false)?;
        let Some((name, _)) = scan.next(tx).await? else { return Ok(None) };
        split_name(name).map(|((deadline_ms, _), _)| Some(deadline_ms))
    }

    /// Deletes at most `fields_max` expired fields, and returns their number. It raises the floor to
    /// the next index row, but at most to `horizon_ms`.
    pub(super) async fn reclaim(
        &mut self,
        tx: &mut Tx,
        large: &mut Large,
        fields_max: u64,
        horizon_ms: u64,
    ) -> Done<u64> {
        let (now_ms, mut fields, mut bytes) = (tx.context().env.time_ms, 0, 0);
        let (from, to) = (row_name(self.floor, b""), index_name(horizon_ms, b""));
        let mut scan = tx.scan_range(&large.elements, &from, Some(&to), false)?;
        self.floor = (horizon_ms, 0);
        while self.count > 0
            && let Some((name, _)) = scan.next(tx).await?
        {
            let (mark, field) = split_name(name)?;
            if mark.0 >= now_ms || fields == fields_max || bytes >= PAGE_BYTES_MAX {
                self.floor = mark;
                break;
            }
            let field = &Name::stored(field);
            let value_bytes = large.get(tx, field).await?.ok_or_else(inconsistent)?.value.len();
            large.delete(tx, field, value_bytes)?;
            self.change(tx, large, field, Some(mark.0), None)?;
            (fields, bytes) = (fields + 1, bytes + field.bytes().len() + value_bytes);
        }
        Ok(fields)
    }

    /// The latest deadline of a field. The index must not be empty.
    pub(super) async fn latest_ms(&mut self, tx: &mut Tx, large: &Large) -> Done<u64> {
        if !self.is_ceiling_exact {
            let (from, to) = (row_name(self.floor, b""), index_name(self.ceiling_ms + 1, b""));
            let mut scan = tx.scan_range(&large.elements, &from, Some(&to), true)?;
            let (name, _) = scan.next(tx).await?.ok_or_else(inconsistent)?;
            let ((deadline_ms, _), _) = split_name(name)?;
            (self.ceiling_ms, self.is_ceiling_exact) = (deadline_ms, true);
        }
        Ok(self.ceiling_ms)
    }
}

#[cfg(test)]
mod tests {
    use pinion_lsm::Timestamp;

    use super::*;

    /// Tables contain these bytes, so they must never change.
    #[test]
    fn stored_deadlines_keep_their_encoding() {
        assert_eq!(&row_name((2, 3), b"f")[..], b"\x01\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0\x03f");
        let deadlines = Deadlines { count: 2, floor: (3, 4), ceiling_ms: 9, is_ceiling_exact: true };
        assert_eq!(deadlines.encode(9), [9, 2, 3, 4, 9, 1].map(u64::to_le_bytes));
        let value = [&[0; 16][..], deadlines.encode(9).as_flattened()].concat();
        let row = Row { kind: KeyType::Hash, expiry_ms: None, generation: Some(Timestamp(1)), value: &value };
        assert_eq!(Deadlines::of_row(&row).map(|decoded| decoded.encode(9)), Some(deadlines.encode(9)));
        let expiries = [None, Some(5), Some(12)].map(|expiry_ms| Row { expiry_ms, ..row }.deadline_ms());
        assert_eq!(expiries, [Some(9), Some(5), Some(9)]);
    }
}
