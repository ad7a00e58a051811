//! Passes [reads on replicas](crate::group::replica_reads) and their frames to the groups of a core, and
//! issues session tokens.

use std::collections::VecDeque;

use pinion_io::Mono;
use pinion_state::{Prepared, Replies, Reply, ReplyError, ReplyTo};
use pinion_wal::GroupId;

use super::Groups;
use super::quiescence::Sleep;
use crate::consensus::peer::{Question, Said, Vouch};
use crate::{After, Freshness};

/// What the groups of a core share for reads on replicas.
pub(super) struct Questions {
    /// The number of the next question. It differs between starts, because old answers may still come.
    next_number: u64,
    /// The requests for session tokens, and when they came.
    pub tokens: VecDeque<(ReplyTo, Mono)>,
}

impl Questions {
    pub const fn new(seed: u64) -> Self {
        Self { next_number: seed, tokens: VecDeque::new() }
    }
}

impl Groups {
    /// Answers a read from this node's replica, whether or not it leads. If the reply is
    /// [`ReplyError::TryAgain`], ask the leader.
    pub fn read_on_replica(
        &mut self,
        group: GroupId,
        read: &Prepared<'_>,
        to: ReplyTo,
        freshness: Freshness,
        out: &mut impl Replies,
    ) {
        let follows = |at: &usize| self.stopped.is_none() && !self.members[*at].group.node.is_leader();
        let Some(at) = self.position_of(group).filter(follows) else {
            return self.read_prepared(group, read, to, After::Nothing, out);
        };
        let member = &self.members[at];
        if !member.group.keeps_keys()
            || member.group.needs_repair()
            || member.group.outside.is_some()
            || self.env.is_disk_hung(self.env.now.mono)
        {
            return out.reply(to, Reply::Error(ReplyError::TryAgain));
        }
        self.sample_replica_read(read);
        let group = &mut self.members[at].group;
        group.read_on_replica(read, to, freshness, self.env.now.mono, out);
        if group.is_waiting() {
            self.mark(at);
        }
    }

    pub(super) fn hear_question(&mut self, question: &Question) {
        let Some(at) = self.position_of(question.group) else { return };
        if self.members[at].group.take_question(question, self.env.now.mono) {
            self.wake(at);
            self.members[at].sleep = Sleep::Awake(0);
            self.mark(at);
        }
    }

    pub(super) fn hear_vouch(&mut self, vouch: Vouch) {
        if let Some(at) = self.position_of(vouch.group) {
            self.members[at].group.take_vouch(vouch);
            self.mark(at);
        }
    }

    /// Lets a group ask, vouch and serve. Call it after the group has applied what it can.
    #[inline(never)]
    pub(super) fn attend_to_replica_reads(&mut self, at: usize, out: &mut dyn Replies) {
        let mut outgoing = std::mem::take(&mut self.env.peers.outgoing);
        let (moment, member) = (self.env.moment(None), &mut self.members[at]);
        if !member.group.keeps_keys() {
            member.group.replica_reads.refuse(ReplyError::TryAgain, out);
        }
        member
            .group
            .vouch(&moment, self.env.time_ms, |to, vouch| outgoing.push(Said::Vouch(vouch).to(to.node())));
        let number = self.questions.next_number;
        if let Some((leader, question)) = member.group.serve_replica_reads(moment.mono, number, out) {
            self.questions.next_number = number.wrapping_add(1);
            outgoing.push(Said::Question(question).to(leader.node()));
        }
        self.env.peers.outgoing = outgoing;
    }

    /// Answers with a session token: the digits of a timestamp that the oracle issues after this call.
    /// A [`Freshness`] with that token covers every write that was acknowledged before.
    pub fn issue_token(&mut self, to: ReplyTo) {
        self.questions.tokens.push_back((to, self.env.now.mono));
    }

    #[cold]
    pub(super) fn answer_tokens(&mut self, out: &mut dyn Replies) {
        let now = self.env.now.mono;
        self.questions.tokens.retain(|&(to, since)| {
            match self.env.allocator.take(1, now).or_else(|_| self.env.fetched.take(1, since)) {
                Ok(issued) => out.reply(to, Reply::Bulk(issued.base.0.to_string().as_bytes())),
                Err(_) if now < since.plus_millis(self.env.options.wait_ms_max) && self.stopped.is_none() => {
                    return true;
                }
                Err(_) => out.reply(to, Reply::Error(ReplyError::TryAgain)),
            }
            false
        });
    }
}
