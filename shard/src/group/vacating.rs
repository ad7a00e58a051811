//! When a replica that was removed from its group may delete its rows.

use pinion_wal::LogIndex;

use super::Group;
use crate::consensus::peer::Notice;
use crate::consensus::storage::LogPoint;

impl Group {
    /// Whether it has rows or entries of the group.
    fn has_something(&self) -> bool {
        let flushed =
            if self.state.is_vacated() { self.machine.apply.tree().flushed_index() } else { LogIndex(0) };
        self.node.last().index > flushed
    }

    /// Whether it has a lasting notice, and will never be needed as a leader. It then runs no timer for the group.
    pub fn is_informed(&self) -> bool {
        self.outside.as_ref().is_some_and(|notice| notice.is_lasting)
            && (self.state.is_stopped() || !self.has_something())
    }

    /// Whether its term and the end of its log are all that it must keep.
    pub fn may_close(&self) -> bool {
        // Rows are removed at a later flush point. An idle group has none if the tables hold its
        // last entry.
        let is_flushed_copy = self.releasing_notice().is_some()
            && self.machine.apply.tree().flushed_index() == self.node.last().index;
        let is_idle = self.state.is_running() && !self.node.is_leader() && self.node.is_settled();
        is_idle && (!self.has_something() || is_flushed_copy)
    }

    /// Its notice, if that says that all voters have what this replica has.
    fn releasing_notice(&self) -> Option<&Notice> {
        let last = self.node.last();
        self.outside.as_deref().filter(|Notice { kept, .. }| {
            (kept.term, kept.index) >= (last.term, last.index) && kept.index >= self.node.committed()
        })
    }

    /// The notice by which its rows and entries may go, if it has any.
    pub fn may_hollow_out(&self) -> Option<&Notice> {
        let (notice, flushed) = (self.releasing_notice()?, self.machine.apply.tree().flushed_index());
        let may_change = !self.state.is_stopped() && !self.node.is_leader() && notice.kept.index > flushed;
        (self.has_something() && may_change).then_some(notice)
    }

    /// Of a leader: see [`Notice::kept`].
    pub fn kept(&self) -> Option<LogPoint> {
        let Self { node, configuration, .. } = self;
        let mut index = node.committed().min(node.stable());
        for voter in configuration.others(node.replica()) {
            index = index.min(node.confirmed_by(voter).filter(|_| self.has_rows(voter))?);
        }
        let is_in_force = configuration.is_settled() && index >= configuration.index && node.takes_changes();
        (is_in_force && node.term_of(index)? == node.term()).then(|| LogPoint { index, term: node.term() })
    }
}
