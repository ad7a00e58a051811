//! Estimates the disk space that a node has for replicas.
//!
//! That is its free space plus its replicas. A move does not change the sum, and the files of other programs
//! do not count. Logs and compactions make it fluctuate, so the estimate follows only large changes. Balance
//! then has a fixed goal (S9).

/// The estimate follows a change of more than one part in this many.
const CHANGE_PART: u64 = 12;
/// It follows this many first measurements exactly, because they may lack the reports of some ranges.
const FIRST_MEASUREMENTS: u8 = 4;

/// The estimate for one node.
#[derive(Clone, Copy, Default)]
pub(super) struct DiskSpace {
    bytes: u64,
    measurements: u8,
}

impl DiskSpace {
    pub const fn measure(&mut self, free_bytes: u64, replica_bytes: u64) {
        let bytes = free_bytes.saturating_add(replica_bytes);
        if self.measurements < FIRST_MEASUREMENTS || bytes.abs_diff(self.bytes) > self.bytes / CHANGE_PART {
            *self = Self { bytes, measurements: self.measurements.saturating_add(1) };
        }
    }

    /// `None` before the first measurement.
    pub fn bytes(self) -> Option<u64> {
        (self.measurements > 0).then_some(self.bytes)
    }
}
