//! The storage that hashes and sets share. A set member is a field with an empty value.
//!
//! A small dictionary is stored [inline](inline) in its metadata row. A [large](Large) one has an
//! element row for each field, and never returns to the inline form.
//!
//! | part of a large dictionary | bytes |
//! |---|---|
//! | value of the metadata row | `u64` fields, `u64` bytes of fields and values, what the type adds |
//! | name of an entry row | 0, the position (6 bytes, big endian), the field |
//! | cell of an entry row | 0 and the value, or 1, a `u64` index key and the value |
//! | name of an index row | 1, the index key (8 bytes, big endian), what the type adds |
//!
//! A field above 32 KiB appears in these rows under a shorter [name](name).
//!
//! The position of a field is the upper 48 bits of its name's XXH3-64. It orders scans, and gives
//! them a stateless cursor that a JavaScript number can hold.
//!
//! The index is a second order of the entries. Its key is the deadline of a hash field, or the
//! rank of a set member.

mod entries;
mod inline;
mod name;
mod ranks;
mod window;

use bytes::{Buf, Bytes};
pub(super) use entries::{Entries, Entry, Page};
pub(super) use inline::Inline;
pub(super) use name::{Name, PREFIX_BYTES, is_long, resolve};
pub(super) use ranks::{draw_ranks, sample_size};
pub(super) use window::{Found, Window};
use xxhash_rust::xxh3::xxh3_64;

use crate::command::tx::{Class, Done, Elements, Stop, Tx};
use crate::encoding::row::{Row, RowError};
use crate::{Key, KeyType, ReplyError, RowKey};

const ENTRY_ROW: u8 = 0;
const INDEX_ROW: u8 = 1;
const POSITION_BYTES: usize = 6;
/// About the memory of a resident row besides its field and its value.
const ROW_OVERHEAD_BYTES: u64 = 64;
const PREFETCHED_FIELDS_MAX: usize = 256;
/// All positions are below this.
pub(super) const POSITIONS: u64 = 1 << (8 * POSITION_BYTES);

pub(super) fn position_of(field: &[u8]) -> u64 {
    xxh3_64(field) >> (64 - 8 * POSITION_BYTES)
}

/// Faster than `concat`, because the length of `front` is a constant.
#[inline]
pub(super) fn join<const N: usize>(front: [u8; N], back: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(N + back.len());
    bytes.extend_from_slice(&front);
    bytes.extend_from_slice(back);
    bytes
}

fn entry_name(position: u64, field: &[u8]) -> RowKey {
    let [_, _, a, b, c, d, e, f] = position.to_be_bytes();
    RowKey::join(&[ENTRY_ROW, a, b, c, d, e, f], field)
}

/// The name of the entry row of the field with this [`Name`].
pub(crate) fn entry_name_of(field: &[u8]) -> RowKey {
    entry_name(position_of(field), field)
}

/// The first bytes of that name, which locate it in the pool.
pub(crate) fn entry_name_front(field: &[u8]) -> [u8; 9] {
    let [_, _, a, b, c, d, e, f] = position_of(field).to_be_bytes();
    let byte = |at| field.get(at).copied().unwrap_or(0);
    [ENTRY_ROW, a, b, c, d, e, f, byte(0), byte(1)]
}

/// The name of an index row.
#[inline]
pub(super) fn index_name(index_key: u64, suffix: &[u8]) -> RowKey {
    let [a, b, c, d, e, f, g, h] = index_key.to_be_bytes();
    RowKey::join(&[INDEX_ROW, a, b, c, d, e, f, g, h], suffix)
}

/// Splits the cell of an entry row into its index key and its value.
pub(super) fn split_cell(cell: &[u8]) -> Result<(Option<u64>, &[u8]), RowError> {
    match cell {
        [0, value @ ..] => Some((None, value)),
        [1, rest @ ..] => {
            rest.split_first_chunk().map(|(key, value)| (Some(u64::from_le_bytes(*key)), value))
        }
        _ => None,
    }
    .ok_or_else(|| RowError::of(cell))
}

/// The error for rows of one dictionary that contradict each other.
pub(super) fn inconsistent() -> Stop {
    RowError::of(b"").into()
}

/// The key of a dictionary, and the parts of its metadata row that commands leave unchanged.
#[derive(Clone, Copy)]
pub(super) struct Head<'k> {
    pub key: Key<'k>,
    pub kind: KeyType,
    pub expiry_ms: Option<u64>,
}

impl<'k> Head<'k> {
    /// Reads its key. If that exists, `decode` receives its large form, if any, and the rest of its value.
    /// Fails with WRONGTYPE if the key holds another type.
    pub async fn read(
        &mut self,
        tx: &mut Tx,
        mut decode: impl FnMut(Option<Large>, &[u8]) -> Option<()>,
    ) -> Done {
        let (Self { key, kind, expiry_ms }, mut exists) = (self, false);
        let result = tx
            .with_row(key, |name, row| {
                (exists, *expiry_ms) = (true, row.expiry_ms);
                let decoded = match row.generation {
                    _ if row.kind != *kind => return Err(ReplyError::WrongType.into()),
                    None => decode(None, row.value),
                    Some(generation) => row.totals().and_then(|totals @ [len, bytes]| {
                        let large = Large { elements: Elements::of(name, generation), len, bytes };
                        decode(Some(large), &row.value[size_of_val(&totals)..])
                    }),
                };
                decoded.ok_or_else(|| RowError::of(row.value).into())
            })
            .await;
        tx.count_lookup(exists);
        result
    }

    /// Writes the metadata row: the totals of the large form, if any, and then `rest`.
    pub fn save(&self, tx: &mut Tx, large: Option<&Large>, rest: &[&[u8]]) -> Done {
        let generation = large.map(|large| large.elements.generation());
        let mut cell = Vec::with_capacity(48 + rest.iter().map(|part| part.len()).sum::<usize>());
        Row { kind: self.kind, expiry_ms: self.expiry_ms, generation, value: b"" }.encode(&mut cell);
        if let Some(large) = large {
            cell.extend_from_slice([large.len, large.bytes].map(u64::to_le_bytes).as_flattened());
        }
        rest.iter().for_each(|part| cell.extend_from_slice(part));
        tx.put_cell(self.key, cell)
    }

    /// Deletes the key because its last field is gone, and reports the event.
    pub fn delete(&self, tx: &mut Tx) -> Done {
        tx.notify(Class::Generic, "del", self.key);
        tx.delete(self.key)
    }
}

/// A dictionary in element rows. Its type maintains the index rows.
pub(super) struct Large {
    pub elements: Elements,
    /// The number of entry rows.
    pub len: u64,
    /// Bytes of all fields and values.
    pub bytes: u64,
}

/// The content of an entry row.
pub(super) struct Stored {
    pub index_key: Option<u64>,
    pub value: Bytes,
}

impl Large {
    /// Begins an empty generation.
    pub fn new(tx: &mut Tx, key: Key<'_>) -> Self {
        Self { elements: tx.new_elements(key), len: 0, bytes: 0 }
    }

    pub async fn get(&self, tx: &mut Tx, field: &Name<'_>) -> Done<Option<Stored>> {
        let Some(mut cell) = tx.element(&self.elements, &entry_name_of(field.bytes())).await? else {
            return Ok(None);
        };
        let (index_key, value) = split_cell(&cell)?;
        // Unlike `slice`, this allocates no reference count.
        cell.advance(cell.len() - value.len());
        Ok(Some(Stored { index_key, value: cell }))
    }

    /// Like [`Large::get`], but it lends the index key and the value to `with`.
    pub async fn peek<T>(
        &self,
        tx: &mut Tx,
        field: &Name<'_>,
        with: impl Fn(Option<u64>, &[u8]) -> T,
    ) -> Done<Option<T>> {
        let mut found = Ok(None);
        let mut lend =
            |cell: &[u8]| found = split_cell(cell).map(|(index_key, value)| Some(with(index_key, value)));
        tx.with_element(&self.elements, &entry_name_of(field.bytes()), &mut lend).await?;
        Ok(found?)
    }

    /// Prefetches the entry rows of the first few fields that a command is going to change.
    #[inline]
    pub fn prefetch<'f>(&self, tx: &Tx, count: u32, fields: impl Iterator<Item = &'f [u8]>) {
        if count > 1 {
            let fronts = fields.take(PREFETCHED_FIELDS_MAX).filter(|field| !is_long(field));
            tx.prefetch_elements(&self.elements, fronts.map(|field| (entry_name_front(field), 0)));
        }
    }

    /// Writes an entry row. `old_bytes` is the length of the value that it replaces.
    pub fn put(
        &mut self,
        tx: &mut Tx,
        (field, value): (&Name<'_>, &[u8]),
        index_key: Option<u64>,
        old_bytes: Option<usize>,
    ) -> Done {
        if old_bytes.is_none() {
            self.len += 1;
            field.put_tail(tx, &self.elements)?;
        }
        self.bytes += (field.member_bytes() + value.len()) as u64;
        self.bytes -= old_bytes.map_or(0, |old| field.member_bytes() + old) as u64;
        let cell = match index_key {
            None => join([0], value),
            Some(index_key) => {
                let [a, b, c, d, e, f, g, h] = index_key.to_le_bytes();
                join([1, a, b, c, d, e, f, g, h], value)
            }
        };
        tx.put_element(&self.elements, &entry_name_of(field.bytes()), cell)
    }

    /// Deletes a field that exists and whose value has `old_bytes`.
    pub fn delete(&mut self, tx: &mut Tx, field: &Name<'_>, old_bytes: usize) -> Done {
        field.delete_tail(tx, &self.elements)?;
        self.delete_entry(tx, field, old_bytes)
    }

    /// Like [`Large::delete`], but leaves the tail of a long field to the caller.
    pub fn delete_entry(&mut self, tx: &mut Tx, field: &Name<'_>, old_bytes: usize) -> Done {
        self.len -= 1;
        self.bytes -= (field.member_bytes() + old_bytes) as u64;
        tx.removed.bytes += old_bytes;
        tx.delete_element(&self.elements, &entry_name_of(field.bytes()))
    }

    /// The entries from `position` on, without those whose index key is below `index_key_min`.
    pub fn entries(&self, tx: &Tx, position: u64, index_key_min: u64) -> Done<Entries<'_>> {
        if position >= POSITIONS {
            return Ok(Entries::Inline(b""));
        }
        let scan = tx.scan_range(&self.elements, &entry_name(position, b""), Some(&[INDEX_ROW]), false)?;
        Ok(Entries::Large {
            elements: &self.elements,
            scan: scan.loading(self.resident_bytes()),
            index_key_min,
        })
    }

    /// About the memory of all its rows in the pool. A set or a sorted set stores each member twice.
    pub const fn resident_bytes(&self) -> usize {
        2 * (self.bytes + self.len * ROW_OVERHEAD_BYTES) as usize
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Tables contain these bytes, so they must never change.
    #[test]
    fn stored_dictionaries_keep_their_encoding() {
        // The XXH3-64 of no bytes is 0x2d06_8005_38d3_94c2.
        assert_eq!(*entry_name(position_of(b""), b"f"), [0, 0x2d, 0x06, 0x80, 0x05, 0x38, 0xd3, b'f']);
        assert_eq!(*index_name(0x0102, b"f"), [1, 0, 0, 0, 0, 0, 0, 1, 2, b'f']);
        assert_eq!(split_cell(b"\0v"), Ok((None, &b"v"[..])));
        assert_eq!(split_cell(b"\x01\x02\x01\0\0\0\0\0\0v"), Ok((Some(0x0102), &b"v"[..])));
        assert!(split_cell(b"\x01short").is_err() && split_cell(b"\x02").is_err());
        let mut inline = Inline::default();
        assert!(inline.set(b"b", b"12", 100) && inline.set(b"a", b"", 100));
        assert_eq!(inline.bytes(), b"\x01\0\x02\0b12\x01\0\0\0a");
    }
}
