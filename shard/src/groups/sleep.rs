//! Groups that sleep: nobody asks for anything in them, and all of their replicas are alike. No clock of theirs ticks, and no heartbeat is
//! sent, so that ten thousand of them cost next to nothing.
//!
//! 1. A leader that was left alone for a while, and whose followers have everything, asks them to [rest](crate::peer::Rest). Its clock stands
//!    for a few ticks, until they can have answered: a heartbeat would wake them again.
//! 2. Who is like it agrees, and stops its election clock. From then on it trusts the *pulse* of the core that leads: one frame for each
//!    node that has agreed, however many groups sleep.
//! 3. When all have agreed, the leader sleeps, too.
//!
//! In a large cluster only the replicas are asked. The other members have [lasting notices](super::outside), and sleep by themselves.
//!
//! Whatever Raft has to say or to write wakes a replica, and so does a read that waits for a lease. A leader that wakes sends heartbeats, a
//! follower that somebody else has woken tells its leader. Who misses the pulse for an election timeout wakes by itself.
//! Whatever wakes a follower, its clock has run for as long as it has missed the pulse.
//!
//! Terms, votes and entries are what they were. Leases end by the time whether their groups sleep or not (L1), and who sleeps gives nobody a
//! vote earlier than if it were awake: its clock stands while the pulse is heard.

use std::collections::BTreeSet;

use super::{Groups, Member};
use crate::consensus::peer::{Pulse, Rest, Said};
use crate::limits::{ASK_TICKS, ELECTION_TICKS, HEARTBEAT_TICKS, REST_TICKS};
use crate::{Configuration, FIRST_DATA_GROUP, ReplicaId, Replies};

/// Whether a group sleeps.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Sleep {
    /// For so many ticks nothing was asked of it.
    Awake(usize),
    /// It leads, has asked so many ticks ago, and these have agreed.
    Asking(usize, Vec<ReplicaId>),
    /// It leads, and all the others sleep.
    Leading,
    /// It follows whoever has this pulse.
    Following(Pulse),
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

/// The core of another node under whose pulse groups sleep here.
#[derive(Debug)]
pub(super) struct Trusted {
    pulse: Pulse,
    /// How often it was heard, as of the last tick.
    heard: u64,
    missed_ticks: usize,
}

/// What a core knows of the sleep of its groups.
#[derive(Debug, Default)]
pub(super) struct Sleepers {
    trusted: Vec<Trusted>,
    /// Groups that sleep and are led here.
    led: usize,
    /// The members that have agreed to the sleep of one of them.
    listeners: BTreeSet<ReplicaId>,
    ticks: usize,
}

/// The members that must agree before the group of a `leader` sleeps.
fn asked_to_rest(configuration: &Configuration, leader: ReplicaId) -> impl Iterator<Item = ReplicaId> {
    let asks_all = !configuration.members.is_large();
    configuration.other_members(leader).filter(move |member| asks_all || configuration.has(*member))
}

impl Groups {
    /// Groups that nobody wants anything of, and that cost nothing meanwhile.
    #[must_use]
    pub fn groups_asleep(&self) -> usize {
        self.members.iter().filter(|member| member.sleep.is_asleep()).count()
    }

    /// Wakes a replica if it sleeps. Answers whether it did.
    pub(super) fn rouse(&mut self, at: usize) -> bool {
        if !self.members[at].sleep.is_asleep() {
            return false;
        }
        let was = std::mem::replace(&mut self.members[at].sleep, Sleep::Awake(0));
        self.sleepers.led -= usize::from(was == Sleep::Leading);
        if self.sleepers.led == 0 {
            self.sleepers.listeners.clear();
        }
        if let Sleep::Following(pulse) = was {
            // Else who is woken by a campaign, just before it misses the pulse itself, refuses its vote for a whole timeout.
            let trusted = self.sleepers.trusted.iter().find(|trusted| trusted.pulse == pulse);
            let missed_ticks = trusted.map_or(ELECTION_TICKS, |trusted| trusted.missed_ticks);
            (0..missed_ticks).for_each(|_| self.members[at].group.node.put_off());
        }
        self.attention.awake.insert(at);
        self.mark(at);
        true
    }

    /// Wakes a group if it sleeps, or is about to: this replica, and through it the others.
    pub(super) fn wake(&mut self, at: usize) {
        let member = &mut self.members[at];
        if matches!(member.sleep, Sleep::Asking(..)) && member.group.node.is_leader() {
            member.sleep = Sleep::Awake(0);
            self.mark(at);
        } else if !self.rouse(at) {
            return;
        }
        let node = &mut self.members[at].group.node;
        if node.is_leader() {
            node.ping();
        } else if let Some(leader) = node.leader() {
            let message = node.confirmation(leader, node.last());
            self.post(at, vec![message]);
        }
    }

    /// Wakes all groups.
    pub(super) fn wake_all(&mut self) {
        for at in 0..self.members.len() {
            self.attention.awake.insert(at);
            self.wake(at);
        }
    }

    /// Another replica has asked this one to rest, or agrees to it.
    pub(super) fn receive_rest(&mut self, rest: &Rest, out: &mut impl Replies) {
        let Some(at) = self.position_of(rest.group).filter(|_| rest.to == self.layout.replica()) else {
            return;
        };
        if rest.agrees {
            self.agreed(at, rest);
            return;
        }
        if self.attention.dirty.has(at) {
            // A busy core gets the last heartbeat in the same turn, and must have answered it.
            self.advance(at, out);
        }
        let member = &mut self.members[at];
        let group = &mut member.group;
        let is_alike = match &group.outside {
            Some(notice) => {
                (notice.from, notice.term, notice.kept.index) == (rest.from, rest.term, rest.last)
                    && group.may_hollow_out().is_none()
            }
            None => group.state.is_copy() && group.node.is_like(rest.from, rest.term, rest.last),
        };
        if !is_alike || group.state.is_stopped() || !member.snapshots.are_over() {
            return;
        }
        if group.outside.is_none() {
            // All have these entries: none of them is asked for again.
            group.node.follow_common(rest.last);
        }
        member.sleep = Sleep::Following(rest.pulse);
        self.mark(at);
        // Nobody wakes and campaigns before the pulse was missed for so long after it fell asleep (L1).
        let heard = self.peers.register.pulses_of(rest.pulse);
        self.sleepers.trusted.retain(|trusted| trusted.pulse != rest.pulse);
        self.sleepers.trusted.push(Trusted { pulse: rest.pulse, heard, missed_ticks: 0 });
        let agreement = Rest { from: rest.to, to: rest.from, agrees: true, ..*rest };
        self.peers.outgoing.push(Said::Rest(agreement).to(rest.from.node()));
    }

    fn agreed(&mut self, at: usize, rest: &Rest) {
        let Member { group, sleep, .. } = &mut self.members[at];
        let Sleep::Asking(_, agreed) = sleep else { return };
        // Whatever was said or written meanwhile has ended the attempt, and so has a list of members that it must follow.
        // Who has stepped down for want of a quorum is still in its term: asleep it would keep all from electing.
        if !group.node.is_leader()
            || group.node.term() != rest.term
            || group.node.last().index != rest.last
            || group.configuration.members.version < self.peers.members.version
            || agreed.contains(&rest.from)
        {
            return;
        }
        agreed.push(rest.from);
        if asked_to_rest(&group.configuration, self.layout.replica()).all(|other| agreed.contains(&other)) {
            self.sleepers.listeners.extend(agreed.iter());
            *sleep = Sleep::Leading;
            self.sleepers.led += 1;
        }
    }

    /// Sees to the sleep of a group that is awake, at a tick.
    pub(super) fn lull(&mut self, at: usize) {
        let is_busy = self.attention.busy.has(at) && !self.members[at].is_quiet(self.now.mono);
        let (may_sleep, pulse) = (!is_busy && self.may_sleep(at), self.pulse());
        let member = &mut self.members[at];
        // Most requests come and are answered between two ticks.
        let is_used = member.used.count(&member.group);
        let is_idle = !is_busy && !member.group.state.is_stopped() && member.snapshots.are_over();
        if is_idle && member.group.is_informed() && !member.group.node.is_leader() {
            member.sleep = Sleep::Informed;
        }
        let (Sleep::Awake(ticks) | Sleep::Asking(ticks, _)) = &mut member.sleep else { return };
        *ticks += 1;
        if is_used || !may_sleep {
            member.sleep = Sleep::Awake(0);
        }
        if !matches!(member.sleep, Sleep::Awake(REST_TICKS..)) {
            return;
        }
        let group = &member.group;
        let (from, last, term) = (self.layout.replica(), group.node.last().index, group.node.term());
        // While a voter is away the clock must run: a leader that hears nobody steps down by it.
        if !group.configuration.others(from).all(|voter| group.has_heard(voter, self.now.mono)) {
            return;
        }
        for to in asked_to_rest(&group.configuration, from) {
            let rest = Rest { group: group.id, from, to, term, last, pulse, agrees: false };
            self.peers.outgoing.push(Said::Rest(rest).to(to.node()));
        }
        self.members[at].sleep = Sleep::Asking(0, Vec::new());
    }

    fn may_sleep(&self, at: usize) -> bool {
        let Member { group, snapshots, .. } = &self.members[at];
        group.id >= FIRST_DATA_GROUP
            && group.is_set_up
            && group.node.are_all_alike()
            // Only ticks and heartbeats tell the leader that an adoption has ended.
            && self.members[at].group.state.is_copy()
            && !group.has_follower_without_rows()
            && group.configuration.is_settled()
            && group.configuration.members.version == self.peers.members.version
            && group.configuration.members.level == self.peers.members.level
            && (!group.configuration.members.is_large()
                || group.outsiders.are_informed(group.node.term(), group.configuration.index))
            && snapshots.are_over()
            && self.shall_lead(at)
    }

    /// Tells the other nodes that this core is alive, and looks whether those are under whose pulse groups sleep here. Once in a tick.
    pub(super) fn keep_pulse(&mut self) {
        self.sleepers.ticks += 1;
        if self.sleepers.led > 0 && self.sleepers.ticks.is_multiple_of(HEARTBEAT_TICKS) {
            let pulse = Said::Pulse(self.pulse());
            let pulses = self.sleepers.listeners.iter().map(|listener| pulse.to(listener.node()));
            self.peers.outgoing.extend(pulses);
        }
        let register = &self.peers.register;
        let mut lost = Vec::new();
        self.sleepers.trusted.retain_mut(|trusted| {
            let heard = register.pulses_of(trusted.pulse);
            trusted.missed_ticks = if heard == trusted.heard { trusted.missed_ticks + 1 } else { 0 };
            trusted.heard = heard;
            let is_lost = trusted.missed_ticks >= ELECTION_TICKS;
            if is_lost {
                lost.push(trusted.pulse);
            }
            !is_lost
        });
        if !lost.is_empty() {
            self.wake_from(&lost);
        }
    }

    /// Wakes those that slept under pulses that are lost.
    fn wake_from(&mut self, lost: &[Pulse]) {
        for at in 0..self.members.len() {
            let member = &mut self.members[at];
            if matches!(&member.sleep, Sleep::Following(pulse) if lost.contains(pulse)) {
                member.group.outside = None;
                self.rouse(at);
            }
        }
    }

    fn pulse(&self) -> Pulse {
        Pulse { node: self.layout.node, core: self.core, life: self.peers.life }
    }
}
