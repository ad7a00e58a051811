//! Finds the keys of a sampled request.
//!
//! A command counts for each key that it names, and as a write if it may change any. A transaction across
//! groups, or a script, counts a read for each key that it fetches and a write for each that it changes.

use pinion_state::operation::transaction::{Commit, Decoded, Fetch, Peek, Prepare, RowName, Stage};
use pinion_state::operation::{Operation, Program};
use pinion_state::{Command, Key, REDIS_KEYSPACE, Read, decode_row};

/// A request.
#[derive(Clone, Copy)]
pub(crate) enum Source<'a> {
    Read(Read<'a>),
    Command(Command<'a>),
    /// An operation that is logged.
    Operation(Operation<'a>),
}

/// Passes each key to `each`, and whether it is written. `name` is a buffer.
pub(super) fn for_each_key(source: Source<'_>, name: &mut Vec<u8>, each: &mut dyn FnMut(Key<'_>, bool)) {
    let message = match source {
        Source::Operation(operation) | Source::Read(Read::Operation { operation }) => {
            operation.transaction_message()
        }
        _ => None,
    };
    // Element rows do not decode here. Rows of the system database are no keys of clients.
    let mut each_row = |RowName(row): RowName<'_>, is_write| {
        name.clear();
        if row.first() == Some(&REDIS_KEYSPACE.kind) && decode_row(row, name).is_some() {
            each(Key::new(name), is_write);
        }
    };
    match (message, source) {
        (Some(Decoded::Fetch(Fetch { rows, .. })), _) => rows.iter().for_each(|row| each_row(row, false)),
        (
            Some(
                Decoded::Prepare(Prepare { effects, .. })
                | Decoded::Commit(Commit { effects, .. })
                | Decoded::Stage(Stage { effects, .. }),
            ),
            _,
        ) => {
            effects.row_names().for_each(|row| each_row(row, true));
        }
        (Some(Decoded::Peek(Peek { keys, .. })), _) => keys.iter().for_each(|key| each(Key::new(key), false)),
        (Some(_), _) => {}
        (None, Source::Read(read)) => read.for_each_key(|key| each(key, false)),
        (None, Source::Command(command)) => _ = Program::Command(command).for_each_key(|key| each(key, true)),
        (None, Source::Operation(operation)) => {
            let is_write = operation.writes();
            operation.for_each_key(|key| each(key, is_write))
        }
    }
}
