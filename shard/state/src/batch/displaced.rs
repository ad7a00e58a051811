//! The reply to a request whose epoch is outdated. It contains the request, so that its origin
//! can run it again without having kept a copy.

use crate::encoding::part::{Part, parts};
use crate::operation::keyspace::{Query, Write};
use crate::operation::{Encode, Operation, Program};
use crate::{Batch, BatchBuf, Keyspace, Kind, Read, Reply, ReplyError};

/// A request that was not executed.
#[derive(Clone, Copy, Debug)]
pub struct Displaced<'a> {
    /// The keyspace that it named.
    pub keyspace: Keyspace,
    /// The request.
    pub operation: Operation<'a>,
}

impl<'a> Displaced<'a> {
    /// The reply to a request that names no keys, and to one whose sender has kept it.
    pub const REFUSAL: ReplyError = ReplyError::Moved { slot: 0 };

    /// Decodes a reply of this kind.
    #[must_use]
    #[inline]
    pub fn of(reply: Reply<'a>) -> Option<Self> {
        let Reply::Nested(bytes @ [17, ..]) = reply else { return None };
        let Part::Displaced(&[kind, id, ref operation @ ..]) = parts(bytes).next()? else { return None };
        Some(Self { keyspace: Keyspace { kind, id }, operation: Operation::open(operation).ok()? })
    }

    /// Passes on the reply that returns a read.
    pub fn return_read(read: Read<'_>, answer: impl FnOnce(Reply<'_>)) {
        let (database, read) = read.split_database();
        return_program(Keyspace::of_database(database), Program::Read(read), answer);
    }

    /// Passes on the replies that return the commands of a batch, each with its number.
    pub fn return_batch(batch: &BatchBuf, mut answer: impl FnMut(u32, Reply<'_>)) {
        let Ok((batch, _)) = Batch::split(batch.as_bytes()) else { return };
        let programs: Vec<Program<'_>> = match batch.header.kind {
            Kind::Commands => batch.commands().flatten().map(Program::Command).collect(),
            _ => batch.operations().flatten().map(Program::Operation).collect(),
        };
        for (number, program) in (0..).zip(programs) {
            return_program(batch.header.keyspace, program, |reply| answer(number, reply));
        }
    }
}

/// Passes on the reply that returns a program.
#[cold]
pub(crate) fn return_program(keyspace: Keyspace, program: Program<'_>, answer: impl FnOnce(Reply<'_>)) {
    let operation = match program {
        Program::Command(command) => Write { command }.encode(),
        Program::Operation(operation) | Program::Read(Read::Operation { operation }) => operation.into(),
        Program::Read(Read::Scan { .. } | Read::DbSize { .. } | Read::InSlot { .. } | Read::Copies)
        | Program::Reap(_) => return answer(Reply::Error(Displaced::REFUSAL)),
        Program::Read(read) => Query { read }.encode(),
    };
    let mut reply = Vec::new();
    Part::Displaced(&[&keyspace.prefix(), operation.as_operation().bytes()].concat()).put(&mut reply);
    answer(Reply::Nested(&reply));
}
