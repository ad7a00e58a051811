//! The members of a cluster and its feature level, as the catalog group stores them.

use crate::limits::MEMBERS_MAX;
use crate::{NodeId, ReplicaId};

/// A feature level: the log formats and peer messages that all members support. Each level includes
/// those below it.
///
/// What the previous release cannot read or execute gets the next level. A leader proposes it only
/// if the [configuration](crate::Configuration) of its group has that level (M1).
///
/// The log of a group begins at level 0 or 1. A node serves only after the level has risen to
/// [`Level::MIN`], so the lower levels matter only for the replay of old entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Level(pub u16);

impl Level {
    /// Adds [operations](crate::operation), databases, the catalog and [large](Members::is_large) clusters.
    pub const RELEASE_0_2: Self = Self(1);
    /// Adds the formats of release 0.3, such as fields and members above 32 KiB, and exec level 2.
    pub const RELEASE_0_3: Self = Self(2);
    /// Adds the formats and peer messages of release 0.4, and exec level 3.
    pub const RELEASE_0_4: Self = Self(3);
    /// The lowest level at which this program serves, and that it accepts of a peer.
    pub const MIN: Self = Self::RELEASE_0_3;
    /// The highest level that this program supports.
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
    /// The level in force. It never falls.
    pub level: Level,
    /// The oracle's time minus expiry time, in milliseconds. It is 0 until an operator
    /// resets expiry time.
    pub time_shift_ms: i64,
    /// The read replicas, rising. These members are learners of every group, and never vote.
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
