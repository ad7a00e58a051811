//! Which clients CLIENT LIST and CLIENT KILL mean.
//!
//! To another core a filter travels as one byte of a kind and then, for all but [`NOBODY`], a length and as many bytes.

use std::collections::BTreeSet;

use crate::command::CommandError;
use crate::protocol::resp::{Request, parse_i64};

const ID: u8 = 0;
const PEER: u8 = 1;
const LOCAL: u8 = 2;
const USER: u8 = 3;
const SPARED: u8 = 4;
const ASKING: u8 = 5;
const NOBODY: u8 = 6;
const SUBSCRIBES: u8 = 7;

/// Which clients are meant: those to which everything that is said applies.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Filter {
    /// One of these numbers; none: any.
    #[doc(hidden)]
    pub ids: BTreeSet<u64>,
    /// This address.
    #[doc(hidden)]
    pub peer: Option<Vec<u8>>,
    /// Connected to this address.
    #[doc(hidden)]
    pub local: Option<Vec<u8>>,
    /// Logged in as this user.
    #[doc(hidden)]
    pub user: Option<Vec<u8>>,
    /// Any but this one.
    #[doc(hidden)]
    pub spared: Option<u64>,
    /// Who asks. It may be meant, too.
    #[doc(hidden)]
    pub asking: Option<u64>,
    /// A type that no client here has.
    #[doc(hidden)]
    pub nobody: bool,
    /// Whether it has a subscription.
    #[doc(hidden)]
    pub subscribes: Option<bool>,
}

/// Parses a type of clients into [`Filter::nobody`] and [`Filter::subscribes`].
fn parse_type<'a>(name: &'a [u8]) -> Result<(bool, Option<bool>), CommandError<'a>> {
    let is = |known: &str| name.eq_ignore_ascii_case(known.as_bytes());
    match name {
        _ if is("normal") || is("pubsub") => Ok((false, Some(is("pubsub")))),
        _ if ["master", "slave", "replica"].into_iter().any(is) => Ok((true, None)),
        _ => Err(CommandError::Quoting("ERR Unknown client type '", name, "'")),
    }
}

/// A client connection, as a [`Filter`] sees it.
pub trait Filtered {
    /// The reply to CLIENT ID.
    fn client_id(&self) -> u64;

    /// Whether the connection is open and meets every condition.
    fn matches(&self, filter: &Filter) -> bool;
}

impl<T: std::ops::Deref<Target: Filtered>> Filtered for T {
    fn client_id(&self) -> u64 {
        (**self).client_id()
    }

    fn matches(&self, filter: &Filter) -> bool {
        (**self).matches(filter)
    }
}

impl Filter {
    /// Whether this connection sent the command.
    #[must_use]
    pub fn is_asking(&self, connection: &dyn Filtered) -> bool {
        self.asking == Some(connection.client_id())
    }

    /// Whether the filter selects this connection. It never selects one that is closing.
    #[must_use]
    pub fn means(&self, connection: &dyn Filtered) -> bool {
        connection.matches(self)
    }

    /// CLIENT LIST [TYPE type | ID id ...].
    ///
    /// # Errors
    /// What makes no sense.
    pub fn of_list<'a>(request: &Request<'a>) -> Result<Self, CommandError<'a>> {
        let mut filter = Self::default();
        match request.get(2) {
            None => {}
            Some(option) if request.len() == 4 && option.eq_ignore_ascii_case(b"type") => {
                (filter.nobody, filter.subscribes) = parse_type(request.arg(3))?;
            }
            Some(option) if request.len() > 3 && option.eq_ignore_ascii_case(b"id") => {
                for id in request.args(3) {
                    let id = parse_i64(id).ok_or(CommandError::Text("ERR Invalid client ID"))?;
                    filter.ids.extend(u64::try_from(id));
                }
                // None of these numbers is ever given out.
                filter.nobody = filter.ids.is_empty();
            }
            Some(_) => return Err(CommandError::Syntax),
        }
        Ok(filter)
    }

    /// CLIENT KILL address, or CLIENT KILL option value ..., as `asking` sends it.
    ///
    /// # Errors
    /// What makes no sense.
    pub fn of_kill<'a>(request: &Request<'a>, asking: u64) -> Result<Self, CommandError<'a>> {
        let mut filter = Self { asking: Some(asking), ..Self::default() };
        if request.len() == 3 {
            filter.peer = Some(request.arg(2).to_vec());
            return Ok(filter);
        }
        filter.spared = Some(asking);
        let mut arguments = request.args(2);
        while let (Some(option), Some(value)) = (arguments.next(), arguments.next()) {
            match option.to_ascii_lowercase().as_slice() {
                b"id" => {
                    let id = parse_i64(value).and_then(|id| u64::try_from(id).ok()).filter(|id| *id > 0);
                    let id = id.ok_or(CommandError::Text("ERR client-id should be greater than 0"))?;
                    filter.ids = BTreeSet::from([id]);
                }
                b"type" => (filter.nobody, filter.subscribes) = parse_type(value)?,
                b"addr" => filter.peer = Some(value.to_vec()),
                b"laddr" => filter.local = Some(value.to_vec()),
                b"user" => filter.user = Some(value.to_vec()),
                b"skipme" if value.eq_ignore_ascii_case(b"yes") => filter.spared = Some(asking),
                b"skipme" if value.eq_ignore_ascii_case(b"no") => filter.spared = None,
                _ => return Err(CommandError::Syntax),
            }
        }
        if request.len().is_multiple_of(2) { Ok(filter) } else { Err(CommandError::Syntax) }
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
    use super::*;
    use crate::protocol::resp::{Arguments, Encoder, Limits, Next, Parser, Protocol};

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
            "CLIENT KILL SKIPME yes",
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
