//! The groups of a core: one log and one engine under all of them.
//!
//! A turn of the groups: [`Groups::begin`] takes what the disk has completed, applies and answers it; then come the
//! batches and reads of the turn; [`Groups::turn`] proposes the batches and logs all entries of all groups in one
//! append.
//!
//! `snapshots`, `jobs`, `leadership`, `quiescence` and `reclamation` own their state. They borrow one replica
//! and the core's [`Env`], and know neither [`Groups`] nor each other. The other modules call them.
//!
//! | invariant | requirement |
//! |---|---|
//! | an entry is reported to Raft as persisted only when the log's stable prefix covers it | D1, D2 |
//! | after a failed write or sync nothing is acknowledged and no timestamp issued | D2 |
//! | the log of a group is dropped only below what its tables hold durably | D1 |

mod accounts;
mod active_groups;
mod catalog;
mod counting;
mod direct;
mod duties;
mod env;
pub(crate) mod epochs;
mod error;
mod fetching;
mod fitness;
mod jobs;
mod laggards;
mod leaders;
mod leadership;
mod lifecycle;
mod local;
mod member_list;
mod membership;
mod open;
mod options;
mod outside;
mod peers;
mod quiescence;
mod ranges;
mod ready;
mod reclamation;
mod replica_reads;
pub(crate) mod rounds;
mod scheduling;
mod snapshots;
mod space;
mod starts;
mod status;
mod system_voters;
mod ticks;
mod time;
mod traffic;
mod transactions;
mod transfers;
mod vacancies;

use std::collections::BTreeMap;

pub use counting::Counting;
pub use direct::{DirectKey, Window};
use duties::Duties;
use env::Env;
pub use epochs::EpochPart;
use epochs::Epochs;
pub use error::{OpenError, Stopped};
pub use fitness::{Condition, Outage};
use jobs::{CheckpointRemoval, Jobs};
use leadership::{Leadership, Used};
pub use membership::Unchanged;
pub use open::Setup;
pub use options::Options;
use pinion_io::Mono;
use pinion_io::disk::Cause;
use pinion_lsm::{Engine, FlushState};
use pinion_wal::Wal;
use quiescence::{Quiescence, Sleep};
use reclamation::Reclamation;
use scheduling::Reported;
use snapshots::Snapshots;
pub use status::{FollowerStatus, ReplicaStatus};
pub use time::NotReset;

use pinion_lsm::Timestamp;
use pinion_state::{BatchBuf, CoreId, Layout, Now, Prepared, Read, Replies, Reply, ReplyError, ReplyTo};
use pinion_wal::{GroupId, Term};

use crate::clock::{Oracle, TimestampAllocator};
use crate::cluster_view::epochs::Terms;
use crate::group::{After, Group, Late, Led, ReplicaHealth};

/// A replica, and what each part keeps about it.
struct Member {
    group: Group,
    duties: Duties,
    reclamation: Reclamation,
    snapshots: Snapshots,
    jobs: Jobs,
    sleep: Sleep,
    used: Used,
    reported: Reported,
    /// The leader that was last reported to the node.
    led: Led,
    /// When its next duty is due, while it is idle.
    alarm: Option<Mono>,
    /// What the board of commit epochs says about it.
    terms: Terms,
}

impl Member {
    /// Whether it leads, and has not written yet what it must have in its log before it serves.
    fn begins(&self) -> bool {
        !self.group.is_set_up && self.group.leads_ready()
    }
}

/// All Raft groups of one core, over one log and one storage engine.
pub struct Groups {
    env: Env,
    /// By group id.
    members: Vec<Member>,
    /// Their ids, side by side: a search among thousands of members would miss the cache at every step.
    member_ids: Vec<GroupId>,
    /// Groups of this core whose rows cannot be opened, and why: they refuse to serve, and hold their part of the log.
    closed: BTreeMap<GroupId, ReplicaHealth>,
    vacancies: vacancies::Vacancies,
    /// The counters of the replicas that were closed or retired.
    departed: status::Counters,
    fitness: fitness::Fitness,
    keeper: accounts::Keeper,
    leadership: Leadership,
    quiescence: Quiescence,
    checkpoints: CheckpointRemoval,
    laggards: laggards::Laggards,
    oracle: Option<Oracle>,
    questions: replica_reads::Questions,
    lifecycle: lifecycle::Lifecycle,
    scheduling: scheduling::Scheduling,
    sampling: traffic::Sampling,
    late: Late,
    visits: direct::Visits,
    starts_writer: starts::Writer,
    stopped: Option<Stopped>,
    /// In the order in which they halted.
    halted: Vec<GroupId>,
    rewrite_pace: space::RewritePace,
    next_space_compaction: Mono,
    snapshots_taken: u64,
    /// The count of completed disk operations at the last [`Groups::collect`].
    completed: u64,
    /// When a single node next looks at its clock group, unless that is busy.
    next_clock_look: Mono,
}

impl Groups {
    /// Begins a turn: takes what the disk has completed, applies what became stable, answers it. Call it before the
    /// batches and reads of a turn are handed over: they are judged by this `now`.
    pub fn begin(&mut self, now: Now, out: &mut impl Replies) {
        self.pass_time(now);
        self.collect(out);
    }

    /// The first half of [`Groups::begin`]. Direct reads need nothing else, unless the groups [have news](Groups::has_news).
    #[inline]
    pub fn pass_time(&mut self, now: Now) {
        assert!(now.mono >= self.env.now.mono, "time never goes back");
        self.env.now = now;
        self.read_time();
        self.roll_samples();
        self.env.engine.tick(now.mono);
    }

    /// Whether the disk or another core has changed something since the last [`Groups::collect`].
    #[inline]
    #[must_use]
    pub fn has_news(&self) -> bool {
        self.env.disk.completed() != self.completed
            || self.env.board().version() != self.env.view.version
            || !self.env.active_groups.dirty.is_empty()
            || self.has_epoch_news()
    }

    /// The second half of [`Groups::begin`].
    pub fn collect(&mut self, out: &mut impl Replies) {
        self.completed = self.env.disk.completed();
        self.env.epochs.iter_mut().for_each(Epochs::begin_turn);
        self.env.engine.note_log_bytes(self.env.wal.metrics().flush_bytes);
        self.look_at_members();
        self.look_at_board();
        self.tick(out);
        self.watch_disk_alone();
        self.collect_stable();
        self.settle(out);
        if self.log_deadline().is_some_and(|deadline| deadline <= self.env.now.mono) {
            self.give_up_on_log(out);
        }
        self.late.deliver(out);
    }

    /// Takes a batch for a group of this core. It is proposed in [`Groups::turn`], and refused there when it must be.
    pub fn submit(&mut self, group: GroupId, batch: BatchBuf, out: &mut impl Replies) {
        let Some(at) = self.position_of(group) else {
            return crate::group::refuse(&batch, self.absence(group), out);
        };
        let refuse = self.stopped.as_ref().map(|_| ReplyError::Poisoned);
        let bytes = batch.as_bytes().len();
        let has_room = |held: &usize| held + bytes <= self.env.options.proposal_bytes_max;
        let held =
            self.env.active_groups.held_bytes_max.filter(has_room).unwrap_or_else(|| self.proposal_bytes());
        // The batches that fill the budget may be waiting for a record or a resolve.
        let full = !self.admits(held, bytes) && !batch.is_record() && !batch.is_resolve();
        if !full {
            self.sample_batch(at, &batch);
        }
        let member = &mut self.members[at];
        let (error, before) = (refuse.or(full.then_some(ReplyError::Overloaded)), member.group.busy_bytes());
        match error {
            Some(error) => {
                member.group.turn_away();
                crate::group::refuse(&batch, error, out);
            }
            None => member.group.submit(batch, self.env.now.mono, out),
        }
        let held = (held + member.group.busy_bytes()).saturating_sub(before);
        self.mark(at);
        self.env.active_groups.held_bytes_max = Some(held);
    }

    /// Whether a batch of so many bytes would be taken for `group` now.
    #[must_use]
    pub fn has_room(&self, group: GroupId, bytes: usize) -> bool {
        self.member(group).is_some() && self.admits(self.proposal_bytes(), bytes)
    }

    /// A batch that exceeds the whole budget is admitted alone. No retry could succeed otherwise.
    const fn admits(&self, held: usize, bytes: usize) -> bool {
        held == 0 || held + bytes <= self.env.options.proposal_bytes_max
    }

    /// Bytes of batches and waiting reads of all groups that wait or are in flight.
    #[must_use]
    pub fn proposal_bytes(&self) -> usize {
        self.busy().map(|member| member.group.busy_bytes()).sum()
    }

    /// Changes how many they may be, so that bytes can be leased between cores.
    pub const fn set_proposal_bytes_max(&mut self, bytes: usize) {
        self.env.options.proposal_bytes_max = bytes;
    }

    /// Encodes the key of a read and asks for the first memory it needs. Prepare all reads of a turn, touch all until
    /// none needs more, then read all. `None` when the group does not live here: [`Groups::absence`] says why.
    #[must_use]
    pub fn prepare<'a>(&self, group: GroupId, read: Read<'a>) -> Option<Prepared<'a>> {
        self.member(group).map(|member| member.group.machine.apply.prepare(read))
    }

    /// What is answered for a group that cannot be asked: it lives elsewhere, or its rows cannot be opened.
    #[must_use]
    pub fn absence(&self, group: GroupId) -> ReplyError {
        if self.closed.contains_key(&group) { ReplyError::Damaged } else { ReplyError::TryAgain }
    }

    /// Asks for the next memory that a read needs; answers whether it needs more.
    pub fn touch(&self, group: GroupId, read: &mut Prepared<'_>) -> bool {
        self.member(group).is_some_and(|member| member.group.machine.apply.touch(read))
    }

    /// Answers a prepared read: now, or in a later turn when it must wait for a write (`after`) or for the disk.
    pub fn read_prepared(
        &mut self,
        group: GroupId,
        read: &Prepared<'_>,
        to: ReplyTo,
        after: After,
        out: &mut impl Replies,
    ) {
        let Some(at) = self.position_of(group) else {
            return out.reply(to, Reply::Error(self.absence(group)));
        };
        if self.stopped.is_some() {
            return out.reply(to, Reply::Error(ReplyError::Poisoned));
        }
        self.sample_read(at, read);
        let moment = self.env.moment(None);
        let member = &mut self.members[at];
        member.group.read(read, to, after, &moment, self.env.time_ms, out);
        if member.group.is_waiting() {
            self.mark(at);
        }
    }

    /// A timestamp that the oracle has issued by now.
    #[must_use]
    pub fn issued_timestamp(&self) -> Timestamp {
        self.env.moment(None).issued()
    }

    /// Answers a read, as [`Groups::read_prepared`].
    pub fn read(
        &mut self,
        group: GroupId,
        read: &Read<'_>,
        to: ReplyTo,
        after: After,
        out: &mut impl Replies,
    ) {
        match self.prepare(group, *read) {
            Some(prepared) => self.read_prepared(group, &prepared, to, after, out),
            None => out.reply(to, Reply::Error(self.absence(group))),
        }
    }

    /// Answers a prepared read at a timestamp that the oracle issued: once everything proposed so far is applied. Nothing
    /// is written at or below `at` any more from now on, so the same read gives the same answer for ever.
    pub fn read_at(
        &mut self,
        group: GroupId,
        read: &Prepared<'_>,
        at: Timestamp,
        to: ReplyTo,
        out: &mut impl Replies,
    ) {
        let Some(position) = self.position_of(group) else {
            return out.reply(to, Reply::Error(self.absence(group)));
        };
        if self.stopped.is_some() {
            return out.reply(to, Reply::Error(ReplyError::Poisoned));
        }
        self.sample_read(position, read);
        let moment = self.env.moment(None);
        self.members[position].group.read_snapshot(
            &read.whole(&mut Vec::new()),
            to,
            at,
            &moment,
            self.env.time_ms,
            out,
        );
        self.mark(position);
    }

    /// Ends a turn: proposes what was submitted, appends the records of all groups to the log, and sends them to the
    /// disk.
    pub fn turn(&mut self, now: Now, out: &mut impl Replies) {
        if now.mono > self.env.now.mono {
            self.begin(now, out);
        }
        if !self.questions.tokens.is_empty() {
            self.answer_tokens(out);
        }
        if self.stopped.is_some() {
            return self.refuse_everything(out);
        }
        let writable = self.env.wal.writable().is_ok();
        if writable {
            self.ring_alarms();
        }
        let time_ms = self.env.estimated_time_ms();
        for number in 0..self.env.active_groups.busy.len() {
            let at = self.env.active_groups.busy.get(number);
            let member = &mut self.members[at];
            let group = &mut member.group;
            group.stranded =
                !writable && group.node.is_only_voter() && !group.leads_ready() && group.has_applied_all();
            let now = self.env.now.mono;
            let is_due = || writable && member.next_duty(now, time_ms).is_some_and(|due| due <= now);
            if member.group.is_waiting() || member.begins() || is_due() {
                self.mark(at);
            }
        }
        self.oversee_clock();
        self.serve_laggards();
        self.oversee_ranges(out);
        self.settle(out);
        self.oversee_taken();
        self.oversee_space();
        self.env.wal.flush(self.env.now.mono, true);
        self.collect_stable();
        self.settle(out);
        self.publish_catalog();
        if self.env.core == CoreId(0) {
            self.keep_accounts();
        }
        self.ask_for_time();
        self.late.deliver(out);
        if self.uses_epochs() {
            self.post_terms();
        }
        self.look_away();
    }

    /// Why this core has stopped, if it has: the process must say so and exit.
    #[must_use]
    pub const fn stopped(&self) -> Option<&Stopped> {
        self.stopped.as_ref()
    }

    /// Whether every group leads and serves, or refuses for good: then clients may come. Without a clock, and while the disk is
    /// full, they come to read.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.stopped.is_some() || (self.unready().next().is_none() && self.catalog().is_some())
    }

    /// When [`Groups::turn`] has something to do, if nothing else happens.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Mono> {
        if self.stopped.is_some() {
            return None;
        }
        let writable = self.env.wal.writable().is_ok();
        let time_ms = self.env.estimated_time_ms();
        let (mut waits, mut is_starved, mut is_flushing, mut stirred) =
            (None, false, false, self.laggards.have_news());
        for member in self.busy() {
            let duty = member.next_duty(self.env.now.mono, time_ms).filter(|_| writable);
            waits = Mono::earliest([waits, member.group.wait_deadline(self.env.options.wait_ms_max), duty]);
            let apply = &member.group.machine.apply;
            is_starved |= apply.waits_for_room();
            is_flushing |= apply.tree().flush_state() == FlushState::Underway;
            // A row, or an entry, may have been read by a task that ran after the last look at what waits for it.
            stirred |= apply.is_stirred();
        }
        // A renewal that was due and did not happen is tried again, not at once for ever.
        let soon = self.env.now.mono.plus_millis(1);
        let oracle = self
            .oracle
            .as_ref()
            .filter(|_| writable || self.may_log_ceiling())
            .and_then(Oracle::next_deadline);
        let oracle = oracle.map(|due| due.max(soon));
        // Memory is freed by tasks, which tell nobody.
        let starved = (is_starved && is_flushing).then_some(soon);
        let late = (stirred
            || self.is_called_for_time()
            || !self.late.is_empty()
            || !self.env.active_groups.dirty.is_empty())
        .then_some(self.env.now.mono);
        let timeless =
            (self.waits_for_time() || !self.questions.tokens.is_empty()).then(|| self.next_look_for_time());
        Mono::earliest([
            waits,
            starved,
            self.log_deadline(),
            self.next_look_at_disk(),
            self.next_look_at_epochs(),
            timeless,
            self.env.peers.next_tick,
            self.next_snapshot_deadline(),
            self.next_look_at_ranges().filter(|_| self.stopped.is_none()),
            self.next_look_at_accounts(),
            oracle,
            self.next_alarm().filter(|_| writable),
            self.env.wal.next_deadline(),
            self.env.engine.next_deadline(),
            self.sampling.next_deadline(),
            late,
        ])
    }

    /// Whether a group could go on if the clock did. Another core may keep the clock, and tells nobody.
    fn waits_for_time(&self) -> bool {
        let issues = || self.env.allocator.issues(self.env.now.mono);
        let waits = |member: &Member| {
            member.group.leads_ready()
                && (!member.group.is_set_up
                    || (member.group.is_waiting() && !issues())
                    || member.group.waits_for_level())
        };
        !self.env.allocator.is_forsaken() && self.env.wal.writable().is_ok() && self.busy().any(waits)
    }

    /// The groups of this core: those that were opened by id, then the others.
    pub fn ids(&self) -> impl Iterator<Item = GroupId> {
        self.members
            .iter()
            .map(|member| member.group.id)
            .chain(self.closed.keys().copied())
            .chain(self.vacancies.ids())
    }

    /// How a group stands.
    #[must_use]
    pub fn replica_health(&self, group: GroupId) -> Option<&ReplicaHealth> {
        self.member(group)
            .map(|member| member.group.state.replica_health())
            .or_else(|| self.closed.get(&group))
            .or_else(|| self.vacancies.has(group).then_some(&ReplicaHealth::Healthy))
    }

    /// The term in which this node's replica of a group leads it, if it does.
    #[must_use]
    pub fn leads(&self, group: GroupId) -> Option<Term> {
        let node = &self.member(group)?.group.node;
        node.is_leader().then(|| node.term())
    }

    /// The groups that halted since they were opened, in the order in which they did: they refuse to serve.
    #[must_use]
    pub fn halted(&self) -> &[GroupId] {
        &self.halted
    }

    /// The state machine of a group. A node without a replica may have none.
    #[must_use]
    pub fn machine(&self, group: GroupId) -> Option<&pinion_state::Apply> {
        self.member(group).map(|member| &member.group.machine.apply)
    }

    /// The replica of a group, as Raft sees it.
    #[must_use]
    pub fn replica(&self, group: GroupId) -> Option<&crate::consensus::node::Node> {
        self.member(group).map(|member| &member.group.node)
    }

    /// The layout of the node.
    #[must_use]
    pub fn layout(&self) -> &Layout {
        &self.env.layout
    }

    /// The core these groups live on.
    #[must_use]
    pub const fn core(&self) -> CoreId {
        self.env.core
    }

    /// Spawns tasks on this core.
    #[must_use]
    pub const fn spawner(&self) -> &pinion_io::task::Spawner {
        &self.env.spawner
    }

    /// The shared timestamp allocator of the node.
    #[must_use]
    pub fn allocator(&self) -> &TimestampAllocator {
        &self.env.allocator
    }

    /// The log.
    #[must_use]
    pub const fn log(&self) -> &Wal {
        &self.env.wal
    }

    /// The keys of the node.
    #[must_use]
    pub fn keys(&self) -> pinion_io::crypto::Keys {
        self.env.disk.keys()
    }

    /// The engine of the rows.
    #[must_use]
    pub const fn engine(&self) -> &Engine {
        &self.env.engine
    }

    /// Whether nothing is in flight or waits: everything submitted is answered.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.env.flights.is_empty()
            && self.env.active_groups.dirty.is_empty()
            && self.late.is_empty()
            && self.questions.tokens.is_empty()
            && self.busy().all(|m| m.group.busy_bytes() == 0 && !m.group.is_applying())
    }

    /// Whether the node may be stopped in good order: it [is idle](Self::is_idle), and the log says that it ends here.
    #[must_use]
    pub fn is_at_rest(&self) -> bool {
        self.is_idle() && self.env.wal.is_marked()
    }

    /// Executes the invariants of every group.
    ///
    /// # Panics
    /// When one is broken.
    pub fn check(&self) {
        for (at, member) in self.members.iter().enumerate() {
            assert_eq!(member.group.at, at);
            if !member.group.state.is_stopped() {
                member.group.check();
                let leads = member.group.node.is_leader();
                assert!(leads || member.sleep != Sleep::Leading, "a group sleeps without a leader");
            }
        }
    }

    fn position_of(&self, group: GroupId) -> Option<usize> {
        self.member_ids.binary_search(&group).ok()
    }

    fn member(&self, group: GroupId) -> Option<&Member> {
        self.position_of(group).map(|at| &self.members[at])
    }

    fn read_time(&mut self) {
        let time_ms = self.env.allocator.time_ms(self.env.now.mono);
        self.env.fetched.set_here(time_ms.is_some());
        match time_ms.or_else(|| self.time_without_oracle()) {
            Some(time_ms) => self.learn_time(time_ms),
            None => self.collect_timestamps(),
        }
    }

    /// Reports to Raft what has become stable.
    fn collect_stable(&mut self) {
        if self.stopped.is_some() {
            return;
        }
        if let Err(poison) = self.env.wal.poll(self.env.now.mono) {
            return self.stop(Stopped::Log(poison));
        }
        if let Some(poison) = self.env.engine.poisoned() {
            return self.stop(Stopped::Rows(poison));
        }
        self.follow_epoch();
        let stable = self.env.wal.stable();
        while self.env.flights.front().is_some_and(|flight| flight.position <= stable) {
            let Some(flight) = self.env.flights.pop_front() else { break };
            let member = &mut self.members[flight.member];
            member.group.log.flights -= 1;
            member.group.node.persisted(flight.ready);
            self.post_after(flight.since, flight.member, flight.messages);
            self.mark(flight.member);
        }
        for number in 0..self.env.active_groups.busy.len() {
            let at = self.env.active_groups.busy.get(number);
            if self.members[at].group.is_applying() {
                self.mark(at);
            }
        }
    }

    /// Proposes, logs, applies and answers for one group.
    fn advance(&mut self, at: usize, out: &mut dyn Replies) {
        let member = &self.members[at];
        if !member.group.state.is_running() {
            let moment = self.env.moment(None);
            let group = &mut self.members[at].group;
            group.admit(&moment, self.env.time_ms, out);
            group.propose(&moment, out);
            group.publish(&moment, self.env.time_ms, out);
            self.attend_to_replica_reads(at, out);
            self.note_transactions(at);
            return self.abandon(at, out);
        }
        self.members[at].group.commit_vouched();
        self.apply(at, out);
        if self.members[at].group.state.is_stopped() {
            return;
        }
        self.perform_duties(at);
        let Member { group, reclamation, .. } = &mut self.members[at];
        reclamation.run(group, &mut self.env);
        if self.members[at].group.is_waiting() {
            self.wake(at);
        }
        let refuse = self.refusal(at).map(|error| match error {
            // The origin sends the write again, to the next leader.
            ReplyError::NoSpace if Leadership::has_relief(&self.members[at].group, &self.env) => {
                ReplyError::TryAgain
            }
            ReplyError::TablesDamaged if self.members[at].group.machine.has_fallback => ReplyError::TryAgain,
            error => error,
        });
        let moment = self.env.moment(refuse);
        let member = &mut self.members[at];
        member.group.notice_ready(self.env.now.mono);
        member.group.notice_backlog(moment.mono, || refuse.is_none() && !self.env.is_disk_hung(moment.mono));
        let are_tables_well =
            || self.env.engine.paused().is_none() && refuse.is_none() && !self.env.is_disk_hung(moment.mono);
        member.group.give_up_stuck(&moment, are_tables_well, out);
        member.group.admit(&moment, self.env.time_ms, out);
        let tree = member.group.machine.apply.tree();
        let is_slowed = tree.is_slowed();
        if refuse.is_some() || (tree.room() && !is_slowed) {
            member.group.propose(&moment, out);
        } else {
            member.group.refuse_overdue(&moment, ReplyError::Overloaded, out);
            // Level 0 may be what is full: another small table would not help it.
            if self.env.engine.dirty_bytes() >= self.env.engine.dirty_bytes_max() {
                self.env.request_seal(&mut self.members[at].group);
            }
        }
        if self.has_ready(at) {
            self.apply(at, out);
        }
        let moment = self.env.moment(refuse);
        let group = &mut self.members[at].group;
        group.publish(&moment, self.env.time_ms, out);
        if !moment.is_alone {
            group.tell_milestones(moment.mono, out);
            if group.has_questions() {
                self.attend_to_replica_reads(at, out);
            }
        }
        self.note_hand_over(at);
        self.note_transactions(at);
    }

    /// Why writes of a group are refused now: there is no clock, or the log, or the tables of the group, find no space on the
    /// disk, or its tables are damaged.
    fn refusal(&self, at: usize) -> Option<ReplyError> {
        if self.env.allocator.is_forsaken() {
            return Some(ReplyError::NoClock);
        }
        if self.env.wal.writable().is_err() {
            return Some(ReplyError::NoSpace);
        }
        let tree = self.members[at].group.machine.apply.tree();
        if tree.room() {
            return None;
        }
        if tree.is_held_up_by_damage() {
            return Some(ReplyError::TablesDamaged);
        }
        let full = tree.metrics().trouble.is_some_and(|error| error.cause == Cause::NoSpace);
        full.then_some(ReplyError::NoSpace)
    }

    /// A failed write or sync: nothing is acknowledged any more, and no timestamp issued.
    fn stop(&mut self, why: Stopped) {
        if let Some(oracle) = &mut self.oracle {
            oracle.step_down();
        }
        for member in &mut self.members {
            member.group.lease.step_down();
        }
        self.stopped = Some(why);
    }

    fn refuse_everything(&mut self, out: &mut dyn Replies) {
        for member in &mut self.members {
            member.group.refuse_pending(Mono(u64::MAX), ReplyError::Poisoned, out);
            member.group.refuse_waiting(ReplyError::Poisoned, out);
        }
    }
}
