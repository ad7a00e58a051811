//! Lets requests wait while a leader is busy with committed entries, its own or those of its predecessor.

use pinion_io::Mono;
use pinion_state::Replies;
use pinion_state::limits::WAIT_MS_MAX;
use pinion_wal::LogIndex;

use super::{Group, Moment};

/// A leader has a backlog if a committed entry is unapplied after this many milliseconds. It is below half of
/// [`WAIT_MS_MAX`], so the leader notices before a request behind that entry is overdue.
const LAG_MS: u64 = 800;
const _: () = assert!(2 * LAG_MS < WAIT_MS_MAX);
/// A backlog extends one wait by at most this many milliseconds, because a busy group may always have one.
const EXTENSION_MS_MAX: u64 = 60_000;

#[derive(Default)]
pub(super) struct Backlog {
    /// An unapplied entry, and a time at which it was already committed.
    watched: Option<(LogIndex, Mono)>,
    /// When there last was a backlog.
    seen_at: Mono,
}

impl Backlog {
    /// When the time limit begins for a request that has waited since `since`.
    pub fn start_of_limit(&self, since: Mono) -> Mono {
        if self.seen_at <= since { since } else { self.seen_at.min(since.plus_millis(EXTENSION_MS_MAX)) }
    }

    /// The time limit began before `start` for exactly the requests that came before the returned time.
    fn began_before(&self, start: Mono) -> Mono {
        if self.seen_at < start { start } else { Mono(start.0.saturating_sub(EXTENSION_MS_MAX * 1_000_000)) }
    }
}

impl Group {
    /// Notes whether there is a backlog. Entries that wait for a full or hung disk, or for a hand-over, are none.
    #[inline]
    pub fn notice_backlog(&mut self, now: Mono, is_disk_well: impl FnOnce() -> bool) {
        if self.backlog.watched.is_some_and(|(_, since)| since.plus_millis(LAG_MS) <= now)
            && self.has_committed_own_entry()
            && !self.machine.apply.is_held()
            && is_disk_well()
        {
            self.backlog.seen_at = now;
        }
        let (applied, committed) = (self.machine.applied().index, self.node.committed());
        if self.backlog.watched.is_none_or(|(index, _)| index <= applied) {
            self.backlog.watched = (applied < committed).then_some((committed, now));
        }
    }

    /// Gives up the replies of a single server to entries that have waited too long for a full or hung disk.
    #[inline]
    pub fn give_up_stuck(
        &mut self,
        moment: &Moment<'_>,
        is_disk_well: impl FnOnce() -> bool,
        out: &mut dyn Replies,
    ) {
        let Some((_, since)) = &mut self.backlog.watched else { return };
        if moment.lock_wait_ms_max > 0
            && since.plus_millis(moment.lock_wait_ms_max.max(moment.wait_ms_max)) <= moment.mono
            && !is_disk_well()
        {
            *since = moment.mono;
            if self.commits_alone() {
                self.give_up_on_disk(out);
            }
        }
    }

    /// Whether this replica leads, and a quorum has stored the first entry of its term.
    pub(super) fn has_committed_own_entry(&self) -> bool {
        self.own_entry.is_some_and(|own| own <= self.node.committed())
    }

    /// Requests that came before this time have waited too long.
    pub(super) fn overdue_before(&self, moment: &Moment<'_>) -> Mono {
        self.backlog.began_before(Mono(moment.mono.0.saturating_sub(moment.wait_ms_max * 1_000_000)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backlog_extends_a_wait_by_at_most_a_minute() {
        let at = |seconds: u64| Mono(0).plus_millis(seconds * 1_000);
        for (seen, start) in [(5, 10), (40, 40), (500, 70)] {
            let backlog = Backlog { watched: None, seen_at: at(seen) };
            assert_eq!(backlog.start_of_limit(at(10)), at(start));
            assert!(
                backlog.began_before(at(start)) <= at(10) && at(10) < backlog.began_before(at(start + 1))
            );
        }
    }
}
