//! Taking a snapshot in: from the first offer to the replica that goes on behind it.

use std::rc::Rc;

use pinion_lsm::{Boundary, FlushState, Ingestion, KeyRange};
use pinion_wal::Mono;
use pinion_wal::disk::BLOCK_BYTES;
use pinion_wal::task::{Class, Join};

use super::copy::{Abandoned, Desk, take};
use super::{TAKEN, dir_of};
use crate::apply::{Lanes, State};
use crate::consensus::peer::{Notice, Part, Piece, Snapshot};
use crate::consensus::storage::LogPoint;
use crate::group::Event;
use crate::groups::repair::Repair;
use crate::groups::{Flight, Groups, Member};
use crate::limits::{
    PIECES_PER_SECOND_MIN, SNAPSHOT_BYTES_PER_SECOND_MIN, SNAPSHOT_PAUSE_MS, SNAPSHOTS_TAKEN_MAX,
};
use crate::{CATALOG_GROUP, ReplicaId, ReplyError, planted};

/// What a group takes in.
#[derive(Default)]
pub(super) enum Takes {
    #[default]
    Nothing,
    /// What was copied last was of no use; not before this time.
    Resting(Mono),
    /// Files are copied and verified.
    Copying(Copying),
    /// They stand ready to take the place of all rows.
    Copied(ReplicaId, Snapshot, Ingestion),
    /// They have, and are about to be durable there.
    Entering(ReplicaId, LogPoint),
    /// The log is told to go on behind them.
    Restarting(ReplicaId, LogPoint),
}

pub(super) struct Copying {
    from: ReplicaId,
    snapshot: Snapshot,
    desk: Rc<Desk>,
    task: Join<Result<Ingestion, Abandoned>>,
}

impl Drop for Copying {
    /// Otherwise the task of a retired group would wait for ever, and keep its tree open.
    fn drop(&mut self) {
        self.desk.give_up();
    }
}

impl Takes {
    pub fn next_deadline(&self, now: Mono) -> Option<Mono> {
        match self {
            // The log tells when it is stable.
            Self::Nothing | Self::Resting(_) | Self::Restarting(..) => None,
            Self::Copying(copying) => copying.desk.next_deadline(now),
            // Flushes tell nobody.
            Self::Copied(..) | Self::Entering(..) => Some(now.plus_millis(1)),
        }
    }

    /// Takes a piece that another replica has sent.
    pub fn came(&self, snapshot: Snapshot, piece: Piece, bytes: bytes::Bytes, now: Mono) {
        if let Self::Copying(copying) = self
            && copying.snapshot == snapshot
        {
            copying.desk.came(piece, bytes, now);
        }
    }
}

impl Member {
    /// Whether rows up to a committed entry are better than what it has.
    fn gains_by(&self, point: LogPoint) -> bool {
        let node = &self.group.node;
        let is_ahead = point.index > self.group.machine.applied().index;
        !node.has(point)
            || (self.group.needs_repair() && is_ahead && node.term_of(point.index) == Some(point.term))
    }
}

impl Groups {
    /// Snapshots that this core is taking in.
    fn copies(&self) -> usize {
        self.busy().filter(|member| member.snapshots.is_taking()).count()
    }

    /// Bytes that it asks for in a second, for all of them, if that is limited.
    fn snapshot_rate(&self) -> Option<u64> {
        let rate = self.options.snapshot_bytes_per_second;
        (rate > 0).then(|| rate.max(SNAPSHOT_BYTES_PER_SECOND_MIN))
    }

    fn piece_bytes(&self) -> u32 {
        let block = BLOCK_BYTES as u64;
        let paced =
            self.snapshot_rate().map_or(u64::MAX, |rate| rate / PIECES_PER_SECOND_MIN / block * block);
        u32::try_from(paced.min(self.options.piece_bytes as u64)).expect("pieces are short")
    }

    /// Another replica has a snapshot: begins to copy it, if it is of use.
    pub(super) fn consider(&mut self, at: usize, from: ReplicaId, snapshot: Snapshot) {
        let (copies, piece_bytes) = (self.copies(), self.piece_bytes());
        let member = &mut self.members[at];
        let node = &member.group.node;
        if node.is_leader() {
            return;
        }
        if !member.gains_by(snapshot.point) {
            let message = node.confirmation(from, snapshot.point);
            return self.post(at, vec![message]);
        }
        match &member.snapshots.takes {
            Takes::Nothing if copies < SNAPSHOTS_TAKEN_MAX && self.wal.writable().is_ok() => {
                let desk = Rc::new(Desk::new(self.now.mono));
                let (tree, disk) = (member.group.machine.apply.tree().clone(), self.disk.clone());
                let lends = !member.snapshots.distrusts_rows && !member.group.needs_repair();
                let (dir, shared) = (dir_of(TAKEN, member.group.id), desk.clone());
                let task = self.spawner.spawn_join(Class::Background, async move {
                    let taken = take((tree, lends), disk, dir, snapshot, piece_bytes, &shared).await;
                    shared.ended.set(true);
                    taken
                });
                member.snapshots.takes = Takes::Copying(Copying { from, snapshot, desk, task });
            }
            Takes::Copying(copying)
                if copying.snapshot != snapshot && copying.desk.is_late(self.now.mono) =>
            {
                copying.desk.give_up();
            }
            _ => {}
        }
    }

    /// Goes on with the snapshots that groups take in.
    pub(in crate::groups) fn oversee_taken(&mut self) {
        if !self.peers.has_company() {
            return;
        }
        for number in 0..self.attention.busy.len() {
            let at = self.attention.busy.get(number);
            if !matches!(self.members[at].snapshots.takes, Takes::Nothing) {
                self.go_on_taking(at);
            }
        }
    }

    fn go_on_taking(&mut self, at: usize) {
        match std::mem::take(&mut self.members[at].snapshots.takes) {
            Takes::Nothing => {}
            Takes::Resting(until) if self.now.mono >= until => {}
            resting @ Takes::Resting(_) => self.members[at].snapshots.takes = resting,
            Takes::Copying(copying) => {
                copying.desk.ended.set(false);
                let Copying { from, snapshot, .. } = copying;
                self.members[at].snapshots.takes = match copying.task.take() {
                    Some(Ok(ingestion)) => Takes::Copied(from, snapshot, ingestion),
                    Some(Err(abandoned)) => {
                        self.members[at].snapshots.distrusts_rows = abandoned == Abandoned::Damaged;
                        if abandoned == Abandoned::Damaged {
                            self.tell(at, from, snapshot, Part::Spoilt);
                        }
                        if let Abandoned::Key(error) = abandoned {
                            let (group, node) = (self.members[at].group.id, from.node().0);
                            self.say(format!(
                                "cannot install the snapshot of group {group} from node {node:012x}: {error}. All \
                                 nodes of a cluster need the same keys"
                            ));
                        }
                        Takes::Resting(self.now.mono.plus_millis(SNAPSHOT_PAUSE_MS))
                    }
                    None => {
                        // This one is not among them for the moment.
                        let share = self.snapshot_rate().map(|rate| rate / (self.copies() as u64 + 1));
                        for piece in copying.desk.due(self.now.mono, share) {
                            self.tell(at, from, snapshot, Part::Ask(piece));
                        }
                        Takes::Copying(copying)
                    }
                };
            }
            Takes::Copied(from, snapshot, ingestion) => self.enter(at, from, snapshot, ingestion),
            Takes::Entering(from, point) => self.follow_rows(at, from, point),
            Takes::Restarting(from, point) => self.restart(at, from, point),
        }
    }

    /// Puts the snapshot in the place of all rows as soon as nothing of the group is in flight; drops it when it is of no use any more.
    fn enter(&mut self, at: usize, from: ReplicaId, snapshot: Snapshot, ingestion: Ingestion) {
        let member = &mut self.members[at];
        let (node, apply, point) = (&member.group.node, &member.group.machine.apply, snapshot.point);
        let flush = apply.tree().flush_state();
        let boundary = ingestion.boundary();
        let is_point = (boundary.index, boundary.term) == (point.index, point.term);
        let state = State::decode(&boundary.state).ok().filter(|_| is_point);
        // A flush that pauses may wait for the space that the snapshot takes.
        let is_stuck = matches!(flush, FlushState::Paused(_) | FlushState::Over);
        let is_wanted = !member.group.state.is_stopped() && !node.is_leader() && member.gains_by(point);
        let Some(mut state) = state.filter(|_| is_wanted && !is_stuck) else { return };
        let is_quiet =
            member.flights == 0 && node.is_settled() && apply.is_idle() && flush == FlushState::Idle;
        // The log knows the term before rows of it are there.
        if !is_quiet || node.term() < point.term {
            member.snapshots.takes = Takes::Copied(from, snapshot, ingestion);
            return;
        }
        state.copied = true;
        member.group.replica_reads.forget_vouch();
        member.group.machine.forget_rows(ReplyError::TryAgain);
        member.group.machine.apply.tree().set_pins(state.pins());
        member.group.state.handle(Event::InstallBegan);
        ingestion.enter(Boundary { index: point.index, term: point.term, state: state.encode() });
        member.snapshots.takes = Takes::Entering(from, point);
    }

    /// A member whose replica has [moved away](crate::groups::outside) takes in a snapshot without rows, as soon as nothing is in flight.
    pub(in crate::groups) fn hollow_out(&mut self, at: usize) {
        let member = &mut self.members[at];
        let Some(Notice { from, kept, configuration, .. }) = member.group.may_hollow_out().cloned() else {
            return;
        };
        let (node, apply) = (&member.group.node, &member.group.machine.apply);
        let is_quiet = member.flights == 0
            && node.is_settled()
            && apply.is_idle()
            && apply.tree().flush_state() == FlushState::Idle;
        if !is_quiet
            || member.snapshots.are_under_way()
            || node.term() < kept.term
            || self.wal.writable().is_err()
        {
            return;
        }
        let mut state = State::default();
        (state.configuration, state.copied, state.hollow) = (Some(configuration), true, true);
        member.group.machine.forget_rows(ReplyError::TryAgain);
        let boundary = Boundary { index: kept.index, term: kept.term, state: state.encode() };
        member.group.machine.apply.tree().excise(KeyRange { from: &[], to: None }, boundary);
        member.group.state.handle(Event::InstallBegan);
        member.snapshots.takes = Takes::Entering(from, kept);
    }

    /// Lets the log go on behind the rows once they are durable.
    fn follow_rows(&mut self, at: usize, from: ReplicaId, point: LogPoint) {
        let member = &mut self.members[at];
        let is_durable = member.group.machine.apply.tree().flushed_index() >= point.index;
        if !is_durable && !planted::is("snapshot-installed-before-sync") {
            member.snapshots.takes = Takes::Entering(from, point);
            return;
        }
        let (id, first) = (member.group.id, point.index.next());
        let goes_on = member.group.node.has(point) && !planted::is("repair-forgets-the-log");
        let position = match goes_on || planted::is("tail-kept-behind-a-snapshot") {
            true => self.wal.append_first(id, first, point.term),
            false => self.wal.append_restart(id, first, point.term),
        };
        member.flights += 1;
        self.flights.push_back(Flight {
            position,
            member: at,
            ready: 0,
            since: self.now.mono,
            messages: Vec::new(),
        });
        member.snapshots.takes = Takes::Restarting(from, point);
    }

    /// Lets the group go on behind the snapshot once that is stable, and tells who gave it.
    fn restart(&mut self, at: usize, from: ReplicaId, point: LogPoint) {
        let member = &mut self.members[at];
        let boundary = member.group.machine.apply.tree().flushed();
        if member.flights > 0 || boundary.index < point.index {
            member.snapshots.takes = Takes::Restarting(from, point);
            return;
        }
        let lanes = Lanes::new(self.options.lanes).expect("a number of lanes that exists");
        let repairs = member.group.needs_repair() && !member.group.state.is_vacated();
        let group = &mut member.group;
        let apply = &mut group.machine.apply;
        *apply = apply.reopen(&boundary, lanes).expect("it was read before");
        group.state.handle(Event::Installed { is_empty: apply.state().hollow });
        let founded = || self.layout.first_configuration(group.id);
        group.configuration = apply.state().configuration.clone().unwrap_or_else(founded);
        group.node.restart(point, group.configuration.to_raft());
        self.peers.register.note_level(group.configuration.members.level);
        if group.id == CATALOG_GROUP {
            self.peers.register.publish(&group.configuration.members);
        }
        member.flushed = point.index;
        group.node.set_rank(group.rank());
        if group.state.is_vacated() {
            group.machine.apply.give_up_rows(point.index);
            group.node.abstain();
            member.snapshots.repair = Repair::default();
            return self.mark(at);
        }
        if group.has_damaged_tables() {
            group.state.handle(Event::DamageFound);
        }
        let message = member.group.node.confirmation(from, point);
        self.snapshots_taken += 1;
        if repairs {
            self.end_repair(at, from);
        }
        self.post(at, vec![message]);
        self.mark(at);
    }
}
