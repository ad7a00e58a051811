//! The events that commands report for keyspace notifications.

use std::borrow::Cow;
use std::collections::BTreeMap;

use super::{Done, Need, Tx};
use crate::command::execute::Write;
use crate::encoding::row::Row;
use crate::reply::Class;
use crate::{Command, Expire, Key, Keyspace, REDIS_KEYSPACE, decode_row};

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

    /// Whether [`Tx::derive_events`] may add any.
    #[inline]
    pub const fn derives_events(&self) -> bool {
        self.context.notifies_new_keys | self.context.notifies_expiry
    }

    /// Adds the events that depend on the rows from before the program. It runs after the program, so its
    /// reads count toward no limit.
    pub async fn derive_events(&mut self) -> Done {
        // Replicas differ in whether they run this, so it must not reach the limit on work.
        self.limits.command_work_bytes_max = usize::MAX;
        // The reaper reports its own deletions.
        let looks_for_expiry = self.context.notifies_expiry && self.removed.expired_keys == 0;
        let written = if looks_for_expiry { self.written_keys().await? } else { BTreeMap::new() };
        let writes = std::mem::take(&mut self.overlay);
        self.show_inherited_keys();
        if self.context.notifies_new_keys {
            self.notify_new_keys().await?;
        }
        let later = std::mem::take(&mut self.events);
        for (database, keys) in written {
            self.select(Keyspace::of_database(database));
            self.notify_expired(&keys).await?;
        }
        self.events.extend(later);
        self.overlay = writes;
        Ok(())
    }

    /// The keys whose metadata rows it writes or deletes, by the number of their database.
    async fn written_keys(&mut self) -> Done<BTreeMap<u8, Vec<Vec<u8>>>> {
        let (mut keys, mut last) = (BTreeMap::<u8, Vec<_>>::new(), vec![REDIS_KEYSPACE.kind]);
        while let Some((row, is_own)) = self.overlay.row_after(&last)
            && row[0] == REDIS_KEYSPACE.kind
        {
            let mut key = Vec::new();
            if is_own && decode_row(row, &mut key).is_some() {
                keys.entry(self.context.databases.number_of(row[1])).or_default().push(key);
            }
            row.clone_into(&mut last);
            self.pace().await?;
        }
        Ok(keys)
    }

    /// Reports the keys that have expired and still have a row. The reaper will not find that row any more.
    async fn notify_expired(&mut self, keys: &[Vec<u8>]) -> Done {
        let time_ms = self.context.env.time_ms;
        self.find_each(keys.iter().map(|key| Key::new(key)), Need::Head, |tx, key, found| {
            if let Some(row) = found.stored()?.filter(|row| row.expired(time_ms)) {
                expiry_events(row).iter().for_each(|&(class, name)| tx.notify(class, name, key));
            }
            Ok(())
        })
        .await
    }

    /// Inserts `new` before each event that creates its key.
    async fn notify_new_keys(&mut self) -> Done {
        let mut exists = BTreeMap::new();
        for event in std::mem::take(&mut self.events) {
            if event.name == "hexpired" {
                self.events.push(event);
                continue;
            }
            let key = Key::new(&event.key);
            self.select(Keyspace::of_database(event.database));
            let remains = !matches!(&*event.name, "del" | "expired" | "rename_from" | "move_from");
            let existed = match exists.insert((event.database, event.key.clone()), remains) {
                Some(existed) => existed,
                None => !remains || self.find(key, Need::Head).await?.live()?.is_some(),
            };
            if remains && !existed {
                // The two events of RENAME and MOVE stay together, if this group has both.
                let source = self.events.pop_if(|last| {
                    matches!(
                        (&*last.name, &*event.name),
                        ("rename_from", "rename_to") | ("move_from", "move_to")
                    )
                });
                self.notify(Class::New, "new", key);
                self.events.extend(source);
            }
            self.events.push(event);
        }
        Ok(())
    }
}

/// The events of a key that has expired. A hash may end with its last field, before its own deadline.
pub(crate) fn expiry_events(row: Row<'_>) -> &'static [(Class, &'static str)] {
    match row.deadline_ms() == row.expiry_ms {
        true => &[(Class::Expired, "expired")],
        false => &[(Class::Hash, "hexpired"), (Class::Generic, "del")],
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
