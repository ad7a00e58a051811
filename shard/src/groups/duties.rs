//! The entries that a leader logs by itself: the first entries of its group, and the safe point.

use pinion_io::Mono;
use pinion_lsm::Timestamp;
use pinion_state::catalog::GroupRecord;
use pinion_state::limits::{TICK_MS, WATCH_HOLD_MS};
use pinion_state::{CATALOG_GROUP, CLOCK_GROUP, Control, Key};
use pinion_wal::GroupId;

use super::env::Env;
use super::{Groups, Member};
use crate::group::Group;

/// The key of the catalog row that holds the layout.
const LAYOUT_KEY: &[u8] = b"layout";

/// What is left to do for one group.
#[derive(Debug)]
pub(super) struct Duties {
    safe_point: SafePoint,
    safe_point_ms: u64,
    /// Until then, an EXEC may need to know that a watched key has stayed absent.
    held_until: Mono,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SafePoint {
    /// Nothing was written since the last one.
    Idle,
    /// What was published by then is the next safe point, from `due` on.
    Marked { at: Timestamp, due: Mono },
}

impl Duties {
    pub const fn new(safe_point_ms: u64) -> Self {
        Self { safe_point: SafePoint::Idle, safe_point_ms, held_until: Mono(0) }
    }

    pub fn move_safe_point(&mut self, group: &mut Group, env: &Env) {
        let now = env.now.mono;
        let published = group.machine.apply.published();
        // Pins expire when the safe point is logged.
        let written = group.take_written() || group.machine.apply.state().pins().next().is_some();
        if group.machine.apply.lookups().watched_absent_key.take() {
            self.held_until = now.plus_millis(WATCH_HOLD_MS);
        }
        // A mark may lie above the snapshot of an earlier WATCH, but never above that of a later one.
        let next = now.plus_millis(self.safe_point_ms).max(self.held_until);
        match self.safe_point {
            SafePoint::Idle if written => {
                self.safe_point = SafePoint::Marked { at: published, due: next };
            }
            SafePoint::Marked { due, .. } if now < due => {
                group.put_back_written(written);
            }
            SafePoint::Marked { at: mark, .. } => {
                let proposed = env.propose_control(group, &Control::SafePoint { at: mark.0 });
                self.safe_point = match (proposed, written) {
                    (true, true) => SafePoint::Marked { at: published, due: next },
                    (true, false) => SafePoint::Idle,
                    // There was no timestamp for it: one is on its way, or there is no clock.
                    (false, _) => SafePoint::Marked { at: mark, due: now.plus_millis(TICK_MS) },
                };
                group.put_back_written(written && !proposed);
            }
            SafePoint::Idle => {}
        }
    }

    pub fn next_deadline(&self) -> Option<Mono> {
        match self.safe_point {
            SafePoint::Idle => None,
            SafePoint::Marked { due, .. } => Some(due),
        }
    }
}

impl Member {
    /// When the group has to see to something by itself, if its core can write. Only what can be done is due: a deadline
    /// that has passed and stays would be a turn without end.
    pub(super) fn next_duty(&self, now: Mono, time_ms: u64) -> Option<Mono> {
        let safe_point = self.duties.next_deadline().filter(|_| self.group.may_propose());
        safe_point.into_iter().chain(self.reclamation.next_deadline(&self.group, now, time_ms)).min()
    }
}

impl Groups {
    /// Does what is due for a group that leads.
    pub(super) fn perform_duties(&mut self, at: usize) {
        // Among other nodes the ticks do this.
        if !self.env.peers.has_company() {
            self.follow_members(at);
        }
        let member = &mut self.members[at];
        if !member.group.leads_ready() || member.group.id == CLOCK_GROUP || self.env.wal.writable().is_err() {
            return;
        }
        let id = member.group.id;
        member.group.is_set_up |= id != CATALOG_GROUP && member.group.knows_slots();
        if member.group.is_set_up {
            member.duties.move_safe_point(&mut member.group, &self.env);
        } else if id == CATALOG_GROUP {
            let layout = self.env.layout.to_bytes();
            let row = Control::PutRow { key: Key::new(LAYOUT_KEY), value: &layout };
            self.members[at].group.is_set_up = self.env.propose_control(&mut self.members[at].group, &row);
        } else if !member.group.has_proposed() {
            let record = self.env.current_catalog().and_then(|catalog| catalog.groups.get(&id.0));
            if let Some(own) = record.map(|record| own(id, record)) {
                self.env.propose_control(&mut self.members[at].group, &own);
            }
        }
    }
}

/// The first entry of a group. One that was created at run time owns nothing until it adopts slots.
fn own(id: GroupId, GroupRecord { slots, epoch, .. }: &GroupRecord) -> Control<'static> {
    let (first_slot, last_slot) = if slots.is_empty() { (1, 0) } else { (slots.start, slots.end - 1) };
    Control::Own { range: id.0.into(), version: *epoch, first_slot, last_slot }
}
