//! The groups that a keyspace command covers, such as DBSIZE, SCAN or FLUSHALL.

use pinion_io::Mono;

use super::Cluster;
use super::maps::Caller;

impl Cluster {
    /// Whether this node is cut off from the majority. It then leads no slots, and a keyspace command
    /// would succeed without covering anything.
    pub fn is_cut_off(&self) -> bool {
        self.health.is_all_down()
    }

    /// Whether the [scope](Cluster::scope) of some client may be less than all groups.
    pub fn has_scopes(&self) -> bool {
        self.advertising.as_ref().is_some_and(|it| self.peering.is_some() || !it.core_ports.is_empty())
    }

    /// The places in [`Routes::groups`](super::route::Routes::groups) of the groups that a client of
    /// `port` means. A cluster client sends such a command to every primary and combines the replies,
    /// so each address covers only its own slots. A read replica covers those of the primary under which
    /// it is listed. Any other client means all groups.
    pub fn scope(&self, port: Option<u16>) -> impl Iterator<Item = usize> + '_ {
        self.scope_since(port, Mono(u64::MAX))
    }

    /// The same with the groups that were in the scope at some time after `since`.
    pub fn scope_since(&self, port: Option<u16>, since: Mono) -> impl Iterator<Item = usize> + '_ {
        let is_tls = self.topology_over_tls.as_ref().is_some_and(|(tls_port, _)| port == Some(*tls_port));
        let is_whole = self.covers_all(port);
        (0..self.routes.groups().len()).filter(move |&place| {
            is_whole || self.serves(place, is_tls) || self.maps.has_lost(self.routes.slots_of(place), since)
        })
    }

    /// Whether a client of `port` always means all groups.
    fn covers_all(&self, port: Option<u16>) -> bool {
        // The cores of a lone node may have ports of their own. Its common port then stands for all of them.
        let is_core_port = |ports: &[u16]| port.is_some_and(|port| ports.contains(&port));
        !self.advertising.as_ref().is_some_and(|it| self.peering.is_some() || is_core_port(&it.core_ports))
    }

    /// Whether a client of `port` may run a keyspace command, or must [read the slot map](super::maps) again first.
    pub fn admits_map(&self, port: Option<u16>, caller: Caller<'_>, begins_scan: bool, now: Mono) -> bool {
        self.covers_all(port) || self.maps.admits(caller, begins_scan, now)
    }

    /// When the SCAN of a client of `port` began. It covers the groups that were in the scope since then, because
    /// their new primary may be past them, or unknown to the client.
    pub fn scan_began(&self, port: Option<u16>, caller: &Caller<'_>, now: Mono) -> Mono {
        if self.covers_all(port) { now } else { self.maps.scan_began(caller, now) }
    }
}
