//! The slot of one simulated node. It holds the running node, or its disk image while it is down.

use pinion_io::{Mono, SimClock};
use pinion_testkit::disk::Image;

use super::history::Asked;
use super::plan::Trouble;
use crate::crash::{SimNode, SimOptions};

/// A running simulated node, or the disk image of a stopped one.
pub(super) struct NodeSlot {
    pub options: SimOptions,
    pub node: Option<SimNode>,
    /// Whether its node belongs to the cluster, or is to.
    pub belongs: bool,
    /// When the node has something to do next, by the clock of the cluster.
    pub due: Mono,
    pub image: Option<Image>,
    /// Its rows were damaged on purpose.
    pub is_harmed: bool,
    /// When a node that is down starts again.
    pub back: Mono,
    /// Its next start ends after so many operations of its disk.
    pub halt: Option<u64>,
    pub clock: SimClock,
    /// By how much its wall clock was set.
    pub wall_set_ms: i64,
    /// Until then it does nothing.
    pub paused: Mono,
    /// What is wrong with its disk, and until when.
    pub trouble: Option<(Trouble, Mono)>,
    /// Whether clients may wait for it.
    pub has_clients: bool,
    /// What clients have sent since its last turn.
    pub asked: Vec<Asked>,
}

impl NodeSlot {
    pub const fn new(options: SimOptions, belongs: bool) -> Self {
        Self {
            options,
            node: None,
            belongs,
            due: Mono(0),
            image: None,
            is_harmed: false,
            back: Mono(u64::MAX),
            halt: None,
            clock: SimClock::new(Mono(0), Mono(0)),
            wall_set_ms: 0,
            paused: Mono(0),
            trouble: None,
            has_clients: false,
            asked: Vec::new(),
        }
    }

    /// When something happens here next, if the next frame `arrives` then; the far end of time if nothing does.
    pub fn next_due(&self, arrives: Mono) -> Mono {
        if self.node.is_none() {
            return self.back;
        }
        let due = if self.asked.is_empty() { self.due.min(arrives) } else { Mono(0) };
        let well = self.trouble.map_or(Mono(u64::MAX), |(_, until)| until);
        due.max(self.paused).min(well)
    }
}
