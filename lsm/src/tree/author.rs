//! Who writes files for a tree: the engine that has it, or another one.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use super::pace::Writes;
use crate::engine::EngineShared;
use crate::format::FileNumber;
use crate::ids::TreeId;
use crate::options::Options;

/// See the module page.
#[derive(Clone, Copy)]
pub(super) struct Author<'a> {
    pub engine: &'a EngineShared,
    pub progress: &'a Progress,
    pub writes: Writes,
}

/// What a tree and all who write for it know of each other. Nothing else is passed by these numbers, so they need no order.
pub(crate) struct Progress {
    pub tree: TreeId,
    next_number: AtomicU64,
    pub level0_runs: AtomicUsize,
    /// As in [`Work`](crate::Work).
    pub written_bytes: AtomicU64,
    pub paced_nanos: AtomicU64,
}

impl Progress {
    pub fn new(tree: TreeId, next_number: u64) -> Self {
        let (level0_runs, written_bytes, paced_nanos) = Default::default();
        Self { tree, next_number: next_number.into(), level0_runs, written_bytes, paced_nanos }
    }

    pub fn take_number(&self) -> FileNumber {
        FileNumber(self.next_number.fetch_add(1, Ordering::Relaxed))
    }

    /// No file has this number or a higher one.
    pub fn next_number(&self) -> u64 {
        self.next_number.load(Ordering::Relaxed)
    }

    /// Whether level 0 is a quarter of the way from where it is compacted to where it is full.
    pub fn is_behind(&self, options: &Options) -> bool {
        let (compact, max) = (options.level0_tables_compact, options.level0_tables_max);
        self.level0_runs.load(Ordering::Relaxed) > compact.midpoint(compact.midpoint(max))
    }
}
