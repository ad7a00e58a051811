//! Decides whether a leader can answer a read of its own core at once.

use pinion_io::planted;
use pinion_state::Key;

use super::{Group, Moment};

/// What holds for all direct reads of a group, until it next changes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Visit {
    /// The time by which the group judges expiry.
    pub time_ms: u64,
    /// It is later than that if reads pass [unapplied](super::unapplied) writes.
    pub latest_ms: u64,
    /// Whether a key must have no unapplied write.
    checks_writes: bool,
    checks_claims: bool,
}

impl Visit {
    /// Whether the reads must ask [`Group::is_readable`] for each of their keys.
    #[inline]
    pub const fn checks_keys(&self) -> bool {
        self.checks_writes || self.checks_claims
    }
}

impl Group {
    /// Begins direct reads. If they `follow_writes` of their connection that are not durable, they take effect after
    /// everything that the log has now.
    pub fn visit(
        &mut self,
        epoch: u64,
        follow_writes: bool,
        moment: &Moment<'_>,
        time_ms: u64,
    ) -> Option<Visit> {
        let serves = self.state.refusal().or_else(|| self.elsewhere()).is_none()
            && self.knows_locks()
            && self.machine.apply.state().tenure.serves(epoch)
            && (!follow_writes || self.pending.is_empty());
        let is_current = self.may_read(moment.mono) && self.knows_enough(moment.mono, moment);
        (serves && (is_current || planted::is("local-read-without-lease"))).then(|| {
            self.raise_served(self.machine.apply.published());
            let earliest_ms = self.read_time(time_ms);
            Visit {
                time_ms: earliest_ms,
                latest_ms: self.time_past_lag(time_ms).unwrap_or(earliest_ms),
                checks_writes: follow_writes && self.has_proposed() || self.hides_durable_writes(moment),
                checks_claims: self.has_claims(),
            }
        })
    }

    /// Whether the published row of a key is the one that a direct read must see.
    pub fn is_readable(&mut self, visit: &Visit, key: &Key<'_>) -> bool {
        let position = key.position().0;
        !(visit.checks_claims && self.is_claimed(position, false)
            || visit.checks_writes && self.has_unapplied_write(position))
    }
}
