//! The events that commands report for keyspace notifications.

use super::Tx;
use crate::command::execute::Write;
use crate::{Command, Expire, Key};

/// The classes of `notify-keyspace-events` that commands report.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    /// Commands on keys of any type, such as DEL and EXPIRE.
    Generic,
    /// String and bitmap commands.
    String,
    /// List commands.
    List,
    /// Set commands.
    Set,
    /// Hash commands.
    Hash,
    /// Sorted set commands.
    SortedSet,
    /// Stream commands.
    Stream,
    /// The deletion of an expired key.
    Expired,
}

/// Something that a command did to a key.
#[derive(Debug)]
pub(crate) struct Event {
    pub class: Class,
    /// The name that Redis gives the event, such as `lpush` or `del`.
    pub name: &'static str,
    pub database: u8,
    pub key: Vec<u8>,
}

impl Tx {
    /// Reports an event. A command that fails reports none. Events never affect rows or replies.
    pub fn notify(&mut self, class: Class, name: &'static str, key: Key<'_>) {
        if self.context.notifies {
            let database = self.context.env.keyspace.id;
            self.events.push(Event { class, name, database, key: key.bytes().to_vec() });
        }
    }
}

/// The events of a single-row command, given what it did to its row.
pub(crate) fn single_row_events(command: &Command<'_>, write: Write) -> &'static [(Class, &'static str)] {
    match (write, command) {
        (Write::Nothing, _) => &[],
        (Write::Delete, _) => &[(Class::Generic, "del")],
        (_, Command::Set { expire: Expire::Clear | Expire::Keep, .. }) => &[(Class::String, "set")],
        (_, Command::Set { .. }) => &[(Class::String, "set"), (Class::Generic, "expire")],
        (_, Command::Append { .. }) => &[(Class::String, "append")],
        (_, Command::SetRange { .. }) => &[(Class::String, "setrange")],
        (_, Command::SetBit { .. } | Command::BitField { .. }) => &[(Class::String, "setbit")],
        (_, Command::IncrBy { .. }) => &[(Class::String, "incrby")],
        (_, Command::IncrByFloat { .. }) => &[(Class::String, "incrbyfloat")],
        (_, Command::Persist { .. } | Command::GetEx { expire: Expire::Clear, .. }) => {
            &[(Class::Generic, "persist")]
        }
        (_, Command::Expire { .. } | Command::GetEx { .. }) => &[(Class::Generic, "expire")],
        _ => &[],
    }
}
