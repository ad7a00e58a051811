//! Host names, and peer addresses that consist of an IP address or a host name and a port.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The longest DNS name, and the longest label in one.
const NAME_BYTES_MAX: usize = 253;
const LABEL_BYTES_MAX: usize = 63;

/// A syntactically valid DNS name, in lower case.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct HostName(String);

impl HostName {
    /// The name as text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Whether this is `localhost`, the one name that always stands for loopback.
    #[must_use]
    pub fn is_localhost(&self) -> bool {
        self.0 == "localhost"
    }
}

impl FromStr for HostName {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        // Container runtimes put underscores in names, and resolvers accept them.
        let is_label = |label: &str| {
            (1..=LABEL_BYTES_MAX).contains(&label.len())
                && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
                && !label.starts_with('-')
                && !label.ends_with('-')
        };
        let labels = text.strip_suffix('.').unwrap_or(text);
        // The C library would read a mistyped address such as 10.0.1 as another IPv4 address.
        let is_number = |label: &str| label.bytes().all(|byte| byte.is_ascii_digit());
        let is_name = labels.len() <= NAME_BYTES_MAX
            && labels.split('.').all(is_label)
            && !labels.rsplit('.').next().is_some_and(is_number);
        is_name
            .then(|| Self(text.to_ascii_lowercase()))
            .ok_or_else(|| "a host name of letters, digits, '-' and '.', like db1.example.com".to_owned())
    }
}

impl TryFrom<String> for HostName {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<HostName> for String {
    fn from(name: HostName) -> Self {
        name.0
    }
}

impl fmt::Display for HostName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

/// A host and a port. A name and the address that it resolves to are different endpoints.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum Endpoint {
    /// An IP address with its port.
    Ip(SocketAddr),
    /// A host name and a port.
    Name(HostName, u16),
}

impl Endpoint {
    /// The port.
    #[must_use]
    pub const fn port(&self) -> u16 {
        match self {
            Self::Ip(address) => address.port(),
            Self::Name(_, port) => *port,
        }
    }

    /// The same host with another port.
    #[must_use]
    pub fn with_port(&self, port: u16) -> Self {
        let mut other = self.clone();
        match &mut other {
            Self::Ip(address) => address.set_port(port),
            Self::Name(_, own) => *own = port,
        }
        other
    }

    /// The socket address, unless the host is a name.
    #[must_use]
    pub const fn address(&self) -> Option<SocketAddr> {
        match self {
            Self::Ip(address) => Some(*address),
            Self::Name(..) => None,
        }
    }

    /// The host name, unless the host is an IP address.
    #[must_use]
    pub const fn name(&self) -> Option<&HostName> {
        match self {
            Self::Ip(_) => None,
            Self::Name(name, _) => Some(name),
        }
    }

    /// Whether the host is known to be this machine without a lookup.
    #[must_use]
    pub fn is_loopback(&self) -> bool {
        match self {
            Self::Ip(address) => address.ip().is_loopback(),
            Self::Name(name, _) => name.is_localhost(),
        }
    }

    /// Splits a list into its socket addresses and its named endpoints. Older nodes read only the former.
    #[must_use]
    pub fn split(endpoints: &[Self]) -> (Vec<SocketAddr>, Vec<Self>) {
        let named = endpoints.iter().filter(|endpoint| endpoint.name().is_some());
        (endpoints.iter().filter_map(Self::address).collect(), named.cloned().collect())
    }

    /// The reverse of [`Endpoint::split`].
    #[must_use]
    pub fn join(addresses: &[SocketAddr], named: &[Self]) -> Vec<Self> {
        addresses.iter().copied().map(Self::Ip).chain(named.iter().cloned()).collect()
    }

    /// The endpoint of a host that has the address `ip`, and perhaps a name that takes precedence.
    #[must_use]
    pub fn of(name: Option<&HostName>, ip: IpAddr, port: u16) -> Self {
        name.map_or(Self::Ip(SocketAddr::new(ip, port)), |name| Self::Name(name.clone(), port))
    }
}

impl From<SocketAddr> for Endpoint {
    fn from(address: SocketAddr) -> Self {
        Self::Ip(address)
    }
}

impl FromStr for Endpoint {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let named = || {
            let (name, port) = text.rsplit_once(':')?;
            Some(Self::Name(name.parse().ok()?, port.parse().ok()?))
        };
        text.parse().ok().map(Self::Ip).or_else(named).ok_or_else(|| {
            "a host name or IP address with a port, like db1:7400, 10.0.0.1:7400 or [::1]:7400".to_owned()
        })
    }
}

impl TryFrom<String> for Endpoint {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<Endpoint> for String {
    fn from(endpoint: Endpoint) -> Self {
        endpoint.to_string()
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ip(address) => address.fmt(f),
            Self::Name(name, port) => f.pad(&format!("{name}:{port}")),
        }
    }
}

impl fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_are_addresses_or_names_with_a_port() {
        for (text, shown, is_named) in [
            ("10.0.0.1:7400", "10.0.0.1:7400", false),
            ("[::1]:7400", "[::1]:7400", false),
            ("DB1.Example.com.:7400", "db1.example.com.:7400", true),
            ("shop_db-1:1", "shop_db-1:1", true),
            ("3f2a9c1d:1", "3f2a9c1d:1", true),
        ] {
            let endpoint: Endpoint = text.parse().unwrap();
            assert_eq!((endpoint.to_string(), endpoint.name().is_some()), (shown.to_owned(), is_named));
            let json = serde_json::to_string(&endpoint).unwrap();
            assert_eq!(serde_json::from_str::<Endpoint>(&json).unwrap(), endpoint);
        }
        let (long_label, long_name) = (format!("{}:1", "a".repeat(64)), format!("{}a:1", "a.".repeat(127)));
        for text in [
            "",
            "db1",
            "db1:",
            ":1",
            "db1:70000",
            "::1:7400",
            "10.0.1:1",
            "10.0.0.256:1",
            "a..b:1",
            "-a:1",
            "a b:1",
            "a\r\n:1",
            "dé:1",
            &long_label,
            &long_name,
        ] {
            assert!(text.parse::<Endpoint>().is_err(), "{text}");
        }
    }
}
