//! The exact number of keys in a database, for as long as each write knows whether its key existed.
//!
//! The pool tells that for a resident row, and for every row while it is complete. Any other write makes the number
//! unknown. The pages of the next DBSIZE then count the keys again, while writes go on.

use std::ops::Range;

use pinion_lsm::Timestamp;

use super::{NEVER, Point};

/// A count that is under way remembers this many changes.
const CHANGES_MAX: usize = 4_096;

/// The stored keys of one database, whether expired or not.
#[derive(Clone, Default)]
pub(super) enum Tally {
    #[default]
    Unknown,
    Counting(Box<Counting>),
    Exact(Exact),
}

#[derive(Clone, Copy)]
pub(super) struct Exact {
    pub keys: u64,
    /// The number holds for readers from this timestamp on.
    pub since: Timestamp,
    /// No key expires earlier.
    pub expiry_min_ms: u64,
}

#[derive(Clone)]
pub(super) struct Counting {
    /// The number of keys before `end`.
    keys: u64,
    end: Point,
    /// The keys from `end` on that were created (1) or deleted (-1) after `since`. A page adds those that it has missed.
    changes: Vec<(Timestamp, Point, i8)>,
    since: Timestamp,
    expiry_min_ms: u64,
}

impl Tally {
    pub const fn empty(since: Timestamp) -> Self {
        Self::Exact(Exact { keys: 0, since, expiry_min_ms: NEVER })
    }

    /// Notes that a key was written with this expiry.
    pub fn note_expiry(&mut self, expiry_ms: u64) {
        match self {
            Self::Exact(exact) => exact.expiry_min_ms = exact.expiry_min_ms.min(expiry_ms),
            Self::Counting(counting) => counting.expiry_min_ms = counting.expiry_min_ms.min(expiry_ms),
            Self::Unknown => {}
        }
    }

    /// Notes that a write has created a key (1), has deleted it (-1), or has done either or neither (`None`).
    pub fn note(&mut self, at: Timestamp, point: Point, change: Option<i8>) {
        match (&mut *self, change) {
            (Self::Exact(Exact { keys, since, .. }), Some(change)) => {
                (*keys, *since) = (keys.wrapping_add_signed(change.into()), at)
            }
            (Self::Counting(counting), Some(change)) if point < counting.end => {
                counting.keys = counting.keys.wrapping_add_signed(change.into());
            }
            (Self::Counting(counting), Some(change)) if counting.changes.len() < CHANGES_MAX => {
                counting.changes.push((at, point, change));
            }
            _ => *self = Self::Unknown,
        }
    }

    /// Begins to count from `start`, unless the number is known and no key has expired by `time_ms`. No write is later
    /// than `last`.
    pub fn begin(&mut self, start: Point, last: Timestamp, time_ms: u64) {
        if matches!(self, Self::Unknown)
            || matches!(self, Self::Exact(exact) if exact.expiry_min_ms < time_ms)
        {
            *self = Self::Counting(Box::new(Counting {
                keys: 0,
                end: start,
                changes: Vec::new(),
                since: last,
                expiry_min_ms: NEVER,
            }));
        }
    }

    /// Takes the number of keys that a range had `at` a timestamp. The caller has noted their first expiry. The database
    /// ends at `end`.
    pub fn add_page(
        &mut self,
        (range, at): (Range<Point>, Timestamp),
        keys: u64,
        end: Point,
        last: Timestamp,
    ) {
        let Self::Counting(counting) = self else { return };
        if counting.end != range.start || at < counting.since {
            // Another count has come first, or this one cannot go on.
            if counting.end <= range.start {
                *self = Self::Unknown;
            }
            return;
        }
        let missed = counting.changes.iter().filter(|(when, point, _)| *when > at && range.contains(point));
        let missed: i64 = missed.map(|&(.., change)| i64::from(change)).sum();
        (counting.keys, counting.end) = ((counting.keys + keys).wrapping_add_signed(missed), range.end);
        counting.changes.retain(|&(when, point, _)| when > at && point >= range.end);
        counting.since = at;
        if range.end == end {
            *self = Self::Exact(Exact {
                keys: counting.keys,
                since: last,
                expiry_min_ms: counting.expiry_min_ms,
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::Slot;

    #[test]
    fn pages_and_writes_in_any_order_give_the_exact_number() {
        let (point, mut exact) = (|slot| Point::of_slot(0, Slot(slot)), 0);
        for seed in 0..2_000 {
            let (mut rng, mut tally) = (fastrand::Rng::with_seed(seed), Tally::Unknown);
            let (mut history, mut next) = (vec![BTreeSet::from([1, 4, 5])], 0);
            for _ in 0..40 {
                let (mut keys, last) = (history[history.len() - 1].clone(), history.len() - 1);
                if rng.bool() {
                    let slot = rng.u16(..8);
                    let change = if keys.remove(&slot) { -1 } else { i8::from(keys.insert(slot)) };
                    tally.note(Timestamp(last as u64 + 1), point(slot), (rng.u8(..30) > 0).then_some(change));
                    history.push(keys.clone());
                } else {
                    if next == 0 {
                        tally.begin(point(0), Timestamp(last as u64), 0);
                    }
                    let (at, end) =
                        (last.saturating_sub(rng.usize(..3) * usize::from(next > 0)), rng.u16(next + 1..=8));
                    let count = history[at].range(next..end).count() as u64;
                    let page = (point(next)..point(end), Timestamp(at as u64));
                    tally.add_page(page, count, point(8), Timestamp(last as u64));
                    next = end % 8;
                }
                if let Tally::Exact(Exact { keys: count, .. }) = tally {
                    assert_eq!(count, keys.len() as u64, "seed {seed}");
                    exact += 1;
                }
            }
        }
        assert!(exact > 20_000, "{exact}");
    }
}
