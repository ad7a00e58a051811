//! Serves the commands and transactions of this core directly, if it leads their groups.

use std::rc::{Rc, Weak};

use pinion_lsm::Timestamp;
use pinion_state::operation::Operation;
use pinion_state::operation::transaction::{Decoded, Fetch};
use pinion_state::transaction::{AppendedRows, LentRows, TransactionId};
use pinion_state::{Apply, BatchBuf, Key, Read, Replies, Row};
use pinion_wal::GroupId;

use super::Groups;

impl Groups {
    /// Passes the row of each key to `each`. `groups` has the group of each key. No entry applies meanwhile,
    /// so the read is atomic without locks. After `None`, discard the rows and use a transaction.
    pub fn read_together(
        &mut self,
        keys: &[Key<'_>],
        groups: &[GroupId],
        database: u8,
        each: &mut dyn FnMut(Option<Row<'_>>) -> Option<()>,
    ) -> Option<()> {
        let (moment, mut places) = (self.env.moment(None), Vec::with_capacity(keys.len()));
        // A direct-mapped cache of the groups that have begun the read, with their places.
        let mut begun = [None; 16];
        let (mut earliest_ms, mut latest_ms) = (u64::MAX, 0);
        for (key, &group) in keys.iter().zip(groups) {
            let at = match &mut begun[group.0 as usize % 16] {
                Some((known, at)) if *known == group => *at,
                slot => {
                    let at = self.position_of(group).filter(|_| self.stopped.is_none())?;
                    let (from_ms, to_ms) =
                        self.members[at].group.begin_local_read(&moment, self.env.time_ms)?;
                    (earliest_ms, latest_ms) = (earliest_ms.min(from_ms), latest_ms.max(to_ms));
                    slot.insert((group, at)).1
                }
            };
            places.push(self.members[at].group.is_readable(key).then_some(at)?);
        }
        let machines = Vec::from_iter(places.into_iter().map(|at| &self.members[at].group.machine.apply));
        Apply::read_together(keys, &machines, database, earliest_ms..=latest_ms, each)?;
        begun.into_iter().flatten().for_each(|(_, at)| self.members[at].group.load.reads += 1);
        self.sample_keys(keys);
        Some(())
    }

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
