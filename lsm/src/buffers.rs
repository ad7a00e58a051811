//! The memory that files are read into and written from. Each thread has its own, and uses it again: allocating and zeroing had a
//! tenth of a core whose reads go to the disk.

use std::cell::RefCell;
use std::collections::VecDeque;

use pinion_io::disk::{AlignedBuf, Arena, BLOCK_BYTES, Fixed};
use pinion_io::mapping::HUGE_PAGE_BYTES;

/// Bytes of a buffer for a data block.
const SHORT_BYTES: usize = 2 * BLOCK_BYTES;
/// So many of those are kept.
const SHORT_KEPT: usize = 256;

thread_local! {
    static SHORT: RefCell<VecDeque<AlignedBuf>> = RefCell::default();
    /// Enough for two files that are written and ten that are scanned; what is beyond comes from the heap.
    static LONG: Arena = Arena::new(HUGE_PAGE_BYTES);
}

/// Room for so many bytes, with any contents. It is just dropped.
pub(crate) fn long(bytes: usize) -> AlignedBuf {
    LONG.with(|arena| arena.take(bytes))
}

/// Room for so many bytes, with any contents. It goes to [`keep`] in the end.
pub(crate) fn for_read(bytes: usize) -> AlignedBuf {
    if bytes > SHORT_BYTES {
        return long(bytes);
    }
    SHORT.with_borrow_mut(VecDeque::pop_back).unwrap_or_else(|| {
        let mut buf = AlignedBuf::zeroed(SHORT_BYTES);
        buf.set_fixed(Fixed::Wanted);
        buf
    })
}

/// Keeps a buffer for the next read, if it is a short one.
pub(crate) fn keep(buf: AlignedBuf) {
    if buf.capacity() == SHORT_BYTES {
        SHORT.with_borrow_mut(|kept| {
            // Registered ones are used first, and all kept: the kernel would hold on to their pages.
            if matches!(buf.fixed(), Fixed::At { .. }) {
                kept.push_back(buf);
            } else if kept.len() < SHORT_KEPT {
                kept.push_front(buf);
            }
        });
    }
}
