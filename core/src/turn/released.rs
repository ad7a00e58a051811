//! Public paths of types that now live in other parts.

pub use crate::cluster::owner;
pub use crate::command::admin::{replicas, slowness};
pub use crate::connection::{gathering, portion};

/// The requests that one turn sends to one core or node.
pub mod depart {
    pub use crate::exchange::depart::{BATCH_BYTES_SOFT_MAX, Departure, OpenBatch, Spare, Written};

    use pinion_shard::catalog::FIRST_EPOCH;
    use pinion_shard::{Command, GroupId, REDIS_KEYSPACE, Read};

    use super::flight::{Flights, Waiter};
    use crate::exchange::depart::After;

    impl Departure {
        /// [`Departure::push_write`] for a client's waiter.
        pub fn write(
            &mut self,
            group: GroupId,
            command: &Command<'_>,
            argument_bytes: usize,
            waiter: Waiter,
            flights: &mut Flights,
            spare: &mut Spare,
        ) -> Written {
            self.push_write(
                ((group, FIRST_EPOCH), REDIS_KEYSPACE),
                command,
                argument_bytes,
                waiter,
                flights,
                spare,
            )
        }

        /// [`Departure::push_read`] for a client's waiter.
        pub fn read(
            &mut self,
            group: GroupId,
            read: &Read<'_>,
            after: After,
            waiter: Waiter,
            flights: &mut Flights,
        ) {
            self.push_read((group, FIRST_EPOCH), read, after, waiter, flights);
        }
    }
}

/// The reply router.
pub mod desk {
    pub use crate::connection::router::{NextPage, Record, ReplyRouter as Desk};
}

/// Requests in flight for client connections.
pub mod flight {
    pub use crate::connection::waiter::Waiter;

    /// Requests that travel together, and their waiters.
    pub type Flight = crate::exchange::flight::Flight<Waiter>;
    /// All flights of a core.
    pub type Flights = crate::exchange::flight::Flights<Waiter>;
}
