//! The discovery commands of Redis Sentinel.
//!
//! Any node serves every key. So each node names itself as the master, and the others as sentinels. A node that
//! cannot serve names none, and its clients ask the next one. One elected master was rejected, because it would
//! get the connections of all clients.

use std::net::Ipv4Addr;
use std::sync::atomic::Ordering::Relaxed;

use pinion_command::CommandError;
use pinion_config::Live;
use pinion_io::Mono;
use pinion_protocol::handshake::Handshake;
use pinion_protocol::resp::{Encoder, Request};
use pinion_runtime::{Address, ConnId};

use super::Context;
use crate::settings::Settings;

const USAGE: CommandError<'static> = CommandError::Text(
    "ERR use SENTINEL MASTERS, or SENTINEL MASTER, GET-MASTER-ADDR-BY-NAME, SENTINELS or REPLICAS with a name",
);
const NO_SUCH_MASTER: CommandError<'static> =
    CommandError::Text("ERR No such master with that name: ask for the one in the setting sentinel-name");
const REDIRECTS: CommandError<'static> = CommandError::Text(
    "ERR this node redirects clients: use a Redis Cluster client, or set cluster-enabled no",
);

const UNFIT: CommandError<'static> = CommandError::Text("TRYAGAIN this node cannot serve: ask another one");

/// A core with Sentinel clients checks for an outage this often.
const CHECK_MS: u64 = 100;

/// The changes on which a core sends its Sentinel clients elsewhere.
#[derive(Default)]
pub(super) struct Watch {
    /// The nodes that it reached when its links last changed, ascending.
    reached: Vec<u64>,
    has_outage: bool,
    next_check: Mono,
}

/// A host and a port.
type Contact = [String; 2];

/// How the client of one connection reaches nodes.
struct Contacts<'a> {
    live: &'a Live,
    settings: &'a Settings,
    /// The address to which it has connected.
    local: Address,
}

impl Contacts<'_> {
    fn setting(&self, name: &str) -> Option<&str> {
        self.live.shown.get(name).map(String::as_str).filter(|value| !value.is_empty())
    }

    fn port(&self, name: &str) -> Option<u16> {
        self.setting(name)?.parse().ok().filter(|&port| port > 0)
    }

    fn service(&self) -> &str {
        &self.live.sentinel_name
    }

    fn is_tls(&self) -> bool {
        self.local.port().is_some_and(|port| self.port("tls-port") == Some(port))
    }

    fn uses_names(&self) -> bool {
        self.setting("cluster-preferred-endpoint-type") != Some("ip")
    }

    fn own(&self) -> Contact {
        let name = self.setting("cluster-announce-hostname").filter(|_| self.uses_names());
        let ip = self.local.ip().map_or(Ipv4Addr::LOCALHOST.into(), |ip| ip.to_canonical()).to_string();
        let real = self.local.port().unwrap_or(self.settings.port);
        let over_tls = self.port("cluster-announce-tls-port").filter(|_| self.is_tls());
        let main = self.port("cluster-announce-port").filter(|_| real == self.settings.port);
        [
            name.or(self.setting("cluster-announce-ip")).map_or(ip, str::to_owned),
            over_tls.or(main).unwrap_or(real).to_string(),
        ]
    }

    fn of(&self, handshake: &Handshake) -> Option<Contact> {
        let address = handshake.client_address(self.is_tls())?;
        let name = handshake.client_host_name.as_ref().filter(|_| self.uses_names());
        Some([name.map_or_else(|| address.ip().to_string(), ToString::to_string), address.port().to_string()])
    }
}

fn describe(node: u64, [host, port]: &Contact, more: &[[&str; 2]], encoder: &mut Encoder<'_>) {
    let id = format!("{node:040x}");
    let common = [["ip", host], ["port", port], ["runid", &id]];
    encoder.map(common.len() + more.len());
    more.iter().chain(&common).flatten().for_each(|text| encoder.bulk(text.as_bytes()));
}

impl Context<'_> {
    fn can_serve(&self) -> bool {
        self.owner.condition().outage.is_none()
            && self.cluster.peering.iter().all(|it| it.links.reaches_majority())
    }

    pub fn sentinel(&mut self, conn: ConnId, request: &Request<'_>) {
        let Some(connection) = self.connections.router.conns.get(conn) else { return };
        let contacts = Contacts { live: self.live, settings: self.settings, local: connection.session.local };
        let mut reply = Vec::new();
        match self.discover(request, &contacts, &mut Encoder::new(&mut reply, connection.protocol())) {
            Ok(()) => self.connections.answer_encoded(conn, &reply),
            Err(error) => self.connections.refuse(conn, &error),
        }
    }

    fn discover(
        &self,
        request: &Request<'_>,
        contacts: &Contacts<'_>,
        encoder: &mut Encoder<'_>,
    ) -> Result<(), CommandError<'static>> {
        if self.cluster.redirects() {
            return Err(REDIRECTS);
        }
        self.cluster.peering.iter().for_each(|it| it.leaders.has_sentinel_clients.store(true, Relaxed));
        let handshakes = self.cluster.peering.iter().flat_map(|peering| peering.handshakes());
        let others = Vec::from_iter(
            handshakes.filter_map(|handshake| Some((handshake.node, contacts.of(handshake)?))),
        );
        let master = |encoder: &mut Encoder<'_>| {
            let fields = [
                ["name", contacts.service()],
                ["flags", if self.can_serve() { "master" } else { "s_down,o_down,master" }],
                ["role-reported", "master"],
                ["num-slaves", "0"],
                ["num-other-sentinels", &others.len().to_string()],
                ["quorum", "1"],
            ];
            describe(self.settings.node.0, &contacts.own(), &fields, encoder);
        };
        let is_named = request.get(2) == Some(contacts.service().as_bytes());
        match (&request.arg(1).to_ascii_lowercase()[..], request.len()) {
            (b"masters" | b"primaries", 2) => {
                encoder.array(1);
                master(encoder);
            }
            (b"get-master-addr-by-name" | b"get-primary-addr-by-name", 3) => {
                if is_named && self.can_serve() {
                    encoder.array(2);
                    contacts.own().iter().for_each(|text| encoder.bulk(text.as_bytes()));
                } else {
                    encoder.null_array();
                }
            }
            (b"master" | b"primary" | b"replicas" | b"slaves" | b"sentinels", 3) if !is_named => {
                return Err(NO_SUCH_MASTER);
            }
            // Some clients try the next sentinel only after an error.
            (b"master" | b"primary", 3) if !self.can_serve() => return Err(UNFIT),
            (b"master" | b"primary", 3) => master(encoder),
            // Clients check the role of a replica, and every node reports `master`.
            (b"replicas" | b"slaves", 3) => encoder.array(0),
            (b"sentinels", 3) => {
                encoder.array(others.len());
                for (node, contact) in &others {
                    let flags = if self.state.sentinel.reached.contains(node) {
                        "sentinel"
                    } else {
                        "s_down,sentinel,disconnected"
                    };
                    describe(*node, contact, &[["name", &contact.join(":")], ["flags", flags]], encoder);
                }
            }
            _ => return Err(USAGE),
        }
        Ok(())
    }

    /// Closes the TCP connections of clients when an outage begins, because Sentinel clients ask again only when they
    /// reconnect. Their connections look like all others, so a node that never had such a client closes none.
    pub fn dismiss_sentinel_clients(&mut self) {
        let (watch, now) = (&mut self.state.sentinel, self.clock.now.mono);
        let is_asked = self.cluster.peering.iter().any(|it| it.leaders.has_sentinel_clients.load(Relaxed));
        if !is_asked || now < watch.next_check {
            return;
        }
        watch.next_check = now.plus_millis(CHECK_MS);
        let had_outage = std::mem::replace(&mut watch.has_outage, self.owner.condition().outage.is_some());
        if watch.has_outage && !had_outage {
            let clients = self.connections.router.conns.iter().filter(|it| it.session.peer.ip().is_some());
            Vec::from_iter(clients.map(|it| it.id)).into_iter().for_each(|conn| self.connections.drain(conn));
        }
    }

    /// Offers this node in place of a member whose link has failed. Some clients move only on this event.
    pub fn announce_lost_nodes(&mut self) {
        let Some(peering) = &self.cluster.peering else { return };
        let mut lost = std::mem::replace(&mut self.state.sentinel.reached, peering.links.linked_nodes());
        lost.retain(|node| self.state.sentinel.reached.binary_search(node).is_err());
        if lost.is_empty() || self.cluster.redirects() || !self.can_serve() {
            return;
        }
        let handshake = peering.handshakes().find(|handshake| lost.contains(&handshake.node));
        self.connections.publish_each(b"+switch-master", |connection| {
            let contacts =
                Contacts { live: self.live, settings: self.settings, local: connection.session.local };
            // A removed member has no address any more.
            let old = handshake
                .and_then(|handshake| contacts.of(handshake))
                .map_or("0.0.0.0 0".to_owned(), |it| it.join(" "));
            Some(format!("{} {old} {}", contacts.service(), contacts.own().join(" ")))
        });
    }
}
