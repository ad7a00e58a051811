//! The entries that a leader proposes by itself.

use pinion_io::Mono;
use pinion_lsm::Timestamp;
use pinion_state::{BatchBuf, BatchBuilder, Control, Kind, Origin, RangeId, Stamp};
use pinion_wal::GroupId;

use super::{Group, Moment};

impl Group {
    /// A timestamp for a control of the leader itself.
    pub fn stamps_for_control(&self, moment: &Moment<'_>) -> Option<(Timestamp, u64)> {
        if !self.leads_ready() {
            return None;
        }
        self.take_stamps(moment, 1, Mono(0)).ok()
    }

    /// The highest timestamp proposed here.
    pub const fn proposed_to(&self) -> Timestamp {
        self.last_stamp
    }

    /// Proposes a control at `base`. Answers whether it was proposed.
    pub fn propose_control(&mut self, control: &Control<'_>, base: Timestamp, time_ms: u64) -> bool {
        let time_ms = time_ms.max(self.last_time_ms).max(self.served_time_ms);
        let entry = control_batch(control, self.id, base, time_ms);
        let is_proposed = self.propose_entry(entry.into(), None, base.plus(1), time_ms).is_ok();
        // A range is paused until the other nodes have applied these.
        if is_proposed && matches!(control, Control::HandOver { .. } | Control::Catalog { .. }) {
            self.node.announce_commit();
        }
        is_proposed
    }

    /// Proposes a batch that changes keys. If a transaction has locked one of them, the batch waits in
    /// the gate. Returns the last timestamp proposed so far, unless the batch was dropped.
    pub fn propose_maintenance(&mut self, mut batch: BatchBuf, moment: &Moment<'_>) -> Option<Timestamp> {
        if !self.leads_ready() || !batch.is_allowed_at(self.configuration.members.level) {
            return None;
        }
        // A batch that claims no key would pass that lock.
        if self.is_locked_for_step() {
            return None;
        }
        if self.is_locked(&batch) {
            return self.hold_own_batch(batch, moment.mono).then_some(self.last_stamp);
        }
        let count = u64::from(batch.count());
        let (base, time_ms) = self.take_stamps(moment, count, Mono(0)).ok()?;
        let stamp = Stamp { base, time_ms, range: RangeId(u64::from(self.id.0)), range_version: 1 };
        batch.stamp_at(self.configuration.members.level, &stamp);
        self.propose_entry(batch.into_bytes().into(), None, base.plus(count), time_ms).ok()?;
        self.written = true;
        Some(self.last_stamp)
    }
}

/// A batch of one control, stamped.
fn control_batch(control: &Control<'_>, group: GroupId, base: Timestamp, time_ms: u64) -> Vec<u8> {
    let mut builder = BatchBuilder::default();
    builder.push_control(control);
    let mut batch = builder.finish(Kind::Control, Origin::default());
    batch.stamp(&Stamp { base, time_ms, range: RangeId(u64::from(group.0)), range_version: 1 });
    batch.into_bytes()
}
