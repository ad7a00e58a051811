//! Which replicas a group has, who of them votes, and the steps from there to the members that it shall have.
//!
//! | the group has | its leader proposes |
//! |---|---|
//! | no replica on a member where its [placement](crate::placement) wants one | learners there, which are sent everything and count in no quorum (M2) |
//! | learners that keep up | a joint configuration: they vote as well, nobody does who is no member, and those who voted before still do |
//! | a joint configuration | its end: who voted before and is no member has no vote any more |
//! | a lower level than the members, and no voter but them | that level (M1) |
//!
//! Each step is an entry of a kind of its own that holds the whole configuration behind it, in force when it is committed; there is one at a time (M4). Whoever
//! leads goes on from the last one. The rule of joint configurations is that of section 4.3 of Ongaro's thesis.
//!
//! A group without a placement has a replica on every member. In a [large](Members::is_large) cluster, [`SYSTEM_VOTERS`] of them vote and the
//! others are learners. The leader keeps the voters that it has, and fills a vacancy with a learner that keeps up.
//!
//! Encoding, little endian: `u64` version of the members; then the members, the voters, the voters of the configuration that is being
//! left and the learners, each as `u8` count and so many `u64` replicas, rising. What follows is left out when all of it is 0: `u64` index, `u16` level,
//! `u64` preferred leader, `u8` flags (1: an operator chose the leader, 2: the placement), and the voters and learners of the placement as lists.
//! An `i64` time shift, the list of read replicas and the `u64` ended job follow, without those at the end that are 0 or empty. A count of 255 or
//! more is stored as the byte 255 and a `u16`.

use bytes::Bytes;
use pinion_io::planted;
use pinion_wal::{GroupId, LogIndex};
use raft::eraftpb::{ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2, ConfState};

use crate::ReplicaId;
use crate::limits::{MEMBERS_MAX, NODES_MAX, READERS_MAX, SYSTEM_VOTERS};
use crate::membership::members::{Level, Members};
use crate::membership::placement::{Placement, Rule};

/// The replicas of a group: which of them vote, and which members should have one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Configuration {
    /// Of its entry; 0 as the group was bootstrapped.
    pub index: LogIndex,
    /// The nodes of the cluster. A data group of a large cluster leaves `replicas` empty.
    pub members: Members,
    /// Which of them shall have replicas in the end; `None`: all of them.
    pub placement: Option<Placement>,
    /// Who votes.
    pub voters: Vec<ReplicaId>,
    /// Whose majority is needed as well, while the configuration is joint.
    pub outgoing: Vec<ReplicaId>,
    /// Who is sent everything and has no vote.
    pub learners: Vec<ReplicaId>,
    /// Who shall lead, if not the voter whose turn it is by the number of the group.
    pub preference: Option<Preference>,
    /// The [jobs](crate::catalog::Job) up to this id no longer change the placement.
    pub ended_job: u64,
}

/// The voter that shall lead a group. It means nothing while that replica has no vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Preference {
    /// The voter.
    pub replica: ReplicaId,
    /// An operator chose it, and the load does not change that.
    pub is_pinned: bool,
}

impl Configuration {
    /// The configuration that a group is bootstrapped with.
    #[must_use]
    pub fn founded(voters: &[ReplicaId]) -> Self {
        let members = Members { replicas: voters.to_vec(), ..Members::default() };
        Self { members, voters: voters.to_vec(), ..Self::default() }
    }

    /// Whether nobody but this replica has anything of the group, or is about to.
    #[must_use]
    pub fn is_alone(&self, replica: ReplicaId) -> bool {
        let only = [replica];
        self.voters == only
            && self.outgoing.is_empty()
            && self.learners.is_empty()
            && self.members.all().eq(only)
    }

    /// Whether only the catalog has the list of members.
    #[must_use]
    pub const fn omits_members(&self) -> bool {
        self.members.replicas.is_empty()
    }

    /// Whether it is that of a group in a [large](Members::is_large) cluster.
    #[must_use]
    pub const fn is_of_large_cluster(&self) -> bool {
        self.omits_members() || self.members.is_large()
    }

    /// The replicas that the group shall have.
    #[must_use]
    pub fn goal(&self) -> Placement {
        self.goal_given(|_| false)
    }

    /// The same, for a leader that knows which replicas keep up.
    fn goal_given(&self, keeps_up: impl Fn(ReplicaId) -> bool) -> Placement {
        if let Some(placement) = &self.placement {
            return placement.clone();
        }
        let mut voters = self.members.replicas.clone();
        if !self.members.is_large() {
            return Placement { voters, ..Placement::default() };
        }
        voters.sort_by_key(|member| (!self.voters.contains(member), !keeps_up(*member)));
        // A voter is demoted only if all that remain keep up. Otherwise they might have no quorum.
        let present = voters.partition_point(|member| self.voters.contains(member));
        let may_demote = keeps_up(voters[SYSTEM_VOTERS - 1]);
        let mut learners =
            voters.split_off(if may_demote { SYSTEM_VOTERS } else { present.max(SYSTEM_VOTERS) });
        voters.sort_unstable();
        learners.sort_unstable();
        Placement { voters, learners, is_pinned: false }
    }

    /// Whether it has them, and no others.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        let readers = &self.members.readers;
        let learners = self.learners.iter().filter(|learner| !readers.contains(learner));
        self.outgoing.is_empty()
            && readers.iter().all(|reader| self.learners.contains(reader))
            && match &self.placement {
                Some(goal) => self.voters == goal.voters && learners.eq(&goal.learners),
                None if self.members.is_large() => {
                    let is_member = |voter| self.members.replicas.binary_search(voter).is_ok();
                    let others = self.members.replicas.iter().filter(|member| !self.voters.contains(member));
                    self.voters.len() == SYSTEM_VOTERS
                        && self.voters.iter().all(is_member)
                        && others.eq(learners)
                }
                None => self.voters == self.members.replicas && learners.count() == 0,
            }
    }

    /// Whether a replica is sent the entries of the group.
    #[must_use]
    pub fn has(&self, replica: ReplicaId) -> bool {
        [&self.voters, &self.outgoing, &self.learners].iter().any(|list| list.contains(&replica))
    }

    /// Whether a replica shall stay without a vote.
    #[must_use]
    pub fn keeps_learning(&self, replica: ReplicaId) -> bool {
        match &self.placement {
            _ if self.members.readers.contains(&replica) => true,
            Some(goal) => goal.learners.contains(&replica),
            None => self.members.is_large() && self.learners.contains(&replica),
        }
    }

    /// The voters beside a replica.
    pub fn others(&self, than: ReplicaId) -> impl Iterator<Item = ReplicaId> {
        self.voters.iter().copied().filter(move |voter| *voter != than)
    }

    /// The voters in the order in which they shall lead `group`. Over all groups each voter comes first equally often, and each of the
    /// others equally often behind it.
    pub fn succession(&self, group: GroupId) -> impl Iterator<Item = ReplicaId> {
        let (count, number) = (self.voters.len(), group.0 as usize);
        let is_preferred = |voter: &ReplicaId| self.preference.is_some_and(|it| it.replica == *voter);
        let in_turn = self.members.replicas.get(number % self.members.replicas.len().max(1));
        let by_turn = || self.voters.iter().position(|voter| Some(voter) == in_turn);
        let first = self.voters.iter().position(is_preferred).or_else(by_turn).unwrap_or(number % count);
        let others = (0..count - 1).map(move |rank| 1 + (rank + number / count) % (count - 1));
        std::iter::once(0).chain(others).map(move |ahead| self.voters[(first + ahead) % count])
    }

    /// The voter that an operator wants to lead.
    #[must_use]
    pub fn pinned(&self) -> Option<ReplicaId> {
        self.preference.filter(|it| it.is_pinned && self.voters.contains(&it.replica)).map(|it| it.replica)
    }

    /// How many other replicas have what is committed, at least.
    #[must_use]
    pub fn copies(&self) -> usize {
        // What was committed before a joint configuration may be on as few as it was then.
        let before = if self.outgoing.is_empty() { &self.voters } else { &self.outgoing };
        self.voters.len().min(before.len()) / 2
    }

    /// The next step towards `wanted`, or towards the members that the group has heard of if those are newer; none when it is there, or
    /// waits for a learner that does not keep up.
    #[must_use]
    pub fn next(&self, wanted: &Members, rule: Rule, keeps_up: impl Fn(ReplicaId) -> bool) -> Option<Self> {
        self.next_sharing(wanted, rule, true, keeps_up)
    }

    /// As [`Configuration::next`], with [`Rule::place_sharing`].
    pub fn next_sharing(
        &self,
        wanted: &Members,
        rule: Rule,
        shares: bool,
        keeps_up: impl Fn(ReplicaId) -> bool,
    ) -> Option<Self> {
        if !self.outgoing.is_empty() {
            // A demoted voter becomes a learner at once, so that it never misses an entry.
            let is_demoted = |voter: &&ReplicaId| {
                self.placement.is_none()
                    && !self.voters.contains(voter)
                    && self.members.replicas.contains(voter)
            };
            let mut learners = self.learners.clone();
            learners.extend(self.outgoing.iter().filter(is_demoted));
            learners.sort_unstable();
            return Some(Self { outgoing: Vec::new(), learners, ..self.clone() });
        }
        let level = wanted.level.max(self.members.level);
        let mut next = self.clone();
        if wanted.version > self.members.version {
            (next.members, next.placement) =
                (wanted.clone(), rule.place_sharing(self, &wanted.replicas, shares));
        }
        let goal = next.goal_given(&keeps_up);
        let (voters, new): (Vec<ReplicaId>, Vec<ReplicaId>) =
            goal.voters.iter().partition(|replica| self.voters.contains(replica));
        // M1: a removed node was not asked for its level, and may still vote here. It cannot connect
        // without the minimum level.
        next.members.level =
            if voters == self.voters { level } else { self.members.level.max(level.min(Level::MIN)) };
        if wanted.version == self.members.version {
            next.members.time_shift_ms = wanted.time_shift_ms;
        }
        let keeps_up = |replica: &ReplicaId| {
            self.learners.contains(replica) && (keeps_up(*replica) || planted::is("lagging-learner-promoted"))
        };
        let (promoted, lagging): (Vec<ReplicaId>, Vec<ReplicaId>) = new.iter().partition(|new| keeps_up(new));
        // Who is replaced votes until somebody else does.
        if !promoted.is_empty() || (lagging.is_empty() && voters != self.voters) {
            let leaving = self
                .voters
                .iter()
                .filter(|voter| !voters.contains(voter) && next.members.replicas.contains(voter));
            let stand_ins = leaving.copied().take(lagging.len()).collect();
            next.outgoing = std::mem::replace(&mut next.voters, [voters, promoted, stand_ins].concat());
            next.voters.sort_unstable();
        }
        next.learners = [lagging, goal.learners, next.members.readers.clone()].concat();
        next.learners.retain(|learner| !next.outgoing.contains(learner));
        next.learners.sort_unstable();
        (next != *self).then_some(next)
    }

    /// The bytes of this configuration.
    ///
    /// # Panics
    /// When it has more replicas than the limit.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut out = self.members.version.to_le_bytes().to_vec();
        let put = |out: &mut Vec<u8>, list: &[ReplicaId]| {
            let count = u16::try_from(list.len()).expect("the nodes of a cluster are limited");
            out.push(u8::try_from(count).unwrap_or(LONG_LIST));
            if count >= LONG_LIST.into() {
                out.extend(count.to_le_bytes());
            }
            out.extend(list.iter().flat_map(|replica| replica.0.to_le_bytes()));
        };
        for list in [&self.members.replicas, &self.voters, &self.outgoing, &self.learners] {
            put(&mut out, list);
        }
        let (head, placement) = (out.len(), self.placement.clone().unwrap_or_default());
        out.extend(self.index.0.to_le_bytes());
        out.extend(self.members.level.0.to_le_bytes());
        out.extend(self.preference.map_or(0, |it| it.replica.0).to_le_bytes());
        out.push(
            u8::from(self.preference.is_some_and(|it| it.is_pinned)) | u8::from(placement.is_pinned) << 1,
        );
        put(&mut out, &placement.voters);
        put(&mut out, &placement.learners);
        let has_list = !self.members.readers.is_empty() || self.ended_job != 0;
        if self.members.time_shift_ms != 0 || has_list {
            out.extend(self.members.time_shift_ms.to_le_bytes());
        }
        if has_list {
            put(&mut out, &self.members.readers);
        }
        if self.ended_job != 0 {
            out.extend(self.ended_job.to_le_bytes());
        }
        if out[head..] == EMPTY_TAIL {
            out.truncate(head);
        }
        out.into()
    }

    /// Reads a configuration. `None`: it is none, or one that cannot be.
    #[must_use]
    pub fn decode(mut bytes: &[u8]) -> Option<Self> {
        let rest = &mut bytes;
        let version = u64::from_le_bytes(take(rest)?);
        let (replicas, voters) = (list(rest, NODES_MAX)?, list(rest, MEMBERS_MAX)?);
        let (outgoing, learners) = (list(rest, MEMBERS_MAX)?, list(rest, NODES_MAX)?);
        if rest.is_empty() {
            *rest = &EMPTY_TAIL;
        }
        let index = LogIndex(u64::from_le_bytes(take(rest)?));
        let level = Level(u16::from_le_bytes(take(rest)?));
        let (preferred, [flags]) = (u64::from_le_bytes(take(rest)?), take(rest)?);
        let preference = (preferred > 0)
            .then_some(Preference { replica: ReplicaId(preferred), is_pinned: flags & 1 != 0 });
        let placement = Placement {
            voters: list(rest, MEMBERS_MAX)?,
            learners: list(rest, MEMBERS_MAX)?,
            is_pinned: flags & 2 != 0,
        };
        let time_shift_ms = if rest.is_empty() { 0 } else { i64::from_le_bytes(take(rest)?) };
        let readers = if rest.is_empty() { Vec::new() } else { list(rest, READERS_MAX)? };
        let ended_job = if rest.is_empty() { 0 } else { u64::from_le_bytes(take(rest)?) };
        let members = Members { version, replicas, level, time_shift_ms, readers };
        if flags > 3 || !rest.is_empty() {
            return None;
        }
        let placement = Some(placement).filter(|placement| !placement.voters.is_empty());
        let configuration =
            Self { index, members, placement, voters, outgoing, learners, preference, ended_job };
        let votes = |learner: &ReplicaId| {
            configuration.voters.contains(learner) || configuration.outgoing.contains(learner)
        };
        let is_possible = !configuration.voters.is_empty() && !configuration.learners.iter().any(votes);
        is_possible.then_some(configuration)
    }

    /// As Raft has it.
    #[must_use]
    pub fn to_raft(&self) -> ConfState {
        let ids = |replicas: &[ReplicaId]| replicas.iter().map(|replica| replica.0).collect();
        ConfState {
            voters: ids(&self.voters),
            voters_outgoing: ids(&self.outgoing),
            learners: ids(&self.learners),
            ..ConfState::default()
        }
    }
}

/// The end of an encoding that says nothing.
const EMPTY_TAIL: [u8; 21] = [0; 21];
/// In place of a count: the count follows as a `u16`.
const LONG_LIST: u8 = u8::MAX;

fn take<const BYTES: usize>(rest: &mut &[u8]) -> Option<[u8; BYTES]> {
    rest.split_off(..BYTES)?.try_into().ok()
}

fn list(rest: &mut &[u8], count_max: usize) -> Option<Vec<ReplicaId>> {
    let count = match take(rest)? {
        [LONG_LIST] => u16::from_le_bytes(take(rest)?),
        [count] => count.into(),
    };
    let replicas: Vec<_> =
        (0..count).map(|_| take(rest).map(u64::from_le_bytes).map(ReplicaId)).collect::<Option<_>>()?;
    let is_sound = replicas.len() <= count_max && replicas.is_sorted_by(|a, b| a < b);
    (is_sound && replicas.first().is_none_or(|first| first.0 > 0)).then_some(replicas)
}

/// What Raft is told so that it comes from one configuration to the next. `None`: voters changed otherwise than by a joint configuration.
pub fn changes(from: &ConfState, to: &ConfState) -> Option<Vec<ConfChangeV2>> {
    if from == to {
        return Some(Vec::new());
    }
    let (is_joint, gets_joint) = (!from.voters_outgoing.is_empty(), !to.voters_outgoing.is_empty());
    if is_joint {
        // Only an empty change leaves it. Demoted voters are added as learners afterwards.
        let left = ConfState { voters_outgoing: Vec::new(), ..from.clone() };
        let added = changes(&left, to).filter(|_| !gets_joint)?;
        return Some([vec![ConfChangeV2::default()], added].concat());
    }
    let kept = if gets_joint { &to.voters_outgoing } else { &to.voters };
    if from.voters != *kept {
        return None;
    }
    let change = |kind: ConfChangeType| {
        move |&node_id: &u64| {
            let mut change = ConfChangeSingle { node_id, ..ConfChangeSingle::default() };
            change.set_change_type(kind);
            change
        }
    };
    let is_gone = |id: &&u64| !to.voters.contains(id) && to.learners.binary_search(id).is_err();
    let voters = to.voters.iter().filter(|id| !from.voters.contains(id));
    let learners = to.learners.iter().filter(|id| from.learners.binary_search(id).is_err());
    let changes = voters
        .map(change(ConfChangeType::AddNode))
        .chain(learners.map(change(ConfChangeType::AddLearnerNode)))
        .chain(
            from.voters.iter().chain(&from.learners).filter(is_gone).map(change(ConfChangeType::RemoveNode)),
        );
    if !gets_joint {
        let alone = |one| ConfChangeV2 { changes: vec![one].into(), ..ConfChangeV2::default() };
        return Some(changes.map(alone).collect());
    }
    let mut joint = ConfChangeV2 { changes: changes.collect::<Vec<_>>().into(), ..ConfChangeV2::default() };
    joint.set_transition(ConfChangeTransition::Explicit);
    Some(vec![joint])
}

#[cfg(test)]
mod tests {
    use super::*;

    const EVERYWHERE: Rule = Rule { group: GroupId(0), factor: NODES_MAX };

    fn replicas(ids: &[u64]) -> Vec<ReplicaId> {
        ids.iter().map(|&id| ReplicaId(id)).collect()
    }

    fn members(version: u64, ids: &[u64]) -> Members {
        Members { version, replicas: replicas(ids), ..Members::default() }
    }

    /// Members, voters, outgoing voters and learners of each step, as text.
    fn steps(mut now: Configuration, wanted: &Members) -> Vec<String> {
        let mut steps = Vec::new();
        while let Some(next) = now.next(wanted, EVERYWHERE, |_| true) {
            assert_eq!(Configuration::decode(&next.encode()), Some(next.clone()));
            assert!(next.members.version >= now.members.version);
            let ids = |list: &[ReplicaId]| list.iter().map(|id| id.0.to_string()).collect::<String>();
            steps.push(format!("{}/{}/{}", ids(&next.voters), ids(&next.outgoing), ids(&next.learners)));
            now = next;
        }
        assert!(now.is_settled() && now.members == *wanted, "{now:?}");
        steps
    }

    /// M2: growth is learner, caught up, voter; whoever votes before still does until the new ones are in force.
    #[test]
    fn a_group_comes_to_its_members_step_by_step() {
        let alone = Configuration::founded(&replicas(&[1]));
        assert_eq!(steps(alone, &members(1, &[1, 2, 3])), ["1//23", "123/1/", "123//"]);
        let three = Configuration::founded(&replicas(&[1, 2, 3]));
        assert_eq!(steps(three.clone(), &members(1, &[1, 2, 4])), ["123//4", "124/123/", "124//"]);
        assert_eq!(steps(three.clone(), &members(1, &[2])), ["2/123/", "2//"]);
        assert_eq!(
            three.next(&members(0, &[4]), EVERYWHERE, |_| true),
            None,
            "M3: an older list, or the same one, changes nothing"
        );
    }

    #[test]
    fn a_read_replica_stays_a_learner_while_voters_come_and_go() {
        let with_reader = |version, ids: &[u64]| Members { readers: replicas(&[2]), ..members(version, ids) };
        let three = Configuration::founded(&replicas(&[1, 3, 4]));
        assert_eq!(steps(three.clone(), &with_reader(1, &[1, 3, 4])), ["134//2"]);
        let four = three.next(&with_reader(1, &[1, 3, 4]), EVERYWHERE, |_| true).expect("it has a learner");
        assert_eq!(steps(four.clone(), &with_reader(2, &[1, 3])), ["13/134/2", "13//2"]);
        assert_eq!(steps(four.clone(), &with_reader(2, &[1, 3, 5])), ["134//25", "135/134/2", "135//2"]);
        assert_eq!(steps(four, &members(2, &[1, 3, 4])), ["134//"]);
    }

    /// M2: while a learner lacks much, nobody else gets or loses a vote.
    #[test]
    fn a_learner_that_lags_is_not_promoted() {
        let (three, wanted) = (Configuration::founded(&replicas(&[1, 2, 3])), members(1, &[1, 4, 5]));
        let learns = three.next(&wanted, EVERYWHERE, |_| true).expect("learners come first");
        assert_eq!((&learns.voters, &learns.learners), (&three.voters, &replicas(&[4, 5])));
        assert_eq!(learns.next(&wanted, EVERYWHERE, |_| false), None);
        // One that never comes to the end holds up nobody else.
        let joint = learns.next(&wanted, EVERYWHERE, |replica| replica.0 == 4).expect("one keeps up");
        assert_eq!((joint.voters, joint.learners), (replicas(&[1, 4]), replicas(&[5])));
        // One of them is replaced itself before it voted.
        let next = learns.next(&members(2, &[1, 4, 6]), EVERYWHERE, |_| false).expect("another learner");
        assert_eq!((next.voters, next.learners), (replicas(&[1, 2, 3]), replicas(&[4, 6])));
    }

    /// M2: the eighth member leaves five voters, and a learner replaces a voter that was removed.
    #[test]
    fn a_large_cluster_has_five_system_voters() {
        let seven = Configuration::founded(&replicas(&[1, 2, 3, 4, 5, 6, 7]));
        let nine = members(1, &[1, 2, 3, 4, 5, 6, 7, 8, 9]);
        assert_eq!(steps(seven.clone(), &nine), ["12345/1234567/89", "12345//6789"]);
        let large = Configuration {
            members: nine,
            voters: replicas(&[1, 2, 3, 4, 5]),
            learners: replicas(&[6, 7, 8, 9]),
            ..seven
        };
        let eight = members(2, &[1, 3, 4, 5, 6, 7, 8, 9]);
        assert_eq!(steps(large.clone(), &eight), ["13456/12345/789", "13456//789"]);
        assert_eq!(
            steps(large.clone(), &members(2, &[1, 2, 3, 4, 5, 8, 9])),
            ["1234589/12345/", "1234589//"]
        );
        let waits = large.next(&eight, EVERYWHERE, |_| false).expect("the list is new");
        assert_eq!((&waits.voters, waits.is_settled()), (&large.voters, false));
        let replaced = waits.next(&eight, EVERYWHERE, |replica| replica.0 == 8).expect("one keeps up");
        assert_eq!(replaced.voters, replicas(&[1, 3, 4, 5, 8]));
    }

    #[test]
    fn only_voters_that_keep_up_remain_when_others_are_demoted() {
        let seven = Configuration::founded(&replicas(&[1, 2, 3, 4, 5, 6, 7]));
        let eight = members(1, &[1, 2, 3, 4, 5, 6, 7, 8]);
        let voters =
            |down: u64| seven.next(&eight, EVERYWHERE, |it| it.0 > down).expect("the list is new").voters;
        assert_eq!(voters(2), replicas(&[3, 4, 5, 6, 7]));
        assert_eq!(voters(3), seven.voters);
    }

    #[test]
    fn lists_are_read_up_to_the_node_limit() {
        for count in [8, 254, 255, 256, 260, NODES_MAX, NODES_MAX + 1] {
            let all: Vec<u64> = (1..=count as u64).collect();
            let (voters, learners) = (replicas(&all[..5]), replicas(&all[5..]));
            let large =
                Configuration { members: members(1, &all), voters, learners, ..Configuration::default() };
            assert!(large.is_settled());
            assert_eq!(Configuration::decode(&large.encode()), (count <= NODES_MAX).then_some(large));
        }
    }

    /// M1: a group that is late hears at once that a voter has left and that the others have a higher level.
    #[test]
    fn a_level_waits_for_voters_that_leave() {
        let wanted = Members { level: Level::OWN, ..members(2, &[1, 2, 4]) };
        let mut now = Configuration::founded(&replicas(&[1, 2, 3]));
        now.preference = Some(Preference { replica: ReplicaId(2), is_pinned: false });
        assert_eq!(steps(now.clone(), &wanted), ["123//4", "124/123/", "124//", "124//"]);
        while let Some(next) = now.next(&wanted, EVERYWHERE, |_| true) {
            assert!(now.members.level < Level::OWN && next.members.level >= Level::MIN);
            now = next;
        }
        assert_eq!(now.members.level, Level::OWN);
    }

    /// M4: what a group has begun it ends, whatever the members are meanwhile.
    #[test]
    fn a_joint_configuration_ends_before_the_next_change() {
        let wanted = members(1, &[1, 2]);
        let joint = Configuration::founded(&replicas(&[1, 2, 3]))
            .next(&wanted, EVERYWHERE, |_| true)
            .expect("it is joint");
        let ended = joint.next(&members(2, &[1, 2, 4]), EVERYWHERE, |_| true).expect("it ends");
        assert_eq!((ended.voters, ended.outgoing), (replicas(&[1, 2]), replicas(&[])));
    }

    #[test]
    fn all_voters_lead_and_succeed_alike() {
        let three = Configuration::founded(&replicas(&[1, 2, 3]));
        let order = |of: &Configuration, group| -> String {
            of.succession(GroupId(group)).map(|voter| voter.0.to_string()).collect()
        };
        assert_eq!(
            [0, 1, 2, 3, 4, 5].map(|group| order(&three, group)),
            ["123", "231", "312", "132", "213", "321"]
        );
        for (replica, expected) in [(3, "312"), (9, "123")] {
            let preference = Some(Preference { replica: ReplicaId(replica), is_pinned: true });
            let prefers = Configuration { preference, ended_job: replica, ..three.clone() };
            assert_eq!(order(&prefers, 0), expected);
            assert_eq!(Configuration::decode(&prefers.encode()), Some(prefers));
        }
    }

    /// D3: nothing but a configuration that can be is read as one.
    #[test]
    fn bytes_that_are_no_configuration_are_refused() {
        let sound = Configuration { learners: replicas(&[9]), ..Configuration::founded(&replicas(&[1, 2])) };
        let bytes = sound.encode();
        for len in 0..bytes.len() {
            assert_eq!(Configuration::decode(&bytes[..len]), None, "{len}");
        }
        let impossible = [
            Configuration { voters: Vec::new(), ..sound.clone() },
            Configuration { learners: replicas(&[2]), ..sound.clone() },
            Configuration { voters: replicas(&[2, 1]), ..sound.clone() },
            Configuration { voters: replicas(&[0, 1]), ..sound.clone() },
            Configuration { voters: replicas(&[1, 2, 3, 4, 5, 6, 7, 8]), ..sound },
        ];
        for impossible in impossible {
            assert_eq!(Configuration::decode(&impossible.encode()), None, "{impossible:?}");
        }
    }
}
