//! What clients and the disk put a core through, told as it is counted.
//!
//! A core counts; its host compares after each turn, which costs a few loads, and tells of what is new.

use tracing::{error, info, warn};

/// What is compared.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Seen {
    /// Connections ended because they left too much of their replies untaken.
    pub clients_cut: u64,
    /// Connections ended because too much input was incomplete.
    pub inputs_refused: u64,
    /// Replies refused because clients had not taken others.
    pub replies_refused: u64,
    /// Whether the disk is full.
    pub no_space: bool,
}

/// What of it was told.
#[derive(Debug, Default)]
pub struct Troubles(Seen);

impl Troubles {
    /// Tells what is new.
    pub fn tell(&mut self, seen: Seen) {
        if seen != self.0 {
            self.tell_difference(seen);
            self.0 = seen;
        }
    }

    #[cold]
    fn tell_difference(&self, seen: Seen) {
        let told = &self.0;
        let clients = seen.clients_cut - told.clients_cut;
        if clients > 0 {
            warn!(clients, "connections closed: the clients left too many replies unread");
        }
        let clients = seen.inputs_refused - told.inputs_refused;
        if clients > 0 {
            warn!(clients, "connections closed: the memory for incomplete requests is full");
        }
        let replies = seen.replies_refused - told.replies_refused;
        if replies > 0 {
            warn!(replies, "replies rejected: reply memory is full because clients are not reading");
        }
        match (told.no_space, seen.no_space) {
            (false, true) => {
                error!("the disk is full: writes are refused until space is freed; reads are still served")
            }
            (true, false) => info!("the disk has space again: writes are accepted"),
            _ => {}
        }
    }
}
