//! What the groups of a core share, and the actions on one replica that every part may take.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use pinion_io::Mono;
use pinion_io::disk::Disk;
use pinion_io::task::Spawner;
use pinion_lsm::Engine;
use pinion_state::catalog::Catalog;
use pinion_state::encoding::to_json;
use pinion_state::limits::REMARKS_MAX;
use pinion_state::{Configuration, Control, CoreId, Layout, NodeId, Now, ReplicaId, ReplyError};
use pinion_wal::{GroupId, Position, Wal};
use raft::eraftpb::Message;

use super::Options;
use super::active_groups::ActiveGroups;
use super::epochs::Epochs;
use super::peers::Peers;
use crate::clock::{Fetched, TimestampAllocator};
use crate::cluster_view::board::{Board, Note, Posted};
use crate::consensus::peer::Said;
use crate::group::{Group, Moment};

/// How often a core looks at work whose end nothing announces, in milliseconds.
pub(super) const POLL_MS: u64 = 1;
/// A disk hangs if any operation takes longer. A write of the log has a lower limit than the sync of a large table.
const DISK_STALL_MS_MAX: u64 = 3_000;

/// A Ready of a group whose records are in the log, not stable yet.
pub(super) struct Flight {
    pub position: Position,
    pub member: usize,
    pub ready: u64,
    pub since: Mono,
    /// What may be said to other replicas then.
    pub messages: Vec<Message>,
}

/// The board as one core has last read it.
#[derive(Default)]
pub(super) struct View {
    pub version: u64,
    pub posted: Posted,
    /// The cores below this number are to be woken.
    pub to_wake: u16,
    /// So are these, whose timestamps have arrived or whose commit epoch has advanced.
    pub called: Vec<CoreId>,
    /// When a job needs the next turn.
    pub next_look: Option<Mono>,
}

/// The resources of a core, and what it knows in this turn.
pub(super) struct Env {
    pub core: CoreId,
    pub layout: Arc<Layout>,
    pub options: Options,
    /// See [`Groups::discard_history`](super::Groups::discard_history).
    pub discards_history: bool,
    /// See [`Groups::stream_replies_above`](super::Groups::stream_replies_above).
    pub whole_reply_bytes_max: Option<usize>,
    pub disk: Disk,
    pub wal: Wal,
    pub flights: VecDeque<Flight>,
    /// For how long one disk operation has been the oldest. Only ticks count, so a pause adds nothing.
    pub disk_stalled_ms: u64,
    pub engine: Engine,
    pub spawner: Spawner,
    pub active_groups: ActiveGroups,
    pub peers: Peers,
    pub view: View,
    /// `None` unless this is one of several cores of a standalone node.
    pub epochs: Option<Epochs>,
    pub allocator: Arc<TimestampAllocator>,
    /// Timestamps of an oracle on another node.
    pub fetched: Fetched,
    /// The `election-timeout` of the catalog that this core has last seen.
    pub election_ticks: usize,
    pub now: Now,
    /// The newest oracle time this core was granted.
    pub time_ms: u64,
    /// When that was.
    pub time_known_at: Option<Mono>,
    /// Log lines that wait for the host.
    pub remarks: Vec<String>,
}

impl Env {
    /// Makes the core advance a replica in this turn, or else in the next.
    pub fn mark(&mut self, group: &Group) {
        self.active_groups.mark(group.at);
    }

    /// What a replica needs to stamp and serve. `refuse` is the error for writes, if they are refused.
    #[inline]
    pub fn moment(&self, refuse: Option<ReplyError>) -> Moment<'_> {
        let Options { entry_bytes_max, wait_ms_max, lock_wait_ms_max, .. } = self.options;
        let (mono, allocator, fetched) = (self.now.mono, &*self.allocator, &self.fetched);
        let is_alone = !self.peers.has_company();
        Moment {
            mono,
            allocator,
            fetched,
            reserved: None,
            seat: self.epochs.as_ref().map(|epochs| &epochs.seat),
            entry_bytes_max,
            wait_ms_max,
            lock_wait_ms_max,
            refuse,
            has_log_slack: refuse.is_some() && self.wal.writable().is_err() && self.wal.has_slack(),
            is_alone,
        }
    }

    /// Whether the list of members lacks this node.
    pub fn is_removed(&self) -> bool {
        self.peers.members.version > 0 && !self.peers.members.has(self.layout.node)
    }

    /// Whether a disk operation had been outstanding for too long at `then`. A log that waits for another has none.
    pub fn is_disk_hung(&self, then: Mono) -> bool {
        self.disk_stalled_ms > DISK_STALL_MS_MAX
            || !self.wal.has_durable_part()
                && self
                    .flights
                    .front()
                    .is_some_and(|oldest| then > oldest.since.plus_millis(self.options.wait_ms_max))
    }

    pub const fn catalog(&self) -> Option<&Arc<Catalog>> {
        self.view.posted.catalog.as_ref()
    }

    pub fn say(&mut self, line: String) {
        if self.remarks.len() < REMARKS_MAX {
            self.remarks.push(line);
        }
    }

    pub fn say_rows_lack(&mut self, id: GroupId, why: &str) {
        self.say(format!(
            "group {id} cannot use its rows here, and asks another node for them; the remedy that follows is needed only if no \
             healthy node leads the group: {why}"
        ));
    }

    /// The oracle's time, for scheduling only. An idle core is not told the time of an oracle on
    /// another node. If it was never told, everything counts as due.
    pub fn estimated_time_ms(&self) -> u64 {
        self.time_known_at.map_or(u64::MAX, |at| self.time_ms + self.now.mono.nanos_since(at) / 1_000_000)
    }

    pub fn request_seal(&mut self, group: &mut Group) {
        if !group.state.is_installing() && !group.is_sealing() && group.has_unflushed_rows() {
            group.machine.apply.request_seal();
            self.mark(group);
        }
    }

    /// Proposes a control under a timestamp of its own. Answers whether it was proposed.
    pub fn propose_control(&self, group: &mut Group, control: &Control<'_>) -> bool {
        let moment = self.moment(None);
        let Some((base, time_ms)) = group.stamps_for_control(&moment) else { return false };
        group.propose_control(control, base, time_ms)
    }

    pub fn propose_configuration(&mut self, group: &mut Group, next: &Configuration) -> bool {
        self.mark(group);
        let next = Configuration { index: group.node.last().index.next(), ..self.as_logged(group, next) };
        group.node.propose_change(next.encode()).is_ok()
    }

    pub fn is_changing(&self, group: &Group) -> bool {
        let configuration = group.known_configuration();
        let is_known = group.log.configured <= self.wal.stable()
            && (!group.state.lacks_rows() || group.outside.is_some());
        let lags = if group.node.is_leader() { self.leader_lags(group) } else { self.lags(configuration) };
        !configuration.is_settled() || lags || !is_known
    }

    /// Begins to hand a leadership over, if the heir is there. Answers whether it did.
    pub fn hand_over_to(&mut self, group: &mut Group, heir: ReplicaId) -> bool {
        let begun = group.node.hand_over(heir);
        if begun {
            // No lease in this term from here on: what is sent may arrive late (M6).
            group.lease.transfer();
            self.mark(group);
        }
        begun
    }

    /// Hands a leadership to the voter with the longest log among those that have their rows and keep up.
    /// It prefers those with a working disk.
    pub fn give_leadership_away(&mut self, group: &mut Group) {
        let heirs = group.voters_with_rows().filter(|heir| group.node.keeps_up(*heir));
        if let Some(heir) =
            heirs.max_by_key(|heir| (!group.has_faulty_disk(*heir), group.node.confirmed_by(*heir)))
        {
            self.hand_over_to(group, heir);
        }
    }

    /// The catalog, unless this node has acted on a newer one before it restarted.
    pub fn current_catalog(&self) -> Option<&Arc<Catalog>> {
        let oldest = self.layout.homes.as_ref().map_or(0, |homes| homes.catalog_version);
        self.catalog().filter(|catalog| catalog.version >= oldest)
    }

    pub fn board(&self) -> &Board {
        &self.peers.cluster_view.board
    }

    /// Changes the board. If `is_conditional`, only when this core has seen its newest version.
    pub fn post_on_board(&mut self, is_conditional: bool, change: impl FnOnce(&mut Posted)) -> bool {
        let is_posted = self.board().post(is_conditional.then_some(self.view.version), change);
        if is_posted {
            self.view.to_wake = self.layout.cores;
        }
        is_posted
    }

    pub fn send_note(&mut self, note: Note) {
        let leader = NodeId(self.board().leader.load(Relaxed));
        if leader == self.layout.node || !self.peers.has_company() {
            self.board().leave(note);
            self.view.to_wake = self.view.to_wake.max(1);
        } else if leader.0 != 0 {
            self.peers.outgoing.push(Said::Note(self.layout.node, to_json(&note).into()).to(leader));
        }
    }
}
