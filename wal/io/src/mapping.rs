//! Memory allocation with `madvise` hints, mostly for huge pages. It backs the
//! [disk buffers](crate::disk::Arena) and the rows in memory.
#![expect(unsafe_code, reason = "mapping and advising memory has no safe form in std")]

use std::ptr::NonNull;

/// The size of a huge page, in bytes.
pub const HUGE_PAGE_BYTES: usize = 2 << 20;

/// The smallest page size of any platform.
const PAGE_BYTES_MIN: usize = 4096;

/// The kernel's page size. Some ARM and POWER kernels use 16 or 64 KiB.
#[must_use]
pub fn page_bytes() -> usize {
    // SAFETY: the call takes no pointer and changes nothing.
    usize::try_from(unsafe { libc::sysconf(libc::_SC_PAGESIZE) }).unwrap_or(PAGE_BYTES_MIN)
}

/// An empty vector that is about to get so many bytes. The kernel gives its pages in one call, which takes 0.6 of the time of a fault
/// for each.
pub fn populated(bytes: usize) -> Vec<u8> {
    let mut room = Vec::<u8>::with_capacity(bytes);
    if bytes > 16 * PAGE_BYTES_MIN {
        let page_bytes = page_bytes();
        let lead = (room.as_ptr().addr().wrapping_neg() % page_bytes).min(bytes);
        let len = (bytes - lead) / page_bytes * page_bytes;
        // SAFETY: the pages lie within the vector, and keep their contents. If it fails, they come one by one.
        unsafe { libc::madvise(room.as_mut_ptr().add(lead).cast(), len, libc::MADV_POPULATE_WRITE) };
    }
    room
}

/// An anonymous private mapping, aligned to a huge page. It is advised to be on such pages; a kernel that has none gives small ones.
pub struct Mapping {
    at: NonNull<u8>,
    bytes: usize,
    /// `bytes` rounded up to whole pages. The kernel unmaps only at page boundaries.
    mapped_bytes: usize,
}

impl Mapping {
    /// So many zeros, a multiple of 4 KiB. They take memory when they are first used.
    ///
    /// # Panics
    /// When the kernel has no memory left: budgets are checked long before, so that this is the end of the process.
    #[must_use]
    pub fn new(bytes: usize) -> Self {
        Self::with_pages_of(page_bytes(), bytes)
    }

    fn with_pages_of(page_bytes: usize, bytes: usize) -> Self {
        assert!(bytes.is_multiple_of(PAGE_BYTES_MIN), "a mapping is a multiple of 4 KiB");
        let mapped_bytes = bytes.next_multiple_of(page_bytes);
        let span = mapped_bytes.saturating_add(HUGE_PAGE_BYTES);
        // SAFETY: an anonymous mapping at an address of the kernel's choice touches no existing memory.
        let raw = unsafe {
            let protection = libc::PROT_READ | libc::PROT_WRITE;
            let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_NORESERVE;
            libc::mmap(std::ptr::null_mut(), span, protection, flags, -1, 0)
        };
        assert!(
            raw != libc::MAP_FAILED,
            "the kernel refused to map {span} bytes: lower --memory, free memory, or raise vm.max_map_count"
        );
        let raw = raw.cast::<u8>();
        let lead = raw.align_offset(HUGE_PAGE_BYTES);
        assert!(lead <= HUGE_PAGE_BYTES);
        // SAFETY: `lead + mapped_bytes + tail == span`; the edges are unmapped and never used, the middle stays mapped.
        // The advice is only advice.
        unsafe {
            let at = raw.add(lead);
            if lead > 0 {
                libc::munmap(raw.cast(), lead);
            }
            let tail = span - lead - mapped_bytes;
            if tail > 0 {
                libc::munmap(at.add(mapped_bytes).cast(), tail);
            }
            libc::madvise(at.cast(), bytes, libc::MADV_HUGEPAGE);
            Self { at: NonNull::new(at).expect("a mapping is not at address zero"), bytes, mapped_bytes }
        }
    }

    /// Whether an address lies in it.
    #[must_use]
    pub fn holds(&self, at: NonNull<u8>) -> bool {
        (at.as_ptr() as usize).wrapping_sub(self.at.as_ptr() as usize) < self.bytes
    }

    /// Its first byte.
    #[must_use]
    pub const fn at(&self) -> NonNull<u8> {
        self.at
    }

    /// Its length.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.bytes
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        // SAFETY: the range was mapped in `new`, is unmapped once, and nobody refers to it any more.
        unsafe { libc::munmap(self.at.as_ptr().cast(), self.mapped_bytes) };
    }
}

// SAFETY: any thread may unmap it.
unsafe impl Send for Mapping {}
// SAFETY: it tells its address and its length, which never change, and touches none of its bytes.
unsafe impl Sync for Mapping {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mapping_ends_at_a_boundary_of_large_pages() {
        let mapping = Mapping::with_pages_of(64 << 10, 68 << 10);
        assert_eq!((mapping.bytes(), mapping.mapped_bytes), (68 << 10, 128 << 10));
        // SAFETY: the byte lies in the mapped range. The read faults if that was unmapped as the tail.
        assert_eq!(unsafe { mapping.at().add((128 << 10) - 1).read_volatile() }, 0);
    }
}
