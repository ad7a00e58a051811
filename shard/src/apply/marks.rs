//! Flush marks: how FLUSHDB and FLUSHALL delete keys without touching their rows.
//!
//! A mark covers a span of slots in one database or in all, and hides the versions there that are
//! strictly older than it. A transaction can therefore flush and write at one timestamp. Marks follow slots
//! and not groups, so they stay correct when a range is split or rows arrive from another group.

use std::sync::Arc;

use crate::{SYSTEM_DATABASE, Slot, Timestamp};

/// One flush of one span.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Mark {
    pub at: Timestamp,
    /// `None` stands for all databases of clients.
    pub database: Option<u8>,
    pub first: Slot,
    /// Inclusive.
    pub last: Slot,
}

impl Mark {
    fn covers(&self, database: Option<u8>, first: Slot, last: Slot) -> bool {
        let is_included = self.database.is_none() && database != Some(SYSTEM_DATABASE);
        (is_included || self.database == database) && self.first <= first && last <= self.last
    }
}

/// The marks of a group, oldest first. Clones share their memory until one of them changes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct FlushMarks(Arc<Vec<Mark>>);

impl FlushMarks {
    /// A read at `at` does not see versions below the returned timestamp.
    #[inline]
    pub fn floor(&self, database: u8, slot: Slot, at: Timestamp) -> Timestamp {
        self.span_floor(Some(database), slot, slot, at)
    }

    /// A floor that holds for every slot from `first` to `last`.
    #[inline]
    pub fn span_floor(&self, database: Option<u8>, first: Slot, last: Slot, at: Timestamp) -> Timestamp {
        let newest = self.0.iter().rev().find(|mark| mark.at <= at && mark.covers(database, first, last));
        newest.map_or(Timestamp::ZERO, |mark| mark.at)
    }

    pub fn all(&self) -> &[Mark] {
        &self.0
    }

    pub fn push(&mut self, mark: Mark) {
        Arc::make_mut(&mut self.0).push(mark);
    }

    /// Forgets the marks that a newer mark at or below the safe point makes redundant.
    pub fn trim(&mut self, safe_point: Timestamp) {
        let passed = self.0.partition_point(|mark| mark.at <= safe_point);
        if passed < 2 {
            return;
        }
        let mut kept: Vec<Mark> = Vec::new();
        for mark in self.0[..passed].iter().rev() {
            if !kept.iter().any(|newer| newer.covers(mark.database, mark.first, mark.last)) {
                kept.push(*mark);
            }
        }
        Arc::make_mut(&mut self.0).splice(..passed, kept.into_iter().rev());
    }
}
