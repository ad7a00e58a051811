//! Checks the invariants of replication after every turn, independently of the replies to clients.
//!
//! | of | what holds |
//! |---|---|
//! | a term | it has one leader, which has all entries committed in earlier terms |
//! | a replica | its term and what it knows to be committed only rise |
//! | a log | no message contradicts it |
//! | an index | all commit the same entry there, and have the same rows after it |
//! | a leader | it commits by count only entries of its own term, and changes the configuration only when the last change is committed |
//! | a lease | it rests on what a quorum has promised (`rounds`), and ends before a later leader serves |
//! | an oracle | it issues nothing below the ceiling of an earlier one |
//! | a read at a timestamp | its leader stamps nothing at or below that any more (T13) |
//! | a slot | at most one group serves it at a time (S2) |
//! | a hand-over | its target adopts the slots at a timestamp above the fence of its source (S6) |
//!
//! A replica is compared with others when something of it has changed.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use pinion_io::Mono;
use pinion_lsm::Timestamp;
use pinion_shard::Groups;
use pinion_shard::clock::TimestampAllocator;
use pinion_shard::consensus::storage::LogPoint;
use pinion_shard::group::Group;
use pinion_state::apply::HandOverStep;
use pinion_state::{CLOCK_GROUP, Command, CoreId, Digest, FIRST_DATA_GROUP, Kind, batches};
use pinion_testkit::disk::Pattern;
use pinion_wal::{GroupId, LogIndex, Term};

use super::rounds::Rounds;
use super::{Cluster, NodeSlot};
use crate::crash::SimNode;

/// The nodes of a simulated cluster, by their places.
pub trait Nodes {
    /// How many places there are.
    fn count(&self) -> usize;
    /// None while the node is down.
    fn cores(&self, at: usize) -> impl Iterator<Item = &Groups>;
    /// What its clock shows when that of the cluster shows `now`.
    fn local(&self, at: usize, now: Mono) -> Mono;

    /// A new timestamp, if an oracle issues any.
    fn timestamp(&self, now: Mono) -> Option<Timestamp> {
        let of = |at| self.cores(at).next()?.allocator().take(1, self.local(at, now)).ok();
        (0..self.count()).find_map(of).map(|issued| issued.base)
    }
}

/// What was seen of groups, on any node. Its errors are broken promises.
#[derive(Default)]
pub struct Judge {
    /// Of each core of each node after its last turn: how its groups stood, and the entries that it had read back.
    views: BTreeMap<(usize, CoreId), (Views, u64)>,
    read_back: u64,
    /// Who led each group in each term.
    pub(super) leaders: BTreeMap<(GroupId, Term), usize>,
    rounds: Rounds,
    /// Up to where the oracle of each term may have issued timestamps.
    ceilings: BTreeMap<Term, Timestamp>,
    /// The last timestamp at which each leader was read, and its last entry then.
    reads: BTreeMap<(GroupId, Term), (Timestamp, LogIndex)>,
    /// The timestamp of the first fence that was logged for each job.
    fences: BTreeMap<u64, Timestamp>,
    /// By group and index.
    committed: BTreeMap<GroupId, Vec<Committed>>,
    /// The timestamps of operations, by the numbers of their clients.
    pub(super) stamps: BTreeMap<u32, Timestamp>,
    /// Those of SETs, by their values.
    sets: BTreeMap<Vec<u8>, Timestamp>,
}

type Views = Vec<(GroupId, View)>;

/// What is known of an entry that is committed.
#[derive(Clone, Copy)]
struct Committed {
    /// The term of the replica that knew it first.
    known_in: Term,
    term: Option<Term>,
    /// Of the rows after it.
    digest: Option<Digest>,
}

/// How a replica stands.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct View {
    term: Term,
    leads: bool,
    would_vote: bool,
    committed: LogIndex,
    applied: LogIndex,
    digest: Option<Digest>,
    /// Of a leader.
    last: LogIndex,
    lease_end: Mono,
    voters: usize,
    hands_over: bool,
    /// The first slot that it serves, and the end.
    serves: (u16, u16),
}

impl View {
    fn of(group: &Group, local: Mono) -> Self {
        let Group { node, machine, lease, .. } = group;
        let leads = node.is_leader();
        Self {
            term: node.term(),
            leads,
            would_vote: !node.is_silent(),
            committed: node.committed(),
            applied: machine.apply.applied().0,
            digest: machine.apply.digest(),
            last: if leads { node.last().index } else { LogIndex(0) },
            lease_end: if leads { lease.end() } else { Mono(0) },
            voters: group.configuration.voters.len(),
            hands_over: lease.was_transferred(),
            serves: served(group, local).map_or((0, 0), |slots| (slots.start, slots.end)),
        }
    }
}

impl Nodes for [NodeSlot] {
    fn count(&self) -> usize {
        self.len()
    }

    fn cores(&self, at: usize) -> impl Iterator<Item = &Groups> {
        self[at].node.iter().flat_map(SimNode::cores)
    }

    fn local(&self, at: usize, now: Mono) -> Mono {
        self[at].clock.local(now)
    }
}

impl Cluster {
    /// Judges a node that has started.
    pub(super) fn check_start(&mut self, at: usize) -> Result<(), String> {
        // A repair would hide it.
        if !self.places[at].is_harmed && self.places.cores(at).any(|core| core.groups_without_rows() > 0) {
            return Err(format!("node {at} has lost rows that nobody has damaged"));
        }
        self.judge.started(&self.places[..], at)
    }

    /// Judges a node that has taken a turn.
    pub(super) fn check(&mut self, at: usize) -> Result<(), String> {
        let Some(node) = &mut self.places[at].node else { return Ok(()) };
        node.check();
        if let Some(stopped) = node.cores().iter().find_map(|core| core.stopped()).map(ToString::to_string) {
            if !node.disk_mut().injected().keys().any(|fault| fault.ends_with("_error")) {
                return Err(format!("node {at} stopped: {stopped}"));
            }
            self.crash_for(at, Pattern::RandomHalf, 100);
            return Ok(());
        }
        self.places.cores(at).try_for_each(|core| self.judge.turned(&self.places[..], at, core, self.now))
    }
}

fn group_of(nodes: &(impl Nodes + ?Sized), at: usize, id: GroupId) -> Option<(&Groups, &Group)> {
    nodes.cores(at).find_map(|core| Some((core, core.all().find(|group| group.id == id)?)))
}

/// The end of the log of a group that has no replica on this core.
fn vacant_log_end(core: &Groups, id: GroupId) -> Option<LogIndex> {
    core.vacant().find(|status| status.group == id.0).map(|status| LogIndex(status.committed))
}

/// Judges a replica against the others, if it leads.
fn check_leader(nodes: &(impl Nodes + ?Sized), at: usize, group: &Group, now: Mono) -> Result<(), String> {
    if !group.node.is_leader() {
        return Ok(());
    }
    let local = nodes.local(at, now);
    for there in (0..nodes.count()).filter(|there| *there != at) {
        let Some((core, other)) = group_of(nodes, there, group.id) else {
            // A leader that lacks the entry which removed the replica has been deposed.
            let is_needed = |core: &Groups| {
                group.configuration.voters.contains(&core.layout().replica())
                    && vacant_log_end(core, group.id)
                        .is_some_and(|last| (LogIndex(1)..=group.configuration.index).contains(&last))
            };
            if nodes.cores(there).any(is_needed) {
                return Err(format!("node {there} votes and has no replica"));
            }
            continue;
        };
        let (layout, replica) = (core.layout(), other.node.replica());
        let is_founder =
            || layout.founders.contains(&replica) || layout.first_configuration(group.id).has(replica);
        if other.node.last().index == LogIndex(0) && group.node.counts(replica) && !is_founder() {
            return Err(format!("node {there} votes and has nothing"));
        }
        // A reopened replica may not know the configuration that removed it.
        let removal = Some(other.configuration.index).filter(|index| *index > LogIndex(0));
        let is_current = group.configuration.index >= removal.unwrap_or(other.log.flushed);
        if other.state.is_vacated()
            && is_current
            && group.configuration.voters.contains(&other.node.replica())
        {
            return Err(format!("node {there} votes and has given its rows up"));
        }
        let outlives = |former: &Group, now, later: &Group| {
            former.node.term() < later.node.term() && later.leads_ready() && former.holds_lease(now)
        };
        if outlives(other, nodes.local(there, now), group) || outlives(group, local, other) {
            return Err(format!("reads are answered while a later leader serves, beside node {there}"));
        }
    }
    Ok(())
}

/// The slots that a replica would answer reads of.
fn served(group: &Group, local: Mono) -> Option<Range<u16>> {
    let state = group.machine.apply.state();
    let is_open = || group.holds_lease(local) && state.tenure.fence.is_none() && !group.is_locked_for_step();
    (group.id >= FIRST_DATA_GROUP && group.leads_ready() && is_open()).then(|| state.slots())
}

/// Judges a replica that has begun to serve against the other groups.
fn check_owner(
    nodes: &(impl Nodes + ?Sized),
    group: &Group,
    own: &Range<u16>,
    now: Mono,
) -> Result<(), String> {
    for there in 0..nodes.count() {
        for other in nodes.cores(there).flat_map(Groups::all).filter(|other| other.id != group.id) {
            let slots = served(other, nodes.local(there, now)).unwrap_or_default();
            if slots.start.max(own.start) < slots.end.min(own.end) {
                return Err(format!("slots have two owners: {own:?} here, {slots:?} in group {}", other.id));
            }
        }
    }
    Ok(())
}

impl Judge {
    /// A node has started: it has everything that it had confirmed, as far as that is committed.
    pub fn started(&mut self, nodes: &(impl Nodes + ?Sized), at: usize) -> Result<(), String> {
        self.views.retain(|(node, _), _| *node != at);
        for (core, group) in nodes.cores(at).flat_map(|core| core.ids().map(move |group| (core, group))) {
            let last = core
                .replica(group)
                .map(|it| it.last().index)
                .or_else(|| vacant_log_end(core, group))
                .unwrap_or_default();
            for (_, Group { node: leader, .. }) in
                (0..nodes.count()).filter_map(|there| group_of(nodes, there, group))
            {
                let confirmed =
                    leader.confirmed_by(core.layout().replica()).unwrap_or_default().min(leader.committed());
                if confirmed > last {
                    let what = format!("entry {confirmed} of group {group} and has up to {last}");
                    return Err(format!("node {at} had confirmed {what}: {}", core.describe()));
                }
            }
        }
        Ok(())
    }

    /// Entries that leaders were seen to read from their logs.
    #[must_use]
    pub const fn read_back(&self) -> u64 {
        self.read_back
    }

    /// The timestamp of the batch in which a leader was seen to log a SET of this value.
    pub fn take_stamp(&mut self, value: &[u8]) -> Option<Timestamp> {
        self.sets.remove(value)
    }

    /// Has the data groups that a core leads count as [read at](Groups::read_at) a timestamp. Earlier ones may be on their way to it.
    pub fn read_at(&mut self, core: &mut Groups, at: Timestamp) {
        for group in core.all_mut().filter(|group| group.id >= FIRST_DATA_GROUP && group.leads_ready()) {
            group.raise_served(at);
            self.reads.insert((group.id, group.node.term()), (at, group.node.last().index));
        }
    }

    /// An urgent frame leaves a node whose clock shows `local`.
    pub fn overhear(&mut self, frame: &Bytes, now: Mono, local: Mono) {
        self.rounds.overhear(frame, now, local);
    }

    /// A core of a node has taken a turn, whose frames were overheard.
    pub fn turned(
        &mut self,
        nodes: &(impl Nodes + ?Sized),
        at: usize,
        core: &Groups,
        now: Mono,
    ) -> Result<(), String> {
        if core.was_contradicted() {
            return Err(format!("a log is contradicted by a member, on node {at}: {}", core.describe()));
        }
        let (mut views, read_back) = std::mem::take(self.views.entry((at, core.core())).or_default());
        if !views.iter().map(|(id, _)| *id).eq(core.all().map(|group| group.id)) {
            let known = BTreeMap::from_iter(views);
            views = core
                .all()
                .map(|group| (group.id, known.get(&group.id).copied().unwrap_or_default()))
                .collect();
        }
        let local = nodes.local(at, now);
        for (group, (_, before)) in core.all().zip(&mut views) {
            let view = View::of(group, local);
            if *before != view {
                self.note(at, group, before, &view)
                    .and_then(|()| self.check_rounds(group, before, &view, [now, local]))
                    .and_then(|()| self.note_oracle(group, core.allocator(), local))
                    .and_then(|()| check_leader(nodes, at, group, now))
                    .and_then(|()| match view.serves {
                        (start, end) if view.serves != before.serves => {
                            check_owner(nodes, group, &(start..end), now)
                        }
                        _ => Ok(()),
                    })
                    .map_err(|what| format!("{what}: node {at}, group {}, {:?}", group.id, group.node))?;
                *before = view;
            }
        }
        self.read_back += core.entries_read_back() - read_back;
        self.views.insert((at, core.core()), (views, core.entries_read_back()));
        Ok(())
    }

    /// The rows of a group behind an entry, if they were seen.
    pub(super) fn digest(&self, group: GroupId, index: LogIndex) -> Option<Digest> {
        self.committed.get(&group)?.get(index.0 as usize)?.digest
    }

    /// Judges what has changed of a replica.
    fn note(&mut self, at: usize, group: &Group, before: &View, view: &View) -> Result<(), String> {
        let node = &group.node;
        if view.term < before.term || view.committed < before.committed {
            return Err(format!("it was in term {} and had committed {}", before.term, before.committed));
        }
        self.note_committed(group, before.committed, view)?;
        if !view.leads {
            return Ok(());
        }
        if !before.leads || before.term != view.term {
            self.note_elected(at, group)?;
            return self.note_logged(group, view.committed, view.last);
        }
        if view.committed > before.committed && node.term_of(view.committed) != Some(view.term) {
            return Err(format!("entry {} of an older term is committed by count", view.committed));
        }
        self.note_logged(group, before.last, view.last)
    }

    fn check_rounds(
        &self,
        group: &Group,
        before: &View,
        view: &View,
        [now, local]: [Mono; 2],
    ) -> Result<(), String> {
        if view.would_vote && !before.would_vote {
            self.rounds.check_voter(group, now)?;
        }
        let lease = |view: &View| (view.lease_end, view.voters, view.hands_over);
        if view.leads && lease(view) != lease(before) {
            self.rounds.check_lease(group, local)?;
        }
        Ok(())
    }

    fn note_oracle(
        &mut self,
        group: &Group,
        allocator: &TimestampAllocator,
        local: Mono,
    ) -> Result<(), String> {
        if group.id != CLOCK_GROUP || !group.holds_lease(local) {
            return Ok(());
        }
        let Some(time_ms) = allocator.time_ms(local) else { return Ok(()) };
        let (term, next) = (group.node.term(), allocator.next().max(Timestamp::from_millis(time_ms)));
        self.ceilings.insert(term, allocator.grant().ceiling);
        match self.ceilings.range(..term).next_back() {
            Some((earlier, ceiling)) if next < *ceiling => {
                Err(format!("timestamps are issued below the ceiling of term {earlier}"))
            }
            _ => Ok(()),
        }
    }

    fn note_committed(&mut self, group: &Group, before: LogIndex, view: &View) -> Result<(), String> {
        let known = self.committed.entry(group.id).or_default();
        let count = known.len().max(view.committed.max(view.applied).0 as usize + 1);
        known.resize(count, Committed { known_in: view.term, term: None, digest: None });
        for index in before.next().max(group.node.prev().index).0..=view.committed.0 {
            if differs(&mut known[index as usize].term, group.node.term_of(LogIndex(index))) {
                return Err(format!("others have committed another entry {index}"));
            }
        }
        if differs(&mut known[view.applied.0 as usize].digest, view.digest) {
            return Err(format!("rows differ from those of others after entry {}", view.applied));
        }
        Ok(())
    }

    fn note_elected(&mut self, at: usize, group: &Group) -> Result<(), String> {
        let term = group.node.term();
        let leader = *self.leaders.entry((group.id, term)).or_insert(at);
        if leader != at {
            return Err(format!("node {leader} has led in the same term"));
        }
        // Votes may come late: what later terms have committed meanwhile it need not have.
        let earlier = self.committed[&group.id].iter().enumerate().filter(|(_, entry)| entry.known_in < term);
        let point = |(index, entry): (usize, &Committed)| {
            Some(LogPoint { index: LogIndex(index as u64), term: entry.term? })
        };
        match earlier.rev().find_map(point) {
            Some(last) if !group.node.has(last) => {
                Err(format!("a leader lacks committed entry {}", last.index))
            }
            _ => Ok(()),
        }
    }

    /// Notes the timestamps of what a leader has logged behind `before`.
    fn note_logged(&mut self, group: &Group, before: LogIndex, last: LogIndex) -> Result<(), String> {
        let node = &group.node;
        for index in (before.0 + 1..=last.0).map(LogIndex) {
            if node.is_change(index) {
                let mut open = (node.committed().0 + 1..index.0).map(LogIndex);
                if node.term_of(index) == Some(node.term()) && open.any(|index| node.is_change(index)) {
                    return Err(format!("entry {index} changes the configuration while another one does"));
                }
                continue;
            }
            let entry = node.entry(index).map_or(&[][..], |entry| entry);
            if let Some(&(read, last_then)) = self.reads.get(&(group.id, node.term()))
                && index > last_then
                && batches(entry).map_while(Result::ok).any(|batch| batch.header.stamp.base <= read)
            {
                return Err(format!("entry {index} is stamped below a read"));
            }
            self.note_step(entry)?;
            for batch in
                batches(entry).map_while(Result::ok).filter(|batch| batch.header.kind == Kind::Commands)
            {
                let stamp = batch.header.stamp.base;
                self.stamps.insert(batch.header.origin.slot, stamp);
                for command in batch.commands() {
                    if let Ok(Command::Set { value, .. }) = command {
                        self.sets.insert(value.to_vec(), stamp);
                    }
                }
            }
        }
        Ok(())
    }

    fn note_step(&mut self, entry: &[u8]) -> Result<(), String> {
        let (Some(step), Some(Ok(batch))) = (HandOverStep::of_entry(entry), batches(entry).next()) else {
            return Ok(());
        };
        let stamp = batch.header.stamp.base;
        match step {
            HandOverStep::Fence(fence) => {
                self.fences.entry(fence.job).and_modify(|first| *first = stamp.min(*first)).or_insert(stamp);
            }
            HandOverStep::Adopt { job, .. } if self.fences.get(&job).is_some_and(|fence| stamp <= *fence) => {
                return Err(format!("the slots of job {job} are adopted at a timestamp below their fence"));
            }
            _ => {}
        }
        Ok(())
    }
}

/// Whether something else was seen before; the first that is seen is kept.
fn differs<T: Copy + PartialEq>(first: &mut Option<T>, seen: Option<T>) -> bool {
    seen.is_some_and(|seen| *first.get_or_insert(seen) != seen)
}
