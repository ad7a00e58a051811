//! The pipeline workload: a call has several operations of the [list-append workload](super::append).
//!
//! Its checker demands one serial order that also keeps the order of each pipeline. After a failure, only a prefix of
//! the writes of a pipeline may take effect.

use std::collections::BTreeMap;
use std::ops::Range;

use pinion_protocol::resp::reply::Value;

use super::append::{Append, Mix};
use super::{Call, Model, Resumed, Status, requests};
use crate::Counts;

/// The server may run a pipeline in another way from this many commands on.
const LONG_OPERATIONS: usize = 8;
const OPERATIONS_MAX: usize = 24;

pub(super) struct Pipelines {
    operations: Append,
    /// How many of 8 pipelines consist of runs of writes and runs of reads. Those need no locks, and the others make
    /// rounds drop windows.
    runs_share: u8,
    /// The parts of each pipeline, by the id of its first operation.
    parts: BTreeMap<usize, Vec<(usize, Range<usize>)>>,
}

impl Pipelines {
    pub fn new(rng: &mut fastrand::Rng) -> Self {
        Self {
            operations: Append::new("pipeline", rng),
            runs_share: [2, 6, 8, 8][rng.usize(..4)],
            parts: BTreeMap::new(),
        }
    }
}

impl Model for Pipelines {
    fn begin(&mut self, rng: &mut fastrand::Rng, now: u64) -> Call {
        let (reads_leaders, is_long) = (rng.u8(..4) > 0, rng.u8(..4) == 0);
        let mode = if reads_leaders { "PINION READS LEADER" } else { "PINION READS REPLICA" };
        let (mut all, mut parts) = (requests(["PINION ORDER STRICT", mode]), Vec::new());
        let (has_runs, mut mix) =
            (rng.u8(..8) < self.runs_share, if rng.bool() { Mix::Plain } else { Mix::Any });
        for _ in 0..rng.usize(if is_long { LONG_OPERATIONS..OPERATIONS_MAX } else { 2..5 }) {
            if has_runs && (parts.is_empty() || rng.u8(..6) == 0) {
                mix = [Mix::Appends, Mix::Appends, Mix::Reads, Mix::Reads, Mix::Creations][rng.usize(..5)];
            }
            let Call { id, requests } = self.operations.draw_call(rng, mix, now);
            if !parts.is_empty() {
                self.operations.follow_previous(id, reads_leaders);
            }
            parts.push((id, all.replies..all.replies + requests.replies));
            all.bytes.extend(requests.bytes);
            all.replies += requests.replies;
        }
        let id = parts[0].0;
        self.parts.insert(id, parts);
        Call { id, requests: all }
    }

    fn audit(&mut self, now: u64) -> Option<Call> {
        self.operations.audit(now)
    }

    fn parts(&self, id: usize, replies: usize) -> Vec<(usize, Range<usize>)> {
        self.parts.get(&id).cloned().unwrap_or_else(|| self.operations.parts(id, replies))
    }

    fn resume(&mut self, id: usize, status: Status, reply: Option<&Value>, now: u64) -> Resumed {
        self.operations.resume(id, status, reply, now)
    }

    fn check(&self, coverage: &mut Counts) -> Result<(), String> {
        let long = self.parts.values().filter(|parts| parts.len() >= LONG_OPERATIONS);
        coverage.add("long_pipelines", long.count() as u64);
        self.operations.check(coverage)
    }
}
