//! Matches connections against the filter of CLIENT LIST or CLIENT KILL.

use crate::command::Filter;
use crate::connection::conn::Connection;

impl Filter {
    /// Whether this is who asks.
    #[must_use]
    pub fn is_asking(&self, connection: &Connection) -> bool {
        self.asking == Some(connection.session.client.id)
    }

    /// Whether a client is meant. One that is being closed is not there any more.
    #[must_use]
    pub fn means(&self, connection: &Connection) -> bool {
        let session = &connection.session;
        let is = |wanted: &Option<Vec<u8>>, address: &dyn std::fmt::Display| {
            wanted.as_ref().is_none_or(|wanted| address.to_string().as_bytes() == wanted)
        };
        !self.nobody
            && !connection.is_gone()
            && self.subscribes.is_none_or(|subscribes| subscribes == connection.is_subscriber())
            && (self.ids.is_empty() || self.ids.contains(&session.client.id))
            && self.spared != Some(session.client.id)
            && self.user.as_ref().is_none_or(|user| session.user() == user)
            && is(&self.peer, &session.peer)
            && is(&self.local, &session.local)
    }
}
