//! Closes the connections on which invalid messages arrive, and logs their senders.

use pinion_state::CoreId;

use super::Links;

impl Links {
    /// Closes the connection of a remote requester that sent an invalid message.
    pub fn turn_out(&mut self, name: CoreId) {
        let Some(requester) = self.remote_requesters.iter_mut().find(|it| it.name == name) else { return };
        requester.stream.is_over = true;
        if let Some((node, _)) = requester.from {
            self.report_invalid(node, "request");
        }
    }

    /// Closes the link to a node that sent an invalid reply.
    pub fn reject(&mut self, place: usize) {
        if let Some(node) = self.peers[place].handshake.as_ref().map(|handshake| handshake.node) {
            self.report_invalid(node, "reply");
        }
        self.give_up(place);
    }

    pub(super) fn report_invalid(&mut self, node: u64, what: &str) {
        self.has_rejected = true;
        self.told.push(format!(
            "node {node:012x} sent an invalid {what}, so its connection was closed; if this continues, replace that node"
        ));
    }

    /// Whether a connection was closed for an invalid message. Between correct nodes, that never happens.
    #[must_use]
    pub const fn has_rejected(&self) -> bool {
        self.has_rejected
    }
}
