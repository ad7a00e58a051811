//! Matches connections against the filter of CLIENT LIST or CLIENT KILL.

use pinion_command::command::{Filter, Filtered};

use crate::connection::conn::Connection;

impl Filtered for Connection {
    fn client_id(&self) -> u64 {
        self.session.client.id
    }

    fn matches(&self, filter: &Filter) -> bool {
        let session = &self.session;
        let is = |wanted: &Option<Vec<u8>>, address: &dyn std::fmt::Display| {
            wanted.as_ref().is_none_or(|wanted| address.to_string().as_bytes() == wanted)
        };
        !filter.nobody
            && !self.is_gone()
            && filter.subscribes.is_none_or(|subscribes| subscribes == self.is_subscriber())
            && (filter.ids.is_empty() || filter.ids.contains(&session.client.id))
            && filter.spared != Some(session.client.id)
            && filter.user.as_ref().is_none_or(|user| session.user() == user)
            && is(&filter.peer, &session.peer)
            && is(&filter.local, &session.local)
    }
}
