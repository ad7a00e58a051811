//! Taking a snapshot in: from the first offer to the replica that goes on behind it.

use std::rc::Rc;

use pinion_io::disk::BLOCK_BYTES;
use pinion_io::task::{Class, Join};
use pinion_io::{Mono, planted};
use pinion_lsm::{FlushPoint, FlushState, Ingestion, KeyRange};
use pinion_state::limits::{
    PIECES_PER_SECOND_MIN, SNAPSHOT_BYTES_PER_SECOND_MIN, SNAPSHOT_PAUSE_MS, SNAPSHOTS_TAKEN_MAX,
};
use pinion_state::{CATALOG_GROUP, Lanes, ReplicaId, ReplyError, State};
use raft::eraftpb::Message;

use super::copy::{Abandoned, CopyState, take};
use super::repair::Repair;
use super::{Snapshots, tell};
use crate::consensus::peer::{Notice, Part, Piece, Snapshot};
use crate::consensus::storage::LogPoint;
use crate::directory::snapshots::{TAKEN, dir_of};
use crate::directory::vacant::hollow_flush_point;
use crate::group::{Event, Group};
use crate::groups::env::{Env, Flight};

/// A copy that begins this soon after another one repeats it.
const REPEATED_WITHIN_MS: u64 = 10_000;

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
    /// The leader outran the copy before this one. At the same rate, it would do so again and again.
    is_repeated: bool,
    desk: Rc<CopyState>,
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

/// Whether rows up to a committed entry are better than what it has.
fn gains_by(group: &Group, point: LogPoint) -> bool {
    let node = &group.node;
    let is_ahead = point.index > group.machine.applied().index;
    !node.has(point) || (group.needs_repair() && is_ahead && node.term_of(point.index) == Some(point.term))
}

/// Bytes that it asks for in a second, for all of them, if that is limited.
fn snapshot_rate(env: &Env) -> Option<u64> {
    let rate = env.options.snapshot_bytes_per_second;
    (rate > 0).then(|| rate.max(SNAPSHOT_BYTES_PER_SECOND_MIN))
}

/// Whether a group may be waiting for this copy. After an urgent offer that holds for all copies of the core,
/// because they keep further ones from starting.
fn is_needed_for_quorum(group: &Group, env: &Env) -> bool {
    let mut others = group.configuration.others(group.node.replica());
    let is_voter_away = others.any(|voter| env.peers.unreachable.contains(&voter.node()));
    env.now.mono < env.peers.hurries_until || (group.node.is_voter() && is_voter_away)
}

fn piece_bytes(env: &Env) -> u32 {
    let block = BLOCK_BYTES as u64;
    let paced = snapshot_rate(env).map_or(u64::MAX, |rate| rate / PIECES_PER_SECOND_MIN / block * block);
    u32::try_from(paced.min(env.options.piece_bytes as u64)).expect("pieces are short")
}

impl Snapshots {
    /// Another replica has a snapshot: begins to copy it, if it is of use.
    pub(super) fn consider(
        &mut self,
        group: &mut Group,
        env: &mut Env,
        from: ReplicaId,
        snapshot: Snapshot,
        copies: usize,
    ) -> Option<Message> {
        let piece_bytes = piece_bytes(env);
        let node = &group.node;
        if node.is_leader() {
            return None;
        }
        if !gains_by(group, snapshot.point) {
            return Some(node.confirmation(from, snapshot.point));
        }
        match &self.takes {
            Takes::Nothing if copies < SNAPSHOTS_TAKEN_MAX && env.wal.writable().is_ok() => {
                let desk = Rc::new(CopyState::new(env.now.mono));
                let (tree, disk) = (group.machine.apply.tree().clone(), env.disk.clone());
                let lends = !self.distrusts_rows && !group.needs_repair();
                let (dir, shared) = (dir_of(TAKEN, group.id), desk.clone());
                let task = env.spawner.spawn_join(Class::Background, async move {
                    let taken = take((tree, lends), disk, dir, snapshot, piece_bytes, &shared).await;
                    shared.ended.set(true);
                    taken
                });
                let is_repeated =
                    self.copied_at.is_some_and(|at| env.now.mono < at.plus_millis(REPEATED_WITHIN_MS));
                self.takes = Takes::Copying(Copying { from, snapshot, is_repeated, desk, task });
            }
            Takes::Copying(copying) if copying.snapshot != snapshot && copying.desk.is_late(env.now.mono) => {
                copying.desk.give_up();
            }
            _ => {}
        }
        None
    }

    /// Advances one of the `copies` snapshots of the core. Returns the acknowledgement for the leader once it is installed.
    pub fn go_on_taking(&mut self, group: &mut Group, env: &mut Env, copies: usize) -> Option<Message> {
        match std::mem::take(&mut self.takes) {
            Takes::Nothing => {}
            Takes::Resting(until) if env.now.mono >= until => {}
            resting @ Takes::Resting(_) => self.takes = resting,
            Takes::Copying(copying) => {
                copying.desk.ended.set(false);
                let Copying { from, snapshot, .. } = copying;
                self.takes = match copying.task.take() {
                    Some(Ok(ingestion)) => {
                        self.copied_at = Some(env.now.mono);
                        Takes::Copied(from, snapshot, ingestion)
                    }
                    Some(Err(abandoned)) => {
                        self.distrusts_rows = abandoned == Abandoned::Damaged;
                        if abandoned == Abandoned::Damaged {
                            tell(group, env, from, snapshot, Part::Spoilt);
                        }
                        if let Abandoned::Key(error) = abandoned {
                            let (group, node) = (group.id, from.node().0);
                            env.say(format!(
                                "cannot install the snapshot of group {group} from node {node:012x}: {error}. All \
                                 nodes of a cluster need the same keys"
                            ));
                        }
                        Takes::Resting(env.now.mono.plus_millis(SNAPSHOT_PAUSE_MS))
                    }
                    None => {
                        let share = snapshot_rate(env)
                            .filter(|_| !copying.is_repeated && !is_needed_for_quorum(group, env))
                            .map(|rate| rate / copies as u64);
                        for piece in copying.desk.due(env.now.mono, share) {
                            tell(group, env, from, snapshot, Part::Ask(piece));
                        }
                        Takes::Copying(copying)
                    }
                };
            }
            Takes::Copied(from, snapshot, ingestion) => self.enter(group, from, snapshot, ingestion),
            Takes::Entering(from, point) => self.follow_rows(group, env, from, point),
            Takes::Restarting(from, point) => return self.restart(group, env, from, point),
        }
        None
    }

    /// Puts the snapshot in the place of all rows as soon as nothing of the group is in flight; drops it when it is of no use any more.
    fn enter(&mut self, group: &mut Group, from: ReplicaId, snapshot: Snapshot, ingestion: Ingestion) {
        let (node, apply, point) = (&group.node, &group.machine.apply, snapshot.point);
        let flush = apply.tree().flush_state();
        let flush_point = ingestion.flush_point();
        let is_point = (flush_point.index, flush_point.term) == (point.index, point.term);
        let state = State::decode(&flush_point.state).ok().filter(|_| is_point);
        // A flush that pauses may wait for the space that the snapshot takes.
        let is_stuck = matches!(flush, FlushState::Paused(_) | FlushState::Over);
        let is_wanted = !group.state.is_stopped() && !node.is_leader() && gains_by(group, point);
        let Some(mut state) = state.filter(|_| is_wanted && !is_stuck) else { return };
        let is_quiet =
            group.log.flights == 0 && node.is_settled() && apply.is_idle() && flush == FlushState::Idle;
        // The log knows the term before rows of it are there.
        if !is_quiet || node.term() < point.term {
            self.takes = Takes::Copied(from, snapshot, ingestion);
            return;
        }
        state.copied = true;
        group.replica_reads.forget_vouch();
        group.forget_rows(ReplyError::TryAgain);
        group.machine.apply.tree().set_pins(state.pins());
        group.state.handle(Event::InstallBegan);
        ingestion.enter(FlushPoint { index: point.index, term: point.term, state: state.encode() });
        self.takes = Takes::Entering(from, point);
    }

    /// A member whose replica has [moved away](crate::groups::outside) takes in a snapshot without rows, as soon as nothing is in flight.
    pub fn hollow_out(&mut self, group: &mut Group, env: &mut Env) {
        let Some(Notice { from, kept, configuration, .. }) = group.may_hollow_out().cloned() else {
            return;
        };
        let (node, apply) = (&group.node, &group.machine.apply);
        let is_quiet = group.log.flights == 0
            && node.is_settled()
            && apply.is_idle()
            && apply.tree().flush_state() == FlushState::Idle;
        if !is_quiet || self.are_under_way() || node.term() < kept.term || env.wal.writable().is_err() {
            return;
        }
        group.forget_rows(ReplyError::TryAgain);
        let flush_point = hollow_flush_point(kept, Some(configuration));
        group.machine.apply.tree().excise(KeyRange { from: &[], to: None }, flush_point);
        group.state.handle(Event::InstallBegan);
        self.takes = Takes::Entering(from, kept);
    }

    /// Lets the log go on behind the rows once they are durable.
    fn follow_rows(&mut self, group: &mut Group, env: &mut Env, from: ReplicaId, point: LogPoint) {
        let is_durable = group.machine.apply.tree().flushed_index() >= point.index;
        if !is_durable && !planted::is("snapshot-installed-before-sync") {
            self.takes = Takes::Entering(from, point);
            return;
        }
        let (id, first) = (group.id, point.index.next());
        let goes_on = group.node.has(point) && !planted::is("repair-forgets-the-log");
        let position = match goes_on || planted::is("tail-kept-behind-a-snapshot") {
            true => env.wal.append_first(id, first, point.term),
            false => env.wal.append_restart(id, first, point.term),
        };
        group.log.flights += 1;
        env.flights.push_back(Flight {
            position,
            member: group.at,
            ready: 0,
            since: env.now.mono,
            messages: Vec::new(),
        });
        self.takes = Takes::Restarting(from, point);
    }

    /// Lets the group go on behind the snapshot once that is stable, and tells who gave it.
    fn restart(
        &mut self,
        group: &mut Group,
        env: &mut Env,
        from: ReplicaId,
        point: LogPoint,
    ) -> Option<Message> {
        let flush_point = group.machine.apply.tree().flushed();
        if group.log.flights > 0 || flush_point.index < point.index {
            self.takes = Takes::Restarting(from, point);
            return None;
        }
        let lanes = Lanes::new(env.options.lanes).expect("a number of lanes that exists");
        let repairs = group.needs_repair() && !group.state.is_vacated();
        let apply = &mut group.machine.apply;
        *apply = apply.reopen(&flush_point, lanes).expect("it was read before");
        group.state.handle(Event::Installed { is_empty: apply.state().hollow });
        let founded = || env.layout.first_configuration(group.id);
        group.configuration = apply.state().configuration.clone().unwrap_or_else(founded);
        group.node.restart(point, group.configuration.to_raft());
        env.peers.cluster_view.note_level(group.configuration.members.level);
        if group.id == CATALOG_GROUP {
            env.peers.cluster_view.publish(&group.configuration.members);
        }
        group.log.flushed = point.index;
        group.node.set_rank(group.rank());
        if group.state.is_vacated() {
            group.machine.apply.give_up_rows(point.index);
            group.node.abstain();
            self.repair = Repair::default();
            env.mark(group);
            return None;
        }
        if group.has_damaged_tables() {
            group.state.handle(Event::DamageFound);
        }
        let message = group.node.confirmation(from, point);
        if repairs {
            let (id, index, node) = (group.id, point.index, from.node().0);
            env.say(format!(
                "group {id} is repaired: it has the rows of node {node:012x} up to entry {index}"
            ));
        }
        env.mark(group);
        Some(message)
    }
}
