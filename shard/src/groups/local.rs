//! Serves the transactions of this core directly, if it leads their groups.

use std::rc::{Rc, Weak};

use pinion_lsm::Timestamp;
use pinion_state::operation::Operation;
use pinion_state::operation::transaction::{Decoded, Fetch};
use pinion_state::transaction::{AppendedRows, LentRows, TransactionId};
use pinion_state::{BatchBuf, Read, Replies};
use pinion_wal::GroupId;

use super::Groups;

impl Groups {
    /// See [`LocalGroups::lend_rows`](pinion_state::transaction::LocalGroups::lend_rows).
    pub fn lend_rows(&mut self, group: GroupId, operation: Operation<'_>) -> Weak<LentRows> {
        let (Some(at), Some(Decoded::Fetch(Fetch { id, .. }))) =
            (self.position_of(group), operation.transaction_message())
        else {
            return Weak::new();
        };
        let read = self.members[at].group.machine.apply.prepare(Read::Operation { operation });
        self.sample_read(at, &read);
        self.members[at].group.lend_rows(id, self.env.now.mono)
    }

    /// See [`LocalGroups::extend_lock`](pinion_state::transaction::LocalGroups::extend_lock).
    pub fn extend_lock(&mut self, group: GroupId, id: &TransactionId, position: u64) -> Option<u64> {
        let at = self.position_of(group).filter(|_| self.stopped.is_none())?;
        self.members[at].group.extend_lock(id, position, &self.env.moment(None), self.env.time_ms)
    }

    /// See [`LocalGroups::note_appended`](pinion_state::transaction::LocalGroups::note_appended).
    pub fn note_appended(&mut self, group: GroupId, id: &TransactionId, rows: AppendedRows) {
        if let Some(at) = self.position_of(group) {
            self.members[at].group.note_appended(id, rows);
        }
    }

    /// See [`LocalGroups::let_pass`](pinion_state::transaction::LocalGroups::let_pass).
    pub fn let_pass(&mut self, group: GroupId, id: &TransactionId) {
        if let Some(at) = self.position_of(group) {
            self.members[at].group.let_pass(id);
        }
    }

    /// See [`LocalGroups::passed_rows`](pinion_state::transaction::LocalGroups::passed_rows).
    #[must_use]
    pub fn passed_rows(&self, group: GroupId, id: &TransactionId) -> Vec<Rc<AppendedRows>> {
        self.position_of(group).map_or_else(Vec::new, |at| self.members[at].group.passed_rows(id))
    }

    /// Whether [`Groups::append_record`] may be called for a group now.
    #[must_use]
    pub fn commits_alone(&self, group: GroupId) -> bool {
        self.position_of(group).filter(|_| self.stopped.is_none()).is_some_and(|at| {
            let (group, tree) = (&self.members[at].group, self.members[at].group.machine.apply.tree());
            group.commits_alone() && tree.room() && !tree.is_slowed() && self.refusal(at).is_none()
        })
    }

    /// Submits the record of a transaction. Returns its timestamp if it is now in the log, which a turn
    /// would fill group by group.
    pub fn append_record(
        &mut self,
        group: GroupId,
        record: BatchBuf,
        out: &mut dyn Replies,
    ) -> Option<Timestamp> {
        let at = self.position_of(group).expect("the group commits alone");
        self.sample_batch(at, &record);
        self.mark(at);
        let moment = self.env.moment(self.refusal(at));
        let proposed = self.members[at].group.propose_record(record, &moment, out);
        if let Err(halt) = self.take_ready(at) {
            self.repair_or_halt(at, &halt, out);
            return None;
        }
        proposed
    }
}
