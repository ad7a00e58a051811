//! Passes the reads and writes of a connection to the exchange.

use pinion_cluster::exchange::Exchange;
use pinion_cluster::routing::Cluster;
use pinion_cluster::routing::route::Route;
use pinion_cluster::waiter::Waiter;
use pinion_io::planted;
use pinion_runtime::ConnId;
use pinion_shard::Freshness;
use pinion_state::operation::{Operation, Program};
use pinion_state::{Keyspace, Read, Slot};

use super::Connections;

/// The connections together with the parts that send their operations.
pub struct Sender<'a> {
    pub connections: &'a mut Connections,
    pub exchange: &'a mut Exchange,
    pub cluster: &'a Cluster,
}

impl Sender<'_> {
    /// Queues a program for the leader of a group, in the selected database.
    #[inline]
    pub fn send(&mut self, conn: ConnId, route: Route, program: &Program<'_>, waiter: Waiter) {
        match *program {
            Program::Read(ref read) => self.read(conn, route, read, waiter),
            Program::Operation(operation) if !operation.writes() => {
                self.read(conn, route, &Read::Operation { operation }, waiter)
            }
            _ => self.write(conn, route, None, program, waiter),
        }
    }

    /// The same for an operation of the group that owns `slot`.
    pub fn operation(&mut self, conn: ConnId, slot: Slot, operation: Operation<'_>, waiter: Waiter) {
        self.send(conn, self.cluster.routes.of_slot(slot), &Program::Operation(operation), waiter);
    }

    /// Queues a write in `keyspace`, or else in the selected database.
    #[inline]
    pub(super) fn write(
        &mut self,
        conn: ConnId,
        route: Route,
        keyspace: Option<Keyspace>,
        write: &Program<'_>,
        waiter: Waiter,
    ) {
        let router = &mut self.connections.router;
        router.counters.writes += 1;
        let connection = router.conns.get_mut(conn).expect("a command comes from a connection");
        let keyspace = keyspace.unwrap_or(Keyspace::of_database(connection.session.client.database));
        connection.wrote(route.group);
        match write {
            Program::Command(command) => {
                self.exchange.write(self.cluster, route, keyspace, command, waiter, &mut router.flights)
            }
            Program::Operation(operation) => {
                self.exchange.operate(self.cluster, route, keyspace, *operation, waiter, &mut router.flights)
            }
            Program::Read(_) | Program::Reap(_) => unreachable!("it is no write of a client"),
        };
    }

    /// Queues a read for the leader of a group.
    #[inline]
    pub fn read(&mut self, conn: ConnId, route: Route, read: &Read<'_>, waiter: Waiter) {
        self.read_from(conn, route, read, None, waiter);
    }

    /// The same, or with `freshness` for this node's replica.
    pub fn read_from(
        &mut self,
        conn: ConnId,
        route: Route,
        read: &Read<'_>,
        freshness: Option<Freshness>,
        waiter: Waiter,
    ) {
        let router = &mut self.connections.router;
        router.counters.reads += 1;
        router.counters.replica_reads += u64::from(freshness.is_some());
        let Some(database) = router.reader(conn).map(|connection| connection.session.client.database) else {
            return;
        };
        if let Some(connection) = router.conns.get_mut(conn) {
            connection.reads.note(connection.replica_reads.is_some().then_some(read), &connection.ring);
        }
        let (mut buffer, mut wrapped) = (Vec::new(), None);
        let read = if database == 0 { read } else { wrapped.insert(read.in_database(database, &mut buffer)) };
        match freshness {
            None => self.exchange.read(self.cluster, route, read, waiter, &mut router.flights),
            Some(freshness) => self.exchange.read_on_replica(
                self.cluster,
                route,
                read,
                freshness,
                waiter,
                &mut router.flights,
            ),
        }
    }

    /// Ranges have changed. A connection sends nothing by the new routes until everything that it
    /// sent by the old ones is answered.
    pub fn follow_ranges(&mut self) {
        let waits = !planted::is("displaced-request-overtaken");
        for connection in self.connections.router.conns.iter_mut().filter(|it| waits && !it.ring.is_empty()) {
            connection.fence.get_or_insert_default();
        }
        self.wait_for_all_groups();
        self.connections.parked.follow_ranges();
    }
}
