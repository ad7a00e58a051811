//! Finds the members that cannot store files, so that others *stand in* for them.
//!
//! Each node probes all members, itself included, and keeps its own opinion. The nodes need not agree, because
//! an opinion never justifies a deletion: a wrong one costs only an extra copy. The scheduler's opinion would
//! not do, because it misses a blocked `s3-peer-port` and a disk that is too full for objects.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::future::join_all;
use pinion_io::planted;

use super::Blobs;
use super::peer::Verb;
use super::roster::POLL_MS;

/// A probe deletes this blob, which never exists. That reaches the disk.
pub(super) const PROBE_ID: u128 = 0;
/// The answer to a probe from a node that cannot write. All other nodes answer with no bytes.
const FULL: &[u8] = b"full";
/// The members that are probed together.
const PROBES_MAX: usize = 16;
/// The longest pause between two batches of probes.
const PAUSE_MS_MAX: u64 = 5000;

/// Why a member cannot store files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Failure {
    /// All probes have failed since this time.
    Silent { since_ms: u64 },
    /// It has been silent for `dead-after`, so its copies do not count.
    Dead,
    /// It serves the files that it has, but cannot write more.
    Full,
}

impl Blobs {
    pub(super) fn failure_of(&self, node: u64) -> Option<Failure> {
        self.failures.borrow().get(&node).copied()
    }

    /// Whether a call to a node would probably fail or be slow.
    pub(super) fn is_unresponsive(&self, node: u64) -> bool {
        self.is_suspect(node) || self.failure_of(node).is_some_and(|failure| failure != Failure::Full)
    }

    /// Whether a node would probably store a new file.
    pub(super) fn is_usable(&self, node: u64) -> bool {
        !self.is_suspect(node) && self.failure_of(node).is_none()
    }

    /// The failures that decide which blobs this node keeps.
    pub(super) fn lasting_failures(&self) -> BTreeMap<u64, Failure> {
        let mut failures = self.failures.borrow().clone();
        failures
            .retain(|node, failure| *node != self.options.node && !matches!(failure, Failure::Silent { .. }));
        failures
    }

    pub(super) async fn answer_probe(&self) -> Result<Bytes, String> {
        if self.is_cut_off.get() {
            return Err("it cannot read the roster".to_owned());
        }
        self.volume.delete((PROBE_ID, false)).await.map_err(|error| error.to_string())?;
        let is_full = self.is_full.get() && !planted::is("full-holder-not-replaced");
        Ok(Bytes::from_static(if is_full { FULL } else { b"" }))
    }

    async fn probe(&self, node: u64) {
        let begun_ms = self.store.now_ms();
        let answer = self.call(node, Verb::Delete, PROBE_ID, 0..0, Bytes::new()).await;
        let dead_after_ms = self.cluster.dead_after_ms().filter(|_| !planted::is("dead-holder-not-replaced"));
        let before = self.failures.borrow_mut().remove(&node);
        if answer.is_ok() && before.is_some() {
            self.suspects.borrow_mut().remove(&node);
        }
        let failure = match (answer, before, dead_after_ms) {
            (Ok(answer), ..) if answer == FULL => Failure::Full,
            (Ok(_), ..) => return,
            (_, Some(Failure::Dead), Some(_)) => Failure::Dead,
            // An outage of this node, or of the whole cluster, does not count towards `dead-after`.
            _ if self.is_cut_off.get() => Failure::Silent { since_ms: begun_ms },
            (Err(why), Some(Failure::Silent { since_ms }), Some(limit_ms))
                if self.store.now_ms().abs_diff(since_ms) >= limit_ms =>
            {
                tracing::warn!(
                    "{why}. This has lasted for dead-after, so other nodes take over its object files"
                );
                Failure::Dead
            }
            (_, Some(same @ Failure::Silent { .. }), _) => same,
            _ => Failure::Silent { since_ms: begun_ms },
        };
        self.failures.borrow_mut().insert(node, failure);
    }

    pub(super) async fn probe_members(&self) {
        for round in self.store.random_below(1 << 16) as usize..usize::MAX {
            let pause_ms = self.cluster.dead_after_ms().unwrap_or(u64::MAX) / 4;
            self.store.sleep(pause_ms.clamp(POLL_MS, PAUSE_MS_MAX)).await;
            let roster = self.roster();
            self.failures.borrow_mut().retain(|node, _| roster.has(*node));
            let members = &roster.head.view.placement.members;
            let batches = members.len().div_ceil(PROBES_MAX).max(1);
            let batch = members.chunks(PROBES_MAX).nth(round % batches).unwrap_or_default();
            join_all(batch.iter().map(|member| self.probe(member.node))).await;
        }
    }
}
