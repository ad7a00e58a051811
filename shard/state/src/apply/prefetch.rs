//! Prefetches the rows of a batch of commands in rounds, so that their cache misses overlap.
//!
//! A command on a collection reads its metadata row, and then often the row of one member. The key
//! of that row contains the generation, so its prefetch begins when the metadata row has arrived.
//! A prefetch never reads the disk, and a wrong guess affects no result.

use pinion_lsm::{Get, Hint, Timestamp, Tree};

use super::MetadataKey;
use crate::command::operation::{Operation, entry_name_of};
use crate::encoding::row::Row;
use crate::{Key, Keyspace};

/// The progress of one key's prefetch.
pub struct Prefetch<'a> {
    pub key: Key<'a>,
    /// The metadata row, and later the member's row.
    pub(super) place: MetadataKey,
    hint: Hint,
    /// Whether all memory of `place` has been requested.
    is_requested: bool,
    /// The member whose row comes next.
    member: Option<&'a [u8]>,
}

impl<'a> Prefetch<'a> {
    /// Begins to prefetch the metadata row of a key, and then the row of its `member`.
    #[inline(always)]
    pub(super) fn new(tree: &Tree, keyspace: Keyspace, key: Key<'a>, member: Option<&'a [u8]>) -> Self {
        let mut this = Self::of(key, member);
        this.place.encode(keyspace, &key);
        this.hash_row();
        this.begin(tree);
        this
    }

    /// The first step of `new`. A window takes each step for all its keys before the next: this one,
    /// [`Apply::locate`](super::Apply::locate), `hash_row` and `begin`.
    #[inline(always)]
    #[must_use]
    pub fn of(key: Key<'a>, member: Option<&'a [u8]>) -> Self {
        Self { key, place: MetadataKey::EMPTY, hint: Hint::default(), is_requested: false, member }
    }

    #[inline(always)]
    pub fn hash_row(&mut self) {
        self.place.hash_row();
    }

    /// Requests the first memory.
    #[inline(always)]
    pub fn begin(&self, tree: &Tree) {
        tree.prefetch_slot(self.place.hash);
    }

    /// The same for the first key of an operation on a collection. The flag says whether it has no other key.
    #[inline(never)]
    pub(super) fn of_operation(
        tree: &Tree,
        keyspace: Keyspace,
        operation: Operation<'a>,
    ) -> Option<(Self, bool)> {
        let (key, is_only) = operation.first_key()?;
        Some((Self::new(tree, keyspace, key, operation.first_member()), is_only))
    }

    /// Requests the next memory. Returns true if another round would request more.
    #[inline]
    pub fn advance(&mut self, tree: &Tree) -> bool {
        if self.is_requested {
            return self.member.take().is_some_and(|member| self.begin_member(tree, member));
        }
        self.is_requested = !tree.prefetch_next(&self.place.row, self.place.hash, &mut self.hint);
        !self.is_requested || self.member.is_some()
    }

    /// Returns false if the collection has no element rows, or if its metadata row is not in memory.
    #[inline(never)]
    fn begin_member(&mut self, tree: &Tree, member: &[u8]) -> bool {
        let MetadataKey { row, hash } = &self.place;
        let found =
            tree.get(row, *hash, Timestamp::MAX, |_, cell| Row::decode(cell.bytes()).ok()?.generation);
        let Get::Found(Some(generation)) = found else { return false };
        let row = row.element(generation, &entry_name_of(member));
        self.place = MetadataKey { hash: Tree::hash(&row), row };
        tree.prefetch_slot(self.place.hash);
        (self.hint, self.is_requested) = (Hint::default(), false);
        true
    }
}
