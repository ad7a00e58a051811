//! Shares among the cores of this node which node leads each group, and the endpoints of nodes that
//! joined later.
//!
//! The core that hosts a group publishes its changes. Each core reads them once per turn, and
//! routes by that view until its next turn.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use pinion_io::collect::CollectTree as _;
use pinion_protocol::endpoint::Endpoint;
use pinion_protocol::handshake::Handshake;
use pinion_shard::Led;
use pinion_state::limits::MEMBERS_MAX;
use pinion_state::{CLOCK_GROUP, FIRST_DATA_GROUP, NodeId};
use pinion_wal::{GroupId, Term};

use super::PLACES_MAX;
use crate::routing::maps::Hosts;
use crate::routing::route::Routes;

/// A [`Led`] in half its size. Every node keeps one for each group of the cluster.
#[derive(Debug, Default)]
pub struct PackedLed {
    /// The leader, if one is known.
    pub by: Option<NodeId>,
    /// The term in which it leads.
    pub term: Term,
    copies: u8,
    is_settled: bool,
    voter_count: u8,
    /// The voters, and then the learners.
    nodes: Box<[u64]>,
}

impl PackedLed {
    fn of(led: &Led) -> Self {
        let count = |nodes: &[u64]| nodes.iter().rposition(|node| *node > 0).map_or(0, |last| last + 1);
        let (voters, learners) = (&led.voters[..count(&led.voters)], &led.learners[..count(&led.learners)]);
        Self {
            by: led.by,
            term: led.term,
            copies: u8::try_from(led.copies).unwrap_or(u8::MAX),
            is_settled: led.is_settled,
            voter_count: voters.len() as u8,
            nodes: [voters, learners].concat().into(),
        }
    }

    pub(crate) fn unpack(&self) -> Led {
        let Self { by, term, is_settled, .. } = *self;
        let mut led = Led { by, term, is_settled, copies: self.copies(), ..Led::default() };
        let (voters, learners) = self.nodes.split_at(self.voter_count.into());
        led.voters[..voters.len()].copy_from_slice(voters);
        led.learners[..learners.len()].copy_from_slice(learners);
        led
    }

    pub(crate) fn copies(&self) -> usize {
        self.copies.into()
    }

    pub(crate) fn voters(&self) -> &[u64] {
        &self.nodes[..self.voter_count.into()]
    }

    pub(crate) fn voters_and_learners(&self) -> &[u64] {
        &self.nodes
    }
}

/// The leaders of the groups and the endpoints of the members, shared by the cores of a node.
#[derive(Debug)]
pub struct Leaders {
    /// By data group. The views of all cores share the values.
    led: Mutex<BTreeMap<GroupId, Arc<PackedLed>>>,
    /// Of the timestamp group.
    clock: Mutex<Led>,
    /// Where members are, as they or others said.
    met: Mutex<Vec<Endpoint>>,
    /// The members that the first core has reached, by id.
    reached: Mutex<BTreeMap<u64, Endpoint>>,
    /// The member at each endpoint before this node started.
    remembered: OnceLock<BTreeMap<Endpoint, u64>>,
    /// How many members the cluster has had at most.
    size: AtomicUsize,
    /// Raised after every change.
    version: AtomicU64,
    /// The oracle's time according to the last ceiling that this node has applied.
    pub(crate) ceiling_time_ms: AtomicU64,
    /// Whether a Sentinel client has asked this node.
    pub has_sentinel_clients: AtomicBool,
    /// Which hosts have read the slot map.
    pub(in crate::routing) client_hosts: Arc<Hosts>,
}

/// The position of a data group among those that the cluster was bootstrapped with.
#[must_use]
pub fn place_of(group: GroupId) -> Option<usize> {
    group.0.checked_sub(FIRST_DATA_GROUP.0).map(|place| place as usize)
}

impl Leaders {
    /// Nobody leads any of `groups` data groups yet.
    #[must_use]
    pub fn new(groups: usize) -> Self {
        Self {
            led: Mutex::new(
                (FIRST_DATA_GROUP.0..).map(|id| (GroupId(id), Arc::default())).take(groups).collect_tree(),
            ),
            clock: Mutex::default(),
            met: Mutex::default(),
            reached: Mutex::default(),
            remembered: OnceLock::new(),
            size: AtomicUsize::new(MEMBERS_MAX),
            version: AtomicU64::new(0),
            ceiling_time_ms: AtomicU64::new(0),
            has_sentinel_clients: AtomicBool::new(false),
            client_hosts: Arc::default(),
        }
    }

    /// Notes who leads a data group or the timestamp group from now on. For the core that has it.
    pub fn note(&self, group: GroupId, led: Led) {
        if group == CLOCK_GROUP {
            *self.clock.lock().unwrap_or_else(PoisonError::into_inner) = led;
            self.version.fetch_add(1, Ordering::Release);
        }
        if group >= FIRST_DATA_GROUP {
            self.lock().insert(group, Arc::new(PackedLed::of(&led)));
            self.version.fetch_add(1, Ordering::Release);
        }
    }

    /// The leader of each group in these routes. Forgets the groups that are retired.
    pub(crate) fn of(&self, routes: &Routes) -> Vec<Arc<PackedLed>> {
        let mut led = self.lock();
        if led.len() > routes.all().len() {
            led.retain(|group, _| !routes.is_retired(*group));
        }
        routes.all().iter().map(|route| led.get(&route.group).cloned().unwrap_or_default()).collect()
    }

    /// Notes where members are. Beyond a limit, the oldest endpoints are forgotten.
    pub fn meet(&self, endpoints: &[Endpoint]) {
        if endpoints.is_empty() {
            return;
        }
        self.note_size(endpoints.len());
        let (mut met, new) =
            (self.met.lock().unwrap_or_else(PoisonError::into_inner), BTreeSet::from_iter(endpoints));
        met.retain(|endpoint| !new.contains(endpoint));
        met.extend(new.into_iter().cloned());
        let surplus = met.len().saturating_sub(PLACES_MAX.min(2 * self.size.load(Ordering::Relaxed)));
        met.drain(..surplus);
        // Also if none is new: a core may have given up on one of them.
        self.version.fetch_add(1, Ordering::Release);
    }

    /// Notes where the members were before this node started, and makes the cores dial them. Call it once.
    pub fn remember(&self, members: &BTreeMap<u64, Endpoint>) {
        self.remembered.get_or_init(|| members.iter().map(|(node, at)| (at.clone(), *node)).collect_tree());
        self.meet(&Vec::from_iter(members.values().cloned()));
    }

    pub(crate) fn remembered(&self) -> Option<&BTreeMap<Endpoint, u64>> {
        self.remembered.get()
    }

    /// Makes room for the endpoints of a cluster with so many members.
    pub(crate) fn note_size(&self, members: usize) {
        self.size.fetch_max(members, Ordering::Relaxed);
    }

    /// Notes the members that the first core has reached.
    pub(crate) fn note_reached<'a>(&self, handshakes: impl Iterator<Item = &'a Handshake>) {
        let reached = handshakes.map(|handshake| (handshake.node, handshake.endpoint())).collect_tree();
        *self.reached.lock().unwrap_or_else(PoisonError::into_inner) = reached;
    }

    /// The endpoints of the members that were reached since the start, by id.
    pub fn reached(&self) -> BTreeMap<u64, Endpoint> {
        self.reached.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Where members are, as far as they were noted.
    #[must_use]
    pub fn met(&self) -> Vec<Endpoint> {
        self.met.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Grows with every change: what was read after it is at least as new.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// The leader of each data group, by id.
    #[must_use]
    pub fn all(&self) -> Vec<Led> {
        self.lock().values().map(|led| led.unpack()).collect()
    }

    /// Who leads the timestamp group.
    #[must_use]
    pub fn clock(&self) -> Led {
        *self.clock.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<GroupId, Arc<PackedLed>>> {
        self.led.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_noted_leader_is_returned_unchanged() {
        let (voters, learners) = ([4, 5, 6, 0, 0, 0, 0], [9, 0, 0, 0, 0, 0, 0]);
        let led = Led { by: Some(NodeId(5)), term: Term(3), copies: 1, voters, is_settled: true, learners };
        let leaders = Leaders::new(2);
        leaders.note(FIRST_DATA_GROUP, led);
        assert_eq!(leaders.all(), [led, Led::default()]);
    }
}
