//! Sends the commands on several keys of one group, and those whose refusal depends on their key.

use pinion_cluster::routing::route::Route;
use pinion_cluster::waiter::Waiter;
use pinion_command::{CommandId, Keyed, Verdict};
use pinion_runtime::ConnId;
use pinion_state::{Key, List, Read};

use super::Sender;
use super::gathering::Shape;

/// Lists of up to this many items need no allocation.
const INLINE_ITEMS: usize = 32;

impl Sender<'_> {
    /// Refuses a command as its key decides.
    pub fn judge(&mut self, conn: ConnId, command: CommandId, key: Key<'_>, verdict: Verdict) {
        let gathering = self.connections.gather(conn, command, Shape::Judge(verdict), 1);
        let read = Read::Type { key };
        self.read(conn, self.cluster.routes.of_key(&key), &read, Waiter::Part { gathering, part: 0 });
    }

    /// Sends a command whose keys all belong to one group.
    pub fn keyed(&mut self, conn: ConnId, command: CommandId, route: Route, keyed: &Keyed<'_>) {
        let waiter = self.connections.take_place(conn, command);
        let items = (0..keyed.len()).flat_map(|index| keyed.items(index));
        let count = keyed.len() * keyed.kind.step();
        if count > INLINE_ITEMS {
            return self.send_items(conn, route, keyed, List::new(&Vec::from_iter(items)), waiter);
        }
        let mut inline: [&[u8]; INLINE_ITEMS] = [&[]; INLINE_ITEMS];
        inline.iter_mut().zip(items).for_each(|(slot, item)| *slot = item);
        self.send_items(conn, route, keyed, List::new(&inline[..count]), waiter);
    }

    fn send_items(&mut self, conn: ConnId, route: Route, keyed: &Keyed<'_>, items: List<'_>, waiter: Waiter) {
        match (keyed.write(items), keyed.read(items)) {
            (Some(write), _) => self.write(conn, route, &write, waiter),
            (_, Some(read)) => self.read(conn, route, &read, waiter),
            (None, None) => unreachable!("it is the one or the other"),
        }
    }
}
