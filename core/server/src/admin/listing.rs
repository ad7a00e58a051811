//! CLIENT LIST on one core.
//!
//! A line takes about 0.5 microseconds and a core may have 10,000 clients, so a list is written over
//! several turns. A client that connects or disconnects meanwhile may or may not be listed.

use std::collections::VecDeque;

use pinion_cluster::exchange::message;
use pinion_runtime::{ConnId, Outbox};

use super::Context;
use crate::connection::clients::{Filter, write_line};

/// Lines written in one turn.
const LINES_A_TURN: usize = 256;

/// A list in the making.
pub struct Listing {
    /// The core that asks.
    asking: u16,
    gathering: u32,
    part: u32,
    filter: Filter,
    /// Those who are still to be written, in the order in which they came; `None`: it has not begun.
    left: Option<VecDeque<ConnId>>,
    lines: Vec<u8>,
}

impl Context<'_> {
    /// Begins a list for a core, which may be this one, when those before it are whole.
    pub fn begin_listing(&mut self, asking: u16, gathering: u32, part: u32, detail: &[u8]) {
        let filter = Filter::read(detail);
        self.state.listings.push_back(Listing {
            asking,
            gathering,
            part,
            filter,
            left: None,
            lines: Vec::new(),
        });
    }

    fn listed(&self, filter: &Filter) -> VecDeque<ConnId> {
        let meant =
            self.connections.router.conns.iter().filter(|conn| filter.means(conn, self.clock.now.mono));
        let mut meant: Vec<(u64, ConnId)> = meant.map(|conn| (conn.session.client.id, conn.id)).collect();
        meant.sort_unstable();
        meant.into_iter().map(|(_, conn)| conn).collect()
    }

    /// Writes more lines of the first list, and answers with it if it is whole.
    pub fn go_on_listing(&mut self, outbox: &mut Outbox) {
        let Some(mut listing) = self.state.listings.pop_front() else { return };
        let mut left = listing.left.take().unwrap_or_else(|| self.listed(&listing.filter));
        for conn in left.drain(..left.len().min(LINES_A_TURN)) {
            if let Some(connection) = self
                .connections
                .router
                .conns
                .get(conn)
                .filter(|conn| listing.filter.means(conn, self.clock.now.mono))
            {
                write_line(connection, self.clock.now.mono, &mut listing.lines);
                listing.lines.push(b'\n');
            }
        }
        if !left.is_empty() {
            self.state.listings.push_front(Listing { left: Some(left), ..listing });
        } else if listing.asking == self.settings.core.0 {
            self.connections.router.deliver_answer(listing.gathering, listing.part, &listing.lines);
        } else {
            let mut answer = outbox.buffer();
            message::begin_answer(&mut answer, listing.gathering, listing.part);
            answer.extend_from_slice(&listing.lines);
            outbox.message(pinion_state::CoreId(listing.asking), answer);
        }
        if !self.state.listings.is_empty() {
            outbox.run_again();
        }
    }
}
