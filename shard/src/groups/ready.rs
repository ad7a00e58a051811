//! What Raft has ready for one group: entries to log, and committed ones to apply.

use pinion_wal::{EntryRef, HardState};
use raft::eraftpb::EntryType;

use super::{Flight, Groups};
use crate::apply::{Committed, Halt};
use crate::consensus::node::Ready;
use crate::limits::APPLY_COMMANDS_MAX;
use crate::{LogIndex, Replies, Term, planted};

impl Groups {
    /// Takes what Raft has ready: logs the entries, applies what is committed.
    pub(super) fn apply(&mut self, at: usize, out: &mut impl Replies) {
        loop {
            let mut progressed = false;
            while let Some(mut ready) = self.members[at].group.node.ready() {
                progressed = true;
                self.wake(at);
                self.log_ready(at, &mut ready);
                if let Err(halt) = self.commit(at, ready) {
                    return self.repair_or_halt(at, &halt, out);
                }
            }
            let group = &mut self.members[at].group;
            group.notice_leadership(out);
            let before = group.machine.applied().index;
            let more = match group.machine.apply.run(APPLY_COMMANDS_MAX, out) {
                Ok(more) => more,
                Err(halt) => return self.repair_or_halt(at, &halt, out),
            };
            let applied = group.machine.applied().index;
            if applied > before {
                group.node.applied(applied);
                progressed = true;
            }
            // No replica will ask for what all of them have.
            let common = group.node.common();
            group.node.drop_to(applied.min(common));
            if more {
                // In the next turn: what an entry writes takes time.
                self.mark(at);
            }
            if !progressed {
                return;
            }
        }
    }

    fn log_ready(&mut self, at: usize, ready: &mut Ready) {
        self.members[at].group.note_adoptions(&ready.entries);
        self.hasten_heartbeats(at, ready);
        self.post(at, std::mem::take(&mut ready.messages));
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
                member.voted = self.wal.append_hard_state(id, hard_state);
                position = Some(member.voted);
            }
        }
        if !ready.entries.is_empty() {
            let entries: Vec<EntryRef<'_>> = ready
                .entries
                .iter()
                .map(|entry| EntryRef {
                    index: LogIndex(entry.index),
                    term: Term(entry.term),
                    kind: entry.entry_type as u8,
                    data: &entry.data,
                })
                .collect();
            position = Some(self.wal.append_entries(id, commit, &entries));
        }
        match position {
            _ if planted::is("report-before-stable") => {
                member.group.node.persisted(ready.number);
                self.post(at, messages);
            }
            None if member.flights == 0 => {
                member.group.node.persisted(ready.number);
                self.post(at, messages);
            }
            position => {
                let position = position.unwrap_or_else(|| self.wal.appended());
                member.flights += 1;
                self.flights.push_back(Flight {
                    position,
                    member: at,
                    ready: ready.number,
                    since: self.now.mono,
                    messages,
                });
            }
        }
    }

    /// Hands what is committed to the pipeline. What it cannot take halts it; what follows is then owed an answer only.
    fn commit(&mut self, at: usize, ready: Ready) -> Result<(), Halt> {
        let mut taken = Ok(());
        for entry in ready.committed {
            let (index, term) = (LogIndex(entry.index), Term(entry.term));
            if entry.entry_type != EntryType::EntryNormal {
                taken = self.configure(at, index, term, &entry.data);
                continue;
            }
            let group = &mut self.members[at].group;
            let answer = group.answers(term);
            taken = group.machine.apply.submit(Committed { index, term, data: entry.data, answer });
        }
        taken
    }

    /// Answers what a halted group has in flight: what is committed by now, and in later turns what will be.
    pub(super) fn abandon(&mut self, at: usize, out: &mut impl Replies) {
        if self.members[at].group.machine.apply.halted().is_none() {
            return;
        }
        while let Some(mut ready) = self.members[at].group.node.ready() {
            self.log_ready(at, &mut ready);
            // The pipeline has halted: whatever is handed to it is answered below.
            drop(self.commit(at, ready));
        }
        self.members[at].group.abandon(out);
        if self.peers.has_company() {
            // It does not hear any more what becomes of the others.
            self.members[at].group.resign(out);
        }
    }
}
