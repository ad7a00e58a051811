//! The row cache: single short rows of tables, within the budget of the
//! [block cache](crate::cache).
//!
//! Popular keys are scattered, and each keeps a block of about 30 rows cached. A full block cache
//! therefore gives pages to the row cache while a byte yields more hits here. To decide, it
//! compares the hits of the rows next in line for eviction with the hits of blocks. Uniform reads
//! and reads of neighbouring keys leave the row cache at its minimum size.
//!
//! The pages are the buckets of a hash table that grows and shrinks by one bucket at a time
//! (Litwin: "Linear Hashing", VLDB 1980). The tree defines what a cached row means and keeps it
//! valid: see `tree::cached`.

mod page;

use std::cell::{Cell as StdCell, RefCell};

use crate::ids::Timestamp;
use crate::slab::{Slab, prefetch};
use page::{PAGE_BYTES, Page, bytes_of};

/// What a page is counted for, with its place in a list that may be half empty.
const COUNTED_BYTES: usize = PAGE_BYTES + 2 * size_of::<Page>();
/// A longer row is not cached: a block holds few beside it.
const ROW_BYTES_MAX: usize = PAGE_BYTES / 8;
/// A page is added for so many bytes of rows that came, at most.
const GROWTH_BYTES: usize = PAGE_BYTES * 3 / 4;
/// It grows or shrinks by this part of what is read from the disk, at most.
const CHANGE_PART: usize = 8;
/// Up to this part of the budget it grows whatever it earns: else that would never be known.
const LEAST_PART: usize = 32;
/// After so many hits older ones count half.
const HITS_MAX: u64 = 4_096;
/// After so many rows were looked at, likewise.
const LOOKED_MAX: u64 = 16_384;
/// Each hit cancels this many bytes of rows that found no room. Growth thus ends at about 98 % hits.
const HIT_CREDIT_BYTES: usize = 4;

/// Whose a row is. All rows of an owner are forgotten by asking for them no more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Owner(u32);

/// A version of a key that has a value.
pub(crate) struct Row<'a> {
    pub owner: Owner,
    pub at: Timestamp,
    pub key: &'a [u8],
    pub value: &'a [u8],
}

/// Where a row was found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    /// It takes the place of others, and leaves room for one more.
    Disk,
    /// It is taken if there is room: a read that does not wait pushes nothing out.
    CachedBlock,
}

/// What the block cache knows when it asks how large the row cache shall be.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Balance {
    pub budget_bytes: usize,
    /// Bytes of data blocks.
    pub block_bytes: usize,
    /// Bytes that were read from the disk since it asked last.
    pub read_bytes: usize,
}

/// A linear hash table of cached rows, with one page per bucket.
#[derive(Default)]
pub(crate) struct RowCache {
    pages: RefCell<Vec<Page>>,
    owners: StdCell<u32>,
    /// Bytes of rows that came, for which no page was added yet.
    came_bytes: StdCell<usize>,
    /// Bytes of rows from cached blocks that found no room, less the credit for hits.
    refused_bytes: StdCell<usize>,
    /// Recent hits of rows without uses, and of blocks.
    unused_hits: StdCell<u64>,
    block_hits: StdCell<u64>,
    /// Rows without uses in pages that were looked at recently, and all rows there.
    looked: StdCell<(u64, u64)>,
    /// Hash and bytes of the last row from the disk, until its page has room for one more.
    crowded: StdCell<Option<(u64, usize)>>,
}

#[inline]
fn page_of(hash: u64, pages: usize) -> usize {
    let whole = pages.next_power_of_two();
    let number = hash as usize & (whole - 1);
    if number < pages { number } else { number - whole / 2 }
}

impl RowCache {
    /// An owner without rows.
    pub fn new_owner(&self) -> Owner {
        self.owners.set(self.owners.get().checked_add(1).expect("one for each opening and each excision"));
        Owner(self.owners.get())
    }

    /// Whether it has no page, and takes no row.
    #[inline]
    pub fn is_off(&self) -> bool {
        self.pages.borrow().is_empty()
    }

    /// Bytes of memory held.
    pub fn bytes(&self) -> usize {
        self.pages.borrow().len() * COUNTED_BYTES
    }

    #[inline]
    fn with_page<R>(&self, hash: u64, with: impl FnOnce(&Page) -> R) -> Option<R> {
        let pages = self.pages.borrow();
        pages.get(page_of(hash, pages.len())).map(with)
    }

    /// Within the callback of a read nothing is changed.
    #[inline]
    fn change_page<R>(&self, hash: u64, change: impl FnOnce(&mut Page) -> R) -> Option<R> {
        let mut pages = self.pages.try_borrow_mut().ok()?;
        let number = page_of(hash, pages.len());
        pages.get_mut(number).map(change)
    }

    /// Gives `with` the row of a key, if it is cached and not newer than `at`.
    #[inline]
    pub fn get<R>(
        &self,
        owner: Owner,
        key: &[u8],
        hash: u64,
        at: Timestamp,
        with: impl FnOnce(Row<'_>) -> R,
    ) -> Option<R> {
        let (number, found) = self.with_page(hash, |page| {
            let number = page.find(owner, key, hash)?;
            let row = page.row(number);
            (row.at <= at).then(|| (number, with(row)))
        })??;
        if self.change_page(hash, |page| page.note_use(number)) == Some(true) {
            self.unused_hits.update(|hits| hits + 1);
        }
        self.refused_bytes.update(|bytes| bytes.saturating_sub(HIT_CREDIT_BYTES));
        Some(found)
    }

    /// Caches a row, if it is short, not cached yet, and there is room.
    pub fn insert(&self, row: &Row<'_>, hash: u64, source: Source) {
        let bytes = bytes_of(row);
        if bytes > ROW_BYTES_MAX || row.key.len() > u8::MAX.into() {
            return;
        }
        self.leave_room();
        if self.with_page(hash, |page| page.find(row.owner, row.key, hash)).flatten().is_some() {
            return;
        }
        let is_taken = self.change_page(hash, |page| {
            if source == Source::Disk {
                self.looked.update(|(unused, all)| (unused + page.unused() as u64, all + page.len() as u64));
                page.make_room(bytes);
                self.crowded.set(Some((hash, bytes)));
            }
            let fits = bytes <= page.free_bytes();
            if fits {
                page.push(row, hash, 0);
            }
            fits
        });
        if is_taken.unwrap_or(source == Source::Disk) {
            self.came_bytes.update(|came| came.saturating_add(bytes));
        } else if source == Source::CachedBlock {
            self.refused_bytes.update(|refused| refused.saturating_add(bytes));
        }
    }

    /// Whether the rows that found no room would fill a page.
    #[inline]
    pub fn lacks_a_page(&self) -> bool {
        self.refused_bytes.get() >= GROWTH_BYTES
    }

    /// Returns the bytes of the pages that those rows would fill, and forgets them.
    pub fn take_lacking_bytes(&self) -> usize {
        let refused = self.refused_bytes.get();
        self.refused_bytes.set(refused % GROWTH_BYTES);
        refused / GROWTH_BYTES * COUNTED_BYTES
    }

    /// Makes room for one more beside the last row from the disk. That moves all of a page, for which its reader shall not wait.
    pub fn leave_room(&self) {
        if let Some((hash, bytes)) = self.crowded.take() {
            self.change_page(hash, |page| page.make_room(bytes));
        }
    }

    /// Forgets the row of a key. Not within the callback of a read.
    pub fn remove(&self, owner: Owner, key: &[u8], hash: u64) {
        let mut pages = self.pages.borrow_mut();
        let number = page_of(hash, pages.len());
        if let Some(page) = pages.get_mut(number)
            && let Some(row) = page.find(owner, key, hash)
        {
            page.remove(row);
        }
    }

    /// A read found its block cached.
    #[inline]
    pub fn note_block_hit(&self) {
        self.block_hits.update(|hits| hits + 1);
    }

    /// Asks for the place of a page: the first of three steps for a batch of reads. Answers whether there is one.
    #[inline]
    pub fn prefetch_place(&self, hash: u64) -> bool {
        self.with_page(hash, |page| prefetch(std::ptr::from_ref(page).cast())).is_some()
    }

    /// The second step.
    #[inline]
    pub fn prefetch_slots(&self, hash: u64) {
        self.with_page(hash, Page::prefetch_slots);
    }

    /// The third step; answers whether the row seems to be cached.
    #[inline]
    pub fn prefetch_row(&self, hash: u64) -> bool {
        self.with_page(hash, |page| page.prefetch_row(hash)) == Some(true)
    }

    /// How many bytes it should have from now on, if the cache is full: a few pages more or less.
    pub fn wanted_bytes(&self, balance: Balance) -> usize {
        let (bytes, least) = (self.bytes(), (balance.budget_bytes / LEAST_PART).max(COUNTED_BYTES));
        let change = (balance.read_bytes / CHANGE_PART).next_multiple_of(COUNTED_BYTES);
        let earned = (self.came_bytes.get() / GROWTH_BYTES * COUNTED_BYTES).min(change);
        self.came_bytes.update(|came| came % GROWTH_BYTES);
        let [for_rows, for_blocks] = self.earnings(balance.block_bytes);
        if bytes < least || for_rows > for_blocks {
            bytes + earned
        } else if for_rows < for_blocks {
            bytes.saturating_sub(change).max(least)
        } else {
            bytes
        }
    }

    /// Hits for a byte of rows without uses, and for one of blocks, both times the same number. Lets the counts fade.
    fn earnings(&self, block_bytes: usize) -> [u128; 2] {
        let (row_hits, block_hits) = (self.unused_hits.get(), self.block_hits.get());
        let (unused, all) = self.looked.get();
        let halvings = ((row_hits + block_hits) / HITS_MAX + 1).ilog2();
        self.unused_hits.set(row_hits >> halvings);
        self.block_hits.set(block_hits >> halvings);
        let halvings = (all / LOOKED_MAX + 1).ilog2();
        self.looked.set((unused >> halvings, all >> halvings));
        let unused_bytes = self.bytes() as u128 * u128::from(unused) / u128::from(all.max(1));
        [u128::from(row_hits) * block_bytes as u128, u128::from(block_hits) * unused_bytes]
    }

    /// Takes as many pages as fit into `bytes`. The rows of those that go are forgotten.
    pub fn resize(&self, bytes: usize, slab: &Slab) {
        let mut pages = self.pages.borrow_mut();
        let wanted = bytes / COUNTED_BYTES;
        pages.truncate(wanted);
        if pages.capacity() > 4 * wanted {
            pages.shrink_to(2 * wanted);
        }
        for number in pages.len()..wanted {
            let Some(bit) = number.checked_ilog2().map(|log| 1 << log) else {
                pages.push(Page::new(slab));
                continue;
            };
            let [stays, goes] = pages[number - bit].split(bit, slab);
            pages[number - bit] = stays;
            pages.push(goes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hash::hash_of;

    /// A row that was left in a page where nobody looks for it would come back, stale, when the number of pages changes.
    #[test]
    fn rows_follow_their_hashes_as_pages_come_and_go() {
        let (cache, slab, mut rng) = (RowCache::default(), Slab::new(), fastrand::Rng::with_seed(1));
        let (owner, mut newest) = (cache.new_owner(), [0; 200]);
        let cached = |key: u8| cache.get(owner, &[key], hash_of(&[key]), Timestamp::MAX, |row| row.at.0);
        for at in 1..2_000 {
            let (before, pages) = ((0..200).filter_map(cached).count(), rng.usize(1..12));
            let grows = pages * COUNTED_BYTES >= cache.bytes();
            cache.resize(pages * COUNTED_BYTES, &slab);
            assert!(!grows || (0..200).filter_map(cached).count() == before, "growth loses nothing");
            for key in std::iter::repeat_with(|| [rng.u8(..200)]).take(20) {
                cache.remove(owner, &key, hash_of(&key));
                cache.insert(
                    &Row { owner, at: Timestamp(at), key: &key, value: b"v" },
                    hash_of(&key),
                    Source::Disk,
                );
                newest[usize::from(key[0])] = at;
            }
            assert!((0..200).all(|key| cached(key).is_none_or(|at| at == newest[usize::from(key)])));
        }
    }
}
