//! Argument errors that Redis reports only after it has looked up the key.

use pinion_protocol::resp::Encoder;
use pinion_state::{Key, Reply, ReplyError};

use super::CommandId;
use super::error::CommandError;
use crate::encode;

/// What such a request is answered, by whether its key is there.
#[derive(Clone, Copy, Debug)]
pub struct Verdict {
    /// When it is.
    pub present: CommandError<'static>,
    /// When it is not.
    pub absent: Absent,
}

/// The answer over a key that is not there.
#[derive(Clone, Copy, Debug)]
pub enum Absent {
    /// No value: the arguments do not matter.
    Nil,
    /// A number: likewise.
    Int(i64),
    /// What is wrong with the arguments.
    Error(CommandError<'static>),
    /// The last page of a scan, without items.
    EmptyPage,
}

impl Verdict {
    /// The same error whether or not the key exists. A key of the wrong type still takes precedence.
    pub(super) const fn error(error: CommandError<'static>) -> Self {
        Self { present: error, absent: Absent::Error(error) }
    }

    /// Writes the reply of `command`, given what TYPE replied for its key.
    pub fn encode_for_type(&self, command: CommandId, found: Reply<'_>, encoder: &mut Encoder<'_>) {
        let Reply::Simple(found) = found else {
            return encode(command, Reply::Error(ReplyError::TryAgain), encoder);
        };
        let expected = match command.spec().group {
            // RESTORE and RESTORE-ASKING accept a key of any type.
            "generic" | "server" => found,
            "bitmap" => b"string",
            "sorted-set" => b"zset",
            group => group.as_bytes(),
        };
        if found == expected || found == b"none" {
            self.encode(found != b"none", encoder);
        } else {
            encode(command, Reply::Error(ReplyError::WrongType), encoder);
        }
    }

    /// Its error, if only Pinion refuses the request.
    pub fn limitation(&self) -> Option<CommandError<'static>> {
        let absent = if let Absent::Error(error) = self.absent { Some(error) } else { None };
        absent.into_iter().chain([self.present]).find(CommandError::is_limitation)
    }

    /// Over this key.
    pub fn on<'a>(self, key: Key<'a>) -> super::Action<'a> {
        super::Action::Judge { key, verdict: Box::new(self) }
    }

    /// Writes the answer.
    pub fn encode(&self, is_there: bool, encoder: &mut Encoder<'_>) {
        match self.absent {
            _ if is_there => self.present.encode(encoder),
            Absent::Nil => encoder.null(),
            Absent::Int(number) => encoder.integer(number),
            Absent::Error(error) => error.encode(encoder),
            Absent::EmptyPage => {
                encoder.array(2);
                encoder.bulk(b"0");
                encoder.array(0);
            }
        }
    }
}
