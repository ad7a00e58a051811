//! Judges whether a core can serve, and how well it could lead.

use pinion_io::disk::{Failures, OpId};
use pinion_io::{Mono, planted};
use pinion_state::limits::{ELECTION_TICKS, TICK_MS};
use pinion_state::{CLOCK_GROUP, FIRST_DATA_GROUP, NodeId, Replies, ReplyError};

use super::leadership::DiskFault;
use super::{Groups, Member, Options};
use crate::consensus::peer::Handicap;

/// A core reports an outage after this long without a leader of the timestamp group, and later by as much as
/// the election timeout was raised.
const LEADERLESS_MS_MAX: u64 = 3_000;
/// A core reports an outage after this long without a lease on the users. The first lease after a start takes less.
const UNLEASED_MS_MAX: u64 = 2_000;
/// A disk counts as full or failing for this long after the last sign of it, because a flush that tries again shows none.
const FULL_MS: u64 = 1_000;

const FULL_DISK: DiskFault = DiskFault {
    name: "full disk",
    warning: "the disk is full, so this node hands its leaderships to others: free space on it",
};
const HUNG_DISK: DiskFault = DiskFault {
    name: "hung disk",
    warning: "a disk operation hangs, so this node hands its leaderships to others: check its disk",
};
const FAILING_DISK: DiskFault = DiskFault {
    name: "failing disk",
    warning: "files cannot be read or written, so this node hands its leaderships to others: check its disk and its limit on open files",
};

/// Why a core cannot serve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outage {
    HungDisk,
    Removed,
    NoMajority,
    UnconfirmedUsers,
}

impl Outage {
    pub const ALL: [Self; 4] = [Self::HungDisk, Self::Removed, Self::NoMajority, Self::UnconfirmedUsers];

    /// Its label in metrics.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::HungDisk => "hung_disk",
            Self::Removed => "removed",
            Self::NoMajority => "no_majority",
            Self::UnconfirmedUsers => "unconfirmed_users",
        }
    }

    /// The cause and the remedy.
    #[must_use]
    pub const fn text(self) -> &'static str {
        match self {
            Self::HungDisk => {
                "the disk does not complete reads or writes; check the disk and its file system"
            }
            Self::Removed => {
                "this node was removed from the cluster; stop it when `pinionctl cluster status` succeeds on another node"
            }
            Self::NoMajority => "no majority of the cluster is reachable; see `pinionctl cluster status`",
            Self::UnconfirmedUsers => {
                "this node cannot confirm that it has the current users; check its disk, and group 0 in `pinionctl cluster status`"
            }
        }
    }
}

/// What a core knows about its disk and its cluster.
#[derive(Clone, Debug, Default)]
pub struct Condition {
    pub outage: Option<Outage>,
    /// For how long its log or its oldest other disk operation has made no progress.
    pub disk_stalled_ms: u64,
    /// The voting members to which it has no link.
    pub unreachable: Vec<NodeId>,
    /// The number of voters that a data group should have.
    pub wanted_voters: usize,
}

/// The signs that a core remembers between its ticks.
#[derive(Default)]
pub(super) struct Fitness {
    full_until: Mono,
    failing_until: Mono,
    leaderless_since: Option<Mono>,
    /// When a single server last gave up the requests that waited for its log.
    given_up_at: Mono,
    /// When a single server looks for a hung disk operation again.
    next_look: Mono,
    has_stalled_sibling: bool,
    oldest_operation: Option<OpId>,
    failures: Option<Failures>,
}

impl Groups {
    /// Names the voting members to which this core has no link.
    pub fn set_unreachable(&mut self, nodes: Vec<NodeId>) {
        let mut returned = std::mem::replace(&mut self.env.peers.unreachable, nodes);
        returned.retain(|node| !self.env.peers.unreachable.contains(node));
        returned.into_iter().for_each(|node| self.inform_returned(node));
    }

    /// Whether the log or the tables of this core find no space.
    #[must_use]
    pub fn lacks_space(&self) -> bool {
        self.env.peers.cluster_view.is_short_of_space()
            || self.env.now.mono < self.fitness.full_until
            || self.shows_full_disk(0..self.members.len())
    }

    fn shows_full_disk(&self, mut members: impl Iterator<Item = usize>) -> bool {
        let are_tables_full = self.env.engine.paused().is_some_and(|error| error.is_full())
            || members.any(|at| self.refusal(at) == Some(ReplyError::NoSpace));
        self.env.wal.writable().is_err() || are_tables_full
    }

    /// Why this core cannot serve, unless its counters show that.
    #[must_use]
    pub fn outage(&self) -> Option<Outage> {
        let now = self.env.now.mono;
        if self.env.is_disk_hung(now) {
            return Some(Outage::HungDisk);
        }
        if self.env.is_removed() {
            return Some(Outage::Removed);
        }
        let limit_ms = LEADERLESS_MS_MAX + (self.env.election_ticks - ELECTION_TICKS) as u64 * TICK_MS;
        let is_leaderless = self.fitness.leaderless_since.is_some_and(|it| now >= it.plus_millis(limit_ms));
        if is_leaderless {
            return Some(Outage::NoMajority);
        }
        let lease_end = self.env.peers.cluster_view.accounts.lease_end();
        (now >= lease_end && now >= lease_end.plus_millis(UNLEASED_MS_MAX))
            .then_some(Outage::UnconfirmedUsers)
    }

    #[must_use]
    pub fn condition(&self) -> Condition {
        let (members, factor) = (self.env.peers.members.replicas.len(), self.rule(FIRST_DATA_GROUP).factor);
        // A single server lacks no replica. Neither does a cluster that has one on each member by its design.
        let follows_members = members == 1 || self.env.layout.replication_factor.is_none();
        let log_wait_ms =
            self.env.flights.front().map_or(0, |it| self.env.now.mono.nanos_since(it.since) / 1_000_000);
        Condition {
            outage: self.outage(),
            disk_stalled_ms: self.env.disk_stalled_ms.max(log_wait_ms),
            unreachable: self.env.peers.unreachable.clone(),
            wanted_voters: if follows_members { factor.min(members) } else { factor },
        }
    }

    /// Notices a full, failing or hung disk even if the log is idle, or still works.
    fn watch_disk(&mut self) {
        let (failures, until) = (self.env.disk.failures(), self.env.now.mono.plus_millis(FULL_MS));
        let known = self.fitness.failures.replace(failures).unwrap_or(failures);
        if failures.no_space > known.no_space || self.shows_full_disk(self.env.active_groups.awake.iter()) {
            self.fitness.full_until = until;
        }
        // Reads and flushes also count with other causes, such as a file that is too short.
        let is_failing = self.late.take_disk_failure()
            || self.env.engine.paused().is_some_and(|error| !error.is_full())
            || failures.io_errors > known.io_errors;
        if is_failing {
            self.fitness.failing_until = until;
        }
        self.watch_oldest_operation();
    }

    /// A single server has no ticks. Its tables may be on a disk that hangs while the log works.
    #[inline]
    pub(super) fn watch_disk_alone(&mut self) {
        if self.fitness.next_look <= self.env.now.mono && !self.env.peers.has_company() {
            self.fitness.next_look = self.env.now.mono.plus_millis(TICK_MS);
            self.watch_oldest_operation();
            let Options { lock_wait_ms_max: timeout_ms, wait_ms_max, .. } = self.env.options;
            if timeout_ms > 0 && self.env.disk_stalled_ms > timeout_ms.max(wait_ms_max) {
                self.members.iter_mut().for_each(|it| it.group.machine.refuse_reads(ReplyError::TryAgain));
            }
        }
    }

    /// When a single server must look at an operation again that was unfinished at its last look.
    pub(super) fn next_look_at_disk(&self) -> Option<Mono> {
        (self.fitness.oldest_operation.is_some() && !self.env.peers.has_company())
            .then_some(self.fitness.next_look)
    }

    fn watch_oldest_operation(&mut self) {
        let before = std::mem::replace(&mut self.fitness.oldest_operation, self.env.disk.oldest_operation());
        let is_stalled = before.is_some() && before == self.fitness.oldest_operation;
        self.env.disk_stalled_ms = if is_stalled { self.env.disk_stalled_ms + TICK_MS } else { 0 };
    }

    /// Notices a stalled core of this node. Forwarded requests arrive through any core, and timestamps through core 0.
    fn watch_siblings(&mut self, due: Mono) {
        let oldest = self.env.peers.cluster_view.note_tick(self.env.core, self.env.now.mono);
        let is_stalled = due >= oldest.plus_millis(self.env.election_ticks as u64 * TICK_MS);
        if !std::mem::replace(&mut self.fitness.has_stalled_sibling, is_stalled) && is_stalled {
            self.wake_all();
        }
    }

    /// Refuses the requests that wait for this disk in groups that it no longer leads. Their origins retry them.
    fn give_up_requests(&mut self, out: &mut dyn Replies) {
        let is_hung = self.env.is_disk_hung(self.env.now.mono);
        for Member { group, .. } in &mut self.members {
            if !group.node.is_leader() {
                group.machine.apply.give_up_replies(out);
                if is_hung {
                    group.machine.refuse_reads(ReplyError::TryAgain);
                }
            }
        }
    }

    /// When a single server gives up the requests that wait for its log. It has no other replica to hand over to.
    #[inline]
    pub(super) fn log_deadline(&self) -> Option<Mono> {
        let Options { lock_wait_ms_max: timeout_ms, wait_ms_max, .. } = self.env.options;
        let oldest = self.env.flights.front().filter(|_| timeout_ms > 0)?;
        Some(oldest.since.max(self.fitness.given_up_at).plus_millis(timeout_ms.max(wait_ms_max)))
    }

    #[cold]
    pub(super) fn give_up_on_log(&mut self, out: &mut dyn Replies) {
        self.fitness.given_up_at = self.env.now.mono;
        for Member { group, .. } in self.members.iter_mut().filter(|member| member.group.commits_alone()) {
            group.give_up_on_disk(out);
        }
    }

    /// Updates the judgment in the tick that was `due` then.
    pub(super) fn judge_fitness(&mut self, due: Mono, out: &mut dyn Replies) {
        self.watch_disk();
        self.watch_siblings(due);
        let now = self.env.now.mono;
        let is_leaderless = self.member(CLOCK_GROUP).is_some_and(|clock| {
            clock.group.led().by.is_none_or(|leader| self.env.peers.unreachable.contains(&leader))
        });
        self.fitness.leaderless_since = self.fitness.leaderless_since.or(Some(now)).filter(|_| is_leaderless);
        let fault = [(self.fitness.full_until, FULL_DISK), (self.fitness.failing_until, FAILING_DISK)]
            .into_iter()
            .find_map(|(until, fault)| (now < until).then_some(fault))
            .or(self.env.is_disk_hung(due).then_some(HUNG_DISK));
        let handicap = match self.env.peers.unreachable.len() {
            _ if fault.is_some() => Handicap::DISK,
            _ if self.fitness.has_stalled_sibling => Handicap::of_links(usize::MAX),
            _ if planted::is("cut-link-ignored") => Handicap::NONE,
            unreachable => Handicap::of_links(unreachable),
        };
        if handicap == Handicap::DISK {
            self.give_up_requests(out);
        }
        if self.leadership.judge_fitness(&mut self.env, due, fault, handicap) {
            self.wake_misled();
        }
    }
}
