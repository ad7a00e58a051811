//! Scripts as steps of a block. A script outside MULTI is a block of one step.
//!
//! The reply of such a step is an array: its encoded reply, and then the arguments of each PUBLISH.

use pinion_protocol::bus::Space;
use pinion_protocol::resp::{OwnedRequest, Protocol, Request};
use pinion_state::operation::{Operation, OperationBuf};
use pinion_state::part::{Part, array_items, parts};
use pinion_state::{Keyspace, Reply};

use super::{Block, ReplyPlan, Source};
use crate::action::PubSubAsk;
use crate::family::ScriptAsk;

/// A command of a block that needs the keys.
pub enum BlockCommand {
    Operation(Keyspace, OperationBuf),
    Script {
        ask: ScriptAsk,
        request: OwnedRequest,
        database: u8,
    },
    /// KEYS, SCAN, DBSIZE, RANDOMKEY, or a flush that may cover only some slots. It runs, and replies, like a script
    /// with that one call.
    WholeDatabase {
        request: OwnedRequest,
        database: u8,
    },
}

impl BlockCommand {
    pub fn script(ask: ScriptAsk, request: &Request<'_>, database: u8) -> Self {
        Self::Script { ask, request: request.into(), database }
    }

    pub(super) fn operation(&self) -> Option<(Keyspace, Operation<'_>)> {
        if let Self::Operation(keyspace, operation) = self {
            Some((*keyspace, operation.as_operation()))
        } else {
            None
        }
    }
}

impl Block {
    /// Adds a [`BlockCommand::Script`] or a [`BlockCommand::WholeDatabase`].
    pub fn push_script(&mut self, step: BlockCommand) {
        self.steps.push(step);
        self.plan.sources.push(Source::Script(Vec::new()));
    }
}

/// The parts around the encoded reply of a script step, which the step writes in place.
pub struct Frame {
    /// Where the encoded reply begins.
    pub start: usize,
}

impl Frame {
    /// The header of an array of one part, and that of a bulk whose length is not set yet.
    const EMPTY: [u8; 10] = [3, 1, 0, 0, 0, 2, 0, 0, 0, 0];

    #[inline]
    pub fn begin(out: &mut Vec<u8>) -> Self {
        out.extend_from_slice(&Self::EMPTY);
        Self { start: out.len() }
    }

    /// Ends the reply. `messages` holds the arguments of `count` PUBLISH commands, as parts.
    #[inline]
    pub fn end(self, out: &mut Vec<u8>, count: u32, messages: &[u8]) {
        let bytes = u32::try_from(out.len() - self.start).expect("limits bound every reply");
        let headers = &mut out[self.start - Self::EMPTY.len()..self.start];
        headers[1..5].copy_from_slice(&(1 + 3 * count).to_le_bytes());
        headers[6..].copy_from_slice(&bytes.to_le_bytes());
        out.extend_from_slice(messages);
    }

    /// The encoded reply, if a job has run one script that has published nothing.
    #[inline]
    pub fn only_reply(job_reply: &[u8]) -> Option<&[u8]> {
        let frame = job_reply.strip_prefix(&Self::EMPTY[..5])?;
        frame.strip_prefix(&Self::EMPTY[..6])?.get(size_of::<u32>()..)
    }
}

fn strings(reply: Reply<'_>) -> impl Iterator<Item = &[u8]> {
    let items = parts(if let Reply::Nested(array) = reply { array } else { &[] });
    items.filter_map(|part| if let Part::Bulk(bytes) = part { Some(bytes) } else { None })
}

pub(super) fn encoded_reply(reply: Reply<'_>) -> &[u8] {
    strings(reply).next().unwrap_or(b"-ERR the kept reply belongs to other commands\r\n")
}

pub(super) fn publication(request: &OwnedRequest) -> (PubSubAsk, Request<'_>) {
    let is_sharded = request.as_request().name().eq_ignore_ascii_case(b"spublish");
    (PubSubAsk::Publish(if is_sharded { Space::Shard } else { Space::Channel }), request.as_request())
}

impl ReplyPlan {
    /// The plan of a script outside MULTI.
    pub fn of_script() -> Self {
        Self { sources: vec![Source::Script(Vec::new())], is_bare: true, ..Self::default() }
    }

    /// The plan of a single pub/sub command that waits for a job.
    pub fn of_deferred(ask: PubSubAsk, request: &Request<'_>) -> Self {
        Self { sources: vec![Source::Deferred(ask, request.into())], is_bare: true, ..Self::default() }
    }

    /// A checksum of what it expects from a job. It may decode the kept reply of a plan with the same one.
    pub fn checksum(&self, protocol: Protocol) -> u32 {
        self.sources.iter().fold(0, |sum, source| {
            let kind = match source {
                Source::Local(_) | Source::Deferred(..) | Source::Info(_) => 0,
                Source::Group(_) => 1,
                Source::Verdict(..) => 2,
                // A script has already encoded its reply.
                Source::Script(_) => 3 + u8::from(protocol == Protocol::Resp3),
            };
            crc32c::crc32c_append(sum, &[kind])
        })
    }

    /// Takes the messages of scripts from the reply of the block. Returns whether a command has yet to run.
    pub fn defers(&mut self, reply: &[u8]) -> bool {
        let is_script = |source: &Source| matches!(source, Source::Script(_));
        if !std::mem::replace(&mut self.has_messages, true) && self.sources.iter().any(is_script) {
            let steps = self.sources.iter_mut().filter(|source| {
                !matches!(source, Source::Local(_) | Source::Deferred(..) | Source::Info(_))
            });
            for (source, reply) in steps.zip(array_items(reply).into_iter().flatten()) {
                let (Source::Script(messages), mut arguments) = (source, strings(reply).skip(1)) else {
                    continue;
                };
                while let [Some(name), Some(channel), Some(text)] = [(); 3].map(|()| arguments.next()) {
                    let ends =
                        [name.len(), name.len() + channel.len(), name.len() + channel.len() + text.len()];
                    messages.push(OwnedRequest::from_parts([name, channel, text].concat(), &ends));
                }
            }
        }
        self.has_deferred()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frame_is_an_array_of_bulks() {
        for count in [0, 1] {
            let (mut reply, mut messages) = (Vec::new(), Vec::new());
            (0..3 * count).for_each(|_| Part::Bulk(b"m").put(&mut messages));
            Part::Array(1).put(&mut reply);
            let frame = Frame::begin(&mut reply);
            reply.extend(b":1\r\n");
            frame.end(&mut reply, count, &messages);
            let head = [Part::Array(1), Part::Array(1 + 3 * count), Part::Bulk(b":1\r\n")];
            assert!(parts(&reply).eq(head.into_iter().chain(parts(&messages))));
            assert_eq!(Frame::only_reply(&reply), (count == 0).then_some(&b":1\r\n"[..]));
        }
    }
}
