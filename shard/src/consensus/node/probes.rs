//! A long probe is sent once.
//!
//! A leader that does not know what a follower has sends it entries again with each answer to a heartbeat. Heartbeats pass entries, so
//! a slow way would fill up with copies. A repeated probe goes without them; its answer comes behind that to the first one, or tells that it was lost.

use raft::ProgressState;
use raft::eraftpb::{Message, MessageType};

use super::Node;

/// Entries of so many bytes are repeated all the same, which saves the time of a heartbeat.
pub(super) const REPEATED_BYTES_MAX: usize = 64 << 10;

impl Node {
    /// Lets Raft take a message.
    pub(super) fn step_probing(&mut self, message: Message) -> raft::Result<()> {
        let (raft, kind) = (&mut self.raw.raft, message.get_msg_type());
        let said = raft.msgs.len();
        let probed =
            raft.mut_prs().get_mut(message.from).filter(|it| it.state == ProgressState::Probe && it.paused);
        let Some(progress) = probed else { return self.raw.step(message) };
        // `raft` overlooks an answer that confirms nothing new.
        if kind == MessageType::MsgAppendResponse && !message.reject && message.index == progress.matched {
            progress.resume();
        }
        self.raw.step(message)?;
        if kind == MessageType::MsgHeartbeatResponse
            && let Some(probe) = self.raw.raft.msgs.get_mut(said)
            && probe.entries.iter().map(|entry| entry.data.len()).sum::<usize>() > REPEATED_BYTES_MAX
        {
            drop(probe.take_entries());
        }
        Ok(())
    }
}
