//! CLIENT LIST on one core, some lines in a turn: the line of a client takes about half a microsecond, and there may be ten
//! thousand of them. Who comes or goes meanwhile may be in the list or not.

use std::collections::VecDeque;

use crate::cluster::owner::Owner;
use crate::connection::clients::{Filter, write_line};
use crate::turn::Core;
use crate::{ConnId, Outbox, message};

/// Lines written in one turn.
const LINES_A_TURN: usize = 256;

/// A list in the making.
pub(crate) struct Listing {
    /// The core that asks.
    asking: u16,
    gathering: u32,
    part: u32,
    filter: Filter,
    /// Those who are still to be written, in the order in which they came; `None`: it has not begun.
    left: Option<VecDeque<ConnId>>,
    lines: Vec<u8>,
}

impl<O: Owner> Core<O> {
    /// Begins a list for a core, which may be this one, when those before it are whole.
    pub(crate) fn begin_listing(&mut self, asking: u16, gathering: u32, part: u32, detail: &[u8]) {
        let filter = Filter::read(detail);
        self.listings.push_back(Listing { asking, gathering, part, filter, left: None, lines: Vec::new() });
    }

    fn listed(&self, filter: &Filter) -> VecDeque<ConnId> {
        let meant = self.desk.conns.iter().filter(|conn| filter.means(conn));
        let mut meant: Vec<(u64, ConnId)> = meant.map(|conn| (conn.session.client.id, conn.id)).collect();
        meant.sort_unstable();
        meant.into_iter().map(|(_, conn)| conn).collect()
    }

    /// Writes more lines of the first list, and answers with it if it is whole.
    pub(crate) fn go_on_listing(&mut self, outbox: &mut Outbox) {
        let Some(mut listing) = self.listings.pop_front() else { return };
        let mut left = listing.left.take().unwrap_or_else(|| self.listed(&listing.filter));
        for conn in left.drain(..left.len().min(LINES_A_TURN)) {
            if let Some(connection) = self.desk.conns.get(conn).filter(|conn| listing.filter.means(conn)) {
                write_line(connection, self.now.mono, &mut listing.lines);
                listing.lines.push(b'\n');
            }
        }
        if !left.is_empty() {
            self.listings.push_front(Listing { left: Some(left), ..listing });
        } else if listing.asking == self.id.0 {
            self.desk.deliver_answer(listing.gathering, listing.part, &listing.lines);
        } else {
            let mut answer = outbox.buffer();
            message::begin_answer(&mut answer, listing.gathering, listing.part);
            answer.extend_from_slice(&listing.lines);
            outbox.message(crate::CoreId(listing.asking), answer);
        }
        if !self.listings.is_empty() {
            outbox.run_again();
        }
    }
}
