//! Members that have no replica of a group: how they know who leads it, and how one that had a replica is rid of its rows.
//!
//! With its heartbeats a leader sends each of them a [notice](Notice); who misses these asks all members. They agree to the sleep of the group as
//! followers do, so none sleeps on old news.
//!
//! In a [large](crate::members::Members::is_large) cluster that would be too many messages, and one absent member would keep all groups awake.
//! There a leader that holds its lease sends *lasting* notices. A member without rows acknowledges one, and gets no more until the term or the
//! configuration changes. It takes no part in the sleep of the group. The lease ensures that a deposed leader leaves no lasting notice behind.
//!
//! A replica that was taken out keeps its term, its vote and the end of its log for ever, and votes by them when it is asked: somebody who was
//! away may still go by an old configuration. Its rows go when every replica of the new one has sound rows, and a log that reaches as far: then it is
//! never needed as a leader. It is *hollow* from then on. Should the group come back, it [lacks rows](super::snapshots), and gets no vote before it has them.

use super::{Groups, Member};
use crate::consensus::peer::{Notice, Outgoing, Receipt, Said};
use crate::consensus::storage::LogPoint;
use crate::group::Group;
use crate::limits::{ELECTION_TICKS, SEEK_BACKOFF_MAX, SEEK_TICKS};
use crate::{CATALOG_GROUP, FIRST_DATA_GROUP, GroupId, LogIndex, NodeId, Replies};

impl Groups {
    /// Tells the members without a replica of a group that it leads here.
    pub(super) fn give_notice(&mut self, at: usize) {
        let member = &mut self.members[at];
        let (is_copy, group) = (member.group.state.is_copy(), &mut member.group);
        let term = group.node.term();
        if !group.node.is_leader() || group.outsiders.uninformed(term, &group.configuration).is_empty() {
            return;
        }
        let notice = Notice {
            group: group.id,
            from: group.node.replica(),
            term,
            configuration: group.configuration.clone(),
            kept: group.kept().filter(|_| is_copy).unwrap_or_default(),
            is_lasting: group.configuration.members.is_large() && group.holds_lease(self.env.now.mono),
        };
        let encoded = Said::Notice(notice).to(self.env.layout.node);
        let uninformed = group.outsiders.uninformed(term, &group.configuration).iter();
        self.env.peers.outgoing.extend(uninformed.map(|to| Outgoing { to: to.node(), ..encoded.clone() }));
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
            return self.env.peers.register.publish(&notice.configuration.members);
        }
        let Some(at) = self.position_of(notice.group) else { return };
        let (member, own) = (&mut self.members[at], self.env.layout.replica());
        let group = &mut member.group;
        let is_old = notice.configuration.index < group.known_configuration().index
            || group.outside.as_ref().is_some_and(|known| notice.term < known.term);
        if is_old || notice.configuration.has(own) || !notice.configuration.members.replicas.contains(&own) {
            return;
        }
        if group.state.is_running() && group.node.last().index > LogIndex(0) {
            group.node.hear_of(notice.term);
            group.notice_leadership(out);
        }
        let leader = notice.from.node();
        let receipt = Receipt {
            group: group.id,
            from: own,
            term: notice.term,
            configuration: notice.configuration.index,
        };
        (group.outside, group.unheard_ticks) = (Some(Box::new(notice)), 0);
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
            let Group { configuration, outsiders, .. } = &mut self.members[at].group;
            let seeker = configuration.members.replicas.iter().find(|member| member.node() == by);
            if let Some(&seeker) = seeker.filter(|seeker| !configuration.has(**seeker)) {
                outsiders.inform_again(seeker);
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
        let (round, is_large) = (group.unheard_ticks / SEEK_TICKS, self.env.peers.members.is_large());
        let is_due = !is_large || round.is_power_of_two() || round.is_multiple_of(SEEK_BACKOFF_MAX);
        if is_due && group.unheard_ticks.is_multiple_of(SEEK_TICKS) {
            // System groups never sleep, so their learners only need to hear whether they were removed.
            let asks_voters = is_large && group.id < FIRST_DATA_GROUP;
            let asked =
                if asks_voters { &group.configuration.voters } else { &self.env.peers.members.replicas };
            let (own, members) = (self.env.layout.node, asked.iter().map(|replica| replica.node()));
            self.env
                .peers
                .outgoing
                .extend(members.filter(|node| *node != own).map(|node| Said::Seek(group.id, own).to(node)));
        }
        if group.unheard_ticks >= ELECTION_TICKS && group.outside.take().is_some() {
            self.mark(at);
        }
    }
}
