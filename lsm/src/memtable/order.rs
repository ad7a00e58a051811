//! The ordered index of a memtable: wide leaves of 8-byte key prefixes.
//!
//! It sees a key once, at its first version. A prefix (the first eight bytes of the key: keyspace, slot and hash) tells
//! nearly all keys apart by one integer compare; only equal prefixes read the keys themselves. Three levels: the root
//! names branches, a branch names leaves, a leaf holds up to [`LEAF`] keys in order.
//!
//! The rows of one collection share far more than eight bytes. A leaf, or a run of children with one prefix, therefore
//! *skips* the bytes that all its keys share, and keeps the next eight of each key.
//!
//! Invariants: no leaf and no branch is empty; firsts[i] is the first key of child i; keys rise strictly.

use std::cmp::Ordering;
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
    /// The bytes that all its neighbors with the same prefix share, and the prefix of the rest of its key.
    skipped: u32,
    rest: u64,
}

impl First {
    fn of(at: Ref, arena: &Arena) -> Self {
        let prefix = prefix_of(arena.entry(at).key());
        Self { prefix, at, skipped: 0, rest: prefix }
    }
}

fn shared_bytes(first: Ref, last: Ref, arena: &Arena) -> usize {
    arena.entry(first).key().iter().zip(arena.entry(last).key()).take_while(|(a, b)| a == b).count()
}

/// The indexes of the sorted `items` whose number is `wanted`.
#[inline]
fn equal_range<T>(items: &[T], wanted: u64, number: impl Fn(&T) -> u64) -> Range<usize> {
    let end = items.partition_point(|item| number(item) <= wanted);
    match items[..end].last() {
        Some(last) if number(last) == wanted => {
            items[..end].partition_point(|item| number(item) < wanted)..end
        }
        _ => end..end,
    }
}

/// Adds a child, and lets the run of its prefix skip what its keys share now.
fn insert_first(firsts: &mut Vec<First>, index: usize, at: Ref, arena: &Arena) {
    firsts.insert(index, First::of(at, arena));
    let run = equal_range(firsts, firsts[index].prefix, |first| first.prefix);
    let skipped = shared_bytes(firsts[run.start].at, firsts[run.end - 1].at, arena);
    for first in firsts[run].iter_mut().filter(|first| first.skipped as usize != skipped) {
        (first.skipped, first.rest) = (skipped as u32, prefix_of(&arena.entry(first.at).key()[skipped..]));
    }
}

struct Branch {
    firsts: Vec<First>,
    #[expect(clippy::vec_box, reason = "a branch that grows must not move its leaves")]
    leaves: Vec<Box<Leaf>>,
}

struct Leaf {
    /// The prefix of each key after the `skipped` bytes, which all its keys share.
    prefixes: [u64; LEAF],
    skipped: usize,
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
        let mut ties = equal_range(firsts, self.prefix, |first| first.prefix);
        if ties.len() > 1 {
            let run = &firsts[ties.clone()];
            let within = self.narrow(run, (run[0].at, run[0].skipped as usize), |first| first.rest);
            ties = ties.start + within.start..ties.start + within.end;
        }
        self.search(ties, |index| firsts[index].at, |key| key <= self.key).saturating_sub(1)
    }

    /// The items that their prefixes do not tell from the probe. Their keys begin with the `skipped` bytes of `sample`.
    #[inline]
    fn narrow<T>(
        &self,
        items: &[T],
        (sample, skipped): (Ref, usize),
        prefix: impl Fn(&T) -> u64,
    ) -> Range<usize> {
        if skipped == 0 {
            return equal_range(items, self.prefix, prefix);
        }
        let (front, rest) = self.key.split_at(skipped.min(self.key.len()));
        match front.cmp(&self.arena.entry(sample).key()[..skipped]) {
            Ordering::Less => 0..0,
            Ordering::Equal => equal_range(items, prefix_of(rest), prefix),
            Ordering::Greater => items.len()..items.len(),
        }
    }

    /// The first index in `ties` whose key is not `is_before`, or the end of `ties`.
    ///
    /// Each comparison reads an entry that is rarely in
    /// the CPU's cache. A step prefetches all the entries that it may compare, and their misses overlap.
    fn search(
        &self,
        mut ties: Range<usize>,
        entry: impl Fn(usize) -> Ref,
        is_before: impl Fn(&[u8]) -> bool,
    ) -> usize {
        // Many collections grow at their end.
        if ties.is_empty() || is_before(self.arena.entry(entry(ties.end - 1)).key()) {
            return ties.end;
        }
        ties.end -= 1;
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
        self.keys += 1;
        if self.branches.is_empty() {
            self.firsts.push(First::of(at, arena));
            self.branches.push(Branch { firsts: self.firsts.clone(), leaves: vec![Leaf::with(at, &probe)] });
            self.leaves = 1;
            return;
        }
        let spot = self.spot_after_last(&probe).unwrap_or_else(|| self.search(&probe));
        self.last = (probe.prefix, spot);
        let branch = &mut self.branches[spot.branch];
        // Only the smallest key of all comes first in its leaf.
        if spot.key == 0 {
            for firsts in [&mut branch.firsts, &mut self.firsts] {
                firsts.remove(0);
                insert_first(firsts, 0, at, arena);
            }
        }
        let leaf = &mut branch.leaves[spot.leaf];
        if leaf.len < LEAF {
            return leaf.insert(spot.key, at, &probe);
        }
        // Rising keys leave full leaves behind them; others leave room on both sides.
        let upper = if spot.key == LEAF { Leaf::with(at, &probe) } else { leaf.split(spot.key, at, &probe) };
        insert_first(&mut branch.firsts, spot.leaf + 1, upper.refs[0], arena);
        branch.leaves.insert(spot.leaf + 1, upper);
        self.leaves += 1;
        if branch.leaves.len() > BRANCH {
            let upper = branch.split();
            insert_first(&mut self.firsts, spot.branch + 1, upper.firsts[0].at, arena);
            self.branches.insert(spot.branch + 1, upper);
        }
    }

    /// Where a key belongs. The spot may be the end of a leaf.
    #[inline]
    fn search(&self, probe: &Probe<'_>) -> Spot {
        let branch = probe.child(&self.firsts);
        let leaf = probe.child(&self.branches[branch].firsts);
        let found = &self.branches[branch].leaves[leaf];
        found.prefetch();
        let first = &self.branches[branch].firsts[leaf];
        if first.prefix == probe.prefix {
            probe.arena.prefetch(first.at);
        }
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
        self.skip(spot, 1)
    }

    /// The spot after some keys of [`Order::rest_of_leaf`].
    pub fn skip(&self, spot: Spot, keys: usize) -> Spot {
        self.normalized(Spot { key: spot.key + keys, ..spot })
    }

    /// The first versions of the key at `spot` and of some that follow it.
    pub fn rest_of_leaf(&self, spot: Spot) -> &[Ref] {
        let leaf = &self.branches[spot.branch].leaves[spot.leaf];
        &leaf.refs[spot.key..leaf.len]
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
    fn split(&mut self) -> Self {
        let half = self.leaves.len() / 2;
        Self { firsts: self.firsts.split_off(half), leaves: self.leaves.split_off(half) }
    }
}

impl Leaf {
    const EMPTY: Self = Self { prefixes: [0; LEAF], skipped: 0, refs: [Ref::NONE; LEAF], len: 0 };

    fn with(at: Ref, probe: &Probe<'_>) -> Box<Self> {
        let mut leaf = Box::new(Self::EMPTY);
        leaf.insert(0, at, probe);
        leaf
    }

    fn prefetch(&self) {
        let start = std::ptr::from_ref(self).cast::<u8>();
        for line in (0..size_of::<Self>()).step_by(64) {
            prefetch(start.wrapping_add(line));
        }
    }

    /// The number of keys before the probe.
    fn position(&self, probe: &Probe<'_>) -> usize {
        let ties = probe.narrow(&self.prefixes[..self.len], (self.refs[0], self.skipped), |&prefix| prefix);
        probe.search(ties, |index| self.refs[index], |key| key < probe.key)
    }

    fn insert(&mut self, index: usize, at: Ref, probe: &Probe<'_>) {
        self.prefixes.copy_within(index..self.len, index + 1);
        self.refs.copy_within(index..self.len, index + 1);
        self.prefixes[index] = prefix_of(probe.key.get(self.skipped..).unwrap_or_default());
        self.refs[index] = at;
        self.len += 1;
        if self.skipped > 0 && (index == 0 || index + 1 == self.len) {
            self.skip(self.skipped, probe.arena);
        }
    }

    /// Skips the bytes that its keys share, up to `bytes_max`.
    fn skip(&mut self, bytes_max: usize, arena: &Arena) {
        let refs = &self.refs[..self.len];
        let skipped = shared_bytes(refs[0], refs[self.len - 1], arena).min(bytes_max);
        if std::mem::replace(&mut self.skipped, skipped) != skipped {
            refs.iter().for_each(|&at| arena.prefetch(at));
            for (prefix, &at) in self.prefixes.iter_mut().zip(refs) {
                *prefix = prefix_of(&arena.entry(at).key()[skipped..]);
            }
        }
    }

    /// Moves the upper half to a new leaf, and inserts a key at its `index` in one of the two.
    fn split(&mut self, index: usize, at: Ref, probe: &Probe<'_>) -> Box<Self> {
        const HALF: usize = LEAF / 2;
        let mut upper = Box::new(Self { len: LEAF - HALF, skipped: self.skipped, ..Self::EMPTY });
        upper.prefixes[..LEAF - HALF].copy_from_slice(&self.prefixes[HALF..]);
        upper.refs[..LEAF - HALF].copy_from_slice(&self.refs[HALF..]);
        self.len = HALF;
        if index <= HALF {
            self.insert(index, at, probe);
        } else {
            upper.insert(index - HALF, at, probe);
        }
        for half in [self, &mut upper] {
            // Skipping reads every key, so it pays only if many prefixes are equal.
            if half.prefixes[..half.len].windows(WAYS).any(|run| run[0] == run[WAYS - 1]) {
                half.skip(usize::MAX, probe.arena);
            }
        }
        upper
    }
}
