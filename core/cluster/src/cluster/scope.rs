//! The groups that a keyspace command covers, such as DBSIZE, SCAN or FLUSHALL.

use super::Cluster;

impl Cluster {
    /// Whether this node is cut off from the majority. It then leads no slots, and a keyspace command
    /// would succeed without covering anything.
    #[doc(hidden)]
    pub fn is_cut_off(&self) -> bool {
        self.health.is_all_down()
    }

    /// Whether the [scope](Cluster::scope) of some client may be less than all groups.
    #[doc(hidden)]
    pub fn has_scopes(&self) -> bool {
        self.advertising.as_ref().is_some_and(|it| self.peering.is_some() || !it.core_ports.is_empty())
    }

    /// The places in [`Routes::groups`](super::route::Routes::groups) of the groups that a client of
    /// `port` means. A cluster client sends such a command to every primary and combines the replies,
    /// so each address covers only its own slots. A read replica covers those of the primary under which
    /// it is listed. Any other client means all groups.
    #[doc(hidden)]
    pub fn scope(&self, port: Option<u16>) -> impl Iterator<Item = usize> + '_ {
        let is_tls = self.topology_over_tls.as_ref().is_some_and(|(tls_port, _)| port == Some(*tls_port));
        // The cores of a lone node may have ports of their own. Its common port then stands for all of them.
        let is_core_port = |ports: &[u16]| port.is_some_and(|port| ports.contains(&port));
        let is_whole = self.peering.is_none()
            && !self.advertising.as_ref().is_some_and(|advertising| is_core_port(&advertising.core_ports));
        (0..self.routes.groups().len()).filter(move |&place| is_whole || self.serves(place, is_tls))
    }
}
