//! What must hold after every turn, whatever clients are told.

use std::collections::BTreeMap;

use pinion_wal::disk::sim::Pattern;

use super::{Cluster, Trouble};
use crate::{Digest, GroupId, Kind, LogIndex, Term, Timestamp, batches};

/// What was seen of groups, on any node.
#[derive(Default)]
pub(super) struct Seen {
    /// Who led each group in each term.
    pub leaders: BTreeMap<(GroupId, Term), usize>,
    /// The newest states.
    pub states: BTreeMap<GroupId, BTreeMap<LogIndex, Digest>>,
    /// Up to where leaders have logged.
    logged: BTreeMap<GroupId, LogIndex>,
    /// The timestamps of operations, by the numbers of their clients.
    pub stamps: BTreeMap<u32, Timestamp>,
}

/// States that are kept of a group: replicas that are further behind are compared when they have caught up.
const STATES: usize = 2_000;

impl Cluster {
    /// A node that has started has everything that it had confirmed, as far as that is committed.
    pub fn check_promises(&self, at: usize) -> Result<(), String> {
        let Some(node) = &self.places[at].node else { return Ok(()) };
        // A repair would hide it.
        if !self.places[at].is_harmed && node.cores().iter().any(|core| core.groups_without_rows() > 0) {
            return Err(format!("node {at} has lost rows that nobody has damaged"));
        }
        let me = node.layout().replica();
        for group in node.cores().iter().flat_map(crate::Groups::ids) {
            let last = node.replica(group).map_or(LogIndex(0), |replica| replica.last().index);
            for leader in self.places.iter().filter_map(|place| place.node.as_ref()?.replica(group)) {
                let confirmed = leader.confirmed_by(me).map(|confirmed| confirmed.min(leader.committed()));
                if let Some(confirmed) = confirmed.filter(|confirmed| *confirmed > last) {
                    let what = format!("entry {confirmed} of group {group} and has up to {last}");
                    return Err(format!("node {at} had confirmed {what}: {}", node.describe()));
                }
            }
        }
        Ok(())
    }

    /// Judges a node that has taken a turn.
    pub fn check(&mut self, at: usize) -> Result<(), String> {
        let Some(node) = &self.places[at].node else { return Ok(()) };
        node.check();
        if let Some(stopped) = node.cores().iter().find_map(|core| core.stopped()) {
            if !matches!(self.places[at].trouble, Some((Trouble::Failing, _))) {
                return Err(format!("node {at} stopped: {stopped}"));
            }
            self.crash_for(at, Pattern::RandomHalf, 100);
            return Ok(());
        }
        let ids = node.cores().iter().flat_map(crate::Groups::ids);
        let seen: Vec<_> = ids.map(|group| (group, node.leads(group), node.state_of(group))).collect();
        for (group, term, state) in seen {
            if let Some(term) = term {
                let leader = *self.seen.leaders.entry((group, term)).or_insert(at);
                if leader != at {
                    return Err(format!("nodes {leader} and {at} lead group {group} in term {term}"));
                }
                self.check_voters(at, group)?;
                self.check_leases(at, group, term)?;
                self.note_stamps(at, group);
            }
            let is_new = self.places[at].states.insert(group, state) != Some(state);
            if let Some((index, digest)) = state.filter(|_| is_new) {
                let states = self.seen.states.entry(group).or_default();
                if *states.entry(index).or_insert(digest) != digest {
                    return Err(format!(
                        "node {at} differs from others after entry {index} of group {group}"
                    ));
                }
                if states.len() > STATES {
                    states.pop_first();
                }
            }
        }
        Ok(())
    }

    /// Nobody who came later has a vote before it has anything of the group.
    fn check_voters(&self, leader: usize, group: GroupId) -> Result<(), String> {
        let leader =
            self.places[leader].node.as_ref().and_then(|node| node.replica(group)).expect("it leads");
        for (at, place) in self.places.iter().enumerate() {
            let Some(node) = place.node.as_ref().filter(|_| !place.is_founder()) else { continue };
            let replica = node.replica(group);
            let has_nothing = replica.is_some_and(|replica| replica.last().index == LogIndex(0));
            if has_nothing && leader.counts(node.layout().replica()) {
                return Err(format!("node {at} votes in group {group} and has nothing of it"));
            }
        }
        Ok(())
    }

    /// Nobody answers reads alone while a later leader may have acknowledged writes.
    fn check_leases(&self, leader: usize, group: GroupId, term: Term) -> Result<(), String> {
        let now = |at: usize| self.places[at].clock.local(self.now);
        let runs = |at: usize| self.places[at].node.as_ref();
        if !runs(leader).is_some_and(|node| node.is_ready(group)) {
            return Ok(());
        }
        for (at, node) in (0..self.places.len()).filter_map(|at| Some((at, runs(at)?))) {
            if node.leads(group).is_some_and(|before| before < term) && node.holds_lease(group, now(at)) {
                return Err(format!(
                    "node {at} answers reads of group {group} while {leader} leads it in term {term}"
                ));
            }
        }
        Ok(())
    }

    /// Notes the timestamps of what a leader has logged.
    fn note_stamps(&mut self, leader: usize, group: GroupId) {
        let node = self.places[leader].node.as_ref().and_then(|node| node.replica(group)).expect("it leads");
        let (logged, last) = (self.seen.logged.entry(group).or_default(), node.last().index);
        // Another leader may have put others in their place.
        for index in logged.0.min(last.0)..last.0 {
            let entry = node.entry(LogIndex(index + 1)).map_or(&[][..], |entry| entry);
            for header in batches(entry).map_while(Result::ok).map(|batch| batch.header) {
                if header.kind == Kind::Commands {
                    self.seen.stamps.insert(header.origin.slot, header.stamp.base);
                }
            }
        }
        *logged = last;
    }
}
