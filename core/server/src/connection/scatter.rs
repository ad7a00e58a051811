//! Commands whose reply is built from several operations: those with keys in several groups.

use pinion_cluster::routing::route::Route;
use pinion_cluster::waiter::Waiter;
use pinion_command::{CommandId, Keyed, KeyedKind, Verdict};
use pinion_runtime::ConnId;
use pinion_state::{Key, List, Read};

use super::Sender;
use super::gathering::{Elements, Shape};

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
        self.with_items(keyed, 0..keyed.len(), |sender, items| {
            sender.part(conn, route, keyed, items, waiter)
        });
    }

    /// Sends the keys of each group to it, and puts the replies together. That is not atomic, so it is
    /// used only until the cluster has transactions. Returns the gathering.
    pub fn split(&mut self, conn: ConnId, command: CommandId, keyed: &Keyed<'_>) -> u32 {
        let mut parts: Vec<(Route, Vec<u32>)> = Vec::new();
        for (index, key) in (0..).zip(keyed.keys()) {
            let route = self.cluster.routes.of_key(&key);
            match parts.iter_mut().find(|(known, _)| *known == route) {
                Some((_, indices)) => indices.push(index),
                None => parts.push((route, vec![index])),
            }
        }
        let shape = match keyed.kind {
            KeyedKind::MGet => {
                let positions = parts.iter().map(|(_, indices)| indices.clone()).collect();
                Shape::Elements(Elements::new(keyed.len(), positions))
            }
            _ => Shape::Sum,
        };
        let gathering = self.connections.gather(conn, command, shape, parts.len());
        for (part, (route, indices)) in (0..).zip(parts) {
            let waiter = Waiter::Part { gathering, part };
            let indices = indices.into_iter().map(|index| index as usize);
            self.with_items(keyed, indices, |sender, items| sender.part(conn, route, keyed, items, waiter));
        }
        gathering
    }

    fn with_items<'a>(
        &mut self,
        keyed: &Keyed<'a>,
        indices: impl Iterator<Item = usize>,
        act: impl FnOnce(&mut Self, List<'_>),
    ) {
        let mut inline: [&[u8]; INLINE_ITEMS] = [&[]; INLINE_ITEMS];
        if keyed.len() * keyed.kind.step() > INLINE_ITEMS {
            let items: Vec<&'a [u8]> = indices.flat_map(|index| keyed.items(index)).collect();
            return act(self, List::new(&items));
        }
        let mut count = 0;
        for item in indices.flat_map(|index| keyed.items(index)) {
            inline[count] = item;
            count += 1;
        }
        act(self, List::new(&inline[..count]));
    }

    fn part(&mut self, conn: ConnId, route: Route, keyed: &Keyed<'_>, items: List<'_>, waiter: Waiter) {
        match (keyed.write(items), keyed.read(items)) {
            (Some(write), _) => self.write(conn, route, &write, waiter),
            (_, Some(read)) => self.read(conn, route, &read, waiter),
            (None, None) => unreachable!("it is the one or the other"),
        }
    }
}
