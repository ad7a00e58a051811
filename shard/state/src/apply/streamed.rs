//! The replica's side of streamed replies.
//!
//! A read whose reply is large keeps a snapshot, and comes back to its origin as a [displaced](crate::Displaced)
//! `NextChunk`. The origin sends that request to the same replica for each chunk. The replica keeps no chunk. If one is
//! lost, it runs the read again and skips what the origin has.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use pinion_lsm::Snapshot;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::Apply;
use super::read::PendingRead;
use super::store::Store;
use crate::command::execute::Env;
use crate::command::operation::transaction::{NextChunk, Nothing};
use crate::command::operation::{Encode, Program};
use crate::command::tx::{Chunks, Context, Interrupt, Stop};
use crate::encoding::part::{Part, reply_of};
use crate::{OwnedReply, Read, ReadFailure, Reply, ReplyError};

/// A replica keeps at most this many streamed replies, each for at most this long.
const OPEN_MAX: usize = 4096;
const LIFETIME_MS: u64 = 15 * 60_000;

/// The streamed replies of one replica.
#[derive(Default)]
pub(super) struct StreamedReplies {
    /// A longer reply is streamed. `None` if the origins cannot fetch chunks.
    pub whole_bytes_max: Cell<Option<usize>>,
    opened: Cell<u64>,
    open: RefCell<BTreeMap<u64, Rc<StreamedReply>>>,
}

struct StreamedReply {
    snapshot: Rc<Snapshot>,
    context: Context,
    archive: Vec<u8>,
    /// Whether its read has a place in the log. Later writes may have deleted the value, so it cannot run again.
    is_logged: bool,
    /// The suspended run, and the bytes that it has produced.
    run: Cell<Option<(Chunks, u64)>>,
}

impl StreamedReplies {
    /// The size above which the reply to a read is streamed, if it ever is.
    pub fn threshold(&self, read: &Read<'_>) -> Option<usize> {
        self.whole_bytes_max.get().filter(|_| read.is_streamable())
    }

    /// Keeps a read, and returns the reply that tells its origin so.
    pub fn open(&self, snapshot: Snapshot, context: Context, archive: Vec<u8>) -> OwnedReply {
        self.expire(context.env.time_ms);
        if self.open.borrow().values().filter(|reply| !reply.is_logged).count() >= OPEN_MAX {
            return Reply::Error(ReplyError::Overloaded).into();
        }
        OwnedReply::Nested(self.insert(snapshot, context, archive))
    }

    fn insert(&self, snapshot: Snapshot, context: Context, archive: Vec<u8>) -> Vec<u8> {
        let (is_logged, context) = (context.is_logged, Context { is_logged: false, ..context });
        let (env, group) = (context.env, snapshot.tree().id().0.into());
        self.opened.update(|count| count + 1);
        // The hash keeps a request from before a restart from matching another read.
        let words = [self.opened.get(), env.at.0, env.time_ms, env.keyspace.id.into()].map(u64::to_le_bytes);
        let id = xxh3_64_with_seed(&archive, xxh3_64_with_seed(words.as_flattened(), 0));
        self.open.borrow_mut().insert(
            id,
            Rc::new(StreamedReply {
                snapshot: snapshot.into(),
                context,
                archive,
                is_logged,
                run: Cell::new(None),
            }),
        );
        let (first, mut reply) =
            (NextChunk { group, id, offset: Some(0), nothing: Nothing::default() }.encode(), Vec::new());
        Part::Displaced(&[&env.keyspace.prefix(), first.as_operation().bytes()].concat()).put(&mut reply);
        reply
    }

    pub fn expire(&self, time_ms: u64) {
        self.open
            .borrow_mut()
            .retain(|_, reply| time_ms < reply.context.env.time_ms.saturating_add(LIFETIME_MS));
    }
}

impl Store {
    /// Passes on the reply of a logged program. All earlier commands must have retired.
    ///
    /// A read with a long reply streams it from its place in the log. It cannot be refused, so it does not count
    /// toward [`OPEN_MAX`]. Its origin limits such reads per connection.
    #[inline]
    pub(super) fn answer<'p>(
        &self,
        (program, env): (impl FnOnce() -> Program<'p>, &Env),
        reply: &[u8],
        answer: impl FnOnce(Reply<'_>),
    ) {
        match reply_of(reply) {
            Reply::Error(ReplyError::AnswerTooLong) if let Program::Read(read) = program() => {
                answer(Reply::Nested(&self.stream(&read, env)))
            }
            reply => answer(reply),
        }
    }

    #[cold]
    fn stream(&self, read: &Read<'_>, env: &Env) -> Vec<u8> {
        let mut archive = Vec::new();
        read.archive(&mut archive);
        self.streamed.insert(self.tree.snapshot(env.at), self.context(env), archive)
    }
}

impl StreamedReply {
    async fn chunk_at(&self, offset: u64) -> Result<OwnedReply, ReadFailure> {
        let begin = || (Chunks::new(self.snapshot.clone(), self.context.clone(), self.archive.clone()), 0);
        let (mut run, start) = self.run.take().filter(|(_, start)| *start <= offset).unwrap_or_else(begin);
        let (mut chunk, is_last) = match run.next().await {
            Ok(next) => next,
            Err(Stop::Interrupt(Interrupt::Failed(failure))) => return Err(failure),
            Err(Stop::Error(error) | Stop::Limit(error)) => return Ok(Reply::Error(error).into()),
            Err(_) => return Ok(Reply::Error(ReplyError::Corrupt).into()),
        };
        self.run.set((!is_last).then_some((run, start + chunk.len() as u64)));
        chunk.drain(..chunk.len().min((offset - start) as usize));
        chunk.push(is_last.into());
        Ok(OwnedReply::Bulk(chunk))
    }
}

impl Apply {
    /// Streams the replies above this size from now on.
    #[inline]
    pub fn stream_replies_above(&self, bytes: Option<usize>) {
        self.store.streamed.whole_bytes_max.set(bytes);
    }

    /// The number of streamed replies that have not ended.
    #[must_use]
    pub fn streamed_replies(&self) -> usize {
        self.store.streamed.open.borrow().len()
    }

    /// Ends the streamed replies that are too old at `time_ms`. Returns whether that of a logged read remains.
    pub fn streams_logged_read(&self, time_ms: u64) -> bool {
        self.store.streamed.expire(time_ms);
        self.store.streamed.open.borrow().values().any(|reply| reply.is_logged)
    }

    /// The number of replies that this replica has streamed since it was opened.
    #[must_use]
    pub fn streamed_replies_total(&self) -> u64 {
        self.store.streamed.opened.get()
    }

    /// Ends all streamed replies.
    pub fn end_streamed_replies(&self) {
        self.store.streamed.open.take();
    }

    /// Serves a `NextChunk`. Returns `None` if that reply has ended.
    #[must_use]
    pub fn next_chunk(&self, NextChunk { id, offset, .. }: NextChunk<'_>) -> Option<PendingRead> {
        let open = &mut *self.store.streamed.open.borrow_mut();
        let Some(offset) = offset else {
            open.remove(&id);
            return None;
        };
        let reply = open.get(&id)?.clone();
        Some(PendingRead::new(async move { reply.chunk_at(offset).await }))
    }
}
