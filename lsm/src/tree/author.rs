//! Who writes files for a tree: the engine that has it, or another one.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use crate::backlog::Backlog;
use crate::engine::EngineShared;
use crate::format::FileNumber;
use crate::ids::TreeId;
use crate::options::Options;
use crate::tokens::{IoClass, Slack};

/// The engine that writes the files of a flush or compaction, with the progress of that work.
#[derive(Clone, Copy)]
pub(super) struct Author<'a> {
    pub engine: &'a EngineShared,
    pub progress: &'a Progress,
    pub is_flush: bool,
}

impl Author<'_> {
    /// Waits until so many bytes may be read or written.
    pub async fn take_tokens(self, bytes: usize) {
        let class = if self.is_flush { IoClass::Flush } else { IoClass::Compaction };
        self.engine.take_tokens(class, bytes as u64, || self.slack()).await;
    }

    /// Returns whether [write pacing](crate::write_pacing) applies. If it does, this first waits
    /// until a piece may be written.
    pub async fn take_paced_turn(self) -> bool {
        let engine = self.engine;
        let turn = engine.member().write_pacing().take_turn(engine.timer.now(), engine.backlog());
        if let Some(at) = turn {
            engine.timer.sleep_until(at).await;
        }
        turn.is_some()
    }

    /// How much is left of the room that it may take its time for: dirty rows may grow to three quarters of their budget, of which half is
    /// always in use, and level 0 until it [is behind](Progress::is_behind).
    fn slack(self) -> Slack {
        let (engine, options) = (self.engine, &self.engine.options);
        let (whole, end, used) = if self.is_flush {
            let quarter = engine.dirty_bytes_max.get() / 4;
            (quarter, 3 * quarter, engine.dirty_bytes())
        } else if self.progress.behind.strong_count() > 1 {
            // Whichever tree that is, it may be waiting for the place of this compaction.
            return Slack::NONE;
        } else {
            let room = (options.level0_tables_max - options.level0_tables_compact) / 4;
            (room, options.level0_tables_compact + room, self.progress.level0_runs.load(Ordering::Relaxed))
        };
        Slack { left: end.saturating_sub(used).min(whole), whole }
    }
}

/// What a tree and all who write for it know of each other. Nothing else is passed by these numbers, so they need no order.
pub(crate) struct Progress {
    pub tree: TreeId,
    next_number: AtomicU64,
    pub level0_runs: AtomicUsize,
    /// [`EngineShared::behind`] of the engine that has the tree.
    behind: Weak<()>,
    /// As in [`Work`](crate::Work).
    pub written_bytes: AtomicU64,
}

impl Progress {
    pub fn new(tree: TreeId, next_number: u64, owner: &EngineShared) -> Self {
        let (level0_runs, written_bytes) = Default::default();
        Self {
            tree,
            next_number: next_number.into(),
            level0_runs,
            behind: Arc::downgrade(&owner.behind),
            written_bytes,
        }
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
        self.backlog(options) > Backlog::NONE
    }

    /// How far it is on the rest of that way.
    pub fn backlog(&self, options: &Options) -> Backlog {
        let (compact, max) = (options.level0_tables_compact, options.level0_tables_max);
        Backlog::of(self.level0_runs.load(Ordering::Relaxed), compact.midpoint(compact.midpoint(max)), max)
    }
}
