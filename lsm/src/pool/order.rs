//! An ordered index: a B+ tree of three levels over 64-bit [codes](super::key) of keys.
//!
//! It holds *items*, which are numbers that its owner can turn into keys. Only equal codes make a search
//! compare keys. The codes of a leaf are hashes or dense numbers, and share their first byte. A search
//! therefore interpolates, and mostly reads one cache line of the leaf.
//!
//! A *mark* says that an item was written in some epoch. A flush visits only marked items.
//!
//! Invariants: no leaf and no branch is empty; `firsts[i]` is the first code of child `i`; keys rise strictly.

use std::cmp::Ordering;

use smallvec::SmallVec;

use crate::slab::prefetch;

/// The items of a leaf. A word has a bit for each.
const LEAF: usize = 64;
/// The leaves of a branch.
const BRANCH: usize = 256;

#[derive(Default)]
pub(super) struct Order {
    branches: SmallVec<Branch, 1>,
    firsts: Vec<u64>,
    /// Bytes on the heap.
    bytes: usize,
}

#[derive(Default)]
struct Branch {
    firsts: Vec<u64>,
    leaves: Vec<Leaf>,
    /// The last epoch that marked an item.
    epoch: u32,
}

#[derive(Default)]
struct Leaf {
    slots: Vec<Slot>,
    last: u64,
    /// The marks of `epoch`, and those of all epochs before it.
    marks: [u64; 2],
    epoch: u32,
}

#[derive(Clone, Copy)]
#[repr(C, packed(4))]
struct Slot {
    code: u64,
    item: u32,
}

/// A position at or before an item. It is valid until the next insertion or removal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Spot {
    branch: usize,
    leaf: usize,
    slot: usize,
}

impl Spot {
    pub const fn after(self) -> Self {
        Self { slot: self.slot + 1, ..self }
    }

    pub const fn begins_leaf(self) -> bool {
        self.slot == 0
    }
}

/// The epochs after `flushed`, up to `last`.
#[derive(Clone, Copy)]
pub(super) struct Epochs {
    pub flushed: u32,
    pub last: u32,
}

const fn kind_of(code: u64) -> u64 {
    code >> 56
}

/// The last child whose first key is not after the wanted one, or the first child.
#[inline(always)]
fn child(firsts: &[u64], code: u64, is_after: impl Fn(usize) -> bool) -> usize {
    if firsts.len() <= 1 {
        return 0;
    }
    let index = firsts[1..].partition_point(|&first| first <= code);
    if firsts[index] == code && index > 0 { tied_child(&firsts[..=index], &is_after) } else { index }
}

#[inline(never)]
fn tied_child(firsts: &[u64], is_after: &dyn Fn(usize) -> bool) -> usize {
    let code = firsts[firsts.len() - 1];
    let (mut low, mut high) = (firsts.partition_point(|&first| first < code), firsts.len());
    while low < high {
        let middle = low.midpoint(high);
        if is_after(middle) { high = middle } else { low = middle + 1 }
    }
    low.saturating_sub(1)
}

impl Order {
    /// The heap bytes with one item. A vector begins with room for four.
    pub const BYTES_MIN: usize = 4 * (size_of::<Leaf>() + size_of::<u64>() + size_of::<Slot>());

    pub fn is_empty(&self) -> bool {
        self.branches.is_empty()
    }

    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// The spot and the item of a key, or else the spot where it belongs. `compare` compares an item with the key.
    #[inline(always)]
    pub fn find(&self, code: u64, compare: impl Fn(u32) -> Ordering) -> Result<(Spot, u32), Spot> {
        let is_after = |leaf: &Leaf| compare(leaf.slots[0].item).is_gt();
        let branch = child(&self.firsts, code, |branch| is_after(&self.branches[branch].leaves[0]));
        let Some(Branch { firsts, leaves, .. }) = self.branches.get(branch) else {
            return Err(Spot::default());
        };
        let leaf = child(firsts, code, |leaf| is_after(&leaves[leaf]));
        let slots = &leaves[leaf].slots[..];
        let start = leaves[leaf].lower_bound(firsts[leaf], code);
        let spot = |slot| Spot { branch, leaf, slot };
        let is_tied = |slot: &Slot| ({ slot.code }) == code;
        match slots[start..] {
            [_, second, ..] if is_tied(&second) => {
                let ties = &slots[start..][..slots[start..].partition_point(is_tied)];
                match ties.binary_search_by(|slot| compare(slot.item)) {
                    Ok(tie) => Ok((spot(start + tie), ties[tie].item)),
                    Err(tie) => Err(spot(start + tie)),
                }
            }
            [first, ..] if is_tied(&first) => match compare(first.item) {
                Ordering::Equal => Ok((spot(start), first.item)),
                order => Err(spot(start + usize::from(order.is_lt()))),
            },
            _ => Err(spot(start)),
        }
    }

    /// Prefetches the codes of the leaves, if they are few.
    #[inline]
    pub fn prefetch_branch(&self) {
        if let [Branch { firsts, .. }] = &self.branches[..] {
            (0..firsts.len().min(64)).step_by(8).for_each(|leaf| prefetch(firsts[leaf..].as_ptr().cast()));
        }
    }

    /// Prefetches the part of a leaf where `code` belongs. Returns the leaf, for [`Order::guess`].
    #[inline]
    pub fn prefetch_leaf(&self, code: u64) -> Spot {
        let branch = child(&self.firsts, code, |_| false);
        let Some(Branch { firsts, leaves, .. }) = self.branches.get(branch) else { return Spot::default() };
        let leaf = child(firsts, code, |_| false);
        let slot = leaves[leaf].slots.as_ptr().wrapping_add(leaves[leaf].interpolate(firsts[leaf], code));
        [slot.wrapping_sub(3), slot.wrapping_add(3)].into_iter().for_each(|slot| prefetch(slot.cast()));
        Spot { branch, leaf, slot: 0 }
    }

    /// An item with this code in the leaf of `spot`, which may be outdated.
    #[inline]
    pub fn guess(&self, spot: Spot, code: u64) -> Option<u32> {
        let Branch { firsts, leaves, .. } = self.branches.get(spot.branch)?;
        let leaf = leaves.get(spot.leaf)?;
        let slot = leaf.slots.get(leaf.lower_bound(firsts[spot.leaf], code))?;
        ({ slot.code } == code).then_some(slot.item)
    }

    fn leaf_mut(&mut self, spot: Spot) -> &mut Leaf {
        &mut self.branches[spot.branch].leaves[spot.leaf]
    }

    #[inline]
    pub fn item(&self, spot: Spot) -> u32 {
        self.branches[spot.branch].leaves[spot.leaf].slots[spot.slot].item
    }

    /// The item at `spot`, and those after it in its leaf.
    #[inline]
    pub fn items(&self, spot: Spot) -> impl ExactSizeIterator<Item = u32> + Clone {
        self.branches[spot.branch].leaves[spot.leaf].slots[spot.slot..].iter().map(|slot| slot.item)
    }

    pub fn replace(&mut self, spot: Spot, item: u32) {
        self.leaf_mut(spot).slots[spot.slot].item = item;
    }

    /// Marks an item for the last of the `epochs`.
    #[inline]
    pub fn mark(&mut self, spot: Spot, epochs: Epochs) {
        let branch = &mut self.branches[spot.branch];
        let leaf = &mut branch.leaves[spot.leaf];
        if leaf.epoch != epochs.last {
            (leaf.marks, leaf.epoch) = ([0, leaf.marked(epochs)], epochs.last);
        }
        leaf.marks[0] |= 1 << spot.slot;
        branch.epoch = epochs.last;
    }

    /// The first item at or after `spot`. With `epochs`, it skips most items that none of them has marked.
    #[inline]
    pub fn first_from(&self, mut spot: Spot, epochs: Option<Epochs>) -> Option<Spot> {
        loop {
            let branch = self.branches.get(spot.branch)?;
            let is_marked = epochs.is_none_or(|epochs| branch.epoch > epochs.flushed);
            let Some(leaf) = branch.leaves.get(spot.leaf).filter(|_| is_marked) else {
                spot = Spot { branch: spot.branch + 1, leaf: 0, slot: 0 };
                continue;
            };
            let marks = epochs.map_or(u64::MAX, |epochs| leaf.marked(epochs));
            let slot = spot.slot + marks.unbounded_shr(spot.slot as u32).trailing_zeros() as usize;
            if slot < leaf.slots.len() {
                return Some(Spot { slot, ..spot });
            }
            spot = Spot { leaf: spot.leaf + 1, slot: 0, ..spot };
        }
    }

    /// The first item of the next leaf.
    pub fn next_leaf(&self, spot: Spot) -> Option<Spot> {
        self.first_from(Spot { slot: LEAF, ..spot }, None)
    }

    /// The last item before `spot`, or the last of all.
    pub fn last_before(&self, spot: Option<Spot>) -> Option<Spot> {
        let Spot { branch, leaf, slot } =
            spot.unwrap_or(Spot { branch: self.branches.len(), leaf: 0, slot: 0 });
        let (branch, leaf) = match (branch, leaf, slot) {
            (_, _, 1..) => return Some(Spot { branch, leaf, slot: slot - 1 }),
            (_, 1.., _) => (branch, leaf - 1),
            (1.., ..) => (branch - 1, self.branches[branch - 1].leaves.len() - 1),
            _ => return None,
        };
        Some(Spot { branch, leaf, slot: self.branches[branch].leaves[leaf].slots.len() - 1 })
    }

    /// Inserts an item at the spot that [`Order::find`] has returned. Returns its spot.
    #[inline]
    pub fn insert(&mut self, mut spot: Spot, code: u64, item: u32) -> Spot {
        let leaf = self.branches.get(spot.branch).map(|branch| &branch.leaves[spot.leaf]);
        if leaf.is_none_or(|leaf| leaf.slots.len() == LEAF || kind_of(leaf.last) != kind_of(code)) {
            spot = self.make_room(spot, code);
        }
        let leaf = self.leaf_mut(spot);
        let capacity = leaf.slots.capacity();
        leaf.slots.insert(spot.slot, Slot { code, item });
        let lower = (1 << spot.slot) - 1;
        leaf.marks = leaf.marks.map(|marks| marks & lower | (marks & !lower) << 1);
        leaf.last = leaf.last.max(code);
        self.bytes += (leaf.slots.capacity() - capacity) * size_of::<Slot>();
        if spot.slot == 0 {
            self.set_first(spot, code);
        }
        spot
    }

    fn set_first(&mut self, spot: Spot, code: u64) {
        self.branches[spot.branch].firsts[spot.leaf] = code;
        if spot.leaf == 0 {
            self.firsts[spot.branch] = code;
        }
    }

    /// Returns the same position in a leaf that has room and suits `code`. That leaf may be empty.
    #[cold]
    fn make_room(&mut self, spot: Spot, code: u64) -> Spot {
        if self.branches.is_empty() {
            self.branches.push(Branch::default());
            self.firsts.push(code);
            return self.add_leaf(spot, code, Leaf::default());
        }
        let (leaf, after) = (self.leaf_mut(spot), Spot { leaf: spot.leaf + 1, slot: 0, ..spot });
        if kind_of(leaf.last) == kind_of(code) && spot.slot < LEAF {
            let upper = leaf.split();
            let upper = self.add_leaf(after, upper.slots[0].code, upper);
            return match spot.slot.checked_sub(LEAF / 2) {
                Some(slot @ 1..) => Spot { slot, ..upper },
                _ => Spot { slot: spot.slot, ..self.last_before(Some(upper)).expect("the lower half") },
            };
        }
        if spot.slot == 0 {
            return self.add_leaf(spot, code, Leaf::default());
        }
        let suits = |leaf: &Leaf| leaf.slots.len() < LEAF && kind_of(leaf.last) == kind_of(code);
        let next = self.next_leaf(spot).filter(|next| suits(&self.branches[next.branch].leaves[next.leaf]));
        // Rising keys leave full leaves behind them.
        next.unwrap_or_else(|| self.add_leaf(after, code, Leaf::default()))
    }

    /// Inserts a leaf at the leaf of `spot`, and returns its start.
    fn add_leaf(&mut self, mut spot: Spot, first: u64, leaf: Leaf) -> Spot {
        let branch = &mut self.branches[spot.branch];
        let before = branch.own_bytes();
        self.bytes += leaf.bytes();
        branch.firsts.insert(spot.leaf, first);
        branch.leaves.insert(spot.leaf, leaf);
        if branch.leaves.len() == BRANCH {
            let (firsts, leaves) = (branch.firsts.split_off(BRANCH / 2), branch.leaves.split_off(BRANCH / 2));
            let upper = Branch { firsts, leaves, epoch: branch.epoch };
            self.bytes += upper.own_bytes() + branch.own_bytes() - before;
            self.firsts.insert(spot.branch + 1, upper.firsts[0]);
            self.branches.insert(spot.branch + 1, upper);
            (spot.branch, spot.leaf) = (spot.branch + spot.leaf / (BRANCH / 2), spot.leaf % (BRANCH / 2));
        } else {
            self.bytes += branch.own_bytes() - before;
        }
        Spot { slot: 0, ..spot }
    }

    pub fn remove(&mut self, spot: Spot) {
        let leaf = self.leaf_mut(spot);
        leaf.slots.remove(spot.slot);
        let lower = (1 << spot.slot) - 1;
        leaf.marks = leaf.marks.map(|marks| marks & lower | marks >> 1 & !lower);
        let (Some(&first), Some(&last)) = (leaf.slots.first(), leaf.slots.last()) else {
            return drop(self.remove_leaf(spot));
        };
        leaf.last = last.code;
        let is_sparse = leaf.slots.len() <= LEAF / 4;
        if spot.slot == 0 {
            self.set_first(spot, first.code);
        }
        if is_sparse {
            self.merge(spot);
        }
    }

    /// Joins the leaf of `spot` with a neighbor, if the result has room to grow.
    fn merge(&mut self, spot: Spot) {
        let leaves = &self.branches[spot.branch].leaves;
        let fit = |&upper: &usize| {
            upper.checked_sub(1).and_then(|lower| leaves.get(lower..=upper)).is_some_and(|pair| {
                pair[0].slots.len() + pair[1].slots.len() <= LEAF * 3 / 4
                    && kind_of(pair[0].last) == kind_of(pair[1].last)
            })
        };
        let Some(leaf) = [spot.leaf, spot.leaf + 1].into_iter().find(fit) else { return };
        let upper = self.remove_leaf(Spot { leaf, ..spot });
        let lower = self.leaf_mut(Spot { leaf: leaf - 1, ..spot });
        let before = lower.bytes();
        lower.append(&upper);
        self.bytes += lower.bytes() - before;
    }

    fn remove_leaf(&mut self, spot: Spot) -> Leaf {
        let branch = &mut self.branches[spot.branch];
        self.bytes -= branch.own_bytes();
        branch.firsts.remove(spot.leaf);
        let leaf = branch.leaves.remove(spot.leaf);
        self.bytes -= leaf.bytes();
        if branch.leaves.is_empty() {
            self.branches.remove(spot.branch);
            self.firsts.remove(spot.branch);
            return leaf;
        }
        if branch.leaves.len() * 4 < branch.leaves.capacity() {
            branch.firsts.shrink_to(2 * branch.leaves.len());
            branch.leaves.shrink_to(2 * branch.leaves.len());
        }
        self.bytes += branch.own_bytes();
        self.firsts[spot.branch] = branch.firsts[0];
        leaf
    }

    /// Checks the invariants, and returns the codes and items.
    #[cfg(test)]
    pub fn check(&self) -> Vec<(u64, u32)> {
        let (mut all, mut bytes) = (Vec::new(), 0);
        assert!(self.firsts.iter().eq(self.branches.iter().map(|branch| &branch.firsts[0])));
        for branch in &self.branches {
            assert!(branch.firsts.iter().copied().eq(branch.leaves.iter().map(|leaf| leaf.slots[0].code)));
            for leaf in &branch.leaves {
                all.extend(leaf.slots.iter().map(|slot| (slot.code, slot.item)));
                assert_eq!(all.last().map(|&(code, _)| code), Some(leaf.last));
                assert!(kind_of(leaf.slots[0].code) == kind_of(leaf.last) && leaf.epoch <= branch.epoch);
            }
            bytes += branch.own_bytes() + branch.leaves.iter().map(Leaf::bytes).sum::<usize>();
        }
        assert_eq!(bytes, self.bytes);
        all
    }
}

impl Branch {
    const fn own_bytes(&self) -> usize {
        self.firsts.capacity() * size_of::<u64>() + self.leaves.capacity() * size_of::<Leaf>()
    }
}

impl Leaf {
    const fn bytes(&self) -> usize {
        self.slots.capacity() * size_of::<Slot>()
    }

    /// The slot where `code` would be if the codes were evenly spaced.
    #[inline(always)]
    fn interpolate(&self, first: u64, code: u64) -> usize {
        let span = (self.last - first).max(1);
        let [offset, span] =
            [code.saturating_sub(first).min(span), span].map(|it| (it << span.leading_zeros() >> 40) as u32);
        ((offset * (self.slots.len() as u32 - 1) + span / 2) / span) as usize
    }

    /// The number of codes below `code`.
    #[inline(always)]
    fn lower_bound(&self, first: u64, code: u64) -> usize {
        let (lower, upper) = self.slots.split_at(self.interpolate(first, code));
        match upper.iter().take_while(|slot| ({ slot.code }) < code).count() {
            0 => lower.len() - lower.iter().rev().take_while(|slot| ({ slot.code }) >= code).count(),
            below => lower.len() + below,
        }
    }

    /// The marks of these epochs, and maybe of others.
    #[inline]
    const fn marked(&self, epochs: Epochs) -> u64 {
        let has_recent = epochs.flushed < self.epoch && self.epoch <= epochs.last;
        (if has_recent { self.marks[0] } else { 0 })
            | if epochs.flushed + 1 < self.epoch { self.marks[1] } else { 0 }
    }

    fn split(&mut self) -> Self {
        let mut slots = Vec::with_capacity(LEAF);
        slots.extend(self.slots.drain(LEAF / 2..));
        let upper = Self { slots, marks: self.marks.map(|marks| marks >> (LEAF / 2)), ..*self };
        self.marks = self.marks.map(|marks| marks & ((1 << (LEAF / 2)) - 1));
        self.last = self.slots[LEAF / 2 - 1].code;
        upper
    }

    fn append(&mut self, upper: &Self) {
        let epoch = self.epoch.max(upper.epoch);
        let [low, high] = [&*self, upper]
            .map(|leaf| if leaf.epoch == epoch { leaf.marks } else { [0, leaf.marks[0] | leaf.marks[1]] });
        self.marks = [0, 1].map(|age| low[age] | high[age] << self.slots.len());
        self.slots.reserve_exact(LEAF - self.slots.len());
        self.slots.extend_from_slice(&upper.slots);
        (self.last, self.epoch) = (upper.last, epoch);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    /// An item is its own key. Its code keeps the order, and has ties, gaps and several kinds.
    #[test]
    fn it_agrees_with_a_btree_map_and_loses_no_mark() {
        for seed in 0..12_u64 {
            let (mut rng, mut order, mut model) =
                (fastrand::Rng::with_seed(seed), Order::default(), BTreeMap::new());
            let (keys, ties) = ([200, 3_000, 60_000][seed as usize % 3], [1, 1, 5, 300][seed as usize % 4]);
            let code = |item: u32| {
                u64::from(item * 3 / keys) << 56 | u64::from(item / ties).pow(2 + seed as u32 % 2)
            };
            let mut epochs = Epochs { flushed: 0, last: 1 };
            for step in 0..4 * keys {
                let item = if seed >= 9 && step < keys { step } else { rng.u32(..keys) };
                let found = order.find(code(item), |other| other.cmp(&item));
                assert_eq!(found.ok().map(|(_, found)| found), model.contains_key(&item).then_some(item));
                match (found, rng.u32(..4 * keys) < step) {
                    (Ok((spot, _)), true) => {
                        order.remove(spot);
                        model.remove(&item);
                    }
                    (Err(_), true) => {}
                    (found, false) => {
                        let spot = found.map_or_else(|spot| order.insert(spot, code(item), item), |it| it.0);
                        order.mark(spot, epochs);
                        model.entry(item).or_insert_with(Vec::new).push(epochs.last);
                    }
                }
                if rng.u32(..keys / 10) > 0 {
                    continue;
                }
                assert!(order.check().into_iter().eq(model.keys().map(|&item| (code(item), item))), "{seed}");
                let backward =
                    std::iter::successors(order.last_before(None), |&it| order.last_before(Some(it)));
                assert!(backward.map(|spot| order.item(spot)).eq(model.keys().rev().copied()), "{seed}");
                epochs.last += 1;
                while epochs.flushed + 1 < epochs.last && rng.u8(..3) > 0 {
                    let only = Some(Epochs { last: epochs.flushed + 1, ..epochs });
                    let first = order.first_from(Spot::default(), only);
                    let spots = std::iter::successors(first, |spot| order.first_from(spot.after(), only));
                    let marked = Vec::from_iter(spots.map(|spot| order.item(spot)));
                    epochs.flushed += 1;
                    let mut written = model.iter().filter(|(_, written)| written.contains(&epochs.flushed));
                    assert!(written.all(|(item, _)| marked.binary_search(item).is_ok()), "{seed}");
                }
            }
        }
    }
}
