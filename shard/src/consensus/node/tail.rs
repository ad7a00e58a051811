//! The end of a log, passed from a replica that does not campaign to one that lacks it.
//!
//! A replica without rows refuses its vote to a shorter log, and cannot lead by its own. With the third of three voters gone nobody would
//! ever be elected. So it adds to the refusal of a pre-vote the entries that follow the last one of who asked.
//!
//! | what Raft rests on | why it still holds |
//! |---|---|
//! | a log is the beginning of one that a leader had | entries are taken only behind the last one, if the other log has that too; none is replaced |
//! | a leader counts only copies that were confirmed in its term | nothing is confirmed to anybody |
//! | a vote is given for the log that was asked for | a candidate takes nothing, and a pre-candidate begins anew |
//! | who campaigns is one configuration behind its log at most | no change is taken behind one that is not known to be committed |
//!
//! Who ends in an entry that the other lacks gets nothing, nor does who needs entries that have left its memory.

use pinion_wal::{LogIndex, Term};
use raft::eraftpb::{Entry, EntryType, Message, MessageType};
use raft::{GetEntriesContext, StateRole};

use super::Node;
use crate::consensus::storage::LogPoint;
use crate::limits::FRAME_ENTRIES_MAX;
use crate::planted;

/// Entries that came with the refusal of a pre-vote.
pub(super) struct Tail {
    /// That of who refused: no entry has a higher one.
    term: Term,
    /// What they follow.
    behind: LogPoint,
    entries: Vec<Entry>,
    /// What who refused knows to be committed.
    committed: LogIndex,
}

impl Tail {
    /// Takes them out of a message that was checked.
    pub fn take_from(message: &mut Message) -> Option<Self> {
        (is_refusal(message) && !message.entries.is_empty()).then(|| Self {
            term: Term(message.term),
            behind: point_of(message),
            committed: LogIndex(message.commit),
            entries: message.take_entries().into(),
        })
    }
}

pub(super) fn is_refusal(message: &Message) -> bool {
    message.get_msg_type() == MessageType::MsgRequestPreVoteResponse && message.reject
}

/// The last entry of who asks for a vote, or the one before the entries of a message.
pub(super) const fn point_of(message: &Message) -> LogPoint {
    LogPoint { index: LogIndex(message.index), term: Term(message.log_term) }
}

fn is_change(entry: &Entry) -> bool {
    entry.entry_type != EntryType::EntryNormal
}

impl Node {
    /// Adds what follows `behind` here, as much as an append would carry, to the refusal that was written after `before` other messages.
    pub(super) fn give_tail(&mut self, behind: LogPoint, before: usize) {
        // Until the next Ready the cache may hold entries that a leader has replaced.
        let is_cache_current = self.raw.raft.raft_log.unstable_entries().is_empty();
        if !is_cache_current || self.term_of(behind.index) != Some(behind.term) {
            return;
        }
        let (mut entries, mut bytes) = (Vec::new(), 0);
        let following = (behind.index.0 + 1..).map_while(|index| self.raw.store().entry(LogIndex(index)));
        for entry in following.take(FRAME_ENTRIES_MAX) {
            bytes += entry.data.len() as u64;
            if bytes > self.raw.raft.max_msg_size && !entries.is_empty() {
                break;
            }
            entries.push(entry.clone());
        }
        if let Some(refusal) = self.raw.raft.msgs.get_mut(before).filter(|answer| is_refusal(answer)) {
            (refusal.index, refusal.log_term) = (behind.index.0, behind.term.0);
            refusal.entries = entries.into();
        }
    }

    /// Appends as much of a tail as the rules of the module page allow.
    pub(super) fn take_tail(&mut self, mut tail: Tail) {
        let has_no_leader = self.leader().is_none() && self.raw.raft.state != StateRole::Candidate;
        if !has_no_leader || tail.term != self.term() || tail.behind != self.last() {
            return;
        }
        // Up to there both logs are alike.
        let committed = tail.committed.min(tail.behind.index).max(self.committed());
        let log = &self.raw.raft.raft_log;
        let Ok(open) = log.entries(committed.0 + 1, None, GetEntriesContext::empty(false)) else { return };
        let mut changes = open.iter().filter(|entry| is_change(entry)).count();
        let second = tail.entries.iter().position(|entry| {
            changes += usize::from(is_change(entry));
            is_change(entry) && changes > 1
        });
        tail.entries.truncate(second.unwrap_or(usize::MAX));
        if !tail.entries.is_empty() {
            self.step_down();
            self.raw.raft.raft_log.commit_to(committed.0);
            self.raw.raft.raft_log.append(&tail.entries);
            // The next pre-vote fetches more entries, or wins. A silent replica may have confirmed a lease.
            let may_campaign =
                self.is_voter() && !self.is_only_voter() && !self.abstains && !self.is_silent();
            if may_campaign && !planted::is("tail-awaits-timeout") {
                self.campaign();
            }
        }
    }
}
