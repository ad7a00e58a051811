//! The committed log of one group.

use std::ops::Range;

use pinion_state::apply::Fence;
use pinion_state::catalog::FIRST_EPOCH;
use pinion_state::members::{Level, Members};
use pinion_state::placement::Placement;
use pinion_state::{Configuration, NodeId, RangeId, ReplicaId, State};

use super::machine::state_after;
use super::{Bounds, Bug, NODES, SLOT};
use crate::set::Set;

#[derive(Clone, Debug, PartialEq)]
pub enum Entry {
    /// A write to the watched slot.
    Write,
    Fence(Fence),
    /// `has_write` says whether the checkpoint contains the write.
    Adopt {
        job: u64,
        slots: Range<u16>,
        has_write: bool,
    },
    Abandon {
        job: u64,
    },
    Release {
        job: u64,
        slots: Range<u16>,
    },
}

#[derive(Clone)]
pub struct Log {
    /// All entries except configurations.
    pub entries: Vec<Entry>,
    /// The state before each entry, and after the last.
    pub states: Vec<State>,
    /// Whether the rows contain the write.
    pub has_write: bool,
    /// Whether they did at the last fence.
    pub has_write_at_fence: bool,
    pub configuration: Configuration,
    /// The nodes of that configuration.
    pub voters: Set,
    pub outgoing: Set,
    pub learners: Set,
}

pub fn replicas_on(nodes: Set) -> Vec<ReplicaId> {
    nodes.iter().map(|node| ReplicaId::new(NodeId(node as u64), 1)).collect()
}

pub fn nodes_of(replicas: &[ReplicaId]) -> Set {
    Set::of(replicas.iter().map(|replica| replica.node().0 as usize))
}

pub fn members() -> Members {
    Members { replicas: replicas_on(Set::of(0..NODES)), level: Level::RELEASE_0_2, ..Members::default() }
}

impl Log {
    pub fn new(slots: &Range<u16>, voters: Set) -> Self {
        let mut state = State::default();
        state.own_only(RangeId(0), FIRST_EPOCH, slots);
        let placement = Some(Placement { voters: replicas_on(voters), ..Placement::default() });
        Self {
            entries: Vec::new(),
            states: vec![state],
            has_write: false,
            has_write_at_fence: false,
            configuration: Configuration {
                members: members(),
                placement,
                ..Configuration::founded(&replicas_on(voters))
            },
            voters,
            outgoing: Set::EMPTY,
            learners: Set::EMPTY,
        }
    }

    pub fn end(&self) -> u8 {
        self.entries.len() as u8
    }

    pub fn state_at(&self, position: u8) -> &State {
        &self.states[usize::from(position)]
    }

    pub fn state(&self) -> &State {
        self.state_at(self.end())
    }

    /// The jobs of the `Adopt` entries at these positions.
    pub fn adoptions(&self, positions: Range<u8>) -> Set {
        Set::of(positions.filter_map(|at| match self.entries[usize::from(at)] {
            Entry::Adopt { job, .. } => Some(job as usize),
            _ => None,
        }))
    }

    pub const fn all_voters(&self) -> Set {
        self.voters.or(self.outgoing)
    }

    pub const fn replicas(&self) -> Set {
        self.all_voters().or(self.learners)
    }

    pub const fn is_quorum(&self, nodes: Set) -> bool {
        nodes.has_majority_of(self.voters)
            && (self.outgoing.is_empty() || nodes.has_majority_of(self.outgoing))
    }

    pub fn configure(&mut self, next: Configuration) {
        [self.voters, self.outgoing, self.learners] =
            [&next.voters, &next.outgoing, &next.learners].map(|it| nodes_of(it));
        self.configuration = next;
    }

    pub fn append(&mut self, entry: Entry, bounds: &Bounds) {
        let mut before = self.state().clone();
        if bounds.has(Bug::LastDecisionStands) {
            before.tenure.decision = (0, false);
        }
        let after = state_after(&before, &entry);
        match entry {
            Entry::Write => self.has_write = true,
            Entry::Fence(_) => self.has_write_at_fence = self.has_write,
            Entry::Adopt { has_write, .. } => self.has_write |= has_write,
            Entry::Abandon { .. } | Entry::Release { .. } => {}
        }
        self.has_write &= after.owns(SLOT);
        self.entries.push(entry);
        self.states.push(after);
    }
}
