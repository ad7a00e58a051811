//! The ordered index of a memtable: wide leaves of 8-byte key prefixes.
//!
//! It sees a key once, at its first version. A prefix (the first eight bytes of the key: keyspace, slot and hash) tells
//! nearly all keys apart by one integer compare; only equal prefixes read the keys themselves. Three levels: the root
//! names branches, a branch names leaves, a leaf holds up to [`LEAF`] keys in order.
//!
//! Invariants: no leaf and no branch is empty; firsts[i] is the first key of child i; keys rise strictly.

use std::ops::Range;

use super::arena::{Arena, Ref};
use crate::slab::prefetch;

/// Keys of a leaf.
const LEAF: usize = 64;
/// Into how many parts one step of a search divides the keys with equal prefixes.
const WAYS: usize = LEAF.isqrt();
/// Leaves of a branch.
const BRANCH: usize = 256;

#[derive(Default)]
pub(super) struct Order {
    firsts: Vec<First>,
    branches: Vec<Branch>,
    keys: usize,
    leaves: usize,
    /// The prefix of the last key that was added, and about its spot.
    last: (u64, Spot),
}

#[derive(Clone, Copy)]
struct First {
    prefix: u64,
    at: Ref,
}

struct Branch {
    firsts: Vec<First>,
    #[expect(clippy::vec_box, reason = "a branch that grows must not move its leaves")]
    leaves: Vec<Box<Leaf>>,
}

struct Leaf {
    prefixes: [u64; LEAF],
    refs: [Ref; LEAF],
    len: usize,
}

/// A position between or at keys; valid until the next insertion.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Spot {
    branch: usize,
    leaf: usize,
    key: usize,
}

/// A key with its prefix, to be compared with keys of the index.
#[derive(Clone, Copy)]
struct Probe<'a> {
    prefix: u64,
    key: &'a [u8],
    arena: &'a Arena,
}

impl<'a> Probe<'a> {
    fn new(key: &'a [u8], arena: &'a Arena) -> Self {
        Self { prefix: prefix_of(key), key, arena }
    }

    /// The last child whose first key is not after the probe; the first child if there is none.
    fn child(&self, firsts: &[First]) -> usize {
        let mut count = firsts.partition_point(|first| first.prefix <= self.prefix);
        if count > 0 && firsts[count - 1].prefix == self.prefix {
            let start = firsts[..count].partition_point(|first| first.prefix < self.prefix);
            count = self.search(start..count, |index| firsts[index].at, |key| key <= self.key);
        }
        count.saturating_sub(1)
    }

    /// The first index in `ties` whose key is not `is_before`, or the end of `ties`.
    ///
    /// The rows of a collection share their prefix, so each comparison reads an entry that is rarely in
    /// the CPU's cache. A step prefetches all the entries that it may compare, and their misses overlap.
    fn search(
        &self,
        mut ties: Range<usize>,
        entry: impl Fn(usize) -> Ref,
        is_before: impl Fn(&[u8]) -> bool,
    ) -> usize {
        while !ties.is_empty() {
            let stride = ties.len().div_ceil(WAYS);
            let mut pivots = [Ref::NONE; WAYS];
            let pivots = &mut pivots[..ties.len() / stride];
            for (part, pivot) in pivots.iter_mut().enumerate() {
                *pivot = entry(ties.start + (part + 1) * stride - 1);
                self.arena.prefetch(*pivot);
            }
            ties.start += stride * pivots.partition_point(|&at| is_before(self.arena.entry(at).key()));
            ties.end = ties.end.min(ties.start + stride - 1);
        }
        ties.start
    }
}

/// The first eight bytes as a number that orders as the bytes do; short keys are filled with zeros.
fn prefix_of(key: &[u8]) -> u64 {
    if let Some(head) = key.first_chunk::<8>() {
        return u64::from_be_bytes(*head);
    }
    let mut head = [0; 8];
    head[..key.len()].copy_from_slice(key);
    u64::from_be_bytes(head)
}

impl Order {
    #[cfg(test)]
    pub const fn len(&self) -> usize {
        self.keys
    }

    /// Bytes of the index itself.
    pub const fn bytes(&self) -> usize {
        self.leaves * size_of::<Leaf>()
    }

    /// Adds the key of the entry at `at`, which is not in the index.
    pub fn insert(&mut self, at: Ref, arena: &Arena) {
        let probe = Probe::new(arena.entry(at).key(), arena);
        let first = First { prefix: probe.prefix, at };
        self.keys += 1;
        if self.branches.is_empty() {
            self.branches.push(Branch { firsts: vec![first], leaves: vec![Leaf::with(first)] });
            self.firsts.push(first);
            self.leaves = 1;
            return;
        }
        let spot = self.spot_after_last(&probe).unwrap_or_else(|| self.search(&probe));
        self.last = (probe.prefix, spot);
        let b = spot.branch;
        let branch = &mut self.branches[b];
        let before = branch.leaves.len();
        branch.insert(spot, first);
        self.leaves += branch.leaves.len() - before;
        self.firsts[b] = branch.firsts[0];
        if branch.leaves.len() > BRANCH {
            let upper = branch.split();
            self.firsts.insert(b + 1, upper.firsts[0]);
            self.branches.insert(b + 1, upper);
        }
    }

    /// Where a key belongs. The spot may be the end of a leaf.
    #[inline]
    fn search(&self, probe: &Probe<'_>) -> Spot {
        let branch = probe.child(&self.firsts);
        let leaf = probe.child(&self.branches[branch].firsts);
        let found = &self.branches[branch].leaves[leaf];
        found.prefetch();
        Spot { branch, leaf, key: found.position(probe) }
    }

    /// The same, if the key directly follows the last one. The new rows of a collection often do.
    #[inline]
    fn spot_after_last(&self, probe: &Probe<'_>) -> Option<Spot> {
        let (prefix, last) = self.last;
        let key_at = |spot| self.at(spot).map(|at| probe.arena.entry(at).key());
        let follows = prefix == probe.prefix
            && key_at(last)? < probe.key
            && key_at(self.next(last)).is_none_or(|next| probe.key < next);
        follows.then_some(Spot { key: last.key + 1, ..last })
    }

    /// Asks for the leaf to which `key` belongs.
    pub fn prefetch(&self, key: &[u8]) {
        // By prefixes alone: of equal ones, any leaf near the right one is good enough.
        let prefix = prefix_of(key);
        let child =
            |firsts: &[First]| firsts.partition_point(|first| first.prefix <= prefix).saturating_sub(1);
        if let Some(branch) = self.branches.get(child(&self.firsts)) {
            branch.leaves[child(&branch.firsts)].prefetch();
        }
    }

    /// The spot of the first key at or after `key`, which may be past the last.
    pub fn seek(&self, key: &[u8], arena: &Arena) -> Spot {
        let probe = Probe::new(key, arena);
        if self.branches.is_empty() {
            return Spot { branch: 0, leaf: 0, key: 0 };
        }
        self.normalized(self.search(&probe))
    }

    /// The spot past the last key.
    pub const fn end(&self) -> Spot {
        Spot { branch: self.branches.len(), leaf: 0, key: 0 }
    }

    /// The first version of the key at `spot`.
    pub fn at(&self, spot: Spot) -> Option<Ref> {
        let leaf = self.branches.get(spot.branch)?.leaves.get(spot.leaf)?;
        (spot.key < leaf.len).then(|| leaf.refs[spot.key])
    }

    /// The spot after `spot`.
    pub fn next(&self, spot: Spot) -> Spot {
        self.normalized(Spot { key: spot.key + 1, ..spot })
    }

    /// The spot before `spot`, unless it is the first.
    pub fn previous(&self, spot: Spot) -> Option<Spot> {
        if spot.key > 0 {
            return Some(Spot { key: spot.key - 1, ..spot });
        }
        let (branch, leaf) = match (spot.branch, spot.leaf) {
            (0, 0) => return None,
            (branch, 0) => (branch - 1, self.branches[branch - 1].leaves.len() - 1),
            (branch, leaf) => (branch, leaf - 1),
        };
        Some(Spot { branch, leaf, key: self.branches[branch].leaves[leaf].len - 1 })
    }

    /// Moves a spot past the end of its leaf to the next leaf.
    fn normalized(&self, spot: Spot) -> Spot {
        let Some(branch) = self.branches.get(spot.branch) else { return self.end() };
        if spot.key < branch.leaves[spot.leaf].len {
            spot
        } else if spot.leaf + 1 < branch.leaves.len() {
            Spot { branch: spot.branch, leaf: spot.leaf + 1, key: 0 }
        } else {
            Spot { branch: spot.branch + 1, leaf: 0, key: 0 }
        }
    }
}

impl Branch {
    fn insert(&mut self, Spot { leaf: l, key: at, .. }: Spot, first: First) {
        let leaf = &mut self.leaves[l];
        if leaf.len < LEAF {
            leaf.insert(at, first);
            self.firsts[l] = self.leaves[l].first();
            return;
        }
        // Rising keys leave full leaves behind them; others leave room on both sides.
        let upper = if at == LEAF { Leaf::with(first) } else { leaf.split(at, first) };
        self.firsts[l] = leaf.first();
        self.firsts.insert(l + 1, upper.first());
        self.leaves.insert(l + 1, upper);
    }

    fn split(&mut self) -> Self {
        let half = self.leaves.len() / 2;
        Self { firsts: self.firsts.split_off(half), leaves: self.leaves.split_off(half) }
    }
}

impl Leaf {
    fn with(first: First) -> Box<Self> {
        let mut leaf = Box::new(Self { prefixes: [0; LEAF], refs: [Ref::NONE; LEAF], len: 0 });
        leaf.insert(0, first);
        leaf
    }

    fn prefetch(&self) {
        let start = std::ptr::from_ref(self).cast::<u8>();
        for line in (0..size_of::<Self>()).step_by(64) {
            prefetch(start.wrapping_add(line));
        }
    }

    const fn first(&self) -> First {
        First { prefix: self.prefixes[0], at: self.refs[0] }
    }

    /// The number of keys before the probe.
    fn position(&self, probe: &Probe<'_>) -> usize {
        let prefixes = &self.prefixes[..self.len];
        let start = prefixes.partition_point(|&prefix| prefix < probe.prefix);
        if prefixes.get(start) != Some(&probe.prefix) {
            return start;
        }
        let end = prefixes.partition_point(|&prefix| prefix <= probe.prefix);
        probe.search(start..end, |index| self.refs[index], |key| key < probe.key)
    }

    fn insert(&mut self, at: usize, first: First) {
        self.prefixes.copy_within(at..self.len, at + 1);
        self.refs.copy_within(at..self.len, at + 1);
        self.prefixes[at] = first.prefix;
        self.refs[at] = first.at;
        self.len += 1;
    }

    /// Moves the upper half to a new leaf and inserts `first` at its place `at` in one of the two.
    fn split(&mut self, at: usize, first: First) -> Box<Self> {
        const HALF: usize = LEAF / 2;
        let mut upper = Box::new(Self { prefixes: [0; LEAF], refs: [Ref::NONE; LEAF], len: LEAF - HALF });
        upper.prefixes[..LEAF - HALF].copy_from_slice(&self.prefixes[HALF..]);
        upper.refs[..LEAF - HALF].copy_from_slice(&self.refs[HALF..]);
        self.len = HALF;
        if at <= HALF {
            self.insert(at, first);
        } else {
            upper.insert(at - HALF, first);
        }
        upper
    }
}
