//! Routes the replies that concern blocking requests.

use pinion_cluster::exchange::parking::Returned;
use pinion_cluster::waiter::SequenceNumber;
use pinion_command::{CommandId, encode};
use pinion_runtime::ConnId;
use pinion_state::{Replies, Reply, ReplyError, ReplyTo, Role};

use super::ReplyRouter;
use crate::connection::parked::Outcome;

impl ReplyRouter {
    /// Whether such replies wait for the next turn.
    pub(in crate::connection) const fn has_parked_replies(&self) -> bool {
        !self.parked_outcomes.is_empty() || !self.probed.is_empty() || !self.responder.attempts.is_empty()
    }

    /// Takes the result of an attempt on this core. If it answers the request, it goes on to `to`.
    #[cold]
    pub(super) fn finish_attempt(&mut self, to: ReplyTo, flight: u32, reply: Reply<'_>) {
        let failure = Returned::of(reply);
        if failure.is_none() {
            self.reply_to_write(to, reply);
        }
        self.responder.attempts.push((to, failure));
        self.flights.release(flight);
    }

    /// Takes a leader's reply to the blocking request of a client of this core.
    #[cold]
    pub(super) fn finish_parked(
        &mut self,
        (conn, place, command): (ConnId, SequenceNumber, CommandId),
        role: Option<Role>,
        flight: u32,
        reply: Reply<'_>,
        value_bytes: usize,
    ) {
        let reply = match (role, reply) {
            (Some(Role::Inquiry), Reply::Error(ReplyError::DeadlinePassed)) => {
                Reply::Error(ReplyError::ReplyLost)
            }
            _ => reply,
        };
        let outcome = match reply {
            Reply::Error(ReplyError::ReplyLost) => Outcome::Answered,
            Reply::Ok if role == Some(Role::Inquiry) => Outcome::TookNothing,
            Reply::Error(ReplyError::Unknown) if role.is_some() => Outcome::InDoubt,
            // The leader is alive, so the timeout begins anew.
            Reply::Error(ReplyError::Overloaded) if role == Some(Role::Inquiry) => Outcome::InDoubt,
            // The reply of a successful attempt is no error, so this is a failure of the inquiry.
            Reply::Error(_) if role == Some(Role::Inquiry) => Outcome::Refused,
            Reply::Error(
                ReplyError::Moved { .. }
                | ReplyError::Locked
                | ReplyError::TryAgain
                | ReplyError::Overloaded
                | ReplyError::DeadlinePassed,
            ) => Outcome::Refused,
            _ => Returned::of(reply).map_or(Outcome::Answered, Outcome::Returned),
        };
        if matches!(outcome, Outcome::Answered) {
            if let Some(group) = self.flights.get(flight).writes {
                self.flights.retries.count_reply(group, value_bytes);
            }
            // A later WAIT covers this write.
            if let Some((group, connection)) = self.flights.get(flight).writes.zip(self.conns.get_mut(conn)) {
                connection.lanes |= crate::connection::conn::lane(group);
            }
            let is_late = pinion_io::planted::is("timed-out-waiter-drops-element")
                && self.conns.get_mut(conn).is_some_and(|connection| !connection.is_blocked());
            let reply = if is_late { Reply::Nil } else { reply };
            self.fill(conn, place, command, flight, value_bytes, |encoder| encode(command, reply, encoder));
        } else {
            self.flights.release(flight);
        }
        self.parked_outcomes.push((conn, outcome));
    }
}
