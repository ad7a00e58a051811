//! Stores a large document in pages, so that a path costs what it touches.
//!
//! A page holds consecutive items of one array or object, in their brackets. The text around them has a [gap](super::gap)
//! in their place. The gaps of a long container go into further pages, and so form a counted B+ tree.
//!
//! A command first *fills* the gaps on its path, and then runs on that text as on a small document. A write *folds* the
//! changed text into pages again.
//!
//! | part | bytes |
//! |---|---|
//! | value of the metadata row | `u64` each: the number of pages, the length of the document, the next id; then the root's text |
//! | name of a page | its id (`u64`, big endian) |
//!
//! | invariant | kept by |
//! |---|---|
//! | the items of a stored container or page all have one height | `Folder::fold_container` |
//! | each page has exactly one gap | no command copies a value; `Pages::store` deletes the pages of removed gaps |

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;

use super::gap::{Gap, Tag, full_len, gaps, is_gap, tag_of};
use super::path::{Path, Step};
use super::text::{Item, Type, depth, items, items_from, string_end};
use super::{DEPTH_MAX, TOO_LARGE};
use crate::command::operation::dictionary::inconsistent;
use crate::command::tx::{Done, Elements, Tx};
use crate::encoding::row::Row;
use crate::limits::VALUE_BYTES_MAX;
use crate::{Key, KeyType};

/// A longer container is folded, into pages of at most about this size. These constants belong to exec level 3.
const PAGE_BYTES: usize = 2 << 10;
/// Each row repeats the key, so a page may be this many times as long.
const PAGE_KEYS: usize = 16;

/// What a command needs of the value at the end of its path.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Reach {
    /// Its type, and the number of its items.
    Surface,
    /// The same. If it is missing, the command may add it to its object.
    Place,
    /// The same. If it is a member, the command removes it, and the last member takes its place.
    Removal,
    /// The elements at these indexes, or the nearest ones. A negative index counts from the end.
    Elements([i64; 2]),
    /// The same for one index, with all that the element contains.
    Element(i64),
    /// All of it.
    Value,
    /// All of the document.
    Document,
}

/// The pages of a document that a command has opened.
#[derive(Clone)]
pub(super) struct Pages {
    elements: Elements,
    count: u64,
    next_id: u64,
    /// The pages whose gaps were filled.
    filled: Vec<u64>,
}

/// The number of items in the text of a container.
fn count_of(container: &[u8]) -> usize {
    items(container).map(|item| item.count(container)).sum()
}

impl Pages {
    /// The pages of a row with a generation, and the text of its root.
    pub fn open<'r>(tx: &Tx, key: Key<'_>, row: &Row<'r>) -> Done<Option<(Self, &'r [u8])>> {
        let Some(generation) = row.generation else { return Ok(None) };
        let (header, root) = row.value.split_first_chunk::<24>().ok_or_else(inconsistent)?;
        let word = |index: usize| u64::from_le_bytes(header.as_chunks().0[index]);
        let elements = tx.elements(key, generation);
        Ok(Some((Self { elements, count: word(0), next_id: word(2), filled: Vec::new() }, root)))
    }

    async fn read(&self, tx: &mut Tx, id: u64) -> Done<Bytes> {
        let page = tx.element(&self.elements, &id.to_be_bytes()).await?;
        page.filter(|page| page.len() > 2).ok_or_else(inconsistent)
    }

    /// Reads the items of a page for its gap.
    async fn take(&mut self, tx: &mut Tx, id: u64) -> Done<Bytes> {
        let page = self.read(tx, id).await?;
        tx.reserve(page.len())?;
        self.filled.push(id);
        // Damaged rows could refer to each other without end.
        if self.filled.len() as u64 > self.count {
            Err(inconsistent())
        } else {
            Ok(page.slice(1..page.len() - 1))
        }
    }

    /// Fills the gaps of `text` that a command with this path needs.
    pub async fn fill(&mut self, tx: &mut Tx, text: &mut Vec<u8>, path: Path<'_>, reach: Reach) -> Done {
        let mut value = 0..text.len();
        // The command itself reports a malformed path.
        let Some(query) = path.query().ok().filter(|query| reach != Reach::Document && !query.uses_root())
        else {
            return self.fill_all(tx, text, value).await;
        };
        let mut steps = query.steps().peekable();
        while let Some(step) = steps.next() {
            let container = &text[value.clone()];
            if gaps(container).next().is_none() {
                return Ok(());
            }
            let (rank, needs_last) = match (step, Type::of(container)) {
                (None, _) => return self.fill_all(tx, text, value).await,
                (Some(Step::Index(index)), Type::Array) => (
                    Some(if index < 0 { (index + count_of(container) as i64).max(0) } else { index } as usize),
                    false,
                ),
                (Some(Step::Name(name)), Type::Object) => {
                    let rank = self.rank_of(tx, container, name).await?;
                    let changes = if rank.is_some() {
                        reach == Reach::Removal
                    } else {
                        matches!(reach, Reach::Place | Reach::Value)
                    };
                    (rank, changes && steps.peek().is_none())
                }
                _ => return Ok(()),
            };
            if needs_last {
                let last = count_of(container).saturating_sub(1);
                self.fill_item(tx, text, &mut value, last).await?;
            }
            let Some(rank) = rank else { return Ok(()) };
            let Some(child) = self.fill_item(tx, text, &mut value, rank).await? else { return Ok(()) };
            value = child;
        }
        let indexes = match reach {
            Reach::Value => return self.fill_all(tx, text, value).await,
            _ if Type::of(&text[value.clone()]) != Type::Array => return Ok(()),
            Reach::Elements(indexes) => indexes,
            Reach::Element(index) => [index; 2],
            _ => return Ok(()),
        };
        let len = count_of(&text[value.clone()]) as i64;
        let [first, last] =
            indexes.map(|index| if index < 0 { index + len } else { index }.min(len - 1).max(0));
        if first != last {
            self.fill_item(tx, text, &mut value, first as usize).await?;
        }
        match (self.fill_item(tx, text, &mut value, last as usize).await?, reach) {
            (Some(element), Reach::Element(_)) => self.fill_all(tx, text, element).await,
            _ => Ok(()),
        }
    }

    /// Fills the gaps that hide the item with this rank, and returns the extent of its value.
    async fn fill_item(
        &mut self,
        tx: &mut Tx,
        text: &mut Vec<u8>,
        container: &mut Range<usize>,
        mut rank: usize,
    ) -> Done<Option<Range<usize>>> {
        let mut from = 1;
        loop {
            let (start, slice) = (container.start, &text[container.clone()]);
            let has_rank =
                |item: &Item| rank.checked_sub(item.count(slice)).inspect(|left| rank = *left).is_none();
            let Some(item) = items_from(slice, from).find(has_rank) else { return Ok(None) };
            let Some((Gap { id, .. }, len)) = Gap::at(&slice[item.start..]) else {
                return Ok(Some(start + item.value..start + item.end));
            };
            let page = self.take(tx, id).await?;
            let rest = text.split_off(start + item.start + len);
            text.truncate(start + item.start);
            [&page[..], &rest].into_iter().for_each(|part| text.extend_from_slice(part));
            (from, container.end) = (item.start, container.end + page.len() - len);
        }
    }

    /// Fills all gaps within a value.
    async fn fill_all(&mut self, tx: &mut Tx, text: &mut Vec<u8>, value: Range<usize>) -> Done {
        let (old, bytes) = (Bytes::from(std::mem::take(text)), tx.limits().document_bytes_max);
        let full_bytes = full_len(&old[value.clone()]).min(bytes.max(VALUE_BYTES_MAX));
        tx.expect_rows(full_bytes / PAGE_BYTES)?;
        text.reserve_exact(old.len() + full_bytes);
        text.extend_from_slice(&old[..value.start]);
        let mut waiting = vec![old.slice(value.clone())];
        while let Some(part) = waiting.pop() {
            let Some((Gap { id, .. }, extent)) = gaps(&part).next() else {
                text.extend_from_slice(&part);
                continue;
            };
            text.extend_from_slice(&part[..extent.start]);
            waiting.extend([part.slice(extent.end..), self.take(tx, id).await?]);
        }
        text.extend_from_slice(&old[value.end..]);
        Ok(())
    }

    /// The rank of the member with this name. It reads all pages of gaps, and those others that have the tag of the name.
    async fn rank_of(&self, tx: &mut Tx, object: &[u8], name: &[u8]) -> Done<Option<usize>> {
        let (mut waiting, tag) = (Vec::new(), tag_of(name));
        let (mut page, mut rank, mut reads) = (Bytes::copy_from_slice(object), 0, 0);
        loop {
            for item in items(&page) {
                match Gap::at(&page[item.start..]) {
                    Some((gap, _)) if gap.height > 1 || gap.tags.contains(&tag) => {
                        waiting.push((gap.id, rank))
                    }
                    None if item.name(&page) == name => return Ok(Some(rank)),
                    _ => {}
                }
                rank += item.count(&page);
            }
            let Some((id, first)) = waiting.pop() else { return Ok(None) };
            (page, rank, reads) = (self.read(tx, id).await?, first, reads + 1);
            if reads > self.count {
                return Err(inconsistent());
            }
        }
    }

    /// Deletes the pages of the gaps that `old` has and `new` lacks.
    async fn delete_removed(&mut self, tx: &mut Tx, old: &[u8], new: &[u8]) -> Done {
        let ids = |text| gaps(text).map(|(gap, _)| gap.id);
        if ids(old).eq(ids(new)) {
            return Ok(());
        }
        let kept = BTreeSet::from_iter(ids(new));
        let mut removed = Vec::from_iter(ids(old).filter(|id| !kept.contains(id)));
        while let Some(id) = removed.pop() {
            let page = self.read(tx, id).await?;
            removed.extend(gaps(&page).map(|(gap, _)| gap.id));
            tx.removed.bytes += page.len();
            self.delete(tx, id)?;
        }
        Ok(())
    }

    fn delete(&mut self, tx: &mut Tx, id: u64) -> Done {
        self.count = self.count.checked_sub(1).ok_or_else(inconsistent)?;
        tx.delete_element(&self.elements, &id.to_be_bytes())
    }

    /// Writes a document, unless it exceeds a limit. `old` has its pages, and the text that the command has changed.
    pub async fn store(
        tx: &mut Tx,
        (key, expiry_ms): (Key<'_>, Option<u64>),
        old: Option<(&Self, &[u8])>,
        text: &[u8],
    ) -> Done {
        let (bytes, limits) = (full_len(text), *tx.limits());
        if bytes > limits.document_bytes_max || depth(text) > DEPTH_MAX {
            return Err(TOO_LARGE);
        }
        let mut row = Row { kind: KeyType::Json, expiry_ms, generation: None, value: text };
        let mut pages = match old.filter(|_| gaps(text).next().is_some()) {
            Some((pages, old)) => {
                let mut pages = pages.clone();
                pages.delete_removed(tx, old, text).await?;
                pages
            }
            None if bytes <= limits.unpaged_document_bytes_max || !matches!(text, [b'[' | b'{', ..]) => {
                return if bytes > VALUE_BYTES_MAX { Err(TOO_LARGE) } else { tx.put(key, &row) };
            }
            // The garbage collector deletes the old pages.
            None => Self { elements: tx.new_elements(key), count: 0, next_id: 0, filled: Vec::new() },
        };
        let page_bytes = PAGE_BYTES.max(PAGE_KEYS * key.bytes().len());
        let root = Folder { pages: &mut pages, page_bytes }.fold(tx, text).await?;
        while let Some(id) = pages.filled.pop() {
            tx.pace().await?;
            pages.delete(tx, id)?;
        }
        let header = [pages.count, bytes as u64, pages.next_id].map(u64::to_le_bytes);
        let value = [header.as_flattened(), &root].concat();
        (row.generation, row.value) = (Some(pages.elements.generation()), &value);
        tx.put(key, &row)
    }
}

/// Moves the items of long containers to pages. It reuses the ids of the pages that were filled in.
struct Folder<'p> {
    pages: &'p mut Pages,
    page_bytes: usize,
}

impl Folder<'_> {
    /// Folds each container as soon as it ends, so that no byte is scanned for every level around it.
    async fn fold(&mut self, tx: &mut Tx, text: &[u8]) -> Done<Vec<u8>> {
        // Each open container has its start in `out`, and whether one of its own items is a gap.
        let (mut out, mut open, mut at, mut copied) = (Vec::new(), Vec::<(usize, bool)>::new(), 0, 0);
        while let Some(&byte) = text.get(at) {
            at += 1;
            match byte {
                b'"' => {
                    open.last_mut().into_iter().for_each(|(_, has_gap)| *has_gap |= is_gap(&text[at - 1..]));
                    at = string_end(text, at - 1);
                }
                b'[' | b'{' => open.push((out.len() + at - 1 - copied, false)),
                b']' | b'}'
                    if let Some((start, has_gap)) = open.pop()
                        && (has_gap || out.len() + at - copied - start > self.page_bytes) =>
                {
                    out.extend_from_slice(&text[std::mem::replace(&mut copied, at)..at]);
                    let folded = self.fold_container(tx, out.split_off(start)).await?;
                    out.extend_from_slice(&folded);
                }
                _ => {}
            }
        }
        out.extend_from_slice(&text[copied..]);
        Ok(out)
    }

    /// Moves the lowest items of a container to pages, until all have one height and are short together.
    ///
    /// A filled page lies between gaps of its own height. So this builds the same tree again, and splits what has grown.
    async fn fold_container(&mut self, tx: &mut Tx, mut text: Vec<u8>) -> Done<Vec<u8>> {
        let height_of = |item: &[u8]| Gap::at(item).map_or(0, |(gap, _)| gap.height);
        let (opening, closing) = (text[0], text[text.len() - 1]);
        let mut all =
            Vec::from_iter(items(&text).map(|item| (item.start..item.end, height_of(&text[item.start..]))));
        loop {
            let lowest = all.iter().map(|(_, height)| *height).min().unwrap_or(0);
            if text.len() <= self.page_bytes / 2 && all.iter().all(|(_, height)| *height == lowest) {
                return Ok(text);
            }
            tx.reserve(all.len() * size_of::<[u64; 3]>())?;
            let (mut out, mut folded) = (vec![opening], Vec::new());
            for mut run in all.chunk_by(|a, b| a.1 == lowest && b.1 == lowest) {
                let extent = |run: &[(Range<usize>, usize)]| run[0].0.start..run[run.len() - 1].0.end;
                let bytes = extent(run).len();
                let share = bytes.div_ceil(bytes.div_ceil(self.page_bytes).max(1));
                while let [(first, height), ..] = run {
                    // An item that is longer than a page has one of its own.
                    let fits = |(item, _): &(Range<usize>, usize)| {
                        item.start - first.start < share && item.len() <= self.page_bytes
                    };
                    let count = if first.len() > self.page_bytes {
                        1
                    } else {
                        run.iter().take_while(|item| fits(item)).count()
                    };
                    let (part, start) = (&text[extent(&run[..count.max(1)])], out.len());
                    if *height == lowest {
                        self.put_page(tx, [&[opening], part, &[closing]].concat(), lowest + 1, &mut out)
                            .await?;
                    } else {
                        out.extend_from_slice(part);
                    }
                    folded.push((start..out.len(), (lowest + 1).max(*height)));
                    out.push(b',');
                    run = &run[count.max(1)..];
                }
            }
            out.pop();
            out.push(closing);
            (text, all) = (out, folded);
        }
    }

    /// Writes a page, and appends its gap.
    async fn put_page(&mut self, tx: &mut Tx, page: Vec<u8>, height: usize, out: &mut Vec<u8>) -> Done {
        if page.len() > VALUE_BYTES_MAX {
            return Err(TOO_LARGE);
        }
        tx.pace_bytes(page.len()).await?;
        let Pages { elements, count: page_count, next_id, filled } = &mut *self.pages;
        let id = filled.pop().unwrap_or_else(|| {
            (*page_count, *next_id) = (*page_count + 1, *next_id + 1);
            *next_id - 1
        });
        let (is_object, mut count, mut tags) = (page[0] == b'{', 0, Vec::<Tag>::new());
        for item in items(&page) {
            count += item.count(&page);
            tags.extend((is_object && height == 1).then(|| tag_of(item.name(&page))));
        }
        let (depth, bytes) = (depth(&page).saturating_sub(1), full_len(&page).saturating_sub(2));
        Gap { height, depth, id, count, bytes, tags: &tags }.put(is_object, out);
        tx.put_element(elements, &id.to_be_bytes(), page)
    }
}
