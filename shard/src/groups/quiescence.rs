//! Lets idle groups sleep. A sleeping group has no ticks and no heartbeats.
//!
//! An idle leader whose followers have all entries asks them to sleep. It sends no Raft heartbeats
//! for a few ticks, because one would wake them. A follower with the same log agrees, and stops its
//! election clock. It then relies on the *liveness heartbeat* of the leader's core: one message per
//! node, for all sleeping groups. The leader sleeps once all have agreed. In a large cluster it
//! asks only replicas, because the other members have [lasting notices](super::outside).
//!
//! Any Raft work wakes a replica, and so does a read that needs a lease. A leader then sends Raft
//! heartbeats, and a follower tells its leader. A follower also wakes after an election timeout
//! without a liveness heartbeat.
//!
//! Leases expire during sleep as usual (L1). The election clock of a woken follower counts the time
//! since the last liveness heartbeat, so it never votes earlier than if it had been awake.

use std::collections::BTreeSet;

use pinion_state::limits::{ASK_TICKS, HEARTBEAT_TICKS, REST_TICKS};
use pinion_state::{Configuration, FIRST_DATA_GROUP, ReplicaId};
use raft::eraftpb::Message;

use super::env::Env;
use crate::consensus::peer::{Liveness, Rest, Said};
use crate::group::Group;

/// Whether a group sleeps.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Sleep {
    /// For so many ticks nothing was asked of it.
    Awake(usize),
    /// It leads, has asked so many ticks ago, and these have agreed.
    Asking(usize, Vec<ReplicaId>),
    /// It leads, and all the others sleep.
    Leading,
    /// It follows the leader whose core sends this liveness heartbeat.
    Following(Liveness),
    /// It has no replica, and a lasting notice.
    Informed,
}

impl Sleep {
    pub const fn is_asleep(&self) -> bool {
        matches!(self, Self::Leading | Self::Following(_) | Self::Informed)
    }

    /// Whether it sends no heartbeats for now, because it waits for agreement.
    pub const fn is_hushed(&self) -> bool {
        matches!(self, Self::Asking(..ASK_TICKS, _))
    }
}

/// A core of another node, on whose liveness heartbeat the sleeping groups here rely.
#[derive(Debug)]
pub(super) struct Trusted {
    liveness: Liveness,
    /// How often it was heard, as of the last tick.
    heard: u64,
    missed_ticks: usize,
}

/// What a core knows of the sleep of its groups.
#[derive(Debug, Default)]
pub(super) struct Quiescence {
    trusted: Vec<Trusted>,
    /// Groups that sleep and are led here.
    led: usize,
    /// The members that have agreed to the sleep of one of them.
    listeners: BTreeSet<ReplicaId>,
    ticks: usize,
}

/// What the other parts know about a replica at a tick.
pub(super) struct Activity {
    /// It has no work in progress, and no snapshot.
    pub is_idle: bool,
    /// It has had requests since the last tick.
    pub is_used: bool,
    /// It leads, and need not hand over.
    pub shall_lead: bool,
}

/// The members that must agree before the group of a `leader` sleeps.
fn asked_to_rest(configuration: &Configuration, leader: ReplicaId) -> impl Iterator<Item = ReplicaId> {
    let Configuration { members, voters, learners, .. } = configuration;
    let lists = if configuration.is_of_large_cluster() {
        [voters, learners]
    } else {
        [&members.replicas, &members.readers]
    };
    lists.into_iter().flatten().copied().filter(move |member| *member != leader)
}

impl Quiescence {
    /// Wakes a replica if it sleeps. Answers whether it did.
    pub(super) fn rouse(&mut self, group: &mut Group, env: &mut Env, sleep: &mut Sleep) -> bool {
        if !sleep.is_asleep() {
            return false;
        }
        let was = std::mem::replace(sleep, Sleep::Awake(0));
        self.led -= usize::from(was == Sleep::Leading);
        if self.led == 0 {
            self.listeners.clear();
        }
        if let Sleep::Following(liveness) = was {
            // Otherwise a follower that a campaign wakes just before its own liveness timeout would
            // refuse its vote for a whole election timeout.
            let trusted = self.trusted.iter().find(|trusted| trusted.liveness == liveness);
            let missed_ticks = trusted.map_or(env.election_ticks, |trusted| trusted.missed_ticks);
            (0..missed_ticks).for_each(|_| group.node.put_off());
        }
        env.active_groups.awake.insert(group.at);
        env.mark(group);
        true
    }

    /// Wakes a group if it sleeps, or is about to: this replica, and through it the others. Returns the
    /// message by which a follower wakes its leader.
    #[inline]
    pub fn wake(&mut self, group: &mut Group, env: &mut Env, sleep: &mut Sleep) -> Option<Message> {
        if matches!(*sleep, Sleep::Asking(..)) && group.node.is_leader() {
            *sleep = Sleep::Awake(0);
            env.mark(group);
        } else if !self.rouse(group, env, sleep) {
            return None;
        }
        if group.node.is_leader() {
            group.node.ping();
            return None;
        }
        Some(group.node.confirmation(group.node.leader()?, group.node.last()))
    }

    /// The leader has asked this replica to sleep. It agrees if it is like the leader.
    pub fn hear_request(&mut self, group: &mut Group, env: &mut Env, sleep: &mut Sleep, rest: &Rest) {
        let is_alike = match &group.outside {
            Some(notice) => notice.matches(rest) && group.may_hollow_out().is_none(),
            None => group.state.is_copy() && group.node.is_like(rest.from, rest.term, rest.last),
        };
        if !is_alike || group.state.is_stopped() {
            return;
        }
        if group.outside.is_none() {
            // All have these entries: none of them is asked for again.
            group.node.follow_common(rest.last);
        }
        *sleep = Sleep::Following(rest.liveness);
        env.mark(group);
        self.agree(env, rest);
    }

    /// Tells a leader that its group sleeps here, and begins to watch its liveness heartbeat.
    pub fn agree(&mut self, env: &mut Env, rest: &Rest) {
        // Restart the timeout, so that no follower campaigns too soon after it fell asleep (L1).
        let heard = env.peers.cluster_view.liveness_beats_of(rest.liveness);
        self.trusted.retain(|trusted| trusted.liveness != rest.liveness);
        self.trusted.push(Trusted { liveness: rest.liveness, heard, missed_ticks: 0 });
        let agreement = Rest { from: rest.to, to: rest.from, agrees: true, ..*rest };
        env.peers.outgoing.push(Said::Rest(agreement).to(rest.from.node()));
    }

    /// A follower has agreed to sleep.
    pub fn hear_agreement(&mut self, group: &mut Group, env: &mut Env, sleep: &mut Sleep, rest: &Rest) {
        let Sleep::Asking(_, agreed) = sleep else { return };
        // Whatever was said or written meanwhile has ended the attempt, and so has a list of members that it must follow.
        // Who has stepped down for want of a quorum is still in its term: asleep it would keep all from electing.
        if !group.node.is_leader()
            || group.node.term() != rest.term
            || group.node.last().index != rest.last
            || env.leader_lags(group)
            || agreed.contains(&rest.from)
        {
            return;
        }
        agreed.push(rest.from);
        if asked_to_rest(&group.configuration, env.layout.replica()).all(|other| agreed.contains(&other)) {
            self.listeners.extend(agreed.iter());
            *sleep = Sleep::Leading;
            self.led += 1;
        }
    }

    /// Lets an idle group fall asleep. Once in a tick.
    pub fn lull(
        group: &Group,
        env: &mut Env,
        sleep: &mut Sleep,
        Activity { is_idle, is_used, shall_lead }: Activity,
    ) {
        let (may_sleep, liveness) =
            (is_idle && shall_lead && Self::may_sleep(group, env), Self::liveness(env));
        if is_idle && group.is_informed() && !group.node.is_leader() {
            *sleep = Sleep::Informed;
        }
        let (Sleep::Awake(ticks) | Sleep::Asking(ticks, _)) = sleep else { return };
        *ticks += 1;
        if is_used || !may_sleep {
            *sleep = Sleep::Awake(0);
        }
        if !matches!(*sleep, Sleep::Awake(REST_TICKS..)) {
            return;
        }
        let (from, last, term) = (env.layout.replica(), group.node.last().index, group.node.term());
        // While a voter is away the clock must run: a leader that hears nobody steps down by it.
        if !group.configuration.others(from).all(|voter| group.has_heard(voter, env.now.mono)) {
            return;
        }
        for to in asked_to_rest(&group.configuration, from) {
            let rest = Rest { group: group.id, from, to, term, last, liveness, agrees: false };
            env.peers.outgoing.push(Said::Rest(rest).to(to.node()));
        }
        *sleep = Sleep::Asking(0, Vec::new());
    }

    fn may_sleep(group: &Group, env: &Env) -> bool {
        group.id >= FIRST_DATA_GROUP
            && group.is_set_up
            && group.node.are_all_alike()
            // Only ticks and heartbeats tell the leader that an adoption has ended.
            && group.state.is_copy()
            && !group.has_follower_without_rows()
            && group.configuration.is_settled()
            && group.configuration.members.version <= env.peers.members.version
            && !env.leader_lags(group)
            && group.configuration.members.level == env.peers.members.level
            && (!group.configuration.is_of_large_cluster()
                || group.outsiders.are_informed(group.node.term(), group.configuration.index, &env.peers.unreachable))
    }

    /// Sends this core's liveness heartbeat, and checks those that sleeping groups rely on. Runs
    /// once per tick. Returns the heartbeats that have stopped.
    pub fn keep_liveness(&mut self, env: &mut Env) -> Vec<Liveness> {
        self.ticks += 1;
        if self.led > 0 && self.ticks.is_multiple_of(HEARTBEAT_TICKS) {
            let liveness = Said::Liveness(Self::liveness(env));
            let liveness_beats = self.listeners.iter().map(|listener| liveness.to(listener.node()));
            env.peers.outgoing.extend(liveness_beats);
        }
        let cluster_view = &env.peers.cluster_view;
        let mut lost = Vec::new();
        self.trusted.retain_mut(|trusted| {
            let heard = cluster_view.liveness_beats_of(trusted.liveness);
            trusted.missed_ticks = if heard == trusted.heard { trusted.missed_ticks + 1 } else { 0 };
            trusted.heard = heard;
            let is_lost = trusted.missed_ticks >= env.election_ticks;
            if is_lost {
                lost.push(trusted.liveness);
            }
            !is_lost
        });
        lost
    }

    fn liveness(env: &Env) -> Liveness {
        Liveness { node: env.layout.node, core: env.core, life: env.peers.life }
    }
}
