//! The order in which the members store a blob, and which sets of copies are enough.

use std::collections::BTreeMap;

use super::{Member, Placement};

/// All members, by rendezvous hashing. Each zone has a turn before any has a second one.
pub(super) struct Ranking<'a> {
    members: Vec<&'a Member>,
    /// The number of holders, which come first.
    copies: usize,
}

/// A hash of a blob and a node. It is part of the stored format.
fn weight(id: u128, node: u64) -> u64 {
    let mix = |word: u64| {
        let product = u128::from(word) * 0x9e37_79b9_7f4a_7c15;
        product as u64 ^ (product >> 64) as u64
    };
    mix(mix(mix(node) ^ id as u64))
}

impl<'a> Ranking<'a> {
    pub fn new(placement: &'a Placement, id: u128) -> Self {
        let mut members = Vec::from_iter(&placement.members);
        members.sort_by_key(|member| (member.is_leaving, weight(id, member.node)));
        let mut turns = BTreeMap::<&str, u32>::new();
        let mut ranked = Vec::from_iter(members.into_iter().map(|member| {
            let turn = turns.entry(&member.zone).or_default();
            *turn = if member.zone.is_empty() { 1 } else { *turn + 1 };
            (*turn, member)
        }));
        ranked.sort_by_key(|&(turn, member)| (member.is_leaving, turn));
        let copies = ranked.len().min(placement.copies as usize);
        Self { members: ranked.into_iter().map(|(_, member)| member).collect(), copies }
    }

    pub fn nodes(&self) -> impl Iterator<Item = u64> {
        self.members.iter().map(|member| member.node)
    }

    pub fn holders(&self) -> Vec<u64> {
        self.nodes().take(self.copies).collect()
    }

    /// The holders, and then the members that may stand in for them. A leaving member may not.
    pub fn candidates(&self) -> impl Iterator<Item = u64> {
        self.nodes().take(self.members.partition_point(|member| !member.is_leaving).max(self.copies))
    }

    /// Whether copies on these nodes are enough to acknowledge an upload.
    pub fn is_quorum(&self, nodes: &[u64]) -> bool {
        self.has_at_least(self.copies / 2 + 1, nodes)
    }

    /// Whether copies on these nodes make all others unnecessary.
    pub fn is_complete(&self, nodes: &[u64]) -> bool {
        self.has_at_least(self.copies.max(1), nodes)
    }

    /// The copies may all be in one zone only if a majority of the holders shares a zone too.
    fn has_at_least(&self, count: usize, nodes: &[u64]) -> bool {
        if nodes.len() < count {
            return false;
        }
        let found = self.candidates().zip(&self.members).filter(|(node, _)| nodes.contains(node));
        let found = Vec::from_iter(found.map(|(_, member)| *member).take(nodes.len()));
        found.len() >= count
            && (most_in_one_zone(&found) < found.len()
                || most_in_one_zone(&self.members[..self.copies]) > self.copies / 2)
    }

    /// The first candidates, up to where those that count are [complete](Self::is_complete).
    pub fn until_complete(&self, counts: impl Fn(u64) -> bool) -> Vec<u64> {
        let mut counted = Vec::new();
        Vec::from_iter(self.candidates().take_while(|&node| {
            let is_needed = !self.is_complete(&counted);
            counted.extend(counts(node).then_some(node));
            is_needed
        }))
    }
}

/// A member without a zone is a zone of its own.
fn most_in_one_zone(members: &[&Member]) -> usize {
    let size_of = |zone: &str| members.iter().filter(|other| other.zone == zone).count();
    members
        .iter()
        .map(|member| if member.zone.is_empty() { 1 } else { size_of(&member.zone) })
        .max()
        .unwrap_or(0)
}
