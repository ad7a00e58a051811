//! A place for a node: it runs there, or what its disk kept waits.

use std::collections::BTreeMap;

use pinion_wal::Mono;
use pinion_wal::disk::sim::Image;

use super::history::Asked;
use super::plan::Trouble;
use crate::crash::{SimNode, SimOptions};
use crate::{Digest, GroupId, LogIndex};

/// See the module page.
pub(super) struct Place {
    pub options: SimOptions,
    pub node: Option<SimNode>,
    /// Whether its node belongs to the cluster, or is to.
    pub belongs: bool,
    /// When the node has something to do next, by its own clock: only a turn changes that.
    pub due: Mono,
    pub image: Option<Image>,
    /// Its rows were damaged on purpose.
    pub is_harmed: bool,
    /// When a node that is down starts again.
    pub back: Mono,
    /// Its next start ends after so many operations of its disk.
    pub halt: Option<u64>,
    pub clock: Clock,
    /// By how much its wall clock was set.
    pub wall_set_ms: i64,
    /// Until then it does nothing.
    pub paused: Mono,
    /// What is wrong with its disk, and until when.
    pub trouble: Option<(Trouble, Mono)>,
    /// What clients have sent since its last turn.
    pub asked: Vec<Asked>,
    /// How its groups were after that turn.
    pub states: BTreeMap<GroupId, Option<(LogIndex, Digest)>>,
}

/// The clock of a node against that of the cluster.
#[derive(Clone, Copy, Debug)]
pub(super) struct Clock {
    /// When it showed `local`.
    since: Mono,
    local: Mono,
    /// How fast it runs from there on.
    percent: u64,
}

impl Place {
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
            clock: Clock::new(Mono(0), Mono(0)),
            wall_set_ms: 0,
            paused: Mono(0),
            trouble: None,
            asked: Vec::new(),
            states: BTreeMap::new(),
        }
    }

    /// Whether the cluster was founded with this node.
    pub fn is_founder(&self) -> bool {
        self.options.founders.contains(&self.options.node)
    }

    /// When something happens here next; the far end of time if nothing does.
    pub fn next_due(&self) -> Mono {
        if self.node.is_none() {
            return self.back;
        }
        let due = if self.asked.is_empty() { self.clock.cluster(self.due) } else { Mono(0) };
        let well = self.trouble.map_or(Mono(u64::MAX), |(_, until)| until);
        due.max(self.paused).min(well)
    }
}

impl Clock {
    pub const fn new(since: Mono, local: Mono) -> Self {
        Self { since, local, percent: 100 }
    }

    /// From now on it runs so fast.
    pub fn run_at(&mut self, percent: u64, now: Mono) {
        *self = Self { since: now, local: self.local(now), percent };
    }

    /// What it shows.
    pub const fn local(&self, now: Mono) -> Mono {
        Mono(self.local.0 + (now.0 - self.since.0) / 100 * self.percent)
    }

    /// When it will show that.
    const fn cluster(&self, local: Mono) -> Mono {
        Mono(self.since.0 + local.0.saturating_sub(self.local.0).div_ceil(self.percent) * 100)
    }
}
