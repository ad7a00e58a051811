//! The groups of a core among replicas on other nodes: frames that come and go, ticks and leases.
//!
//! Frames of a turn are taken in between [`Groups::begin`] and [`Groups::turn`]; those that leave are to be sent after it
//! ([`Groups::take_outgoing`]). What promises that something is on this disk leaves when it is.

use std::rc::Rc;
use std::sync::Arc;

use pinion_io::Mono;
use pinion_state::limits::{
    CONTRADICTION_TOLD_MS, ELECTION_TICKS, FRAME_BEATS_MAX, TICK_MS, UNAPPLIED_BYTES_MAX,
};
use pinion_state::members::Members;
use pinion_state::{CLOCK_GROUP, NodeId, Now, ReplicaId, Replies};
use pinion_wal::{GroupId, LogIndex, Term};
use raft::eraftpb::{Message, MessageType};

use super::quiescence::Sleep;
use super::snapshots::Pieces;
use super::{Groups, Member};
use crate::clock::{Gauge, Walls};
use crate::cluster_view::ClusterView;
use crate::consensus::node::{Misuse, Ready};
use crate::consensus::peer::{Beat, Condition, Frame, Heartbeats, Outgoing, Role, Said, is_answer};
use crate::directory::loss;
use crate::group::Led;

/// What a core knows of other nodes.
pub(super) struct Peers {
    pub cluster_view: Arc<ClusterView>,
    /// The members that the cluster view held in the last turn.
    pub members: Arc<Members>,
    /// The last version of the member list for which this core has called [`ClusterView::note_copied`].
    pub copied_version: Option<u64>,
    /// When the election clocks tick next; none without replicas on other nodes.
    pub next_tick: Option<Mono>,
    /// Tells this start of the core from others.
    pub life: u64,
    pub outgoing: Vec<Outgoing>,
    /// The voting members to which this core has no link.
    pub unreachable: Vec<NodeId>,
    /// Whether the oracle has answered in this turn, so that the node's next request may leave.
    pub was_granted_time: bool,
    pub walls: Walls,
    pub gauge: Gauge,
    /// When people were last told of a message that contradicts a log.
    contradicted: Option<Mono>,
    /// Those of this turn.
    heartbeats: Vec<Heartbeats>,
    /// Copies of the urgent frames that left, for the judge of a simulation if it has asked for them.
    overheard: Option<Vec<Outgoing>>,
    pub pieces: Rc<Pieces>,
    /// Until then, snapshots are copied without a rate limit.
    pub hurries_until: Mono,
}

impl Peers {
    pub fn new(cluster_view: Arc<ClusterView>, life: u64) -> Self {
        Self {
            members: cluster_view.members(),
            cluster_view,
            copied_version: None,
            next_tick: None,
            life,
            outgoing: Vec::new(),
            unreachable: Vec::new(),
            was_granted_time: false,
            walls: Walls::default(),
            gauge: Gauge::default(),
            contradicted: None,
            heartbeats: Vec::new(),
            overheard: None,
            pieces: Rc::default(),
            hurries_until: Mono(0),
        }
    }

    /// Whether other nodes have replicas of groups, or had since this one was started.
    pub const fn has_company(&self) -> bool {
        self.next_tick.is_some()
    }

    /// Other nodes get replicas of the groups.
    pub fn get_company(&mut self, now: Mono) {
        self.next_tick.get_or_insert(now.plus_millis(TICK_MS));
    }

    /// Adds to the frame that leaves for a node at the end of the turn.
    fn beat(&mut self, from: ReplicaId, to: ReplicaId, wall_ms: u64, beat: Beat) {
        match self.heartbeats.iter_mut().rfind(|frame| frame.to == to) {
            Some(frame) if frame.beats.len() < FRAME_BEATS_MAX => frame.beats.push(beat),
            _ => self.heartbeats.push(Heartbeats { from, to, wall_ms, beats: vec![beat] }),
        }
    }

    /// Reads the list of members if it is another one; returns the one before.
    pub fn follow_cluster_view(&mut self) -> Option<Arc<Members>> {
        let is_new = self.cluster_view.version() > self.members.version;
        is_new.then(|| std::mem::replace(&mut self.members, self.cluster_view.members()))
    }
}

impl Groups {
    /// Takes a frame of another node. What Raft has no use for, or must not see, changes nothing.
    pub fn receive(&mut self, frame: Frame, out: &mut impl Replies) {
        self.take_frame(frame, out);
    }

    pub(super) fn take_frame(&mut self, frame: Frame, out: &mut dyn Replies) {
        if self.stopped.is_some() || self.env.peers.cluster_view.starts.is_retired() {
            return;
        }
        match frame.0 {
            Said::Raft { group, message, round, common, condition } => {
                let Some(at) = self.position_of(group) else {
                    return self.receive_in_vacancy(Said::Raft { group, message, round, common, condition });
                };
                self.vacancies.note_used(group, self.env.now.mono);
                if self.members[at].group.state.is_stopped() {
                    return self.overhear(at, &message);
                }
                if message.get_msg_type() == MessageType::MsgRequestPreVote {
                    self.tell_if_removed(group, ReplicaId(message.from).node());
                }
                // The last space on the disk is for votes, and for the next start.
                // What it cannot apply in time is held in memory: its leader sends it again.
                let behind = self.members[at].group.machine.apply.submitted_bytes() > UNAPPLIED_BYTES_MAX;
                let fits = message.entries.is_empty() || (self.env.wal.writable().is_ok() && !behind);
                let leads_anew = message.get_msg_type() == MessageType::MsgTimeoutNow;
                let member = &self.members[at];
                let hears = member.group.state.is_running() && member.snapshots.lets_hear(&message);
                if hears && fits && !(leads_anew && self.leadership.retires) {
                    self.step(at, message, round, common, condition, out);
                }
            }
            Said::Heartbeats(heartbeats) => {
                let Heartbeats { from, wall_ms, .. } = heartbeats;
                if self.member(CLOCK_GROUP).is_some_and(|clock| clock.group.node.counts(from)) {
                    self.env.peers.walls.note(from.node(), Now { wall_ms, ..self.env.now });
                }
                heartbeats.each().for_each(|said| self.take_frame(Frame(said), out));
            }
            Said::Ask(ask) => self.answer_ask(ask),
            Said::Snapshot(transfer) => self.receive_transfer(transfer),
            Said::Notice(notice) => self.take_notice(notice, out),
            Said::Receipt(receipt) => self.take_receipt(receipt),
            Said::Seek(group, by) => self.hear_seek(group, by),
            Said::Note(_, note) => self.receive_note(&note),
            Said::Staged { group, from, job } => self.hear_staged(group, from, job),
            Said::Question(question) => self.hear_question(&question),
            Said::Vouch(vouch) => self.hear_vouch(vouch),
            Said::Rest(rest) => self.receive_rest(&rest, out),
            Said::Liveness(liveness) => self.env.peers.cluster_view.hear(liveness),
            Said::Grant(grant) => self.take_grant(grant),
        }
    }

    /// Frames that left in this turn, in their order.
    pub fn take_outgoing(&mut self) -> Vec<Outgoing> {
        let mut outgoing = std::mem::take(&mut self.env.peers.outgoing);
        // Heartbeats go first. One that arrived after the request to sleep would wake its group.
        let heartbeats =
            self.env.peers.heartbeats.drain(..).map(|frame| (frame.to.node(), Said::Heartbeats(frame)));
        outgoing.splice(..0, heartbeats.map(|(to, said)| said.to(to)));
        outgoing.extend(self.env.peers.pieces.take());
        if let Some(overheard) = &mut self.env.peers.overheard {
            overheard.extend(
                outgoing
                    .iter()
                    .filter(|frame| frame.urgency == crate::consensus::peer::Urgency::Heartbeat)
                    .cloned(),
            );
        }
        outgoing
    }

    /// The urgent frames that left since the last call; none at the first.
    pub fn take_overheard(&mut self) -> Vec<Outgoing> {
        self.env.peers.overheard.replace(Vec::new()).unwrap_or_default()
    }

    fn step(
        &mut self,
        at: usize,
        mut message: Message,
        round: u64,
        common: LogIndex,
        condition: Condition,
        out: &mut dyn Replies,
    ) {
        if message.get_msg_type() == MessageType::MsgHeartbeat {
            // Raft gives it back with the answer.
            message.context = round.to_le_bytes().to_vec().into();
        }
        if self.members[at].group.node.leader() == Some(ReplicaId(message.from)) {
            self.rouse(at);
        } else if self.members[at].sleep.is_asleep() {
            // Answers to the last heartbeat end no attempt to sleep.
            self.wake(at);
        }
        let group = &mut self.members[at].group;
        let (kind, from, term) = (message.get_msg_type(), ReplicaId(message.from), Term(message.term));
        let had = group.node.confirmed_by(from).filter(|_| is_answer(kind) && term == group.node.term());
        let committed = LogIndex(message.commit);
        if let Err(misuse) = group.node.step(message) {
            let id = group.id;
            return self.tell_contradiction(id, from.node(), misuse);
        }
        if let Some(had) = had {
            group.hear(from, (condition, committed), had, self.env.now.mono, out);
        }
        group.notice_leadership(out);
        match kind {
            MessageType::MsgHeartbeat if group.node.leader() == Some(from) => {
                group.node.follow_common(common);
                group.outside.take_if(|notice| notice.term <= term);
            }
            MessageType::MsgHeartbeatResponse => group.confirm(from, term, round),
            _ => {}
        }
        if had.is_some() || kind == MessageType::MsgRequestPreVote {
            self.read_for(at, from);
        }
        self.mark(at);
    }

    /// Reports a refused message, unless delays and changes of members explain it. The node retires if the
    /// message shows that a member has lost acknowledged entries.
    fn tell_contradiction(&mut self, id: GroupId, from: NodeId, misuse: Misuse) {
        let (now, from, peers) = (self.env.now.mono, from.0, &mut self.env.peers);
        match misuse {
            Misuse::WrongReceiver | Misuse::WrongSender | Misuse::Ignored => return,
            Misuse::Forgotten => peers.cluster_view.starts.retire(format!(
                "group {id} lacks entries here that node {from:012x} says were confirmed, as when a directory is put back from a copy or a \
                 disk loses synced writes; {}",
                loss::replacement(self.env.layout.node)
            )),
            Misuse::Committed => peers.cluster_view.starts.retire(format!(
                "group {id} has committed other entries here than node {from:012x} sends: another member has lost data, or was restored from \
                 a copy. This node stops to keep its entries. Save its directory, and see \"Older copy\" in the recovery manual"
            )),
            _ if peers.contradicted.is_some_and(|at| now < at.plus_millis(CONTRADICTION_TOLD_MS)) => return,
            _ => self.env.say(format!("group {id} refuses what node {from:012x} says: {misuse}; if this goes on, replace that node")),
        }
        self.env.peers.contradicted = Some(now);
    }

    /// Whether a member was found to contradict the logs of this core, for the judge of a simulation.
    pub const fn was_contradicted(&self) -> bool {
        self.env.peers.contradicted.is_some()
    }

    /// The groups that could be opened, for simulations.
    pub fn all(&self) -> impl Iterator<Item = &crate::group::Group> {
        self.members.iter().map(|member| &member.group)
    }

    /// The groups without a replica here, for simulations.
    pub fn vacant(&self) -> impl Iterator<Item = super::ReplicaStatus> {
        self.vacancies.statuses(GroupId(0)..GroupId(u32::MAX), &self.env)
    }

    pub fn all_mut(&mut self) -> impl Iterator<Item = &mut crate::group::Group> {
        self.members.iter_mut().map(|member| &mut member.group)
    }

    /// Hands a leadership over to any voter that keeps up, for simulations.
    pub fn hand_over(&mut self, group: GroupId) -> bool {
        let Some(at) = self.position_of(group) else { return false };
        let (group, own) = (&self.members[at].group, self.env.layout.replica());
        let mut others = group.configuration.voters.iter().copied().filter(|voter| *voter != own);
        let heir = others.find(|voter| group.node.keeps_up(*voter));
        heir.is_some_and(|heir| self.env.hand_over_to(&mut self.members[at].group, heir))
    }

    /// Lets answers to heartbeats leave before entries are stable (O5): they promise nothing but the term. Else slow disks would cost the leader
    /// its lease. Behind a disk that hangs they do wait, so that a leader without a quorum of disks steps down and tells its clients.
    pub(super) fn hasten_heartbeats(&self, at: usize, ready: &mut Ready) {
        let hangs = self.env.is_disk_hung(self.env.now.mono);
        if ready.hard_state.is_none() && self.members[at].group.log.voted <= self.env.wal.stable() && !hangs {
            let is_heartbeat =
                |message: &mut Message| message.get_msg_type() == MessageType::MsgHeartbeatResponse;
            ready.messages.extend(ready.messages_when_stable.extract_if(.., is_heartbeat));
        }
    }

    /// Sends what Raft has to say for a group.
    pub(super) fn post(&mut self, at: usize, messages: Vec<Message>) {
        self.post_after(self.env.now.mono, at, messages);
    }

    /// The same with messages that have waited for the disk `since` then.
    pub(super) fn post_after(&mut self, since: Mono, at: usize, messages: Vec<Message>) {
        if messages.is_empty() {
            return;
        }
        self.members[at].group.follow_adoptions();
        let condition = self.leadership.condition(&self.members[at].group, &self.env, since);
        let Member { group, sleep, .. } = &mut self.members[at];
        if let Sleep::Asking(..) = sleep {
            // Who has agreed wakes with it.
            *sleep = Sleep::Awake(0);
        }
        let (mut sent, common) = (None, group.node.common());
        let mut sent_at = self.env.now.mono;
        if pinion_io::planted::is("lease-follows-election-timeout") {
            sent_at = sent_at.plus_millis((self.env.election_ticks - ELECTION_TICKS) as u64 * TICK_MS);
        }
        for message in messages {
            let (from, to) = (ReplicaId(message.from), ReplicaId(message.to));
            let (round, by) = match message.get_msg_type() {
                MessageType::MsgHeartbeat => {
                    (*sent.get_or_insert_with(|| group.begin_round(sent_at)), Role::Leader(common))
                }
                MessageType::MsgHeartbeatResponse => {
                    let round = message.context.first_chunk().map_or(0, |round| u64::from_le_bytes(*round));
                    (round, Role::Follower(condition))
                }
                // It travels beside Raft, when there is one.
                MessageType::MsgSnapshot => continue,
                _ => {
                    let said = Said::Raft { group: group.id, message, round: 0, common, condition };
                    self.env.peers.outgoing.push(said.to(to.node()));
                    continue;
                }
            };
            let (term, commit) = (Term(message.term), LogIndex(message.commit));
            self.env.peers.beat(
                from,
                to,
                self.env.now.wall_ms,
                Beat { group: group.id, term, commit, round, by },
            );
        }
        if sent.is_some() {
            self.give_notice(at);
        }
    }

    /// A replica that takes no part in its group notes who leads, so that clients of this node are served there.
    fn overhear(&mut self, at: usize, message: &Message) {
        let (group, term) = (&mut self.members[at].group, Term(message.term));
        if message.get_msg_type() == MessageType::MsgHeartbeat
            && group.overheard.is_none_or(|(led, _)| led.term <= term)
        {
            let led = Led { by: Some(ReplicaId(message.from).node()), term, ..Led::default() };
            group.overheard = Some((led, self.env.now.mono));
            self.mark(at);
        }
    }

    /// Hands a leadership over as a stopping or a damaged leader does, after all followers have declined and
    /// one has reported missing rows. Returns false, and does nothing, unless all followers keep up.
    pub fn abdicate(&mut self, group: GroupId, without_rows: ReplicaId, is_stopping: bool) -> bool {
        let at = self.position_of(group).expect("it lives here");
        let group = &mut self.members[at].group;
        let followers = Vec::from_iter(group.configuration.others(group.node.replica()));
        if !followers.iter().all(|follower| group.node.keeps_up(*follower)) {
            return false;
        }
        let (last, mut out) =
            (group.node.last().index, |_: pinion_state::ReplyTo, _: pinion_state::Reply<'_>| {});
        for follower in followers {
            let lacks_rows = follower == without_rows;
            let condition =
                crate::consensus::peer::Condition { declines: true, lacks_rows, ..Default::default() };
            group.hear(follower, (condition, last), last, self.env.now.mono, &mut out);
        }
        if is_stopping {
            self.leadership.retires = true;
            self.leadership.transfer(group, &mut self.env, &mut Default::default(), &mut out);
        } else {
            self.env.give_leadership_away(group);
        }
        assert!(!group.node.takes_proposals(), "no transfer has begun");
        true
    }

    /// Begins to hand a leadership over to this replica, if it can take it.
    pub fn bequeath(&mut self, group: GroupId, heir: ReplicaId) {
        let at = self.position_of(group).expect("it lives here");
        if self.members[at].group.node.keeps_up(heir) {
            self.env.hand_over_to(&mut self.members[at].group, heir);
        }
    }
}
