//! A B+tree whose pages are element rows.
//!
//! Pages are found by their numbers with point reads. A search therefore never steps over
//! tombstones, however many items were removed. An LSM scan would step over all of them.
//!
//! A page is a [`Kind`], the number of items in the tree, the owner's header, and then keys and
//! values in turn. Only the root has a count and a header.
//!
//! | invariant | reason |
//! |---|---|
//! | the root keeps its row number | the owner's reference never changes |
//! | only the root may be empty, and an inner root has 2 or more children | a search reads 2 paths at most |
//! | the first key of an inner page is ignored | removing a first child needs no other change |
//!
//! A page is deleted when it becomes empty. Pages are never merged.

use std::ops::Range;
use std::rc::Rc;

use super::codec::{encode_numbers, put_bytes, put_number, take_bytes, take_number};
use super::rows::{Kind, Name, Rows};
use crate::command::tx::{Done, Tx};
use crate::encoding::row::RowError;

/// A page is split when its items take more bytes than this.
const PAGE_BYTES_MAX: usize = 768;

/// Which item a search returns, relative to its key.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Seek {
    AtOrAfter,
    After,
    AtOrBefore,
    Before,
}

/// An ordered map of byte strings. Call [`Tree::save`] after the last change.
pub(super) struct Tree {
    rows: Rc<Rows>,
    len: u64,
    header: Vec<u8>,
    /// The root, and the pages below it that were used last. Changes are written when a page leaves.
    path: Vec<Page>,
}

pub(super) struct Page {
    number: u64,
    kind: Kind,
    items: Vec<u8>,
    is_dirty: bool,
    /// The offset of the item whose child was entered last.
    child_at: usize,
}

struct Item<'p> {
    span: Range<usize>,
    key: &'p [u8],
    value: &'p [u8],
}

impl Page {
    const fn new(number: u64, kind: Kind, items: Vec<u8>) -> Self {
        Self { number, kind, items, is_dirty: false, child_at: 0 }
    }

    /// Returns the page, the count and the header.
    pub fn decode(number: u64, cell: &[u8]) -> Result<(Self, u64, &[u8]), RowError> {
        let mut rest = cell;
        match (Kind::take(&mut rest), take_number(&mut rest), take_bytes(&mut rest)) {
            (Some(kind), Some(len), Some(header)) if kind != Kind::Block => {
                Ok((Self::new(number, kind, rest.to_vec()), len, header))
            }
            _ => Err(RowError::of(cell)),
        }
    }

    fn write(&self, tx: &mut Tx, rows: &Rows, len: u64, header: &[u8]) -> Done {
        let mut cell = Vec::with_capacity(16 + header.len() + self.items.len());
        cell.push(self.kind as u8);
        put_number(&mut cell, len);
        put_bytes(&mut cell, header);
        cell.extend_from_slice(&self.items);
        rows.put(tx, Name::Numbered(self.number), cell)
    }

    fn items_from(&self, offset: usize) -> impl Iterator<Item = Item<'_>> {
        let (mut rest, len) = (&self.items[offset..], self.items.len());
        std::iter::from_fn(move || {
            let start = len - rest.len();
            let (key, value) = (take_bytes(&mut rest)?, take_bytes(&mut rest)?);
            Some(Item { span: start..len - rest.len(), key, value })
        })
    }

    fn item(&self, offset: usize) -> Result<Item<'_>, RowError> {
        self.items_from(offset).next().ok_or_else(|| RowError::of(&self.items))
    }

    /// The item with this key, or else the offset at which it belongs.
    fn search(&self, key: &[u8]) -> Result<Item<'_>, usize> {
        match self.items_from(0).find(|item| item.key >= key) {
            Some(item) if item.key == key => Ok(item),
            next => Err(next.map_or(self.items.len(), |item| item.span.start)),
        }
    }

    /// The offset of the last item that begins before `offset`.
    fn before(&self, offset: usize) -> Option<usize> {
        self.items_from(0).map(|item| item.span.start).take_while(|start| *start < offset).last()
    }

    /// The offset of the item after the one at `offset`.
    fn after(&self, offset: usize) -> Option<usize> {
        self.items_from(offset).nth(1).map(|item| item.span.start)
    }

    fn replace(&mut self, span: Range<usize>, key: &[u8], value: &[u8]) {
        let mut item = Vec::with_capacity(key.len() + value.len() + 4);
        put_bytes(&mut item, key);
        put_bytes(&mut item, value);
        self.items.splice(span, item);
        self.is_dirty = true;
    }

    fn remove(&mut self, span: Range<usize>) {
        self.items.drain(span);
        self.is_dirty = true;
    }

    /// The offset at which the page has to be split, if it is too large. Appending leaves full pages.
    fn split_offset(&self, is_append: bool) -> Option<usize> {
        if self.items.len() <= PAGE_BYTES_MAX {
            return None;
        }
        // With very long keys, inner pages must still branch.
        let count = Some(self.items_from(0).count()).filter(|count| *count >= 4)?;
        self.items_from(0).nth(if is_append { count - 1 } else { count / 2 }).map(|item| item.span.start)
    }

    /// The numbers of the rows that the page owns.
    pub fn owned_rows(&self) -> Vec<u64> {
        let values = self.items_from(0).filter(|_| self.kind != Kind::Leaf).map(|item| item.value);
        values.flat_map(|mut value| std::iter::from_fn(move || take_number(&mut value))).collect()
    }
}

impl Tree {
    /// An empty tree, which has no row. `leaf` is the kind of its leaf pages.
    pub fn empty(rows: &Rc<Rows>, number: u64, leaf: Kind) -> Self {
        let path = vec![Page::new(number, leaf, Vec::new())];
        Self { rows: Rc::clone(rows), len: 0, header: Vec::new(), path }
    }

    pub async fn open(tx: &mut Tx, rows: &Rc<Rows>, number: u64, leaf: Kind) -> Done<Self> {
        let Some(cell) = rows.get(tx, Name::Numbered(number)).await? else {
            return Ok(Self::empty(rows, number, leaf));
        };
        let (root, len, header) = Page::decode(number, &cell)?;
        Ok(Self { rows: Rc::clone(rows), len, header: header.to_vec(), path: vec![root] })
    }

    pub const fn len(&self) -> u64 {
        self.len
    }

    /// Bytes of the owner that are stored with the root.
    pub fn header(&self) -> &[u8] {
        &self.header
    }

    pub fn set_header(&mut self, header: Vec<u8>) {
        self.path[0].is_dirty |= header != self.header;
        self.header = header;
    }

    fn lowest(&mut self) -> &mut Page {
        self.path.last_mut().expect("the root stays in the path")
    }

    /// Writes and forgets the pages of the path below `depth`.
    fn leave(&mut self, tx: &mut Tx, depth: usize) -> Done {
        let mut changed = self.path.drain(depth + 1..).filter(|page| page.is_dirty);
        changed.try_for_each(|page| page.write(tx, &self.rows, 0, b""))
    }

    /// Continues the path with the child at `offset` in the page at `depth`.
    async fn enter(&mut self, tx: &mut Tx, depth: usize, offset: usize) -> Done {
        self.path[depth].child_at = offset;
        let value = self.path[depth].item(offset)?.value;
        let number = take_number(&mut { value }).ok_or_else(|| RowError::of(value))?;
        if self.path.get(depth + 1).is_none_or(|child| child.number != number) {
            self.leave(tx, depth)?;
            let cell = self.rows.require(tx, Name::Numbered(number)).await?;
            self.path.push(Page::decode(number, &cell)?.0);
        }
        Ok(())
    }

    /// Makes the path end at the leaf to which `key` belongs.
    async fn descend(&mut self, tx: &mut Tx, key: &[u8]) -> Done {
        let mut depth = 0;
        while self.path[depth].kind == Kind::Inner {
            let child = self.path[depth].items_from(0).skip(1).take_while(|item| item.key <= key).last();
            let offset = child.map_or(0, |item| item.span.start);
            self.enter(tx, depth, offset).await?;
            depth += 1;
        }
        Ok(())
    }

    pub async fn get(&mut self, tx: &mut Tx, key: &[u8]) -> Done<Option<&[u8]>> {
        self.descend(tx, key).await?;
        Ok(self.lowest().search(key).ok().map(|item| item.value))
    }

    /// Returns the key and the value of the nearest item.
    pub async fn seek(&mut self, tx: &mut Tx, seek: Seek, key: &[u8]) -> Done<Option<(&[u8], &[u8])>> {
        self.descend(tx, key).await?;
        let (leaf, is_forward) = (&*self.lowest(), matches!(seek, Seek::AtOrAfter | Seek::After));
        let flush_point = match leaf.search(key) {
            Ok(item) if matches!(seek, Seek::After | Seek::AtOrBefore) => item.span.end,
            Ok(item) => item.span.start,
            Err(offset) => offset,
        };
        let mut found = if is_forward {
            (flush_point < leaf.items.len()).then_some(flush_point)
        } else {
            leaf.before(flush_point)
        };
        // Climb to the first page that has a neighboring child, and descend along that child's near edge.
        let mut depth = self.path.len() - 1;
        while found.is_none() && depth > 0 {
            depth -= 1;
            let page = &self.path[depth];
            found = if is_forward { page.after(page.child_at) } else { page.before(page.child_at) };
        }
        let Some(mut offset) = found else { return Ok(None) };
        while self.path[depth].kind == Kind::Inner {
            self.enter(tx, depth, offset).await?;
            depth += 1;
            offset = if is_forward { 0 } else { self.path[depth].before(usize::MAX).unwrap_or(0) };
        }
        let item = self.path[depth].item(offset)?;
        Ok(Some((item.key, item.value)))
    }

    /// Inserts or replaces an item. Returns the old value.
    pub async fn set(&mut self, tx: &mut Tx, key: &[u8], value: &[u8]) -> Done<Option<Vec<u8>>> {
        self.descend(tx, key).await?;
        let (leaf, inner) = self.path.split_last_mut().expect("the root stays in the path");
        let (span, old) = match leaf.search(key) {
            Ok(item) => (item.span, Some(item.value.to_vec())),
            Err(offset) => (offset..offset, None),
        };
        let is_append =
            span.start == leaf.items.len() && inner.iter().all(|page| page.after(page.child_at).is_none());
        leaf.replace(span, key, value);
        if old.is_none() {
            self.len += 1;
            self.path[0].is_dirty = true;
        }
        while let Some(offset) = self.lowest().split_offset(is_append) {
            self.split(tx, offset)?;
        }
        Ok(old)
    }

    /// Splits the lowest page of the path. The path then ends at its parent.
    fn split(&mut self, tx: &mut Tx, offset: usize) -> Done {
        let mut left = self.path.pop().expect("the root stays in the path");
        let right = Page::new(self.rows.allocate(), left.kind, left.items.split_off(offset));
        if self.path.is_empty() {
            let mut root = Page::new(left.number, Kind::Inner, Vec::new());
            left.number = self.rows.allocate();
            root.replace(0..0, b"", &encode_numbers(&[left.number]));
            self.path.push(root);
        }
        let parent = self.lowest();
        let end = parent.item(parent.child_at)?.span.end;
        parent.replace(end..end, right.item(0)?.key, &encode_numbers(&[right.number]));
        [left, right].iter().try_for_each(|page| page.write(tx, &self.rows, 0, b""))
    }

    /// Removes an item. Returns its value.
    pub async fn remove(&mut self, tx: &mut Tx, key: &[u8]) -> Done<Option<Vec<u8>>> {
        self.descend(tx, key).await?;
        let leaf = self.lowest();
        let Ok(Item { span, value, .. }) = leaf.search(key) else { return Ok(None) };
        let old = value.to_vec();
        leaf.remove(span);
        self.len -= 1;
        self.path[0].is_dirty = true;
        while self.path.len() > 1
            && let Some(empty) = self.path.pop_if(|page| page.items.is_empty())
        {
            self.rows.delete(tx, Name::Numbered(empty.number))?;
            let parent = self.lowest();
            let span = parent.item(parent.child_at)?.span;
            parent.remove(span);
        }
        while self.path[0].kind == Kind::Inner && self.path[0].after(0).is_none() {
            self.enter(tx, 0, 0).await?;
            let child = self.path.remove(1);
            self.rows.delete(tx, Name::Numbered(child.number))?;
            self.path[0] = Page { number: self.path[0].number, is_dirty: true, ..child };
        }
        Ok(Some(old))
    }

    /// Empties a tree whose leaves own no rows. Returns the rows that have become garbage.
    pub fn clear(&mut self, tx: &mut Tx) -> Done<Vec<u64>> {
        self.leave(tx, 0)?;
        let (root, garbage) = (self.path[0].number, self.path[0].owned_rows());
        (self.len, self.path[0]) = (0, Page { is_dirty: true, ..Page::new(root, Kind::Leaf, Vec::new()) });
        Ok(garbage)
    }

    /// Writes the changed pages.
    pub fn save(&mut self, tx: &mut Tx) -> Done {
        self.leave(tx, 0)?;
        let root = &mut self.path[0];
        match std::mem::take(&mut root.is_dirty) {
            false => Ok(()),
            true if self.len == 0 && self.header.is_empty() => {
                self.rows.delete(tx, Name::Numbered(root.number))
            }
            true => root.write(tx, &self.rows, self.len, &self.header),
        }
    }
}
