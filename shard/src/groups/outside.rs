//! Tells the members without a replica who leads a group.
//!
//! A leader sends them a [`Notice`] with each heartbeat. A member that misses these asks all members. It agrees to
//! the sleep of the group as a follower does, so it never sleeps on an outdated notice.
//!
//! In a [large](pinion_state::members::Members::is_large) cluster, a leader that holds its lease sends *lasting* notices. A
//! member without rows acknowledges one. It gets the next when the term or the configuration changes, or when it
//! has reconnected. The lease ensures that a deposed leader leaves no lasting notice behind.
//!
//! A removed replica deletes its rows once all new voters have theirs and a log that is as long. It is then never
//! needed as a leader, and becomes a [vacancy](super::vacancies).

use pinion_state::limits::{ELECTION_TICKS, SEEK_TICKS};
use pinion_state::{CATALOG_GROUP, FIRST_DATA_GROUP, NodeId, ReplicaId, Replies};
use pinion_wal::{GroupId, LogIndex};

use super::env::Env;
use super::{Groups, Member};
use crate::consensus::peer::{Notice, Outgoing, Receipt, Said};
use crate::consensus::storage::LogPoint;
use crate::limits::SEEK_BACKOFF_MAX;

/// Whether a member that has heard no leader for so many ticks asks for one now.
pub(super) fn is_seek_due(unheard_ticks: usize, env: &Env) -> bool {
    let round = unheard_ticks / SEEK_TICKS;
    unheard_ticks.is_multiple_of(SEEK_TICKS)
        && (!env.peers.members.is_large()
            || round.is_power_of_two()
            || round.is_multiple_of(SEEK_BACKOFF_MAX))
}

/// Asks these members whether they lead a group.
pub(super) fn seek(group: GroupId, asked: &[ReplicaId], env: &mut Env) {
    let own = env.layout.node;
    let others = asked.iter().map(|replica| replica.node()).filter(|node| *node != own);
    env.peers.outgoing.extend(others.map(|node| Said::Seek(group, own).to(node)));
}

impl Groups {
    /// Tells the members without a replica of a group that it leads here.
    pub(super) fn give_notice(&mut self, at: usize) {
        let group = &mut self.members[at].group;
        let (term, audience) = (group.node.term(), self.env.audience(&group.configuration));
        if !group.node.is_leader() {
            return;
        }
        let mut uninformed = group.outsiders.uninformed(term, &group.configuration, audience).to_vec();
        // A new member may be about to get a replica. A notice would make it ready before that (M5).
        if let Some(earlier) = &group.earlier_members
            && self.env.leader_lags(group)
        {
            uninformed.retain(|member| earlier.replicas.binary_search(member).is_ok());
        }
        if uninformed.is_empty() {
            return;
        }
        let notice = Notice {
            group: group.id,
            from: group.node.replica(),
            term,
            configuration: group.configuration.clone(),
            kept: group.kept().filter(|_| group.state.is_copy()).unwrap_or_default(),
            is_lasting: group.configuration.is_of_large_cluster() && group.holds_lease(self.env.now.mono),
        };
        let encoded = Said::Notice(notice).to(self.env.layout.node);
        self.env
            .peers
            .outgoing
            .extend(uninformed.iter().map(|to| Outgoing { to: to.node(), ..encoded.clone() }));
    }

    /// Repeats the lasting notices for a member that can be reached again.
    pub(super) fn inform_returned(&mut self, node: NodeId) {
        let Some(&member) = self.env.peers.members.replicas.iter().find(|it| it.node() == node) else {
            return;
        };
        for at in 0..self.members.len() {
            let group = &mut self.members[at].group;
            if group.configuration.is_of_large_cluster()
                && group.id >= FIRST_DATA_GROUP
                && group.inform_again(member)
            {
                self.wake(at);
            }
        }
    }

    pub(super) fn take_receipt(&mut self, Receipt { group, from, term, configuration }: Receipt) {
        if let Some(at) = self.position_of(group) {
            self.members[at].group.outsiders.acknowledge(from, term, configuration);
        }
    }

    /// A node that misses the leader of the catalog is told that it is no member, if so. One that was removed while it heard nothing would
    /// lead its groups by the old list for ever. Any member tells it: the leader may be among those who let it in no more.
    pub(super) fn tell_if_removed(&mut self, group: GroupId, node: NodeId) {
        let Some(catalog) = self.member(group).map(|member| &member.group) else { return };
        if group == CATALOG_GROUP && !catalog.configuration.members.has(node) {
            let (from, term, configuration) =
                (catalog.node.replica(), catalog.node.term(), catalog.configuration.clone());
            let notice =
                Notice { group, from, term, configuration, kept: LogPoint::default(), is_lasting: false };
            self.env.peers.outgoing.push(Said::Notice(notice).to(node));
        }
    }

    pub(super) fn take_notice(&mut self, notice: Notice, out: &mut dyn Replies) {
        if notice.group == CATALOG_GROUP {
            return self.env.peers.cluster_view.publish(&notice.configuration.members);
        }
        let (own, leader) = (self.env.layout.replica(), notice.from.node());
        if notice.configuration.has(own)
            || self.env.audience(&notice.configuration).binary_search(&own).is_err()
        {
            return;
        }
        let Notice { group, term, is_lasting, .. } = notice;
        let receipt = Receipt { group, from: own, term, configuration: notice.configuration.index };
        let Some(at) = self.position_of(group) else {
            if self.vacancies.take_notice(notice) && is_lasting {
                self.env.peers.outgoing.push(Said::Receipt(receipt).to(leader));
            }
            return;
        };
        let group = &mut self.members[at].group;
        if notice.configuration.index < group.known_configuration().index
            || group.outside.as_ref().is_some_and(|known| term < known.term)
        {
            return;
        }
        if group.state.is_running() && group.node.last().index > LogIndex(0) {
            group.node.hear_of(term);
            group.notice_leadership(out);
        }
        (group.outside, group.unheard_ticks) = (Some(Box::new(notice)), 0);
        self.vacancies.note_unused(group.id, self.env.now.mono);
        if group.is_informed() {
            self.env.peers.outgoing.push(Said::Receipt(receipt).to(leader));
        }
        self.rouse(at);
        self.mark(at);
        let Member { group, snapshots, .. } = &mut self.members[at];
        snapshots.hollow_out(group, &mut self.env);
    }

    /// A member has lost sight of the leader of a group, which may sleep.
    pub(super) fn hear_seek(&mut self, group: GroupId, by: NodeId) {
        self.tell_if_removed(group, by);
        let leads = |at: &usize| self.members[*at].group.node.is_leader() && self.env.peers.members.has(by);
        if let Some(at) = self.position_of(group).filter(leads) {
            let group = &mut self.members[at].group;
            if let Some(&seeker) = self.env.audience(&group.configuration).iter().find(|it| it.node() == by) {
                group.inform_again(seeker);
            }
            self.wake(at);
        }
    }

    /// Lets a member that does not campaign ask for a leader that it misses, and forget it. At a tick.
    pub(super) fn look_for_leader(&mut self, at: usize) {
        let group = &mut self.members[at].group;
        let campaigns = group.node.is_voter() && !group.state.lacks_rows();
        if group.is_informed() || (group.outside.is_none() && (campaigns || group.node.hears_leader())) {
            return;
        }
        group.unheard_ticks += 1;
        if is_seek_due(group.unheard_ticks, &self.env) {
            let members = self.env.peers.members.clone();
            // System groups never sleep, so their learners only need to hear whether they were removed.
            let asks_voters = members.is_large() && group.id < FIRST_DATA_GROUP;
            let asked = if asks_voters { &group.configuration.voters } else { &members.replicas };
            seek(group.id, asked, &mut self.env);
        }
        if group.unheard_ticks >= ELECTION_TICKS && group.outside.take().is_some() {
            self.mark(at);
        }
    }
}
