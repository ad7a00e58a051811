//! Prefetches the rows of a batch of commands in rounds, so that their cache misses overlap.
//!
//! A command on a collection reads its metadata row, and then often the row of one member. The key
//! of that row contains the generation, so its prefetch begins when the metadata row has arrived.
//! A command on a sorted set then descends to the leaves of its scores.
//! A prefetch never reads the disk, and a wrong guess affects no result.

use pinion_lsm::{Cell, Get, Hint, Timestamp, Tree};

use super::MetadataKey;
use crate::command::operation::sorted_set::Descent;
use crate::command::operation::{Operation, entry_name_front, entry_name_of};
use crate::encoding::row::Row;
use crate::{Key, Keyspace};

/// The progress of one key's prefetch.
pub struct Prefetch<'a> {
    pub key: Key<'a>,
    /// The metadata row.
    pub(super) place: MetadataKey,
    hint: Hint,
    pub(super) stage: Stage,
    /// The operation whose element rows come next.
    operation: Option<Operation<'a>>,
}

#[derive(Clone, Copy)]
pub(super) enum Stage {
    Head,
    /// All memory of the metadata row has been requested.
    AfterHead,
    /// The member's row in the pool.
    Resident(Timestamp, Option<Descent>),
    /// It has been requested, and the index of a sorted set follows.
    AfterMember(Timestamp, Descent),
    Index(Timestamp, Descent),
    /// The member's row in the block cache.
    Stored(Timestamp, u64),
}

impl<'a> Prefetch<'a> {
    /// Begins to prefetch the metadata row of a key, and then the element rows of an `operation` on it.
    #[inline(always)]
    pub(super) fn new(
        tree: &Tree,
        keyspace: Keyspace,
        key: Key<'a>,
        operation: Option<Operation<'a>>,
    ) -> Self {
        let mut this = Self::of(key, operation);
        this.place.encode(keyspace, &key);
        this.hash_row();
        this.begin(tree);
        this
    }

    /// The first step of `new`. A window takes each step for all its keys before the next: this one,
    /// [`Apply::locate`](super::Apply::locate), `hash_row` and `begin`.
    #[inline(always)]
    #[must_use]
    pub fn of(key: Key<'a>, operation: Option<Operation<'a>>) -> Self {
        Self { key, place: MetadataKey::EMPTY, hint: Hint::default(), stage: Stage::Head, operation }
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
        Some((Self::new(tree, keyspace, key, Some(operation)), is_only))
    }

    /// Requests the next memory. Returns true if another round would request more.
    #[inline]
    pub fn advance(&mut self, tree: &Tree) -> bool {
        if !matches!(self.stage, Stage::Head) {
            let Some(operation) = self.operation else { return false };
            let goes_on = self.advance_elements(tree, operation).is_some();
            self.operation.take_if(|_| !goes_on);
            return goes_on;
        }
        if !tree.prefetch_next(&self.place.row, self.place.hash, &mut self.hint) {
            self.stage = Stage::AfterHead;
            self.operation.take_if(|_| tree.is_in_cpu_cache());
            return self.operation.is_some();
        }
        true
    }

    /// Returns `None` after the last round.
    #[inline(never)]
    fn advance_elements(&mut self, tree: &Tree, operation: Operation<'_>) -> Option<()> {
        let MetadataKey { row, hash } = &self.place;
        let member_row =
            |generation| Some(row.element(generation, &entry_name_of(operation.first_member()?)));
        match &mut self.stage {
            Stage::Head | Stage::AfterHead => {
                let member = operation.first_member()?;
                // A small collection has no element rows.
                let open = |_, cell: Cell<'_>| {
                    let row = Row::decode(cell.bytes()).ok()?;
                    Some((row.generation?, Descent::of(operation, &row)))
                };
                let Get::Found(Some((generation, descent))) = tree.get(row, *hash, Timestamp::MAX, open)
                else {
                    return None;
                };
                self.hint = tree.prefetch_object(&row.element(generation, b""), &entry_name_front(member));
                self.stage = Stage::Resident(generation, descent);
            }
            &mut Stage::Resident(generation, descent) => match tree.prefetch_resident(&mut self.hint) {
                None => {}
                Some(true) => self.stage = Stage::AfterMember(generation, descent?),
                Some(false) => self.stage = Stage::Stored(generation, Tree::hash(&member_row(generation)?)),
            },
            &mut Stage::Stored(generation, hash) => {
                tree.prefetch_next(&member_row(generation)?, hash, &mut self.hint).then_some(())?;
            }
            &mut Stage::AfterMember(generation, mut descent) => {
                descent.begin(&tree.elements(Timestamp::MAX), &row.element(generation, b""), operation)?;
                self.stage = Stage::Index(generation, descent);
            }
            Stage::Index(generation, descent) => {
                descent
                    .advance(&tree.elements(Timestamp::MAX), &row.element(*generation, b""))
                    .then_some(())?;
            }
        }
        Some(())
    }
}
