//! Keeps enough of a single node's disk free for deletions to be logged, flushed and compacted.

use std::sync::Arc;

use pinion_command::budget::usage::Share;
use pinion_shard::members::Register;

/// The setting counts for at most this part of the file system.
const FILE_SYSTEM_PART: u64 = 4;
/// Writes resume when this part of the reserve is free beyond it.
const HYSTERESIS_PART: u64 = 8;
/// With less than this free beyond the reserve, writes could use it up within a second.
const NEAR_BYTES: u64 = 4 << 30;

pub(crate) struct DiskReserve {
    /// The setting `disk-reserve`.
    pub bytes: u64,
    /// The memtables count too, because their flush needs space.
    pub memory: Share,
    pub register: Arc<Register>,
}

impl DiskReserve {
    /// Tells the cores whether to refuse commands that add data. Returns whether the next look must be soon.
    ///
    /// `spaces` has the free bytes and the size of each file system that holds tables.
    pub fn follow(&self, spaces: &[(u64, u64)]) -> bool {
        let free_bytes: u64 = spaces.iter().map(|(free, _)| free).sum();
        // A member of a cluster hands its groups over instead. Some file systems report no size.
        let applies = self.bytes > 0
            && spaces.iter().all(|(_, size)| *size > 0)
            && self.register.members().all().count() == 1;
        let mut reserve: u64 = spaces.iter().map(|(_, size)| self.bytes.min(size / FILE_SYSTEM_PART)).sum();
        if self.register.is_short_of_space() {
            reserve += reserve / HYSTERESIS_PART;
        }
        reserve += self.memory.of_all();
        self.register.set_short_of_space(applies && free_bytes < reserve);
        applies && free_bytes < reserve + NEAR_BYTES
    }
}
