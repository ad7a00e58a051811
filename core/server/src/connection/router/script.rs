//! Delivers the replies of scripts outside MULTI.

use pinion_command::CommandId;
use pinion_command::transaction::{Frame, ReplyPlan};
use pinion_runtime::ConnId;
use pinion_state::Reply;

use super::{ReplyRouter, SequenceNumber, Waiter};
use crate::connection::gathering::{Gathering, Shape};

impl ReplyRouter {
    /// Takes the reply of the job. A script that has published messages or was ended goes on like a MULTI block.
    #[inline(never)]
    pub(super) fn finish_script(
        &mut self,
        (conn, place, command): (ConnId, SequenceNumber, CommandId),
        flight: u32,
        value: &[u8],
    ) {
        if let Some(encoded) = Frame::only_reply(value) {
            self.is_script_reply = true;
            self.fill(conn, place, command, flight, encoded.len(), |encoder| encoder.raw(encoded));
            self.is_script_reply = false;
            return;
        }
        let protocol = self.conns.get(conn).map_or_else(Default::default, |connection| connection.protocol());
        let gathering = self.gatherings.insert(Gathering::new(
            conn,
            place,
            command,
            protocol,
            Shape::Exec(ReplyPlan::of_script()),
            1,
        ));
        self.finish(Waiter::Part { gathering, part: 0 }, flight, Reply::Nested(value));
    }
}
