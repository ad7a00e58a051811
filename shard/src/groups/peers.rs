//! The groups of a core among replicas on other nodes: frames that come and go, ticks, leases, and time from afar.
//!
//! Frames of a turn are taken in between [`Groups::begin`] and [`Groups::turn`]; those that leave are to be sent after it
//! ([`Groups::take_outgoing`]). What promises that something is on this disk leaves when it is.

use std::rc::Rc;
use std::sync::Arc;

use pinion_wal::{LogIndex, Mono, Term};
use raft::eraftpb::{Message, MessageType};

use super::leadership::Leadership;
use super::sleep::Sleep;
use super::snapshots::Pieces;
use super::{Groups, Member};
use crate::clock::{Gauge, Walls};
use crate::consensus::node::{Misuse, Ready};
use crate::consensus::peer::{
    Ask, Beat, Condition, Frame, Grant, Heartbeats, Outgoing, Role, Said, is_answer,
};
use crate::group::Group;
use crate::limits::{
    CONTRADICTION_TOLD_MS, ELECTIONS_PER_TICK_MAX, FRAME_BEATS_MAX, MEMBERS_MAX, RANK_PATIENCE_TICKS,
    TICK_MS, UNAPPLIED_BYTES_MAX,
};
use crate::membership::members::Members;
use crate::register::Register;
use crate::{CLOCK_GROUP, FIRST_DATA_GROUP, GroupId, NodeId, Now, ReplicaId, Replies, loss};

/// Who leads a group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Led {
    /// The node, if one is known.
    pub by: Option<NodeId>,
    /// The term in which it does.
    pub term: Term,
    /// How many other nodes have what it acknowledges, at least.
    pub copies: usize,
    /// The nodes that vote; the other places have 0.
    pub voters: [u64; MEMBERS_MAX],
    /// Whether a majority of these is all that the group needs: they are known, and it is not on its way to others.
    pub is_settled: bool,
    /// The nodes that an operator has made learners of this group; the other places have 0.
    pub learners: [u64; MEMBERS_MAX],
}

/// What a core knows of other nodes.
pub(super) struct Peers {
    pub register: Arc<Register>,
    /// What the register held in the last turn.
    pub members: Arc<Members>,
    /// When the election clocks tick next; none without replicas on other nodes.
    next_tick: Option<Mono>,
    pub leadership: Leadership,
    /// Tells this start of the core from others.
    pub life: u64,
    pub outgoing: Vec<Outgoing>,
    pub walls: Walls,
    pub gauge: Gauge,
    /// When people were last told of a message that contradicts a log.
    contradicted: Option<Mono>,
    /// Those of this turn.
    heartbeats: Vec<Heartbeats>,
    /// Copies of the urgent frames that left, for the judge of a simulation if it has asked for them.
    #[cfg(feature = "harness")]
    overheard: Option<Vec<Outgoing>>,
    pub pieces: Rc<Pieces>,
}

impl Peers {
    pub fn new(now: Mono, register: Arc<Register>, life: u64) -> Self {
        Self {
            members: register.members(),
            register,
            next_tick: None,
            leadership: Leadership::new(now),
            life,
            outgoing: Vec::new(),
            walls: Walls::default(),
            gauge: Gauge::default(),
            contradicted: None,
            heartbeats: Vec::new(),
            #[cfg(feature = "harness")]
            overheard: None,
            pieces: Rc::default(),
        }
    }

    pub const fn next_tick(&self) -> Option<Mono> {
        self.next_tick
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

    /// Reads the list of members if it is another one; answers whether it was.
    pub fn follow_register(&mut self) -> bool {
        let is_new = self.register.version() > self.members.version;
        if is_new {
            self.members = self.register.members();
        }
        is_new
    }
}

impl Group {
    /// Who leads it, as far as this replica knows.
    pub(super) fn led(&self) -> Led {
        let (by, term) = match (&self.outside, &self.overheard) {
            (Some(notice), _) => (Some(notice.from), notice.term),
            (None, Some((led, _))) => return *led,
            (None, None) => (self.node.leader().filter(|_| !self.state.is_stopped()), self.node.term()),
        };
        let configuration = self.known_configuration();
        let voters =
            std::array::from_fn(|place| configuration.voters.get(place).map_or(0, |voter| voter.node().0));
        let mut kept = configuration
            .placement
            .iter()
            .flat_map(|goal| &goal.learners)
            .filter(|it| configuration.has(**it));
        let learners = std::array::from_fn(|_| kept.next().map_or(0, |learner| learner.node().0));
        // The configuration may have gone with the rows.
        let copies =
            if self.state.lacks_rows() && !self.state.is_vacated() { 0 } else { configuration.copies() };
        Led {
            by: by.map(ReplicaId::node),
            term,
            copies,
            voters,
            is_settled: configuration.outgoing.is_empty(),
            learners,
        }
    }
}

impl Groups {
    /// Takes a frame of another node. What Raft has no use for, or must not see, changes nothing.
    pub fn receive(&mut self, frame: Frame, out: &mut impl Replies) {
        if self.stopped.is_some() {
            return;
        }
        match frame.0 {
            Said::Raft { group, message, round, common, condition } => {
                let Some(at) = self.position_of(group) else { return };
                if self.members[at].group.state.is_stopped() {
                    return self.overhear(at, &message);
                }
                if message.get_msg_type() == MessageType::MsgRequestPreVote {
                    self.tell_if_removed(group, ReplicaId(message.from).node());
                }
                // The last space on the disk is for votes, and for the next start.
                // What it cannot apply in time is held in memory: its leader sends it again.
                let behind = self.members[at].group.machine.apply.submitted_bytes() > UNAPPLIED_BYTES_MAX;
                let fits = message.entries.is_empty() || (self.wal.writable().is_ok() && !behind);
                let leads_anew = message.get_msg_type() == MessageType::MsgTimeoutNow;
                let member = &self.members[at];
                let hears = member.group.state.is_running() && member.snapshots.lets_hear(&message);
                if hears && fits && !(leads_anew && self.peers.leadership.retires) {
                    self.step(at, message, round, common, condition, out);
                }
            }
            Said::Heartbeats(heartbeats) => {
                let Heartbeats { from, wall_ms, .. } = heartbeats;
                if self.member(CLOCK_GROUP).is_some_and(|clock| clock.group.node.counts(from)) {
                    self.peers.walls.note(from.node(), Now { wall_ms, ..self.now });
                }
                heartbeats.each().for_each(|said| self.receive(Frame(said), out));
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
            Said::Pulse(pulse) => self.peers.register.hear(pulse),
            Said::Grant(Grant { number, base, count, time_ms, .. }) => {
                if self.fetched.granted(number, base, count, time_ms) {
                    self.learn_time(time_ms);
                }
            }
        }
    }

    /// Frames that left in this turn, in their order.
    pub fn take_outgoing(&mut self) -> Vec<Outgoing> {
        let mut outgoing = std::mem::take(&mut self.peers.outgoing);
        // They go first: one that came behind the word to rest would wake its group again.
        let heartbeats =
            self.peers.heartbeats.drain(..).map(|frame| (frame.to.node(), Said::Heartbeats(frame)));
        outgoing.splice(..0, heartbeats.map(|(to, said)| said.to(to)));
        outgoing.extend(self.peers.pieces.take());
        #[cfg(feature = "harness")]
        if let Some(overheard) = &mut self.peers.overheard {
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
    #[cfg(feature = "harness")]
    pub fn take_overheard(&mut self) -> Vec<Outgoing> {
        self.peers.overheard.replace(Vec::new()).unwrap_or_default()
    }

    fn step(
        &mut self,
        at: usize,
        mut message: Message,
        round: u64,
        common: LogIndex,
        condition: Condition,
        out: &mut impl Replies,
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
        if let Err(misuse) = group.node.step(message) {
            let id = group.id;
            return self.tell_contradiction(id, from.node(), misuse);
        }
        if let Some(had) = had {
            group.hear(from, condition, had, self.now.mono, out);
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
        if had.is_some() {
            self.read_for(at, from);
        }
        self.mark(at);
    }

    /// Tells people of a refused message, unless delays and changes of members explain it.
    fn tell_contradiction(&mut self, id: GroupId, from: NodeId, misuse: Misuse) {
        let (now, from) = (self.now.mono, from.0);
        let was_told = self.peers.contradicted.is_some_and(|at| now < at.plus_millis(CONTRADICTION_TOLD_MS));
        if was_told || matches!(misuse, Misuse::WrongReceiver | Misuse::WrongSender | Misuse::Ignored) {
            return;
        }
        self.peers.contradicted = Some(now);
        self.say(match misuse {
            Misuse::Forgotten => format!(
                "group {id} lacks entries here that node {from:012x} says were confirmed, as when a directory is put back from a copy or a \
                 disk loses synced writes; {}",
                loss::replacement(self.layout.node)
            ),
            // Which of the two is wrong, neither can tell.
            Misuse::Committed => format!(
                "group {id} has committed other entries here than node {from:012x} sends: a member has lost data, or was restored from a copy; \
                 keep the directories of all nodes before you replace any"
            ),
            _ => format!("group {id} refuses what node {from:012x} says: {misuse}; if this goes on, replace that node"),
        });
    }

    /// Whether a member was found to contradict the logs of this core, for the judge of a simulation.
    #[cfg(feature = "harness")]
    pub(crate) const fn was_contradicted(&self) -> bool {
        self.peers.contradicted.is_some()
    }

    /// Lets the election clocks tick. Between two ticks passes at least the time of one, also after a pause.
    pub(super) fn tick(&mut self, out: &mut impl Replies) {
        let now = self.now.mono;
        let Some(due) = self.peers.next_tick.filter(|due| now >= *due && self.stopped.is_none()) else {
            return;
        };
        self.peers.next_tick = Some(now.plus_millis(TICK_MS));
        self.judge_fitness(due);
        self.attention.awake.retain(|at| !self.members[at].sleep.is_asleep());
        self.notice_damage();
        let mut campaigns = Vec::new();
        for number in 0..self.attention.awake.len() {
            let at = self.attention.awake.get(number);
            self.lull(at);
            self.look_for_leader(at);
            self.oversee_repair(at);
            let Member { group, sleep, .. } = &mut self.members[at];
            if group.state.is_running() && !sleep.is_hushed() {
                if group.outside.is_some() && !group.node.is_leader() {
                    group.node.put_off();
                    self.oversee_given(at);
                    continue;
                }
                if let Some(overdue) = group.node.overdue_ticks() {
                    campaigns.push((
                        (group.rank() * RANK_PATIENCE_TICKS).cast_signed() - overdue.cast_signed(),
                        at,
                    ));
                    continue;
                }
                group.node.tick();
                // Followers with full disks answer heartbeats and take no entries: who waits for these must hear something.
                if group.node.is_stuck() && group.has_proposed() {
                    group.node.step_down();
                }
                group.notice_leadership(out);
                self.oversee_given(at);
                self.follow_members(at);
                let member = &self.members[at];
                if !member.group.node.is_settled() || member.begins() {
                    self.mark(at);
                }
            }
        }
        self.begin_campaigns(campaigns, out);
        self.keep_pulse();
        self.keep_for_laggards();
        self.spread_leaderships(out);
    }

    /// Begins as many of the campaigns that are due as a tick has room for: those of system groups, then those with the lowest numbers.
    fn begin_campaigns(&mut self, mut due: Vec<(isize, usize)>, out: &mut impl Replies) {
        due.sort_unstable_by_key(|&(number, at)| (self.members[at].group.id >= FIRST_DATA_GROUP, number, at));
        for (begun, (_, at)) in due.into_iter().enumerate() {
            let group = &mut self.members[at].group;
            if begun < ELECTIONS_PER_TICK_MAX {
                group.node.tick();
                group.notice_leadership(out);
                self.mark(at);
            } else {
                group.node.put_off();
            }
        }
    }

    /// Begins to hand a leadership over, if the heir is there. Answers whether it did.
    pub(super) fn hand_over_to(&mut self, at: usize, heir: ReplicaId) -> bool {
        let group = &mut self.members[at].group;
        let begun = group.node.hand_over(heir);
        if begun {
            // No lease in this term from here on: what is sent may arrive late (M6).
            group.lease.transfer();
            self.mark(at);
        }
        begun
    }

    /// The groups that could be opened, for simulations.
    #[cfg(feature = "harness")]
    pub(crate) fn all(&self) -> impl Iterator<Item = &Group> {
        self.members.iter().map(|member| &member.group)
    }

    #[cfg(feature = "harness")]
    pub(crate) fn all_mut(&mut self) -> impl Iterator<Item = &mut Group> {
        self.members.iter_mut().map(|member| &mut member.group)
    }

    /// Hands a leadership over to any voter that keeps up, for simulations.
    #[cfg(feature = "harness")]
    pub fn hand_over(&mut self, group: GroupId) -> bool {
        let Some(at) = self.position_of(group) else { return false };
        let (group, own) = (&self.members[at].group, self.layout.replica());
        let mut others = group.configuration.voters.iter().copied().filter(|voter| *voter != own);
        let heir = others.find(|voter| group.node.keeps_up(*voter));
        heir.is_some_and(|heir| self.hand_over_to(at, heir))
    }

    /// Lets answers to heartbeats leave before entries are stable (O5): they promise nothing but the term. Else slow disks would cost the leader
    /// its lease. Behind a disk that hangs they do wait, so that a leader without a quorum of disks steps down and tells its clients.
    pub(super) fn hasten_heartbeats(&self, at: usize, ready: &mut Ready) {
        let hangs = self
            .flights
            .front()
            .is_some_and(|oldest| self.now.mono > oldest.since.plus_millis(self.options.wait_ms_max));
        if ready.hard_state.is_none() && self.members[at].voted <= self.wal.stable() && !hangs {
            let is_heartbeat =
                |message: &mut Message| message.get_msg_type() == MessageType::MsgHeartbeatResponse;
            ready.messages.extend(ready.messages_when_stable.extract_if(.., is_heartbeat));
        }
    }

    /// Sends what Raft has to say for a group.
    pub(super) fn post(&mut self, at: usize, messages: Vec<Message>) {
        self.post_after(self.now.mono, at, messages);
    }

    /// The same with messages that have waited for the disk `since` then.
    pub(super) fn post_after(&mut self, since: Mono, at: usize, messages: Vec<Message>) {
        if messages.is_empty() {
            return;
        }
        self.members[at].group.follow_adoptions();
        let condition = self.condition(at, since);
        let Member { group, sleep, .. } = &mut self.members[at];
        if let Sleep::Asking(..) = sleep {
            // Who has agreed wakes with it.
            *sleep = Sleep::Awake(0);
        }
        let (mut sent, common) = (None, group.node.common());
        for message in messages {
            let (from, to) = (ReplicaId(message.from), ReplicaId(message.to));
            let (round, by) = match message.get_msg_type() {
                MessageType::MsgHeartbeat => {
                    (*sent.get_or_insert_with(|| group.begin_round(self.now.mono)), Role::Leader(common))
                }
                MessageType::MsgHeartbeatResponse => {
                    let round = message.context.first_chunk().map_or(0, |round| u64::from_le_bytes(*round));
                    (round, Role::Follower(condition))
                }
                // It travels beside Raft, when there is one.
                MessageType::MsgSnapshot => continue,
                _ => {
                    let said = Said::Raft { group: group.id, message, round: 0, common, condition };
                    self.peers.outgoing.push(said.to(to.node()));
                    continue;
                }
            };
            let (term, commit) = (Term(message.term), LogIndex(message.commit));
            self.peers.beat(from, to, self.now.wall_ms, Beat { group: group.id, term, commit, round, by });
        }
        if sent.is_some() {
            self.give_notice(at);
        }
    }

    /// Tells the cores of this node who keeps the clock, and asks it for the time if somebody waits for that.
    pub(super) fn ask_for_time(&mut self) {
        if !self.peers.has_company() {
            return self.fetched.want_nothing();
        }
        if let Some(clock) = self.member(CLOCK_GROUP) {
            self.word.set_keeper(clock.group.led().by.map_or(0, |node| node.0));
        }
        if self.word.keeper() == self.layout.node.0 {
            return self.fetched.want_nothing();
        }
        if let Some((number, count)) = self.fetched.ask(self.now.mono) {
            // Who is not known is looked for: others do not answer.
            let own = self.layout.node;
            let others =
                self.peers.members.replicas.iter().map(|replica| replica.node()).filter(|node| *node != own);
            let any = || others.clone().nth(number as usize % others.clone().count().max(1));
            let known = Some(NodeId(self.word.keeper())).filter(|keeper| keeper.0 != 0);
            let Some(keeper) = known.or_else(any) else {
                return;
            };
            let ask = Ask { node: self.layout.node, core: self.core, number, count };
            self.peers.outgoing.push(Said::Ask(ask).to(keeper));
        }
    }

    /// Gives timestamps of this node's oracle away. Without any nothing is said: the other core asks again.
    fn answer_ask(&mut self, Ask { node, core, number, count }: Ask) {
        if count == 0 {
            return;
        }
        if let Ok(issued) = self.word.take(count, self.now.mono) {
            let grant = Grant { core, number, base: issued.base, count, time_ms: issued.time_ms };
            self.peers.outgoing.push(Said::Grant(grant).to(node));
        }
    }
}
