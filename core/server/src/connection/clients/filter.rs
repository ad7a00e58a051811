//! Which clients CLIENT LIST and CLIENT KILL mean.

use std::collections::BTreeSet;

use pinion_command::{ClientCondition, CommandError};
use pinion_io::collect::CollectTree as _;
use pinion_protocol::resp::Request;

use crate::connection::conn::Connection;

/// The conditions that a client must all meet.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Filter {
    /// If it is empty, any id matches.
    ids: BTreeSet<u64>,
    peer: Option<Vec<u8>>,
    local: Option<Vec<u8>>,
    pub user: Option<Vec<u8>>,
    /// The client that SKIPME excludes.
    spared: Option<u64>,
    asking: Option<u64>,
    /// Set for a type that no client of this server has.
    nobody: bool,
    subscribes: Option<bool>,
    /// The least age of the connection.
    age_seconds: Option<u64>,
}

impl Filter {
    /// Whether this is who asks.
    pub fn is_asking(&self, connection: &Connection) -> bool {
        self.asking == Some(connection.session.client.id)
    }

    /// Whether a client is meant. One that is being closed is not there any more.
    pub fn means(&self, connection: &Connection, now: pinion_io::Mono) -> bool {
        let session = &connection.session;
        let age_seconds = (now.0 / 1_000_000).saturating_sub(session.since_ms) / 1_000;
        let is = |wanted: &Option<Vec<u8>>, address: &dyn std::fmt::Display| {
            wanted.as_ref().is_none_or(|wanted| address.to_string().as_bytes() == wanted)
        };
        !self.nobody
            && !connection.is_gone()
            && self.subscribes.is_none_or(|subscribes| subscribes == connection.is_subscriber())
            && (self.ids.is_empty() || self.ids.contains(&session.client.id))
            && self.spared != Some(session.client.id)
            && self.user.as_ref().is_none_or(|user| session.user() == user)
            && self.age_seconds.is_none_or(|least| age_seconds >= least)
            && is(&self.peer, &session.peer)
            && is(&self.local, &session.local)
    }

    /// CLIENT LIST [TYPE type | ID id ...].
    ///
    /// # Errors
    /// If an option is invalid.
    pub fn of_list<'a>(request: &Request<'a>) -> Result<Self, CommandError<'a>> {
        let mut filter = Self::default();
        ClientCondition::parse_list(request, &mut |condition| filter.require(condition))?;
        Ok(filter)
    }

    /// CLIENT KILL address, or CLIENT KILL option value ..., as `asking` sends it.
    ///
    /// # Errors
    /// If an option is invalid.
    pub fn of_kill<'a>(request: &Request<'a>, asking: u64) -> Result<Self, CommandError<'a>> {
        let mut filter = Self { asking: Some(asking), ..Self::default() };
        ClientCondition::parse_kill(request, &mut |condition| filter.require(condition))?;
        Ok(filter)
    }

    /// A condition replaces an earlier one of its kind.
    fn require(&mut self, condition: ClientCondition<'_>) {
        match condition {
            ClientCondition::Ids(ids) => {
                self.nobody |= ids.is_empty();
                self.ids = ids.into_iter().collect_tree();
            }
            ClientCondition::Type { subscribes } => {
                (self.nobody, self.subscribes) = (subscribes.is_none(), subscribes)
            }
            ClientCondition::Peer(address) => self.peer = Some(address.to_vec()),
            ClientCondition::Local(address) => self.local = Some(address.to_vec()),
            ClientCondition::User(name) => self.user = Some(name.to_vec()),
            ClientCondition::Age(seconds) => self.age_seconds = Some(seconds),
            ClientCondition::SkipMe(skips) => self.spared = self.asking.filter(|_| skips),
        }
    }

    /// Appends it to a message for a sibling core.
    pub fn write(&self, out: &mut Vec<u8>) {
        serde_json::to_writer(out, self).expect("writing to memory does not fail");
    }

    pub fn read(bytes: &[u8]) -> Self {
        serde_json::from_slice(bytes).expect("a sibling core has written it")
    }
}

#[cfg(test)]
mod tests {
    use pinion_protocol::resp::{Arguments, Encoder, Limits, Next, Parser, Protocol};

    use super::*;

    /// What a line of KILL or LIST means, or the error.
    fn parsed(line: &str) -> Result<Filter, String> {
        let (line, mut arguments) = (format!("{line}\r\n"), Arguments::new());
        let next = Parser::new().next(line.as_bytes(), &mut arguments, &Limits::default());
        let Next::Request { request, .. } = next else { panic!("{line} is a request") };
        let filter = match request.arg(1) {
            b"KILL" => Filter::of_kill(&request, 7),
            _ => Filter::of_list(&request),
        };
        filter.map_err(|error| {
            let mut out = Vec::new();
            error.encode(&mut Encoder::new(&mut out, Protocol::Resp2));
            String::from_utf8_lossy(&out).trim().to_owned()
        })
    }

    #[test]
    fn a_filter_reaches_a_sibling_as_it_was() {
        for line in [
            "CLIENT LIST",
            "CLIENT LIST TYPE normal",
            "CLIENT LIST TYPE master",
            "CLIENT LIST ID 3 1 3 -9",
            "CLIENT KILL 1.2.3.4:5",
            "CLIENT KILL ID 3 ADDR a LADDR b USER default TYPE pubsub SKIPME no",
            "CLIENT KILL SKIPME yes MAXAGE 5",
        ] {
            let filter = parsed(line).expect(line);
            let mut bytes = Vec::new();
            filter.write(&mut bytes);
            assert_eq!(Filter::read(&bytes), filter, "{line}");
        }
        assert_eq!(parsed("CLIENT LIST ID -1").map(|filter| filter.nobody), Ok(true));
    }

    #[test]
    fn senseless_filters_are_refused_as_by_the_oracle() {
        for (line, expected) in [
            ("CLIENT LIST TYPE", "-ERR syntax error"),
            ("CLIENT LIST ID", "-ERR syntax error"),
            ("CLIENT LIST ID 1 x", "-ERR Invalid client ID"),
            ("CLIENT LIST TYPE foo", "-ERR Unknown client type 'foo'"),
            ("CLIENT LIST TYPE normal x", "-ERR syntax error"),
            ("CLIENT KILL ID 0", "-ERR client-id should be greater than 0"),
            ("CLIENT KILL TYPE foo", "-ERR Unknown client type 'foo'"),
            ("CLIENT KILL FOO bar", "-ERR syntax error"),
            ("CLIENT KILL ID 1 SKIPME", "-ERR syntax error"),
            ("CLIENT KILL ADDR 1.2.3.4:1 SKIPME maybe", "-ERR syntax error"),
        ] {
            assert_eq!(parsed(line).expect_err(line), expected, "{line}");
        }
    }
}
