//! The encoding of a small hash or set inside its metadata row.
//!
//! Each entry is a `u16` field length, a `u16` value length (little endian), the field and the
//! value. Entries are in insertion order.

use std::ops::Range;

use crate::operation::varint::copy_with_room;

/// Bytes of an entry besides its field and value.
const HEADER_BYTES: usize = 4;

/// The entries of a small hash or set.
#[derive(Default)]
pub(crate) struct Inline {
    bytes: Vec<u8>,
    len: usize,
}

/// Splits the first entry off `bytes`.
pub(super) fn split_entry<'a>(bytes: &mut &'a [u8]) -> Option<(&'a [u8], &'a [u8])> {
    let (&[a, b, c, d], mut rest) = bytes.split_first_chunk::<HEADER_BYTES>()?;
    let field = rest.split_off(..usize::from(u16::from_le_bytes([a, b])))?;
    let value = rest.split_off(..usize::from(u16::from_le_bytes([c, d])))?;
    *bytes = rest;
    Some((field, value))
}

impl Inline {
    /// Returns `None` if `bytes` are not whole entries.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut rest = bytes;
        let len = std::iter::from_fn(|| split_entry(&mut rest)).count();
        rest.is_empty().then(|| Self { bytes: copy_with_room(bytes), len })
    }

    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub const fn len(&self) -> usize {
        self.len
    }

    /// Returns the extent of a field's entry, and its value.
    fn find(&self, field: &[u8]) -> Option<(Range<usize>, &[u8])> {
        let mut rest = &self.bytes[..];
        loop {
            let start = self.bytes.len() - rest.len();
            let (name, value) = split_entry(&mut rest)?;
            // Fields mostly differ in their lengths or at one end, which spares a call.
            if (name.first(), name.last()) == (field.first(), field.last()) && name == field {
                return Some((start..self.bytes.len() - rest.len(), value));
            }
        }
    }

    pub fn get(&self, field: &[u8]) -> Option<&[u8]> {
        self.find(field).map(|(_, value)| value)
    }

    /// Sets a field. Returns false and changes nothing if the result would exceed `bytes_max`.
    pub fn set(&mut self, field: &[u8], value: &[u8], bytes_max: u16) -> bool {
        let end = self.bytes.len();
        let old = self.find(field).map_or(end..end, |(extent, _)| extent);
        if end - old.len() + HEADER_BYTES + field.len() + value.len() > usize::from(bytes_max) {
            return false;
        }
        self.len += usize::from(old.is_empty());
        let lengths = [field, value].map(|bytes| (bytes.len() as u16).to_le_bytes());
        if old.len() == HEADER_BYTES + field.len() + value.len() {
            self.bytes[old.end - value.len()..old.end].copy_from_slice(value);
            return true;
        }
        [lengths.as_flattened(), field, value]
            .into_iter()
            .for_each(|part| self.bytes.extend_from_slice(part));
        if old.start < end {
            let added = self.bytes.len() - end;
            self.bytes[old.end..].rotate_right(added);
            self.bytes.drain(old);
        }
        true
    }

    /// Returns whether the field existed.
    pub fn remove(&mut self, field: &[u8]) -> bool {
        let Some((extent, _)) = self.find(field) else { return false };
        self.bytes.drain(extent);
        self.len -= 1;
        true
    }

    /// The fields and their values.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        let mut rest = &self.bytes[..];
        std::iter::from_fn(move || split_entry(&mut rest))
    }
}
