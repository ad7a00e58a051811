//! Repair: a replica whose rows are damaged, and whose log is whole, takes those of its leader (D3).
//!
//! | it finds | meanwhile it |
//! |---|---|
//! | a damaged table | hands its leadership over; where nobody is better off it leads, and serves the rows that can be read |
//! | that an entry cannot be executed for the damage, or that its tree cannot be opened | *lacks rows*: it neither leads nor campaigns, and executes nothing |
//! | that its log lost records, or an entry that no rows would help with | is not repaired: it neither votes nor acknowledges, and only overhears who leads |
//!
//! In the first two cases it votes and logs as ever: a quorum loses nothing by it. It holds committed entries back, and tells its leader at
//! every tick that it wants rows that reach beyond what it has applied. They come as a [snapshot](super::snapshots), which takes the place of the
//! damaged ones in one durable step; what its log has behind that is applied then.
//!
//! One that lacks rows gives who asks for its vote the entries which that one lacks for it, within the limits of `node/tail.rs`.
//!
//! Nothing of this is stored: after a crash the damage is found again, or the new rows are there.

use pinion_wal::{LogIndex, Mono, Term};
use raft::eraftpb::{Message, MessageType};

use super::{Groups, Led, Member};
use crate::apply::Halt;
use crate::consensus::peer::{Part, Snapshot};
use crate::group::{Event, Group, Rows};
use crate::limits::{REMARKS_MAX, REPAIR_HEARD_MS, REPAIR_LED_MS, UNAPPLIED_BYTES_MAX};
use crate::{CLOCK_GROUP, GroupId, ReplicaId, Replies, ReplyError};

/// The requests for repair that a leader has received.
#[derive(Default)]
pub(super) struct Repair {
    /// Of other replicas, one of each at most.
    wants: Vec<Want>,
}

/// Another replica is damaged.
struct Want {
    by: ReplicaId,
    /// Rows that reach up to here would repair it; 0: none would.
    rows_to: LogIndex,
    heard: Mono,
}

impl Repair {
    /// Whether no other replica asks for rows.
    pub const fn is_over(&self) -> bool {
        self.wants.is_empty()
    }

    /// Whom the rows of this replica would repair, and how far they must reach for each.
    pub fn wanted(&self) -> impl Iterator<Item = (ReplicaId, LogIndex)> {
        let helped = self.wants.iter().filter(|want| want.rows_to > LogIndex(0));
        helped.map(|want| (want.by, want.rows_to))
    }
}

impl Group {
    pub(super) fn has_damaged_tables(&self) -> bool {
        !self.machine.apply.tree().damages().is_empty()
    }
}

impl Groups {
    /// Groups that wait for the rows of another replica, because their own are damaged.
    #[must_use]
    pub fn groups_in_repair(&self) -> usize {
        self.members.iter().filter(|member| member.group.needs_repair()).count()
    }

    /// Those of them that execute nothing until then.
    #[must_use]
    pub fn groups_without_rows(&self) -> usize {
        let lacks = |member: &&Member| member.group.state.rows() == Rows::Missing;
        self.members.iter().filter(lacks).filter(|member| member.group.needs_repair()).count()
    }

    /// What people are to be told of repairs, disks and clocks since the last call; of very much the beginning.
    pub fn take_remarks(&mut self) -> Vec<String> {
        std::mem::take(&mut self.remarks)
    }

    pub(super) fn say(&mut self, line: String) {
        if self.remarks.len() < REMARKS_MAX {
            self.remarks.push(line);
        }
    }

    pub(super) fn say_rows_lack(&mut self, id: GroupId, why: &str) {
        self.say(format!(
            "group {id} cannot use its rows here, and asks another node for them; the remedy that follows is needed only if no \
             healthy node leads the group: {why}"
        ));
    }

    /// Begins the repair of groups in whose tables damage was found. Once in a tick.
    pub(super) fn notice_damage(&mut self) {
        for id in self.engine.take_damaged_trees().into_iter().map(|tree| GroupId(tree.0)) {
            let Some(at) = self.position_of(id) else { continue };
            let member = &mut self.members[at];
            let can_be_helped = !member.group.state.is_stopped() && !member.group.node.is_only_voter();
            if can_be_helped
                && matches!(member.group.state.rows(), Rows::Complete | Rows::Adopting)
                && member.group.has_damaged_tables()
            {
                member.group.state.handle(Event::DamageFound);
                self.say(format!("group {id} has a damaged table here, and asks another node for its rows"));
                self.wake(at);
            }
        }
    }

    /// An entry cannot be executed: the replica goes on without rows if those of another one would help, and halts otherwise.
    pub(super) fn repair_or_halt(&mut self, at: usize, halt: &Halt, out: &mut impl Replies) {
        if !halt.is_of_damaged_rows() || self.members[at].group.node.is_only_voter() {
            return self.halt(at, halt.to_string(), out);
        }
        // Who has all entries need not wait for an election.
        self.give_leadership_away(at);
        let group = &mut self.members[at].group;
        group.node.abstain();
        group.notice_leadership(out);
        group.abandon(out);
        group.machine.forget_rows(ReplyError::TryAgain);
        let apply = &mut group.machine.apply;
        group.state.handle(Event::RowsLost);
        apply.give_up_rows(apply.last_submitted());
        group.node.applied(apply.applied().0);
        let id = group.id;
        self.say_rows_lack(id, &halt.to_string());
        self.mark(at);
    }

    fn halt(&mut self, at: usize, text: String, out: &mut impl Replies) {
        let group = &mut self.members[at].group;
        self.halted.push(group.id);
        group.state.handle(Event::Halted(text));
        // Nobody reads it any more, and the others of the core need the room.
        group.machine.forget_rows(ReplyError::ReadOnly);
        group.lease.step_down();
        if group.id == CLOCK_GROUP && !self.peers.has_company() {
            self.word.forsake();
        }
        self.abandon(at, out);
        self.mark(at);
    }

    fn give_leadership_away(&mut self, at: usize) {
        let group = &self.members[at].group;
        let heirs =
            group.configuration.others(self.layout.replica()).filter(|heir| group.node.keeps_up(*heir));
        if let Some(heir) = heirs.max_by_key(|heir| group.node.confirmed_by(*heir)) {
            self.hand_over_to(at, heir);
        }
    }

    /// Begins to hand a leadership over to this replica, if it can take it.
    #[cfg(test)]
    pub(crate) fn bequeath(&mut self, group: GroupId, heir: ReplicaId) {
        let at = self.position_of(group).expect("it lives here");
        if self.members[at].group.node.keeps_up(heir) {
            self.hand_over_to(at, heir);
        }
    }

    /// Sees to the repair of a group that is awake, at a tick.
    pub(super) fn oversee_repair(&mut self, at: usize) {
        let now = self.now.mono;
        let is_old = |heard: Mono| now > heard.plus_millis(REPAIR_HEARD_MS);
        let member = &mut self.members[at];
        member.group.follow_adoptions();
        let wants = &mut member.snapshots.repair.wants;
        wants.retain(|want| !is_old(want.heard));
        member.group.node.pass_over(wants.iter().map(|want| want.by));
        if member.group.state.is_stopped() {
            if member.group.overheard.take_if(|(_, heard)| is_old(*heard)).is_some() {
                self.mark(at);
            }
            self.want(at, LogIndex(0));
        } else if member.group.needs_repair() && !member.group.state.is_installing() {
            self.seek_rows(at);
        } else if member
            .group
            .unflushed_adoption()
            .is_some_and(|index| index <= member.group.machine.applied().index)
        {
            // An `Adopt` that was refused or overwritten causes no flush of its own.
            self.request_seal(at);
        }
    }

    fn seek_rows(&mut self, at: usize) {
        self.mark(at);
        let member = &mut self.members[at];
        if !member.group.state.lacks_rows() && !member.group.has_damaged_tables() {
            member.group.state.handle(Event::DamageGone);
            member.group.machine.apply.hold(false);
            let id = member.group.id;
            return self.say(format!(
                "group {id} needs no repair: its table is whole when it is read again, or gone"
            ));
        }
        let Member { group, snapshots, .. } = member;
        // A leader that has no rows to give must not lose its quorum to who waits for them.
        let can_wait =
            snapshots.is_taking() || group.machine.apply.submitted_bytes() < UNAPPLIED_BYTES_MAX / 2;
        let holds = can_wait && group.node.hears_leader() && group.busy_bytes() == 0;
        group.machine.apply.hold(holds);
        if !group.node.is_leader() {
            let next = group.machine.applied().index.next();
            self.want(at, next);
        } else if group.ready_before(Mono(self.now.mono.0.saturating_sub(REPAIR_LED_MS * 1_000_000))) {
            self.give_leadership_away(at);
        }
    }

    /// Tells the leader that this replica is damaged; everybody, if none is known: the group may sleep.
    fn want(&mut self, at: usize, rows_to: LogIndex) {
        let group = &self.members[at].group;
        let leader = group.node.leader().filter(|_| !group.state.is_stopped());
        let told = leader.map_or_else(|| self.peers.members.replicas.clone(), |leader| vec![leader]);
        let (own, led_by) = (self.layout.replica(), group.led().by);
        for to in told.into_iter().filter(|to| *to != own && led_by.is_none_or(|node| node == to.node())) {
            self.tell(at, to, Snapshot::reaching(rows_to), Part::Want);
        }
    }

    /// Another replica says that it is damaged.
    pub(super) fn hear_want(&mut self, at: usize, by: ReplicaId, rows_to: LogIndex) {
        self.wake(at);
        let Member { group, snapshots, .. } = &mut self.members[at];
        let is_follower = group.node.confirmed_by(by).is_some();
        if is_follower && rows_to <= group.node.last().index.next() {
            let wants = &mut snapshots.repair.wants;
            wants.retain(|want| want.by != by);
            wants.push(Want { by, rows_to, heard: self.now.mono });
        }
    }

    /// The rows of another replica have taken the place of damaged ones.
    pub(super) fn end_repair(&mut self, at: usize, from: ReplicaId) {
        let member = &mut self.members[at];
        let (id, index, node) = (member.group.id, member.group.machine.applied().index, from.node().0);
        self.say(format!("group {id} is repaired: it has the rows of node {node:012x} up to entry {index}"));
    }

    /// A replica that takes no part in its group notes who leads, so that clients of this node are served there.
    pub(super) fn overhear(&mut self, at: usize, message: &Message) {
        let (group, term) = (&mut self.members[at].group, Term(message.term));
        if message.get_msg_type() == MessageType::MsgHeartbeat
            && group.overheard.is_none_or(|(led, _)| led.term <= term)
        {
            let led = Led { by: Some(ReplicaId(message.from).node()), term, ..Led::default() };
            group.overheard = Some((led, self.now.mono));
            self.mark(at);
        }
    }
}
