//! What the leader of a group sees to by itself: who owns what, how old reads may be, what the tables hold, and, for the
//! clock group, the ceiling.

use pinion_wal::Mono;

use super::{Groups, Member};
use crate::catalog::GroupRecord;
use crate::clock::Stored;
use crate::consensus::storage::LogPoint;
use crate::limits::{HEARTBEAT_TICKS, TICK_MS, WATCH_HOLD_MS};
use crate::{
    BatchBuilder, CATALOG_GROUP, CLOCK_GROUP, Control, FIRST_DATA_GROUP, GroupId, Key, Kind, Origin, RangeId,
    Stamp, Timestamp,
};

/// The key of the catalog row that holds the layout.
const LAYOUT_KEY: &[u8] = b"layout";
/// Who waits for timestamps of another node looks so often whether this one keeps the clock by now, in milliseconds.
const LOOK_ABROAD_MS: u64 = 20;
/// Below so many bytes a memtable is too small for a table, which costs three syncs and a part in a compaction.
const SMALL_BYTES: u64 = 256 << 10;
/// Copies for the sake of such memtables take about this part of the log at most.
const REWRITTEN_PART: u64 = 8;

/// What is left to do for one group.
#[derive(Debug)]
pub(super) struct Duties {
    safe_point: SafePoint,
    safe_point_ms: u64,
    /// Until then, an EXEC may need to know that a watched key has stayed absent.
    held_until: Mono,
    /// Somebody asked for a flush while one was under way.
    pub flushes_again: bool,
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
        Self { safe_point: SafePoint::Idle, safe_point_ms, held_until: Mono(0), flushes_again: false }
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
        if !self.group.keeps_keys() {
            return safe_point;
        }
        let collect = self.group.may_propose().then(|| self.collector.next_deadline(&self.group)).flatten();
        let upkeep = [self.next_sweep(now, time_ms), self.reclaimer.next_deadline(&self.group.machine.apply)];
        [safe_point, collect].into_iter().chain(upkeep).flatten().min()
    }

    /// Up to where tables hold what the log was not told yet that they do. A replica that is behind may still ask for what is kept for
    /// it.
    pub(super) fn truncatable(&self) -> Option<LogPoint> {
        let tree = self.group.machine.apply.tree();
        if tree.flushed_index() <= self.flushed || self.group.state.is_installing() {
            return None;
        }
        let (flushed, kept) = (tree.flushed(), self.group.node.prev());
        let first = if kept.index < flushed.index {
            kept
        } else {
            LogPoint { index: flushed.index, term: flushed.term }
        };
        (first.index > self.flushed).then_some(first)
    }
}

impl Groups {
    /// Does what is due for a group that leads.
    pub(super) fn perform_duties(&mut self, at: usize) {
        // Among other nodes the ticks do this.
        if !self.peers.has_company() {
            self.follow_members(at);
        }
        let member = &mut self.members[at];
        if !member.group.leads_ready() || member.group.id == CLOCK_GROUP || self.wal.writable().is_err() {
            return;
        }
        let id = member.group.id;
        member.group.is_set_up |= id != CATALOG_GROUP && member.group.knows_slots();
        if member.group.is_set_up {
            self.move_safe_point(at);
            if id >= FIRST_DATA_GROUP {
                self.collect_garbage(at);
            }
        } else if id == CATALOG_GROUP {
            let layout = self.layout.to_bytes();
            let row = Control::PutRow { key: Key::new(LAYOUT_KEY), value: &layout };
            self.members[at].group.is_set_up = self.propose_control(at, &row);
        } else if !member.group.has_proposed() {
            let record = self.current_catalog().and_then(|catalog| catalog.groups.get(&id.0));
            if let Some(own) = record.map(|record| own(id, record)) {
                self.propose_control(at, &own);
            }
        }
    }

    /// Does the background work that followers have too.
    pub(super) fn keep_up(&mut self, at: usize) {
        if self.members[at].group.keeps_keys() && self.wal.writable().is_ok() {
            self.sweep(at);
            self.reclaim_space(at);
        }
    }

    fn move_safe_point(&mut self, at: usize) {
        let now = self.now.mono;
        let member = &mut self.members[at];
        let published = member.group.machine.apply.published();
        // Pins expire when the safe point is logged.
        let written =
            member.group.take_written() || member.group.machine.apply.state().pins().next().is_some();
        if member.group.machine.apply.lookups().watched_absent_key.take() {
            member.duties.held_until = now.plus_millis(WATCH_HOLD_MS);
        }
        // A mark may lie above the snapshot of an earlier WATCH, but never above that of a later one.
        let next = now.plus_millis(member.duties.safe_point_ms).max(member.duties.held_until);
        match member.duties.safe_point {
            SafePoint::Idle if written => {
                member.duties.safe_point = SafePoint::Marked { at: published, due: next };
            }
            SafePoint::Marked { due, .. } if now < due => {
                member.group.put_back_written(written);
            }
            SafePoint::Marked { at: mark, .. } => {
                let proposed = self.propose_control(at, &Control::SafePoint { at: mark.0 });
                let member = &mut self.members[at];
                member.duties.safe_point = match (proposed, written) {
                    (true, true) => SafePoint::Marked { at: published, due: next },
                    (true, false) => SafePoint::Idle,
                    // There was no timestamp for it: one is on its way, or there is no clock.
                    (false, _) => SafePoint::Marked { at: mark, due: now.plus_millis(TICK_MS) },
                };
                member.group.put_back_written(written && !proposed);
            }
            SafePoint::Idle => {}
        }
    }

    /// Proposes a control under a timestamp of its own. Answers whether it was proposed.
    pub(super) fn propose_control(&mut self, at: usize, control: &Control<'_>) -> bool {
        let moment =
            super::moment(&self.options, &self.word, &self.fetched, &self.peers, self.now.mono, None);
        let group = &mut self.members[at].group;
        let Some((base, time_ms)) = group.stamps_for_control(&moment) else { return false };
        group.propose_control(control, base, time_ms)
    }

    /// Lets the oracle follow its group, and proposes the ceilings it asks for.
    pub(super) fn oversee_clock(&mut self) {
        let Some(clock) = self.position_of(CLOCK_GROUP) else { return };
        self.measure_time(clock);
        let Some(oracle) = self.oracle.as_mut() else { return };
        let group = &mut self.members[clock].group;
        let state = group.machine.apply.state();
        let stored = Stored { ceiling: state.ceiling, time_ms: state.ceiling_time_ms };
        if !group.holds_lease(self.now.mono) {
            oracle.step_down();
            return;
        }
        let (walls, voters) = (&mut self.peers.walls, group.configuration.voters.len());
        walls.note(self.layout.node, self.now);
        let agreed = walls.agreed(self.now, voters);
        let now = agreed.shifted(group.configuration.members.time_shift_ms);
        if !oracle.leads() {
            // Who has not answered yet is given a moment.
            let asked = Mono(now.mono.0.saturating_sub(HEARTBEAT_TICKS as u64 * TICK_MS * 1_000_000));
            if walls.are_in_doubt(self.now, voters) && !group.ready_before(asked) {
                return;
            }
            oracle.lead(now, stored);
        } else if oracle.stored() != Some(stored) {
            oracle.applied(stored, true, self.now.mono);
        }
        if let Some(complaint) = walls.complaint(agreed) {
            self.say(complaint);
        }
        self.report_offset(agreed);
        self.read_time();
        let Some(oracle) = self.oracle.as_mut() else { return };
        let group = &mut self.members[clock].group;
        if self.wal.writable().is_err() {
            return;
        }
        let Some(due) = oracle.turn(now, group.lease.end()) else { return };
        // One that was proposed before the lease was lost and won again may be on its way still.
        let at = due.ceiling.max(group.proposed_to().plus(1));
        let ceiling = Control::Ceiling { ceiling: at.0, time_ms: due.time_ms };
        if group.propose_control(&ceiling, at, due.proposed_ms()) {
            self.mark(clock);
        } else {
            oracle.proposal_lost();
        }
    }

    /// When who waits for timestamps looks again. A sibling core that begins to issue them tells nobody; those of another node bring a turn.
    pub(super) fn next_look_for_time(&self) -> Mono {
        let is_abroad = self.peers.has_company() && self.word.keeper() != self.layout.node.0;
        self.now.mono.plus_millis(if is_abroad { LOOK_ABROAD_MS } else { 1 })
    }

    /// Seals memtables that are large or hold the log back, and tells the log what the tables hold.
    pub(super) fn oversee_space(&mut self) {
        for number in 0..self.attention.busy.len() {
            let at = self.attention.busy.get(number);
            let member = &mut self.members[at];
            if member.group.state.is_installing() {
                continue;
            }
            if let Some(LogPoint { index, term }) = member.truncatable() {
                member.flushed = index;
                self.wal.append_first(member.group.id, index.next(), term);
            }
            let withholds_space =
                !member.group.state.is_stopped() && member.group.machine.apply.follow_flushes();
            let tree = member.group.machine.apply.tree();
            if !member.is_sealing()
                && (std::mem::take(&mut member.duties.flushes_again) || tree.should_seal() || withholds_space)
            {
                self.request_seal(at);
            }
        }
        self.seal_the_largest();
        self.free_the_oldest_segment();
    }

    /// When the log has grown beyond what it may keep.
    fn free_the_oldest_segment(&mut self) {
        if let Some((id, error)) = self.wal.take_rewrite_error() {
            self.say(format!(
                "entries of group {id} cannot be read from the log: {error}; it grows until tables have them; check the disk"
            ));
        }
        let holders = self.wal.needs_truncation();
        let mut stuck = !holders.is_empty();
        for group in holders {
            let Some(at) = self.position_of(group) else { continue };
            if self.keeps_for_snapshot(at) || self.drop_oldest_evicted(at) {
                stuck = false;
                continue;
            }
            let member = &self.members[at];
            // What tables hold already stays for a replica that is behind: another flush would not free it.
            let frees = member.group.machine.apply.tree().flushed_index() <= member.flushed;
            if !member.group.state.is_stopped() && frees && !member.group.machine.apply.is_held() {
                stuck = false;
                if self.is_worth_rewriting(at) {
                    self.wal.rewrite(group);
                } else {
                    self.wal.cancel_rewrite(group);
                    self.request_seal(at);
                }
            }
        }
        // Who does not apply does not truncate: its entries are copied out of the oldest segment. That fills one segment at
        // most, and one that others filled must have come before: however much it holds, copying never feeds itself.
        let started = self.wal.metrics().segments_started;
        if stuck && started >= self.rewrote_at + 2 {
            self.rewrote_at = started;
            self.wal.rewrite_oldest();
        }
    }

    /// Whether a group that holds the oldest segment has so few rows that its entries are better copied forward than made a tiny table.
    /// It is flushed all the same once its copies have cost as much, or when the log has gone on by a segment meanwhile.
    fn is_worth_rewriting(&self, at: usize) -> bool {
        let (member, wal) = (&self.members[at], &self.options.wal);
        let share_bytes = wal.retained_bytes_max / REWRITTEN_PART / self.members.len() as u64;
        let row_bytes = member.group.machine.apply.tree().active_bytes() as u64;
        let cost_bytes = row_bytes.max(self.wal.rewrite_cost_bytes(member.group.id));
        row_bytes > 0
            && cost_bytes <= share_bytes.min(SMALL_BYTES)
            && !member.is_sealing()
            && self.wal.writable().is_ok()
            && self.wal.retained_bytes() <= wal.retained_bytes_max + wal.segment_bytes
    }

    /// Seals the largest active memtable while those that are not on their way to tables take half of the budget: the
    /// other half is for what is on its way, and for what comes meanwhile.
    fn seal_the_largest(&mut self) {
        let half = self.engine.memtable_bytes_max() / 2;
        if self.engine.memtable_bytes() < half {
            return;
        }
        let grow = self.members.iter().enumerate().filter(|(_, member)| !member.is_sealing());
        let sizes = grow.map(|(at, member)| (member.group.machine.apply.tree().active_bytes(), at));
        let (sum, largest) =
            sizes.fold((0, (0, 0)), |(sum, largest), size| (sum + size.0, largest.max(size)));
        if sum >= half {
            self.request_seal(largest.1);
        }
    }

    /// Asks every group to flush its memtable, at its next entry boundary.
    pub fn flush(&mut self) {
        for at in 0..self.members.len() {
            self.members[at].duties.flushes_again = self.members[at].is_sealing();
            self.request_seal(at);
        }
    }

    pub(super) fn request_seal(&mut self, at: usize) {
        let member = &mut self.members[at];
        if member.group.state.is_installing() {
            return;
        }
        let apply = &member.group.machine.apply;
        // Within an entry there may be rows to write out although none was applied whole.
        let something = apply.applied().0 > apply.tree().flushed_index() || apply.tree().active_bytes() > 0;
        if !member.is_sealing() && something {
            member.group.machine.apply.request_seal();
            self.mark(at);
        }
    }
}

/// The first entry of a group. One that was created at run time owns nothing until it adopts slots.
fn own(id: GroupId, GroupRecord { slots, epoch, .. }: &GroupRecord) -> Control<'static> {
    let (first_slot, last_slot) = if slots.is_empty() { (1, 0) } else { (slots.start, slots.end - 1) };
    Control::Own { range: id.0.into(), version: *epoch, first_slot, last_slot }
}

/// A batch of one control, stamped.
pub(crate) fn control_batch(control: &Control<'_>, group: GroupId, base: Timestamp, time_ms: u64) -> Vec<u8> {
    let mut builder = BatchBuilder::default();
    builder.push_control(control);
    let mut batch = builder.finish(Kind::Control, Origin::default());
    batch.stamp(&Stamp { base, time_ms, range: RangeId(u64::from(group.0)), range_version: 1 });
    batch.into_bytes()
}
