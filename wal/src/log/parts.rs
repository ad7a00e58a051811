//! Commits records in several logs together, with one sync in each.
//!
//! The owner numbers these *commit epochs* from 1 in each run, and has one under way at a time. Each log appends its
//! [`Part`]. That part and all later records are not stable until the owner *releases* it, when all parts are durable.
//! So a log looks slow to its owner meanwhile, and recovery may [cut it](super::agreement) before the part.

use super::format::{Part, Participants};
use super::ids::{BlockNumber, Position};
use super::wal::Wal;

/// The state of the newest part of a log.
#[derive(Default)]
pub(super) struct Parts {
    /// The open flush and all later ones carry it.
    pub newest: Part,
    released: u64,
    /// The end of the durable flushes that wait for a release, and the part of the last one.
    held: Option<(Position, BlockNumber, Part)>,
}

impl Wal {
    /// Begins this log's part of a commit epoch. The flush that is open now belongs to it.
    ///
    /// # Panics
    /// If the previous part is not released.
    pub fn begin_part(&mut self, commit_epoch: u64) {
        assert!(
            self.awaited_epoch().is_none() && commit_epoch > self.parts.released,
            "commit epochs overlap"
        );
        self.parts.newest = Part { commit_epoch, logs: Participants::default() };
    }

    /// Ends the part, which must have a record. These `logs` have a part of its epoch.
    pub fn end_part(&mut self, logs: Participants) {
        self.parts.newest.logs = logs;
        if self.open.is_some() {
            // Other logs wait for it.
            return self.close_buffer();
        }
        let last =
            self.closed.back_mut().filter(|last| last.part.commit_epoch == self.parts.newest.commit_epoch);
        last.expect("a part has a record").part.logs = logs;
    }

    /// The commit epoch whose part is not released.
    #[inline]
    #[must_use]
    pub fn awaited_epoch(&self) -> Option<u64> {
        Some(self.parts.newest.commit_epoch).filter(|newest| *newest > self.parts.released)
    }

    /// Whether that part was durable at the last [`Wal::poll`].
    #[must_use]
    pub fn has_durable_part(&self) -> bool {
        self.parts.held.is_some_and(|(.., part)| part.is_complete())
    }

    /// Makes the part stable, with the durable records after it. All parts of its epoch must be durable.
    pub fn release_part(&mut self) {
        self.parts.released = self.parts.newest.commit_epoch;
        if let Some((last, end, _)) = self.parts.held.take() {
            (self.stable, self.stable_block) = (last, end);
        }
    }

    /// Notes that the log is durable up to the end of a flush.
    pub(super) fn note_durable(&mut self, last: Position, end: BlockNumber, part: Part) {
        if part.commit_epoch > self.parts.released {
            self.parts.held = Some((last, end, part));
        } else {
            (self.stable, self.stable_block) = (last, end);
        }
    }
}
