//! Commands whose reply is built from several operations: multi-key commands, SCAN and the like.

use pinion_shard::{Command, Key, List, Read, TypeFilter};

use super::Sender;
use super::conn::After;
use super::gathering::{Elements, Random, Shape, random_page};
use super::waiter::Waiter;
use crate::ConnId;
use crate::cluster::route::Route;
use crate::command::{CommandId, Crossing, Keyed, KeyedKind, Verdict, crossing};

/// The rows that one page of DBSIZE or KEYS examines.
pub const PAGE_ROWS: u32 = 4096;
/// Lists of up to this many items need no allocation.
const INLINE_ITEMS: usize = 32;

impl Sender<'_> {
    /// Reads one page of SCAN from the group that the cursor points into.
    pub fn scan(
        &mut self,
        conn: ConnId,
        command: CommandId,
        cursor: u64,
        count: u32,
        pattern: &[u8],
        kind: TypeFilter,
    ) {
        let slot = pinion_shard::ScanPosition(cursor).slot();
        if slot.0 >= pinion_shard::SLOT_COUNT {
            // Redis answers whatever cursor it is given: beyond the last key there is nothing.
            self.connections.answer(conn, |encoder| {
                encoder.array(2);
                encoder.bulk(b"0");
                encoder.array(0);
            });
            return;
        }
        let route = self.cluster.routes.of_slot(slot);
        let shape = Shape::Scan { next_range: self.cluster.routes.cursor_after(slot) };
        let gathering = self.connections.gather(conn, command, shape, 1);
        let read = Read::Scan { cursor, count, pattern, kind };
        self.read(conn, route, &read, Waiter::Part { gathering, part: 0 });
    }

    /// Refuses a command as its key decides.
    pub fn judge(&mut self, conn: ConnId, command: CommandId, key: Key<'_>, verdict: Verdict) {
        let gathering = self.connections.gather(conn, command, Shape::Judge(verdict), 1);
        let read = Read::Type { key };
        self.read(conn, self.cluster.routes.of_key(&key), &read, Waiter::Part { gathering, part: 0 });
    }

    pub fn keyed(&mut self, conn: ConnId, command: CommandId, keyed: &Keyed<'_>) {
        let groups = self.cluster.routes.groups().len();
        let slot = match crossing(keyed, groups) {
            Ok(Crossing::One(slot)) => Some(slot),
            Ok(Crossing::Many) if groups == 1 => Some(pinion_shard::Slot(0)),
            Ok(Crossing::Many) => None,
            Err(error) => return self.connections.refuse(conn, &error),
        };
        let Some(slot) = slot else { return self.split(conn, command, keyed) };
        let route = self.cluster.routes.of_slot(slot);
        let waiter = self.connections.take_place(conn, command);
        self.with_items(keyed, 0..keyed.len(), |sender, items| {
            sender.part(conn, route, keyed, items, waiter)
        });
    }

    /// Sends the keys of each group to it, and puts the replies together.
    fn split(&mut self, conn: ConnId, command: CommandId, keyed: &Keyed<'_>) {
        let mut parts: Vec<(Route, Vec<u32>)> = Vec::new();
        for (index, key) in (0..).zip(keyed.keys()) {
            let route = self.cluster.routes.of_key(&key);
            match parts.iter_mut().find(|(known, _)| *known == route) {
                Some((_, indices)) => indices.push(index),
                None => parts.push((route, vec![index])),
            }
        }
        if let [(route, _)] = parts[..] {
            let waiter = self.connections.take_place(conn, command);
            return self.with_items(keyed, 0..keyed.len(), |sender, items| {
                sender.part(conn, route, keyed, items, waiter);
            });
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

    /// Asks every group for its first page.
    pub fn pages(&mut self, conn: ConnId, command: CommandId, shape: Shape) {
        let pattern = match &shape {
            Shape::Keys { pattern, kind } => Some((pattern.clone(), *kind)),
            _ => None,
        };
        let routes = self.cluster.routes.groups().to_vec();
        let gathering = self.connections.gather(conn, command, shape, routes.len());
        for (part, route) in (0..).zip(routes) {
            let read = match &pattern {
                Some((pattern, kind)) => Read::Scan { cursor: 0, count: PAGE_ROWS, pattern, kind: *kind },
                None => Read::DbSize { cursor: 0, count: PAGE_ROWS },
            };
            self.read(conn, route, &read, Waiter::Part { gathering, part });
        }
    }

    /// Asks every group for the keys behind a place drawn in it.
    pub fn random_key(&mut self, conn: ConnId, command: CommandId, rng: &mut fastrand::Rng) {
        let routes = self.cluster.routes.groups().to_vec();
        let random = Random::new(routes.len(), rng.u64(..));
        let gathering = self.connections.gather(conn, command, Shape::Random(random), routes.len());
        for (part, route) in (0..).zip(routes) {
            let slots = self.cluster.routes.slots_of(part as usize);
            let place = u64::from(rng.u16(slots)) << 48 | rng.u64(..1 << 48);
            self.read(conn, route, &random_page(place), Waiter::Part { gathering, part });
        }
    }

    /// Asks for the pages that gatherings go on with.
    pub fn ask_next_pages(&mut self) {
        for page in std::mem::take(&mut self.connections.router.next_pages) {
            let route = self.cluster.routes.groups()[page.part as usize];
            let conn = self.connections.router.gatherings.get_mut(page.gathering).conn;
            let waiter = Waiter::Part { gathering: page.gathering, part: page.part };
            // A connection that is gone asks no more, but its gathering ends only with its last page.
            let after = match self.connections.router.conns.get(conn) {
                Some(connection) => connection.read_after(route.group, self.connections.turn),
                None => After::Nothing,
            };
            let gathering = self.connections.router.gatherings.get_mut(page.gathering);
            let read = gathering.page(page.cursor, PAGE_ROWS);
            self.exchange.read(
                self.cluster,
                route,
                &read,
                after,
                waiter,
                &mut self.connections.router.flights,
            );
        }
    }

    pub fn flush_all(&mut self, conn: ConnId, command: CommandId) {
        let routes = self.cluster.routes.groups().to_vec();
        let gathering = self.connections.gather(conn, command, Shape::AllOk, routes.len());
        for (part, route) in (0..).zip(routes) {
            self.write(conn, route, &Command::FlushAll, Waiter::Part { gathering, part });
        }
    }
}
