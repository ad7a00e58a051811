//! How a hash is stored.
//!
//! A small hash is stored [inline](super::inline) in its metadata row. A hash that outgrows the
//! inline limit gets one element row per field and never returns to the inline form.
//!
//! | part of a large hash | bytes |
//! |---|---|
//! | value of the metadata row | `u64` number of fields, `u64` bytes of fields and values |
//! | name of an element row | the position (6 bytes, big endian), then the field |
//! | cell of an element row | a flags byte (0), then the value |
//!
//! The position of a field is the upper 48 bits of its XXH3-64. It orders HSCAN, and gives it a
//! stateless cursor that a JavaScript number can hold.

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use super::inline::{Inline, split_entry};
use crate::command::tx::{Done, Elements, Need, Scan, Tx};
use crate::encoding::row::{Row, RowError};
use crate::{Key, ReplyError, ValueType};

const POSITION_BYTES: usize = 6;
/// All positions are below this.
pub(super) const POSITIONS: u64 = 1 << (8 * POSITION_BYTES);
const NO_FLAGS: u8 = 0;

/// A hash that a command has opened. A key that does not exist is an empty hash.
pub(super) struct Hash<'k> {
    key: Key<'k>,
    expiry_ms: Option<u64>,
    body: Body,
}

enum Body {
    Inline(Inline),
    Large(Large),
}

struct Large {
    elements: Elements,
    len: u64,
    /// Bytes of all fields and values.
    bytes: u64,
}

/// A field and its value.
#[derive(Clone)]
pub(super) struct Entry {
    /// Always 0 in a small hash.
    pub position: u64,
    pub field: Vec<u8>,
    pub value: Vec<u8>,
}

/// Iterates over the entries of a hash.
pub(super) enum Entries<'h> {
    Inline(&'h [u8]),
    Large(Scan),
}

fn element_name(field: &[u8]) -> Vec<u8> {
    [&xxh3_64(field).to_be_bytes()[..POSITION_BYTES], field].concat()
}

/// Checks the flags of an element's cell, and returns the offset of its value.
fn value_offset(cell: &[u8]) -> Result<usize, RowError> {
    if cell.first() == Some(&NO_FLAGS) { Ok(1) } else { Err(RowError::of(cell)) }
}

impl<'k> Hash<'k> {
    /// Fails with WRONGTYPE if the key holds another type.
    pub async fn open(tx: &mut Tx, key: Key<'k>) -> Done<Self> {
        let found = tx.find(key, Need::Prefix(u16::MAX.into())).await?;
        let row = found.live()?;
        tx.count_lookup(row.is_some());
        let Some(row) = row else {
            return Ok(Self { key, expiry_ms: None, body: Body::Inline(Inline::default()) });
        };
        if row.kind != ValueType::Hash {
            return Err(ReplyError::WrongType.into());
        }
        let body = match row.generation {
            None => Inline::decode(row.value).map(Body::Inline),
            Some(generation) => row.totals().map(|[len, bytes]| {
                Body::Large(Large { elements: tx.elements(key, generation), len, bytes })
            }),
        };
        Ok(Self { key, expiry_ms: row.expiry_ms, body: body.ok_or_else(|| RowError::of(row.value))? })
    }

    /// The number of fields.
    pub const fn len(&self) -> usize {
        match &self.body {
            Body::Inline(inline) => inline.len(),
            Body::Large(large) => large.len as usize,
        }
    }

    pub async fn get(&self, tx: &mut Tx, field: &[u8]) -> Done<Option<Bytes>> {
        match &self.body {
            Body::Inline(inline) => tx.pace().await.map(|()| inline.get(field).map(Bytes::copy_from_slice)),
            Body::Large(large) => large.get(tx, &element_name(field)).await,
        }
    }

    /// Sets a field. Call [`Hash::save`] after the last change.
    pub async fn set(&mut self, tx: &mut Tx, field: &[u8], value: &[u8]) -> Done {
        if let Body::Inline(inline) = &mut self.body {
            if inline.set(field, value, tx.limits().inline_bytes_max) {
                return tx.pace().await;
            }
            let mut large = Large { elements: tx.new_elements(self.key), len: 0, bytes: 0 };
            let mut rest = inline.bytes();
            while let Some((field, value)) = split_entry(&mut rest) {
                large.put(tx, &element_name(field), value, None)?;
            }
            self.body = Body::Large(large);
        }
        let Body::Large(large) = &mut self.body else { unreachable!("the hash was converted above") };
        let name = element_name(field);
        let old = large.get(tx, &name).await?;
        large.put(tx, &name, value, old.as_deref())
    }

    /// Removes a field if it exists. Call [`Hash::save`] after the last change.
    pub async fn remove(&mut self, tx: &mut Tx, field: &[u8]) -> Done {
        match &mut self.body {
            Body::Inline(inline) => tx.pace().await.map(|()| inline.remove(field)),
            Body::Large(large) => {
                let name = element_name(field);
                let Some(old) = large.get(tx, &name).await? else { return Ok(()) };
                large.len -= 1;
                large.bytes -= (field.len() + old.len()) as u64;
                tx.removed.bytes += old.len();
                tx.delete_element(&large.elements, &name)
            }
        }
    }

    /// Writes the metadata row, or deletes the key if no field is left.
    pub fn save(&self, tx: &mut Tx) -> Done {
        if self.len() == 0 {
            return tx.delete(self.key);
        }
        let row = Row { kind: ValueType::Hash, expiry_ms: self.expiry_ms, generation: None, value: b"" };
        match &self.body {
            Body::Inline(inline) => tx.put(self.key, &Row { value: inline.bytes(), ..row }),
            Body::Large(Large { elements, len, bytes }) => {
                let (generation, totals) =
                    (Some(elements.generation()), [*len, *bytes].map(u64::to_le_bytes));
                tx.put(self.key, &Row { generation, value: totals.as_flattened(), ..row })
            }
        }
    }

    /// The entries from `position` on. A small hash always yields all of its entries.
    pub fn entries(&self, tx: &Tx, position: u64) -> Done<Entries<'_>> {
        match &self.body {
            Body::Inline(inline) => Ok(Entries::Inline(inline.bytes())),
            Body::Large(_) if position >= POSITIONS => Ok(Entries::Inline(b"")),
            Body::Large(large) => {
                tx.scan(&large.elements, &position.to_be_bytes()[8 - POSITION_BYTES..]).map(Entries::Large)
            }
        }
    }
}

impl Large {
    async fn get(&self, tx: &mut Tx, name: &[u8]) -> Done<Option<Bytes>> {
        let Some(cell) = tx.element(&self.elements, name).await? else { return Ok(None) };
        Ok(Some(cell.slice(value_offset(&cell)?..)))
    }

    fn put(&mut self, tx: &mut Tx, name: &[u8], value: &[u8], old: Option<&[u8]>) -> Done {
        self.len += u64::from(old.is_none());
        self.bytes += value.len() as u64;
        match old {
            Some(old) => self.bytes -= old.len() as u64,
            None => self.bytes += (name.len() - POSITION_BYTES) as u64,
        }
        tx.put_element(&self.elements, name, [&[NO_FLAGS], value].concat())
    }
}

impl Entries<'_> {
    pub async fn next(&mut self, tx: &mut Tx) -> Done<Option<Entry>> {
        match self {
            Self::Inline(rest) => Ok(split_entry(rest).map(|(field, value)| Entry {
                position: 0,
                field: field.to_vec(),
                value: value.to_vec(),
            })),
            Self::Large(scan) => {
                let Some((name, mut cell)) = scan.next(tx).await? else { return Ok(None) };
                let (position, field) = name.split_at_checked(POSITION_BYTES).ok_or(RowError::of(name))?;
                let position = position.iter().fold(0, |position, &byte| position << 8 | u64::from(byte));
                cell.drain(..value_offset(&cell)?);
                Ok(Some(Entry { position, field: field.to_vec(), value: cell }))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Tables contain these bytes, so they must never change.
    #[test]
    fn stored_hashes_keep_their_encoding() {
        // The XXH3-64 of no bytes is 0x2d06_8005_38d3_94c2.
        assert_eq!(element_name(b""), [0x2d, 0x06, 0x80, 0x05, 0x38, 0xd3]);
        assert_eq!(&element_name(b"field")[POSITION_BYTES..], b"field");
        let mut inline = Inline::default();
        assert!(inline.set(b"b", b"12", 100) && inline.set(b"a", b"", 100));
        assert_eq!(inline.bytes(), b"\x01\0\x02\0b12\x01\0\0\0a");
    }
}
