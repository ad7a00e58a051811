//! WAIT for more replicas than a quorum. The core polls the group leaders in rounds.
//!
//! An acknowledged write is committed, so its index is at most the commit index that the leader
//! reports in any later round. For each group and replica count, the core stores the last round whose
//! commit index reached that many replicas. For each client, it stores the first round after the
//! client's writes. Each group has at most one poll in flight, however many clients wait.
//!
//! A connection remembers its groups in 64 bits ([`lane`]). With more than 64 groups, it also waits
//! for some groups that it did not write to.

use std::collections::BTreeMap;

use pinion_cluster::waiter::Waiter;
use pinion_io::Mono;
use pinion_runtime::ConnId;
use pinion_shard::Copies;
use pinion_state::limits::MEMBERS_MAX;
use pinion_state::{FIRST_DATA_GROUP, Read};
use pinion_wal::{GroupId, LogIndex};

use super::conn::lane;
use super::{Connections, Sender};

/// The time between two rounds begins with the first, and doubles up to the second while nobody new waits, in microseconds.
const PAUSE_MICROS: (u64, u64) = (100, 250_000);

/// Counted from 1.
type Round = u64;

/// What is known of one number of copies of a group.
#[derive(Clone, Copy, Debug, Default)]
struct Reach {
    /// What was committed when this round began has so many.
    round: Round,
    /// A later round, and what was committed then. It stays until it is reached: a replica that is always a little behind is counted too.
    next: Option<(Round, LogIndex)>,
}

impl Reach {
    fn hear(&mut self, round: Round, committed: LogIndex, held: LogIndex) {
        if let Some((reached, _)) = self.next.take_if(|(_, index)| held >= *index) {
            self.round = reached;
        }
        if held >= committed {
            self.round = round;
        } else {
            self.next.get_or_insert((round, committed));
        }
    }
}

/// What is known of a group.
#[derive(Clone, Copy, Debug, Default)]
struct Counted {
    /// The round of the question that is under way. Other groups do not wait for its answer.
    asked: Option<Round>,
    /// By copies beside the first.
    reaches: [Reach; MEMBERS_MAX],
}

/// A client in WAIT.
#[derive(Clone, Copy, Debug)]
struct Wait {
    wanted: i64,
    /// The [lanes](lane) of its groups.
    lanes: u64,
    /// The first round that began when its writes were answered.
    first: Option<Round>,
}

/// The clients in WAIT, and the replica counts of their groups.
#[derive(Default)]
pub struct Census {
    waits: BTreeMap<ConnId, Wait>,
    round: Round,
    /// When the next round begins, and the pause behind it.
    due: Mono,
    pause_micros: u64,
    groups: BTreeMap<GroupId, Counted>,
    /// The group that answers for a client that has written nothing, if ranges have changed.
    any_group: Option<GroupId>,
    /// By lane: the least of its groups.
    lanes: BTreeMap<u64, [Round; MEMBERS_MAX]>,
}

impl Census {
    /// When the next round begins, if somebody waits.
    pub fn next_round(&self) -> Option<Mono> {
        (!self.waits.is_empty()).then_some(self.due)
    }

    /// A client waits no more. Answers how many copies beside the first were counted for it.
    pub fn leave(&mut self, conn: ConnId) -> i64 {
        self.waits.remove(&conn).map_or(0, |wait| self.count(wait))
    }

    fn count(&self, wait: Wait) -> i64 {
        let Some(first) = wait.first else { return 0 };
        let own = self.lanes.iter().filter(|(lane, _)| **lane & wait.lanes != 0);
        let copies = own.map(|(_, rounds)| rounds.iter().rposition(|round| *round >= first).unwrap_or(0));
        copies.min().unwrap_or(0) as i64
    }
}

impl Connections {
    /// Has the copies of a client's writes counted, until there are so many or it leaves.
    pub fn count_copies_for(&mut self, conn: ConnId, wanted: i64) {
        let Some(connection) = self.router.conns.get(conn) else { return };
        // Who wrote nothing hears of the replicas of some group.
        let any_group = self.blocked.census.any_group.unwrap_or(FIRST_DATA_GROUP);
        let lanes = if connection.lanes == 0 { lane(any_group) } else { connection.lanes };
        self.blocked.census.waits.insert(conn, Wait { wanted, lanes, first: None });
        (self.blocked.census.due, self.blocked.census.pause_micros) = (self.now.mono, PAUSE_MICROS.0);
    }
}

impl Sender<'_> {
    /// Ranges have changed, so what a client wrote may be in any group.
    pub(super) fn wait_for_all_groups(&mut self) {
        let (census, routes) = (&mut self.connections.blocked.census, &self.cluster.routes);
        census.any_group = Some(routes.groups()[0].group);
        census.groups.retain(|group, counted| counted.asked.is_some() || routes.find(*group).is_some());
        census.waits.values_mut().for_each(|wait| wait.lanes = u64::MAX);
        let writers = self.connections.router.conns.iter_mut().filter(|connection| connection.lanes != 0);
        writers.for_each(|connection| connection.lanes = u64::MAX);
    }

    /// Takes the answers of leaders, lets those go on who have enough, and asks again when it is time. Once a turn.
    pub fn count_copies(&mut self) {
        if !self.connections.router.counted.is_empty() {
            self.hear_copies();
        }
        if self.connections.blocked.census.next_round().is_some_and(|due| due <= self.connections.now.mono) {
            self.ask_for_copies();
        }
    }

    fn hear_copies(&mut self) {
        let census = &mut self.connections.blocked.census;
        for (place, copies) in self.connections.router.counted.drain(..) {
            let group = census.groups.get_mut(&GroupId(place)).expect("it was asked");
            let round = group.asked.take().expect("a question is answered once");
            let Some(Copies { committed, held }) = copies else { continue };
            group.reaches.iter_mut().zip(held).for_each(|(reach, held)| reach.hear(round, committed, held));
        }
        census.lanes.clear();
        for route in self.cluster.routes.groups() {
            let reaches = &census.groups.entry(route.group).or_default().reaches;
            let least = census.lanes.entry(lane(route.group)).or_insert([Round::MAX; MEMBERS_MAX]);
            least.iter_mut().zip(reaches).for_each(|(least, reach)| *least = reach.round.min(*least));
        }
        let served = census.waits.iter().filter(|(_, wait)| census.count(**wait) >= wait.wanted);
        for conn in served.map(|(conn, _)| *conn).collect::<Vec<_>>() {
            self.connections.stop_waiting(conn);
        }
    }

    fn ask_for_copies(&mut self) {
        let census = &mut self.connections.blocked.census;
        census.round += 1;
        let mut lanes = 0;
        for (conn, wait) in &mut census.waits {
            if wait.first.is_none()
                && self.connections.router.conns.get(*conn).is_some_and(|conn| !conn.awaits_writes())
            {
                (wait.first, census.pause_micros) = (Some(census.round), PAUSE_MICROS.0);
            }
            lanes |= wait.first.map_or(0, |_| wait.lanes);
        }
        census.due = self.connections.now.mono.plus_micros(census.pause_micros);
        census.pause_micros = (2 * census.pause_micros).min(PAUSE_MICROS.1);
        for place in 0..self.cluster.routes.groups().len() {
            let route = self.cluster.routes.groups()[place];
            let Census { groups, round, .. } = &mut self.connections.blocked.census;
            let asked = &mut groups.entry(route.group).or_default().asked;
            let is_due = lane(route.group) & lanes != 0 && asked.is_none();
            if is_due && self.cluster.peering.is_some() {
                *asked = Some(*round);
                let waiter = Waiter::Census { place: route.group.0 };
                let flights = &mut self.connections.router.flights;
                self.exchange.read(self.cluster, route, &Read::Copies, waiter, flights);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_that_is_always_behind_is_counted_when_it_has_what_was_asked() {
        let mut reach = Reach::default();
        let mut hear = |round, committed, held| {
            reach.hear(round, LogIndex(committed), LogIndex(held));
            reach.round
        };
        assert_eq!([hear(1, 10, 5), hear(2, 20, 9), hear(3, 30, 25), hear(4, 40, 29)], [0, 0, 1, 1]);
        assert_eq!([hear(5, 50, 30), hear(6, 50, 50), hear(7, 60, 0)], [3, 6, 6]);
    }
}
