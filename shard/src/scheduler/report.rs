//! What a core tells the scheduler. A report names only the groups with news, so an idle core sends
//! little more than its name.

use std::sync::atomic::AtomicU64;
use std::sync::{Mutex, PoisonError};

use serde::{Deserialize, Serialize};

use crate::limits::NOTES_MAX;

/// Reports may be lost, so news is sent in this many rounds.
const REPEATS: u8 = 3;
/// A group without news is reported in one of this many rounds.
const REFRESH_ROUNDS: u32 = 32;

/// One page of the groups of a core.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Report {
    pub node: u64,
    pub core: u16,
    pub cores: u16,
    pub zone: String,
    pub free_bytes: u64,
    /// The groups that vote on this core and have news, or that have just ceased to lead here.
    pub groups: Vec<(u32, Option<Leading>)>,
}

/// What the leader of a group knows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Leading {
    pub term: u64,
    /// The end of its last job, in the catalog that the leader had seen.
    pub changed_ms: u64,
    pub voters: Vec<u64>,
    /// The nodes that shall vote and do not yet.
    pub joining: Vec<u64>,
    pub is_settled: bool,
    pub is_pinned: bool,
    pub pinned_leader: Option<u64>,
    pub bytes: u64,
    /// Per second, since the last round.
    pub reads: u64,
    pub writes: u64,
    pub load_median: Option<u16>,
    /// Only for a range that is too large.
    pub size_median: Option<u16>,
}

/// What a core has last reported of one group.
#[derive(Default)]
pub(crate) struct Sent {
    /// The term of the catalog's leader, whether the replica voted, and what it knew as the leader.
    last: (u64, bool, Option<Box<Leading>>),
    repeats_left: u8,
}

impl Sent {
    /// Whether the group belongs in the report of this round. Any load is news, because the scheduler
    /// takes a group that it has not heard of lately to be idle.
    pub fn is_due(&mut self, term: u64, votes: bool, leading: Option<&Leading>, turn: u32) -> bool {
        let (told_term, voted, led) = &self.last;
        let is_same = (*told_term, *voted, led.as_deref()) == (term, votes, leading);
        if !is_same {
            self.repeats_left = if votes || led.is_some() { REPEATS } else { 0 };
            self.last = (term, votes, leading.cloned().map(Box::new));
        }
        let is_due = self.repeats_left > 0
            || leading.is_some_and(|leading| leading.reads + leading.writes > 0)
            || (votes && turn.is_multiple_of(REFRESH_ROUNDS));
        self.repeats_left = self.repeats_left.saturating_sub(1);
        is_due
    }
}

/// What the cores of a node share about reports.
#[derive(Debug, Default)]
pub(crate) struct Mailbox {
    /// The term of the catalog group. Each new leader needs all groups reported again.
    pub term: AtomicU64,
    reports: Mutex<Vec<Report>>,
}

impl Mailbox {
    /// Leaves a report for core 0 of this node.
    pub fn leave(&self, report: Report) {
        let mut reports = self.reports.lock().unwrap_or_else(PoisonError::into_inner);
        if reports.len() < NOTES_MAX {
            reports.push(report);
        }
    }

    pub fn take(&self) -> Vec<Report> {
        std::mem::take(&mut self.reports.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_news_and_load_are_reported_in_every_round() {
        let mut sent = Sent::default();
        let mut rounds = |term, votes, leading: Option<&Leading>| {
            (1..=REFRESH_ROUNDS).filter(|turn| sent.is_due(term, votes, leading, *turn)).count()
        };
        let (idle, busy) = (Leading::default(), Leading { reads: 1, ..Leading::default() });
        assert_eq!(rounds(1, false, None), 0);
        assert_eq!([rounds(1, true, Some(&idle)), rounds(1, true, Some(&idle))], [4, 1]);
        assert_eq!(rounds(2, true, Some(&idle)), 4, "the catalog has a new leader");
        assert_eq!(rounds(2, true, Some(&busy)), 32);
        assert_eq!([rounds(2, false, None), rounds(2, false, None)], [3, 0]);
    }
}
