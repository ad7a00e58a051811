//! Simulated clients that increment counters, and the checks of their replies.
//!
//! Each group has a counter. An increment returns a unique value, above every value that was
//! returned before the increment was sent. A read returns at least the highest such value. Neither
//! exceeds the number of increments that may have executed by then. An operation without a reply
//! may have executed, or may execute later.

use std::collections::{BTreeMap, BTreeSet};

use pinion_io::Mono;
use pinion_io::collect::CollectTree as _;
use pinion_lsm::Timestamp;
use pinion_shard::After;
use pinion_state::{
    BatchBuilder, Command, CoreId, Key, Kind, Origin, OwnedReply, Read, Reply, ReplyError, ReplyTo,
};
use pinion_wal::GroupId;

use super::Cluster;
use crate::crash::SimNode;

/// Operations of a group that wait for an answer of one node at a time.
const OPEN_MAX: usize = 4;
/// Time between two operations of all clients, in microseconds.
const PAUSE_MICROS_MAX: u64 = 30_000;
/// A client gives up after this time, in milliseconds.
const TIMEOUT_MS: u64 = 1_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kinds {
    Increment,
    Get,
}

#[derive(Clone, Copy, Debug)]
struct Open {
    group: GroupId,
    node: usize,
    kind: Kinds,
    /// The highest value that had been answered when it began.
    floor: i64,
    /// The highest timestamp of an increment of any group that had been answered when it began.
    after: Timestamp,
    since: Mono,
}

#[derive(Clone, Default)]
struct Counter {
    name: String,
    /// Increments that may have been carried out.
    begun: i64,
    /// Values that increments were answered.
    answered: BTreeSet<i64>,
    /// The highest value that any operation was answered.
    highest: i64,
}

/// An operation on its way to a node.
pub(super) struct Asked {
    group: GroupId,
    kind: Kinds,
    name: String,
    slot: u32,
}

impl Asked {
    pub fn ask(self, node: &mut SimNode) {
        let Self { group, kind, name, slot } = self;
        let key = Key::new(name.as_bytes());
        match kind {
            Kinds::Increment => {
                let mut builder = BatchBuilder::default();
                builder.push(&Command::IncrBy { key, delta: 1 });
                let origin = Origin { node: node.layout().node, core: CoreId(0), slot };
                node.submit(group, builder.finish(Kind::Commands, origin));
            }
            Kinds::Get => node.read(group, &Read::Get { key }, reply_to(slot), After::Nothing),
        }
    }
}

/// The operations of the simulated clients, and what their replies reveal about each counter.
#[derive(Clone)]
pub(super) struct History {
    rng: fastrand::Rng,
    counters: BTreeMap<GroupId, Counter>,
    open: BTreeMap<u32, Open>,
    next_slot: u32,
    next: Mono,
    operations: u64,
    done: u64,
    /// The highest timestamp of an increment that was answered.
    stamped: Timestamp,
    /// By group: who answered last.
    asked: BTreeMap<GroupId, usize>,
    /// Counters that were read in the end.
    read_again: usize,
}

impl History {
    pub fn new(seed: u64, groups: Vec<GroupId>) -> Self {
        let rng = fastrand::Rng::with_seed(seed ^ 0x6869_7374);
        let open = BTreeMap::new();
        let counters = groups.into_iter().map(|group| (group, Counter::default())).collect_tree();
        Self {
            rng,
            counters,
            open,
            next_slot: 0,
            next: Mono(0),
            operations: 0,
            done: 0,
            stamped: Timestamp::ZERO,
            asked: BTreeMap::new(),
            read_again: 0,
        }
    }

    /// Operations that clients began.
    pub const fn operations(&self) -> u64 {
        self.operations
    }

    /// Operations that were carried out, as far as their clients know.
    pub const fn done(&self) -> u64 {
        self.done
    }

    /// Begins an operation, if one is due.
    pub fn go_on(&mut self, cluster: &mut Cluster) {
        if cluster.now >= self.next {
            self.next = cluster.now.plus_micros(self.rng.u64(..PAUSE_MICROS_MAX));
            self.ask(cluster);
        }
        cluster.alarm = self.next;
    }

    fn ask(&mut self, cluster: &mut Cluster) {
        let at = self.rng.usize(..self.counters.len());
        let group = *self.counters.keys().nth(at).expect("one of them");
        // Some know who leads, some ask who has answered before, and some ask anybody.
        let asked = match self.rng.u8(..8) {
            0..4 => cluster.leader_of(group),
            4..7 => self.asked.get(&group).copied(),
            _ => None,
        };
        let node = asked.unwrap_or_else(|| self.rng.usize(..cluster.places.len()));
        let waits = |open: &&Open| open.group == group && open.node == node;
        if self.open.values().filter(waits).count() < OPEN_MAX {
            let kind = if self.rng.bool() { Kinds::Increment } else { Kinds::Get };
            self.begin(cluster, group, node, kind);
        }
    }

    fn begin(&mut self, cluster: &mut Cluster, group: GroupId, at: usize, kind: Kinds) {
        let place = &mut cluster.places[at];
        let Some(node) = &place.node else { return };
        let counter = self.counters.get_mut(&group).expect("a group of the cluster");
        if counter.name.is_empty() {
            let layout = node.layout();
            let mut names = (0..).map(|number| format!("counter:{number}"));
            let owns = |name: &String| layout.group_of(Key::new(name.as_bytes()).slot()).id == group;
            counter.name = names.find(owns).expect("names never end");
        }
        let slot = self.next_slot;
        self.next_slot += 1;
        self.operations += 1;
        let (floor, after, since) = (counter.highest, self.stamped, cluster.now);
        self.open.insert(slot, Open { group, node: at, kind, floor, after, since });
        counter.begun += i64::from(kind == Kinds::Increment);
        place.has_clients = true;
        place.asked.push(Asked { group, kind, name: counter.name.clone(), slot });
    }

    /// What waits for an answer of a node.
    fn of(&self, node: usize) -> impl Iterator<Item = u32> {
        self.open.iter().filter(move |(_, open)| open.node == node).map(|(slot, _)| *slot)
    }

    /// Takes the answers that have come, and judges them.
    pub fn collect(&mut self, cluster: &mut Cluster) -> Result<(), String> {
        let mut answered = Vec::new();
        for (at, place) in cluster.places.iter_mut().enumerate() {
            match &mut place.node {
                // Clients may have left meanwhile.
                Some(node) if node.has_replies() => {
                    let replies = node.take_replies().into_iter();
                    let waits = |slot: &u32| self.open.get(slot).is_some_and(|open| open.node == at);
                    answered.extend(
                        replies.map(|(to, reply)| (to.slot, Some(reply))).filter(|(slot, _)| waits(slot)),
                    );
                }
                Some(_) => {}
                // They went with their node.
                None if std::mem::take(&mut place.has_clients) => {
                    answered.extend(self.of(at).map(|slot| (slot, None)));
                }
                None => {}
            }
        }
        // Numbers rise with time.
        let has_left = |open: &Open| cluster.now > open.since.plus_millis(TIMEOUT_MS);
        if answered.is_empty() && !self.open.first_key_value().is_some_and(|(_, open)| has_left(open)) {
            return Ok(());
        }
        answered
            .extend(self.open.iter().take_while(|(_, open)| has_left(open)).map(|(slot, _)| (*slot, None)));
        for (slot, reply) in answered {
            let Some(open) = self.open.remove(&slot) else { continue };
            let at = |e: String| format!("{e}, asked of node {} at {:?} as {open:?}", open.node, cluster.now);
            let stamp = cluster.judge.stamps.remove(&slot);
            self.judge_reply(open, reply, stamp).map_err(at)?;
        }
        Ok(())
    }

    fn judge_reply(
        &mut self,
        open: Open,
        reply: Option<OwnedReply>,
        stamp: Option<Timestamp>,
    ) -> Result<(), String> {
        let counter = self.counters.get_mut(&open.group).expect("a group of the cluster");
        let value = match (open.kind, reply) {
            (_, None | Some(OwnedReply::Plain(Reply::Error(ReplyError::Unknown)))) => return Ok(()),
            (kind, Some(OwnedReply::Plain(Reply::Error(_)))) => {
                counter.begun -= i64::from(kind == Kinds::Increment);
                return Ok(());
            }
            (Kinds::Increment, Some(OwnedReply::Plain(Reply::Int(value)))) => value,
            (Kinds::Get, Some(OwnedReply::Plain(Reply::Nil))) => 0,
            (Kinds::Get, Some(OwnedReply::Bulk(text))) => String::from_utf8_lossy(&text)
                .parse()
                .map_err(|e| format!("a counter holds {text:?}: {e}"))?,
            (kind, reply) => return Err(format!("{kind:?} was answered {reply:?}")),
        };
        self.done += 1;
        self.asked.insert(open.group, open.node);
        if value < open.floor + i64::from(open.kind == Kinds::Increment) {
            return Err(format!("{value} was answered after {}", open.floor));
        }
        if value > counter.begun {
            return Err(format!("{value} was answered, and {} increments were asked for", counter.begun));
        }
        if open.kind == Kinds::Increment && !counter.answered.insert(value) {
            return Err(format!("{value} was answered to two increments"));
        }
        counter.highest = counter.highest.max(value);
        if let Some(stamp) = stamp.filter(|_| open.kind == Kinds::Increment) {
            if stamp <= open.after {
                return Err(format!("{value} got timestamp {stamp:?} after {:?} was told", open.after));
            }
            self.stamped = self.stamped.max(stamp);
        }
        Ok(())
    }

    /// Reads every counter once more when nothing is open: it must not lie below what was ever answered. Answers whether that is done.
    pub fn ends(&mut self, cluster: &mut Cluster) -> Result<bool, String> {
        if !self.open.is_empty() {
            return Ok(false);
        }
        while let Some(&group) = self.counters.keys().nth(self.read_again) {
            let (done, Some(leader)) = (self.done, cluster.leader_of(group)) else { return Ok(false) };
            self.begin(cluster, group, leader, Kinds::Get);
            while !self.open.is_empty() {
                cluster.step()?;
                self.collect(cluster)?;
            }
            if self.done == done {
                return Ok(false);
            }
            self.read_again += 1;
        }
        Ok(true)
    }
}

const fn reply_to(slot: u32) -> ReplyTo {
    ReplyTo { core: CoreId(0), slot, index: 0 }
}
