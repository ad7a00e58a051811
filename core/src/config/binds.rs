//! The addresses that clients connect to.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// One address of `bind`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bind {
    /// The address.
    pub address: IpAddr,
    /// Whether the server starts without it when the machine does not have it.
    pub optional: bool,
}

/// Loopback, unless it is told.
pub const LOOPBACK: Bind = Bind { address: IpAddr::V4(Ipv4Addr::LOCALHOST), optional: false };

impl fmt::Display for Bind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", if self.optional { "-" } else { "" }, self.address)
    }
}

/// Addresses, each once, with blanks or commas between them. As in redis-server, `*` and `::*` are all of IPv4 and of IPv6,
/// and an address behind `-` is one that the machine may lack.
pub fn parse_binds(text: &str) -> Result<Vec<Bind>, String> {
    let expected = || "a list of distinct IP addresses, like 127.0.0.1 or \"127.0.0.1 ::1\"".to_owned();
    let mut binds: Vec<Bind> = Vec::new();
    for word in text.split([' ', ',', '\t']).filter(|word| !word.is_empty()) {
        let (optional, word) = word.strip_prefix('-').map_or((false, word), |rest| (true, rest));
        let address = match word {
            "*" => Ipv4Addr::UNSPECIFIED.into(),
            "::*" => Ipv6Addr::UNSPECIFIED.into(),
            word => word.parse().map_err(|_| expected())?,
        };
        if binds.iter().any(|bind| bind.address == address) {
            return Err(expected());
        }
        binds.push(Bind { address, optional });
    }
    if binds.is_empty() { Err(expected()) } else { Ok(binds) }
}

/// Them all, as they were read.
pub fn show_binds(binds: &[Bind]) -> String {
    let shown: Vec<String> = binds.iter().map(Bind::to_string).collect();
    shown.join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_read_as_redis_does() {
        let shown = |text| parse_binds(text).map(|binds| show_binds(&binds));
        assert_eq!(shown("127.0.0.1 -::1"), Ok("127.0.0.1 -::1".to_owned()));
        assert_eq!(shown("*,-::*"), Ok("0.0.0.0 -::".to_owned()));
        for text in ["", "localhost", "127.0.0.1 127.0.0.1", "::1 -::1", "127.0.0.1:6379"] {
            assert!(parse_binds(text).is_err(), "{text}");
        }
    }
}
