//! The addresses that clients connect to.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use pinion_protocol::endpoint::HostName;

/// One address of `bind`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bind {
    /// The address.
    pub address: IpAddr,
    /// Whether the server starts without it when the machine does not have it.
    pub optional: bool,
}

/// One host name of `bind`. It stands for those of its addresses that the machine has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BindName {
    /// The name.
    pub name: HostName,
    /// Whether the server starts without it when the machine has none of its addresses.
    pub optional: bool,
}

/// Loopback, unless it is told.
pub const LOOPBACK: Bind = Bind { address: IpAddr::V4(Ipv4Addr::LOCALHOST), optional: false };

impl fmt::Display for Bind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", if self.optional { "-" } else { "" }, self.address)
    }
}

/// Parses distinct addresses and host names, separated by blanks or commas. As in redis-server, `*` and
/// `::*` are all IPv4 and all IPv6 addresses, and the prefix `-` makes an entry optional.
pub fn parse_binds(text: &str) -> Result<(Vec<Bind>, Vec<BindName>), String> {
    let expected =
        || "a list of distinct IP addresses or host names, like localhost or \"127.0.0.1 ::1\"".to_owned();
    let (mut binds, mut names): (Vec<Bind>, Vec<BindName>) = Default::default();
    for word in text.split([' ', ',', '\t']).filter(|word| !word.is_empty()) {
        let (optional, word) = word.strip_prefix('-').map_or((false, word), |rest| (true, rest));
        let address = match word {
            "*" => Some(Ipv4Addr::UNSPECIFIED.into()),
            "::*" => Some(Ipv6Addr::UNSPECIFIED.into()),
            word => word.parse().ok(),
        };
        match (address, word.parse()) {
            (Some(address), _) if binds.iter().all(|bind| bind.address != address) => {
                binds.push(Bind { address, optional });
            }
            (None, Ok(name)) if names.iter().all(|known| known.name != name) => {
                names.push(BindName { name, optional });
            }
            _ => return Err(expected()),
        }
    }
    if binds.is_empty() && names.is_empty() { Err(expected()) } else { Ok((binds, names)) }
}

/// The value of `bind` as text: the addresses, then the names.
pub fn show_binds(binds: &[Bind], names: &[BindName]) -> String {
    let names = names.iter().map(|it| format!("{}{}", if it.optional { "-" } else { "" }, it.name));
    let shown: Vec<String> = binds.iter().map(Bind::to_string).chain(names).collect();
    shown.join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_read_as_redis_does() {
        let shown = |text| parse_binds(text).map(|(binds, names)| show_binds(&binds, &names));
        assert_eq!(shown("127.0.0.1 -::1"), Ok("127.0.0.1 -::1".to_owned()));
        assert_eq!(shown("*,-::*"), Ok("0.0.0.0 -::".to_owned()));
        assert_eq!(shown("localhost ::1 -DB1"), Ok("::1 localhost -db1".to_owned()));
        for text in ["", "db1 -db1", "127.0.1", "127.0.0.1 127.0.0.1", "::1 -::1", "127.0.0.1:6379"] {
            assert!(parse_binds(text).is_err(), "{text}");
        }
    }
}
