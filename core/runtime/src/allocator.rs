//! The server's allocator: mimalloc for small blocks, and the C library for large ones.
#![expect(unsafe_code, reason = "an allocator is unsafe to implement, and calls into C configure it")]

mod large;
mod recent;

use std::alloc::{GlobalAlloc, Layout, System};

pub use large::keep_large_blocks;
use recent::Class;
pub use recent::keep_recent_blocks;

/// The largest block that mimalloc serves, in bytes.
const SMALL_BYTES_MAX: usize = 8 << 10;
/// The address space that mimalloc reserves at a time, in KiB. It doubles this after every eight steps.
const RESERVE_KIB: libc::c_long = 32 << 10;
/// The largest value of the setting `memory` at which the server turns huge pages off.
const SMALL_PAGES_MEMORY_BYTES_MAX: u64 = 512 << 20;

/// The global allocator of the server.
///
/// A command on a collection allocates dozens of small blocks, which mimalloc serves faster. Large
/// buffers stay with the C library, which returns those of 128 KiB or more to the kernel as soon as they
/// are freed. The memory budgets rely on that. A core keeps only a [few](large) for reuse.
pub struct Allocator;

/// Rust's runtime allocates before `main`, so the loader must call this.
#[used]
#[unsafe(link_section = ".init_array")]
static CONFIGURE: extern "C" fn() = reserve_in_small_steps;

/// mimalloc's default step is 1 GiB, which would take the room of the memory budget under `ulimit -v`.
extern "C" fn reserve_in_small_steps() {
    // SAFETY: the call sets a number and takes no pointer.
    unsafe { mimalloc::sys::mi_option_set(mimalloc::sys::mi_option_arena_reserve, RESERVE_KIB) };
}

// SAFETY: the layout of a block selects its allocator, and callers pass the same layout to free or resize it.
unsafe impl GlobalAlloc for Allocator {
    #[inline(never)]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        match Class::of(layout) {
            Some(class) => class.allocate(),
            None if large::is_kept(layout) => large::allocate(layout),
            // SAFETY: the caller's guarantees are passed on.
            None => unsafe { System.alloc(layout) },
        }
    }

    #[inline(never)]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: as in `alloc`. A block that is not null has the size of the layout.
        unsafe {
            let Some(block) = Class::of(layout).map(Class::allocate) else {
                return System.alloc_zeroed(layout);
            };
            if !block.is_null() {
                block.write_bytes(0, layout.size());
            }
            block
        }
    }

    // SAFETY: the layout selects the allocator that made the block.
    #[inline(never)]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: the block came from the allocator that its layout selects.
        unsafe {
            match Class::of(layout) {
                Some(class) => class.free(block),
                None if large::is_kept(layout) => large::free(block),
                None => System.dealloc(block, layout),
            }
        }
    }

    // SAFETY: the returned block belongs to the allocator and the class that its new layout selects.
    #[inline(never)]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, bytes: usize) -> *mut u8 {
        // SAFETY: as in `dealloc`. The caller guarantees that `bytes` is valid with this alignment. A
        // block that changes its class is copied to a distinct one, and both hold the copied bytes.
        unsafe {
            let resized = Layout::from_size_align_unchecked(bytes, layout.align());
            match (Class::of(layout), Class::of(resized)) {
                (None, None) if !large::is_kept(resized) => System.realloc(block, layout, bytes),
                (None, None) if (layout.size()..=libc::malloc_usable_size(block.cast())).contains(&bytes) => {
                    block
                }
                (old @ Some(_), new) if old == new => block,
                _ => {
                    let moved = self.alloc(resized);
                    if !moved.is_null() {
                        std::ptr::copy_nonoverlapping(block, moved, bytes.min(layout.size()));
                        self.dealloc(block, layout);
                    }
                    moved
                }
            }
        }
    }
}

/// Allocations from here on are mappings of their own, which end when they are freed, in bytes.
#[cfg(target_env = "gnu")]
const MAP_BYTES_MIN: libc::c_int = 128 << 10;
/// Free memory at the end of a heap above which it goes back to the kernel, in bytes.
#[cfg(target_env = "gnu")]
const TRIM_BYTES: libc::c_int = 1 << 20;

/// Large buffers come and go (values, send buffers, messages between cores): by default the allocator keeps the holes that
/// they leave, which no budget counts. Call it before any thread is started.
pub fn give_back_what_is_freed() {
    #[cfg(target_env = "gnu")]
    // SAFETY: the calls change two numbers of the allocator; no other thread runs yet. A value that it refuses changes
    // nothing.
    unsafe {
        libc::mallopt(libc::M_MMAP_THRESHOLD, MAP_BYTES_MIN);
        libc::mallopt(libc::M_TRIM_THRESHOLD, TRIM_BYTES);
    }
}

/// Turns transparent huge pages off for a process with little memory. With them, the heap of each thread takes
/// several MiB, however little it holds.
pub fn disable_huge_pages_if_small(memory_bytes: u64) {
    if memory_bytes <= SMALL_PAGES_MEMORY_BYTES_MAX {
        // SAFETY: the calls set flags and take no pointer. If one fails, the process only takes more memory.
        unsafe {
            libc::prctl(libc::PR_SET_THP_DISABLE, 1_usize, 0_usize, 0_usize, 0_usize);
            // Otherwise mimalloc returns only whole huge pages to the kernel.
            mimalloc::sys::mi_option_set(mimalloc::sys::mi_option_allow_thp, 0);
        }
    }
}

/// Gives free pages in the midst of heaps back to the kernel, too.
pub fn trim() {
    // SAFETY: the call takes no pointer, and other threads may allocate meanwhile.
    unsafe { mimalloc::sys::mi_collect(true) };
    #[cfg(target_env = "gnu")]
    // SAFETY: the call takes no pointer, and other threads may allocate meanwhile.
    unsafe {
        libc::malloc_trim(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_keeps_its_bytes_and_alignment_when_it_changes_its_allocator() {
        keep_recent_blocks();
        keep_large_blocks(1 << 30);
        for align in [1, 16, 64] {
            let mut layout = Layout::from_size_align(100, align).unwrap();
            // SAFETY: `layout` always describes `block`, which has at least 100 initialized bytes.
            unsafe {
                let mut block = Allocator.alloc_zeroed(layout);
                *block.add(99) += 7;
                for bytes in
                    [101, SMALL_BYTES_MAX, SMALL_BYTES_MAX + 1, 1 << 20, 70_000, 70_001, 8 << 20, 100]
                {
                    block = Allocator.realloc(block, layout, bytes);
                    layout = Layout::from_size_align(bytes, align).unwrap();
                    assert_eq!((*block, *block.add(99), block.addr() % align), (0, 7, 0));
                }
                Allocator.dealloc(block, layout);
            }
        }
    }

    #[test]
    fn the_allocator_goes_on_working() {
        super::give_back_what_is_freed();
        let large = vec![7_u8; 1 << 20];
        super::trim();
        assert!(large.iter().all(|&byte| byte == 7));
    }
}
