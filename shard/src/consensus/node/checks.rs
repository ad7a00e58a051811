//! What a message must satisfy before `raft` may see it: each check stands for a panic inside that crate.

use pinion_wal::LogIndex;
use raft::RawNode;
use raft::eraftpb::{Entry, Message, MessageType};

use super::tail::is_refusal;
use crate::consensus::storage::EntryCache;

/// Why a message was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Misuse {
    /// It is meant for another replica.
    #[error("the message is addressed to another replica")]
    WrongReceiver,
    /// Its sender is not a member of the group, or is this replica.
    #[error("the sender is not another member of the group")]
    WrongSender,
    /// A kind that only a replica sends to itself, or a snapshot, which travels beside Raft.
    #[error("messages of this kind do not travel between replicas")]
    Local,
    /// A message of a peer without a term, or with one that no elections lead to.
    #[error("the message has no term that can be")]
    NoTerm,
    /// Its entries have gaps, terms that fall, or terms above the sender's.
    #[error("the entries of the message are not contiguous")]
    Entries,
    /// It contradicts an entry that is committed here.
    #[error("the message contradicts a committed entry")]
    Committed,
    /// It confirms entries that this leader never had.
    #[error("the message confirms entries beyond the end of this log")]
    Beyond,
    /// A leader relies on entries that this replica has confirmed, and does not have.
    #[error("entries that this replica has confirmed are not in its log")]
    Forgotten,
    /// `raft` had no use for it.
    #[error("the message came too late or too early")]
    Ignored,
}

pub(super) fn check(raw: &RawNode<EntryCache>, message: &Message) -> Result<(), Misuse> {
    let raft = &raw.raft;
    if message.to != raft.id {
        return Err(Misuse::WrongReceiver);
    }
    // Who has not applied the last configuration does not know everybody who may lead it or ask for its vote. Whoever answers was asked.
    let asks = [
        MessageType::MsgAppend,
        MessageType::MsgHeartbeat,
        MessageType::MsgRequestVote,
        MessageType::MsgRequestPreVote,
    ];
    let known = asks.contains(&message.get_msg_type()) || raft.prs().get(message.from).is_some();
    if message.from == raft.id || message.from == 0 || !known {
        return Err(Misuse::WrongSender);
    }
    let last = raft.raft_log.last_index();
    let stale = message.term < raft.term;
    match message.get_msg_type() {
        MessageType::MsgAppend => {
            check_term(raw, message)?;
            check_entries(message)?;
            if !stale {
                check_append(raw, message)?;
            }
        }
        MessageType::MsgHeartbeat => {
            check_term(raw, message)?;
            if !stale && message.commit > last {
                return Err(Misuse::Forgotten);
            }
        }
        MessageType::MsgAppendResponse | MessageType::MsgHeartbeatResponse => {
            check_term(raw, message)?;
            let is_beyond = message.index.max(message.reject_hint) > last;
            if is_beyond && raft.state == raft::StateRole::Leader && message.term == raft.term {
                return Err(Misuse::Beyond);
            }
            // Who led before a crash may have sent what its own disk never got, and a follower may know of a later leader's commits.
            if !stale && (is_beyond || message.commit > last) {
                return Err(Misuse::Ignored);
            }
        }
        _ if is_refusal(message) && !message.entries.is_empty() => {
            check_term(raw, message)?;
            check_entries(message)?;
        }
        MessageType::MsgRequestVote
        | MessageType::MsgRequestVoteResponse
        | MessageType::MsgRequestPreVote
        | MessageType::MsgRequestPreVoteResponse
        | MessageType::MsgTimeoutNow => check_term(raw, message)?,
        _ => return Err(Misuse::Local),
    }
    Ok(())
}

/// No group comes so far by elections, and counting on from here never overflows.
const TERM_MAX: u64 = 1 << 55;
/// No replica misses so many elections. Without this bound one message could use up all terms.
pub(super) const TERM_LEAP_MAX: u64 = 1 << 32;

/// Whether elections can have led to `term`. Who has no entry yet cannot tell how old its group is.
pub(super) fn is_plausible(raw: &RawNode<EntryCache>, term: u64) -> bool {
    let is_near = term <= raw.raft.term + TERM_LEAP_MAX || raw.raft.raft_log.last_index() == 0;
    (1..=TERM_MAX).contains(&term) && is_near
}

fn check_term(raw: &RawNode<EntryCache>, message: &Message) -> Result<(), Misuse> {
    if is_plausible(raw, message.term) { Ok(()) } else { Err(Misuse::NoTerm) }
}

fn check_entries(message: &Message) -> Result<(), Misuse> {
    // `raft` answers term 0 for an index it does not have: an entry of that term would match any hole.
    if (message.index == 0) != (message.log_term == 0) {
        return Err(Misuse::Entries);
    }
    let mut index = message.index;
    let mut term = message.log_term;
    for entry in message.entries.iter() {
        let follows = Some(entry.index) == index.checked_add(1);
        if !follows || entry.term == 0 || entry.term < term || entry.term > message.term {
            return Err(Misuse::Entries);
        }
        index = entry.index;
        term = entry.term;
    }
    Ok(())
}

fn check_append(raw: &RawNode<EntryCache>, message: &Message) -> Result<(), Misuse> {
    let log = &raw.raft.raft_log;
    // A leader never gets an append in its own term: two leaders would share it.
    if raw.raft.state == raft::StateRole::Leader && message.term == raw.raft.term {
        return Err(Misuse::Committed);
    }
    // The term of a dropped entry is unknown, but it is not above that of a later one.
    let prev = raw.store().prev();
    let differs = |(index, term)| match index {
        _ if index > log.committed => false,
        _ if index < prev.index.0 => term > prev.term.0,
        _ => !log.match_term(index, term),
    };
    let mut points = message
        .entries
        .iter()
        .map(|entry| (entry.index, entry.term))
        .chain([(message.index, message.log_term)]);
    // A member that has forgotten its vote lets two leaders share a term, so equal terms prove nothing.
    let has_other_data = |sent: &Entry| {
        raw.store()
            .entry(LogIndex(sent.index))
            .is_some_and(|own| own.term == sent.term && own.data != sent.data)
    };
    let mut committed = message.entries.iter().take_while(|entry| entry.index <= log.committed);
    let contradicts = points.any(differs) || committed.any(has_other_data);
    if contradicts { Err(Misuse::Committed) } else { Ok(()) }
}
