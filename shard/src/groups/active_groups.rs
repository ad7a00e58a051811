//! Tracks the active groups, which are the only ones that a turn visits.
//!
//! A group is active if it has received input, has work in progress, or has a timer that is due.
//! Other groups add no cost to a turn, however many there are.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use pinion_io::Mono;
use pinion_state::catalog::Job;
use pinion_state::catalog::settings::Kind;
use pinion_state::{FIRST_DATA_GROUP, Replies};
use pinion_wal::GroupId;

use super::env::Env;
use super::{Groups, Member};
use crate::group::{Group, Led};

/// A subset of the groups of a core, by their indexes among its members.
#[derive(Debug, Default)]
pub(super) struct IndexSet {
    listed: Vec<usize>,
    has: Vec<bool>,
}

impl IndexSet {
    pub fn insert(&mut self, at: usize) {
        if self.has.len() <= at {
            self.has.resize(at + 1, false);
        }
        if !std::mem::replace(&mut self.has[at], true) {
            self.listed.push(at);
        }
    }

    pub fn has(&self, at: usize) -> bool {
        self.has.get(at) == Some(&true)
    }

    pub const fn is_empty(&self) -> bool {
        self.listed.is_empty()
    }

    pub const fn len(&self) -> usize {
        self.listed.len()
    }

    /// The one that came in as the `number`th of those that are in.
    pub fn get(&self, number: usize) -> usize {
        self.listed[number]
    }

    pub fn iter(&self) -> impl Iterator<Item = usize> {
        self.listed.iter().copied()
    }

    pub fn retain(&mut self, mut stays: impl FnMut(usize) -> bool) {
        self.listed.retain(|&at| {
            let stays = stays(at);
            self.has[at] = stays;
            stays
        });
    }

    /// Gives each another place, or takes it out.
    fn renumber(&mut self, place_of: impl Fn(usize) -> Option<usize>) {
        std::mem::take(self).iter().filter_map(place_of).for_each(|at| self.insert(at));
    }

    /// Takes all out, by their places, whatever the order in which they came. `out` is empty before.
    pub fn take_into(&mut self, out: &mut Vec<usize>) {
        std::mem::swap(&mut self.listed, out);
        out.iter().for_each(|&at| self.has[at] = false);
        out.sort_unstable();
    }
}

/// The sets of groups that need work, by the kind of work.
#[derive(Debug, Default)]
pub(super) struct ActiveGroups {
    /// They have something to do in this turn.
    pub dirty: IndexSet,
    /// They have something under way, or were told something since the end of the last turn.
    pub busy: IndexSet,
    /// Their election clocks tick, if other nodes have replicas of them. Who falls asleep leaves with the next tick.
    pub awake: IndexSet,
    /// They lead, and have prepared or decided transactions.
    pub transacting: IndexSet,
    /// They take part in a job, or wait to be retired.
    pub moving: IndexSet,
    /// When the others have to see to something by themselves. An entry counts if it is that of [`Member::alarm`].
    alarms: BinaryHeap<Reverse<(Mono, usize)>>,
    /// Their leader is another one than was told.
    led: IndexSet,
    /// At least [`Groups::proposal_bytes`], if only batches were submitted since that was computed. It spares each
    /// batch a sum over all busy groups.
    pub held_bytes_max: Option<usize>,
    /// Memory for the list of those that are being settled.
    spare: Vec<usize>,
}

impl ActiveGroups {
    pub fn mark(&mut self, at: usize) {
        self.held_bytes_max = None;
        self.dirty.insert(at);
        self.busy.insert(at);
    }

    /// Follows the members to their new places.
    pub fn renumber(&mut self, place_of: &impl Fn(usize) -> Option<usize>) {
        let Self { dirty, busy, awake, transacting, moving, alarms, led, held_bytes_max: _, spare: _ } = self;
        [dirty, busy, awake, transacting, moving, led]
            .into_iter()
            .for_each(|places| places.renumber(place_of));
        *alarms =
            alarms.drain().filter_map(|Reverse((due, at))| Some(Reverse((due, place_of(at)?)))).collect();
    }
}

impl Groups {
    /// The groups that have something under way.
    pub(super) fn busy(&self) -> impl Iterator<Item = &Member> {
        self.env.active_groups.busy.iter().map(|at| &self.members[at])
    }

    /// The groups that keep this core from [being ready](Groups::is_ready).
    pub(super) fn unready(&self) -> impl Iterator<Item = GroupId> {
        let (timeless, full) = (self.env.allocator.is_forsaken(), self.env.wal.writable().is_err());
        let is_ready = move |Member { group, .. }: &Member| {
            group.is_ready(self.env.now.mono, timeless || (full && group.knows_slots()))
                || self.is_moving_here(group)
        };
        // A group without slots serves nobody.
        let has_slots = |id: &GroupId| {
            self.catalog().and_then(|it| it.groups.get(&id.0)).is_none_or(|record| !record.slots.is_empty())
        };
        // Who leads alone is busy until it serves, and who sleeps did.
        let ActiveGroups { awake, busy, .. } = &self.env.active_groups;
        let places = if self.env.peers.has_company() { awake } else { busy };
        let members = places.iter().map(|at| &self.members[at]);
        let replicas = members.filter(move |member| !member.sleep.is_asleep() && !is_ready(member));
        replicas.map(|member| member.group.id).chain(self.vacancies.unready()).filter(has_slots)
    }

    /// Whether a move is bringing this replica to a group that has its voters without it. Moves can follow each other for hours.
    fn is_moving_here(&self, group: &Group) -> bool {
        let brings_it = |job: &Job| {
            job.hand_over.is_none()
                && job.kind != Some(Kind::Repair)
                && job.voters.as_ref().is_some_and(|it| it.nodes.contains(&self.env.layout.node.0))
        };
        !group.has_joined()
            && self.catalog().and_then(|it| it.job_of(group.id.0)).is_some_and(|(_, job)| brings_it(job))
    }

    /// One of the groups that keep this core from [being ready](Groups::is_ready), and how many they are, if none of them hears a leader:
    /// that may last. `None` without other nodes, while this one copies from a leader, and while it joins (M5).
    #[must_use]
    pub fn leaderless(&self) -> Option<(GroupId, usize)> {
        let first = self.unready().next().filter(|_| self.env.peers.has_company())?;
        let count = self.unready().try_fold(0, |count, id| {
            let Some(Member { group, .. }) = self.member(id) else {
                return (!self.vacancies.has_task(id)).then_some(count + 1);
            };
            // Every member has a replica of the system groups; of a data group it may have none.
            let joins = group.id < FIRST_DATA_GROUP && !group.has_joined();
            (!group.node.follows() && !joins).then_some(count + 1)
        })?;
        Some((first, count))
    }

    pub(super) fn mark(&mut self, at: usize) {
        self.env.active_groups.mark(at);
    }

    /// When the first group that nobody looks at has to see to something, if this core can write.
    pub(super) fn next_alarm(&self) -> Option<Mono> {
        self.env.active_groups.alarms.peek().map(|Reverse((due, _))| *due)
    }

    /// Marks the groups whose time has come.
    pub(super) fn ring_alarms(&mut self) {
        while let Some(&Reverse((due, at))) = self.env.active_groups.alarms.peek()
            && due <= self.env.now.mono
        {
            self.env.active_groups.alarms.pop();
            if self.members[at].alarm == Some(due) {
                self.members[at].alarm = None;
                self.mark(at);
            }
        }
    }

    /// Lets every group that has something to do go on.
    pub(super) fn settle(&mut self, out: &mut dyn Replies) {
        self.env.active_groups.held_bytes_max = None;
        let mut dirty = std::mem::take(&mut self.env.active_groups.spare);
        self.env.active_groups.dirty.take_into(&mut dirty);
        for at in dirty.drain(..) {
            if self.stopped.is_none() {
                self.advance(at, out);
            }
        }
        self.env.active_groups.spare = dirty;
    }

    /// Groups that are led by another node, or in another term, than the last call said.
    pub fn take_leaders(&mut self) -> Vec<(GroupId, Led)> {
        let mut changed = Vec::new();
        self.env.active_groups.led.take_into(&mut changed);
        let tell = |at: usize| {
            let member = &mut self.members[at];
            member.led = member.group.led();
            (member.group.id, member.led)
        };
        let mut leaders = changed.into_iter().map(tell).collect();
        self.vacancies.take_leaders(&mut leaders);
        leaders
    }

    /// Looks away from the groups that have nothing under way any more.
    pub(super) fn look_away(&mut self) {
        let time_ms = self.env.estimated_time_ms();
        let Self { env: Env { active_groups, now, .. }, members, .. } = self;
        let ActiveGroups { busy, alarms, dirty, led, .. } = active_groups;
        busy.retain(|at| {
            let member = &mut members[at];
            if member.led != member.group.led() {
                led.insert(at);
            }
            if dirty.has(at) || !member.is_quiet(now.mono) {
                return true;
            }
            let due = member.next_duty(now.mono, time_ms);
            if let Some(due) = due.filter(|due| member.alarm.is_none_or(|alarm| *due < alarm)) {
                member.alarm = Some(due);
                alarms.push(Reverse((due, at)));
            }
            false
        });
    }
}

impl Member {
    /// Whether nothing changes here until somebody asks for something, another replica speaks, or a [duty](Member::next_duty) is due.
    pub(super) fn is_quiet(&self, now: Mono) -> bool {
        let Self { group, snapshots, .. } = self;
        let is_at_rest = group.log.flights == 0
            && group.busy_bytes() == 0
            && !group.is_waiting()
            && !group.is_applying()
            && !snapshots.are_under_way();
        // Among others it goes on when one of them speaks, or with the next tick.
        let has_company = !group.node.is_only_voter();
        let serves = group.is_set_up && group.may_read(now);
        is_at_rest
            && (has_company || serves || group.state.is_stopped())
            && !self.group.is_sealing()
            && !group.flushes_again
            && self.truncatable().is_none()
    }
}
