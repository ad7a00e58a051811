//! The catalog: which group owns which slots, and the jobs that change that.
//!
//! The catalog is replicated state of group 0. Its leader logs each change as a [`Delta`], and every
//! node follows that log. Until the first change, the catalog is what the file `NODE` was
//! bootstrapped with. `docs/internals/ranges.md` explains the protocol.
//!
//! | module | job |
//! |---|---|
//! | `accounts` | the users and access keys that the cluster shares |
//! | `change` | the requests of operators and the reports of groups, as pure functions |
//! | `delta` | the difference between two versions |
//! | `settings` | the definitions of the cluster-wide settings |
//! | `checkpoint` | names the rows of a hand-over |

pub mod accounts;
mod change;
mod checkpoint;
mod delta;
pub mod settings;

use std::collections::BTreeMap;
use std::ops::Range;

pub use change::{Progress, Refusal, Request};
pub use checkpoint::Checkpoint;
pub use delta::Delta;
use pinion_io::collect::CollectTree as _;
use serde::{Deserialize, Serialize};

use crate::catalog::settings::Kind;
pub use crate::encoding::to_json;
pub use crate::membership::Voters;
use pinion_wal::GroupId;

use crate::{FIRST_DATA_GROUP, Layout, SLOT_COUNT};

/// The epoch of a group that no job has changed.
pub const FIRST_EPOCH: u64 = 1;

/// One version of the catalog. Groups, jobs and nodes are named by their ids.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Catalog {
    /// Rises by one with each change.
    pub version: u64,
    /// The id of the next group. Ids are never used again.
    pub next_group: u32,
    /// The id of the next job.
    pub next_job: u64,
    /// The data groups.
    pub groups: BTreeMap<u32, GroupRecord>,
    /// The running jobs, and the most recent of those that have ended.
    pub jobs: BTreeMap<u64, Job>,
    /// The members that have a zone or are being decommissioned.
    #[serde(default)]
    pub nodes: BTreeMap<u64, NodeRecord>,
    /// The [cluster-wide settings](crate::catalog::settings::SETTINGS) that an operator has set.
    #[serde(default)]
    pub settings: BTreeMap<String, u64>,
    /// The ranges of the first start, plus the splits and minus the merges of operators.
    #[serde(default)]
    pub ranges_chosen: u32,
}

/// What the scheduler must remember of a member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeRecord {
    /// The zone that it has last reported, or nothing.
    pub zone: String,
    /// Whether it is being decommissioned.
    pub is_leaving: bool,
}

/// A data group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupRecord {
    /// Its range. It is empty before the group's first hand-over, and after it was merged away.
    pub slots: Range<u16>,
    /// The id of the last hand-over that it took part in. A request must carry it to be executed.
    pub epoch: u64,
    /// When its last job ended, in the oracle's time.
    #[serde(default)]
    pub changed_ms: u64,
    /// Where it began, unless the cluster was bootstrapped with it.
    #[serde(rename = "founding", default, skip_serializing_if = "Option::is_none")]
    pub bootstrap: Option<Voters>,
}

/// A durable change of ranges or replicas. A group takes part in one job at a time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Job {
    /// What it was asked to do.
    pub request: Request,
    /// Why, for people.
    pub reason: String,
    /// The rule of the scheduler that started it. `None` if an operator did.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kind: Option<Kind>,
    /// The group whose replicas move, or that gives slots away.
    pub source: u32,
    /// Where the groups of the job must have their voters. `None` while it is [planned](Phase::Planned).
    pub voters: Option<Voters>,
    /// The version of the list of members under which a hand-over has chosen these voters.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub members_version: Option<u64>,
    /// `None` if only replicas move.
    pub hand_over: Option<HandOver>,
    /// How far it has come.
    pub phase: Phase,
    /// Why it should be abandoned, if somebody has asked for that.
    pub abandon: Option<String>,
    /// When it began, in the oracle's time.
    pub started_ms: u64,
    /// When it entered its phase.
    pub changed_ms: u64,
}

/// The slots that a job moves between two groups on the same nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HandOver {
    /// The group that receives them.
    pub target: u32,
    /// They lie at one end of the source's range, next to the target's.
    pub slots: Range<u16>,
}

/// The phases of a job, in their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Phase {
    /// It waits for a group to name its voters.
    Planned,
    /// Replicas are created or moved.
    Placing,
    /// The source fences itself, and the target adopts the slots or refuses them.
    Handing,
    /// The target has the slots, and the source is to release them.
    Releasing,
    /// The source is to resume as it was.
    Reverting,
    /// It is complete.
    Done,
    /// It has ended, and no range has changed.
    Abandoned,
}

impl Job {
    /// Whether it has not ended.
    #[must_use]
    pub const fn is_running(&self) -> bool {
        !matches!(self.phase, Phase::Done | Phase::Abandoned)
    }

    /// Its source, then its target.
    pub fn groups(&self) -> impl Iterator<Item = u32> + use<> {
        std::iter::once(self.source).chain(self.hand_over.as_ref().map(|hand_over| hand_over.target))
    }
}

impl Catalog {
    /// Version 0: the groups that a cluster was bootstrapped with.
    #[must_use]
    pub fn founded(layout: &Layout) -> Self {
        let record = |slots| GroupRecord { slots, epoch: FIRST_EPOCH, ..GroupRecord::default() };
        Self {
            version: 0,
            next_group: layout.groups.last().map_or(FIRST_DATA_GROUP.0, |spec| spec.id.0 + 1),
            next_job: FIRST_EPOCH + 1,
            groups: layout.groups.iter().map(|spec| (spec.id.0, record(spec.slots.clone()))).collect_tree(),
            ranges_chosen: layout.groups.len() as u32,
            ..Self::default()
        }
    }

    /// The groups that own slots, in the order of their slots.
    #[must_use]
    pub fn ranges(&self) -> Vec<(GroupId, &GroupRecord)> {
        let owners = self.groups.iter().filter(|(_, record)| !record.slots.is_empty());
        let mut ranges: Vec<_> = owners.map(|(id, record)| (GroupId(*id), record)).collect();
        ranges.sort_by_key(|(_, record)| record.slots.start);
        ranges
    }

    /// The group that owns a slot.
    #[must_use]
    pub fn owner_of(&self, slot: u16) -> Option<(u32, &GroupRecord)> {
        self.groups.iter().find(|(_, record)| record.slots.contains(&slot)).map(|(id, record)| (*id, record))
    }

    /// The jobs that have not ended.
    pub fn running(&self) -> impl Iterator<Item = (u64, &Job)> {
        self.jobs.iter().filter(|(_, job)| job.is_running()).map(|(id, job)| (*id, job))
    }

    /// The running job that a group takes part in.
    #[must_use]
    pub fn job_of(&self, group: u32) -> Option<(u64, &Job)> {
        self.running().find(|(_, job)| job.groups().any(|other| other == group))
    }

    /// Whether a group has existed, and is gone for ever.
    #[must_use]
    pub fn is_retired(&self, group: GroupId) -> bool {
        (FIRST_DATA_GROUP.0..self.next_group).contains(&group.0)
            && !self.groups.contains_key(&group.0)
            // A planned job has given the id to a group that has no record yet.
            && self.job_of(group.0).is_none()
    }

    /// Whether every slot has exactly one owner.
    #[must_use]
    pub fn is_whole(&self) -> bool {
        let follows = |end: u16, (_, record): &(GroupId, &GroupRecord)| {
            (record.slots.start == end).then_some(record.slots.end)
        };
        self.ranges().iter().try_fold(0, follows) == Some(SLOT_COUNT)
    }
}

/// What is left of a range when `gone` leaves at one of its ends.
pub fn without(range: &Range<u16>, gone: &Range<u16>) -> Range<u16> {
    match (gone.start <= range.start, gone.end >= range.end) {
        _ if gone.is_empty() => range.clone(),
        (true, true) => 0..0,
        (true, false) => gone.end..range.end,
        (false, _) => range.start..gone.start,
    }
}

/// A range together with its neighbour.
pub fn joined(range: &Range<u16>, more: &Range<u16>) -> Range<u16> {
    if range.is_empty() { more.clone() } else { range.start.min(more.start)..range.end.max(more.end) }
}
