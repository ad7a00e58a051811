//! The name under which a field or member appears in row keys and index pages.
//!
//! A member of up to 32 KiB is its own name. A longer one is divided into its *prefix* of 32 KiB and
//! its *tail*. The tail is stored once, in a row of its own.
//!
//! | part of a long member | bytes |
//! |---|---|
//! | its name | the prefix, 0, the length of the member (`u32`), the SHA-256 of the member |
//! | name of its tail row | 3, that SHA-256 |
//! | cell of its tail row | the tail |
//!
//! | invariant | reason |
//! |---|---|
//! | a long name is longer than every short one | old rows need no flag |
//! | names sort like their members, unless both are long and share the prefix | most comparisons read no tail |
//! | every exec level can read long members | their rows may reach a group before feature level 2 does |
//!
//! A shorter prefix would save space. It could not order a long member among the short ones, whose
//! stored form is frozen.

use std::borrow::Cow;

use bytes::Bytes;
use ring::digest::{SHA256, SHA256_OUTPUT_LEN, digest};

use super::inconsistent;
use crate::command::tx::{Done, Elements, Tx};
use crate::limits::FIELD_BYTES_MAX;

const TAIL_ROW: u8 = 3;
/// Bytes of the prefix of a long member.
pub(crate) const PREFIX_BYTES: usize = FIELD_BYTES_MAX;

/// Whether a member, or the member with this name, has a tail.
pub(crate) const fn is_long(bytes: &[u8]) -> bool {
    bytes.len() > PREFIX_BYTES
}

/// The name of a field or member.
pub(crate) struct Name<'a> {
    bytes: Cow<'a, [u8]>,
    /// Empty unless the name was made from a long member.
    tail: &'a [u8],
}

impl<'a> Name<'a> {
    /// The name of a member. It hashes a long one, so call [`Tx::pace_member`] first.
    #[inline]
    pub fn of(member: &'a [u8]) -> Self {
        if is_long(member) { Self::of_long(member) } else { Self::stored(member) }
    }

    #[cold]
    fn of_long(member: &'a [u8]) -> Self {
        let (prefix, tail) = member.split_at(PREFIX_BYTES);
        let len = u32::try_from(member.len()).expect("limits bound every argument").to_le_bytes();
        Self { bytes: [prefix, &[0], &len, digest(&SHA256, member).as_ref()].concat().into(), tail }
    }

    /// A name that was read from a row. It can change or remove its member, but cannot add it.
    pub const fn stored(name: &'a [u8]) -> Self {
        Self { bytes: Cow::Borrowed(name), tail: &[] }
    }

    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// The length and the digest of a long member.
    fn summary(&self) -> Option<(usize, &[u8; SHA256_OUTPUT_LEN])> {
        let (len, digest) = self.bytes.get(PREFIX_BYTES + 1..)?.split_first_chunk()?;
        Some((u32::from_le_bytes(*len) as usize, digest.try_into().ok()?))
    }

    /// The length of the member.
    pub fn member_bytes(&self) -> usize {
        self.summary().map_or(self.bytes.len(), |(len, _)| len)
    }

    fn tail_row(&self) -> Option<Vec<u8>> {
        self.summary().map(|(_, digest)| [&[TAIL_ROW][..], digest].concat())
    }

    /// Writes the tail of a new member, if it has one.
    pub(super) fn put_tail(&self, tx: &mut Tx, elements: &Elements) -> Done {
        let Some(row) = self.tail_row() else { return Ok(()) };
        assert!(!self.tail.is_empty(), "a stored name cannot add a member");
        tx.put_element(elements, &row, self.tail.to_vec())
    }

    /// Deletes the tail of the member, if it has one.
    pub fn delete_tail(&self, tx: &mut Tx, elements: &Elements) -> Done {
        let Some(row) = self.tail_row() else { return Ok(()) };
        tx.removed.bytes += self.member_bytes();
        tx.delete_element(elements, &row)
    }

    /// Reads the tail of a long member.
    pub async fn read_tail(&self, tx: &mut Tx, elements: &Elements) -> Done<Bytes> {
        let row = self.tail_row().ok_or_else(inconsistent)?;
        // Boxed, because all operations share one future.
        let tail = Box::pin(tx.element(elements, &row)).await?;
        tail.filter(|tail| PREFIX_BYTES + tail.len() == self.member_bytes()).ok_or_else(inconsistent)
    }
}

/// Turns a stored name into its member.
pub(crate) async fn resolve(tx: &mut Tx, elements: &Elements, mut name: Vec<u8>) -> Done<Vec<u8>> {
    if is_long(&name) {
        let tail = Name::stored(&name).read_tail(tx, elements).await?;
        name.truncate(PREFIX_BYTES);
        name.extend_from_slice(&tail);
    }
    Ok(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Tables contain these bytes, so they must never change.
    #[test]
    fn stored_names_keep_their_encoding() {
        let member = vec![b'a'; 1_000_000];
        let short = Name::of(&member[..32_768]);
        assert!(short.bytes() == &member[..32_768] && short.tail_row().is_none());

        let sum = [0xcdc7_6e5c_9914_fb92_81a1_c7e2_84d7_3e67, 0xf180_9a48_a497_200e_046d_39cc_c711_2cd0];
        let (long, sum) = (Name::of(&member), sum.map(u128::to_be_bytes).concat());
        assert!(long.bytes() == [&member[..32_768], &[0, 0x40, 0x42, 0x0f, 0], &sum].concat());
        assert_eq!(long.tail_row(), Some([&[3], &sum[..]].concat()));
        assert_eq!((long.member_bytes(), long.tail.len()), (1_000_000, 967_232));
    }
}
