//! Which versions may go. Only the safe point, the tombstone horizon and what the owner declared dead decide.
//!
//! A read never comes below the safe point. So of the versions of a key at or below it only the newest can be seen; if
//! that is a tombstone, and no older version lies in deeper levels, it may go too, unless it is above the horizon.
//!
//! A pinned snapshot holds the safe point back. Between it and the owner's safe point, only the versions that a reader can see stay.
//!
//! A replay begins where the tables end, and reads the newest version: the safe point never takes that away. What is
//! declared dead is gone for a replay as well, so the owner declares only what the tables, as far as they reach, have dead.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;

use crate::ids::Timestamp;
use crate::table::TableInfo;

/// Plain values, fixed when a job starts.
#[derive(Clone, Debug, Default)]
pub(crate) struct DropRules {
    pub safe_point: Timestamp,
    /// The newest tombstone of a key stays if it is newer than this. Never above the safe point.
    pub tombstone_horizon: Timestamp,
    pub drop_below: DropBelow,
    /// The only timestamps above the safe point, up to the last of them, at which the tree is read. They rise.
    pub readers: Vec<Timestamp>,
}

/// Under each prefix the versions at or below its timestamp are dead. One may lie under another, as a collection does in its keyspace.
pub(crate) type DropBelow = Arc<BTreeMap<Bytes, Timestamp>>;

/// Judges the versions of one key, from the newest to the oldest.
pub(crate) struct Judge<'a> {
    rules: &'a DropRules,
    /// Every version at or below is dead.
    dead_below: Timestamp,
    /// A version at or below the safe point was seen: all older ones go.
    covered: bool,
    /// The oldest reader that sees the last version that was kept.
    served: Option<Timestamp>,
}

impl DropRules {
    pub fn judge(&self, key: &[u8]) -> Judge<'_> {
        let dead_below = if self.drop_below.is_empty() { Timestamp::ZERO } else { self.dead_below(key) };
        Judge { rules: self, dead_below, covered: false, served: None }
    }

    /// Whether every version of a table is declared dead.
    pub fn is_dead(&self, table: &TableInfo) -> bool {
        self.is_dead_version(common_prefix(&table.min, &table.max), table.at_max)
    }

    /// Whether the versions at `at` of all keys that begin with `prefix` are declared dead.
    pub fn is_dead_version(&self, prefix: &[u8], at: Timestamp) -> bool {
        at.max(Timestamp(1)) <= self.dead_below(prefix)
    }

    /// The latest declaration for a prefix of `key` that the safe point has passed.
    fn dead_below(&self, mut key: &[u8]) -> Timestamp {
        let (mut latest, mut end) = (Timestamp::ZERO, Bound::Included(key));
        // What lies between a key and a prefix of it has that prefix too.
        while let Some((before, &at)) = self.drop_below.range::<[u8], _>((Bound::Unbounded, end)).next_back()
        {
            key = common_prefix(key, before);
            let is_prefix = key.len() == before.len();
            // The owner declares a timestamp only if it reads above it, but a pin is read at its own.
            let is_passed = at < self.safe_point || at == self.safe_point && self.readers.is_empty();
            if is_prefix && is_passed {
                latest = latest.max(at);
            }
            end = if is_prefix { Bound::Excluded(key) } else { Bound::Included(key) };
        }
        latest
    }
}

fn common_prefix<'a>(one: &'a [u8], other: &[u8]) -> &'a [u8] {
    &one[..one.iter().zip(other).take_while(|(a, b)| a == b).count()]
}

impl Judge<'_> {
    /// Whether all older versions go.
    pub const fn keeps_no_more(&self) -> bool {
        self.covered
    }

    /// Whether the next version stays. `bottom` tells whether no older version of the key lies deeper.
    pub fn keeps(&mut self, at: Timestamp, tombstone: bool, bottom: impl FnOnce() -> bool) -> bool {
        if tombstone && pinion_io::planted::is("tombstone-dropped-under-reader") {
            return false;
        }
        if at > self.rules.safe_point {
            let reader = self.rules.readers.iter().copied().find(|reader| at <= *reader);
            return reader.is_none_or(|reader| self.served.replace(reader) != Some(reader));
        }
        if self.covered || at <= self.dead_below {
            return false;
        }
        self.covered = true;
        !(tombstone && at <= self.rules.tombstone_horizon && bottom())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The versions that stay of tombstones (`-`) and values (`+`) at rising timestamps from 1.
    fn kept(versions: &str, safe_point: u64, dead: u64, bottom: bool) -> Vec<u64> {
        let drop_below = Arc::new([(Bytes::from_static(b"k"), Timestamp(dead))].into());
        let safe_point = Timestamp(safe_point);
        let rules = DropRules { safe_point, tombstone_horizon: safe_point, drop_below, readers: Vec::new() };
        let mut judge = rules.judge(b"key");
        let versions = versions.bytes().enumerate().map(|(index, kind)| (index as u64 + 1, kind == b'-'));
        let mut kept: Vec<u64> = versions
            .rev()
            .filter(|&(at, tombstone)| judge.keeps(Timestamp(at), tombstone, || bottom))
            .map(|(at, _)| at)
            .collect();
        kept.reverse();
        kept
    }

    #[test]
    fn what_a_reader_may_see_stays() {
        assert_eq!(kept("+++", 0, 0, true), [1, 2, 3]);
        assert_eq!(kept("+++", 2, 0, true), [2, 3]);
        assert_eq!(kept("+++", 9, 0, true), [3]);
        assert_eq!(kept("+-+", 2, 0, false), [2, 3]);
        assert_eq!(kept("+-+", 2, 0, true), [3]);
        assert_eq!(kept("+--", 1, 0, true), [1, 2, 3]);
        assert_eq!(kept("++-", 9, 0, true), Vec::<u64>::new());
        assert_eq!(kept("++-", 9, 0, false), [3]);
    }

    #[test]
    fn a_tombstone_above_the_horizon_stays_at_the_bottom_level() {
        let rules =
            DropRules { safe_point: Timestamp(9), tombstone_horizon: Timestamp(4), ..DropRules::default() };
        let keeps = |at| rules.judge(b"key").keeps(Timestamp(at), true, || true);
        assert_eq!([keeps(4), keeps(5)], [false, true]);
    }

    #[test]
    fn each_reader_above_the_safe_point_keeps_one_version() {
        let readers = [2, 5, 8].map(Timestamp).into();
        let rules = DropRules { safe_point: Timestamp(2), readers, ..DropRules::default() };
        let mut judge = rules.judge(b"key");
        let kept: Vec<u64> =
            (1..=10).rev().filter(|&at| judge.keeps(Timestamp(at), at == 5, || true)).collect();
        assert_eq!(kept, [10, 9, 8, 5, 2]);
    }

    #[test]
    fn a_pin_keeps_what_is_declared_dead_up_to_its_own_timestamp() {
        let (drop_below, readers) =
            (Arc::new([(Bytes::new(), Timestamp(5))].into()), [5, 9].map(Timestamp).into());
        let rules = DropRules { safe_point: Timestamp(5), drop_below, readers, ..DropRules::default() };
        assert!(rules.judge(b"key").keeps(Timestamp(3), false, || true));
    }

    #[test]
    fn what_is_declared_dead_goes_once_the_safe_point_has_passed() {
        assert_eq!(kept("+++", 9, 3, false), Vec::<u64>::new());
        assert_eq!(kept("+++", 9, 2, false), [3]);
        assert_eq!(kept("+++", 2, 3, false), [2, 3], "not passed yet");
    }

    #[test]
    fn every_prefix_of_a_key_counts_and_no_other() {
        let mut rng = fastrand::Rng::with_seed(1);
        let mut word = || (0..rng.usize(..5)).map(|_| rng.u8(..3)).collect::<Bytes>();
        for _ in 0..2_000 {
            let drop_below = Arc::new((1..12).map(|at| (word(), Timestamp(at))).collect());
            let (rules, key) =
                (DropRules { safe_point: Timestamp(9), drop_below, ..DropRules::default() }, word());
            let passed = rules.drop_below.iter().filter(|(prefix, at)| key.starts_with(prefix) && at.0 <= 9);
            assert_eq!(rules.dead_below(&key), passed.map(|(_, at)| *at).max().unwrap_or_default());
        }
    }
}
