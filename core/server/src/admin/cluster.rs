//! CLUSTER subcommands. They answer from the slot map, or read from the group that owns a slot.

use std::net::Ipv4Addr;

use pinion_cluster::routing::Topology;
use pinion_cluster::waiter::Waiter;
use pinion_command::{ClusterAsk, CommandError, CommandId, ReadMode, cluster_help};
use pinion_protocol::resp::{Encoder, Request, parse_i64};
use pinion_runtime::ConnId;
use pinion_state::{Key, Read, SLOT_COUNT, Slot};

use super::Context;
use crate::connection::PAGE_ROWS;
use crate::connection::gathering::Shape;

const DISABLED: CommandError<'static> = CommandError::Text("ERR This instance has cluster support disabled");
const REFUSED: CommandError<'static> = CommandError::Text(
    "ERR This server lays out its slots and nodes itself: the subcommand would change them, which is not supported",
);
const NO_SLOT: CommandError<'static> = CommandError::Text("ERR Invalid slot");
const NO_SLOT_OR_COUNT: CommandError<'static> = CommandError::Text("ERR Invalid slot or number of keys");

impl Context<'_> {
    pub fn cluster(&mut self, conn: ConnId, command: CommandId, ask: ClusterAsk, request: Request<'_>) {
        if !self.cluster.is_advertised() {
            return self.connections.refuse(conn, &DISABLED);
        }
        let slot = match ask {
            ClusterAsk::CountKeysInSlot => count_of(&request),
            ClusterAsk::GetKeysInSlot => keys_of(&request),
            ClusterAsk::ReadOnly | ClusterAsk::ReadWrite => {
                // READONLY keeps a default that already reads from replicas.
                let reads = match self.live.reads {
                    _ if ask == ClusterAsk::ReadWrite => ReadMode::Leader,
                    ReadMode::Leader => ReadMode::Replica,
                    default => default,
                };
                if let Some(connection) = self.connections.router.conns.get_mut(conn) {
                    connection.session.client.reads = Some(reads);
                }
                return self.connections.answer(conn, |encoder| encoder.ok());
            }
            _ => return self.tell(conn, ask, &request),
        };
        match slot {
            // Redis answers without a look, too.
            Ok((_, Some(0))) => {
                self.connections.answer(conn, |encoder| encoder.array(0));
            }
            Ok((slot, keys)) => self.slot_pages(conn, command, slot, keys),
            Err(error) => self.connections.refuse(conn, &error),
        }
    }

    /// Asks the owner of a slot for its first page.
    fn slot_pages(&mut self, conn: ConnId, command: CommandId, slot: Slot, keys: Option<usize>) {
        let part = self.cluster.routes.place_of(slot);
        let route = self.cluster.routes.of_slot(slot);
        let gathering = self.sender().gather_pages(
            conn,
            command,
            Shape::Slot { slot, keys },
            Some(u64::from(slot.0) << 48),
        );
        let count = PAGE_ROWS.min(keys.map_or(PAGE_ROWS, |keys| u32::try_from(keys).unwrap_or(PAGE_ROWS)));
        let read =
            Read::InSlot { slot: slot.0, cursor: u64::from(slot.0) << 48, count, keys: keys.is_some() };
        self.sender().read(conn, route, &read, Waiter::Part { gathering, part });
    }

    fn tell(&mut self, conn: ConnId, ask: ClusterAsk, request: &Request<'_>) {
        let Some(connection) = self.connections.router.conns.get_mut(conn) else { return };
        if matches!(ask, ClusterAsk::Slots | ClusterAsk::Shards | ClusterAsk::Nodes) {
            self.cluster.maps.note_read(connection.session.caller(), self.clock.now.mono);
        }
        // Who came through a socket file is on this machine.
        let local = connection.session.local.ip().unwrap_or(Ipv4Addr::LOCALHOST.into());
        let protocol = connection.protocol();
        let mut reply = std::mem::take(&mut self.state.reply);
        reply.clear();
        let topology =
            self.cluster.topology_for(connection.session.local.port()).expect("cluster mode is on");
        match ask {
            ClusterAsk::Slots => reply.extend_from_slice(&topology.told(local, protocol).slots),
            ClusterAsk::Shards => reply.extend_from_slice(&topology.told(local, protocol).shards),
            ClusterAsk::Nodes => {
                reply.extend_from_slice(topology.nodes_for(&connection.session.client.name, local, protocol));
            }
            ClusterAsk::Replicas if topology.knows(request.arg(2)) => {
                topology.write_replicas(request.arg(2), local, &mut Encoder::new(&mut reply, protocol));
            }
            _ => write_short(ask, request, topology, &mut Encoder::new(&mut reply, protocol)),
        }
        self.connections.answer_encoded(conn, &reply);
        self.state.reply = reply;
    }
}

fn write_short(ask: ClusterAsk, request: &Request<'_>, topology: &Topology, encoder: &mut Encoder<'_>) {
    match ask {
        ClusterAsk::Info => encoder.verbatim(topology.info().as_bytes()),
        ClusterAsk::MyId => encoder.bulk(topology.own_id().as_bytes()),
        ClusterAsk::KeySlot => encoder.integer(i64::from(Key::new(request.arg(2)).slot().0)),
        ClusterAsk::Links => encoder.array(0),
        ClusterAsk::Done => encoder.ok(),
        ClusterAsk::Replicas | ClusterAsk::FailureReports if !topology.knows(request.arg(2)) => {
            let id = request.arg(2);
            let id = &id[..memchr::memchr(0, id).unwrap_or(id.len())];
            encoder.error(&[b"ERR Unknown node ", &id[..id.len().min(128)]].concat());
        }
        ClusterAsk::FailureReports => encoder.integer(0),
        ClusterAsk::Help => cluster_help(encoder),
        ClusterAsk::Refused => REFUSED.encode(encoder),
        ClusterAsk::Slots
        | ClusterAsk::Shards
        | ClusterAsk::Nodes
        | ClusterAsk::Replicas
        | ClusterAsk::ReadOnly
        | ClusterAsk::ReadWrite
        | ClusterAsk::CountKeysInSlot
        | ClusterAsk::GetKeysInSlot => unreachable!("{ask:?} is answered elsewhere"),
    }
}

/// The slot of COUNTKEYSINSLOT.
fn count_of(request: &Request<'_>) -> Result<(Slot, Option<usize>), CommandError<'static>> {
    let slot = parse_i64(request.arg(2)).ok_or(CommandError::NotAnInteger)?;
    Ok((slot_of(slot).ok_or(NO_SLOT)?, None))
}

/// Slot and number of keys of GETKEYSINSLOT.
fn keys_of(request: &Request<'_>) -> Result<(Slot, Option<usize>), CommandError<'static>> {
    let slot = parse_i64(request.arg(2)).ok_or(CommandError::NotAnInteger)?;
    let keys = parse_i64(request.arg(3)).ok_or(CommandError::NotAnInteger)?;
    let slot = slot_of(slot).ok_or(NO_SLOT_OR_COUNT)?;
    Ok((slot, Some(usize::try_from(keys).map_err(|_| NO_SLOT_OR_COUNT)?)))
}

fn slot_of(slot: i64) -> Option<Slot> {
    u16::try_from(slot).ok().filter(|&slot| slot < SLOT_COUNT).map(Slot)
}
