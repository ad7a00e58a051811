//! A run of consecutive list elements.
//!
//! Each element is its length as a varint (LEB128), then its bytes.

use super::End;
use crate::operation::varint::{copy_with_room, insert_item, take_item};
pub(super) use crate::operation::varint::{put_varint, take_varint};

/// Consecutive elements in their stored form.
#[derive(Default)]
pub(super) struct Chunk {
    bytes: Vec<u8>,
    len: usize,
}

/// The stored size of an element.
pub(super) const fn stored_bytes(element: &[u8]) -> usize {
    (element.len() | 1).ilog2() as usize / 7 + 1 + element.len()
}

impl Chunk {
    /// Returns `None` if `bytes` are not whole elements.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut rest = bytes;
        let len = std::iter::from_fn(|| take_item(&mut rest)).count();
        rest.is_empty().then(|| Self { bytes: copy_with_room(bytes), len })
    }

    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub fn into_bytes(self) -> Vec<u8> {
        self.bytes
    }

    /// The stored size in bytes.
    pub const fn size(&self) -> usize {
        self.bytes.len()
    }

    /// The number of elements.
    pub const fn len(&self) -> usize {
        self.len
    }

    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The elements from left to right.
    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        let mut rest = &self.bytes[..];
        std::iter::from_fn(move || take_item(&mut rest))
    }

    /// The elements, beginning at one end.
    pub fn iter_from(&self, end: End) -> impl Iterator<Item = &[u8]> {
        // Lengths can be followed only from the left. One element needs no buffer to be reversed.
        let (mut forward, mut reversed) = (self.iter(), Vec::new());
        if end == End::Right && self.len > 1 {
            reversed.reserve(self.len);
            reversed.extend(&mut forward);
        }
        forward.chain(reversed.into_iter().rev())
    }

    /// The offset of the element at `index`, or of the end if there is none.
    fn offset(&self, index: usize) -> usize {
        if index >= self.len { self.size() } else { self.iter().take(index).map(stored_bytes).sum() }
    }

    /// Inserts an element so that it gets this index.
    pub fn insert(&mut self, index: usize, element: &[u8]) {
        let offset = self.offset(index);
        insert_item(&mut self.bytes, offset, element);
        self.len += 1;
    }

    pub fn remove(&mut self, index: usize) {
        self.bytes.drain(self.offset(index)..self.offset(index + 1));
        self.len -= 1;
    }

    pub fn push(&mut self, end: End, element: &[u8]) {
        self.insert(end.choose(0, self.len), element);
    }

    /// Adds the elements of another chunk at one end, in their order.
    pub fn join(&mut self, end: End, mut other: Self) {
        if end == End::Left {
            std::mem::swap(self, &mut other);
        }
        self.bytes.append(&mut other.bytes);
        self.len += other.len;
    }

    /// Removes up to `count` elements at one end and returns them.
    pub fn split_off(&mut self, end: End, count: usize) -> Self {
        if count >= self.len {
            return std::mem::take(self);
        }
        let offset = self.offset(end.choose(count, self.len - count));
        self.len -= count;
        let extent = end.choose(0..offset, offset..self.size());
        Self { bytes: self.bytes.drain(extent).as_slice().to_vec(), len: count }
    }

    /// How many elements at one end fit in `bytes_max`.
    pub fn count_within(&self, end: End, bytes_max: usize) -> usize {
        let mut size = 0;
        let fits = |element: &&[u8]| {
            size += stored_bytes(element);
            size <= bytes_max
        };
        self.iter_from(end).take_while(fits).count()
    }

    /// Removes up to `count_max` occurrences of an element, beginning at one end. Returns their number.
    pub fn remove_equal(&mut self, end: End, element: &[u8], count_max: usize) -> usize {
        let matches = self.iter().filter(|other| *other == element).count();
        let count = matches.min(count_max);
        let (doomed, mut seen, mut kept) =
            (end.choose(0..count, matches - count..matches), 0, Self::default());
        for other in self.iter() {
            let is_match = other == element;
            if !(is_match && doomed.contains(&seen)) {
                kept.push(End::Right, other);
            }
            seen += usize::from(is_match);
        }
        *self = kept;
        count
    }
}
