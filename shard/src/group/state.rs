//! The state of a replica, and what follows from it: whether it serves, counts as a copy or needs repair.
//!
//! The state has a [`Phase`] and the condition of the [`Rows`]. It is not stored: a restart finds it again.
//!
//! | event | from | to |
//! |---|---|---|
//! | `AdoptionLogged` | `Complete` | `Adopting` |
//! | `AdoptionsFlushed` | `Adopting` | `Complete` |
//! | `DamageFound` | `Complete`, `Adopting` | `Damaged` |
//! | `DamageGone` | `Damaged` | `Adopting` |
//! | `RowsLost` | `Complete`, `Adopting`, `Damaged` | `Missing` |
//! | `InstallBegan` | `Running` | `Installing` |
//! | `Installed` | `Installing` | `Running`, with the rows of the snapshot |
//! | `Halted` | `Running` | `Stopped` |
//!
//! Only `AdoptionsFlushed` leads to `Complete`, so no replica counts as a copy before its log was checked.
//!
//! | rows | votes and logs | applies, may lead | counts as a copy | asks for a snapshot |
//! |---|---|---|---|---|
//! | `Complete` | yes | yes | yes | no |
//! | `Adopting` | yes | yes | no | no |
//! | `Damaged` | yes | yes, but hands over | no | yes |
//! | `Missing` | yes | no | no | yes |
//! | `Vacated` | yes | no | no | when the group returns |

use pinion_io::Mono;
use pinion_state::{FIRST_DATA_GROUP, ReplyError};

use super::Group;

/// Whether a replica has stopped, and why.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplicaHealth {
    /// It serves, or will as soon as it leads and has applied an entry of its own term.
    Healthy,
    /// Acknowledged records of its log are damaged, or rows that no peer has: it refuses to serve.
    Damaged(String),
    /// An entry cannot be executed: this replica has stopped.
    Halted(String),
}

/// Whether a replica takes part in its Raft group.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Phase {
    Running,
    /// A snapshot is replacing its rows. It ignores all messages meanwhile.
    Installing,
    /// It only tracks the leader, until the process ends. The health is never `Healthy`.
    Stopped(Box<ReplicaHealth>),
}

/// The condition of a replica's key-value data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rows {
    /// Its tables and its log are enough to rebuild the state at the end of the log.
    Complete,
    /// Its log may have an [`Adopt`](super::adoption) that its tables do not hold.
    Adopting,
    /// A table is damaged. The other rows can be read.
    Damaged,
    /// It cannot apply the next entry with the rows that it has.
    Missing,
    /// It deleted its rows after the group had moved to other nodes.
    Vacated,
}

/// What changes the state of a replica.
#[derive(Clone, Debug)]
pub enum Event {
    AdoptionLogged,
    AdoptionsFlushed,
    DamageFound,
    DamageGone,
    RowsLost,
    InstallBegan,
    Installed { is_empty: bool },
    Halted(String),
}

/// What a replica can do at this moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaState {
    phase: Phase,
    rows: Rows,
}

impl ReplicaState {
    /// The state in which recovery has found a replica.
    pub fn opened(replica_health: ReplicaHealth, rows: Rows) -> Self {
        let phase = if replica_health == ReplicaHealth::Healthy {
            Phase::Running
        } else {
            Phase::Stopped(replica_health.into())
        };
        Self { phase, rows }
    }

    /// Takes a transition. A finding about the rows changes nothing if they are in a worse condition already.
    ///
    /// # Panics
    /// If the event cannot occur in this state.
    pub fn handle(&mut self, event: Event) {
        use Rows::{Adopting, Complete, Damaged, Missing, Vacated};
        match (event, &self.phase, self.rows) {
            (Event::AdoptionLogged, _, Complete) | (Event::DamageGone, _, Damaged) => self.rows = Adopting,
            (Event::AdoptionsFlushed, _, Adopting) => self.rows = Complete,
            (Event::DamageFound, _, Complete | Adopting) => self.rows = Damaged,
            (Event::AdoptionLogged | Event::DamageFound, ..) => {}
            (Event::RowsLost, Phase::Running, Complete | Adopting | Damaged) => self.rows = Missing,
            (Event::InstallBegan, Phase::Running, _) => self.phase = Phase::Installing,
            (Event::Installed { is_empty }, Phase::Installing, _) => {
                *self = Self { phase: Phase::Running, rows: if is_empty { Vacated } else { Adopting } };
            }
            (Event::Halted(why), Phase::Running, _) => {
                self.phase = Phase::Stopped(ReplicaHealth::Halted(why).into())
            }
            (event, ..) => panic!("{event:?} cannot occur in {self:?}"),
        }
    }

    pub const fn rows(&self) -> Rows {
        self.rows
    }

    pub fn replica_health(&self) -> &ReplicaHealth {
        if let Phase::Stopped(replica_health) = &self.phase {
            replica_health
        } else {
            &ReplicaHealth::Healthy
        }
    }

    /// Whether it takes part in its group.
    pub const fn is_running(&self) -> bool {
        matches!(self.phase, Phase::Running)
    }

    pub const fn is_installing(&self) -> bool {
        matches!(self.phase, Phase::Installing)
    }

    pub const fn is_stopped(&self) -> bool {
        matches!(self.phase, Phase::Stopped(_))
    }

    /// Whether it only logs and votes until it gets a snapshot.
    pub const fn lacks_rows(&self) -> bool {
        matches!(self.rows, Rows::Missing | Rows::Vacated)
    }

    pub const fn is_vacated(&self) -> bool {
        matches!(self.rows, Rows::Vacated)
    }

    /// Whether the group may rely on it when it promotes, removes or deletes a replica.
    pub const fn is_copy(&self) -> bool {
        self.is_running() && matches!(self.rows, Rows::Complete)
    }

    /// The error that it answers every request with, if it does not serve.
    pub fn refusal(&self) -> Option<ReplyError> {
        match &self.phase {
            Phase::Running | Phase::Installing => self.lacks_rows().then_some(ReplyError::TryAgain),
            Phase::Stopped(replica_health) if matches!(**replica_health, ReplicaHealth::Damaged(_)) => {
                Some(ReplyError::Damaged)
            }
            Phase::Stopped(_) => Some(ReplyError::ReadOnly),
        }
    }
}

/// The judgments that also depend on the replica's role in its group.
impl Group {
    /// Whether it asks its leader for a snapshot.
    pub fn needs_repair(&self) -> bool {
        let is_wanted = match self.state.rows {
            Rows::Complete | Rows::Adopting => false,
            Rows::Damaged | Rows::Missing => true,
            Rows::Vacated => self.node.hears_leader(),
        };
        is_wanted && !self.state.is_stopped() && self.outside.is_none()
    }

    /// Whether it is a working replica of a data group.
    pub fn keeps_keys(&self) -> bool {
        self.id >= FIRST_DATA_GROUP && self.state.is_running() && !self.state.lacks_rows()
    }

    /// Whether it leads and has applied an entry of its own term, so that it may serve under a lease.
    pub fn leads_ready(&self) -> bool {
        !self.state.is_stopped() && self.own_entry.is_some_and(|own| self.machine.applied().index >= own)
    }

    /// Whether it may log entries of its own. A leader that hands its leadership over may not.
    pub fn may_propose(&self) -> bool {
        self.leads_ready() && self.node.takes_proposals() && self.is_set_up
    }

    /// Whether its node need not wait for it before it accepts clients. `skips_set_up` says that the
    /// group's first entries cannot be logged.
    pub fn is_ready(&self, now: Mono, skips_set_up: bool) -> bool {
        if self.outside.is_some() {
            true
        } else if self.node.follows() && !self.state.lacks_rows() {
            self.has_joined()
        } else {
            self.state.refusal().is_some() || (self.may_read(now) && (self.is_set_up || skips_set_up))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Event::*;
    use super::*;

    fn after(events: &[Event]) -> ReplicaState {
        let mut state = ReplicaState::opened(ReplicaHealth::Healthy, Rows::Complete);
        events.iter().for_each(|event| state.handle(event.clone()));
        state
    }

    #[test]
    fn a_repaired_replica_is_a_copy_only_when_its_adoptions_are_flushed() {
        for events in [
            &[AdoptionLogged][..],
            &[DamageFound, AdoptionLogged, DamageGone],
            &[RowsLost, AdoptionLogged, InstallBegan, Installed { is_empty: false }],
        ] {
            assert!((1..=events.len()).all(|end| !after(&events[..end]).is_copy()), "{events:?}");
            assert!(after(&[events, &[AdoptionsFlushed]].concat()).is_copy(), "{events:?}");
        }
    }

    #[test]
    fn later_findings_do_not_hide_missing_rows() {
        for events in [&[RowsLost][..], &[InstallBegan, Installed { is_empty: true }]] {
            let state = after(&[events, &[DamageFound, AdoptionLogged]].concat());
            assert_eq!(state.refusal(), Some(ReplyError::TryAgain), "{events:?}");
        }
    }

    #[test]
    #[should_panic = "cannot occur"]
    fn a_halted_replica_installs_no_snapshot() {
        after(&[Halted(String::new()), InstallBegan]);
    }
}
