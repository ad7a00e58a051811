//! Returns the free pages of the heaps to the kernel when the process outgrows the setting `memory`.
//!
//! A heap keeps the pages of its last peak. The budgets count only what is in use, so the peaks of different
//! heaps add up beyond them. A trim blocks allocations for some milliseconds, so it runs only when it is needed.
#![expect(clippy::disallowed_methods, reason = "this thread is not a core")]

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::time::Duration;

/// The thread sleeps until the process could reach its limit by growing this fast.
const GROWTH_BYTES_PER_MS: u64 = 1 << 20;
const PAUSE_MS_MIN: u64 = 10;
const PAUSE_MS_MAX: u64 = 1000;
/// After a trim that leaves too much, the process must grow by this fraction of the setting before the next.
const STEP_DIVISOR: u64 = 64;

struct Trimmer {
    memory_bytes: u64,
    /// The lowest resident size since the last trim.
    lowest_bytes: u64,
}

impl Trimmer {
    /// Trims if that is due, and returns the time until the next check. `trim` returns the new resident size.
    fn check(&mut self, resident_bytes: u64, trim: impl FnOnce() -> u64) -> Duration {
        self.lowest_bytes = self.lowest_bytes.min(resident_bytes);
        let limit = self.memory_bytes.max(self.lowest_bytes + self.memory_bytes / STEP_DIVISOR);
        if resident_bytes > limit {
            self.lowest_bytes = trim();
        }
        let millis = limit.saturating_sub(resident_bytes) / GROWTH_BYTES_PER_MS;
        Duration::from_millis(millis.clamp(PAUSE_MS_MIN, PAUSE_MS_MAX))
    }
}

fn resident_bytes(statm: &File) -> Option<u64> {
    let mut text = [0; 128];
    let len = statm.read_at(&mut text, 0).ok()?;
    let pages: u64 = str::from_utf8(&text[..len]).ok()?.split(' ').nth(1)?.parse().ok()?;
    Some(pages * pinion_io::mapping::page_bytes() as u64)
}

/// Starts the thread, unless `/proc` is missing.
pub(crate) fn start(memory_bytes: u64) -> std::io::Result<()> {
    let Ok(statm) = File::open("/proc/self/statm") else { return Ok(()) };
    let run = move || {
        let (mut trimmer, resident) =
            (Trimmer { memory_bytes, lowest_bytes: 0 }, || resident_bytes(&statm).unwrap_or(0));
        loop {
            std::thread::sleep(trimmer.check(resident(), || {
                pinion_runtime::allocator::trim();
                resident()
            }));
        }
    };
    std::thread::Builder::new().name("trimmer".to_owned()).spawn::<_, ()>(run).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_is_trimmed_above_its_memory_and_again_only_after_it_has_grown() {
        let mut trimmer = Trimmer { memory_bytes: 640 << 20, lowest_bytes: 0 };
        // The resident MiB, what a trim leaves if one is due, and the pause in milliseconds.
        let checks = [
            (500, None, 140),
            (641, Some(600), 10),
            (641, Some(640), 10),
            (700, Some(690), 10),
            (700, None, 10),
            (660, None, 10),
            (671, Some(100), 10),
            (100, None, 540),
        ];
        for (resident, left, pause) in checks {
            let mut has_trimmed = false;
            let trim = || {
                has_trimmed = true;
                left.unwrap_or(0) << 20
            };
            assert_eq!(trimmer.check(resident << 20, trim).as_millis(), pause, "{resident}");
            assert_eq!(has_trimmed, left.is_some(), "{resident}");
        }
    }
}
