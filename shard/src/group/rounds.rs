//! What a group contributes to a [round](crate::groups::rounds).

use pinion_state::members::Level;

use super::Group;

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

    /// The number of batches that wait to be proposed, of their commands and of their bytes.
    pub fn pending_size(&self) -> (usize, u64, usize) {
        let commands = self.pending.iter().map(|pending| u64::from(pending.batch.count())).sum();
        (self.pending.len(), commands, self.pending_bytes)
    }
}
