//! Which node leads which group, and where nodes are that joined later, as the cores of this node tell one another.
//!
//! The core that has a group writes what has changed; every core looks once in a turn, and routes by what it saw until the next one.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use pinion_command::protocol::card::Card;
use pinion_command::protocol::endpoint::Endpoint;
use pinion_shard::limits::MEMBERS_MAX;
use pinion_shard::{CLOCK_GROUP, FIRST_DATA_GROUP, GroupId, Led};
use pinion_wal::collect::CollectTree as _;

use super::PLACES_MAX;
use crate::cluster::route::Routes;

/// See the module page.
#[derive(Debug)]
pub struct Leaders {
    /// By data group. The views of all cores share the values.
    led: Mutex<BTreeMap<GroupId, Arc<Led>>>,
    /// Of the timestamp group.
    clock: Mutex<Led>,
    /// Where members are, as they or others said.
    met: Mutex<Vec<Endpoint>>,
    /// The members that the first core has reached, by id.
    reached: Mutex<BTreeMap<u64, Endpoint>>,
    /// How many members the cluster has had at most.
    size: AtomicUsize,
    /// Raised after every change.
    version: AtomicU64,
    /// The oracle's time according to the last ceiling that this node has applied.
    pub(crate) ceiling_time_ms: AtomicU64,
    /// Whether a Sentinel client has asked this node.
    #[doc(hidden)]
    pub has_sentinel_clients: AtomicBool,
}

/// The position of a data group among those that the cluster was founded with.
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
            size: AtomicUsize::new(MEMBERS_MAX),
            version: AtomicU64::new(0),
            ceiling_time_ms: AtomicU64::new(0),
            has_sentinel_clients: AtomicBool::new(false),
        }
    }

    /// Notes who leads a data group or the timestamp group from now on. For the core that has it.
    pub fn note(&self, group: GroupId, led: Led) {
        if group == CLOCK_GROUP {
            *self.clock.lock().unwrap_or_else(PoisonError::into_inner) = led;
            self.version.fetch_add(1, Ordering::Release);
        }
        if group >= FIRST_DATA_GROUP {
            self.lock().insert(group, Arc::new(led));
            self.version.fetch_add(1, Ordering::Release);
        }
    }

    /// The leader of each group in these routes. Forgets the groups that are retired.
    pub(crate) fn of(&self, routes: &Routes) -> Vec<Arc<Led>> {
        let mut led = self.lock();
        if led.len() > routes.all().len() {
            led.retain(|group, _| !routes.is_retired(*group));
        }
        routes.all().iter().map(|route| led.get(&route.group).cloned().unwrap_or_default()).collect()
    }

    /// Notes where members are. Of very many the first are forgotten: they are known, or gone.
    pub fn meet(&self, addresses: &[SocketAddr]) {
        self.meet_endpoints(&Endpoint::join(addresses, &[]));
    }

    /// Like [`Leaders::meet`], for members that may have host names.
    pub fn meet_endpoints(&self, endpoints: &[Endpoint]) {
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

    /// Makes room for the endpoints of a cluster with so many members.
    pub(crate) fn note_size(&self, members: usize) {
        self.size.fetch_max(members, Ordering::Relaxed);
    }

    /// Notes the members that the first core has reached.
    pub(crate) fn note_reached<'a>(&self, cards: impl Iterator<Item = &'a Card>) {
        let reached = cards.map(|card| (card.node, card.endpoint())).collect_tree();
        *self.reached.lock().unwrap_or_else(PoisonError::into_inner) = reached;
    }

    /// The endpoints of the members that were reached since the start, by id.
    #[doc(hidden)]
    pub fn reached(&self) -> BTreeMap<u64, Endpoint> {
        self.reached.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Where members are, as far as they were noted.
    #[must_use]
    pub fn met(&self) -> Vec<SocketAddr> {
        Endpoint::split(&self.met_endpoints()).0
    }

    /// Like [`Leaders::met`], including the members that have host names.
    #[must_use]
    pub fn met_endpoints(&self) -> Vec<Endpoint> {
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
        self.lock().values().map(|led| **led).collect()
    }

    /// Who leads the timestamp group.
    #[must_use]
    pub fn clock(&self) -> Led {
        *self.clock.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<GroupId, Arc<Led>>> {
        self.led.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
