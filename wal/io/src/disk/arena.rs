//! An arena of physically contiguous buffers for large reads and writes.
//!
//! The pages of a heap buffer are scattered, and the device receives each one separately. A virtual
//! disk took 3 us per page. A write of 312 KiB took 360 us from the heap and 150 us from a huge
//! page. A write of 16 KiB took 54 and 45 us.
//!
//! | invariant | enforced by |
//! |---|---|
//! | extents lie within the mapping and do not overlap | `taken` records each from [`Arena::take`] until it is dropped |
//! | the mapping outlives its extents | each extent holds a reference to it |
#![expect(unsafe_code, reason = "several owners have a part of one mapping each")]

use std::collections::BTreeMap;
use std::ptr::NonNull;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::mapping::{HUGE_PAGE_BYTES, Mapping};

use super::{AlignedBuf, BLOCK_BYTES};

/// Huge pages for a few dozen buffers, given out by first fit. A page takes memory from its first use until the arena and all its
/// buffers are dropped.
pub struct Arena(Option<Arc<Pages>>);

struct Pages {
    mapping: Mapping,
    /// Where each extent begins and ends. A buffer may be dropped on any thread; none is by the server, so nobody waits here.
    taken: Mutex<BTreeMap<usize, usize>>,
}

/// Bytes of an arena that nobody else has.
pub(super) struct Extent {
    pages: Arc<Pages>,
    offset: usize,
    bytes: usize,
}

impl Arena {
    /// Of as many [huge pages](HUGE_PAGE_BYTES) as fit into `bytes`.
    #[must_use]
    pub fn new(bytes: usize) -> Self {
        let bytes = bytes / HUGE_PAGE_BYTES * HUGE_PAGE_BYTES;
        Self((bytes > 0).then(|| Arc::new(Pages { mapping: Mapping::new(bytes), taken: Mutex::default() })))
    }

    /// As [`AlignedBuf::zeroed`], but **with any contents**. From the heap when there is no room.
    #[must_use]
    pub fn take(&self, bytes: usize) -> AlignedBuf {
        let extent = self.first_fit(bytes.max(1).next_multiple_of(BLOCK_BYTES));
        extent.map_or_else(|| AlignedBuf::zeroed(bytes), AlignedBuf::of_extent)
    }

    fn first_fit(&self, bytes: usize) -> Option<Extent> {
        let pages = self.0.as_ref()?;
        let mut taken = pages.taken();
        let mut offset = 0;
        for (&begin, &end) in &*taken {
            if begin - offset >= bytes {
                break;
            }
            offset = end;
        }
        (pages.mapping.bytes() - offset >= bytes).then(|| {
            taken.insert(offset, offset + bytes);
            Extent { pages: pages.clone(), offset, bytes }
        })
    }
}

impl Pages {
    fn taken(&self) -> MutexGuard<'_, BTreeMap<usize, usize>> {
        self.taken.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Extent {
    pub fn at(&self) -> NonNull<u8> {
        // SAFETY: an extent lies within its mapping.
        unsafe { self.pages.mapping.at().add(self.offset) }
    }

    pub const fn bytes(&self) -> usize {
        self.bytes
    }
}

impl Drop for Extent {
    fn drop(&mut self) {
        self.pages.taken().remove(&self.offset);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffers_keep_their_bytes_while_others_come_and_go_and_beyond_the_arena() {
        let (arena, mut rng) = (Arena::new(HUGE_PAGE_BYTES), fastrand::Rng::with_seed(1));
        let is_whole = |(fill, buf): (u8, AlignedBuf)| buf.iter().step_by(512).all(|&byte| byte == fill);
        let (mut held, mut inside) = (Vec::new(), 0);
        for fill in (1..=u8::MAX).cycle().take(1_000) {
            let bytes = rng.usize(1..300_000);
            let mut buf = arena.take(bytes);
            assert_eq!(buf.len(), bytes.next_multiple_of(BLOCK_BYTES));
            assert_eq!(buf.as_ptr() as usize % BLOCK_BYTES, 0);
            buf.fill(fill);
            inside += usize::from(buf.is_in_arena());
            held.push((fill, buf));
            if held.len() > 14 {
                assert!(is_whole(held.swap_remove(rng.usize(..held.len()))));
            }
        }
        assert!((500..1_000).contains(&inside), "{inside} were in the arena");
        drop(arena);
        assert!(held.into_iter().all(is_whole));
    }

    #[test]
    fn it_is_used_to_its_last_block_and_gaps_join() {
        let arena = Arena::new(2 * HUGE_PAGE_BYTES - 1);
        let [first, second, third, last] = [HUGE_PAGE_BYTES / 4; 4].map(|bytes| arena.take(bytes));
        assert_eq!(first.as_ptr() as usize % HUGE_PAGE_BYTES, 0);
        assert!(last.is_in_arena() && !arena.take(1).is_in_arena());
        let gap = second.as_ptr();
        drop((second, third));
        assert!(!arena.take(HUGE_PAGE_BYTES / 2 + 1).is_in_arena());
        assert_eq!(arena.take(HUGE_PAGE_BYTES / 2).as_ptr(), gap);
        assert!(!Arena::new(HUGE_PAGE_BYTES - 1).take(1).is_in_arena());
    }
}
