//! Passes the reads and writes of a connection to the exchange.
//!
//! A read observes the connection's earlier writes to the same group, and none of its later ones.
//! A read without outstanding writes executes before the batches of its turn. Any other read waits
//! for the batch that holds the connection's last write.

use pinion_cluster::exchange::Exchange;
use pinion_cluster::exchange::outbound::After;
use pinion_cluster::routing::Cluster;
use pinion_cluster::routing::route::Route;
use pinion_cluster::waiter::Waiter;
use pinion_io::planted;
use pinion_runtime::ConnId;
use pinion_shard::Freshness;
use pinion_state::operation::Operation;
use pinion_state::{Command, Keyspace, Read, Slot};

use super::Connections;

/// The connections together with the parts that send their operations.
pub struct Sender<'a> {
    pub connections: &'a mut Connections,
    pub exchange: &'a mut Exchange,
    pub cluster: &'a Cluster,
}

impl Sender<'_> {
    /// Queues a write in the selected database, and remembers it for the connection's later reads.
    #[inline]
    pub fn write(&mut self, conn: ConnId, route: Route, command: &Command<'_>, waiter: Waiter) {
        self.write_in(conn, route, None, command, waiter);
    }

    /// The same in `keyspace`, if one is given.
    #[inline]
    pub(super) fn write_in(
        &mut self,
        conn: ConnId,
        route: Route,
        keyspace: Option<Keyspace>,
        command: &Command<'_>,
        waiter: Waiter,
    ) {
        let Connections { router, turn, .. } = self.connections;
        router.counters.writes += 1;
        let connection = router.conns.get_mut(conn).expect("a command comes from a connection");
        let keyspace = keyspace.unwrap_or(Keyspace::of_database(connection.session.client.database));
        let written =
            self.exchange.write(self.cluster, route, keyspace, command, waiter, &mut router.flights);
        connection.wrote(route.group, *turn, written.flight, written.position);
    }

    /// Queues an operation for the group that owns `slot`, as a write or as a read.
    pub fn operation(&mut self, conn: ConnId, slot: Slot, operation: Operation<'_>, waiter: Waiter) {
        let route = self.cluster.routes.of_slot(slot);
        if !operation.writes() {
            return self.read(conn, route, &Read::Operation { operation }, waiter);
        }
        let Connections { router, turn, .. } = self.connections;
        router.counters.writes += 1;
        let connection = router.conns.get_mut(conn).expect("a command comes from a connection");
        let keyspace = Keyspace::of_database(connection.session.client.database);
        let written =
            self.exchange.operate(self.cluster, route, keyspace, operation, waiter, &mut router.flights);
        connection.wrote(route.group, *turn, written.flight, written.position);
    }

    /// Queues a read in the selected database. It observes the connection's earlier writes.
    #[inline]
    pub fn read(&mut self, conn: ConnId, route: Route, read: &Read<'_>, waiter: Waiter) {
        let Connections { router, turn, .. } = self.connections;
        router.counters.reads += 1;
        let Some(connection) = router.reader(conn) else { return };
        let after = match connection.read_after(route.group, *turn) {
            _ if planted::is("read-forgets-own-write") => After::Nothing,
            after => after,
        };
        let database = connection.session.client.database;
        if router.flights.retries().is_some()
            && let Some(connection) = router.conns.get_mut(conn)
        {
            connection.reads.note(read, &connection.ring);
        }
        match database {
            0 => self.exchange.read(self.cluster, route, read, after, waiter, &mut router.flights),
            database => self.read_in(database, route, read, after, waiter),
        }
    }

    /// Queues a read for this node's replica. The connection must have no unanswered write in the group.
    pub fn read_on_replica(
        &mut self,
        conn: ConnId,
        route: Route,
        read: &Read<'_>,
        freshness: Freshness,
        waiter: Waiter,
    ) {
        let router = &mut self.connections.router;
        router.counters.reads += 1;
        router.counters.replica_reads += 1;
        router.reader(conn);
        let Some(connection) = router.conns.get_mut(conn) else { return };
        connection.reads.note(read, &connection.ring);
        let mut buffer = Vec::new();
        let read = match connection.session.client.database {
            0 => *read,
            database => read.in_database(database, &mut buffer),
        };
        self.exchange.read_on_replica(self.cluster, route, &read, freshness, waiter, &mut router.flights);
    }

    /// Queues a read in a database other than 0.
    #[inline(never)]
    fn read_in(&mut self, database: u8, route: Route, read: &Read<'_>, after: After, waiter: Waiter) {
        let mut buffer = Vec::new();
        let read = read.in_database(database, &mut buffer);
        self.exchange.read(self.cluster, route, &read, after, waiter, &mut self.connections.router.flights);
    }
}

impl Sender<'_> {
    /// Lets each connection send nothing until all its commands so far are answered.
    pub fn fence_all(&mut self) {
        let waits = !planted::is("displaced-request-overtaken");
        for connection in self.connections.router.conns.iter_mut().filter(|it| waits && !it.ring.is_empty()) {
            connection.fence.get_or_insert_default();
        }
    }

    /// Ranges have changed. A connection sends nothing by the new routes until everything that it
    /// sent by the old ones is answered.
    pub fn follow_ranges(&mut self) {
        self.fence_all();
        self.wait_for_all_groups();
        self.connections.parked.follow_ranges();
    }
}
