//! Who the client of a connection is, and what it has done.

use pinion_cluster::routing::maps::{Caller, MapUse};
use pinion_command::{Client, Label};
use pinion_io::Mono;
use pinion_runtime::Address;

#[derive(Clone, Debug)]
pub struct Session {
    /// What it has told about itself, and what it may do.
    pub client: Client,
    pub peer: Address,
    /// The address it connected to.
    pub local: Address,
    /// Milliseconds on the host's monotonic clock when it connected.
    pub since_ms: u64,
    /// The same, when it last sent something.
    pub active_ms: u64,
    pub last: Label,
    map_use: MapUse,
}

impl Session {
    pub const fn new(client: Client, peer: Address, local: Address, now_ms: u64) -> Self {
        Self {
            client,
            peer,
            local,
            since_ms: now_ms,
            active_ms: now_ms,
            last: Label::NONE,
            map_use: MapUse::NONE,
        }
    }

    /// The connection as a user of the slot map.
    pub fn caller(&mut self) -> Caller<'_> {
        Caller {
            ip: self.peer.ip(),
            library: &self.client.library,
            connected: Mono(0).plus_millis(self.since_ms),
            map_use: &mut self.map_use,
        }
    }

    pub fn user(&self) -> &[u8] {
        self.client.identity.user().name()
    }

    /// The name of its last command, as CLIENT LIST shows it.
    pub fn last_command(&self) -> &'static str {
        if self.last == Label::NONE { "NULL" } else { self.last.name() }
    }
}
