//! The server's own code, on huge pages.
//!
//! A turn with one request runs through many functions, each once, on pages that the CPU has forgotten. In a virtual machine a trial with
//! huge ones took 3 us off a durable write. `build.rs` lets the code of a release begin at a huge page.
#![expect(unsafe_code, reason = "advice to the kernel about the program's own mapping")]

const HUGE_PAGE_BYTES: usize = 2 << 20;
/// From Linux 6.1 on; not every C library names it.
const MADV_COLLAPSE: libc::c_int = 25;

// SAFETY: only their addresses are taken.
unsafe extern "C" {
    /// Set by the linker: where the program begins in memory.
    static __executable_start: u8;
    /// And where its code ends.
    static etext: u8;
}

/// Asks the kernel for it. The pages stay those of the program's file, so profilers still find their names. Where the kernel, the file
/// system or the layout do not allow it, nothing changes; `FilePmdMapped` in `/proc/PID/smaps_rollup` tells.
pub fn put_on_huge_pages() {
    let (start, end) = (&raw const __executable_start, &raw const etext);
    // Not laid out for it, unless by chance.
    if cfg!(debug_assertions) {
        return;
    }
    let pages = start.addr().div_ceil(HUGE_PAGE_BYTES)..end.addr() / HUGE_PAGE_BYTES;
    // One by one: a refusal ends the call, and there are gaps between the parts of the program.
    for page in pages.map(|page| start.with_addr(page * HUGE_PAGE_BYTES)) {
        // SAFETY: this advice changes no byte and no protection; for what is not mapped it fails.
        unsafe { libc::madvise(page.cast_mut().cast(), HUGE_PAGE_BYTES, MADV_COLLAPSE) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_code_lies_between_the_marks_of_the_linker() {
        let marks = (&raw const __executable_start).addr()..(&raw const etext).addr();
        assert!(marks.contains(&(put_on_huge_pages as *const ()).addr()));
    }
}
