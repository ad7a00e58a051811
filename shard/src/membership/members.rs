//! Who belongs to a cluster, as the catalog group has it, and as the cores of a node tell one another.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU16, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use crate::catalog::board::Board;
use crate::consensus::peer::Pulse;
use crate::limits::{CORES_MAX, MEMBERS_MAX};
use crate::{NodeId, ReplicaId};

/// What nodes can do beyond what all of them always could. Each level includes those below; a cluster is founded at 0.
///
/// What an older program cannot read or execute gets the next level, and is proposed only in a group whose
/// [configuration](crate::Configuration) has it (M1).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Level(pub u16);

impl Level {
    /// Adds [operations](crate::operation): hashes and MULTI blocks. Allows [large](Members::is_large) clusters.
    pub const OPERATIONS: Self = Self(1);
    /// The highest that this program has.
    pub const OWN: Self = Self::OPERATIONS;
}

/// The nodes of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Members {
    /// Rises by one with every change; 0: as the cluster was founded.
    pub version: u64,
    /// The replicas of the members that may vote, rising.
    pub replicas: Vec<ReplicaId>,
    /// The level in force: all of them have said that they have it. It never falls.
    pub level: Level,
    /// The oracle's time minus expiry time, in milliseconds. It is 0 until an operator
    /// [resets expiry time](crate::Groups::reset_expiry_time), which needs [`Level::OPERATIONS`].
    pub time_shift_ms: i64,
    /// The read replicas, rising. These members are learners of every group, and never vote. They
    /// need [`Level::OPERATIONS`].
    pub readers: Vec<ReplicaId>,
}

impl Members {
    /// Whether a node is a member.
    #[must_use]
    pub fn has(&self, node: NodeId) -> bool {
        self.all().any(|replica| replica.node() == node)
    }

    /// Whether a node is a read replica.
    #[must_use]
    pub fn is_reader(&self, node: NodeId) -> bool {
        self.readers.iter().any(|reader| reader.node() == node)
    }

    /// The members that may vote, and then the read replicas.
    pub fn all(&self) -> impl Iterator<Item = ReplicaId> + Clone {
        self.replicas.iter().chain(&self.readers).copied()
    }

    /// Whether more members may vote than a group can have voters.
    #[must_use]
    pub const fn is_large(&self) -> bool {
        self.replicas.len() > MEMBERS_MAX
    }

    /// Whether the list has changed since the cluster was founded, and is not just this replica.
    pub(crate) fn has_others_than(&self, replica: ReplicaId) -> bool {
        self.version > 0 && !self.all().eq([replica])
    }
}

/// The newest list that a node knows, and which cores of the others are alive. The core that has the catalog writes both, all others look.
#[derive(Debug, Default)]
pub struct Register {
    version: AtomicU64,
    members: Mutex<Arc<Members>>,
    level: AtomicU16,
    /// How often each core of another node was heard.
    pulses: Mutex<BTreeMap<Pulse, u64>>,
    pub(crate) board: Board,
}

impl Register {
    /// A register with a first list.
    #[must_use]
    pub fn new(members: Members) -> Self {
        Self {
            version: AtomicU64::new(members.version),
            level: AtomicU16::new(members.level.0),
            members: Mutex::new(Arc::new(members)),
            pulses: Mutex::default(),
            board: Board::default(),
        }
    }

    /// Replaces an older list.
    pub fn publish(&self, members: &Members) {
        self.note_level(members.level);
        let mut known = self.members.lock().unwrap_or_else(PoisonError::into_inner);
        if known.version < members.version {
            *known = Arc::new(members.clone());
            self.version.store(members.version, Ordering::Release);
        }
    }

    /// Notes that a level is in force. Any group or node may show that before the list does.
    pub fn note_level(&self, level: Level) {
        self.level.fetch_max(level.0, Ordering::AcqRel);
    }

    /// The highest level that is known to be in force. No group of this node has a higher one.
    #[must_use]
    pub fn level(&self) -> Level {
        Level(self.level.load(Ordering::Acquire))
    }

    /// A core of another member is alive. What was heard of an earlier start of it is forgotten.
    pub(crate) fn hear(&self, pulse: Pulse) {
        if pulse.core.0 >= CORES_MAX || !self.members().has(pulse.node) {
            return;
        }
        let mut pulses = self.pulses.lock().unwrap_or_else(PoisonError::into_inner);
        let is_of = |other: &Pulse| (other.node, other.core) == (pulse.node, pulse.core);
        pulses.retain(|other, _| *other == pulse || !is_of(other));
        *pulses.entry(pulse).or_default() += 1;
    }

    /// How often a core of another node was heard since it has started.
    pub(crate) fn pulses_of(&self, pulse: Pulse) -> u64 {
        self.pulses.lock().unwrap_or_else(PoisonError::into_inner).get(&pulse).copied().unwrap_or(0)
    }

    /// The version of the newest list.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// The newest catalog that this node knows, once it has opened the catalog's group.
    #[must_use]
    pub fn catalog(&self) -> Option<Arc<crate::catalog::Catalog>> {
        self.board.read().1.catalog
    }

    /// The newest list.
    #[must_use]
    pub fn members(&self) -> Arc<Members> {
        self.members.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}
