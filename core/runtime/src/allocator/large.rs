//! Reuses the large blocks that a core has freed last.
//!
//! The C library returns them to the kernel. The next one then faults all its pages in.
#![expect(unsafe_code, reason = "an allocator is unsafe to implement")]

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

/// The alignment of every block of the C library.
const ALIGNMENT: usize = 16;
/// The C library keeps smaller blocks itself.
const BYTES_MIN: usize = 32 << 10;
const BLOCKS_MAX: usize = 32;
/// A core keeps this part of its share of the memory, and at most [`KEPT_BYTES_MAX`].
const MEMORY_PART: u64 = 128;
const KEPT_BYTES_MAX: u64 = 16 << 20;

/// The free blocks and their sizes, oldest first.
struct Kept {
    blocks: [Cell<(*mut u8, usize)>; BLOCKS_MAX],
    len: Cell<usize>,
    bytes: Cell<usize>,
    bytes_max: Cell<usize>,
}

thread_local! {
    static KEPT: Kept = const {
        Kept {
            blocks: [const { Cell::new((std::ptr::null_mut(), 0)) }; _],
            len: Cell::new(0),
            bytes: Cell::new(0),
            bytes_max: Cell::new(0),
        }
    };
}

/// Lets the thread of a core keep blocks. They are never freed, so the thread should last as long as the process.
pub fn keep_large_blocks(core_memory_bytes: u64) {
    KEPT.with(|kept| kept.bytes_max.set((core_memory_bytes / MEMORY_PART).min(KEPT_BYTES_MAX) as usize));
}

impl Kept {
    fn remove(&self, index: usize) -> *mut u8 {
        let (block, bytes) = self.blocks[index].get();
        self.blocks[index..self.len.get()].array_windows().for_each(|[this, next]| this.set(next.get()));
        self.len.update(|len| len - 1);
        self.bytes.update(|all| all - bytes);
        block
    }
}

/// Whether this thread keeps blocks of this layout.
#[inline]
pub(super) fn is_kept(layout: Layout) -> bool {
    layout.size() >= BYTES_MIN
        && layout.align() <= ALIGNMENT
        && layout.size() <= KEPT.with(|it| it.bytes_max.get()) / 4
}

/// The layout with which the C library knows a block. Blocks of four sizes for each doubling replace each other.
fn rounded(layout: Layout) -> Layout {
    let bytes = layout.size().next_multiple_of(1 << (layout.size().ilog2() - 2));
    Layout::from_size_align(bytes, ALIGNMENT).expect("a kept block is short")
}

/// Allocates a block whose layout [is kept](is_kept).
pub(super) fn allocate(layout: Layout) -> *mut u8 {
    let layout = rounded(layout);
    let reused = KEPT.with(|kept| {
        let fits =
            |block: &Cell<(*mut u8, usize)>| (layout.size()..=layout.size() * 9 / 8).contains(&block.get().1);
        kept.blocks[..kept.len.get()].iter().rposition(fits).map(|index| kept.remove(index))
    });
    // SAFETY: the layout is not empty.
    reused.unwrap_or_else(|| unsafe { System.alloc(layout) })
}

/// Frees a block whose layout [is kept](is_kept).
///
/// # Safety
/// The block must come from the C library, on any thread. Nobody may use it afterwards.
pub(super) unsafe fn free(block: *mut u8) {
    // SAFETY: the C library has allocated the block, and knows its size.
    let bytes = unsafe { libc::malloc_usable_size(block.cast()) };
    KEPT.with(|kept| {
        while kept.len.get() == BLOCKS_MAX
            || kept.len.get() > 0 && kept.bytes.get() + bytes > kept.bytes_max.get()
        {
            // SAFETY: a kept block comes from the C library, and nobody uses it.
            unsafe { libc::free(kept.remove(0).cast()) };
        }
        kept.blocks[kept.len.replace(kept.len.get() + 1)].set((block, bytes));
        kept.bytes.update(|all| all + bytes);
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_core_reuses_large_blocks_within_its_limit() {
        let layout = Layout::from_size_align(200 << 10, 1).unwrap();
        assert!(!is_kept(layout));
        keep_large_blocks(128 << 20);
        assert!(is_kept(layout) && !is_kept(Layout::from_size_align(300 << 10, 1).unwrap()));
        let blocks = [(); 6].map(|()| allocate(layout));
        // SAFETY: the blocks come from `allocate`, and are only compared afterwards.
        blocks.into_iter().for_each(|block| unsafe { free(block) });
        assert_eq!(KEPT.with(|kept| kept.len.get()), 4);
        assert_eq!(allocate(Layout::from_size_align(210 << 10, 8).unwrap()), blocks[5]);
    }
}
