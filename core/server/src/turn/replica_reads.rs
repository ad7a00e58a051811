//! Sends the reads of a connection to the local replica, if its [`ReadMode`] says so.
//!
//! Only a read whose keys lie in one group goes there. Every other command takes its usual way.

use pinion_cluster::exchange::outbound::After;
use pinion_command::transaction::Transaction;
use pinion_command::{Action, CommandId, ReadMode, ReadsAsk, Span};
use pinion_runtime::ConnId;
use pinion_shard::Freshness;
use pinion_state::{List, Read, ReplyTo};

use super::Core;
use super::retry::{Access, access_of};
use crate::connection::Flow;
use crate::connection::conn::{ReplicaReads, Way};

impl Core {
    /// PINION READS and PINION TOKEN.
    #[cold]
    pub(super) fn reads(&mut self, conn: ConnId, command: CommandId, ask: ReadsAsk) -> Flow {
        let Some(connection) = self.connections.router.conns.get_mut(conn) else { return Flow::Next };
        let client = &mut connection.session.client;
        match ask {
            ReadsAsk::Show => {
                let mode = client.reads.unwrap_or(self.live.reads).to_string();
                self.connections.answer(conn, |encoder| encoder.bulk(mode.as_bytes()));
                return Flow::Next;
            }
            // The token must cover every earlier command.
            ReadsAsk::Token if !connection.ring.is_empty() => return Flow::Wait,
            ReadsAsk::Token => {
                let waiter = self.connections.take_place(conn, command);
                let router = &mut self.connections.router;
                let slot = router.flights.start(None);
                let index = router.flights.join(slot, waiter);
                self.owner.issue_token(ReplyTo { core: self.settings.core, slot, index });
                return Flow::Next;
            }
            ReadsAsk::Choose(mode) => client.reads = Some(mode),
            ReadsAsk::Follow(token) => client.token = client.token.max(token),
        }
        self.connections.answer(conn, |encoder| encoder.ok());
        Flow::Next
    }

    /// On a member of a cluster: takes over a command if it is a read for a replica.
    #[inline(never)]
    pub(super) fn offer_to_replica(
        &mut self,
        conn: ConnId,
        command: CommandId,
        action: &Action<'_>,
    ) -> Option<Flow> {
        let (connection, now) = (self.connections.router.conns.get_mut(conn)?, self.clock.now.mono);
        let mode = connection.session.client.reads.unwrap_or(self.live.reads);
        let earlier_mode = connection.replica_reads.as_ref().map_or(ReadMode::Leader, |state| state.mode);
        if (mode, earlier_mode) == (ReadMode::Leader, ReadMode::Leader)
            || access_of(action) == Access::Nothing
        {
            return None;
        }
        if mode != earlier_mode {
            if !connection.ring.is_empty() {
                return Some(Flow::Wait);
            }
            connection.replica_reads =
                (mode != ReadMode::Leader).then(|| Box::new(ReplicaReads::new(mode, now)));
        }
        connection.replica_reads.as_mut()?.follow(&connection.ring, now);
        let flow = match action {
            Action::Read(read) => self.read_anywhere(conn, command, read),
            Action::BitField(field) if !field.writes => {
                self.read_anywhere(conn, command, &Read::BitField { key: field.key, fields: &field.packed() })
            }
            Action::Keyed(keyed) if !keyed.kind.writes() => {
                let keys: Vec<&[u8]> = (0..keyed.len()).flat_map(|index| keyed.items(index)).collect();
                keyed.read(List::new(&keys)).and_then(|read| self.read_anywhere(conn, command, &read))
            }
            Action::Operation(operation) if !operation.as_operation().writes() => {
                if !self.connections.may_start_operation(conn, command) {
                    return Some(Flow::Wait);
                }
                self.read_anywhere(conn, command, &Read::Operation { operation: operation.as_operation() })
            }
            _ => None,
        };
        let connection = self.connections.router.conns.get_mut(conn).filter(|_| flow.is_none());
        if let Some(connection) = connection
            && let Some(state) = &mut connection.replica_reads
        {
            state.note(connection.ring.next_place(), Way::Leader);
        }
        flow
    }

    /// Sends a read of one group to the local replica, or to the leader if this node has none. It is never
    /// redirected, so a cluster client with an outdated list of replicas is served too.
    fn read_anywhere(&mut self, conn: ConnId, command: CommandId, read: &Read<'_>) -> Option<Flow> {
        let (mut span, mut keys) = (Span::default(), 0);
        read.for_each_key(|key| {
            span.add(key);
            keys += 1;
        });
        let has_pattern = matches!(read, Read::Operation { operation } if operation.has_pattern());
        let route = self.cluster.routes.owner_of(span.slots()).filter(|_| keys > 0 && !has_pattern)?;
        let (now, connection) = (self.clock.now.mono, self.connections.router.conns.get_mut(conn)?);
        let is_on_replica = self.cluster.has_replica(route.group)
            && connection.read_after(route.group, self.clock.turn) == After::Nothing;
        let (state, client) = (connection.replica_reads.as_mut()?, &connection.session.client);
        // An old value would escape a WATCH, or stay in the client's cache after its invalidation.
        let needs_latest = connection.transaction.as_deref().is_some_and(Transaction::is_watching)
            || client.tracking.is_some();
        let way = match (is_on_replica, keys) {
            (false, _) => Way::Leader,
            (true, 1) => Way::Replica,
            (true, _) => Way::ReplicaUnlessLocked,
        };
        if state.may_overtake(way) && connection.reads.may_touch(|each| read.for_each_key(each)) {
            return Some(Flow::Wait);
        }
        state.note(connection.ring.next_place(), way);
        if needs_latest && state.mode != ReadMode::Replica {
            state.note(connection.ring.next_place(), Way::Leader);
        }
        let freshness = if needs_latest { Freshness::LATEST } else { state.freshness(client.token, now) };
        self.connections.portion().take_read(read);
        let waiter = self.connections.take_place(conn, command);
        if is_on_replica {
            self.sender().read_on_replica(conn, route, read, freshness, waiter);
        } else {
            self.sender().read(conn, route, read, waiter);
        }
        Some(Flow::Next)
    }
}
