//! Flush marks: how FLUSHDB and FLUSHALL delete keys without touching their rows.
//!
//! A mark covers a span of slots in one database or in all, and hides the versions there that are
//! strictly older than it. A transaction can therefore flush and write at one timestamp. Marks follow slots
//! and not groups, so they stay correct when a range is split or rows arrive from another group.

use std::ops::Range;
use std::sync::Arc;

use pinion_lsm::Timestamp;

use super::pins::Pins;
use crate::{SYSTEM_DATABASE, Slot};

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
pub struct FlushMarks(Arc<Vec<Mark>>);

impl FlushMarks {
    /// Whether one is a clone of the other.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    /// A read at `at` does not see versions below the returned timestamp.
    #[inline]
    pub fn floor(&self, database: u8, slot: Slot, at: Timestamp) -> Timestamp {
        self.span_floor(Some(database), slot, slot, at)
    }

    /// The first flush that hides a version with this timestamp.
    pub(crate) fn first_after(&self, database: u8, slot: Slot, at: Timestamp) -> Option<Timestamp> {
        self.0.iter().find(|mark| mark.at > at && mark.covers(Some(database), slot, slot)).map(|mark| mark.at)
    }

    /// A floor that holds for every slot from `first` to `last`.
    #[inline]
    pub fn span_floor(&self, database: Option<u8>, first: Slot, last: Slot, at: Timestamp) -> Timestamp {
        let newest = self.0.iter().rev().find(|mark| mark.at <= at && mark.covers(database, first, last));
        newest.map_or(Timestamp::ZERO, |mark| mark.at)
    }

    /// The lowest floor among the slots from `first` to `last`. Several marks may cover them together.
    pub fn least_floor(&self, database: Option<u8>, first: Slot, last: Slot, at: Timestamp) -> Timestamp {
        let edges = self.0.iter().flat_map(|mark| [mark.first, Slot(mark.last.0 + 1)]);
        let starts = edges.filter(|edge| (first..=last).contains(edge)).chain([first]);
        starts.map(|slot| self.span_floor(database, slot, slot, at)).min().unwrap_or_default()
    }

    /// Keeps only what covers these slots.
    pub fn clip(&mut self, slots: &Range<u16>) {
        Arc::make_mut(&mut self.0).retain_mut(|mark| {
            let (first, end) = (mark.first.0.max(slots.start), (mark.last.0 + 1).min(slots.end));
            (mark.first, mark.last) = (Slot(first), Slot(end.saturating_sub(1)));
            first < end
        });
    }

    /// Adds the marks of other slots. The two halves of a mark that was split become one again.
    pub fn join(&mut self, other: &Self) {
        let marks = Arc::make_mut(&mut self.0);
        marks.extend(other.all());
        marks.sort_by_key(|mark| (mark.at, mark.database, mark.first));
        marks.dedup_by(|next, mark| {
            let is_same = (mark.at, mark.database, mark.last.0 + 1) == (next.at, next.database, next.first.0);
            if is_same {
                mark.last = next.last;
            }
            is_same
        });
    }

    pub(crate) fn all(&self) -> &[Mark] {
        &self.0
    }

    pub(crate) fn push(&mut self, mark: Mark) {
        Arc::make_mut(&mut self.0).push(mark);
    }

    /// Forgets the marks that a newer mark at or below the safe point makes redundant, also for
    /// pinned snapshots.
    pub fn trim(&mut self, safe_point: Timestamp, pins: &Pins) {
        let passed = self.0.partition_point(|mark| mark.at <= safe_point);
        if passed < 2 {
            return;
        }
        let mut kept: Vec<Mark> = Vec::new();
        for mark in self.0[..passed].iter().rev() {
            let replaces = |newer: &Mark| {
                newer.covers(mark.database, mark.first, mark.last) && !pins.separates(mark.at, newer.at)
            };
            if !kept.iter().any(replaces) {
                kept.push(*mark);
            }
        }
        Arc::make_mut(&mut self.0).splice(..passed, kept.into_iter().rev());
    }
}
