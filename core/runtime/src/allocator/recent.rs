//! Reuses the small blocks that a core has freed last.
//!
//! mimalloc hands out all free blocks of a page before it reuses a freed one. Short-lived blocks therefore cycle
//! through more memory than the CPU's cache holds. A stack for each size keeps them in the cache.
#![expect(unsafe_code, reason = "an allocator is unsafe to implement")]

use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;

use mimalloc::MiMalloc;

use super::SMALL_BYTES_MAX;

/// The alignment of all these blocks, and the size of the smallest.
const UNIT: usize = 16;
const CLASSES: usize = 32;
/// The bytes on one stack. So a core keeps at most 512 KiB.
const STACK_BYTES_MAX: usize = 16 << 10;
const STACK_BLOCKS_MAX: usize = 128;

/// The size of each class. Like mimalloc, it has four for each doubling above 128 bytes.
const fn bytes_of(class: usize) -> usize {
    if class < 8 { (class + 1) * UNIT } else { (5 + class % 4) << (3 + class / 4) }
}

/// The class for each number of units.
static CLASS_OF: [u8; SMALL_BYTES_MAX / UNIT + 1] = {
    let (mut table, mut units, mut class) = ([0; SMALL_BYTES_MAX / UNIT + 1], 0, 0);
    while units < table.len() {
        class += (units * UNIT > bytes_of(class)) as usize;
        table[units] = class as u8;
        units += 1;
    }
    assert!(class == CLASSES - 1);
    table
};

/// The free blocks of each class. A list through the blocks would wait for those that have left the cache.
struct Stacks {
    lengths: [Cell<u8>; CLASSES],
    capacities: [Cell<u8>; CLASSES],
    blocks: [[Cell<*mut u8>; STACK_BLOCKS_MAX]; CLASSES],
}

thread_local! {
    static STACKS: Stacks = const {
        Stacks {
            lengths: [const { Cell::new(0) }; _],
            capacities: [const { Cell::new(0) }; _],
            blocks: [const { [const { Cell::new(std::ptr::null_mut()) }; _] }; _],
        }
    };
}

/// Lets this thread keep blocks. They are never freed, so the thread should last as long as the process.
pub fn keep_recent_blocks() {
    for class in 0..CLASSES {
        let capacity = STACK_BLOCKS_MAX.min(STACK_BYTES_MAX / bytes_of(class));
        STACKS.with(|stacks| stacks.capacities[class].set(capacity as u8));
    }
}

/// Sizes that share their blocks.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Class(usize);

impl Class {
    #[inline]
    pub fn of(layout: Layout) -> Option<Self> {
        let class = CLASS_OF.get(layout.size().div_ceil(UNIT)).filter(|_| layout.align() <= UNIT)?;
        Some(Self(usize::from(*class) % CLASSES))
    }

    const fn layout(self) -> Layout {
        // SAFETY: the alignment is a power of two, and the size is small.
        unsafe { Layout::from_size_align_unchecked(bytes_of(self.0), UNIT) }
    }

    #[inline]
    pub fn allocate(self) -> *mut u8 {
        STACKS.with(|stacks| {
            let Some(top) = stacks.lengths[self.0].get().checked_sub(1) else {
                // SAFETY: no class is empty.
                return unsafe { MiMalloc.alloc(self.layout()) };
            };
            stacks.lengths[self.0].set(top);
            stacks.blocks[self.0][usize::from(top) % STACK_BLOCKS_MAX].get()
        })
    }

    /// # Safety
    /// The block must come from [`Class::allocate`] of this class, on any thread. Nobody may use it afterwards.
    #[inline]
    pub unsafe fn free(self, block: *mut u8) {
        STACKS.with(|stacks| {
            let length = stacks.lengths[self.0].get();
            if length == stacks.capacities[self.0].get() {
                // SAFETY: mimalloc has allocated it with this layout.
                return unsafe { MiMalloc.dealloc(block, self.layout()) };
            }
            stacks.lengths[self.0].set(length + 1);
            stacks.blocks[self.0][usize::from(length) % STACK_BLOCKS_MAX].set(block);
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_small_size_has_the_least_class_that_holds_it() {
        let class_of = |bytes| Class::of(Layout::from_size_align(bytes, 1).unwrap()).map(|class| class.0);
        for bytes in 1..=SMALL_BYTES_MAX + 1 {
            assert_eq!(class_of(bytes), (0..CLASSES).find(|&class| bytes_of(class) >= bytes), "{bytes}");
        }
    }

    #[test]
    fn a_core_reuses_the_last_block_first_and_keeps_few() {
        keep_recent_blocks();
        let class = Class(CLASSES - 1);
        let blocks = [(); 3].map(|()| class.allocate());
        // SAFETY: the blocks are of this class, and are only compared afterwards.
        blocks.into_iter().for_each(|block| unsafe { class.free(block) });
        assert_eq!([class.allocate(), class.allocate()], [blocks[1], blocks[0]]);
    }
}
