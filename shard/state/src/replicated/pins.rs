//! The snapshots that a group keeps readable, after its safe point has passed them.

use std::collections::BTreeMap;

use pinion_lsm::Timestamp;
use serde::{Deserialize, Serialize};

use crate::limits::PINS_MAX;

/// The timestamp of each pinned snapshot, with the oracle's time at which its pin expires.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pins(BTreeMap<u64, u64>);

impl Pins {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn has(&self, at: Timestamp) -> bool {
        self.0.contains_key(&at.0)
    }

    /// The timestamps, oldest first.
    pub fn all(&self) -> impl Iterator<Item = Timestamp> {
        self.0.keys().copied().map(Timestamp)
    }

    /// Whether a snapshot sees a write at `older`, but not one at `newer`.
    pub fn separates(&self, older: Timestamp, newer: Timestamp) -> bool {
        self.all().any(|pin| older <= pin && pin < newer)
    }

    /// Renews a pin, or removes it if `until_ms` is `None`. It adds a pin only if the group still has
    /// all versions of the snapshot, and has room for it.
    pub fn set(&mut self, at: Timestamp, until_ms: Option<u64>, safe_point: Timestamp) {
        match until_ms {
            Some(until_ms) if self.has(at) || at >= safe_point && self.0.len() < PINS_MAX => {
                self.0.insert(at.0, until_ms);
            }
            Some(_) => {}
            None => _ = self.0.remove(&at.0),
        }
    }

    pub fn expire(&mut self, time_ms: u64) {
        self.0.retain(|_, until_ms| *until_ms >= time_ms);
    }

    /// Keeps the pins that both halves of a merged range have.
    pub fn intersect(&mut self, other: &Self) {
        self.0.retain(|at, _| other.0.contains_key(at));
    }
}
