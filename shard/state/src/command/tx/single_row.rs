//! Runs the single-row commands of a session in place, if their row is at hand.
//!
//! A group runs such commands without a [`Tx`]. This is the same shortcut for a session: it calls the same
//! pure functions on the borrowed row, with no future and no copy. It leaves every other case to the
//! general path, and has then changed nothing.
//!
//! | it declines if | because the general path must |
//! |---|---|
//! | the key is not locked, or its row is not in memory | wait |
//! | the string is divided, or would be | read and write its pieces |
//! | the command fails | decide whether that ends the transaction |

use pinion_io::planted;
use pinion_lsm::Tree;

use super::{Done, Source, Tx, single_row_events};
use crate::command::execute::{Env, Footprint, Write, execute_one};
use crate::command::read::tell_one;
use crate::encoding::part::put_reply;
use crate::operation::{Program, changes_pieces};
use crate::{Command, Key, Read, Reply, Row, RowKey, RowKind};

/// Most new cells fit into this many bytes.
const CELL_BYTES: usize = 32;

/// Appends a reply, and returns the bytes of its value. `None` if it is an error.
#[inline]
fn put(reply: Reply<'_>, out: &mut Vec<u8>) -> Option<usize> {
    let value_bytes = match reply {
        Reply::Error(_) => return None,
        Reply::Bulk(value) => value.len(),
        _ => 0,
    };
    put_reply(reply, out);
    Some(value_bytes)
}

impl Tx {
    /// Runs a command of a session, and appends its reply. `None` if it needs the general path. It fails only
    /// at a limit of the transaction, so it needs no savepoint.
    #[inline]
    pub(crate) fn run_single_row(&mut self, program: &Program<'_>) -> Option<Done> {
        match program {
            Program::Command(command) => self.write_single_row(command),
            Program::Read(read) => self.read_single_row(read),
            Program::Operation(_) | Program::Reap(_) => None,
        }
    }

    fn write_single_row(&mut self, command: &Command<'_>) -> Option<Done> {
        let Footprint::One { key, reads } = command.footprint() else { return None };
        let (name, reply_start) = (key.row(self.keyspace(), RowKind::Metadata), self.reply.len());
        let (hash, mut cell) = (Tree::hash(&name), Vec::new());
        let (write, value_bytes, old_bytes) =
            self.with_row_at_hand(&key, (&name, hash), reads, |env, row, out| {
                if changes_pieces(command, env, row) {
                    return None;
                }
                let mut value_bytes = None;
                cell = Vec::with_capacity(CELL_BYTES);
                let write = execute_one(command, env, row, &mut cell, |reply| value_bytes = put(reply, out));
                if write == Write::Header {
                    cell.extend_from_slice(row?.value);
                }
                Some((write, value_bytes?, row.map_or(0, |row| row.value.len())))
            })?;
        if self.context.notifies {
            single_row_events(command, write)
                .iter()
                .for_each(|&(class, event)| self.notify(class, event, key));
        }
        Some(self.count_reply(reply_start, value_bytes).and_then(|()| match write {
            Write::Nothing => Ok(()),
            Write::Put | Write::Header => self.write_hashed(&name, hash, Some(cell), false),
            Write::Delete => {
                self.removed.bytes += old_bytes;
                self.write_hashed(&name, hash, None, false)
            }
        }))
    }

    fn read_single_row(&mut self, read: &Read<'_>) -> Option<Done> {
        // An absolute deadline needs the time shift.
        let key = read.single_key().filter(|_| !matches!(read, Read::Ttl { absolute: true, .. }))?;
        let (name, reply_start) = (key.row(self.keyspace(), RowKind::Metadata), self.reply.len());
        let (exists, value_bytes) =
            self.with_row_at_hand(&key, (&name, Tree::hash(&name)), true, |env, row, out| {
                Some((row.is_some(), tell_one(read, row, env.time_ms, |reply| put(reply, out))?))
            })?;
        self.count_lookup(exists);
        Some(self.count_reply(reply_start, value_bytes))
    }

    /// Lends the live row of a locked key to `run`, with the reply buffer. Unless it `reads`, the key seems absent.
    #[inline]
    fn with_row_at_hand<R>(
        &mut self,
        key: &Key<'_>,
        (name, hash): (&RowKey, u64),
        reads: bool,
        run: impl FnOnce(&Env, Option<Row<'_>>, &mut Vec<u8>) -> Option<R>,
    ) -> Option<R> {
        let Self { source: Source::Remote(remote), context, overlay, reply, processed_bytes, .. } = self
        else {
            return None;
        };
        let time_ms = context.env.time_ms;
        let run = |stored: Option<(Row<'_>, usize)>| {
            let live = stored.map(|(row, _)| row).filter(|row| !row.expired(time_ms));
            if live.is_some_and(|row| row.is_divided()) {
                return None;
            }
            run(&context.env, live, reply)
                .inspect(|_| *processed_bytes += stored.map_or(0, |(_, bytes)| bytes))
        };
        if !reads {
            return (remote.covers(key.position()) || planted::is("unlocked-key-set")).then(|| run(None))?;
        }
        match overlay.get(name, hash) {
            Some(Some(cell)) => run(Some((Row::decode(cell).ok()?, cell.len()))),
            Some(None) => run(None),
            None if overlay.flushes(name) => None,
            None => remote.with_row_at_hand(name, hash, time_ms, run),
        }
    }
}
