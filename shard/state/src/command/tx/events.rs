//! The events that commands report for keyspace notifications.

use std::borrow::Cow;
use std::collections::BTreeMap;

use super::{Done, Need, Tx};
use crate::command::execute::Write;
use crate::reply::Class;
use crate::{Command, Expire, Key, Keyspace};

/// Something that a command did to a key.
#[derive(Debug)]
pub(crate) struct Event {
    pub class: Class,
    /// The name that Redis gives the event, such as `lpush` or `del`.
    pub name: Cow<'static, str>,
    pub database: u8,
    pub key: Vec<u8>,
}

impl Tx {
    /// Reports an event. A command that fails reports none. Events never affect rows or replies.
    pub fn notify(&mut self, class: Class, name: &'static str, key: Key<'_>) {
        if self.context.notifies && self.context.env.keyspace.id != crate::SYSTEM_DATABASE {
            let database = self.context.env.keyspace.id;
            self.events.push(Event { class, name: name.into(), database, key: key.bytes().to_vec() });
        }
    }

    /// Inserts `new` before each event that creates its key. It runs after the program, so its
    /// reads count toward no limit.
    pub(super) async fn notify_new_keys(&mut self) -> Done {
        // Replicas differ in whether they run this, so it must not reach the limit on work.
        self.limits.command_work_bytes_max = usize::MAX;
        let (writes, mut exists) = (std::mem::take(&mut self.overlay), BTreeMap::new());
        for event in std::mem::take(&mut self.events) {
            let key = Key::new(&event.key);
            self.select(Keyspace::of_database(event.database));
            let remains = !matches!(&*event.name, "del" | "expired" | "rename_from" | "move_from");
            let existed = match exists.insert((event.database, event.key.clone()), remains) {
                Some(existed) => existed,
                None => !remains || self.find(key, Need::Head).await?.live()?.is_some(),
            };
            if remains && !existed {
                // The two events of RENAME and MOVE stay together.
                let source = self.events.pop_if(|_| matches!(&*event.name, "rename_to" | "move_to"));
                self.notify(Class::New, "new", key);
                self.events.extend(source);
            }
            self.events.push(event);
        }
        self.overlay = writes;
        Ok(())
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
