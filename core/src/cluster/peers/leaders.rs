//! Which node leads which group, and where nodes are that joined later, as the cores of this node tell one another.
//!
//! The core that has a group writes what has changed; every core looks once in a turn, and routes by what it saw until the next one.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use pinion_shard::{FIRST_DATA_GROUP, GroupId, Led};

use super::PLACES_MAX;

/// See the module page.
#[derive(Debug)]
pub struct Leaders {
    /// By data group.
    led: Mutex<Vec<Led>>,
    /// Where members are, as they or others said.
    met: Mutex<Vec<SocketAddr>>,
    /// Raised after every change.
    version: AtomicU64,
}

/// The place of a data group among all.
#[must_use]
pub fn place_of(group: GroupId) -> Option<usize> {
    group.0.checked_sub(FIRST_DATA_GROUP.0).map(|place| place as usize)
}

impl Leaders {
    /// Nobody leads any of `groups` data groups yet.
    #[must_use]
    pub fn new(groups: usize) -> Self {
        Self {
            led: Mutex::new(vec![Led::default(); groups]),
            met: Mutex::default(),
            version: AtomicU64::new(0),
        }
    }

    /// Notes who leads a data group from now on. For the core that has it.
    pub fn note(&self, group: GroupId, led: Led) {
        let Some(place) = place_of(group) else { return };
        if let Some(known) = self.lock().get_mut(place) {
            *known = led;
            self.version.fetch_add(1, Ordering::Release);
        }
    }

    /// Notes where members are. Of very many the first are forgotten: they are known, or gone.
    pub fn meet(&self, addresses: &[SocketAddr]) {
        let mut met = self.met.lock().unwrap_or_else(PoisonError::into_inner);
        let new: Vec<SocketAddr> =
            addresses.iter().copied().filter(|address| !met.contains(address)).collect();
        if !new.is_empty() {
            met.extend(new);
            let surplus = met.len().saturating_sub(PLACES_MAX);
            met.drain(..surplus);
            self.version.fetch_add(1, Ordering::Release);
        }
    }

    /// Where members are, as far as they were noted.
    #[must_use]
    pub fn met(&self) -> Vec<SocketAddr> {
        self.met.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Grows with every change: what was read after it is at least as new.
    #[must_use]
    pub fn version(&self) -> u64 {
        self.version.load(Ordering::Acquire)
    }

    /// Who leads each data group, in their order.
    #[must_use]
    pub fn all(&self) -> Vec<Led> {
        self.lock().clone()
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Led>> {
        self.led.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
