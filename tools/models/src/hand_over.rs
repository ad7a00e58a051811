//! Hand-overs together with replica moves.
//!
//! Raft is a committed log with a position for each replica. An entry reaches some quorum in one step.
//! Any voter that has applied the whole log may act as the leader, so leaders change between any steps.
//!
//! | module | job |
//! |---|---|
//! | `machine`, `log`, `leader`, `committed` | what can be committed, and under which guards |
//! | `replica`, `cluster` | what the nodes hold, and whether they satisfy those guards |

mod checks;
mod cluster;
mod committed;
mod leader;
mod log;
mod machine;
mod replica;

use pinion_state::Slot;
use pinion_state::catalog::Request;

use crate::set::Set;

const NODES: usize = 5;
/// Two groups exist at first. A split creates the third.
const GROUPS: usize = 3;
/// The first slot of the second group.
const FLUSH_POINT: u16 = 8192;
/// The watched slot. It belongs to the first group, and a split moves it.
const SLOT: Slot = Slot(4096);

/// The bounds of a check.
struct Bounds {
    /// The first voters of the first two groups.
    voters: [Set; 2],
    /// The jobs. Each begins after the one before it has ended.
    requests: Vec<Request>,
    /// Whether a job may be abandoned at any time, and not only after the loss of a node.
    abandons: bool,
    /// Whether a client writes once to the watched slot.
    has_write: bool,
    /// Whether nodes may restart, any number of times.
    restarts: bool,
    /// The nodes that may miss entries. The others log each entry when it is committed.
    laggards: Set,
    /// The nodes of which one may be lost for good.
    losable: Set,
    bug: Option<Bug>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Bug {
    LoggedAdoptionCountsAsCopy,
    LearnerPromotedWithoutRows,
    VoterLeavesWithTheRows,
    DeletionIgnoresVoters,
    AdoptWithoutQuorum,
    StagedWithoutOwnRows,
    CheckpointRemovedBeforeFlush,
    WriteAfterFence,
    LastDecisionStands,
    TargetSkipsAbandon,
    EndedJobMovesVoters,
    WaitsForCheckpointForever,
}

impl Bounds {
    fn has(&self, bug: Bug) -> bool {
        self.bug == Some(bug)
    }
}
