//! The parts that the parsers of blocking commands share.

use pinion_protocol::resp::{OwnedRequest, Request};
use pinion_state::operation::{Encode, OperationBuf};

use super::Action;

/// A command that waits until it has something to return.
#[derive(Clone, Debug)]
pub struct Blocking {
    /// One attempt. Inside MULTI, the command consists of it alone.
    pub operation: OperationBuf,
    /// What the command waits for.
    pub awaited: Awaited,
    /// It waits for this many of the operation's first keys.
    pub key_count: u32,
    /// How long it waits. 0 means for ever.
    pub timeout_ms: u64,
    /// The command, whose permissions are checked again when the users change.
    pub request: OwnedRequest,
}

/// What a blocking command waits for.
#[derive(Clone, Debug)]
pub enum Awaited {
    /// Elements of a list.
    List,
    /// Members of a sorted set.
    SortedSet,
    /// New entries of a stream.
    Entries,
    /// Entries that the consumer group of this name has not read.
    GroupEntries(Vec<u8>),
}

impl Action<'_> {
    pub(super) fn blocking(
        request: &Request<'_>,
        operation: &impl Encode,
        awaited: Awaited,
        key_count: u32,
        timeout_ms: u64,
    ) -> Self {
        let (operation, request) = (operation.encode(), request.into());
        Self::Blocking(Box::new(Blocking { operation, awaited, key_count, timeout_ms, request }))
    }
}
