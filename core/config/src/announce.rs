//! The host name and ports that a node announces to Redis Cluster clients.

use pinion_protocol::endpoint::HostName;

use super::values::parse_count;
use super::{ConfigError, Given};

/// What a node announces in place of its own address and ports, for example behind NAT.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Announce {
    /// Its host name.
    pub host_name: Option<HostName>,
    /// The port that leads to its plaintext port.
    pub port: Option<u16>,
    /// The port that leads to its TLS port.
    pub tls_port: Option<u16>,
    /// Whether clients are sent to IP addresses even where a host name is announced.
    pub prefers_ip: bool,
}

impl Announce {
    /// The same for a node with or without a plaintext port. Without one, the TLS port is the main port.
    #[must_use]
    pub fn for_ports(&self, has_plain_port: bool) -> Self {
        let only = self.tls_port.or(self.port);
        if has_plain_port { self.clone() } else { Self { port: only, tls_port: only, ..self.clone() } }
    }

    /// The values for CONFIG GET.
    pub(super) fn show(&self) -> [(&'static str, String); 4] {
        [
            ("cluster-announce-hostname", self.host_name.clone().map(String::from).unwrap_or_default()),
            ("cluster-announce-port", self.port.unwrap_or(0).to_string()),
            ("cluster-announce-tls-port", self.tls_port.unwrap_or(0).to_string()),
            ("cluster-preferred-endpoint-type", if self.prefers_ip { "ip" } else { "hostname" }.to_owned()),
        ]
    }
}

impl Given {
    pub(super) fn announce(&self) -> Result<Announce, ConfigError> {
        let name = |text: &str| (!text.is_empty()).then(|| text.trim().parse()).transpose();
        let port = |text: &str| match parse_count(text, 0, u16::MAX.into())? {
            0 => Ok(None),
            _ if self.values.contains_key("core-ports") => {
                Err("no value together with --core-ports, which announces one port per core".to_owned())
            }
            port => Ok(u16::try_from(port).ok()),
        };
        Ok(Announce {
            host_name: self.value("cluster-announce-hostname", name)?.flatten(),
            port: self.value("cluster-announce-port", port)?.flatten(),
            tls_port: self.value("cluster-announce-tls-port", port)?.flatten(),
            prefers_ip: self.choice("cluster-preferred-endpoint-type")? == Some("ip"),
        })
    }
}
