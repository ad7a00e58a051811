//! Runs the timestamp oracle, reports the offset of expiry time from the wall clock, and resets it.
//!
//! The oracle's time never goes back, so one start with a fast wall clock leaves it ahead for days.
//! A reset does not move the oracle's time. It changes the replicated *time shift*:
//!
//! ```text
//! expiry time = oracle's time - time shift
//! ```
//!
//! Rows, batches and timestamps use the oracle's time. The shift is applied wherever Unix time enters
//! or leaves. It is added to an absolute deadline, and to a wall clock that the oracle follows or that
//! stands in for the oracle. EXPIRETIME and the plan of a forced recovery subtract it.
//!
//! The shift is part of the [member list](pinion_state::members::Members). The catalog commits it, and the
//! leader of each group copies it into that group's configuration, like the feature level.
//!
//! | invariant | reason |
//! |---|---|
//! | timestamps and batch times never go back (T3) | a reset changes neither |
//! | a reset expires no key and revives none | stored deadlines and the time that judges them stay as they are |
//! | replicas agree on each deadline (T6, T12) | a command uses the shift of the last configuration before it in the log |
//!
//! The rejected alternative is to set the oracle's time back. Expired rows would then return unless
//! compaction had already dropped them, which differs between replicas. And a 30-second lock that
//! was taken under the wrong time would be held for the whole offset.

use crate::clock::Oracle;
use pinion_io::Mono;
use pinion_state::limits::{HEARTBEAT_TICKS, TICK_MS};
use pinion_state::{CLOCK_GROUP, Control, Now};

use super::Groups;
use crate::clock::{OFFSET_MS_MAX, Stored, shift_to};

/// Who waits for timestamps of another node looks so often whether this one keeps the clock by now, in milliseconds.
const LOOK_REMOTE_MS: u64 = 20;

/// Why a reset of expiry time was not started.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotReset {
    /// Another node has to be asked, or the same one later.
    #[error(
        "this node does not lead group 0, or cannot change it now: `pinionctl reset-time` finds the leader and retries"
    )]
    Later,
    /// No majority confirms any time, so the reset could follow a wrong clock.
    #[error(
        "the wall clocks of the nodes disagree, and no majority has the same time: correct the clocks, or start the missing nodes"
    )]
    ClocksDisagree,
}

impl Groups {
    /// The oracle's time as this core knows it, in milliseconds since 1970.
    #[must_use]
    pub const fn time_ms(&self) -> u64 {
        self.env.time_ms
    }

    /// How far expiry time is ahead of this node's wall clock, in milliseconds. It is negative when
    /// expiry time is behind. `None` on a core without the clock group, and while no oracle is heard.
    #[must_use]
    pub fn expiry_offset_ms(&self) -> Option<i64> {
        self.offset_from(self.env.now)
    }

    /// Starts to make expiry time equal to the wall clock of a majority, unless it is already within
    /// [`OFFSET_MS_MAX`]. Call it on the core that leads the catalog. Repeating the call does no harm.
    ///
    /// # Errors
    /// Why nothing was started.
    pub fn reset_expiry_time(&mut self) -> Result<(), NotReset> {
        // The wall clocks that count are those of the clock group's voters.
        let clock = &self.catalog_voters().and(self.member(CLOCK_GROUP)).ok_or(NotReset::Later)?.group;
        let (voters, votes) = (clock.configuration.voters.len(), clock.node.is_voter());
        let time_ms =
            self.oracle_time_ms().filter(|_| self.env.wal.writable().is_ok()).ok_or(NotReset::Later)?;
        if votes {
            self.env.peers.walls.note(self.env.layout.node, self.env.now);
        }
        if !self.env.peers.walls.are_a_majority(voters) {
            return Err(NotReset::Later);
        }
        let agreed = self.env.peers.walls.agreed(self.env.now, voters);
        if !self.env.peers.walls.confirm(agreed, voters) {
            return Err(NotReset::ClocksDisagree);
        }
        let shift_ms = shift_to(time_ms, agreed);
        self.change_members(|members| {
            if members.time_shift_ms.abs_diff(shift_ms) <= OFFSET_MS_MAX {
                return Ok(false);
            }
            members.time_shift_ms = shift_ms;
            Ok(true)
        })
        .map_err(|_| NotReset::Later)
    }

    /// Follows the ceilings that this node's replica of the clock group applies.
    pub(super) fn measure_time(&mut self, clock: usize) {
        let state = self.members[clock].group.machine.apply.state();
        let stored = Stored { ceiling: state.ceiling, time_ms: state.ceiling_time_ms };
        self.env.peers.gauge.note(stored, self.env.now.mono);
    }

    /// On the oracle's core: logs a large offset from the `agreed` wall clock.
    pub(super) fn report_offset(&mut self, agreed: Now) {
        let offset_ms = self.offset_from(agreed);
        if let Some(line) =
            offset_ms.and_then(|offset_ms| self.env.peers.gauge.remark(offset_ms, agreed.mono))
        {
            self.env.say(line);
        }
    }

    fn offset_from(&self, wall: Now) -> Option<i64> {
        let shift_ms = self.member(CLOCK_GROUP)?.group.configuration.members.time_shift_ms;
        Some(shift_to(self.oracle_time_ms()?, wall).saturating_sub(shift_ms))
    }

    /// On a single node, keys expire even while the disk takes no new bound. No other oracle can take over there,
    /// and the next start trusts the wall clock.
    pub(super) fn learn_time(&mut self, mut time_ms: u64) {
        if !self.env.peers.has_company() {
            time_ms = self.env.allocator.unbounded_time_ms(self.env.now.mono).unwrap_or(time_ms);
        }
        (self.env.time_ms, self.env.time_known_at) = (self.env.time_ms.max(time_ms), Some(self.env.now.mono));
    }

    /// A single node cannot elect an oracle on a full disk. Its reads go by the wall clock.
    pub(super) fn time_without_oracle(&self) -> Option<u64> {
        if self.env.peers.has_company() || self.env.wal.writable().is_ok() {
            return None;
        }
        let stored = Stored { time_ms: self.env.allocator.grant().time_ms_max, ..Stored::default() };
        let wall = self.env.now.shifted(self.env.peers.members.time_shift_ms);
        Some(stored.resume_ms(wall.wall_ms))
    }

    fn oracle_time_ms(&self) -> Option<u64> {
        let now = self.env.now.mono;
        // `TimestampAllocator::time_ms` stops until a late ceiling is renewed, which says nothing
        // about the wall clock.
        self.env.allocator.unbounded_time_ms(now).or_else(|| self.env.peers.gauge.time_ms(now))
    }

    /// Lets the oracle follow its group, and proposes the ceilings it asks for.
    pub(super) fn oversee_clock(&mut self) {
        let Some(clock) = self.position_of(CLOCK_GROUP) else { return };
        // Without other nodes, only time changes anything here while the oracle leads and its group is idle.
        let is_steady = !self.env.peers.has_company()
            && !self.env.active_groups.busy.has(clock)
            && self.oracle.as_ref().is_some_and(Oracle::leads);
        if is_steady && self.env.now.mono < self.next_clock_look {
            return;
        }
        self.next_clock_look = self.env.now.mono.plus_millis(1);
        self.measure_time(clock);
        let Some(oracle) = self.oracle.as_mut() else { return };
        let group = &mut self.members[clock].group;
        let state = group.machine.apply.state();
        let stored = Stored { ceiling: state.ceiling, time_ms: state.ceiling_time_ms };
        if !group.holds_lease(self.env.now.mono) {
            oracle.step_down();
            return;
        }
        let (walls, voters) = (&mut self.env.peers.walls, group.configuration.voters.len());
        walls.note(self.env.layout.node, self.env.now);
        let agreed = walls.agreed(self.env.now, voters);
        let now = agreed.shifted(group.configuration.members.time_shift_ms);
        if !oracle.leads() {
            // Who has not answered yet is given a moment.
            let asked = Mono(now.mono.0.saturating_sub(HEARTBEAT_TICKS as u64 * TICK_MS * 1_000_000));
            if walls.are_in_doubt(self.env.now, voters) && !group.ready_before(asked) {
                return;
            }
            oracle.lead(now, stored);
        } else if oracle.stored() != Some(stored) {
            oracle.applied(stored, true, self.env.now.mono);
        }
        if let Some(complaint) = walls.complaint(agreed) {
            self.env.say(complaint);
        }
        self.report_offset(agreed);
        self.read_time();
        if !self.may_log_ceiling() {
            return;
        }
        let Some(oracle) = self.oracle.as_mut() else { return };
        let group = &mut self.members[clock].group;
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

    /// A single node that starts on a full disk needs timestamps to end the transactions that a crash has left open.
    pub(super) fn may_log_ceiling(&self) -> bool {
        if self.env.peers.has_company() { self.env.wal.writable().is_ok() } else { self.env.wal.has_slack() }
    }

    /// When who waits for timestamps looks again. A sibling core that begins to issue them tells nobody; those of another node bring a turn.
    pub(super) fn next_look_for_time(&self) -> Mono {
        let is_remote = self.env.peers.has_company() && self.env.allocator.keeper() != self.env.layout.node.0;
        self.env.now.mono.plus_millis(if is_remote { LOOK_REMOTE_MS } else { 1 })
    }
}
