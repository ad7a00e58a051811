//! Which clients CLIENT LIST and CLIENT KILL mean.
//!
//! To another core a filter travels as one byte of a kind and then, for all but [`NOBODY`], a length and as many bytes.

use std::collections::BTreeSet;

use pinion_command::{ClientCondition, CommandError};
use pinion_io::collect::CollectTree as _;
use pinion_protocol::resp::Request;

use crate::connection::conn::Connection;

const ID: u8 = 0;
const PEER: u8 = 1;
const LOCAL: u8 = 2;
const USER: u8 = 3;
const SPARED: u8 = 4;
const ASKING: u8 = 5;
const NOBODY: u8 = 6;
const SUBSCRIBES: u8 = 7;
const AGE: u8 = 8;

/// Which clients are meant: those to which everything that is said applies.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Filter {
    /// One of these numbers; none: any.
    pub ids: BTreeSet<u64>,
    /// This address.
    pub peer: Option<Vec<u8>>,
    /// Connected to this address.
    pub local: Option<Vec<u8>>,
    /// Logged in as this user.
    pub user: Option<Vec<u8>>,
    /// Any but this one.
    pub spared: Option<u64>,
    /// Who asks. It may be meant, too.
    pub asking: Option<u64>,
    /// A type that no client here has.
    pub nobody: bool,
    /// Whether it has a subscription.
    pub subscribes: Option<bool>,
    /// Connected for at least this many seconds.
    age_seconds: Option<u64>,
}

impl Filter {
    /// Whether this is who asks.
    #[must_use]
    pub fn is_asking(&self, connection: &Connection) -> bool {
        self.asking == Some(connection.session.client.id)
    }

    /// Whether a client is meant. One that is being closed is not there any more.
    #[must_use]
    pub fn means(&self, connection: &Connection) -> bool {
        let session = &connection.session;
        let is = |wanted: &Option<Vec<u8>>, address: &dyn std::fmt::Display| {
            wanted.as_ref().is_none_or(|wanted| address.to_string().as_bytes() == wanted)
        };
        !self.nobody
            && !connection.is_gone()
            && self.subscribes.is_none_or(|subscribes| subscribes == connection.is_subscriber())
            && (self.ids.is_empty() || self.ids.contains(&session.client.id))
            && self.spared != Some(session.client.id)
            && self.user.as_ref().is_none_or(|user| session.user() == user)
            && is(&self.peer, &session.peer)
            && is(&self.local, &session.local)
    }

    /// Whether a client passes MAXAGE, which [`Filter::means`] cannot check.
    pub(crate) fn is_old_enough(&self, connection: &Connection, now: pinion_io::Mono) -> bool {
        let age_seconds = (now.0 / 1_000_000).saturating_sub(connection.session.since_ms) / 1_000;
        self.age_seconds.is_none_or(|least| age_seconds >= least)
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

    /// The user that it names.
    #[must_use]
    pub fn user(&self) -> Option<&[u8]> {
        self.user.as_deref()
    }

    /// Appends it, for a sibling core.
    pub fn write(&self, out: &mut Vec<u8>) {
        let mut put = |kind: u8, bytes: &[u8]| {
            out.push(kind);
            out.extend_from_slice(&(bytes.len() as u64).to_le_bytes());
            out.extend_from_slice(bytes);
        };
        self.ids.iter().for_each(|id| put(ID, &id.to_le_bytes()));
        for (kind, text) in [(PEER, &self.peer), (LOCAL, &self.local), (USER, &self.user)] {
            text.iter().for_each(|text| put(kind, text));
        }
        self.spared.iter().for_each(|id| put(SPARED, &id.to_le_bytes()));
        self.asking.iter().for_each(|id| put(ASKING, &id.to_le_bytes()));
        self.age_seconds.iter().for_each(|seconds| put(AGE, &seconds.to_le_bytes()));
        self.subscribes.iter().for_each(|&subscribes| put(SUBSCRIBES, &[subscribes.into()]));
        if self.nobody {
            put(NOBODY, b"");
        }
    }

    /// What [`Filter::write`] wrote.
    ///
    /// # Panics
    /// When it did not.
    #[must_use]
    pub fn read(mut bytes: &[u8]) -> Self {
        let mut filter = Self::default();
        while let Some((&kind, rest)) = bytes.split_first() {
            let (len, rest) = rest.split_first_chunk().expect("a filter of another version");
            let (value, rest) = rest.split_at(u64::from_le_bytes(*len) as usize);
            let id = || u64::from_le_bytes(value.try_into().expect("numbers have eight bytes"));
            match kind {
                ID => drop(filter.ids.insert(id())),
                PEER => filter.peer = Some(value.to_vec()),
                LOCAL => filter.local = Some(value.to_vec()),
                USER => filter.user = Some(value.to_vec()),
                SPARED => filter.spared = Some(id()),
                ASKING => filter.asking = Some(id()),
                AGE => filter.age_seconds = Some(id()),
                SUBSCRIBES => filter.subscribes = Some(value == [1]),
                NOBODY => filter.nobody = true,
                _ => panic!("a sibling core sent an unknown part {kind} of a filter"),
            }
            bytes = rest;
        }
        filter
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
