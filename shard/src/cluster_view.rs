//! The cluster view that the cores of a node share: the members, their liveness and the catalog.

pub mod accounts;
pub(crate) mod board;
pub(crate) mod epochs;
pub(crate) mod starts;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use board::Board;
use pinion_io::Mono;
use pinion_state::CoreId;
use pinion_state::limits::CORES_MAX;
use pinion_state::members::{Level, Members};

use crate::clock::Combiner;
use crate::consensus::peer::Liveness;

/// The newest list that a node knows, and which cores of the others are alive. The core that has the catalog writes both, all others look.
#[derive(Debug, Default)]
pub struct ClusterView {
    version: AtomicU64,
    members: Mutex<Arc<Members>>,
    level: AtomicU16,
    is_short_of_space: AtomicBool,
    /// How often each core of another node was heard.
    liveness_beats: Mutex<BTreeMap<Liveness, u64>>,
    /// By core: the version of the last list whose new members have copies of all that only this node had.
    copied: Mutex<BTreeMap<CoreId, u64>>,
    /// The last tick of each core of this node.
    ticks: Mutex<BTreeMap<CoreId, Mono>>,
    pub(crate) board: Board,
    pub(crate) combiner: Combiner,
    epochs: epochs::EpochBoard,
    pub starts: starts::Starts,
    pub accounts: accounts::SharedAccounts,
}

impl ClusterView {
    /// Creates a view with the initial member list.
    #[must_use]
    pub fn new(members: Members) -> Self {
        Self {
            version: AtomicU64::new(members.version),
            level: AtomicU16::new(members.level.0),
            is_short_of_space: AtomicBool::new(false),
            members: Mutex::new(Arc::new(members)),
            liveness_beats: Mutex::default(),
            copied: Mutex::default(),
            ticks: Mutex::default(),
            board: Board::default(),
            combiner: Combiner::default(),
            epochs: epochs::EpochBoard::default(),
            starts: starts::Starts::default(),
            accounts: accounts::SharedAccounts::default(),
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

    /// Whether the free space of the node's disk is reserved for deletions.
    #[inline]
    #[must_use]
    pub fn is_short_of_space(&self) -> bool {
        self.is_short_of_space.load(Ordering::Relaxed)
    }

    pub fn set_short_of_space(&self, is_short: bool) {
        if is_short != self.is_short_of_space() {
            self.is_short_of_space.store(is_short, Ordering::Relaxed);
        }
    }

    /// A core of another member is alive. What was heard of an earlier start of it is forgotten.
    pub(crate) fn hear(&self, liveness: Liveness) {
        if liveness.core.0 >= CORES_MAX || !self.members().has(liveness.node) {
            return;
        }
        let mut liveness_beats = self.liveness_beats.lock().unwrap_or_else(PoisonError::into_inner);
        let is_of = |other: &Liveness| (other.node, other.core) == (liveness.node, liveness.core);
        liveness_beats.retain(|other, _| *other == liveness || !is_of(other));
        *liveness_beats.entry(liveness).or_default() += 1;
    }

    /// How often a core of another node was heard since it has started.
    pub(crate) fn liveness_beats_of(&self, liveness: Liveness) -> u64 {
        self.liveness_beats
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .get(&liveness)
            .copied()
            .unwrap_or(0)
    }

    /// Notes a tick of `core`. Returns the last tick of the core that has gone longest without one.
    pub(crate) fn note_tick(&self, core: CoreId, now: Mono) -> Mono {
        let mut ticks = self.ticks.lock().unwrap_or_else(PoisonError::into_inner);
        ticks.insert(core, now);
        ticks.values().copied().fold(now, Mono::min)
    }

    /// Notes that the new members of a list have copies of all groups of `core` that have no other voter.
    pub(crate) fn note_copied(&self, core: CoreId, version: u64) {
        self.copied.lock().unwrap_or_else(PoisonError::into_inner).insert(core, version);
    }

    /// How many cores have noted that.
    pub(crate) fn cores_copied(&self, version: u64) -> usize {
        self.copied
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .values()
            .filter(|it| **it >= version)
            .count()
    }

    /// The version of the newest list.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// The newest catalog that this node knows, once it has opened the catalog's group.
    #[must_use]
    pub fn catalog(&self) -> Option<Arc<pinion_state::catalog::Catalog>> {
        self.board.read().1.catalog
    }

    /// The newest list.
    #[must_use]
    pub fn members(&self) -> Arc<Members> {
        self.members.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}
