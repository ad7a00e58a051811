//! The planner's input and output. Nodes and ranges refer to each other by index. Bounds are wider
//! than slots, so the planner does not depend on the kind of keyspace.

use pinion_state::catalog::settings::Kind;
use serde::{Deserialize, Serialize};

/// The catalog, the reports and their history, joined.
#[derive(Clone, Debug, Default)]
pub(crate) struct Cluster {
    pub nodes: Vec<Node>,
    /// In the order of their bounds, without gaps.
    pub ranges: Vec<Range>,
    pub jobs: Vec<Running>,
    pub replication_factor: usize,
    /// The number of ranges that operators chose, at the first start and by splits and merges.
    pub ranges_chosen: usize,
}

/// Whether a node reports to the scheduler.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Health {
    /// It reports.
    #[default]
    Live,
    /// It has missed several reports. It keeps its replicas and receives no new ones.
    Silent,
    /// It has been silent for `dead-after`.
    Dead,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Node {
    pub id: u64,
    /// A node without a zone shares it with no other node.
    pub zone: String,
    pub cores: u16,
    pub free_bytes: u64,
    /// The space that it has for replicas, used or not.
    pub disk_bytes: u64,
    pub health: Health,
    pub is_leaving: bool,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Range {
    pub group: u32,
    pub bounds: std::ops::Range<u32>,
    pub voters: Vec<Voter>,
    /// How many further voters it has on nodes that are no longer members.
    pub voters_removed: usize,
    /// Nodes that are about to vote.
    pub joining: Vec<usize>,
    /// The nodes that its latest jobs have failed to give a replica, once for each abandoned job.
    pub failed: Vec<usize>,
    /// Whether its leader is live and has reported since its last job.
    pub is_reported: bool,
    /// Whether no change of its replicas is under way.
    pub is_settled: bool,
    /// Whether an operator chose its voters.
    pub is_pinned: bool,
    /// The node that an operator chose as its leader.
    pub pinned_leader: Option<usize>,
    pub bytes: u64,
    /// Requests per second, averaged over the recent windows.
    pub reads: u64,
    pub writes: u64,
    /// Requests per second in the calmest of the recent windows.
    pub sustained_load: u64,
    /// Whether all recent windows were measured with its present bounds.
    pub is_measured: bool,
    /// The slot in which half of its load is reached.
    pub load_median: Option<u32>,
    /// The slot in which half of its bytes are reached.
    pub size_median: Option<u32>,
    /// When its bounds or voters last changed.
    pub changed_ms: u64,
    /// When its leader last changed.
    pub led_ms: u64,
    /// When it was last not cold.
    pub warm_ms: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Voter {
    pub node: usize,
    /// `None` until that node has reported it.
    pub core: Option<u16>,
}

impl Range {
    pub fn nodes(&self) -> impl Iterator<Item = usize> + Clone {
        self.voters.iter().map(|voter| voter.node)
    }

    /// Every voter applies the writes, and each is charged an equal share of the reads. The load of a
    /// node is thus the same under every leader, and the leader balance cannot provoke a move (S8).
    pub fn load_per_voter(&self) -> u64 {
        self.writes + self.reads / self.voters.len().max(1) as u64
    }

    pub fn has(&self, node: usize) -> bool {
        self.voters.iter().any(|voter| voter.node == node)
    }
}

/// A job that has not ended.
#[derive(Clone, Debug)]
pub(crate) struct Running {
    pub id: u64,
    /// `None` if an operator started it.
    pub kind: Option<Kind>,
    pub source: usize,
    /// The range that absorbs the source, in a merge.
    pub absorber: Option<usize>,
    /// Where the source will have its voters.
    pub nodes: Vec<usize>,
    /// A hand-over needs all of these nodes. A move needs only the new ones.
    pub is_hand_over: bool,
    pub can_abandon: bool,
}

/// A [request](pinion_state::catalog::Request) in the planner's terms.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    Split { range: usize, at: u32 },
    Merge { source: usize, absorber: usize },
    Place { range: usize, nodes: Vec<usize> },
    MoveToCore { range: usize, node: usize, core: u16 },
    Abandon { job: u64 },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Decision {
    pub kind: Kind,
    pub action: Action,
    pub reason: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Plan {
    /// In the order of priority. No two concern the same range.
    pub decisions: Vec<Decision>,
    /// Why necessary work cannot start, for operators.
    pub obstacles: Vec<String>,
}
