//! Decides which members hold the replicas of a group, if not all of them do.
//!
//! The members form a ring in the order of their ids. At bootstrap, a data group is placed on as
//! many consecutive members as the replication factor says, beginning at its own number. Explicit
//! [voter sets](VoterSet) override that. Later, a replica moves only to a new member, away from a
//! removed one, or at the request of an operator or the scheduler.

use pinion_wal::GroupId;

use crate::limits::{MEMBERS_MAX, VOTERS_MIN};
use crate::members::Level;
use crate::{Configuration, NodeId, ReplicaId};

/// The replicas that a group shall have, each list rising.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Placement {
    /// Who shall vote.
    pub voters: Vec<ReplicaId>,
    /// Who shall have everything, and no vote until an operator says so.
    pub learners: Vec<ReplicaId>,
    /// An operator chose them: a new member takes the place of none that is still there.
    pub is_pinned: bool,
}

/// Some nodes of a rising list: a bit for each, the first in the lowest.
///
/// A cluster may be bootstrapped with such sets of its founders. The data groups take them in turn,
/// as if an operator had moved each there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VoterSet(pub u8);

const _: () = assert!(MEMBERS_MAX <= u8::BITS as usize);

impl VoterSet {
    /// Those of `all` that are `chosen`. Neither list need rise; `all` has [`MEMBERS_MAX`] at most.
    #[must_use]
    pub fn of<T: Ord>(all: &[T], chosen: &[T]) -> Self {
        let place = |node: &T| all.iter().filter(|other| *other < node).count();
        Self(all.iter().filter(|node| chosen.contains(node)).fold(0, |bits, node| bits | 1 << place(node)))
    }

    /// Its nodes, rising. `all` need not rise.
    #[must_use]
    pub fn among<T: Ord + Copy>(self, all: &[T]) -> Vec<T> {
        let mut all = all.to_vec();
        all.sort_unstable();
        (0..u8::BITS).zip(all).filter(|(place, _)| self.0 >> place & 1 == 1).map(|(_, node)| node).collect()
    }

    /// Whether it has enough voters, all of them among so many nodes.
    #[must_use]
    pub const fn fits(self, nodes: usize) -> bool {
        self.0.count_ones() as usize >= VOTERS_MIN && (self.0.ilog2() as usize) < nodes
    }

    /// The configuration that a group is bootstrapped with.
    #[must_use]
    pub fn found(self, founders: &[ReplicaId]) -> Configuration {
        let voters = self.among(founders);
        let placement = Some(Placement { voters: voters.clone(), learners: Vec::new(), is_pinned: true });
        Configuration { voters, placement, ..Configuration::founded(founders) }
    }
}

/// How a group is placed unless an operator has said otherwise.
#[derive(Clone, Copy, Debug)]
pub struct Rule {
    /// The group.
    pub group: GroupId,
    /// How many voters it has where there are so many members.
    pub factor: usize,
}

/// What an operator changes about the replicas of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    /// One more replica, without a vote.
    AddLearner(NodeId),
    /// A vote for a learner that has caught up.
    Promote(NodeId),
    /// One replica less.
    Remove(NodeId),
    /// The vote of the first goes to the second, when that has caught up.
    Move(NodeId, NodeId),
}

/// Why nothing is changed about a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// Another node has to be asked, or the same one later.
    #[error("this node does not lead the group, or cannot change it now: ask its leader again")]
    Later,
    /// M4: whoever asks has not seen the last change.
    #[error("the configuration of the group has index {0} by now: look at it again")]
    Outdated(u64),
    /// M4: one at a time.
    #[error("another change of the group is under way: wait for it, or remove the replica that it waits for")]
    Pending,
    /// Every node needs the catalog and the clock.
    #[error("system groups have a replica on every member: change the members instead")]
    System,
    /// The group has as many replicas as it can.
    #[error("a group has at most {MEMBERS_MAX} replicas: remove one first")]
    TooMany,
    /// The node is not what the order takes it for.
    #[error("node {0:012x} {1}: name another one")]
    Node(u64, &'static str),
    /// M2.
    #[error("node {0:012x} lags behind: promote it when it has caught up")]
    Lags(u64),
    /// The group would stop serving.
    #[error(
        "fewer than {VOTERS_MIN} voters would be left, or no majority that answers: add or mend one first"
    )]
    TooFew,
}

impl Rule {
    /// The members from the place of this group on, once around.
    fn ring(self, members: &[ReplicaId]) -> impl Iterator<Item = ReplicaId> {
        members.iter().copied().cycle().skip(self.group.0 as usize % members.len().max(1)).take(members.len())
    }

    /// The placement among `members` of a group that was placed as `now` says; `None`: all of them have a replica.
    #[must_use]
    pub fn place(self, now: &Configuration, members: &[ReplicaId]) -> Option<Placement> {
        self.place_sharing(now, members, true)
    }

    /// As [`Rule::place`]. Unless `shares`, a new member takes no seat from one that remains.
    pub(crate) fn place_sharing(
        self,
        now: &Configuration,
        members: &[ReplicaId],
        shares: bool,
    ) -> Option<Placement> {
        let Placement { mut voters, mut learners, is_pinned } = now.goal();
        let is_pinned = is_pinned && voters.len() <= members.len();
        let count = if is_pinned { voters.len() } else { self.factor };
        if members.len() <= count && !is_pinned {
            return None;
        }
        let is_new = |member: &ReplicaId| now.members.replicas.binary_search(member).is_err();
        let seats: Vec<ReplicaId> = self.ring(members).take(count).collect();
        // A group that was created at run time learns of the members only now.
        let is_young = now.members.version == 0 && now.members.level >= Level::RELEASE_0_2;
        let grows = shares && !is_pinned && !is_young && members.len() > now.members.replicas.len();
        let mut best: Vec<ReplicaId> = self.ring(members).collect();
        best.sort_by_key(|member| {
            (!(grows && is_new(member) && seats.contains(member)), !voters.contains(member), !is_new(member))
        });
        voters = best.into_iter().take(count).collect();
        voters.sort_unstable();
        learners.retain(|learner| members.contains(learner) && !voters.contains(learner));
        Some(Placement { voters, learners, is_pinned })
    }

    /// The configuration that the group is bootstrapped with.
    #[must_use]
    pub fn found(self, founders: &[ReplicaId]) -> Configuration {
        let mut founded = Configuration::founded(founders);
        founded.placement = self.place(&founded, founders);
        Configuration { voters: founded.goal().voters, ..founded }
    }
}

impl Order {
    /// The placement of a group behind this order. `keeps_up` tells who answers and has everything.
    ///
    /// # Errors
    /// Why the order does not fit the group.
    pub fn apply(
        self,
        now: &Configuration,
        keeps_up: impl Fn(ReplicaId) -> bool,
    ) -> Result<Placement, Refusal> {
        let find = |list: &[ReplicaId], node: NodeId, lack| {
            list.iter().copied().find(|replica| replica.node() == node).ok_or(Refusal::Node(node.0, lack))
        };
        let member = |node| {
            let lack = if now.members.is_reader(node) { "is a read replica" } else { "is no member" };
            find(&now.members.replicas, node, lack)
        };
        let Placement { mut voters, mut learners, .. } = now.goal();
        match self {
            // A replica that never catches up must not hold the group for ever: those who vote now stay.
            Self::Remove(node)
                if now.learners.contains(&member(node)?) && !now.keeps_learning(member(node)?) =>
            {
                voters =
                    now.voters.iter().copied().filter(|voter| now.members.replicas.contains(voter)).collect();
            }
            _ if !now.is_settled() => return Err(Refusal::Pending),
            Self::AddLearner(node) if now.has(member(node)?) => {
                return Err(Refusal::Node(node.0, "has a replica already"));
            }
            Self::AddLearner(_) if voters.len() + learners.len() >= MEMBERS_MAX => {
                return Err(Refusal::TooMany);
            }
            Self::AddLearner(node) => learners.push(member(node)?),
            Self::Promote(node) if keeps_up(find(&learners, node, "is no learner of the group")?) => {
                voters.push(member(node)?)
            }
            Self::Promote(node) => return Err(Refusal::Lags(node.0)),
            Self::Remove(node) if !now.has(member(node)?) => {
                return Err(Refusal::Node(node.0, "has no replica of the group"));
            }
            Self::Remove(node) => [&mut voters, &mut learners]
                .into_iter()
                .for_each(|list| list.retain(|replica| replica.node() != node)),
            Self::Move(_, to) if voters.contains(&member(to)?) => {
                return Err(Refusal::Node(to.0, "votes already"));
            }
            Self::Move(from, to) => {
                let from = find(&voters, from, "has no vote in the group")?;
                voters.retain(|voter| *voter != from);
                voters.push(member(to)?);
            }
        }
        // Who is new votes only when it keeps up.
        let answering =
            voters.iter().filter(|voter| keeps_up(**voter) || !now.voters.contains(voter)).count();
        if voters.len() < VOTERS_MIN || answering <= voters.len() / 2 {
            return Err(Refusal::TooFew);
        }
        learners.retain(|learner| !voters.contains(learner));
        voters.sort_unstable();
        learners.sort_unstable();
        Ok(Placement { voters, learners, is_pinned: true })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::members::Members;

    const GROUPS: u32 = 420;

    fn replicas(nodes: &[u64]) -> Vec<ReplicaId> {
        nodes.iter().map(|&node| ReplicaId::new(NodeId(node), 1)).collect()
    }

    const fn rule(group: u32) -> Rule {
        Rule { group: GroupId(group), factor: 3 }
    }

    fn settle(mut now: Configuration, rule: Rule, members: &Members) -> Configuration {
        while let Some(next) = now.next(members, rule, |_| true) {
            assert_eq!(Configuration::decode(&next.encode()).as_ref(), Some(&next));
            now = next;
        }
        assert!(now.is_settled());
        now
    }

    /// S9: replicas stay spread while members come and go, and no more move than must.
    #[test]
    fn replicas_move_to_new_members_and_from_lost_ones_only() {
        let mut all: Vec<_> = (0..GROUPS).map(|group| rule(group).found(&replicas(&[2, 4, 6]))).collect();
        let lists: [&[u64]; 5] =
            [&[2, 4, 5, 6], &[1, 2, 4, 5, 6], &[1, 2, 5, 6, 9], &[1, 2, 3, 5, 6, 9], &[1, 2, 3, 6, 9]];
        for (version, nodes) in (1..).zip(lists) {
            let members = Members { version, replicas: replicas(nodes), ..Members::default() };
            for (group, now) in (0..).zip(&mut all) {
                let next = settle(now.clone(), rule(group), &members);
                let came: Vec<_> = next.voters.iter().filter(|voter| !now.voters.contains(voter)).collect();
                let lost_one = now.voters.iter().any(|voter| !members.replicas.contains(voter));
                assert!(next.voters.len() == 3 && came.len() <= 1, "{now:?} {next:?}");
                assert!(lost_one || came.iter().all(|voter| !now.members.replicas.contains(voter)));
                *now = next;
            }
            let share = 3 * GROUPS as usize / nodes.len();
            for member in &members.replicas {
                let count = all.iter().filter(|group| group.has(*member)).count();
                assert!(count.abs_diff(share) <= share / 4, "{count} on {member:?} of {nodes:?}");
            }
        }
    }

    /// M2, M4: a learner stays one until it is promoted, and is not while it lags; one change at a time, and none that ends the majority.
    #[test]
    fn orders_that_do_not_fit_are_refused() {
        let founded = rule(0).found(&replicas(&[1, 2, 3, 4, 5]));
        let [one, two, four, five] = [1, 2, 4, 5].map(NodeId);
        let begin = |now: &Configuration, order: Order| {
            let ordered =
                Configuration { placement: Some(order.apply(now, |_| true).unwrap()), ..now.clone() };
            ordered.next(&now.members, rule(0), |_| false).unwrap_or(ordered)
        };
        let learns = settle(begin(&founded, Order::AddLearner(four)), rule(0), &founded.members);
        assert_eq!((&learns.voters, &learns.learners), (&founded.voters, &replicas(&[4])));
        assert_eq!(Order::Promote(four).apply(&learns, |it| it.node() != four), Err(Refusal::Lags(4)));
        assert_eq!(Order::Remove(one).apply(&learns, |it| it.node() != two), Err(Refusal::TooFew));
        for wrong in [
            Order::Promote(five),
            Order::AddLearner(one),
            Order::Remove(five),
            Order::Move(five, four),
            Order::Move(one, two),
            Order::AddLearner(NodeId(9)),
        ] {
            assert!(matches!(wrong.apply(&learns, |_| true), Err(Refusal::Node(..))), "{wrong:?}");
        }
        let moves = begin(&founded, Order::Move(one, five));
        assert_eq!(Order::AddLearner(four).apply(&moves, |_| true), Err(Refusal::Pending));
        let undone = begin(&moves, Order::Remove(five));
        assert!(undone.is_settled() && undone.voters == founded.voters);
    }

    #[test]
    fn a_data_group_gets_no_eighth_replica() {
        let (rule, all) = (Rule { factor: MEMBERS_MAX, ..rule(16) }, replicas(&[1, 2, 3, 4, 5, 6, 7, 8]));
        let members = Members { version: 1, replicas: all.clone(), ..Members::default() };
        let full = settle(rule.found(&all[..7]), rule, &members);
        let outsider = all.iter().find(|member| !full.has(**member)).expect("seven have a replica");
        assert_eq!(Order::AddLearner(outsider.node()).apply(&full, |_| true), Err(Refusal::TooMany));
    }
}
