//! Sends the reads of a connection to the local replica, if its [`ReadMode`] says so.
//!
//! Only a read whose keys lie in one group goes there. Every other command takes its usual way.

use pinion_cluster::routing::route::Route;
use pinion_cluster::waiter::Waiter;
use pinion_command::transaction::Transaction;
use pinion_command::{Action, Client, CommandId, ReadMode, ReadsAsk};
use pinion_runtime::ConnId;
use pinion_shard::Freshness;
use pinion_state::operation::Program;
use pinion_state::{Read, ReplyTo};

use super::Core;
use super::order::{Choice, Way};
use super::retry::{Access, access_of};
use crate::connection::conn::{self, ReplicaReads, WaitReason};

impl Core {
    /// PINION READS and PINION TOKEN.
    #[cold]
    pub(super) fn reads(&mut self, conn: ConnId, command: CommandId, ask: ReadsAsk) {
        let Some(connection) = self.connections.router.conns.get_mut(conn) else { return };
        let client = &mut connection.session.client;
        match ask {
            ReadsAsk::Show => {
                let mode = client.reads.unwrap_or(self.live.reads).to_string();
                self.connections.answer(conn, |encoder| encoder.bulk(mode.as_bytes()));
                return;
            }

            ReadsAsk::Token => {
                let waiter = self.connections.take_place(conn, command);
                let router = &mut self.connections.router;
                let slot = router.flights.start(None);
                let index = router.flights.join(slot, waiter);
                self.owner.issue_token(ReplyTo { core: self.settings.core, slot, index });
                return;
            }
            ReadsAsk::Choose(mode) => client.reads = Some(mode),
            ReadsAsk::Follow(token) => client.token = client.token.max(token),
        }
        self.connections.answer(conn, |encoder| encoder.ok());
    }

    /// On a member of a cluster: changes the way of a read if the read mode of its connection says so.
    pub(super) fn choose_replica(&mut self, conn: ConnId, action: &Action<'_>, way: Way) -> Choice {
        let Some(connection) = self.connections.router.conns.get_mut(conn) else { return Ok(way) };
        let (mode, now) = (connection.session.client.reads.unwrap_or(self.live.reads), self.clock.now.mono);
        let earlier_mode = connection.replica_reads.as_ref().map_or(ReadMode::Leader, |state| state.mode);
        if (mode, earlier_mode) == (ReadMode::Leader, ReadMode::Leader)
            || access_of(action) == Access::Nothing
        {
            return Ok(way);
        }
        if mode != earlier_mode {
            if !connection.ring.is_empty() {
                return Err(WaitReason::EarlierReplies);
            }
            connection.replica_reads =
                (mode != ReadMode::Leader).then(|| Box::new(ReplicaReads::new(mode, now)));
        }
        let Some(state) = connection.replica_reads.as_mut() else { return Ok(way) };
        state.follow(&connection.ring, now);
        let is_read = access_of(action) == Access::Reads
            && !matches!(action, Action::Judge { .. })
            && !matches!(action, Action::Operation(operation) if operation.as_operation().has_pattern());
        let (Way::Leader(route, _), true) = (&way, is_read) else {
            state.note(connection.ring.next_place(), conn::Way::Leader);
            return Ok(way);
        };
        let mut keys = 0;
        action.for_each_key(|_| keys += 1);
        let place = match (self.cluster.has_replica(route.group), keys) {
            (false, _) => conn::Way::Leader,
            (true, 1) => conn::Way::Replica,
            (true, _) => conn::Way::ReplicaUnlessLocked,
        };
        if state.may_overtake(place) && connection.reads.may_touch(|each| _ = action.for_each_key(each)) {
            return Err(WaitReason::EarlierReplies);
        }
        state.note(connection.ring.next_place(), place);
        if needs_latest(&connection.session.client, connection.transaction.as_deref())
            && state.mode != ReadMode::Replica
        {
            state.note(connection.ring.next_place(), conn::Way::Leader);
        }
        Ok(Way::Replica(*route, place))
    }

    /// Sends a read of one group to the local replica, or to the leader if this node has none. It is never
    /// redirected, so a cluster client with an outdated list of replicas is served too.
    pub(super) fn read_anywhere(
        &mut self,
        conn: ConnId,
        (route, place): (Route, conn::Way),
        program: &Program<'_>,
        waiter: Waiter,
    ) {
        let connection = self.connection(conn);
        let (client, state) = (&connection.session.client, connection.replica_reads.as_ref());
        let freshness = match state.filter(|_| !needs_latest(client, connection.transaction.as_deref())) {
            Some(state) => state.freshness(client.token, self.clock.now.mono),
            None => Freshness::LATEST,
        };
        let read = match *program {
            Program::Operation(operation) => Read::Operation { operation },
            Program::Read(read) => read,
            _ => unreachable!("a write has another way"),
        };
        self.sender().read_from(
            conn,
            route,
            &read,
            (place != conn::Way::Leader).then_some(freshness),
            waiter,
        );
    }
}

/// An old value would escape a WATCH, or stay in the client's cache after its invalidation.
fn needs_latest(client: &Client, transaction: Option<&Transaction>) -> bool {
    transaction.is_some_and(Transaction::is_watching) || client.tracking.is_some()
}
