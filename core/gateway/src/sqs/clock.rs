//! Measures long periods without trusting the wall clock of any node.
//!
//! The *cluster clock* is a record that advances by one tick after a node has slept for a tick and seen it
//! unchanged. It is coarse and stops during an outage, but it never runs fast.

use super::Sqs;
use super::codec::{decode, encode, stored};
use super::fault::{Fault, Result};
use super::layout::{CATALOG, catalog};
use crate::store::{Range, Record, RequestStep};

pub const TICK_MS: u64 = 10_000;
/// The error of a period on the cluster clock: its resolution, and the age of a node's copy.
const SLACK_MS: u64 = 2 * TICK_MS;

stored! {
    /// A moment on a node's wall clock and on the cluster clock.
    #[derive(Copy)]
    pub struct Stamp {
        pub wall_ms: u64,
        pub cluster_ms: u64,
    }
}

impl Stamp {
    pub fn plus(self, millis: u64) -> Self {
        Self { wall_ms: self.wall_ms + millis, cluster_ms: self.cluster_ms + millis }
    }

    /// When a message that is hidden now for some seconds becomes visible.
    pub fn due_in(self, seconds: u64) -> Self {
        if seconds == 0 { Self::default() } else { self.plus(seconds * 1000) }
    }

    /// Whether a moment has passed. The wall clock decides only within the error of the cluster clock.
    pub fn has_reached(self, moment: Self) -> bool {
        self.cluster_ms >= moment.cluster_ms + SLACK_MS
            || self.cluster_ms + SLACK_MS >= moment.cluster_ms && self.wall_ms >= moment.wall_ms
    }
}

pub fn clock_range() -> Range {
    Range::one(CATALOG, catalog::CLOCK)
}

impl Sqs {
    pub(super) fn now(&self) -> Stamp {
        Stamp { wall_ms: self.store.now_ms(), cluster_ms: self.cluster_ms.get() }
    }

    /// Updates this node's copy from a read of [`clock_range`], and returns the value that was read.
    pub(super) fn observe_clock(&self, found: &[Record]) -> Result<u64> {
        let read = found.first().map_or(Ok(0), |(_, value)| decode(value))?;
        self.cluster_ms.update(|known| known.max(read));
        self.observed_ms.set(self.store.now_ms());
        Ok(read)
    }

    /// Whether this node's copy is as recent as its own ticks keep it.
    pub(super) fn knows_clock(&self) -> bool {
        self.store.now_ms().abs_diff(self.observed_ms.get()) <= TICK_MS + TICK_MS / 10
    }

    /// Sleeps for a tick. Returns the new time if this node has advanced the clock. Without queues it stands still.
    pub(super) async fn tick(&self) -> Result<Option<u64>> {
        let any = |kind| RequestStep::Read(Range::prefixed(CATALOG, kind, 1));
        let found = self
            .store
            .request(&[RequestStep::Read(clock_range()), any(catalog::QUEUE), any(catalog::TRASH)])
            .await;
        let read = found.map_err(Fault::from).and_then(|found| Ok((self.observe_clock(&found[0])?, found)));
        self.store.sleep(TICK_MS).await;
        let (before, mut found) = read?;
        if found[1..].iter().all(Vec::is_empty) {
            return Ok(None);
        }
        let advance = RequestStep::put(CATALOG, catalog::CLOCK, encode(&(before + TICK_MS)));
        self.store.request(&[RequestStep::Expect(clock_range(), found.swap_remove(0)), advance]).await?;
        Ok(Some(before + TICK_MS))
    }
}
