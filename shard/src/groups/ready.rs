//! What Raft has ready for one group: entries to log, and committed ones to apply.

use pinion_io::planted;
use pinion_state::{CLOCK_GROUP, Committed, Halt, Replies, ReplyError};
use pinion_wal::{EntryRef, HardState, LogIndex, Term};
use raft::eraftpb::{Entry, EntryType};

use super::Groups;
use super::env::Flight;
use super::epochs::Epochs;
use crate::consensus::node::Ready;
use crate::group::{Event, Group};

impl Groups {
    /// Lets leaders overwrite rows in place. [`Groups::read_at`] then refuses timestamps below the last such write.
    pub const fn discard_history(&mut self) {
        self.env.discards_history = true;
    }

    /// Lets replicas stream the replies above this size. All origins must be able to fetch their chunks.
    pub const fn stream_replies_above(&mut self, bytes: usize) {
        self.env.whole_reply_bytes_max = Some(bytes);
    }

    /// Takes what Raft has ready: logs the entries, applies what is committed.
    pub(super) fn apply(&mut self, at: usize, out: &mut dyn Replies) {
        loop {
            let mut progressed = match self.take_ready(at) {
                Ok(progressed) => progressed,
                Err(halt) => return self.repair_or_halt(at, &halt, out),
            };
            let group = &mut self.members[at].group;
            group.notice_leadership(out);
            if self.env.epochs.as_ref().is_some_and(Epochs::defers_apply) && group.is_applying() {
                return self.mark(at);
            }
            let before = group.machine.applied().index;
            group.machine.apply.stream_replies_above(self.env.whole_reply_bytes_max);
            let more = match group.run_apply(self.env.discards_history, out) {
                Ok(more) => more,
                Err(halt) => return self.repair_or_halt(at, &halt, out),
            };
            let applied = group.machine.applied().index;
            if applied > before {
                group.node.applied(applied);
                progressed = true;
            }
            // No replica will ask for what all of them have.
            let unneeded = applied.min(group.node.common());
            if unneeded > group.node.prev().index {
                group.node.drop_to(unneeded);
            }
            if more {
                // In the next turn: what an entry writes takes time.
                self.mark(at);
            }
            if !progressed || !self.has_ready(at) {
                return;
            }
        }
    }

    /// Whether another [`Groups::apply`] would log, send or execute anything.
    pub(super) fn has_ready(&self, at: usize) -> bool {
        let Group { node, machine, .. } = &self.members[at].group;
        !machine.apply.is_idle() || !node.is_settled()
    }

    /// Logs new entries, and hands committed ones to the pipeline. Returns whether Raft had anything ready.
    pub(super) fn take_ready(&mut self, at: usize) -> Result<bool, Halt> {
        let mut progressed = false;
        while let Some(mut ready) = self.members[at].group.node.ready() {
            progressed = true;
            self.wake(at);
            self.log_ready(at, &mut ready);
            self.commit(at, &mut ready.committed)?;
        }
        Ok(progressed)
    }

    fn log_ready(&mut self, at: usize, ready: &mut Ready) {
        self.members[at].group.note_adoptions(&ready.entries);
        if !(ready.messages.is_empty() && ready.messages_when_stable.is_empty()) {
            self.hasten_heartbeats(at, ready);
            self.post(at, std::mem::take(&mut ready.messages));
        }
        let messages = std::mem::take(&mut ready.messages_when_stable);
        let member = &mut self.members[at];
        let id = member.group.id;
        let mut position = None;
        let commit = member.group.node.committed();
        if let Some(hard_state) = &ready.hard_state {
            // A crash may leave this record without the entries: those that they replace were not committed.
            let before = ready.entries.first().map_or(commit, |first| commit.min(LogIndex(first.index - 1)));
            let hard_state = HardState { term: Term(hard_state.term), vote: hard_state.vote, commit: before };
            if !planted::is("vote-not-persisted") {
                member.group.log.voted = self.env.wal.append_hard_state(id, hard_state);
                position = Some(member.group.log.voted);
            }
        }
        for entry in &ready.entries {
            let (index, term) = (LogIndex(entry.index), Term(entry.term));
            let entry = EntryRef { index, term, kind: entry.entry_type as u8, data: &entry.data };
            position = Some(self.env.wal.append_entries(id, commit, &[entry]));
        }
        match position {
            _ if planted::is("report-before-stable") => {
                member.group.node.persisted(ready.number);
                self.post(at, messages);
            }
            None if member.group.log.flights == 0 => {
                member.group.node.persisted(ready.number);
                self.post(at, messages);
            }
            position => {
                let position = position.unwrap_or_else(|| self.env.wal.appended());
                member.group.log.flights += 1;
                self.env.flights.push_back(Flight {
                    position,
                    member: at,
                    ready: ready.number,
                    since: self.env.now.mono,
                    messages,
                });
            }
        }
    }

    /// Hands what is committed to the pipeline. What it cannot take halts it; what follows is then owed an answer only.
    fn commit(&mut self, at: usize, committed: &mut [Entry]) -> Result<(), Halt> {
        let mut taken = Ok(());
        for entry in committed {
            let (index, term) = (LogIndex(entry.index), Term(entry.term));
            if entry.entry_type != EntryType::EntryNormal {
                taken = self.configure(at, index, term, &entry.data);
                continue;
            }
            let group = &mut self.members[at].group;
            let (answer, data) = (group.answers(term), std::mem::take(&mut entry.data));
            taken = group.machine.apply.submit(Committed { index, term, data, answer });
        }
        taken
    }

    /// Answers what a halted group has in flight: what is committed by now, and in later turns what will be.
    pub(super) fn abandon(&mut self, at: usize, out: &mut dyn Replies) {
        if self.members[at].group.machine.apply.halted().is_none() {
            return;
        }
        while let Some(mut ready) = self.members[at].group.node.ready() {
            self.log_ready(at, &mut ready);
            // The pipeline has halted: whatever is handed to it is answered below.
            drop(self.commit(at, &mut ready.committed));
        }
        self.members[at].group.abandon(out);
        if self.env.peers.has_company() {
            // It does not hear any more what becomes of the others.
            self.members[at].group.resign(out);
        }
    }

    /// An entry cannot be executed: the replica goes on without rows if those of another one would help, and halts otherwise.
    pub(super) fn repair_or_halt(&mut self, at: usize, halt: &Halt, out: &mut dyn Replies) {
        if !halt.is_of_damaged_rows() || self.members[at].group.node.is_only_voter() {
            return self.halt(at, halt.to_string(), out);
        }
        // Who has all entries need not wait for an election.
        self.env.give_leadership_away(&mut self.members[at].group);
        let group = &mut self.members[at].group;
        group.note_leader(self.env.now.mono);
        group.node.abstain();
        group.notice_leadership(out);
        group.abandon(out);
        group.forget_rows(ReplyError::TryAgain);
        let apply = &mut group.machine.apply;
        group.state.handle(Event::RowsLost);
        apply.give_up_rows(apply.last_submitted());
        group.node.applied(apply.applied().0);
        let id = group.id;
        self.env.say_rows_lack(id, &halt.to_string());
        self.mark(at);
    }

    fn halt(&mut self, at: usize, text: String, out: &mut dyn Replies) {
        let group = &mut self.members[at].group;
        self.halted.push(group.id);
        group.state.handle(Event::Halted(text));
        // Nobody reads it any more, and the others of the core need the room.
        group.forget_rows(ReplyError::ReadOnly);
        group.lease.step_down();
        if group.id == CLOCK_GROUP && !self.env.peers.has_company() {
            self.env.allocator.forsake();
        }
        self.abandon(at, out);
        self.mark(at);
    }
}
