//! The addresses of a connection's two ends, for display.

use std::fmt;
use std::net::{IpAddr, SocketAddr};

/// The address of a connection from a gateway of this server. It is recognized by its place in memory, so
/// a socket file with this name is not mistaken for it.
pub static GATEWAY_ADDRESS: &str = "(gateway)";

/// One end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Address {
    /// Over TCP.
    Ip(SocketAddr),
    /// Over a socket file: both ends have its path. A server has one for as long as it runs.
    Unix(&'static str),
}

impl Address {
    /// The IP address, if there is one.
    #[must_use]
    pub const fn ip(&self) -> Option<IpAddr> {
        match self {
            Self::Ip(address) => Some(address.ip()),
            Self::Unix(_) => None,
        }
    }

    /// The port, if there is one.
    #[must_use]
    pub const fn port(&self) -> Option<u16> {
        match self {
            Self::Ip(address) => Some(address.port()),
            Self::Unix(_) => None,
        }
    }

    /// Whether it is [`GATEWAY_ADDRESS`].
    #[must_use]
    pub fn is_gateway(&self) -> bool {
        matches!(self, Self::Unix(path) if std::ptr::eq(*path, GATEWAY_ADDRESS))
    }

    /// Whether whoever is there is on this machine.
    #[must_use]
    pub fn is_local(&self) -> bool {
        self.ip().is_none_or(|ip| ip.to_canonical().is_loopback())
    }
}

impl From<SocketAddr> for Address {
    fn from(address: SocketAddr) -> Self {
        Self::Ip(address)
    }
}

impl fmt::Display for Address {
    /// As redis-server shows it: a socket file has the port 0.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ip(address) => address.fmt(f),
            Self::Unix(path) => write!(f, "{path}:0"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_comes_through_a_file_or_loopback_is_on_this_machine() {
        let is_local = |text: &str| Address::from(text.parse::<SocketAddr>().expect("an address")).is_local();
        assert!(is_local("127.0.0.9:1") && is_local("[::1]:1") && is_local("[::ffff:127.0.0.1]:1"));
        assert!(!is_local("10.0.0.1:1") && Address::Unix("/run/pinion.sock").is_local());
    }

    #[test]
    fn addresses_are_shown_as_redis_does() {
        let shown = |text: &str| Address::from(text.parse::<SocketAddr>().expect("an address")).to_string();
        assert_eq!((shown("127.0.0.1:7"), shown("[::1]:7")), ("127.0.0.1:7".into(), "[::1]:7".into()));
        assert_eq!(Address::Unix("/run/pinion.sock").to_string(), "/run/pinion.sock:0");
    }
}
