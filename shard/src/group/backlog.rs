//! Lets requests wait while a leader is busy with committed entries, its own or those of its predecessor.

use pinion_wal::{LogIndex, Mono};

use super::{Group, Moment};
use crate::planted;

/// A leader has a backlog if a committed entry is unapplied after this many milliseconds. It is below half of
/// [`WAIT_MS_MAX`](crate::limits::WAIT_MS_MAX), so the leader notices before a request behind that entry is overdue.
const LAG_MS: u64 = 800;

#[derive(Default)]
pub(super) struct Backlog {
    /// An unapplied entry, and a time at which it was already committed.
    watched: Option<(LogIndex, Mono)>,
    /// When there last was a backlog. The time limit of a waiting request starts no earlier.
    pub seen_at: Mono,
}

impl Group {
    /// Notes whether there is a backlog. Entries that wait for a full or hung disk, or for a hand-over, are none.
    #[inline]
    pub fn notice_backlog(&mut self, now: Mono, is_disk_well: impl FnOnce() -> bool) {
        if self.backlog.watched.is_some_and(|(_, since)| since.plus_millis(LAG_MS) <= now)
            && self.has_committed_own_entry()
            && !self.machine.apply.is_held()
            && is_disk_well()
            && !planted::is("backlog-looks-like-outage")
        {
            self.backlog.seen_at = now;
        }
        let (applied, committed) = (self.machine.applied().index, self.node.committed());
        if self.backlog.watched.is_none_or(|(index, _)| index <= applied) {
            self.backlog.watched = (applied < committed).then_some((committed, now));
        }
    }

    /// Whether this replica leads, and a quorum has stored the first entry of its term.
    pub(super) fn has_committed_own_entry(&self) -> bool {
        self.own_entry.is_some_and(|own| own <= self.node.committed())
    }

    /// Requests that came before this time have waited too long.
    pub(super) fn overdue_before(&self, moment: &Moment<'_>) -> Mono {
        let limit = Mono(moment.mono.0.saturating_sub(moment.wait_ms_max * 1_000_000));
        if self.backlog.seen_at < limit { limit } else { Mono(0) }
    }
}
