//! Passes the requests of gateways to their groups.

use pinion_command::{CommandError, CommandId, Span};
use pinion_runtime::ConnId;
use pinion_state::operation::OperationBuf;

use super::Core;
use crate::connection::Flow;

impl Core {
    /// Like any other operation, but never redirected and never answered by a follower.
    #[inline(never)]
    pub(super) fn records(&mut self, conn: ConnId, command: CommandId, operation: OperationBuf) -> Flow {
        let connection = self.connections.router.conns.get(conn).expect("a command comes from a connection");
        let span = Span::of_operation(operation.as_operation());
        if !connection.session.client.identity.is_gateway() {
            self.connections
                .refuse(conn, &CommandError::Text("ERR only the server's own gateways use PINION RECORDS"));
        } else if operation.as_operation().is_stamped_read() || self.is_spread(span) {
            return self.coordinate(conn, command, |core| core.job_of(conn, operation));
        } else {
            let waiter = self.connections.take_place(conn, command);
            self.sender().operation(conn, span.first(), operation.as_operation(), waiter);
        }
        Flow::Next
    }
}
