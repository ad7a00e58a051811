//! How a list is stored.
//!
//! A list is a left buffer, a [`Tree`] and a right buffer, in this order. The buffers are part of
//! the metadata row, so most pushes and pops read and write only that row. A list without a tree
//! that fits the inline limit is stored as one [`Chunk`].
//!
//! | value of the metadata row of a large list | bytes |
//! |---|---|
//! | number of elements, bytes of all chunks | `u64` each |
//! | id of the root, height, next unused id, bytes of the left buffer | a varint each |
//! | left buffer, right buffer | a chunk each |
//!
//! The constants below decide which rows a command writes. Changing one needs a new exec level.

use std::ops::Range;

use super::End;
use super::chunk::{Chunk, put_varint, stored_bytes, take_varint};
use super::tree::{LEAF_BYTES_MAX, Tree};
use crate::command::tx::{Done, Elements, Tx};
use crate::encoding::row::{Row, RowError};
use crate::{Key, KeyType, ReplyError, RowKey};

/// The bounds on the size from which a buffer moves to the tree.
const BUFFER_BYTES: [usize; 2] = [256, 1024];
/// A batch of copied elements ends when it takes this much memory.
const BATCH_BYTES: usize = 64 << 10;
/// A trim copies the rest to a new generation if it removes this many times as many elements,
const COPY_RATIO_MIN: usize = 16;
/// and at least this many,
const COPY_REMOVED_MIN: usize = 1024;
/// and the rest has at most this many bytes.
const COPY_BYTES_MAX: usize = 32 << 20;

/// A list that a command has opened. A key that does not exist is an empty list.
///
/// Call [`List::save`] after the last change. The futures that use the tree are boxed, because they
/// are large and most commands do not need them.
pub(crate) struct List<'k> {
    key: Key<'k>,
    expiry_ms: Option<u64>,
    /// Indexed by [`End`].
    buffers: [Chunk; 2],
    tree: Option<Tree>,
}

/// Passes elements to a function until it has had enough.
struct Visitor<F> {
    from: End,
    /// The distances from that end of the elements that are still wanted.
    wanted: Range<usize>,
    each: F,
}

impl<F: FnMut(&mut Tx, usize, &[u8]) -> Done<bool>> Visitor<F> {
    /// Visits a chunk whose nearest element has this distance from the end.
    fn chunk(&mut self, tx: &mut Tx, chunk: &Chunk, distance: usize) -> Done {
        if self.wanted.is_empty() || self.wanted.start >= distance + chunk.len() {
            return Ok(());
        }
        for element in chunk.iter_from(self.from).skip(self.wanted.start - distance).take(self.wanted.len()) {
            if !(self.each)(tx, self.wanted.start, element)? {
                self.wanted.end = 0;
                break;
            }
            self.wanted.start += 1;
        }
        Ok(())
    }

    async fn tree(&mut self, tx: &mut Tx, tree: &Tree, distance: usize) -> Done {
        let (mut path, mut skipped) = tree.seek(tx, self.from, self.wanted.start - distance).await?;
        let mut prefetched = 0;
        loop {
            if prefetched == 0 {
                prefetched = tree.prefetch(tx, &path, self.from, skipped.saturating_add(self.wanted.len()));
            }
            prefetched -= 1;
            let leaf = tree.leaf(tx, &path).await?;
            self.chunk(tx, &leaf, self.wanted.start - std::mem::take(&mut skipped))?;
            // A streamed reply may be suspended below for long.
            drop(leaf);
            if self.wanted.is_empty() || !tree.advance(tx, &mut path, self.from).await? {
                return Ok(());
            }
        }
    }
}

impl<'k> List<'k> {
    /// An empty list. Saving it replaces whatever the key holds.
    pub fn new(key: Key<'k>, expiry_ms: Option<u64>) -> Self {
        Self { key, expiry_ms, buffers: Default::default(), tree: None }
    }

    /// Fails with WRONGTYPE if the key holds another type.
    pub async fn open(tx: &mut Tx, key: Key<'k>) -> Done<Self> {
        let (mut list, mut exists) = (Self::new(key, None), false);
        let result = tx
            .with_row(&key, |name, row| {
                exists = true;
                if row.kind != KeyType::List {
                    return Err(ReplyError::WrongType.into());
                }
                list.decode(name, &row).ok_or_else(|| RowError::of(row.value).into())
            })
            .await;
        tx.count_lookup(exists);
        result.map(|()| list)
    }

    fn decode(&mut self, name: &RowKey, row: &Row<'_>) -> Option<()> {
        self.expiry_ms = row.expiry_ms;
        let Some(generation) = row.generation else {
            self.buffers[0] = Chunk::decode(row.value)?;
            return Some(());
        };
        let [len, bytes] = row.totals()?;
        let mut rest = &row.value[2 * size_of::<u64>()..];
        let mut number = || take_varint(&mut rest);
        let (header, left_bytes) = ([number()?, number()?, number()?], number()?);
        let (left, right) = rest.split_at_checked(left_bytes as usize)?;
        self.buffers = [Chunk::decode(left)?, Chunk::decode(right)?];
        let (len, bytes) =
            ((len as usize).checked_sub(self.len())?, (bytes as usize).checked_sub(rest.len())?);
        self.tree = Some(Tree::open(Elements::of(name, generation), header, len, bytes));
        Some(())
    }

    pub const fn key(&self) -> Key<'k> {
        self.key
    }

    /// The number of elements.
    pub fn len(&self) -> usize {
        self.buffers[0].len() + self.tree_len() + self.buffers[1].len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    fn tree_len(&self) -> usize {
        self.tree.as_ref().map_or(0, Tree::len)
    }

    /// The stored bytes of all elements.
    pub(super) fn size(&self) -> usize {
        self.buffers[0].size() + self.tree.as_ref().map_or(0, Tree::size) + self.buffers[1].size()
    }

    /// A buffer that outgrows this size moves to the tree. The list must not be empty.
    fn buffer_bytes_max(&self, tx: &Tx) -> usize {
        (tx.limits().buffer_elements * self.size() / self.len()).clamp(BUFFER_BYTES[0], BUFFER_BYTES[1])
    }

    /// Visits the elements at these distances from one end, nearest first. `each` gets the distance
    /// and the element, and returns whether to go on. The range may reach beyond the list.
    pub async fn visit(
        &self,
        tx: &mut Tx,
        from: End,
        wanted: Range<usize>,
        each: impl FnMut(&mut Tx, usize, &[u8]) -> Done<bool>,
    ) -> Done {
        let mut visitor = Visitor { from, wanted, each };
        let (near, far) = (&self.buffers[from as usize], &self.buffers[from.opposite() as usize]);
        let far_distance = near.len() + self.tree_len();
        visitor.chunk(tx, near, 0)?;
        if let Some(tree) = &self.tree
            && visitor.wanted.start < visitor.wanted.end.min(far_distance)
        {
            Box::pin(visitor.tree(tx, tree, near.len())).await?;
        }
        visitor.chunk(tx, far, far_distance)
    }

    /// Copies the elements at the first few of these distances from one end, and advances the range.
    /// The range must lie within the list.
    pub async fn next_batch(&self, tx: &mut Tx, from: End, wanted: &mut Range<usize>) -> Done<Vec<Vec<u8>>> {
        let (mut batch, mut bytes) = (Vec::new(), 0);
        self.visit(tx, from, wanted.clone(), |_, _, element| {
            batch.push(element.to_vec());
            bytes += size_of::<Vec<u8>>() + element.len();
            Ok(bytes < BATCH_BYTES)
        })
        .await?;
        wanted.start += batch.len();
        Ok(batch)
    }

    /// Returns the distance from one end of the first occurrence of an element, ignoring the `skip`
    /// nearest elements.
    pub async fn find(&self, tx: &mut Tx, from: End, skip: usize, element: &[u8]) -> Done<Option<usize>> {
        let mut found = None;
        self.visit(tx, from, skip..usize::MAX, |_, distance, other| {
            found = (other == element).then_some(distance);
            Ok(found.is_none())
        })
        .await?;
        Ok(found)
    }

    pub async fn push(&mut self, tx: &mut Tx, end: End, element: &[u8]) -> Done {
        tx.pace().await?;
        // Many pushes of one command reach the tree as whole leaves.
        let buffer = &self.buffers[end as usize];
        if !buffer.is_empty() && buffer.size() + stored_bytes(element) > LEAF_BYTES_MAX {
            self.spill(tx, end).await?;
        }
        self.buffers[end as usize].push(end, element);
        Ok(())
    }

    /// Moves a buffer to the tree.
    async fn spill(&mut self, tx: &mut Tx, end: End) -> Done {
        let tree = self.tree.get_or_insert_with(|| Tree::new(tx.new_elements(self.key)));
        Box::pin(tree.push(tx, end, std::mem::take(&mut self.buffers[end as usize]))).await
    }

    /// Removes between 1 and `count` elements at one end of a list that is not empty.
    async fn take(&mut self, tx: &mut Tx, end: End, count: usize) -> Done<Chunk> {
        if self.buffers[end as usize].is_empty() {
            // The buffer keeps room for pushes.
            let refill_bytes = self.buffer_bytes_max(tx) * 3 / 4;
            match self.tree.as_mut().filter(|tree| tree.len() > 0) {
                Some(tree) => {
                    self.buffers[end as usize] = Box::pin(tree.pop(tx, end, count, refill_bytes)).await?
                }
                None => self.buffers.swap(0, 1),
            }
        }
        let taken = self.buffers[end as usize].split_off(end, count);
        tx.removed.bytes += taken.size();
        Ok(taken)
    }

    /// Removes `count` elements at one end and passes them to `each`. The list must have as many.
    pub async fn pop(
        &mut self,
        tx: &mut Tx,
        end: End,
        mut count: usize,
        mut each: impl FnMut(&mut Tx, &[u8]) -> Done,
    ) -> Done {
        assert!(count <= self.len(), "the list has the elements");
        while count > 0 {
            let taken = self.take(tx, end, count).await?;
            taken.iter_from(end).try_for_each(|element| each(tx, element))?;
            count -= taken.len();
        }
        Ok(())
    }

    /// Removes all elements outside a range of indexes, which must lie within the list.
    pub async fn trim(&mut self, tx: &mut Tx, kept: Range<usize>) -> Done {
        let removed = self.len() - kept.len();
        let is_mostly_removed = removed >= COPY_REMOVED_MIN.max(kept.len() * COPY_RATIO_MIN);
        if is_mostly_removed && Box::pin(self.rebuild(tx, kept.clone())).await? {
            return Ok(());
        }
        for (end, mut count) in [(End::Right, self.len() - kept.end), (End::Left, kept.start)] {
            while count > 0 {
                if let Some(tree) = &mut self.tree
                    && self.buffers[end as usize].is_empty()
                {
                    let size = tree.size();
                    count -= Box::pin(tree.discard_leaves(tx, end, count)).await?;
                    tx.removed.bytes += size - tree.size();
                }
                if count > 0 {
                    count -= self.take(tx, end, count).await?.len();
                }
            }
        }
        Ok(())
    }

    /// Replaces the list by a copy of a range, and leaves the old rows to the garbage collector.
    /// Returns false and changes nothing if the range is too large.
    async fn rebuild(&mut self, tx: &mut Tx, kept: Range<usize>) -> Done<bool> {
        // All reads come first, because a MULTI block may use the same generation for the copy.
        let mut copy = Chunk::default();
        self.visit(tx, End::Left, kept.clone(), |tx, _, element| {
            let fits = copy.size() + stored_bytes(element) <= COPY_BYTES_MAX;
            if fits {
                tx.reserve(stored_bytes(element))?;
                copy.push(End::Right, element);
            }
            Ok(fits)
        })
        .await?;
        if copy.len() < kept.len() {
            return Ok(false);
        }
        *self = Self::new(self.key, self.expiry_ms);
        for element in copy.iter() {
            self.push(tx, End::Right, element).await?;
        }
        Ok(true)
    }

    /// Lets `change` modify the chunk that holds the element at `index`. It also gets the index of
    /// the element within the chunk.
    pub(super) async fn edit(
        &mut self,
        tx: &mut Tx,
        index: usize,
        change: impl FnOnce(&mut Chunk, usize),
    ) -> Done {
        let (size, left_len) = (self.size(), self.buffers[0].len());
        let right_start = left_len + self.tree_len();
        match &mut self.tree {
            Some(tree) if (left_len..right_start).contains(&index) => {
                Box::pin(async {
                    let (path, index) = tree.seek(tx, End::Left, index - left_len).await?;
                    let mut leaf = tree.leaf(tx, &path).await?;
                    change(&mut leaf, index);
                    tree.replace(tx, path, leaf).await
                })
                .await?;
            }
            _ if index < left_len => change(&mut self.buffers[0], index),
            _ => change(&mut self.buffers[1], index - right_start),
        }
        tx.removed.bytes += size.saturating_sub(self.size());
        Ok(())
    }

    /// Writes the metadata row, or deletes the key if no element is left.
    pub async fn save(&mut self, tx: &mut Tx) -> Done {
        if self.is_empty() {
            return tx.delete(self.key);
        }
        let is_inline = self.tree_len() == 0 && self.size() <= usize::from(tx.limits().inline_bytes_max);
        let buffer_bytes_max = self.buffer_bytes_max(tx);
        for end in [End::Left, End::Right] {
            if !is_inline && self.buffers[end as usize].size() > buffer_bytes_max {
                self.spill(tx, end).await?;
            }
        }
        let ([left, right], tree) = (&self.buffers, self.tree.as_ref().filter(|_| !is_inline));
        let mut cell = Vec::with_capacity(64 + left.size() + right.size());
        let generation = tree.map(Tree::generation);
        Row { kind: KeyType::List, expiry_ms: self.expiry_ms, generation, value: b"" }.encode_head(&mut cell);
        if let Some(tree) = tree {
            cell.extend_from_slice(
                [self.len() as u64, self.size() as u64].map(u64::to_le_bytes).as_flattened(),
            );
            tree.header().into_iter().chain([left.size() as u64]).for_each(|n| put_varint(&mut cell, n));
        }
        cell.extend_from_slice(left.bytes());
        cell.extend_from_slice(right.bytes());
        tx.put_cell(self.key, cell)
    }
}
