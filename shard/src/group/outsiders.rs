//! The members without a replica that a leader still has to send notices to.

use crate::{Configuration, LogIndex, ReplicaId, Term};

/// Those that have not acknowledged a notice of the current term and configuration.
#[derive(Debug, Default)]
pub(crate) struct Outsiders {
    /// The term and the index of the configuration that `uninformed` refers to.
    news: (Term, LogIndex),
    /// Ascending.
    uninformed: Vec<ReplicaId>,
}

impl Outsiders {
    /// The members that need a notice. A new term or configuration concerns all of them again.
    pub fn uninformed(&mut self, term: Term, configuration: &Configuration) -> &[ReplicaId] {
        if self.news != (term, configuration.index) {
            let members = configuration.members.replicas.iter().copied();
            let uninformed = members.filter(|member| !configuration.has(*member)).collect();
            *self = Self { news: (term, configuration.index), uninformed };
        }
        &self.uninformed
    }

    /// Whether all have acknowledged this term and configuration.
    pub fn are_informed(&self, term: Term, configuration: LogIndex) -> bool {
        self.news == (term, configuration) && self.uninformed.is_empty()
    }

    /// A member has acknowledged the notice of this term and configuration.
    pub fn acknowledge(&mut self, member: ReplicaId, term: Term, configuration: LogIndex) {
        if self.news == (term, configuration) {
            self.uninformed.retain(|other| *other != member);
        }
    }

    /// A member has lost its notice, for example in a restart.
    pub fn inform_again(&mut self, member: ReplicaId) {
        if let Err(at) = self.uninformed.binary_search(&member) {
            self.uninformed.insert(at, member);
        }
    }
}
