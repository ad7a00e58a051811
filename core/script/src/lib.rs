//! Lua scripts and functions. A script runs once, on the node of its client, as a job of the
//! coordinator. Only its effects are replicated.
//!
//! Start with [`job`]. Each core has its own [`Scripts`], which stays on the core's thread.
//!
//! | module | job |
//! |---|---|
//! | `engine` | runs Lua on a stack of its own, within limits; it knows nothing of keys |
//! | `library` | everything that a script can reach |
//! | `source`, `task`, `convert` | headers and digests; compiling and calling; replies |
//! | `libraries` | the set of function libraries |
//! | `registry` | stores scripts and libraries for all nodes, and caches them |
//! | `job` | EVAL, FCALL, SCRIPT and FUNCTION as a program of the coordinator |
//! | `host`, `commands` | the limits of a running script; the commands that it calls |
//! | `mailbox` | what scripts ask their core |
//! | `busy` | SCRIPT KILL |

mod busy;
mod commands;
mod convert;
mod engine;
mod host;
pub mod job;
mod libraries;
mod library;
mod mailbox;
mod registry;
mod source;
mod stop;
mod task;
#[cfg(test)]
mod tests;

use std::cell::RefCell;

pub use busy::Busy;
pub use job::job;
pub use mailbox::{Answer, Coverage, Mailbox, Question};
use pinion_command::Databases;
use pinion_command::acl::{Denied, Identity, Users};
use pinion_protocol::resp::Protocol;
use pinion_runtime::ConnId;
pub use registry::{LIBRARIES, library_texts};

/// What the scripts of one core share.
pub struct Scripts {
    engine: engine::Engine,
    registry: registry::Registry,
    /// The scripts that SCRIPT KILL can stop.
    pub busy: Busy,
    /// The core must serve it whenever it runs its coordinator.
    pub mailbox: Mailbox,
    /// The commands that answer without keys need some users, but never look at them.
    no_users: Users,
    /// The commands that scripts were denied, each with the command's name, the key or the channel.
    pub denials: RefCell<Vec<(ConnId, Denied, Vec<u8>)>>,
}

impl Scripts {
    /// An engine with an empty cache of scripts.
    pub fn new(busy: Busy) -> Self {
        let (engine, registry, mailbox, no_users, denials) = Default::default();
        Self { engine, registry, busy, mailbox, no_users, denials }
    }
}

/// The client of a job, as it was when the job was made.
pub struct Caller {
    /// Its connection.
    pub conn: ConnId,
    /// The port that it has connected to, which decides the [`Coverage`].
    pub port: Option<u16>,
    /// Whether client-side caching tracks the keys that its scripts read.
    pub tracks_reads: bool,
    /// Its user.
    pub identity: Identity,
    /// The protocol of its replies.
    pub protocol: Protocol,
    /// Its selected database, and the number of databases.
    pub databases: Databases,
    /// The error for commands that add data, if the server is short of memory or disk space.
    pub growth_refusal: Option<pinion_command::CommandError<'static>>,
    /// Seeds random choices, so that every run of the job makes the same ones.
    pub seed: u64,
}
