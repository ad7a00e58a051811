//! Tries a command in its group, and returns it to its origin if it is large.
//!
//! The origin then runs it as a job, which writes in steps. It must hold back the later commands of the connection until
//! the reply.

use super::{Argument, Operation, Piece, Program, geo, set, sort, sorted_set};
use crate::command::tx::{Done, Stop, Tx};
use crate::encoding::part::Part;
use crate::{BoxFuture, Malformed, ReplyError};

/// The write limit of an attempt. It decides results, so a change needs a new exec level.
const WRITTEN_BYTES_MAX: usize = 16 << 20;

operations! {
    family 15;

    /// Replies like the operation, or with the [displaced](crate::Displaced) operation.
    write 1 Attempt { operation: Rebuild<'a> } => attempt;
}

/// A STORE command or a range removal.
#[derive(Clone, Copy, Debug)]
pub struct Rebuild<'a>(Operation<'a>);

#[inline]
fn is_rebuild(bytes: &[u8]) -> bool {
    matches!(
        bytes.first_chunk(),
        Some(
            &(set::SStore::OPCODE
                | sorted_set::ZCombineStore::OPCODE
                | sorted_set::ZRemRange::OPCODE
                | geo::GeoSearchStore::OPCODE
                | sort::SortStore::OPCODE)
        )
    )
}

impl<'a> Attempt<'a> {
    /// Returns `None` unless a job could run the operation in steps.
    #[inline]
    #[must_use]
    pub fn of(operation: Operation<'a>) -> Option<Self> {
        (is_rebuild(operation.0) && !operation.has_pattern())
            .then_some(Self { operation: Rebuild(operation) })
    }
}

impl<'a> Argument<'a> for Rebuild<'a> {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
    }

    fn take(input: &mut &'a [u8]) -> Result<Self, Malformed> {
        if is_rebuild(input) { Argument::take(input).map(Self) } else { Err(Malformed) }
    }

    fn visit(&self, each: &mut dyn FnMut(Piece<'a>)) {
        self.0.visit(each);
    }
}

fn attempt<'a>(
    tx: &'a mut Tx,
    Attempt { operation: Rebuild(operation) }: Attempt<'a>,
) -> BoxFuture<'a, Done> {
    Box::pin(async move {
        // A session runs an attempt that came back for another reason.
        if !tx.is_session() {
            tx.limits_mut().written_bytes_max = WRITTEN_BYTES_MAX;
        }
        match Program::Operation(operation).run(tx).await {
            Err(Stop::Limit(ReplyError::TransactionTooLarge)) if !tx.is_session() => {
                tx.fail(Part::Displaced(&[&tx.context().env.keyspace.prefix(), operation.0].concat()));
                Ok(())
            }
            result => result,
        }
    })
}
