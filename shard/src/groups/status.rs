//! What the groups of a core tell people about themselves.

use std::ops::Range;

use pinion_state::apply::Awaited;
use pinion_state::{Configuration, ReplicaId};
use pinion_wal::GroupId;
use serde::{Deserialize, Serialize};

use super::{Groups, Member};
use crate::group::load::RangeLoad;
use crate::group::{Group, ReplicaHealth, Rows};

/// How one replica stands. Nodes are named by their ids.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaStatus {
    /// Its group.
    pub group: u32,
    /// Why it refuses to serve, if it does.
    pub refuses: Option<String>,
    /// Whether it leads.
    pub leads: bool,
    /// Whether it votes.
    pub votes: bool,
    /// Whether it is sent everything, and has no vote. Who neither votes nor learns has no replica.
    pub learns: bool,
    /// The index of the configuration.
    pub configuration: u64,
    /// Whether it waits for the rows of another replica.
    pub lacks_rows: bool,
    /// Whether the group sleeps: then nobody holds a lease.
    pub sleeps: bool,
    /// Whether its replicas are not yet those that the group shall have.
    pub changes: bool,
    /// The node that leads, as far as it knows.
    pub leader: Option<u64>,
    /// The node that an operator wants to lead.
    pub pinned: Option<u64>,
    /// Its term.
    pub term: u64,
    /// The last entry that it knows to be committed.
    pub committed: u64,
    /// The last entry that it has applied.
    pub applied: u64,
    /// Whether it may answer reads without asking anybody.
    pub has_lease: bool,
    /// Bytes of its rows, in memory and in tables.
    pub bytes: u64,
    /// The others, if it leads.
    pub followers: Vec<FollowerStatus>,
    /// The [time shift](pinion_state::members::Members::time_shift_ms) of its configuration. Earlier programs omit it.
    #[serde(default)]
    pub time_shift_ms: i64,
    /// Whether an operator has chosen the nodes of the group. Earlier programs omit it.
    #[serde(default)]
    pub is_placed_by_operator: bool,
}

/// What a leader knows of another replica.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FollowerStatus {
    /// Its node.
    pub node: u64,
    /// Whether it votes.
    pub votes: bool,
    /// Committed entries that it has not confirmed.
    pub lag: u64,
    /// Whether it has rows, and all that was proposed a tick ago.
    pub is_prompt: bool,
}

impl ReplicaStatus {
    /// The fields that a configuration determines on any node.
    pub(super) fn of(configuration: &Configuration) -> Self {
        Self {
            configuration: configuration.index.0,
            pinned: configuration.pinned().map(|replica| replica.node().0),
            time_shift_ms: configuration.members.time_shift_ms,
            is_placed_by_operator: configuration.placement.as_ref().is_some_and(|goal| goal.is_pinned),
            ..Self::default()
        }
    }
}

/// The sum of what some replicas have counted.
#[derive(Clone, Copy, Default)]
pub(super) struct Counters {
    hits: u64,
    misses: u64,
    overlapped: u64,
    expired: u64,
}

impl Counters {
    pub fn plus(self, group: &Group) -> Self {
        let lookups = group.machine.apply.lookups();
        let (hits, misses) = lookups.counts();
        Self {
            hits: self.hits + hits,
            misses: self.misses + misses,
            overlapped: self.overlapped + lookups.overlapped.get(),
            expired: self.expired + lookups.expired.get(),
        }
    }
}

impl Groups {
    fn counters(&self) -> Counters {
        self.members.iter().fold(self.departed, |sum, member| sum.plus(&member.group))
    }

    /// How the replicas of those of these groups stand that live on this core.
    pub fn statuses(&self, groups: Range<GroupId>) -> impl Iterator<Item = ReplicaStatus> {
        let closed = self.closed.range(groups.clone()).map(|(id, replica_health)| ReplicaStatus {
            group: id.0,
            refuses: refusal(replica_health),
            ..ReplicaStatus::default()
        });
        let [first, end] =
            [groups.start, groups.end].map(|id| self.members.partition_point(|member| member.group.id < id));
        let mut open = self.members[first..end].iter().map(|member| self.status_of(member)).peekable();
        let mut vacant = self.vacancies.statuses(groups, &self.env).peekable();
        let by_id = std::iter::from_fn(move || {
            vacant.next_if(|it| open.peek().is_none_or(|next| it.group < next.group)).or_else(|| open.next())
        });
        by_id.chain(closed)
    }

    fn status_of(&self, member: &Member) -> ReplicaStatus {
        let group = &member.group;
        let (node, configuration, leader) =
            (&group.node, group.known_configuration(), group.reported_leader(self.env.now.mono));
        let follower = |replica: ReplicaId| {
            let lag = node.committed().0.saturating_sub(node.confirmed_by(replica)?.0);
            Some(FollowerStatus {
                node: replica.node().0,
                votes: configuration.voters.contains(&replica),
                lag,
                is_prompt: node.is_prompt(replica) && group.has_rows(replica),
            })
        };
        let others = configuration.others(node.replica()).chain(configuration.learners.iter().copied());
        let learns = configuration.learners.contains(&node.replica());
        let (awaited, checkpoints) = (group.machine.apply.awaited(), &self.env.view.posted.checkpoints);
        let lacks_checkpoint = matches!(awaited, Some(Awaited::Rows(it)) if !checkpoints.contains(&it));
        let rows = group.machine.apply.tree().metrics();
        ReplicaStatus {
            group: group.id.0,
            refuses: refusal(group.state.replica_health()),
            leads: leader == Some(self.env.layout.node),
            votes: configuration.has(node.replica()) && !learns,
            learns,
            lacks_rows: member.group.needs_repair() || lacks_checkpoint,
            sleeps: member.sleep.is_asleep(),
            changes: self.env.is_changing(&member.group),
            leader: leader.map(|node| node.0),
            term: node.term().0,
            committed: node.committed().0,
            applied: group.machine.applied().index.0,
            has_lease: group.holds_lease(self.env.now.mono),
            bytes: rows.dirty_bytes as u64 + rows.level_bytes.iter().sum::<u64>() + rows.blob_bytes,
            followers: others.filter_map(follower).collect(),
            ..ReplicaStatus::of(configuration)
        }
    }

    /// How the replicas of this core stand, for reports.
    #[must_use]
    pub fn describe(&self) -> String {
        let member = |member @ Member { group, sleep, .. }: &Member| {
            let states = [
                (sleep.is_asleep(), ", asleep"),
                (member.group.needs_repair(), ", in repair"),
                (group.outside.is_some(), ", outside"),
                (!group.node.is_voter(), ", no voter"),
                (group.machine.apply.state().tenure.fence.is_some(), ", fenced"),
                (group.is_locked_for_step(), ", locked for a hand-over"),
            ];
            let states: String =
                states.into_iter().filter_map(|(holds, state)| holds.then_some(state)).collect();
            format!("{}: {:?}{states}, {:?}", group.id, group.state, group.node)
        };
        self.members
            .iter()
            .map(member)
            .chain(self.vacancies.describe())
            .chain(self.lifecycle.describe())
            .collect::<Vec<_>>()
            .join(", ")
    }

    /// What clients asked of the ranges of this core, by group.
    pub fn loads(&self) -> impl Iterator<Item = RangeLoad> {
        let load = |group: GroupId| {
            let slots = self.catalog()?.groups.get(&group.0)?.slots.clone();
            let load = self.member(group).map(|member| member.group.load).unwrap_or_default();
            (!slots.is_empty()).then_some(RangeLoad { group, slots, load })
        };
        let mut ids: Vec<GroupId> = self.member_ids.iter().copied().chain(self.vacancies.ids()).collect();
        ids.sort_unstable();
        ids.into_iter().filter_map(load)
    }

    /// Tables of all groups in which damage was found.
    #[must_use]
    pub fn damaged_tables(&self) -> usize {
        self.members.iter().map(|member| member.group.machine.apply.tree().metrics().damaged_tables).sum()
    }

    /// Keys that reads of all groups looked for: how many they found, and how many not.
    #[must_use]
    pub fn lookups(&self) -> (u64, u64) {
        let Counters { hits, misses, .. } = self.counters();
        (hits, misses)
    }

    /// Disk reads of applied commands that began while another read of their group was in flight.
    #[must_use]
    pub fn reads_overlapped(&self) -> u64 {
        self.counters().overlapped
    }

    /// Keys of all groups that were reclaimed after their time.
    #[must_use]
    pub fn expired_keys(&self) -> u64 {
        self.counters().expired
    }

    /// Groups that wait for the rows of another replica, because their own are damaged.
    #[must_use]
    pub fn groups_in_repair(&self) -> usize {
        self.members.iter().filter(|member| member.group.needs_repair()).count()
    }

    /// Those of them that execute nothing until then.
    #[must_use]
    pub fn groups_without_rows(&self) -> usize {
        let lacks = |member: &&Member| member.group.state.rows() == Rows::Missing;
        self.members.iter().filter(lacks).filter(|member| member.group.needs_repair()).count()
    }

    /// What people are to be told of repairs, disks and clocks since the last call; of very much the beginning.
    pub fn take_remarks(&mut self) -> Vec<String> {
        std::mem::take(&mut self.env.remarks)
    }

    /// Snapshots that this core has taken in since it was opened.
    #[must_use]
    pub const fn snapshots_taken(&self) -> u64 {
        self.snapshots_taken
    }

    /// Groups that nobody wants anything of, and that cost nothing meanwhile.
    #[must_use]
    pub fn groups_asleep(&self) -> usize {
        self.members.iter().filter(|member| member.sleep.is_asleep()).count() + self.vacancies.count_asleep()
    }
}

fn refusal(replica_health: &ReplicaHealth) -> Option<String> {
    match replica_health {
        ReplicaHealth::Healthy => None,
        ReplicaHealth::Damaged(why) | ReplicaHealth::Halted(why) => Some(why.clone()),
    }
}
