//! Applies the entries of a recovered log that a group's tables do not hold yet.

use pinion_io::disk::{Disk, DiskError};
use pinion_lsm::{CheckpointError, Engine, FlushState, Poison};
use pinion_state::apply::{Awaited, ingest};
use pinion_state::limits::APPLY_COMMANDS_MAX;
use pinion_state::{Apply, Committed, Configuration, Halt, HaltCause, ReplyTo};
use pinion_wal::{HomeEpoch, LogIndex, RecoveredGroup, Term};
use raft::eraftpb::EntryType;

/// A group of which nothing was ever logged.
pub(crate) const fn fresh<Data>() -> RecoveredGroup<Data> {
    RecoveredGroup {
        home_epoch: HomeEpoch(0),
        hard_state: pinion_wal::HardState { term: Term(0), vote: 0, commit: LogIndex(0) },
        commit: LogIndex(0),
        first: LogIndex(1),
        prev_term: Term(0),
        entries: Vec::new(),
        lost: None,
    }
}

/// What a replay may fill: the tree of a group is sealed at `seal` bytes, so that those of all groups, replayed one
/// after another, take half of the budget.
#[derive(Clone, Copy)]
pub(crate) struct DirtyLimits<'a> {
    pub engine: &'a Engine,
    pub seal: usize,
    /// What they may take instead while the disk takes no rows.
    pub replay_bytes_max: usize,
}

impl DirtyLimits<'_> {
    /// Whether they take so much that those on their way to tables are waited for: what is applied meanwhile has a quarter of
    /// the budget.
    fn are_reached(self) -> bool {
        self.engine.dirty_bytes() >= self.engine.dirty_bytes_max() / 4 * 3
    }

    /// Lets them take what the disk does not; answers whether that is more than before.
    fn stretch(self) -> bool {
        let more = self.replay_bytes_max > self.engine.dirty_bytes_max();
        if more {
            self.engine.set_dirty_bytes_max(self.replay_bytes_max);
        }
        more
    }
}

/// Why a replay does not come to its end.
pub(crate) enum Stuck {
    /// An entry cannot be executed.
    Halted(Halt),
    /// Memory is full, and the disk takes no rows.
    Full(DiskError),
    /// A manifest cannot be written.
    Poisoned(Poison),
}

impl From<Halt> for Stuck {
    fn from(halt: Halt) -> Self {
        Self::Halted(halt)
    }
}

/// Applies entries to the only open tree of an engine, and waits until that is done.
pub(crate) async fn replay_all(
    disk: &Disk,
    engine: &Engine,
    apply: &mut Apply,
    entries: impl Iterator<Item = &pinion_wal::Entry>,
) -> Result<(), Stuck> {
    let limits = DirtyLimits { engine, seal: engine.dirty_bytes_max() / 4, replay_bytes_max: 0 };
    replay(disk, apply, entries, limits).await
}

/// Applies the entries behind the rows, and waits until that is done.
pub(crate) async fn replay(
    disk: &Disk,
    apply: &mut Apply,
    entries: impl Iterator<Item = &pinion_wal::Entry>,
    limits: DirtyLimits<'_>,
) -> Result<(), Stuck> {
    let mut behind = entries.peekable();
    let mut nobody = |_: ReplyTo, _: pinion_state::Reply<'_>| {};
    loop {
        if let Some(poison) = limits.engine.poisoned() {
            return Err(Stuck::Poisoned(poison));
        }
        let flush = apply.tree().flush_state();
        if flush == FlushState::Idle && apply.tree().active_bytes() >= limits.seal {
            apply.request_seal();
        }
        let full = limits.are_reached();
        // Nobody tells the time while groups are opened: a flush that pauses makes no room.
        if let FlushState::Paused(error) = &flush
            && full
            && !limits.stretch()
        {
            return Err(Stuck::Full(error.clone()));
        }
        // A few entries at a time: what is submitted is kept in memory until it is applied.
        while !(full && flush == FlushState::Underway)
            && apply.submitted_bytes() < REPLAY_BYTES_MAX.min(limits.seal)
            && let Some(entry) = behind.next()
        {
            let (index, term, data) = (entry.index, entry.term, entry.data.clone());
            if entry.kind == EntryType::EntryNormal as u8 {
                apply.submit(Committed { index, term, data, answer: false })?;
            } else if let Some(next) = Configuration::decode(&data) {
                apply.submit_configuration(index, term, next)?;
            } else {
                let halt = Halt { index, cause: HaltCause::Configuration };
                apply.halt(halt.clone());
                return Err(halt.into());
            }
        }
        apply.run(APPLY_COMMANDS_MAX, &mut nobody)?;
        match apply.awaited() {
            // A quorum has made its checkpoints, or the log would not release the rows.
            Some(Awaited::Checkpoint) => apply.end_checkpoint(),
            Some(Awaited::Rows(checkpoint)) => match ingest(apply.tree().clone(), checkpoint).await {
                Ok(ingestion) => apply.offer_rows(checkpoint.job, ingestion),
                Err(CheckpointError::Disk(error) | CheckpointError::NoSpace(error)) => {
                    return Err(Stuck::Full(error));
                }
                Err(_) => return Err(apply.stop().into()),
            },
            None => {}
        }
        if behind.peek().is_none() && apply.is_idle() {
            // What stays in memory is little: groups that are replayed later need the room.
            let little = apply.tree().active_bytes() < limits.seal;
            if little || matches!(apply.tree().flush_state(), FlushState::Paused(_)) {
                return Ok(());
            }
        }
        // The flush of another tree may pause while its own makes room.
        if apply.waits_for_room()
            && apply.tree().flush_state() != FlushState::Underway
            && let Some(error) = limits.engine.paused()
            && !limits.stretch()
        {
            return Err(Stuck::Full(error));
        }
        // What is left waits for rows from the disk: look again after another operation has passed through it. The answer
        // itself does not matter.
        drop(disk.free_space().await);
    }
}

/// Entries submitted to the state machine at a time while the log is replayed, in bytes.
const REPLAY_BYTES_MAX: usize = 8 << 20;
