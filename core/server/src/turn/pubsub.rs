//! Dispatches the pub/sub commands and CLIENT TRACKING, and applies subscriber mode.

use pinion_command::{Action, CommandError, CommandId, Label, Local, PubSubAsk, Tracking};
use pinion_protocol::bus::Space;
use pinion_protocol::resp::Request;
use pinion_runtime::ConnId;
use pinion_state::Key;

use super::Core;
use crate::pubsub;

impl Core {
    #[inline]
    pub(super) const fn bus(&mut self) -> pubsub::Context<'_> {
        let Self { bus, connections, cluster, live, clock, owner, .. } = self;
        pubsub::Context { bus, connections, cluster, live, clock, groups: owner }
    }

    /// Looks at a command before it begins, while this core has a subscriber or a tracking client. Returns the error of
    /// a command that a subscriber may not send.
    #[cold]
    pub(super) fn screen(
        &mut self,
        conn: ConnId,
        command: CommandId,
        action: &Action<'_>,
        request: &Request<'_>,
    ) -> Option<CommandError<'static>> {
        if !self.connection(conn).is_in_subscriber_mode() {
            let is_exec = matches!(action, Action::Transaction(pinion_command::TransactionAsk::Exec));
            self.connections.track_command(conn, command, is_exec, request);
            return None;
        }
        let is_allowed = matches!(
            action,
            Action::PubSub(PubSubAsk::Subscribe(_) | PubSubAsk::Unsubscribe(_))
                | Action::Local(Local::Quit | Local::Reset | Local::Ping)
        );
        let allowed =
            "': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context";
        (!is_allowed).then(|| {
            CommandError::Quoting(
                "ERR Can't execute '",
                Label::of(command, request).name().as_bytes(),
                allowed,
            )
        })
    }

    #[inline(never)]
    pub(super) fn pubsub(&mut self, conn: ConnId, ask: PubSubAsk, request: Request<'_>) {
        match ask {
            _ if self.refuse_sharded(conn, ask, &request) => {}
            PubSubAsk::Subscribe(space) => {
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
    }

    /// In cluster mode, the error for sharded channels of several slots or of another node.
    pub(super) fn sharded_refusal(
        &self,
        conn: ConnId,
        ask: PubSubAsk,
        request: &Request<'_>,
    ) -> Option<String> {
        let count = match ask {
            _ if !self.cluster.is_advertised() => return None,
            PubSubAsk::Subscribe(Space::Shard) => request.len(),
            PubSubAsk::Publish(Space::Shard) => 1,
            // A subscription outlives a change of leader, so SUNSUBSCRIBE is never redirected.
            _ => return None,
        };
        let slot = Key::new(request.arg(1)).slot();
        if request.args(1).take(count).any(|channel| Key::new(channel).slot() != slot) {
            return Some("CROSSSLOT Keys in request don't hash to the same slot".to_owned());
        }
        self.redirection(conn, slot)
    }

    /// Answers with that error. Returns whether it did.
    pub(super) fn refuse_sharded(&mut self, conn: ConnId, ask: PubSubAsk, request: &Request<'_>) -> bool {
        let Some(text) = self.sharded_refusal(conn, ask, request) else { return false };
        self.connections.answer(conn, |encoder| encoder.error(text.as_bytes()));
        true
    }
}
