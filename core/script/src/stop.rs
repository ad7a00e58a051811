//! How a step of a script job ends early, and whether its writes stay.

use pinion_command::CommandError;
use pinion_protocol::resp::{Encoder, Protocol};
use pinion_state::transaction::Abort;

use super::engine::Halt;
use super::source::Failure;

/// Why a step has no reply of its own.
pub enum Stop {
    /// It fails with this error, and the job goes on.
    Failed(Failure),
    /// The whole job is undone, and fails with this error.
    Ended(Failure),
    Aborted(Abort),
}

impl From<Failure> for Stop {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

impl From<Abort> for Stop {
    fn from(abort: Abort) -> Self {
        Self::Aborted(abort)
    }
}

impl From<Halt> for Stop {
    fn from(halt: Halt) -> Self {
        let text = match halt {
            Halt::Steps => "TOOLONG the script exceeded 250 million steps and was undone: split its work",
            Halt::Memory => "TOOLONG the script exceeded 128 MiB of memory and was undone: split its work",
            Halt::Reply => "TOOLONG the reply of the script exceeded 64 MiB, so it was undone: return less",
            Halt::Request => {
                "TOOLONG a command may have 32 MiB, and each argument 16 MiB: the script was undone"
            }
            Halt::Depth => {
                "TOOLONG a pattern or MessagePack value exceeded 1000 levels, so the script was undone"
            }
            Halt::Cancelled => "ERR Script killed by user with SCRIPT KILL...",
        };
        Self::Ended(text.into())
    }
}

impl Stop {
    /// Ends the job at a command that Redis would have run. The script is not prepared for its error.
    pub fn at_limit(error: CommandError<'_>) -> Self {
        let mut encoded = Vec::new();
        error.encode(&mut Encoder::new(&mut encoded, Protocol::Resp2));
        Self::with_encoded(&encoded)
    }

    /// Ends the job with an encoded error reply.
    pub fn with_encoded(error: &[u8]) -> Self {
        Self::Ended(error[1..].trim_ascii_end().into())
    }
}
