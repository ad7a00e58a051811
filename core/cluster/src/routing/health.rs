//! The state of the cluster as one core sees it, in the terms of Redis Cluster.
//!
//! | Redis Cluster | here |
//! |---|---|
//! | primary of a slot | the last known leader of its group, so that slots stay covered during an election |
//! | suspected (PFAIL) slot | its group has no reachable leader, or no reachable majority |
//! | failed slot | it has been suspected for [`TIMEOUT_MS`], or the timestamp group has failed |
//! | suspected node | this core has no connection to it |
//! | failed node | it has been suspected for [`TIMEOUT_MS`], and this core reaches a majority of the members |
//! | epoch | derived from the Raft terms, so that nodes agree on it without gossip |
//!
//! Only a slot that cannot be served is refused with CLUSTERDOWN. The other slots keep serving.

use pinion_io::Mono;
use pinion_shard::Led;
use pinion_state::NodeId;
use pinion_state::limits::{ELECTION_TICKS, NODES_MAX, TICK_MS};

/// The counterpart of `cluster-node-timeout`.
const TIMEOUT_MS: u64 = 2_000;

// An ordinary election is no failure.
const _: () = assert!(TIMEOUT_MS > 2 * ELECTION_TICKS as u64 * TICK_MS);

/// The condition of a node or of a slot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Condition {
    #[default]
    Up,
    Suspected,
    Failed,
}

/// Turns a suspicion into a failure when it has lasted for [`TIMEOUT_MS`].
#[derive(Clone, Copy, Default)]
struct Timer {
    fails_at: Option<Mono>,
    condition: Condition,
}

impl Timer {
    fn observe(&mut self, is_up: bool, now: Mono) {
        self.fails_at = (!is_up).then(|| self.fails_at.unwrap_or(now.plus_millis(TIMEOUT_MS)));
        self.condition = match self.fails_at {
            None => Condition::Up,
            Some(at) if now < at => Condition::Suspected,
            Some(_) => Condition::Failed,
        };
    }

    fn due(&self) -> Option<Mono> {
        self.fails_at.filter(|_| self.condition == Condition::Suspected)
    }
}

/// What a core knows at one moment.
pub(super) struct View<'a> {
    pub now: Mono,
    pub own: NodeId,
    pub members: &'a [u64],
    /// Those of them that never vote.
    pub readers: &'a [u64],
    pub members_version: u64,
    /// This node and those to which this core is connected.
    pub reached: &'a [u64],
}

impl View<'_> {
    fn reaches_majority_of(&self, nodes: &[u64]) -> bool {
        let nodes = || nodes.iter().filter(|node| **node > 0 && !self.readers.contains(node));
        nodes().filter(|node| self.reached.contains(node)).count() > nodes().count() / 2
    }
}

#[derive(Clone, Copy, Default)]
struct Group {
    primary: Option<NodeId>,
    /// The term of `primary`.
    term: u64,
    timer: Timer,
    /// Whether it has failed for lack of a majority. A damaged or halted group has its own errors.
    is_down: bool,
}

impl Group {
    fn observe(&mut self, led: &Led, view: &View<'_>) {
        if led.by.is_some() || self.primary.is_none() {
            (self.primary, self.term) = (led.by, self.term.max(led.term.0));
        }
        let voters = if led.voters.iter().any(|voter| *voter > 0) { &led.voters } else { view.members };
        // A quiescent leader does not notice that it has lost its followers.
        let has_quorum = view.reaches_majority_of(voters);
        let leader = led.by.filter(|leader| view.reached.contains(&leader.0));
        self.timer.observe(leader.is_some() && has_quorum, view.now);
        // Another leader may reach the nodes that this one does not.
        let may_serve = has_quorum || leader.is_some_and(|leader| leader != view.own);
        self.is_down = self.timer.condition == Condition::Failed && !may_serve;
    }
}

/// The conditions of all groups and members.
#[derive(Default)]
pub(super) struct Health {
    /// The data groups, in the order of their slots.
    groups: Vec<Group>,
    timestamps: Group,
    /// The members, by rising id.
    nodes: Vec<(NodeId, Timer)>,
    has_majority: bool,
    /// Rises with every election and every change of the members.
    generation: u64,
    /// The version of the catalog.
    catalog_version: u64,
    due: Option<Mono>,
}

impl Health {
    /// Takes the current leaders of the data groups and of the timestamp group.
    pub fn observe(&mut self, groups: impl ExactSizeIterator<Item = Led>, timestamps: &Led, view: &View<'_>) {
        self.groups.resize(groups.len(), Group::default());
        self.groups.iter_mut().zip(groups).for_each(|(group, led)| group.observe(&led, view));
        self.timestamps.observe(timestamps, view);
        let observed = view.members.iter().map(|&node| {
            let mut timer = self.timer_of(NodeId(node));
            timer.observe(view.reached.contains(&node), view.now);
            (NodeId(node), timer)
        });
        self.nodes = observed.collect();
        self.nodes.sort_by_key(|(node, _)| *node);
        self.has_majority = view.reaches_majority_of(view.members);
        // A merge takes the term of a group out of the sum, so a change of the catalog counts for more.
        let terms: u64 = self.groups.iter().map(|group| group.term).sum();
        self.generation = view.members_version + terms + (self.catalog_version << 16);
        let groups = self.groups.iter().chain([&self.timestamps]).map(|group| &group.timer);
        self.due = groups.chain(self.nodes.iter().map(|(_, timer)| timer)).filter_map(Timer::due).min();
    }

    /// Follows the groups to their new places. `earlier` has the former place of each.
    pub fn reroute(&mut self, earlier: impl Iterator<Item = Option<usize>>, catalog_version: u64) {
        self.groups = earlier
            .map(|place| place.and_then(|place| self.groups.get(place).copied()).unwrap_or_default())
            .collect();
        self.catalog_version = catalog_version;
    }

    /// Whether a suspicion has lasted long enough that [`Health::observe`] would turn it into a failure.
    pub fn is_due(&self, now: Mono) -> bool {
        self.due.is_some_and(|due| due <= now)
    }

    /// The last known leader of the data group at `place`.
    pub fn primary(&self, place: usize) -> Option<NodeId> {
        self.groups[place].primary
    }

    /// The condition of the slots of the data group at `place`.
    pub fn of_group(&self, place: usize) -> Condition {
        self.groups[place].timer.condition.max(self.timestamps.timer.condition)
    }

    /// Whether the timestamp group has lost its majority, so that no slot can be served.
    pub const fn is_all_down(&self) -> bool {
        self.timestamps.is_down
    }

    /// Whether requests for the data group at `place` are refused with CLUSTERDOWN.
    pub fn is_down(&self, place: usize) -> bool {
        self.timestamps.is_down || self.groups.get(place).is_some_and(|group| group.is_down)
    }

    /// The condition of a member. A node in a minority cannot tell who has failed.
    pub fn of_node(&self, node: NodeId) -> Condition {
        let worst = if self.has_majority { Condition::Failed } else { Condition::Suspected };
        self.timer_of(node).condition.min(worst)
    }

    /// The configuration epoch of a member. No two members have the same, and after an election every
    /// epoch exceeds all earlier ones. So the newer claim to a slot always has the higher epoch.
    pub fn epoch_of(&self, node: NodeId) -> u64 {
        let rank = self.nodes.partition_point(|(other, _)| *other <= node);
        self.generation * (NODES_MAX as u64 + 1) + rank as u64
    }

    fn timer_of(&self, node: NodeId) -> Timer {
        self.nodes
            .binary_search_by_key(&node, |(known, _)| *known)
            .map(|at| self.nodes[at].1)
            .unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use pinion_wal::Term;

    use super::*;

    fn led(by: Option<u64>, voters: &[u64]) -> Led {
        let voters = std::array::from_fn(|at| voters.get(at).copied().unwrap_or(0));
        Led { by: by.map(NodeId), term: Term(1), voters, ..Led::default() }
    }

    /// The health that node 1 of five sees once the timeout has passed.
    fn settled(groups: &[Led], timestamps: &Led, reached: &[u64]) -> Health {
        let mut health = Health::default();
        for now in [Mono(0), Mono(0).plus_millis(TIMEOUT_MS)] {
            assert_eq!((0..groups.len()).position(|place| health.is_down(place)), None);
            let view = View {
                now,
                own: NodeId(1),
                members: &[1, 2, 3, 4, 5],
                readers: &[],
                members_version: 0,
                reached,
            };
            health.observe(groups.iter().copied(), timestamps, &view);
        }
        health
    }

    #[test]
    fn only_groups_that_cannot_serve_are_down() {
        let groups = [
            led(Some(2), &[1, 2, 4]),
            // Halted: it has a majority and no leader.
            led(None, &[1, 2, 3]),
            led(None, &[1, 4, 5]),
            led(Some(1), &[1, 4, 5]),
            led(Some(2), &[2, 4, 5]),
        ];
        let health = settled(&groups, &led(Some(3), &[1, 2, 3, 4, 5]), &[1, 2, 3]);
        let failed = [0, 1, 2, 3, 4].map(|place| health.of_group(place) == Condition::Failed);
        assert_eq!(failed, [false, true, true, true, true]);
        assert_eq!([0, 1, 2, 3, 4].map(|place| health.is_down(place)), [false, false, true, true, false]);
        assert_eq!([3, 4].map(|node| health.of_node(NodeId(node))), [Condition::Up, Condition::Failed]);
    }

    #[test]
    fn all_slots_fail_with_the_timestamp_group() {
        let health = settled(&[led(Some(1), &[1, 2, 3])], &led(None, &[1, 2, 3, 4, 5]), &[1, 2]);
        assert!(health.is_down(0) && health.of_group(0) == Condition::Failed);
        assert_eq!(health.of_node(NodeId(3)), Condition::Suspected);
    }
}
