//! A narrow wrapper over `raft::RawNode`: nothing unchecked reaches `step`, and nothing but the seed decides when it
//! campaigns.
//!
//! `raft` panics on misuse, so every message is checked against our log first ([`Node::step`]). It draws its election
//! timeouts from the thread's generator, so the wrapper overwrites them after every step, tick and campaign with its
//! own. Ready is asynchronous: [`Node::ready`] moves its entries into the cache at once and hands them out to be
//! logged; [`Node::persisted`] reports what is stable.
//!
//! | invariant | who keeps it |
//! |---|---|
//! | `prev <= applied <= committed <= last`, `committed <= persisted` for what was handed out to be applied | `raft`; [`Node::check`] |
//! | a message that would make `raft` panic is refused | [`Node::step`] |
//! | two nodes with the same seed and the same calls behave alike, in any thread or process | the timeout is ours |

mod checks;
mod evicted;
mod probes;
mod tail;
#[cfg(test)]
mod tests;
mod timeouts;

use bytes::Bytes;
pub use checks::Misuse;
use pinion_io::planted;
use pinion_state::ReplicaId;
use pinion_state::limits::{
    ELECTION_TICKS, ENTRY_BYTES_MAX, HAND_OVER_ENTRIES_MAX, HEARTBEAT_TICKS, MEMBERS_MAX,
    READY_COMMITTED_BYTES_MAX, STUCK_TICKS,
};
use pinion_state::membership::configuration::changes;
use pinion_wal::{LogIndex, Term};
use raft::eraftpb::{ConfState, Entry, EntryType, HardState, Message, MessageType};
use raft::{CAMPAIGN_TRANSFER, Config, ProgressState, RawNode, StateRole};
use tail::Tail;
use timeouts::Extension;

use crate::consensus::storage::{EntryCache, LogPoint};

/// Everything a node starts from: what recovery found.
pub struct Start {
    /// Who this replica is.
    pub replica: ReplicaId,
    /// The configuration at `applied`.
    pub configuration: ConfState,
    /// Term, vote and commit as the log has them.
    pub hard_state: HardState,
    /// The point below the first entry.
    pub prev: LogPoint,
    /// The first entries of the log, which are applied and not in memory, each with its bytes.
    pub evicted: Vec<(LogPoint, usize)>,
    /// The other entries of the log, all of them persisted.
    pub entries: Vec<Entry>,
    /// What the state machine has applied.
    pub applied: LogIndex,
    /// The seed of the election timeouts.
    pub seed: u64,
    /// Whether this replica may have confirmed the lease of a leader before it started: it gives nobody its vote until such a lease
    /// has ended. That it heard of a leader is not stored.
    pub restarted: bool,
}

/// What is to be logged, applied and sent.
#[derive(Debug)]
pub struct Ready {
    /// Its number: to be reported by [`Node::persisted`] when `entries` and `hard_state` are stable.
    pub number: u64,
    /// Entries to be logged.
    pub entries: Vec<Entry>,
    /// A hard state to be logged: present only when its term or vote are new.
    pub hard_state: Option<HardState>,
    /// Entries to be applied: committed, and stable on this replica.
    pub committed: Vec<Entry>,
    /// Messages to be sent at once.
    pub messages: Vec<Message>,
    /// Messages to be sent when this Ready is stable.
    pub messages_when_stable: Vec<Message>,
}

/// A proposal that was not taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this replica does not lead its group")]
pub struct NotLeader;

/// A configuration to which no step leads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("no step leads to this configuration")]
pub struct Unreachable;

/// The Raft state machine of one replica of one group.
pub struct Node {
    raw: RawNode<EntryCache>,
    rand: fastrand::Rng,
    timeout_ticks: usize,
    extension: Extension,
    /// So many of those that miss a leader campaign before it.
    rank: usize,
    /// It votes, and asks for no votes.
    abstains: bool,
    /// The last pre-vote whose tail begins with an evicted entry, and the index of that entry.
    unserved: Option<Box<(Message, LogIndex)>>,
    /// Replicas that are handed no leadership, and get no vote if they have none.
    passed_over: Vec<ReplicaId>,
    seen: Seen,
    /// Ticks in which no vote is given.
    silent_ticks: usize,
    /// Followers hear of each commit at once until this entry is applied.
    announced: Option<LogIndex>,
    /// Every voter has the entries up to here, as far as this one knows.
    common: LogIndex,
    /// What was committed at the last tick but one, and at the last.
    committed_at_ticks: [LogIndex; 2],
    /// The last entry, likewise.
    last_at_ticks: [LogIndex; 2],
    /// Ticks in a row in which it has led, and nothing was committed of what waits for that.
    stuck_ticks: usize,
}

/// What decides whether a new election timeout is drawn.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Seen {
    term: u64,
    role: StateRole,
    leader: u64,
}

impl std::fmt::Debug for Node {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Seen { term, role, leader } = self.seen;
        let (raft, log) = (&self.raw.raft, &self.raw.raft.raft_log);
        let progress = |(id, progress): (&u64, &raft::Progress)| {
            (*id, progress.matched, progress.next_idx, progress.state, progress.is_paused())
        };
        write!(f, "{role:?} in term {term} of {leader}, ")?;
        write!(
            f,
            "{} <= {} <= {} <= {}",
            self.raw.store().prev().index,
            log.applied,
            log.committed,
            log.last_index()
        )?;
        if self.is_leader() {
            write!(f, ", {:?}", raft.prs().iter().map(progress).collect::<Vec<_>>())?;
        }
        Ok(())
    }
}

impl Node {
    /// A node that continues what recovery found.
    ///
    /// # Panics
    /// When the parts contradict one another; recovery has checked them.
    #[must_use]
    pub fn new(start: Start) -> Self {
        let forgets = planted::is("term-not-restored");
        let hard_state = if forgets { HardState::default() } else { start.hard_state };
        let mut cache = EntryCache::new(start.configuration, hard_state, start.prev);
        start.evicted.into_iter().for_each(|(entry, bytes)| cache.note_evicted(entry, bytes));
        cache.append(&start.entries);
        let config = Config {
            id: start.replica.0,
            election_tick: ELECTION_TICKS,
            max_election_tick: timeouts::TIMEOUT_TICKS_END,
            heartbeat_tick: HEARTBEAT_TICKS,
            applied: start.applied.0,
            max_size_per_msg: ENTRY_BYTES_MAX as u64,
            max_inflight_msgs: 256,
            check_quorum: true,
            pre_vote: true,
            // Followers hear what is committed with the next entry or heartbeat: that halves the messages of a write.
            skip_bcast_commit: true,
            max_committed_size_per_ready: READY_COMMITTED_BYTES_MAX,
            ..Config::default()
        };
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let mut raw = RawNode::new(&config, cache, &logger)
            .expect("the configuration is valid and the cache has all entries");
        // Each replica would hold 2 KiB for every other one, although only a leader uses that.
        raw.raft.maybe_free_inflight_buffers();
        let seen = Seen { term: raw.raft.term, role: raw.raft.state, leader: raw.raft.leader_id };
        let mut node = Self {
            raw,
            rand: fastrand::Rng::with_seed(start.seed),
            timeout_ticks: 0,
            extension: Extension::default(),
            rank: MEMBERS_MAX,
            abstains: false,
            unserved: None,
            passed_over: Vec::new(),
            seen,
            announced: None,
            silent_ticks: if start.restarted && !planted::is("vote-after-restart") {
                ELECTION_TICKS
            } else {
                0
            },
            common: LogIndex(0),
            committed_at_ticks: [LogIndex(u64::MAX); 2],
            last_at_ticks: [LogIndex(u64::MAX); 2],
            stuck_ticks: 0,
        };
        node.draw_timeout();
        node
    }

    /// Lets one tick of the election clock pass.
    pub fn tick(&mut self) {
        self.committed_at_ticks = [self.committed_at_ticks[1], self.committed()];
        self.last_at_ticks = [self.last_at_ticks[1], LogIndex(self.raw.raft.raft_log.last_index())];
        let [before, committed] = self.committed_at_ticks;
        let is_stuck = self.is_leader() && before == committed && committed < self.last_at_ticks[1];
        self.stuck_ticks = if is_stuck { self.stuck_ticks + 1 } else { 0 };
        self.silent_ticks = self.silent_ticks.saturating_sub(1);
        if self.abstains && self.raw.raft.election_elapsed + 1 >= self.timeout_ticks {
            // It forgets its leader when it would campaign.
            return self.abstain();
        }
        self.extend_quorum_check();
        self.raw.tick();
        self.settle(self.raw.raft.election_elapsed == 0);
    }

    /// Replaces the vote `marker` by one for itself, once it is a voter or a learner. It gives no further vote in this term.
    pub(crate) fn clear_vote_marker(&mut self, marker: u64) {
        let raft = &mut self.raw.raft;
        if raft.vote == marker && raft.prs().get(raft.id).is_some() {
            raft.vote = raft.id;
        }
    }

    /// Neither leads nor campaigns from now on, until it [restarts](Node::restart). Term, vote and log stay.
    pub fn abstain(&mut self) {
        self.abstains = true;
        self.step_down();
    }

    /// Neither leads nor follows, until the next election or a message from a leader.
    pub fn step_down(&mut self) {
        let term = self.raw.raft.term;
        self.raw.raft.become_follower(term, raft::INVALID_ID);
        self.settle(true);
    }

    /// Whether it has led others for [`STUCK_TICKS`] in which no quorum has taken its entries.
    #[must_use]
    pub fn is_stuck(&self) -> bool {
        self.stuck_ticks >= STUCK_TICKS && self.is_leader() && !self.is_only_voter()
    }

    /// The same for an eighth of that time.
    pub(crate) fn lacks_quorum(&self) -> bool {
        self.stuck_ticks >= STUCK_TICKS / 8 && self.is_leader()
    }

    /// Names the replicas that do not [keep up](Node::keeps_up) whatever they have logged, in place of those named before.
    pub fn pass_over(&mut self, replicas: impl Iterator<Item = ReplicaId>) {
        self.passed_over = replicas.collect();
    }

    /// Whether it follows a leader of which it has heard within [`ELECTION_TICKS`].
    #[must_use]
    pub fn hears_leader(&self) -> bool {
        self.follows() && self.silent_ticks > 0
    }

    /// How long a campaign that the next tick begins was [put off](Node::put_off), in ticks; `None`: it begins none.
    #[must_use]
    pub fn overdue_ticks(&self) -> Option<usize> {
        let overdue = (self.raw.raft.election_elapsed + 1).checked_sub(self.timeout_ticks);
        overdue.filter(|_| self.is_voter() && !self.is_leader() && !self.abstains)
    }

    /// Lets a tick pass for a replica that does not lead, without a campaign.
    pub fn put_off(&mut self) {
        self.silent_ticks = self.silent_ticks.saturating_sub(1);
        self.raw.raft.election_elapsed += 1;
    }

    /// Tells how many voters shall lead the group rather than this one: they campaign before it.
    pub fn set_rank(&mut self, rank: usize) {
        if std::mem::replace(&mut self.rank, rank) != rank {
            self.draw_timeout();
        }
    }

    /// From now on a message carries entries up to so many bytes, and one at least.
    pub fn limit_appends(&mut self, bytes: usize) {
        self.raw.raft.max_msg_size = bytes as u64;
    }

    /// Takes note of a term of which no message of Raft tells.
    pub fn hear_of(&mut self, term: Term) {
        if term > self.term() && checks::is_plausible(&self.raw, term.0) {
            self.raw.raft.become_follower(term.0, raft::INVALID_ID);
            self.settle(true);
        }
    }

    /// Starts an election. The only voter of its group wins it at once.
    pub fn campaign(&mut self) {
        // A leader and a replica that may not campaign ignore the call.
        let _ = self.raw.campaign();
        self.settle(true);
    }

    /// Begins to hand the leadership over to another voter, if that one is there and has nearly all entries. Answers whether it did:
    /// nothing is proposed in this term any more.
    pub fn hand_over(&mut self, to: ReplicaId) -> bool {
        let last = self.raw.raft.raft_log.last_index();
        let has_most = self.raw.raft.prs().get(to.0).is_some_and(|progress| {
            progress.state == ProgressState::Replicate && progress.matched + HAND_OVER_ENTRIES_MAX >= last
        });
        if !has_most || self.passed_over.contains(&to) || !self.takes_proposals() {
            return false;
        }
        self.raw.transfer_leader(to.0);
        self.settle(false);
        true
    }

    /// Whether this replica leads and is not handing that over.
    #[must_use]
    pub fn takes_proposals(&self) -> bool {
        self.is_leader() && self.raw.raft.lead_transferee.is_none()
    }

    /// Leads in a new term: whoever it was handed to has not taken over, and in this one there is no lease any more.
    pub fn lead_anew(&mut self) {
        let term = self.raw.raft.term;
        self.raw.raft.become_follower(term, raft::INVALID_ID);
        // The others have heard of a leader, who gives way to itself.
        self.raw.raft.campaign(CAMPAIGN_TRANSFER);
        self.settle(true);
    }

    /// Whether another replica is there and knows everything to be committed that was a tick ago, as far as this one knows, if it leads.
    #[must_use]
    pub fn keeps_up(&self, replica: ReplicaId) -> bool {
        self.raw.raft.prs().get(replica.0).is_some_and(|progress| {
            progress.recent_active
                && !self.passed_over.contains(&replica)
                && progress.state == ProgressState::Replicate
                && progress.committed_index >= self.committed_at_ticks[0].0
        })
    }

    /// Whether another replica has on its disk what this one, if it leads, had proposed a tick ago.
    #[must_use]
    pub fn is_prompt(&self, replica: ReplicaId) -> bool {
        self.confirmed_by(replica) >= Some(self.last_at_ticks[0])
    }

    /// Whether no entry was added since the last tick.
    pub(crate) fn has_paused(&self) -> bool {
        self.last_index() <= self.last_at_ticks[1]
    }

    /// Up to here entries are stable on this replica.
    #[must_use]
    pub fn stable(&self) -> LogIndex {
        LogIndex(self.raw.raft.raft_log.persisted)
    }

    /// Whether every replica has all entries, and knows them to be committed, if this one leads.
    #[must_use]
    pub fn are_all_alike(&self) -> bool {
        let (raft, last) = (&self.raw.raft, self.last().index.0);
        let is_like = |(id, progress): (&u64, &raft::Progress)| {
            *id == raft.id
                || progress.state == ProgressState::Replicate
                    && progress.matched == last
                    && progress.committed_index == last
        };
        self.takes_proposals() && self.has_done_all() && raft.prs().iter().all(is_like)
    }

    /// Whether this replica has what its leader says to have, and has applied it.
    #[must_use]
    pub fn is_like(&self, leader: ReplicaId, term: Term, last: LogIndex) -> bool {
        let follows = self.follows() && self.leader() == Some(leader) && self.term() == term;
        follows && self.last().index == last && self.has_done_all()
    }

    /// Whether everything is applied here, and nothing to be said.
    fn has_done_all(&self) -> bool {
        let log = &self.raw.raft.raft_log;
        log.applied == log.last_index() && log.persisted == log.last_index() && self.is_settled()
    }

    /// Whether a change of the configuration would be taken now: this replica leads, and has applied the last one.
    #[must_use]
    pub fn takes_changes(&self) -> bool {
        self.takes_proposals() && (!self.raw.raft.has_pending_conf() || planted::is("two-changes-at-a-time"))
    }

    /// Proposes a change of the configuration. Answers the index of its entry; [`Node::configure`] lets it take force.
    ///
    /// # Errors
    /// When [none is taken](Node::takes_changes) now.
    pub fn propose_change(&mut self, data: Bytes) -> Result<LogIndex, NotLeader> {
        let mut entry = Entry { data, ..Entry::default() };
        entry.set_entry_type(EntryType::EntryConfChangeV2);
        // `raft` takes only changes in its own encoding through `step`.
        if !self.takes_changes() || !self.raw.raft.append_entry(&mut [entry]) {
            return Err(NotLeader);
        }
        let raft = &mut self.raw.raft;
        raft.pending_conf_index = raft.raft_log.last_index();
        raft.bcast_append();
        self.settle(false);
        Ok(self.last().index)
    }

    /// Lets a committed configuration take force, before any later entry is applied.
    ///
    /// # Errors
    /// When there is no way to it from the one before: a leader that follows the rules proposes no such.
    pub fn configure(&mut self, next: &ConfState) -> Result<(), Unreachable> {
        for change in changes(&self.configuration(), next).ok_or(Unreachable)? {
            self.raw.apply_conf_change(&change).map_err(|_| Unreachable)?;
        }
        self.raw.raft.maybe_free_inflight_buffers();
        if self.is_leader() && !self.is_voter() {
            // `raft` would let it go on.
            let term = self.raw.raft.term;
            self.raw.raft.become_follower(term, raft::INVALID_ID);
        }
        self.settle(false);
        if self.configuration() == *next { Ok(()) } else { Err(Unreachable) }
    }

    /// Who votes and who listens, each list rising.
    fn configuration(&self) -> ConfState {
        let mut state = self.raw.raft.prs().conf().to_conf_state();
        state.voters.sort_unstable();
        state.voters_outgoing.sort_unstable();
        state.learners.sort_unstable();
        state
    }

    /// Proposes one entry. Answers its index.
    ///
    /// # Errors
    /// When this replica does not lead, or is handing its leadership over.
    pub fn propose(&mut self, data: Bytes) -> Result<LogIndex, NotLeader> {
        // `raft` does the same for a `MsgPropose`, but building that message costs more than the append.
        let is_member = self.raw.raft.prs().get(self.raw.raft.id).is_some();
        let mut entries = [Entry { data, ..Entry::default() }];
        if !(self.takes_proposals() && is_member && self.raw.raft.append_entry(&mut entries)) {
            return Err(NotLeader);
        }
        self.raw.raft.bcast_append();
        self.settle(false);
        Ok(LogIndex(entries[0].index))
    }

    /// Takes a message of a peer.
    ///
    /// # Errors
    /// When the message contradicts our log or cannot come from a member of this group; nothing has happened.
    pub fn step(&mut self, mut message: Message) -> Result<(), Misuse> {
        checks::check(&self.raw, &message)?;
        let asks = [MessageType::MsgRequestVote, MessageType::MsgRequestPreVote];
        // Who hands its leadership over holds no lease.
        let is_transfer = message.context == CAMPAIGN_TRANSFER;
        if self.is_silent() && asks.contains(&message.get_msg_type()) && !is_transfer {
            return Err(Misuse::Ignored);
        }
        if self.abstains && message.get_msg_type() == MessageType::MsgTimeoutNow {
            return Err(Misuse::Ignored);
        }
        let hears = message.get_msg_type() == MessageType::MsgHeartbeat;
        let answers = (message.get_msg_type() == MessageType::MsgAppendResponse).then_some(message.from);
        let gives_tail = self.abstains && message.get_msg_type() == MessageType::MsgRequestPreVote;
        let (request, said) = (gives_tail.then(|| message.clone()), self.raw.raft.msgs.len());
        let given = Tail::take_from(&mut message);
        let stepped = self.step_probing(message);
        if let Some(request) = request {
            self.give_tail(request, said);
        }
        if let Some(tail) = given {
            self.take_tail(tail);
        }
        // `raft` 0.7 takes a late refusal for one of entries that are known to have matched since, asks for the one before them, and
        // does so for ever when that was dropped.
        if let Some(progress) = answers.and_then(|from| self.raw.raft.mut_prs().get_mut(from)) {
            progress.next_idx = progress.next_idx.max(progress.matched + 1);
        }
        if answers.is_some() && self.is_leader() && planted::is("older-term-committed") {
            let counted = self.raw.raft.mut_prs().maximal_committed_index().0;
            self.raw.raft.raft_log.commit_to(counted);
        }
        // `raft` forgets that it has heard of a leader when somebody with a higher term refuses it something. The leader, to whom this
        // is confirmed, does not hear of that.
        if hears && stepped.is_ok() && self.follows() {
            self.silent_ticks = ELECTION_TICKS;
        }
        self.settle(false);
        stepped.map_err(|_| Misuse::Ignored)
    }

    /// What there is to do. The entries are in the cache from now on.
    #[inline]
    pub fn ready(&mut self) -> Option<Ready> {
        self.raw.has_ready().then(|| self.take_ready())
    }

    #[inline(never)]
    fn take_ready(&mut self) -> Ready {
        let mut ready = self.raw.ready();
        let number = ready.number();
        let entries = ready.take_entries();
        let hard_state = ready.hs().cloned();
        let durable = hard_state.as_ref().filter(|new| {
            let old = self.raw.store().hard_state();
            new.term != old.term || new.vote != old.vote
        });
        let durable = durable.cloned();
        let committed = ready.take_committed_entries();
        let messages = ready.take_messages();
        let messages_when_stable = ready.take_persisted_messages();
        let cache = self.raw.mut_store();
        cache.append(&entries);
        if let Some(hard_state) = hard_state {
            cache.set_hard_state(hard_state);
        }
        self.raw.advance_append_async(ready);
        Ready { number, entries, hard_state: durable, committed, messages, messages_when_stable }
    }

    /// Reports that everything up to Ready `number` is stable.
    pub fn persisted(&mut self, number: u64) {
        self.raw.on_persist_ready(number);
    }

    /// Reports that the state machine has applied everything up to `index`.
    pub fn applied(&mut self, index: LogIndex) {
        self.raw.advance_apply_to(index.0);
        if self.announced.take_if(|announced| *announced <= index).is_some() {
            self.raw.skip_bcast_commit(true);
        }
    }

    /// Tells the followers as soon as the last entry is committed, and not with the next heartbeat.
    pub(crate) fn announce_commit(&mut self) {
        self.announced = Some(self.last().index);
        self.raw.skip_bcast_commit(false);
    }

    /// Forgets entries up to `index`: they are applied, and durable in tables.
    ///
    /// # Panics
    /// When an entry was not applied yet.
    pub fn drop_to(&mut self, index: LogIndex) {
        assert!(index.0 <= self.raw.raft.raft_log.applied, "entry {index} is dropped before it was applied");
        self.raw.mut_store().drop_to(index);
    }

    /// Frees what a burst of entries has left of the capacity of their queues.
    pub(crate) fn shrink(&mut self) {
        self.raw.mut_store().shrink();
        let unstable = &mut self.raw.raft.raft_log.unstable.entries;
        unstable.shrink_to(4 * unstable.len().max(1));
    }

    /// The point below the first entry that is still here.
    #[must_use]
    pub fn prev(&self) -> LogPoint {
        self.raw.store().prev()
    }

    /// Replicas that have asked for entries that are gone, since the last call.
    pub fn take_behind(&mut self) -> Vec<ReplicaId> {
        let behind = self.raw.store().take_behind();
        behind.into_iter().filter(|_| self.is_leader()).map(ReplicaId).collect()
    }

    /// Whether there is nothing to log, apply or send.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        !self.raw.has_ready()
    }

    /// Goes on as after a restart that finds all rows up to `point`, and a log that begins behind it. Term and vote stay, and so do the
    /// entries that follow `point` here; `configuration` is that of the rows.
    ///
    /// # Panics
    /// When it leads, is not [settled](Node::is_settled), or has committed something else there: what it promised would be forgotten.
    pub fn restart(&mut self, point: LogPoint, configuration: ConfState) {
        assert!(self.is_settled() && !self.is_leader(), "a replica that is at work does not restart");
        let is_in_log = self.term_of(point.index) == Some(point.term);
        assert!(is_in_log || point.index > self.committed(), "{} is committed already", point.index);
        let last = if is_in_log { self.last() } else { point };
        let entry = |index| self.raw.store().entry(LogIndex(index)).expect("it is settled").clone();
        let start = Start {
            replica: ReplicaId(self.raw.raft.id),
            configuration,
            hard_state: HardState { commit: point.index.max(self.committed()).0, ..self.stored_hard_state() },
            prev: point,
            evicted: Vec::new(),
            entries: (point.index.0 + 1..=last.index.0).map(entry).collect(),
            applied: point.index,
            seed: self.rand.u64(..),
            restarted: true,
        };
        let append_bytes_max = self.raw.raft.max_msg_size;
        *self = Self { common: self.common, rank: self.rank, ..Self::new(start) };
        self.raw.raft.max_msg_size = append_bytes_max;
    }

    /// Whether everything up to a committed entry is here.
    #[must_use]
    pub fn has(&self, committed: LogPoint) -> bool {
        committed.index <= self.committed() || self.term_of(committed.index) == Some(committed.term)
    }

    /// What Raft would say of entries up to `committed`, which this replica [has](Node::has): so much of its log is that of the leader.
    #[must_use]
    pub fn confirmation(&self, to: ReplicaId, committed: LogPoint) -> Message {
        let (raft, log) = (&self.raw.raft, &self.raw.raft.raft_log);
        let index = log.committed.max(committed.index.0).min(log.persisted);
        let commit = log.committed;
        let mut message =
            Message { from: raft.id, to: to.0, term: raft.term, index, commit, ..Message::default() };
        message.set_msg_type(MessageType::MsgAppendResponse);
        message
    }

    /// Who this replica is.
    #[must_use]
    pub fn replica(&self) -> ReplicaId {
        ReplicaId(self.raw.raft.id)
    }

    /// Whether this replica leads its group.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.raw.raft.state == StateRole::Leader
    }

    /// Whether it gives nobody its vote for now: a leader may hold a lease that it has confirmed.
    #[must_use]
    pub const fn is_silent(&self) -> bool {
        self.silent_ticks > 0
    }

    /// Whether this replica votes.
    #[must_use]
    pub fn is_voter(&self) -> bool {
        self.raw.raft.promotable()
    }

    /// Whether another replica votes, as far as this one knows.
    #[must_use]
    pub fn counts(&self, replica: ReplicaId) -> bool {
        self.raw.raft.prs().conf().voters().contains(replica.0)
    }

    /// Whether this replica is the only voter of its group.
    #[must_use]
    pub fn is_only_voter(&self) -> bool {
        let voters = self.raw.raft.prs().conf().voters();
        voters.is_singleton() && voters.contains(self.raw.raft.id)
    }

    /// Whether it knows another replica that leads.
    #[must_use]
    pub fn follows(&self) -> bool {
        self.leader().is_some_and(|leader| leader.0 != self.raw.raft.id)
    }

    /// The replica that leads, as far as this one knows.
    #[must_use]
    pub fn leader(&self) -> Option<ReplicaId> {
        Some(self.raw.raft.leader_id).filter(|&id| id != raft::INVALID_ID).map(ReplicaId)
    }

    /// Whether these replicas and this one are a quorum.
    pub fn is_quorum(&self, others: impl Iterator<Item = ReplicaId>) -> bool {
        let voters = others.map(|replica| replica.0).chain([self.raw.raft.id]).collect();
        self.raw.raft.prs().has_quorum(&voters)
    }

    /// Commits up to an entry that a leader has committed, if this log has it.
    pub(crate) fn learn_commit(&mut self, committed: LogPoint) {
        if self.follows() && self.raw.raft.raft_log.maybe_commit(committed.index.0, committed.term.0) {
            self.settle(false);
        }
    }

    /// Lets every follower hear that this replica leads.
    pub fn ping(&mut self) {
        self.raw.ping();
    }

    /// Up to here every voter has the entries: nobody will ask for them again. It never goes back.
    pub fn common(&mut self) -> LogIndex {
        if self.is_leader() {
            self.common = self.common.max(self.confirmed_by_all());
        }
        self.common
    }

    /// Of a leader: the last entry that all replicas have confirmed. Unlike [`Node::common`] it falls when one is added.
    #[must_use]
    pub fn confirmed_by_all(&self) -> LogIndex {
        LogIndex(self.raw.raft.prs().iter().map(|(_, progress)| progress.matched).min().unwrap_or(0))
    }

    /// Of a leader: every replica, itself included, with the last entry that it has on its disk.
    pub fn confirmed(&self) -> impl Iterator<Item = (ReplicaId, LogIndex)> {
        self.raw
            .raft
            .prs()
            .iter()
            .map(|(replica, progress)| (ReplicaId(*replica), LogIndex(progress.matched)))
    }

    /// The leader says what [`Node::common`] is.
    pub fn follow_common(&mut self, common: LogIndex) {
        self.common = self.common.max(common);
    }

    /// An entry that is still in memory.
    #[must_use]
    pub fn entry(&self, index: LogIndex) -> Option<&Bytes> {
        self.raw.store().entry(index).map(|entry| &entry.data)
    }

    /// Whether an entry is still here, and changes the configuration.
    #[must_use]
    pub fn is_change(&self, index: LogIndex) -> bool {
        self.raw.store().entry(index).is_some_and(|entry| entry.entry_type != EntryType::EntryNormal)
    }

    /// The term.
    #[must_use]
    pub fn term(&self) -> Term {
        Term(self.raw.raft.term)
    }

    /// The last entry.
    #[must_use]
    pub fn last(&self) -> LogPoint {
        let log = &self.raw.raft.raft_log;
        LogPoint { index: LogIndex(log.last_index()), term: Term(log.last_term()) }
    }

    /// The index of the last entry, without the lookup of its term.
    pub(crate) fn last_index(&self) -> LogIndex {
        LogIndex(self.raw.raft.raft_log.last_index())
    }

    /// The commit index.
    #[must_use]
    pub fn committed(&self) -> LogIndex {
        LogIndex(self.raw.raft.raft_log.committed)
    }

    /// How many entries another replica has confirmed to this one, if it leads.
    #[must_use]
    pub fn confirmed_by(&self, replica: ReplicaId) -> Option<LogIndex> {
        let progress = self.raw.raft.prs().get(replica.0).filter(|_| self.is_leader())?;
        Some(LogIndex(progress.matched))
    }

    /// The term of an entry that is still here.
    #[must_use]
    pub fn term_of(&self, index: LogIndex) -> Option<Term> {
        self.raw.raft.raft_log.term(index.0).ok().map(Term).filter(|term| term.0 != 0)
    }

    /// Bytes of entries kept in memory.
    #[must_use]
    pub fn cached_bytes(&self) -> usize {
        self.raw.store().bytes()
    }

    /// Asserts that the indexes of the log are in order.
    ///
    /// # Panics
    /// When one is broken.
    pub fn check(&self) {
        let log = &self.raw.raft.raft_log;
        let prev = self.raw.store().prev().index.0;
        assert!(prev <= log.applied && log.applied <= log.committed && log.committed <= log.last_index());
        assert!(log.persisted <= log.last_index());
    }

    /// The term and vote that were logged last, or are about to be.
    #[must_use]
    pub fn stored_hard_state(&self) -> HardState {
        self.raw.store().hard_state().clone()
    }
}
