//! The arguments of CLIENT LIST and CLIENT KILL.

use pinion_protocol::resp::{Request, parse_i64};

use crate::error::CommandError;

/// One condition that a client must meet.
pub enum ClientCondition<'a> {
    /// It has one of these ids.
    Ids(Vec<u64>),
    /// It has this type. `None` stands for the types of Redis replication, which no client has.
    Type { subscribes: Option<bool> },
    /// It has this address.
    Peer(&'a [u8]),
    /// It is connected to this address.
    Local(&'a [u8]),
    /// It is logged in as this user.
    User(&'a [u8]),
    /// Whether the sender of the command is excluded.
    SkipMe(bool),
    /// It has been connected for at least this many seconds.
    Age(u64),
}

impl<'a> ClientCondition<'a> {
    /// Passes the condition of CLIENT LIST to `each`, if there is one.
    pub fn parse_list(request: &Request<'a>, each: &mut dyn FnMut(Self)) -> Result<(), CommandError<'a>> {
        match request.get(2) {
            None => {}
            Some(option) if request.len() == 4 && option.eq_ignore_ascii_case(b"type") => {
                each(Self::parse_type(request.arg(3))?)
            }
            Some(option) if request.len() > 3 && option.eq_ignore_ascii_case(b"id") => {
                let mut ids = Vec::new();
                for id in request.args(3) {
                    let id = parse_i64(id).ok_or(CommandError::Text("ERR Invalid client ID"))?;
                    // No client has a negative id.
                    ids.extend(u64::try_from(id));
                }
                each(Self::Ids(ids));
            }
            Some(_) => return Err(CommandError::Syntax),
        }
        Ok(())
    }

    /// Passes the conditions of CLIENT KILL to `each`, in order.
    pub fn parse_kill(request: &Request<'a>, each: &mut dyn FnMut(Self)) -> Result<(), CommandError<'a>> {
        if request.len() == 3 {
            each(Self::Peer(request.arg(2)));
            return Ok(());
        }
        each(Self::SkipMe(true));
        let mut arguments = request.args(2);
        while let (Some(option), Some(value)) = (arguments.next(), arguments.next()) {
            each(match option.to_ascii_lowercase().as_slice() {
                b"id" => {
                    let id = parse_i64(value).and_then(|id| u64::try_from(id).ok()).filter(|id| *id > 0);
                    Self::Ids(vec![id.ok_or(CommandError::Text("ERR client-id should be greater than 0"))?])
                }
                b"maxage" => {
                    let age = parse_i64(value)
                        .ok_or(CommandError::Text("ERR maxage is not an integer or out of range"))?;
                    let age = u64::try_from(age).ok().filter(|age| *age > 0);
                    Self::Age(age.ok_or(CommandError::Text("ERR maxage should be greater than 0"))?)
                }
                b"type" => Self::parse_type(value)?,
                b"addr" => Self::Peer(value),
                b"laddr" => Self::Local(value),
                b"user" => Self::User(value),
                b"skipme" if value.eq_ignore_ascii_case(b"yes") => Self::SkipMe(true),
                b"skipme" if value.eq_ignore_ascii_case(b"no") => Self::SkipMe(false),
                _ => return Err(CommandError::Syntax),
            });
        }
        if request.len().is_multiple_of(2) { Ok(()) } else { Err(CommandError::Syntax) }
    }

    fn parse_type(name: &'a [u8]) -> Result<Self, CommandError<'a>> {
        let is = |known: &str| name.eq_ignore_ascii_case(known.as_bytes());
        match name {
            _ if is("normal") || is("pubsub") => Ok(Self::Type { subscribes: Some(is("pubsub")) }),
            _ if ["master", "slave", "replica"].into_iter().any(is) => Ok(Self::Type { subscribes: None }),
            _ => Err(CommandError::Quoting("ERR Unknown client type '", name, "'")),
        }
    }
}
