//! The members without a replica that a leader still has to send notices to.

use pinion_state::{Configuration, NodeId, ReplicaId};
use pinion_wal::{LogIndex, Term};

use super::Group;

/// Those that have not acknowledged a notice of the current term and configuration.
#[derive(Debug, Default)]
pub struct Outsiders {
    /// The term and the index of the configuration that `uninformed` refers to.
    news: (Term, LogIndex),
    /// Ascending.
    uninformed: Vec<ReplicaId>,
}

impl Outsiders {
    /// The `members` that need a notice. A new term or configuration concerns all of them again.
    pub fn uninformed(
        &mut self,
        term: Term,
        configuration: &Configuration,
        members: &[ReplicaId],
    ) -> &[ReplicaId] {
        if self.news != (term, configuration.index) {
            let uninformed = members.iter().copied().filter(|member| !configuration.has(*member)).collect();
            *self = Self { news: (term, configuration.index), uninformed };
        }
        &self.uninformed
    }

    /// Whether all have acknowledged this term and configuration, except those that are unreachable.
    pub fn are_informed(&self, term: Term, configuration: LogIndex, unreachable: &[NodeId]) -> bool {
        self.news == (term, configuration)
            && self.uninformed.iter().all(|it| unreachable.contains(&it.node()))
    }

    pub fn retain(&mut self, needs_notice: impl Fn(&ReplicaId) -> bool) {
        self.uninformed.retain(needs_notice);
        if self.uninformed.is_empty() {
            self.uninformed = Vec::new();
        }
    }

    /// A member has acknowledged the notice of this term and configuration.
    pub fn acknowledge(&mut self, member: ReplicaId, term: Term, configuration: LogIndex) {
        if self.news == (term, configuration) {
            self.retain(|other| *other != member);
        }
    }
}

impl Group {
    /// A member is new, or may have lost its notice in a restart. Returns whether this replica will send one.
    pub fn inform_again(&mut self, member: ReplicaId) -> bool {
        let is_due = self.node.is_leader() && !self.configuration.has(member);
        if is_due && let Err(at) = self.outsiders.uninformed.binary_search(&member) {
            self.outsiders.uninformed.insert(at, member);
        }
        is_due
    }
}
