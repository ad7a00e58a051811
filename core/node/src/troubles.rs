//! What clients and the disk put a core through, told as it is counted.
//!
//! A core counts; its host compares after each turn, which costs a few loads, and tells of what is new.

use pinion_io::Mono;
use pinion_shard::{Groups, Outage};
use tracing::{error, info, warn};

/// A core checks for outages this often.
const CHECK_MS: u64 = 100;

/// What is compared.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Seen {
    /// Connections ended because they left too much of their replies untaken.
    pub clients_cut: u64,
    /// Connections ended because too much input was incomplete.
    pub inputs_refused: u64,
    /// Replies refused because clients had not taken others.
    pub replies_refused: u64,
}

/// What of it was told.
#[derive(Debug, Default)]
pub struct Troubles {
    seen: Seen,
    lacks_space: bool,
    outage: Option<Outage>,
    next_check: Mono,
}

impl Troubles {
    /// Tells what is new.
    pub fn tell(&mut self, seen: Seen) {
        if seen != self.seen {
            self.tell_difference(seen);
            self.seen = seen;
        }
    }

    #[cold]
    fn tell_difference(&self, seen: Seen) {
        let told = &self.seen;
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
    }

    /// Logs the beginning and the end of an outage. A node that is still starting has none.
    pub fn tell_outages(&mut self, groups: &Groups, has_started: bool, now: Mono) {
        if now < self.next_check {
            return;
        }
        self.next_check = now.plus_millis(CHECK_MS);
        let (outage, lacks_space) = (groups.outage().filter(|_| has_started), groups.lacks_space());
        match (std::mem::replace(&mut self.outage, outage), outage) {
            (before, Some(outage)) if before != Some(outage) => warn!("cannot serve: {}", outage.text()),
            (Some(before), None) => info!(cause = before.name(), "the outage has ended"),
            _ => {}
        }
        match (std::mem::replace(&mut self.lacks_space, lacks_space), lacks_space) {
            (false, true) => {
                error!("the disk is full: writes are refused until space is freed; reads are still served")
            }
            (true, false) => info!("the disk has space again: writes are accepted"),
            _ => {}
        }
    }
}
