//! The end of a log, passed from a replica that cannot lead to a candidate that lacks it.
//!
//! A replica without rows refuses its vote to an older log, and does not campaign. With the third of three
//! voters gone, nobody would be elected. So its refusal of a pre-vote carries the entries that the candidate lacks.
//!
//! | what Raft rests on | why it still holds |
//! |---|---|
//! | a log is a prefix of one that a leader had | entries are taken only after an entry that both logs have |
//! | no committed entry is lost | only a log that ends in a later term replaces entries, and its leader had all committed ones |
//! | a leader may rely on what a follower has confirmed | a candidate raises its term before it replaces an entry |
//! | a vote is given for the log that was asked for | a candidate takes nothing, and a pre-candidate begins anew |
//! | a candidate is at most one configuration behind its log | no change is taken after one that is not known to be committed |
//!
//! The sender reads evicted entries back from its log, and then answers the same pre-vote again.

use pinion_state::limits::FRAME_ENTRIES_MAX;
use pinion_wal::{LogIndex, Term};
use raft::eraftpb::{Entry, EntryType, Message, MessageType};
use raft::{GetEntriesContext, StateRole, Storage};

use super::Node;
use crate::consensus::storage::LogPoint;

/// Entries that came with the refusal of a pre-vote.
pub(super) struct Tail {
    from: u64,
    /// That of who refused: no entry has a higher one.
    term: Term,
    /// The term of the sender's last entry. Releases before 0.3 send 0.
    last_term: Term,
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
            from: message.from,
            term: Term(message.term),
            last_term: Term(message.reject_hint),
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
const fn point_of(message: &Message) -> LogPoint {
    LogPoint { index: LogIndex(message.index), term: Term(message.log_term) }
}

fn is_change(entry: &Entry) -> bool {
    entry.entry_type != EntryType::EntryNormal
}

impl Node {
    /// Adds the entries that a candidate lacks, as many as an append would carry, to the refusal that was written
    /// after `before` other messages.
    pub(super) fn give_tail(&mut self, request: Message, before: usize) {
        let (last, shared) = (point_of(&request), LogIndex(request.commit.max(request.reject_hint)));
        let (log, own) = (&self.raw.raft.raft_log, self.last());
        let (index, term) = log.find_conflict_by_term(last.index.min(own.index).0, last.term.0);
        // Without an entry of the candidate's last term, only the candidate knows which entries are shared.
        let index = if term == Some(last.term.0) { LogIndex(index) } else { shared };
        // Until the next Ready the cache may hold entries that a leader has replaced.
        let Some(term) = self.term_of(index).filter(|_| log.unstable_entries().is_empty()) else { return };
        let behind = LogPoint { index, term };
        if (own.term, own.index) <= (last.term, last.index) {
            return;
        }
        let end = own.index.0.min(index.0 + FRAME_ENTRIES_MAX as u64) + 1;
        let (bytes_max, context) = (self.raw.raft.max_msg_size, GetEntriesContext::empty(false));
        let Ok(entries) = self.raw.store().entries(index.0 + 1, end, bytes_max, context) else {
            self.unserved = Some(Box::new((request, index.next())));
            return;
        };
        if let Some(refusal) = self.raw.raft.msgs.get_mut(before).filter(|answer| is_refusal(answer)) {
            (refusal.index, refusal.log_term) = (behind.index.0, behind.term.0);
            (refusal.entries, refusal.reject_hint) = (entries.into(), own.term.0);
        }
    }

    /// Asks one replica for the entries after `shared`, because the logs diverge beyond the part that it has sent.
    fn ask_for_tail(&mut self, to: u64, shared: LogIndex) {
        let (LogPoint { index, term }, raft) = (self.last(), &mut self.raw.raft);
        let request = Message {
            msg_type: MessageType::MsgRequestPreVote,
            from: raft.id,
            to,
            term: raft.term + 1,
            index: index.0,
            log_term: term.0,
            reject_hint: shared.0,
            ..Message::default()
        };
        raft.msgs.push(request);
    }

    /// Appends as much of another replica's tail as is safe, if this replica knows no leader.
    pub(super) fn take_tail(&mut self, mut tail: Tail) {
        let has_no_leader = self.leader().is_none() && self.raw.raft.state != StateRole::Candidate;
        if !has_no_leader
            || tail.term > self.term()
            || self.term_of(tail.behind.index) != Some(tail.behind.term)
        {
            return;
        }
        let log = &self.raw.raft.raft_log;
        let known = tail.entries.iter().take_while(|entry| log.match_term(entry.index, entry.term)).count();
        let shared =
            tail.entries.drain(..known).next_back().map_or(tail.behind.index, |entry| LogIndex(entry.index));
        let replaces = shared < self.last().index;
        let may_replace = tail.last_term > self.last().term;
        if shared < self.committed() || (replaces && !may_replace) {
            return;
        }
        let committed = tail.committed.min(shared).max(self.committed());
        if replaces && tail.entries.is_empty() && committed == self.committed() {
            return self.ask_for_tail(tail.from, shared);
        }
        let Ok(open) = log.slice(committed.0 + 1, shared.0 + 1, None, GetEntriesContext::empty(false)) else {
            return;
        };
        let mut changes = open.iter().filter(|entry| is_change(entry)).count();
        let second = tail.entries.iter().position(|entry| {
            changes += usize::from(is_change(entry));
            is_change(entry) && changes > 1
        });
        tail.entries.truncate(second.unwrap_or(usize::MAX));
        if !tail.entries.is_empty() || committed > self.committed() {
            self.step_down();
            if replaces && !tail.entries.is_empty() {
                self.hear_of(Term(self.term().0 + 1));
            }
            let term = self.term_of(shared).expect("both logs have this entry");
            self.raw.raft.raft_log.maybe_append(shared.0, term.0, committed.0, &tail.entries);
            // The next pre-vote fetches more entries, or wins. A silent replica may have confirmed a lease.
            let may_campaign =
                self.is_voter() && !self.is_only_voter() && !self.abstains && !self.is_silent();
            if may_campaign {
                self.campaign();
            }
        }
    }
}
