//! Reports what commands change, for keyspace notifications and client-side caching.
//!
//! | invariant | reason |
//! |---|---|
//! | only the leader that proposed an entry reports it | followers and replays would repeat it |
//! | changes are reported after their command is published | a client that reads at once must see the write |
//! | changed keys come from the written rows | no command can forget to invalidate a key |
//! | nothing here affects rows or replies | the interest differs between replicas |

use super::decode::Item;
use crate::command::execute::Write;
use crate::command::tx::{Class, Event, single_row_events};
use crate::reply::{Change, Interest};
use crate::{Command, Key, REDIS_KEYSPACE, Replies, decode_row};

/// The changes of the command that is being written.
#[derive(Default)]
pub(super) struct Journal {
    interest: Interest,
    /// The same for the current command. It is empty if another replica reports the command.
    current: Interest,
    keys: Vec<Vec<u8>>,
    has_flushed: bool,
    events: Vec<Event>,
}

impl Journal {
    /// Takes over the interest at the start of a run. `is_writing` says that a command is half written.
    #[inline]
    pub fn follow(&mut self, interest: Interest, is_writing: impl FnOnce() -> bool) {
        if interest == self.interest {
            return;
        }
        // The keys that it has written so far are unknown.
        let has_missed_keys = interest.keys && !self.interest.keys && is_writing();
        let old = std::mem::take(self);
        self.interest = interest;
        if interest != Interest::default() {
            *self = Self { interest, has_flushed: old.has_flushed || has_missed_keys, ..old };
        }
    }

    pub const fn interest(&self) -> Interest {
        self.interest
    }

    /// Whether the events of the current command depend on the rows that it replaces.
    pub const fn depends_on_old_rows(&self) -> bool {
        self.current.new_keys | self.current.expiry
    }

    /// Begins a command, or resumes one that takes several runs.
    #[inline]
    pub fn begin(&mut self, item: &Item, out: &mut dyn Replies) {
        if self.interest.events | self.interest.keys {
            self.current = if item.is_reported { self.interest } else { Interest::default() };
            if self.current.keys {
                out.changed(Change::Writer(item.to));
            }
        }
    }

    /// Notes a write to a metadata row.
    #[inline]
    pub fn note_row(&mut self, row: &[u8]) {
        if self.current.keys {
            self.note_key(row);
        }
    }

    #[cold]
    fn note_key(&mut self, row: &[u8]) {
        let mut key = Vec::new();
        if row[0] == REDIS_KEYSPACE.kind && decode_row(row, &mut key).is_some() {
            self.keys.push(key);
        }
    }

    /// Notes that a database was flushed.
    pub const fn note_flush(&mut self) {
        self.has_flushed |= self.current.keys;
    }

    /// Takes the events of a transaction.
    pub fn note_events(&mut self, events: &mut Vec<Event>) {
        if self.current.events {
            self.events.append(events);
        }
    }

    /// Notes the events of a command on the direct path.
    #[inline]
    pub fn note_single_row(
        &mut self,
        command: &Command<'_>,
        write: Write,
        existed: bool,
        database: u8,
        key: &Key<'_>,
    ) {
        if self.current.events {
            self.push_single_row(command, write, existed, database, key.bytes());
        }
    }

    #[cold]
    fn push_single_row(
        &mut self,
        command: &Command<'_>,
        write: Write,
        existed: bool,
        database: u8,
        key: &[u8],
    ) {
        let new = (self.current.new_keys && write == Write::Put && !existed).then_some(&(Class::New, "new"));
        for &(class, name) in new.into_iter().chain(single_row_events(command, write)) {
            self.events.push(Event { class, name: name.into(), database, key: key.to_vec() });
        }
    }

    /// Reports the changes of the command that was just published.
    #[inline]
    pub fn end(&mut self, out: &mut dyn Replies) {
        if self.current.events | self.current.keys {
            self.report(out);
        }
    }

    #[cold]
    fn report(&mut self, out: &mut dyn Replies) {
        std::mem::take(&mut self.keys).iter().for_each(|key| out.changed(Change::Key(key)));
        if std::mem::take(&mut self.has_flushed) {
            out.changed(Change::Flush);
        }
        for Event { class, name, database, key } in std::mem::take(&mut self.events) {
            out.changed(Change::Event { class, name: &name, database, key: &key });
        }
    }
}
