//! One group: the replica of its log, its state machine, and what waits on both.
//!
//! A batch is stamped and proposed in the turn that saw it, together with the others of that turn; its entry is applied
//! when it is stable and committed; its replies leave then. A read is answered at the newest published timestamp once
//! the leader has applied an entry of its own term and holds the lease.
//!
//! | invariant | requirement |
//! |---|---|
//! | a stamp lies above every timestamp that was proposed or served | T2, T13 |
//! | nothing is served before an entry of the own term is applied, unless the only voter has no room on the disk for one | L2, D6 |
//! | `applied <= committed <= last`, and only stable entries are applied | D1 |

pub(crate) mod adoption;
mod backlog;
pub(crate) mod copies;
mod direct;
mod followers;
mod gate;
mod led;
pub(crate) mod load;
mod machine;
mod outsiders;
mod overwriting;
mod propose;
pub(crate) mod replica_reads;
mod rounds;
mod state;
#[cfg(test)]
pub(crate) mod tests;
mod unapplied;
mod upkeep;
mod vacating;
mod validation;
mod vouching;
mod waiting;

use std::cell::Cell;
use std::collections::VecDeque;

pub(crate) use direct::Visit;
use gate::Gate;
pub(crate) use gate::StepLocks;
pub use led::Led;
pub(crate) use machine::{Late, Machine};
use outsiders::Outsiders;
use pinion_io::Mono;
use pinion_io::planted;
use pinion_lsm::FlushState;
use pinion_lsm::Timestamp;
use pinion_state::{
    BatchBuf, Configuration, FIRST_DATA_GROUP, Header, Origin, Prepared, Read, ReplicaId, Replies, Reply,
    ReplyError, ReplyTo, batches,
};
use pinion_wal::{GroupId, LogIndex, Position, Term};
pub use state::ReplicaHealth;
pub(crate) use state::{Event, ReplicaState, Rows};
pub use waiting::After;
use waiting::{BatchLocation, BatchNumber, Wait, WaitingReads};

use crate::clock::{Fetched, Issued, TimestampAllocator};
use crate::cluster_view::epochs::Seat;
use crate::consensus::lease::Lease;
use crate::consensus::node::{Node, Unreachable};
use crate::consensus::peer::{Condition, Notice};
use crate::group::load::Load;

/// A batch that waits to be proposed.
struct Pending {
    number: BatchNumber,
    batch: BatchBuf,
    since: Mono,
}

/// Who can tell which keys an entry changes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Writer {
    /// It changes only keys that are locked or have expired.
    Guarded,
    /// The [round](rounds) with this number.
    Round(u64),
    Unknown,
}

/// An entry that is on its way.
struct Proposed {
    index: LogIndex,
    /// Its first batch, unless the leader proposed it by itself.
    first_batch: Option<BatchNumber>,
    writer: Writer,
    /// Of the payload.
    bytes: usize,
    /// By which its commands judge expiry.
    time_ms: u64,
    /// When it left for the followers, once that was told.
    sent: Option<Mono>,
    /// Whether it was told to be stable here.
    is_stable: bool,
    /// Whether its commands were answered with `Unknown`.
    is_given_up: bool,
}

impl Proposed {
    /// Answers its commands with `Unknown`, once. Their origins then hear of no further milestone.
    fn give_up(&mut self, node: &Node, out: &mut dyn Replies) {
        self.is_stable = true;
        if !std::mem::replace(&mut self.is_given_up, true) {
            headers_of(node, self.index)
                .for_each(|it| refuse_all(&it.origin, it.count, ReplyError::Unknown, out));
        }
    }
}

/// What the groups of a core share in a turn.
pub struct Moment<'a> {
    pub mono: Mono,
    pub allocator: &'a TimestampAllocator,
    /// What was fetched from the oracle of another node.
    pub fetched: &'a Fetched,
    /// The timestamps that a round has taken for all its entries, and has not used yet.
    pub reserved: Option<&'a Cell<Issued>>,
    /// Where locks are posted, if the node uses commit epochs.
    pub seat: Option<&'a Seat>,
    pub entry_bytes_max: usize,
    pub wait_ms_max: u64,
    pub lock_wait_ms_max: u64,
    /// Why writes are refused now, if they are.
    pub refuse: Option<ReplyError>,
    /// Whether the log refuses writes, but has room for the recovery of transactions.
    pub has_log_slack: bool,
    /// No other node has anything of the groups, nor keeps the clock.
    pub is_alone: bool,
}

impl Moment<'_> {
    /// A timestamp that the oracle has issued by now. One that is taken now could be younger than a lease, if this
    /// turn was paused.
    pub fn issued(&self) -> Timestamp {
        let before = |time_ms| Timestamp(Timestamp::from_millis(time_ms).0.saturating_sub(1));
        self.allocator.time_ms(self.mono).map_or(self.fetched.newest(), before)
    }
}

/// How far the core's log has got with the records of one group.
#[derive(Default)]
pub struct LogProgress {
    /// Appends that are not stable yet.
    pub flights: usize,
    /// The log was told that the tables hold all entries up to this one.
    pub flushed: LogIndex,
    /// The configuration survives a crash once the log is stable up to here.
    pub configured: Position,
    /// The same for the term and the vote.
    pub voted: Position,
}

/// One replica of a Raft group.
pub struct Group {
    pub id: GroupId,
    /// Its index among the groups of its core.
    pub at: usize,
    pub log: LogProgress,
    /// A flush was requested while one was running.
    pub flushes_again: bool,
    pub node: Node,
    /// As of the last entry that is known to be committed.
    pub configuration: Configuration,
    pub machine: Machine,
    pub state: ReplicaState,
    /// Whether its log has the entries that it needs before it serves.
    pub is_set_up: bool,
    /// The log has no `Adopt` after this entry.
    pub last_adoption: LogIndex,
    /// For an unhealthy replica: the last leader that it heard of, and when.
    pub overheard: Option<(Led, Mono)>,
    /// What the leader said last, if that was that this member has no replica.
    pub outside: Option<Box<Notice>>,
    /// Ticks since a leader was heard, or asked for, by who has no vote.
    pub unheard_ticks: usize,
    /// The last other leader that it has followed, and when.
    last_leader: Option<(pinion_state::NodeId, Mono)>,
    pub outsiders: Outsiders,
    /// The list before a change of members that this group still has to follow. It shows which members are new.
    pub earlier_members: Option<std::sync::Arc<pinion_state::members::Members>>,
    pub lease: Lease,
    /// Nobody else votes, and the log has no room for what an election writes: nothing is proposed before, and everything that ever
    /// was is applied.
    pub stranded: bool,
    /// Whether the disk of this single node is down to its reserve. It is current while the group is busy.
    pub is_short_of_space: bool,
    /// What clients asked of its range.
    pub load: Load,
    /// Proposed and not applied.
    proposed: VecDeque<Proposed>,
    unapplied: Option<Box<unapplied::Unapplied>>,
    pending: VecDeque<Pending>,
    waiting: WaitingReads,
    gate: Gate,
    pub replica_reads: replica_reads::ReplicaReads,
    pub vouching: vouching::Vouching,
    /// The number that the next batch gets.
    next_batch: BatchNumber,
    /// The last batch that came was refused instead of getting a number.
    turned_away: bool,
    pending_bytes: usize,
    proposed_bytes: usize,
    /// The first entry of the term that this replica leads.
    own_entry: Option<LogIndex>,
    /// When it was seen to be applied: what the oracle said before may lie below what a predecessor served.
    ready_since: Option<Mono>,
    backlog: backlog::Backlog,
    /// The newest rounds of the lease that followers have confirmed in this term.
    confirmed: Vec<(ReplicaId, u64)>,
    /// How they fared when they answered last in this term, and when that was.
    conditions: Vec<(ReplicaId, (Condition, Mono))>,
    /// Where the last batch went that is not pending.
    last_place: BatchLocation,
    /// The highest timestamp proposed, here or by a predecessor.
    last_stamp: Timestamp,
    /// The highest time proposed, here or by a predecessor.
    last_time_ms: u64,
    /// The highest timestamp at which a read was served.
    served: Timestamp,
    /// The highest time by which a read judged expiry.
    served_time_ms: u64,
    /// Whether clients wrote since the safe point was last looked at.
    written: bool,
    /// The term that was last seen, to notice a change of leadership.
    led_term: Option<Term>,
}

impl Group {
    pub fn new(id: GroupId, node: Node, configuration: Configuration, machine: Machine) -> Self {
        let state = machine.apply.state();
        let (last_stamp, last_time_ms) = (state.last, state.time_ms);
        Self {
            id,
            at: 0,
            log: LogProgress::default(),
            flushes_again: false,
            node,
            configuration,
            machine,
            state: ReplicaState::opened(ReplicaHealth::Healthy, Rows::Adopting),
            is_set_up: false,
            last_adoption: LogIndex(0),
            overheard: None,
            outside: None,
            unheard_ticks: 0,
            last_leader: None,
            outsiders: Outsiders::default(),
            earlier_members: None,
            lease: Lease::default(),
            stranded: false,
            is_short_of_space: false,
            load: Load::default(),
            proposed: VecDeque::new(),
            unapplied: None,
            pending: VecDeque::new(),
            waiting: WaitingReads::default(),
            gate: Gate::new(id),
            replica_reads: Default::default(),
            vouching: Default::default(),
            next_batch: BatchNumber(1),
            turned_away: false,
            pending_bytes: 0,
            proposed_bytes: 0,
            own_entry: None,
            ready_since: None,
            backlog: backlog::Backlog::default(),
            confirmed: Vec::new(),
            conditions: Vec::new(),
            last_place: BatchLocation::Refused { before: None },
            last_stamp,
            last_time_ms,
            served: Timestamp::ZERO,
            served_time_ms: 0,
            written: false,
            led_term: None,
        }
    }

    /// Bytes that wait or are in flight: what the budget of proposals counts.
    pub fn busy_bytes(&self) -> usize {
        self.pending_bytes
            + self.proposed_bytes
            + self.waiting.bytes()
            + self.gate.held_bytes()
            + self.replica_reads.bytes()
    }

    /// Whether anything waits for a later turn of this group.
    pub fn is_waiting(&self) -> bool {
        !self.pending.is_empty() || !self.waiting.is_empty() || !self.gate.is_empty() || self.has_questions()
    }

    /// Whether a question about reads on replicas is to be asked or answered.
    #[inline]
    pub const fn has_questions(&self) -> bool {
        !self.replica_reads.is_idle() || !self.vouching.is_empty()
    }

    /// When something of this group has waited too long.
    pub fn wait_deadline(&self, wait_ms_max: u64) -> Option<Mono> {
        if !self.is_waiting() {
            return None;
        }
        let batch = self.pending.front().map(|pending| pending.since);
        let oldest = [batch, self.waiting.oldest()].into_iter().flatten().min();
        // What has waited for exactly so long may wait on.
        let overdue =
            oldest.map(|oldest| Mono(self.backlog.start_of_limit(oldest).plus_millis(wait_ms_max).0 + 1));
        let questions = [self.replica_reads.next_deadline(), self.vouching.next_deadline()];
        [overdue, self.gate.next_deadline(&self.backlog, wait_ms_max)]
            .into_iter()
            .chain(questions)
            .flatten()
            .min()
    }

    /// Whether it knows which slots are its own. A new group does not: requests wait for the entry that tells.
    pub fn knows_slots(&self) -> bool {
        self.id < FIRST_DATA_GROUP || self.machine.apply.state().is_founded()
    }

    /// Whether the group's feature level allows a batch (M1).
    fn allows(&self, pending: &Pending) -> bool {
        pending.batch.is_allowed_at(self.configuration.members.level)
    }

    /// Whether the oldest pending batch waits for a higher feature level.
    pub fn waits_for_level(&self) -> bool {
        self.pending.front().is_some_and(|pending| !self.allows(pending))
    }

    /// Whether something was proposed here and is not applied.
    pub fn has_proposed(&self) -> bool {
        !self.proposed.is_empty()
    }

    /// Whether a flush would advance its tables. A replica without rows never flushes.
    pub fn has_unflushed_rows(&self) -> bool {
        let apply = &self.machine.apply;
        // An entry may have written rows although it is not applied completely.
        !self.state.lacks_rows()
            && (apply.applied().0 > apply.tree().flushed_index() || apply.tree().active_bytes() > 0)
    }

    /// Whether the tree was asked to seal its dirty rows, or some are on its way to tables.
    pub fn is_sealing(&self) -> bool {
        let apply = &self.machine.apply;
        apply.is_sealing() || apply.tree().flush_state() != FlushState::Idle
    }

    pub fn has_damaged_tables(&self) -> bool {
        !self.machine.apply.tree().damages().is_empty()
    }

    /// Whether entries wait to be applied. A replica that has stopped applies none.
    pub fn is_applying(&self) -> bool {
        !self.state.is_stopped() && !self.machine.apply.is_idle()
    }

    /// Whether this replica leads, and reads may be answered at `now`.
    pub fn holds_lease(&self, now: Mono) -> bool {
        let early = !self.state.is_stopped() && planted::is("read-before-own-entry");
        (self.leads_ready() || early) && self.lease.holds(now)
    }

    /// Whether reads may be answered at `now`.
    pub fn may_read(&self, now: Mono) -> bool {
        self.holds_lease(now) || (self.stranded && !self.state.is_stopped())
    }

    /// Whether everything is applied that was ever acknowledged, if nobody else votes.
    pub fn has_applied_all(&self) -> bool {
        let (applied, last) = (self.machine.applied().index, self.node.last().index);
        applied == last || (self.own_entry == Some(last) && applied.next() == last)
    }

    /// The oracle's time by which a read that comes now judges expiry. It is that of the oldest write that is not applied
    /// if there is one: what a read has seen expired, no later command finds. And no entry is stamped below it.
    pub fn read_time(&mut self, time_ms: u64) -> u64 {
        let newest = time_ms.max(self.machine.apply.state().time_ms).max(self.served_time_ms);
        let time_ms = self.oldest_write_ms().unwrap_or(newest);
        self.served_time_ms = self.served_time_ms.max(time_ms);
        time_ms
    }

    /// From now on nothing is stamped at or below `at`.
    pub fn raise_served(&mut self, at: Timestamp) {
        self.served = self.served.max(at);
    }

    /// Notices that leadership was won or lost: call it whenever Raft was told something, before anything else. Who waits for what
    /// was proposed, and may be replaced now, hears that its outcome is not known.
    pub fn notice_leadership(&mut self, out: &mut dyn Replies) {
        let leads = self.node.is_leader().then(|| self.node.term());
        if leads == self.led_term {
            return;
        }
        if self.led_term.is_some() {
            self.give_up_proposed(out);
        }
        self.reset_gate(true, ReplyError::TryAgain, out);
        self.replica_reads.forget_vouch();
        self.led_term = leads;
        self.ready_since = None;
        self.confirmed.clear();
        self.conditions.clear();
        match leads {
            Some(term) => {
                self.lease.lead(term, self.node.is_only_voter());
                // Raft appends an empty entry when it wins: the first one of the term.
                self.own_entry = Some(self.node.last().index);
                self.node.ping();
            }
            None => {
                self.lease.step_down();
                self.own_entry = None;
            }
        }
    }

    /// A leader of another term decides about what is not committed.
    fn give_up_proposed(&mut self, out: &mut dyn Replies) {
        let submitted = self.machine.apply.last_submitted();
        while let Some(mut proposed) = self.proposed.pop_back_if(|proposed| proposed.index > submitted) {
            self.proposed_bytes -= proposed.bytes;
            proposed.give_up(&self.node, out);
        }
        // Another leader may replace those entries.
        self.unapplied = None;
        // The gate has let them pass for this term only.
        self.refuse_pending(Mono(u64::MAX), ReplyError::TryAgain, out);
        self.last_place = BatchLocation::Refused { before: None };
        self.refuse_waiting(ReplyError::TryAgain, out);
    }

    /// Lets a committed configuration take force. If the voters change, the lease is void, because it rests on a quorum of the old ones.
    pub fn configure(&mut self, next: &Configuration) -> Result<(), Unreachable> {
        // The one before may have gone with the rows; only who campaigns or leads needs it.
        if !self.state.lacks_rows() {
            self.node.configure(&next.to_raft())?;
        }
        let before = std::mem::replace(&mut self.configuration, next.clone());
        self.node.set_rank(self.rank());
        self.conditions
            .retain(|(replica, _)| next.voters.contains(replica) || next.outgoing.contains(replica));
        if let Some(term) = self.led_term.filter(|_| self.node.is_leader())
            && (before.voters != next.voters || before.outgoing != next.outgoing)
            && !planted::is("lease-across-a-configuration")
        {
            self.lease.lead(term, self.node.is_only_voter());
            self.confirmed.clear();
            self.node.ping();
        }
        Ok(())
    }

    /// Whether the replies of an entry that is committed now are wanted here: this replica has proposed it, and did not give it up.
    pub fn answers(&self, term: Term) -> bool {
        self.led_term == Some(term)
    }

    /// A round of heartbeats is sent: answers its number.
    pub fn begin_round(&mut self, now: Mono) -> u64 {
        self.lease.sent(now)
    }

    /// A follower has confirmed in `term` that this replica leads.
    pub fn confirm(&mut self, from: ReplicaId, term: Term, round: u64) {
        if self.led_term != Some(term) || !self.node.counts(from) {
            return;
        }
        match self.confirmed.iter_mut().find(|(replica, _)| *replica == from) {
            Some((_, newest)) => *newest = round.max(*newest),
            None => self.confirmed.push((from, round)),
        }
        let others = self.confirmed.iter().filter(|(_, newest)| *newest >= round);
        if self.node.is_quorum(others.map(|(replica, _)| *replica)) {
            self.lease.confirmed(term, round);
        }
    }

    /// Notes when this replica became ready to serve.
    pub fn notice_ready(&mut self, now: Mono) {
        if self.ready_since.is_none() && self.leads_ready() {
            self.ready_since = Some(now);
        }
    }

    /// Whether this replica leads, and has been ready to serve since before `then`.
    pub fn ready_before(&self, then: Mono) -> bool {
        self.node.is_leader() && self.ready_since.is_some_and(|ready| ready < then)
    }

    /// Whether it knows its slots, and the oracle has told the time since this replica leads and late enough for a read that came at
    /// `since`. Alone on a full disk it serves reads without a clock.
    fn knows_enough(&self, since: Mono, moment: &Moment<'_>) -> bool {
        let until = moment.fetched.reads_until();
        let is_told = self.ready_since.is_some_and(|ready| ready.max(since) <= until);
        (is_told && self.knows_slots()) || moment.is_alone
    }

    /// Takes a batch. It is proposed in [`Group::propose`], once the gate has let it pass.
    pub fn submit(&mut self, batch: BatchBuf, since: Mono, out: &mut dyn Replies) {
        match (batch.is_record(), self.gate.is_open) {
            (true, _) => self.submit_record(batch, since, out),
            _ if batch.is_resolve() => self.submit_resolve(batch, since, out),
            (false, true) => self.enqueue(batch, since),
            (false, false) => self.hold_batch(batch.origin().core, batch, since),
        }
    }

    fn enqueue(&mut self, batch: BatchBuf, since: Mono) {
        let number = self.next_batch;
        self.next_batch.0 += 1;
        self.turned_away = false;
        self.load.writes += u64::from(batch.count());
        self.load.written_bytes += batch.as_bytes().len() as u64;
        self.pending_bytes += batch.as_bytes().len();
        self.pending.push_back(Pending { number, batch, since });
    }

    /// Notices that a batch was refused before it came here: a read that follows it has no place within a batch.
    pub const fn turn_away(&mut self) {
        self.turned_away = true;
    }

    /// Answers a read now, or keeps it until what it waits for has happened.
    #[inline]
    pub fn read(
        &mut self,
        read: &Prepared<'_>,
        to: ReplyTo,
        after: After,
        moment: &Moment<'_>,
        time_ms: u64,
        out: &mut dyn Replies,
    ) {
        let is_message =
            matches!(read.read(), Read::Operation { operation } if operation.is_transaction_message());
        if is_message || !self.gate.is_open {
            return self.read_through_gate(read, to, after, moment, time_ms, out);
        }
        self.read_now(read, to, after, moment, time_ms, out);
    }

    /// The same for a read that has passed the gate.
    fn read_now(
        &mut self,
        read: &Prepared<'_>,
        to: ReplyTo,
        after: After,
        moment: &Moment<'_>,
        time_ms: u64,
        out: &mut dyn Replies,
    ) {
        let now = moment.mono;
        self.load.reads += 1;
        if let Some(error) = self.state.refusal().or_else(|| self.elsewhere()) {
            return out.reply(to, Reply::Error(error));
        }
        if !self.machine.apply.state().tenure.serves(read.epoch) {
            return gate::displace(read, to, out);
        }
        let waits = after != After::Nothing && !(self.pending.is_empty() && self.proposed.is_empty())
            || self.hides_durable_writes(moment) && self.reads_unapplied(read.read());
        let past_lag_ms = self.time_past_lag(time_ms);
        if !waits && self.may_read(now) && self.knows_enough(now, moment) {
            let published = self.machine.apply.published();
            match (self.waiting.ahead_of(read.read(), to.core), past_lag_ms) {
                (None, None) => {
                    let time_ms = self.read_time(time_ms);
                    return self.read_at(read, to, published, time_ms, out);
                }
                (None, Some(time_ms)) if !self.may_revive(read, time_ms) => {
                    self.pass_unapplied(time_ms);
                    return self.read_at(read, to, published, time_ms, out);
                }
                // A wait for the newest batch would make the next read wait too, and so on for as long as writes come.
                (Some(wait), None) if !self.waiting.lack_time() => {
                    let time_ms = self.read_time(time_ms);
                    let wait = Wait {
                        placed: wait.placed.map(|place| place.not_before(published, time_ms)),
                        validated: self.since_after_wait(read),
                        ..wait
                    };
                    return self.waiting.push(&read.whole(&mut Vec::new()), to, wait, now);
                }
                _ => {}
            }
        }
        let position = match after {
            After::Batch { position } if waits && !self.turned_away => Some(position),
            _ => None,
        };
        let batch = BatchNumber(self.next_batch.0 - 1);
        // A read after all proposed writes need not share their time.
        let time_ms = past_lag_ms.filter(|_| position.is_none()).unwrap_or_else(|| self.read_time(time_ms));
        self.served_time_ms = self.served_time_ms.max(time_ms);
        let published = self.machine.apply.published();
        let placed = self.pending.is_empty().then(|| self.last_place.not_before(published, time_ms));
        let wait = Wait { batch, position, placed, at: None, validated: self.since_after_wait(read) };
        self.waiting.push(&read.whole(&mut Vec::new()), to, wait, now);
        if self.waiting.lack_time() || !self.knows_enough(now, moment) {
            self.waiting.await_time(self.machine.applied().index);
        }
    }

    /// Answers a read at a timestamp that the oracle issued, once everything proposed is applied.
    pub fn read_snapshot(
        &mut self,
        read: &Read<'_>,
        to: ReplyTo,
        at: Timestamp,
        moment: &Moment<'_>,
        time_ms: u64,
        out: &mut dyn Replies,
    ) {
        self.load.reads += 1;
        if let Some(error) = self.state.refusal().or_else(|| self.elsewhere()) {
            return out.reply(to, Reply::Error(error));
        }
        if !self.machine.apply.state().tenure.serves(0) {
            return out.reply(to, Reply::Error(pinion_state::Displaced::REFUSAL));
        }
        self.raise_served(at);
        let (batch, published) = (BatchNumber(self.next_batch.0 - 1), self.machine.apply.published());
        let placed =
            self.pending.is_empty().then(|| self.last_place.not_before(published, self.served_time_ms));
        self.waiting.push(
            read,
            to,
            Wait { batch, position: None, placed, at: Some(at), validated: None },
            moment.mono,
        );
        self.publish(moment, time_ms, out);
    }

    /// Whether clients have written since the last call.
    pub const fn take_written(&mut self) -> bool {
        std::mem::replace(&mut self.written, false)
    }

    /// Undoes a [`Group::take_written`].
    pub const fn put_back_written(&mut self, written: bool) {
        self.written |= written;
    }

    /// Gives up every read that waits.
    pub fn refuse_waiting(&mut self, error: ReplyError, out: &mut dyn Replies) {
        self.reset_gate(false, error, out);
        self.replica_reads.refuse(error, out);
        while let Some(to) = self.waiting.next_overdue(Mono(u64::MAX)) {
            out.reply(to, Reply::Error(error));
        }
        self.waiting.tidy();
    }

    /// Asserts the invariants of the group and of its Raft node.
    ///
    /// # Panics
    /// When one is broken.
    pub fn check(&self) {
        self.node.check();
        assert_eq!(self.state.lacks_rows(), self.machine.apply.lacks_rows());
        assert!(!self.state.is_copy() || self.unflushed_adoption().is_none(), "a copy lacks adopted rows");
        let applied = self.machine.applied().index;
        assert!(applied <= self.node.committed(), "{applied} is applied and not committed");
        assert!(self.machine.apply.published() <= self.last_stamp.max(self.machine.apply.state().last));
        assert!(self.proposed.iter().map(|proposed| proposed.bytes).sum::<usize>() == self.proposed_bytes);
    }

    /// Counts off what was proposed, up to an entry.
    fn count_off(&mut self, last: LogIndex) {
        while let Some(proposed) = self.proposed.pop_front_if(|proposed| proposed.index <= last) {
            self.proposed_bytes -= proposed.bytes;
            if self.proposed.is_empty() {
                self.unapplied = None;
            }
        }
    }

    /// Answers what a halted replica was handed and will not apply: it takes no part of the budget any more.
    pub fn abandon(&mut self, out: &mut dyn Replies) {
        self.machine.apply.abandon(out);
        self.count_off(self.node.committed());
    }

    /// Leads no more, whatever it thinks, and hears no more of its group: others decide about what it proposed.
    pub fn resign(&mut self, out: &mut dyn Replies) {
        if self.led_term.take().is_some() {
            self.give_up_proposed(out);
        }
    }

    /// Answers what has been applied, and the reads that waited for it.
    pub fn publish(&mut self, moment: &Moment<'_>, time_ms: u64, out: &mut dyn Replies) {
        let applied = self.machine.applied().index;
        self.count_off(applied);
        if self.waiting.is_empty() {
            return;
        }
        if self.may_read(moment.mono) && self.knows_enough(Mono(0), moment) {
            let time_ms = self.read_time(time_ms);
            let until = if moment.is_alone { Mono(u64::MAX) } else { moment.fetched.reads_until() };
            while let Some(due) = self.waiting.next_due(applied, until) {
                if matches!(due.read, Read::Copies) {
                    let to = due.to;
                    self.tell_copies(to, out);
                    continue;
                }
                let now = (self.machine.apply.published(), time_ms);
                let (at, time_ms) = due.point.map_or(now, |point| (point.at, point.time_ms));
                // Whatever has overwritten a row was published before the read arrived.
                let oldest = self.machine.history_start();
                let at = due.at.map_or(at.max(oldest), |wanted| wanted.min(now.0));
                if at < self.machine.apply.state().safe_point.max(oldest) {
                    // It has waited so long that its versions may be gone.
                    out.reply(due.to, Reply::Error(ReplyError::TryAgain));
                    continue;
                }
                self.served = self.served.max(at);
                let mut prepared = self.machine.apply.prepare(due.read);
                prepared.since = due.validated;
                validation::validate((self.id, &self.machine.apply), &prepared, time_ms, due.to, out);
                self.machine.read(&prepared, at, time_ms, due.to, out);
            }
        }
        if !self.waiting.is_empty() {
            moment.fetched.want(1);
        }
        let error = self.state.refusal().or_else(|| self.elsewhere());
        let limit = if error.is_some() { Mono(u64::MAX) } else { self.overdue_before(moment) };
        while let Some(to) = self.waiting.next_overdue(limit) {
            out.reply(to, Reply::Error(error.unwrap_or(ReplyError::TryAgain)));
        }
        self.waiting.tidy();
    }

    /// The error for what another replica has to be asked.
    fn elsewhere(&self) -> Option<ReplyError> {
        (self.node.follows() || self.outside.is_some()).then_some(ReplyError::TryAgain)
    }

    fn read_at(
        &mut self,
        read: &Prepared<'_>,
        to: ReplyTo,
        at: Timestamp,
        time_ms: u64,
        out: &mut dyn Replies,
    ) {
        if matches!(read.read(), Read::Copies) {
            return self.tell_copies(to, out);
        }
        self.served = self.served.max(at);
        validation::validate((self.id, &self.machine.apply), read, time_ms, to, out);
        self.machine.read(read, at, time_ms, to, out);
    }
}

/// The batches of clients in an entry.
fn headers_of(node: &Node, index: LogIndex) -> impl Iterator<Item = Header> {
    let entry = node.entry(index).map_or(&[][..], |entry| entry);
    let headers = batches(entry).map_while(Result::ok).map(|batch| batch.header);
    headers.filter(|header| header.kind.is_answered())
}

/// Answers every command of a batch with an error.
pub(crate) fn refuse(batch: &BatchBuf, error: ReplyError, out: &mut dyn Replies) {
    if batch.kind().is_answered() {
        refuse_all(&batch.origin(), batch.count(), error, out);
    }
}

fn refuse_all(origin: &Origin, count: u32, error: ReplyError, out: &mut dyn Replies) {
    for command in 0..count {
        out.reply(origin.reply_to(command), Reply::Error(error));
    }
}
