//! Scripts as steps of a block. A script outside MULTI is a block of one step.
//!
//! The reply of such a step is an array: its encoded reply, and then the arguments of each PUBLISH.

use std::rc::Rc;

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
        request: Rc<OwnedRequest>,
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
        Self::Script { ask, request: Rc::new(request.into()), database }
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
