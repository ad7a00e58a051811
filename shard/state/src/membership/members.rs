//! The members of a cluster and its feature level, as the catalog group stores them.

use crate::limits::MEMBERS_MAX;
use crate::{NodeId, ReplicaId};

/// What nodes can do beyond what all of them always could. Each level includes those below; a
/// cluster is bootstrapped at 0.
///
/// What an older program cannot read or execute gets the next level, and is proposed only in a group whose
/// [configuration](crate::Configuration) has it (M1).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Level(pub u16);

impl Level {
    /// Adds [operations](crate::operation): hashes and MULTI blocks. Allows [large](Members::is_large) clusters.
    pub const OPERATIONS: Self = Self(1);
    /// Adds the formats of release 0.3, such as fields and members above 32 KiB, and exec level 2.
    pub const LONG_MEMBERS: Self = Self(2);
    /// Group 0 may hold the users and access keys of the cluster.
    pub const ACCOUNTS: Self = Self(2);
    /// Nodes tell each other which channels have subscribers.
    pub const FILTERS: Self = Self(2);
    /// The election timeout is a cluster-wide setting.
    pub(crate) const ELECTION_TIMEOUT: Self = Self(2);
    /// A node deletes the tree of a group that has left it. In a large cluster, data groups omit the member list.
    pub const VACANCIES: Self = Self(2);
    /// Nodes ask each other for their heat maps.
    pub const LOAD_QUERIES: Self = Self(2);
    /// Adds the formats and peer messages of release 0.4, and exec level 3.
    pub const RELEASE_0_4: Self = Self(3);
    /// The highest that this program has.
    pub const OWN: Self = Self::RELEASE_0_4;

    /// The exec level at which commands run while this feature level is in force.
    pub(crate) const fn exec_level(self) -> u16 {
        match self.0 {
            0 | 1 => 1,
            2 => 2,
            _ => 3,
        }
    }
}

/// The nodes of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Members {
    /// Rises by one with every change; 0: as the cluster was bootstrapped.
    pub version: u64,
    /// The replicas of the members that may vote, rising.
    pub replicas: Vec<ReplicaId>,
    /// The level in force: all of them have said that they have it. It never falls.
    pub level: Level,
    /// The oracle's time minus expiry time, in milliseconds. It is 0 until an operator
    /// resets expiry time, which needs [`Level::OPERATIONS`].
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

    /// Whether the list has changed since the cluster was bootstrapped, and is not just this
    /// replica.
    pub fn has_others_than(&self, replica: ReplicaId) -> bool {
        self.version > 0 && !self.all().eq([replica])
    }
}
