//! Dispatches the pub/sub commands and CLIENT TRACKING, and applies subscriber mode.

use pinion_command::{Action, CommandError, CommandId, Label, Local, PubSubAsk, Tracking};
use pinion_protocol::bus::Space;
use pinion_protocol::resp::Request;
use pinion_runtime::ConnId;
use pinion_state::Key;

use super::Core;
use crate::connection::Flow;
use crate::pubsub;

impl Core {
    #[inline]
    pub(super) const fn bus(&mut self) -> pubsub::Context<'_> {
        let Self { bus, connections, cluster, live, clock, owner, .. } = self;
        pubsub::Context { bus, connections, cluster, live, clock, groups: owner }
    }

    /// Looks at a command before it begins, while this core has a subscriber or a tracking client.
    /// Returns `Some` if the command is answered.
    #[cold]
    pub(super) fn screen(
        &mut self,
        conn: ConnId,
        command: CommandId,
        action: &Action<'_>,
        request: &Request<'_>,
    ) -> Option<Flow> {
        let connection = self.connections.router.conns.get_mut(conn)?;
        if !connection.is_in_subscriber_mode() {
            self.connections.track_command(
                conn,
                command,
                matches!(action, Action::Transaction(pinion_command::TransactionAsk::Exec)),
                request,
            );
            return None;
        }
        let label = Label::of(command, request);
        match action {
            Action::PubSub(PubSubAsk::Subscribe(_) | PubSubAsk::Unsubscribe(_))
            | Action::Local(Local::Quit | Local::Reset) => return None,
            Action::Local(Local::Ping) if request.len() > 2 => return None,
            Action::Local(Local::Ping) => {
                connection.session.last = label;
                connection.begin(label);
                self.connections.answer(conn, |encoder| {
                    encoder.array(2);
                    encoder.bulk(b"pong");
                    encoder.bulk(request.get(1).unwrap_or_default());
                });
            }
            _ => {
                connection.begin(label.rejected());
                let allowed = "': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context";
                self.connections.refuse(
                    conn,
                    &CommandError::Quoting("ERR Can't execute '", label.name().as_bytes(), allowed),
                );
            }
        }
        Some(Flow::Next)
    }

    #[inline(never)]
    pub(super) fn pubsub(&mut self, conn: ConnId, ask: PubSubAsk, request: Request<'_>) -> Flow {
        if self.connections.is_owed(conn) && (!ask.is_query() || self.bus().is_window_full()) {
            return Flow::Wait;
        }
        if self.refuse_sharded(conn, ask, &request) {
            return Flow::Next;
        }
        match ask {
            PubSubAsk::Subscribe(space) => {
                if !self.bus().is_announced(conn, space, &request) {
                    return self.connections.pause_client(conn);
                }
                self.connections.subscribe(conn, space, &request, self.bus.table_bytes_max)
            }
            PubSubAsk::Unsubscribe(space) => self.connections.unsubscribe(conn, space, &request),
            PubSubAsk::Tracking => match Tracking::parse(&request).expect("it was parsed") {
                None => {
                    self.connections.end_tracking(conn);
                    self.connections.answer(conn, |encoder| encoder.ok());
                }
                Some(tracking) => self.bus().start_tracking(conn, tracking),
            },
            _ => self.bus().query(conn, ask, &request),
        }
        Flow::Next
    }

    /// In cluster mode, refuses sharded channels of several slots or of another node. Returns whether it did.
    pub(super) fn refuse_sharded(&mut self, conn: ConnId, ask: PubSubAsk, request: &Request<'_>) -> bool {
        let count = match ask {
            _ if !self.cluster.is_advertised() => return false,
            PubSubAsk::Subscribe(Space::Shard) => request.len(),
            PubSubAsk::Publish(Space::Shard) => 1,
            // A subscription outlives a change of leader, so SUNSUBSCRIBE is never redirected.
            _ => return false,
        };
        let slot = Key::new(request.arg(1)).slot();
        if request.args(1).take(count).any(|channel| Key::new(channel).slot() != slot) {
            self.connections.refuse(conn, &CommandError::CrossSlot);
            return true;
        }
        self.redirect(conn, slot)
    }
}
