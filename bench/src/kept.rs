//! When a log that is measured is truncated, ours or a peer's.

/// Entries of a group that are kept, unless they are large or the groups many.
const KEPT_ENTRIES: u64 = 1_000;
/// Bytes of entries that all groups together keep, at most.
const KEPT_BYTES: u64 = 96 << 20;

/// After so many entries of a group its older ones are dropped.
pub fn kept_entries(groups: u64, entry_bytes: usize) -> u64 {
    (KEPT_BYTES / (entry_bytes as u64 * groups).max(1)).clamp(1, KEPT_ENTRIES)
}
