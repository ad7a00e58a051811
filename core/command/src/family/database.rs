//! Commands that name a database: MOVE, SWAPDB, and COPY with the option DB.

use pinion_protocol::resp::Request;
use pinion_state::Key;
use pinion_state::operation::keyspace::{SwapDb, Swapped, Transfer};

use super::generic::{SAME_OBJECT, two_keys};
use crate::action::{Action, KeyedKind};
use crate::class::Class;
use crate::error::CommandError;
use crate::parse::{Parsed, integer, is, key};
use crate::table::{EMPTY, Keys, Spec};

pub(super) const ROWS: &[Spec] = &[
    Spec {
        name: "move",
        class: Class::COPIES,
        arity: 3,
        flags: "write fast",
        categories: "@keyspace @write @fast",
        keys: Keys::only("RW access update"),
        group: "generic",
        since: "1.0.0",
        summary: "Transfers a key out of this database, unless the target has that name",
        complexity: "Two lookups, and one write for each field of a large hash",
        parse: |request| {
            key(&request).map(|_| Action::BetweenDatabases(BetweenDatabases { request, kind: Between::Move }))
        },
        ..EMPTY
    },
    Spec {
        name: "swapdb",
        arity: 3,
        flags: "write fast",
        categories: "@keyspace @write @fast @dangerous",
        group: "server",
        since: "4.0.0",
        summary: "Exchanges the keys of two databases, for all clients",
        complexity: "One transaction over all groups. No row is rewritten",
        parse: |request| Ok(Action::BetweenDatabases(BetweenDatabases { request, kind: Between::Swap })),
        ..EMPTY
    },
];

/// What a command needs to know about databases.
#[derive(Clone, Copy, Debug)]
pub struct Databases {
    /// The one that the connection has selected.
    pub selected: u8,
    /// How many the server has.
    pub count: u16,
    /// In cluster mode, clients may use only database 0.
    pub is_cluster: bool,
}

impl Databases {
    /// The database with the number `argument`. In cluster mode, any other than 0 fails with `in_cluster`.
    pub fn find(self, argument: &[u8], in_cluster: &'static str) -> Result<u8, CommandError<'static>> {
        let number = i32::try_from(integer(argument)?).map_err(|_| {
            CommandError::Text("ERR value is out of range, value must between -2147483648 and 2147483647")
        })?;
        if self.is_cluster && number != 0 {
            return Err(CommandError::Text(in_cluster));
        }
        u8::try_from(number)
            .ok()
            .filter(|&number| u16::from(number) < self.count)
            .ok_or(CommandError::Text(OUT_OF_RANGE))
    }
}

const OUT_OF_RANGE: &str = "ERR DB index is out of range";

/// A command whose meaning depends on the selected database.
#[derive(Clone, Copy, Debug)]
pub struct BetweenDatabases<'a> {
    request: Request<'a>,
    kind: Between,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Between {
    Move,
    Copy,
    Swap,
}

impl<'a> BetweenDatabases<'a> {
    /// COPY with the option DB.
    pub(super) const fn copy(request: Request<'a>) -> Self {
        Self { request, kind: Between::Copy }
    }

    /// Whether it is SWAPDB, which has no keys.
    pub(crate) fn swaps(&self) -> bool {
        self.kind == Between::Swap
    }

    /// The source and the target.
    pub(crate) fn keys(&self) -> [Key<'a>; 2] {
        [1, if self.kind == Between::Move { 1 } else { 2 }].map(|index| Key::new(self.request.arg(index)))
    }

    /// Parses the remaining arguments, and returns the action that they stand for.
    pub fn resolve(&self, databases: Databases) -> Parsed<'a> {
        let (database, replace) = match self.kind {
            Between::Move => (self.move_target(databases)?, false),
            Between::Copy => self.copy_options(databases)?,
            Between::Swap => return self.swap(databases),
        };
        let [from, to] = self.keys();
        match database == databases.selected {
            true if from == to => Err(SAME_OBJECT),
            true => two_keys(KeyedKind::Copy { replace }, self.request),
            false => Ok(Action::operation(&Transfer {
                from,
                to,
                database,
                replace,
                remove: self.kind == Between::Move,
            })),
        }
    }

    fn swap(&self, databases: Databases) -> Parsed<'a> {
        if databases.is_cluster {
            return Err(CommandError::Text("ERR SWAPDB is not allowed in cluster mode"));
        }
        let [first, second] = [1, 2].map(|index| self.request.arg(index));
        for (argument, error) in
            [(first, "ERR invalid first DB index"), (second, "ERR invalid second DB index")]
        {
            integer(argument)
                .ok()
                .and_then(|number| i32::try_from(number).ok())
                .ok_or(CommandError::Text(error))?;
        }
        let numbers = [databases.find(first, OUT_OF_RANGE)?, databases.find(second, OUT_OF_RANGE)?];
        Ok(Action::operation(&SwapDb { databases: Swapped(&numbers) }))
    }

    fn move_target(&self, databases: Databases) -> Result<u8, CommandError<'static>> {
        if databases.is_cluster {
            return Err(CommandError::Text("ERR MOVE is not allowed in cluster mode"));
        }
        databases.find(self.request.arg(2), OUT_OF_RANGE)
    }

    /// The target database, and whether REPLACE is given.
    fn copy_options(&self, databases: Databases) -> Result<(u8, bool), CommandError<'static>> {
        let (mut database, mut replace) = (databases.selected, false);
        let mut options = self.request.args(3);
        while let Some(option) = options.next() {
            if is(option, "replace") {
                replace = true;
            } else if is(option, "db")
                && let Some(number) = options.next()
            {
                database = databases
                    .find(number, "ERR Copying to another database is not allowed in cluster mode")?;
            } else {
                return Err(CommandError::Syntax);
            }
        }
        Ok((database, replace))
    }
}
