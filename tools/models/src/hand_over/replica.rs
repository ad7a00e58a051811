//! One replica. It follows `group/adoption.rs`, `groups/jobs/staging.rs` and `groups/snapshots` in `shard/src`.

use super::log::{Entry, Log};
use super::{Bounds, Bug};
use crate::product::replica_state::{Event, ReplicaHealth, ReplicaState, Rows};
use crate::set::Set;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Replica {
    pub logged: u8,
    pub applied: u8,
    /// It stays behind `applied` only at an `Adopt`, because all other entries can be replayed.
    pub flushed: u8,
    /// Whether its log has the newest configuration.
    pub is_configured: bool,
    /// Whether the checkpoint of its current fence is made, or will not be.
    pub is_checkpointed: bool,
    pub rows: Rows,
}

impl Replica {
    /// It has the state before the first entry.
    pub const NEW: Self = Self {
        logged: 0,
        applied: 0,
        flushed: 0,
        is_configured: false,
        is_checkpointed: false,
        rows: Rows::Complete,
    };
    /// It needs a snapshot.
    pub const ABSENT: Self = Self { rows: Rows::Vacated, ..Self::NEW };

    pub fn state(self) -> ReplicaState {
        ReplicaState::opened(ReplicaHealth::Healthy, self.rows)
    }

    pub fn handle(&mut self, events: impl IntoIterator<Item = Event>) {
        let mut state = self.state();
        events.into_iter().for_each(|event| state.handle(event));
        self.rows = state.rows();
    }

    pub fn has_whole(self, log: &Log) -> bool {
        self.logged == log.end() && self.is_configured
    }

    /// Whether a restart would bring it to a position, given the entries. The invariants use this, and not
    /// what the replica reports.
    pub fn can_replay(self, log: &Log, position: u8, checkpoints: Set) -> bool {
        !matches!(self.rows, Rows::Missing | Rows::Vacated)
            && checkpoints.has_all(log.adoptions(self.flushed..position))
    }

    /// The job whose checkpoint it has yet to make.
    pub fn fence_to_checkpoint(self, log: &Log) -> Option<usize> {
        let fence = log.state_at(self.applied).tenure.fence.as_ref()?;
        (!self.is_checkpointed && !self.state().lacks_rows()).then_some(fence.job as usize)
    }

    /// The first entry that it has logged and not applied.
    pub fn next_entry(self, log: &Log) -> Option<&Entry> {
        (self.applied < self.logged && !self.state().lacks_rows())
            .then(|| &log.entries[usize::from(self.applied)])
    }

    pub fn catch_up(&mut self, log: &Log) {
        self.handle(log.adoptions(self.logged..log.end()).iter().map(|_| Event::AdoptionLogged));
        (self.logged, self.is_configured) = (log.end(), true);
    }

    pub fn install_snapshot(&mut self, log: &Log) {
        let end = log.end();
        *self = Self {
            logged: end,
            applied: end,
            flushed: end,
            is_configured: true,
            rows: self.rows,
            ..Self::NEW
        };
        self.handle([Event::InstallBegan, Event::Installed { is_empty: false }]);
    }

    /// The replica keeps only its tables and its log.
    pub fn restart(&mut self) {
        if !self.state().is_vacated() {
            (self.applied, self.is_checkpointed, self.rows) = (self.flushed, false, Rows::Adopting);
        }
    }

    pub fn delete(&mut self) {
        *self = Self { rows: self.rows, ..Self::NEW };
        self.handle([Event::InstallBegan, Event::Installed { is_empty: true }]);
    }

    /// Applies entries until one waits for a checkpoint.
    pub fn apply(&mut self, log: &Log, checkpoints: Set, bounds: &Bounds) {
        while let Some(entry) = self.next_entry(log) {
            match entry {
                Entry::Adopt { job, .. } if !checkpoints.has(*job as usize) => break,
                Entry::Release { slots, .. } if !slots.is_empty() && !self.is_checkpointed => break,
                Entry::Release { .. } => self.is_checkpointed = false,
                _ => {}
            }
            self.applied += 1;
            if log.adoptions(self.flushed..self.applied).is_empty() {
                self.flushed = self.applied;
            }
        }
        if self.rows == Rows::Adopting
            && (log.adoptions(self.flushed..self.logged).is_empty()
                || bounds.has(Bug::LoggedAdoptionCountsAsCopy))
        {
            self.handle([Event::AdoptionsFlushed]);
        }
    }
}
