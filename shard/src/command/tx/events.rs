//! The events that commands report for keyspace notifications.

use super::Tx;
use crate::Key;

/// The classes of `notify-keyspace-events`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(dead_code, reason = "not every type of key exists yet")]
pub(crate) enum Class {
    Generic,
    String,
    List,
    Set,
    Hash,
    SortedSet,
    Stream,
}

/// Something that a command did to a key.
#[derive(Debug)]
#[expect(dead_code, reason = "nothing subscribes yet")]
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
