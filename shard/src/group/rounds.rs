//! What a group contributes to a [round](crate::groups::rounds).

use pinion_state::members::Level;
use pinion_wal::LogIndex;

use super::{Group, Writer};

impl Group {
    /// Whether a batch of this epoch would be proposed at once, and be executed when the core's log has it.
    pub fn takes_rounds(&self, epoch: u64) -> bool {
        self.commits_alone()
            && self.may_propose()
            && self.knows_slots()
            && self.knows_locks()
            && self.outside.is_none()
            && self.state.refusal().is_none()
            && self.configuration.members.level >= Level::OWN
            && self.machine.apply.state().tenure.serves(epoch)
    }

    /// The index of the next entry, if the batches that wait to be proposed change only locked keys.
    pub fn next_round_entry(&self) -> Option<LogIndex> {
        self.pending.iter().all(|pending| pending.batch.is_record()).then(|| self.node.last_index().next())
    }

    /// Notes that the entries from `first` on belong to the round with this number.
    pub fn note_round(&mut self, first: LogIndex, number: u64) {
        let entries = self.proposed.iter_mut().rev().take_while(|entry| entry.index >= first);
        entries.for_each(|entry| entry.writer = Writer::Round(number));
    }

    /// No earlier round has writes that are not applied. `None` if other writes may change unlocked keys.
    pub fn first_unapplied_round(&self) -> Option<u64> {
        self.next_round_entry()?;
        self.proposed.iter().try_fold(u64::MAX, |first, entry| match entry.writer {
            Writer::Guarded => Some(first),
            Writer::Round(number) => Some(first.min(number)),
            Writer::Unknown => None,
        })
    }

    /// The number of batches that wait to be proposed, of their commands and of their bytes.
    pub fn pending_size(&self) -> (usize, u64, usize) {
        let commands = self.pending.iter().map(|pending| u64::from(pending.batch.count())).sum();
        (self.pending.len(), commands, self.pending_bytes)
    }
}
