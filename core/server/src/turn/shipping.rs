//! Sends a script to the core of this node that leads most of its keys.
//!
//! All scripts on a hot key then share the batches of one coordinator, which reads the rows without messages.
//!
//! | rule | reason |
//! |---|---|
//! | the outstanding jobs of a connection are on one core | only a coordinator keeps their order |
//! | only scripts of users without restrictions travel | the other core cannot log a denial for the connection |
//! | the scripts of a tracking client stay | its core must remember the keys while they are locked |
//! | the scripts that arrive on a core's own port stay | KEYS, FLUSHALL and the like cover the slots of that core |

use pinion_cluster::coordinator::Position;
use pinion_command::transaction::BlockCommand;
use pinion_command::{Action, CommandId, Databases, ScriptAsk, resolve};
use pinion_protocol::resp::{OwnedRequest, Protocol, Request};
use pinion_runtime::ConnId;
use pinion_script::Caller;
use pinion_state::operation::Argument;
use pinion_state::{CoreId, Key, Replies, Reply, ReplyError, ReplyTo};

use super::Core;
use super::notes::take;
use crate::connection::conn::{Connection, Fence};

/// The arguments that a connection may have on another core.
const SHIPPED_BYTES_MAX: usize = 256 << 10;
/// Only this many keys of a script choose its core.
const KEYS_MAX: usize = 16;

fn bytes_of(request: &Request<'_>) -> usize {
    request.args(0).map(|argument| argument.len() + 8).sum()
}

fn may_ship(connection: &Connection, shipped_bytes: usize, request: &Request<'_>) -> bool {
    let identity = &connection.session.client.identity;
    identity.is_unrestricted()
        && !identity.is_gateway()
        && connection.session.client.tracking.is_none()
        && shipped_bytes + bytes_of(request) <= SHIPPED_BYTES_MAX
}

/// Whether a command may follow the scripts that its connection has on another core.
pub(super) fn follows_shipped(
    connection: &Connection,
    shipped_bytes: usize,
    action: &Action<'_>,
    request: &Request<'_>,
) -> bool {
    matches!(action, Action::Script(ScriptAsk::Run { .. })) && may_ship(connection, shipped_bytes, request)
}

impl Core {
    /// The other core that should run a script now.
    pub(super) fn core_for_script(
        &self,
        conn: ConnId,
        key_count: usize,
        request: &Request<'_>,
    ) -> Option<CoreId> {
        let connection = self.connections.router.conns.get(conn).filter(|_| self.settings.cores > 1)?;
        if !connection.ring.is_empty() {
            return connection.fence.as_ref()?.shipped.map(|(core, _)| core);
        }
        let core_ports = self.settings.cluster.as_ref().map_or(&[][..], |it| &it.core_ports);
        if core_ports.iter().any(|&port| connection.session.local.port() == Some(port)) {
            return None;
        }
        let mut cores = [None; KEYS_MAX];
        for (core, key) in cores.iter_mut().zip(request.args(3).take(key_count)) {
            let route = self.cluster.routes.of_key(&Key::new(key));
            let is_led = self
                .cluster
                .peering
                .as_ref()
                .is_none_or(|it| it.leader_of(route.group).is_some_and(|place| place.away.is_none()));
            *core = is_led.then_some(route.core);
        }
        let cores = cores[..key_count.min(KEYS_MAX)].iter().flatten();
        let best = cores.clone().max_by_key(|core| cores.clone().filter(|other| other == core).count());
        best.copied().filter(|core| *core != self.settings.core && may_ship(connection, 0, request))
    }

    pub(super) fn ship_script(
        &mut self,
        conn: ConnId,
        command: CommandId,
        core: CoreId,
        request: &Request<'_>,
    ) {
        if self.refuse_job(conn, command) {
            return;
        }
        let waiter = self.connections.take_place(conn, command);
        let (router, group) = (&mut self.connections.router, self.cluster.routes.groups()[0].group);
        let flight = router.flights.start(Some(group));
        router.flights.join(flight, waiter);
        router.counters.writes += 1;
        let connection = router.conns.get_mut(conn).expect("a command comes from a connection");
        connection.wrote(group);
        connection.lanes = u64::MAX;
        connection.fence.get_or_insert_with(Fence::default).shipped.get_or_insert((core, 0)).1 +=
            bytes_of(request);
        let out = self.notes.begin(core);
        [flight, conn.slot, conn.generation, request.len() as u32]
            .iter()
            .for_each(|&number| u64::from(number).put(out));
        (connection.protocol() == Protocol::Resp3, connection.session.client.database).put(out);
        (connection.ring.len() == 1).put(out);
        request.args(0).for_each(|argument| argument.put(out));
    }

    /// Queues the job of a script that another core has shipped.
    pub(super) fn take_script(&mut self, from: CoreId, input: &mut &[u8]) {
        let [flight, slot, generation, count] = [(); 4].map(|()| take::<u64>(input) as u32);
        let ((is_resp3, selected), is_first): ((bool, u8), bool) = take(input);
        let mut bytes = Vec::with_capacity(128);
        let ends = Vec::from_iter((0..count).map(|_| {
            bytes.extend_from_slice(take::<&[u8]>(input));
            bytes.len()
        }));
        let (request, to) =
            (OwnedRequest::from_parts(bytes, &ends), ReplyTo { core: from, slot: flight, index: 0 });
        self.connections.router.responder.begin_foreign(from, flight);
        // The later scripts of a pipeline have their own limit.
        if is_first && self.coordinator.is_full() {
            self.coordinator.stop_pipeline((from, ConnId { slot, generation }));
            return self.connections.router.reply(to, Reply::Error(ReplyError::Overloaded));
        }
        let (conn, identity) = (ConnId { slot, generation }, self.unrestricted.clone());
        let Ok((_, Action::Script(ask))) = resolve(request.as_request(), &identity) else {
            unreachable!("the sibling has resolved it")
        };
        let caller = Caller {
            conn,
            port: None,
            tracks_reads: false,
            identity,
            protocol: if is_resp3 { Protocol::Resp3 } else { Protocol::Resp2 },
            databases: Databases {
                selected,
                count: self.settings.databases,
                is_cluster: self.cluster.is_advertised(),
            },
            growth_refusal: self.growth_refusal(),
            seed: self.random.u64(..),
        };
        let step = BlockCommand::Script { ask, request, database: selected };
        self.coordinator.submit(
            pinion_script::job(
                &self.scripts,
                &self.coordinator.link,
                caller,
                None,
                &mut std::iter::once(step),
            ),
            conn,
            to,
            Position::of(is_first),
        );
    }
}
