//! Encodes the reply of a direct read into the output of its connection.

use pinion_command::{CommandId, encode};
use pinion_runtime::ConnId;
use pinion_state::{Replies, Reply, ReplyTo};

use super::ReplyRouter;

/// Takes the one reply of the command that is beginning.
pub(crate) struct DirectReply<'r> {
    pub router: &'r mut ReplyRouter,
    pub conn: ConnId,
    pub command: CommandId,
    /// When the last byte of the command was read.
    pub start_ticks: u64,
    /// The bytes of its values, once it is encoded. It stays `None` if there is no memory for them.
    pub bytes: Option<usize>,
}

impl Replies for DirectReply<'_> {
    fn reply(&mut self, to: ReplyTo, reply: Reply<'_>) {
        let Self { conn, command, start_ticks, .. } = *self;
        let bytes = match reply {
            Reply::Bulk(value) => value.len(),
            Reply::Nested(parts) => {
                self.router.note_collection(conn, command, parts.len());
                parts.len()
            }
            _ => 0,
        };
        if self.router.admits(conn, bytes) {
            self.router.answer_here(conn, start_ticks, to.slot, |encoder| encode(command, reply, encoder));
            self.bytes = Some(bytes);
        }
    }
}
