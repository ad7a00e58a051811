//! A *gap* stands in the text of a large document for consecutive items of one array or object, which are in a
//! [page](super::pages).
//!
//! In an array, a gap is a string that begins with the byte 1. In an object, it is a member with such a name and the
//! value 0. Canonical text escapes that byte, so a gap is unambiguous, and scanning passes it like any item.
//!
//! | digits after the byte 1 | field |
//! |---|---|
//! | 1 | height: 1 for a page of items, and more for a page of gaps |
//! | 2 | the deepest nesting within the items |
//! | 6 | the id of the page |
//! | 4 | the number of items |
//! | 4 | the length of their text, with the commas between them |
//! | 2 for each member | in an object at height 1: the low 14 bits of the XXH3-64 of each name with its quotes |
//!
//! A digit is a byte with the high bit and 7 bits of the number, lowest first.

use std::ops::Range;

use xxhash_rust::xxh3::xxh3_64;

const MARK: u8 = 1;
/// The digits of the fields before the tags.
const WIDTHS: [usize; 5] = [1, 2, 6, 4, 4];
const FIELDS_BYTES: usize = 17;
/// The length of a gap in an array.
pub(super) const ELEMENT_GAP_BYTES: usize = FIELDS_BYTES + 3;

/// Tells most names apart.
pub(super) type Tag = [u8; 2];

pub(super) fn tag_of(name: &[u8]) -> Tag {
    let hash = xxh3_64(name);
    [hash as u8 | 0x80, (hash >> 7) as u8 | 0x80]
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Gap<'a> {
    pub height: usize,
    pub depth: usize,
    pub id: u64,
    pub count: usize,
    pub bytes: usize,
    pub tags: &'a [Tag],
}

/// Whether the item at the start of `text` is a gap.
#[inline]
pub(super) const fn is_gap(text: &[u8]) -> bool {
    matches!(text, [b'"', MARK, ..])
}

impl<'a> Gap<'a> {
    /// The gap at the start of `text`, and its length.
    #[inline]
    pub fn at(text: &'a [u8]) -> Option<(Self, usize)> {
        let (mut digits, rest) = text.strip_prefix(&[b'"', MARK])?.split_at_checked(FIELDS_BYTES)?;
        let [height, depth, id, count, bytes] = WIDTHS.map(|width| {
            let field = digits.split_off(..width).unwrap_or_default();
            field.iter().rfold(0, |number, digit| number << 7 | usize::from(digit & 0x7f))
        });
        let (tags, after) = rest.split_at(memchr::memchr(b'"', rest)?);
        let len = text.len() - after.len() + if after.starts_with(b"\":0") { 3 } else { 1 };
        Some((Self { height, depth, id: id as u64, count, bytes, tags: tags.as_chunks().0 }, len))
    }

    pub fn put(&self, is_member: bool, out: &mut Vec<u8>) {
        out.extend([b'"', MARK]);
        let fields = [self.height, self.depth, self.id as usize, self.count, self.bytes];
        for (number, width) in fields.into_iter().zip(WIDTHS) {
            out.extend((0..width).map(|digit| (number >> (7 * digit)) as u8 | 0x80));
        }
        out.extend_from_slice(self.tags.as_flattened());
        out.extend_from_slice(if is_member { b"\":0" } else { b"\"" });
    }
}

/// The gaps in a text at any depth, each with its extent.
pub(super) fn gaps(text: &[u8]) -> impl Iterator<Item = (Gap<'_>, Range<usize>)> {
    memchr::memchr_iter(MARK, text).filter_map(|mark| {
        let start = mark.checked_sub(1)?;
        Gap::at(&text[start..]).map(|(gap, len)| (gap, start..start + len))
    })
}

/// The length of a text with all its gaps filled.
pub(super) fn full_len(text: &[u8]) -> usize {
    gaps(text).fold(text.len(), |len, (gap, extent)| (len + gap.bytes).saturating_sub(extent.len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Tables contain these bytes, so they must never change.
    #[test]
    fn stored_gaps_keep_their_encoding() {
        // The XXH3-64 of no bytes is 0x2d06_8005_38d3_94c2.
        let (gap, mut text) =
            (Gap { height: 1, depth: 128, id: 5, count: 1, bytes: 129, tags: &[tag_of(b"")] }, Vec::new());
        gap.put(true, &mut text);
        assert_eq!(
            text,
            b"\"\x01\x81\x80\x81\x85\x80\x80\x80\x80\x80\x81\x80\x80\x80\x81\x81\x80\x80\xc2\xa9\":0"
        );
        assert_eq!(Gap::at(&text), Some((gap, text.len())));
        assert_eq!(full_len(&[b"{", &text[..], b"}"].concat()), 131);
    }
}
