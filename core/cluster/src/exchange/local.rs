//! Gives the coordinator direct access to the groups of its core.

use std::rc::{Rc, Weak};

use pinion_lsm::Timestamp;
use pinion_shard::Groups;
use pinion_state::operation::Operation;
use pinion_state::transaction::{
    AppendedRows, LentRows, Link, LocalGroups, RECORD_KEYSPACE, Request, TransactionId,
};
use pinion_state::{BatchBuilder, Origin};
use pinion_wal::GroupId;

use super::{Collector, Context, Exchange};

struct Local<'a, C: Collector> {
    state: &'a mut Exchange,
    groups: &'a mut Groups,
    collector: &'a mut C,
    recipient_of: fn(u32) -> C::Recipient,
}

impl<C: Collector> Context<'_, C> {
    /// See [`Link::run_errands`]. `recipient_of` takes the ticket of a request.
    pub fn run_errands(&mut self, link: &Link, recipient_of: fn(u32) -> C::Recipient) -> bool {
        let groups = &mut *self.owner;
        link.run_errands(&mut Local { state: self.state, groups, collector: self.collector, recipient_of })
    }
}

impl<C: Collector> LocalGroups for Local<'_, C> {
    fn leads(&self, group: GroupId) -> bool {
        self.groups.leads(group).is_some()
    }

    fn lend_rows(&mut self, group: GroupId, fetch: Operation<'_>) -> Weak<LentRows> {
        self.groups.lend_rows(group, fetch)
    }

    fn extend_lock(&mut self, group: GroupId, id: &TransactionId, position: u64) -> Option<u64> {
        self.groups.extend_lock(group, id, position)
    }

    fn note_appended(&mut self, group: GroupId, id: &TransactionId, rows: AppendedRows) {
        self.groups.note_appended(group, id, rows);
    }

    fn let_pass(&mut self, group: GroupId, id: &TransactionId) {
        self.groups.let_pass(group, id);
    }

    fn passed_rows(&self, group: GroupId, id: &TransactionId) -> Vec<Rc<AppendedRows>> {
        self.groups.passed_rows(group, id)
    }

    fn commits_alone(&self, group: GroupId) -> bool {
        self.groups.commits_alone(group)
    }

    fn append(
        &mut self,
        &Request { group, epoch, ref operation, ticket, .. }: &Request,
    ) -> Option<Timestamp> {
        let flight = self.collector.flights().start(Some(group));
        self.collector.flights().join(flight, (self.recipient_of)(ticket));
        self.collector.counters().batches += 1;
        let mut builder =
            BatchBuilder::reuse(self.state.spare.take()).in_keyspace(RECORD_KEYSPACE).in_epoch(epoch);
        builder.push_operation(operation.as_operation());
        let record = builder.take(Origin { node: self.state.node, core: self.state.core, slot: flight });
        self.state.parked.note_batch(group, record.as_bytes());
        self.groups.append_record(group, record, self.collector)
    }
}
