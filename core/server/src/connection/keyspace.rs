//! Commands on a whole database: SCAN, KEYS, DBSIZE, RANDOMKEY and the flushes.
//!
//! They cover the groups of the client's [scope](pinion_cluster::routing::Cluster::scope). A read may take
//! several pages from each group. Later commands of its connection wait until it is answered, so
//! that no page sees their writes or their choice of database.

use pinion_cluster::waiter::Waiter;
use pinion_command::{CommandError, CommandId};
use pinion_runtime::ConnId;
use pinion_state::operation::Program;
use pinion_state::{ALL_DATABASES, Command, Read, SLOT_COUNT, ScanPosition, TypeFilter};

use super::Sender;
use super::conn::Fence;
use super::gathering::{Paging, Random, ScanQuery, Shape, random_page};

/// The rows that one page of DBSIZE or KEYS examines.
pub const PAGE_ROWS: u32 = 4096;

const OUTDATED_MAP: CommandError<'static> = CommandError::Text(
    "CLUSTERDOWN The slot map has changed, so this command could miss keys. Refresh the map, and repeat the command on all primaries",
);

impl Sender<'_> {
    pub fn scope(&self, conn: ConnId) -> impl Iterator<Item = usize> + '_ {
        self.cluster.scope(self.connections.router.conns.get(conn).and_then(|conn| conn.session.local.port()))
    }

    /// Answers CLUSTERDOWN if the node is cut off. Returns whether it did.
    fn refuse_if_cut_off(&mut self, conn: ConnId) -> bool {
        let is_cut_off = self.cluster.is_cut_off();
        if is_cut_off {
            self.connections.refuse(conn, &CommandError::Text("CLUSTERDOWN The cluster is down"));
        }
        is_cut_off
    }

    /// Answers CLUSTERDOWN if the client may not know all primaries. Returns whether it did.
    pub fn refuse_outdated_map(&mut self, conn: ConnId, begins_scan: bool) -> bool {
        let Some(connection) = self.connections.router.conns.get_mut(conn) else { return false };
        let (port, now) = (connection.session.local.port(), self.connections.now.mono);
        let is_admitted = self.cluster.is_cut_off()
            || self.cluster.admits_map(port, connection.session.caller(), begins_scan, now);
        if !is_admitted {
            self.connections.refuse(conn, &OUTDATED_MAP);
        }
        !is_admitted
    }

    /// Begins a reply that is made of pages. `start` is where it begins, unless it has a part for each group.
    pub fn gather_pages(
        &mut self,
        conn: ConnId,
        command: CommandId,
        shape: Shape,
        start: Option<u64>,
    ) -> u32 {
        let parts = if start.is_some() { 1 } else { self.scope(conn).count() };
        let connection =
            self.connections.router.conns.get_mut(conn).expect("a command comes from a connection");
        connection.fence = Some(Fence::default());
        let gathering = self.connections.gather(conn, command, shape, parts);
        let paging = Paging { routes: self.cluster.routes.clone(), start, since: self.connections.now.mono };
        self.connections.router.gatherings.get_mut(gathering).paging = Some(Box::new(paging));
        gathering
    }

    /// Begins a displaced read of many pages anew, unless it began more than `timeout_ms` ago.
    pub fn restart_pages(&mut self, conn: ConnId, (gathering, flight): (u32, u32), timeout_ms: u64) {
        let (routes, scope): (_, Vec<usize>) = (&self.cluster.routes, self.scope(conn).collect());
        let is_awaited = self.connections.router.conns.get(conn).is_some();
        let whole = self.connections.router.gatherings.get_mut(gathering);
        let paging = whole.paging.as_deref_mut().expect("only pages are restarted");
        paging.routes = routes.clone();
        let pages = match paging.start {
            _ if !is_awaited || paging.since.plus_millis(timeout_ms) <= self.connections.now.mono => {
                Vec::new()
            }
            Some(position) => vec![(routes.place_of(ScanPosition(position).slot()), position)],
            None => scope.into_iter().map(|place| (place as u32, 0)).collect(),
        };
        self.connections.router.restart_pages(gathering, flight, pages);
    }

    /// The first position from `position` on that the connection's SCAN covers. `None` if there is none.
    fn next_in_scope(&mut self, conn: ConnId, position: u64) -> Option<u64> {
        let routes = &self.cluster.routes;
        let slot = Some(ScanPosition(position).slot()).filter(|slot| slot.0 < SLOT_COUNT)?;
        let session = &mut self.connections.router.conns.get_mut(conn)?.session;
        let port = session.local.port();
        let began = self.cluster.scan_began(port, &session.caller(), self.connections.now.mono);
        let place =
            self.cluster.scope_since(port, began).find(|&place| routes.slots_of(place).end > slot.0)?;
        Some(position.max(u64::from(routes.slots_of(place).start) << 48))
    }

    /// Where a scan goes on after the group at `position`. 0 if it ends there.
    fn next_range(&mut self, conn: ConnId, position: u64) -> u64 {
        let end = self.cluster.routes.cursor_after(ScanPosition(position).slot());
        Some(end).filter(|&end| end != 0).and_then(|end| self.next_in_scope(conn, end)).unwrap_or(0)
    }

    /// Reads one page of SCAN. It begins in the group that the cursor points into, and goes on with
    /// the next ones until it has enough keys.
    pub fn scan(&mut self, conn: ConnId, command: CommandId, cursor: u64, query: ScanQuery) {
        if self.refuse_if_cut_off(conn) || cursor == 0 && self.refuse_outdated_map(conn, true) {
            return;
        }
        // A scan finishes the group that it is in, even if another node leads that group by now.
        let position = match ScanPosition::of_cursor(cursor) {
            ScanPosition(0) => self.next_in_scope(conn, 0),
            position => (position.slot().0 < SLOT_COUNT).then_some(position.0),
        };
        let Some(position) = position else {
            return self.connections.answer(conn, |encoder| {
                encoder.array(2);
                encoder.bulk(b"0");
                encoder.array(0);
            });
        };
        let shape = Shape::Scan { next_range: self.next_range(conn, position) };
        let gathering = self.gather_pages(conn, command, shape, Some(position));
        let route = self.cluster.routes.of_slot(ScanPosition(position).slot());
        self.read(conn, route, &query.page(position, 0), Waiter::Part { gathering, part: 0 });
        self.connections.router.gatherings.get_mut(gathering).query = Some(query);
    }

    /// DBSIZE, or KEYS with a pattern and a type. Asks every group for its first page.
    pub fn pages(&mut self, conn: ConnId, command: CommandId, keys: Option<(&[u8], TypeFilter)>) {
        if self.refuse_if_cut_off(conn) || self.refuse_outdated_map(conn, false) {
            return;
        }
        let places: Vec<usize> = self.scope(conn).collect();
        let (shape, read) = match keys {
            None if places.is_empty() => return self.connections.answer(conn, |encoder| encoder.integer(0)),
            Some(_) if places.is_empty() => return self.connections.answer(conn, |encoder| encoder.array(0)),
            None => (Shape::Count, Read::DbSize { cursor: 0, count: PAGE_ROWS }),
            Some((pattern, kind)) => (
                Shape::Keys { pattern: pattern.to_vec(), kind },
                Read::Scan { cursor: 0, count: PAGE_ROWS, pattern, kind },
            ),
        };
        let gathering = self.gather_pages(conn, command, shape, None);
        for place in places {
            self.read(
                conn,
                self.cluster.routes.groups()[place],
                &read,
                Waiter::Part { gathering, part: place as u32 },
            );
        }
    }

    /// Asks every group for the keys after a random position in it.
    pub fn random_key(&mut self, conn: ConnId, command: CommandId, rng: &mut fastrand::Rng) {
        if self.refuse_if_cut_off(conn) {
            return;
        }
        let (places, routes): (Vec<usize>, _) = (self.scope(conn).collect(), &self.cluster.routes);
        if places.is_empty() {
            return self.connections.answer(conn, |encoder| encoder.null());
        }
        let random = Random::new(routes.groups().len(), rng.u64(..));
        let gathering = self.gather_pages(conn, command, Shape::Random(random), None);
        for place in places {
            let position = u64::from(rng.u16(routes.slots_of(place))) << 48 | rng.u64(..1 << 48);
            let waiter = Waiter::Part { gathering, part: place as u32 };
            self.read(conn, routes.groups()[place], &random_page(position), waiter);
        }
    }

    /// Asks for the pages that gatherings go on with.
    pub fn ask_next_pages(&mut self) {
        for page in self.connections.router.take_due_pages() {
            let gathering = self.connections.router.gatherings.get_mut(page.gathering);
            let (conn, routes) = (gathering.conn, &gathering.paging.as_ref().expect("it has pages").routes);
            let mut route = routes.groups()[page.part as usize];
            let mut epoch = routes.epoch_of(route.group);
            // A SCAN goes by positions, which hold in any routes.
            if gathering.query.is_some() {
                let next_range = self.next_range(conn, page.cursor);
                self.connections.router.gatherings.get_mut(page.gathering).set_next_range(next_range);
                route = self.cluster.routes.of_slot(ScanPosition(page.cursor).slot());
                epoch = self.cluster.routes.epoch_of(route.group);
            }
            // A connection that is gone asks no more, but its gathering ends only with its last page.
            let database = self.connections.router.conns.get(conn).map_or(0, |it| it.session.client.database);
            let (router, mut buffer) = (&mut self.connections.router, Vec::new());
            let read = router.gatherings.get_mut(page.gathering).page(page.cursor, PAGE_ROWS);
            let read = if database == 0 { read } else { read.in_database(database, &mut buffer) };
            let waiter = Waiter::Part { gathering: page.gathering, part: page.part };
            self.exchange.read_in_epoch(self.cluster, (route, epoch), &read, waiter, &mut router.flights);
        }
    }

    /// FLUSHDB, or FLUSHALL if `is_all`, for a scope of at most one group. `place` is the index of its route.
    pub fn flush(&mut self, conn: ConnId, command: CommandId, place: Option<usize>, is_all: bool) {
        if self.refuse_if_cut_off(conn) {
            return;
        }
        let Some(place) = place else { return self.connections.answer(conn, |encoder| encoder.ok()) };
        let (route, waiter) =
            (self.cluster.routes.groups()[place], self.connections.take_place(conn, command));
        self.write(
            conn,
            route,
            is_all.then_some(ALL_DATABASES),
            &Program::Command(Command::FlushAll),
            waiter,
        );
    }
}
