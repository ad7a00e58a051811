//! The errors of invalid requests, with the messages of redis-server 7.0.15.

use pinion_protocol::resp::{Encoder, Request};
use pinion_state::limits::{KEY_BYTES_MAX, PATTERN_BYTES_MAX};

use crate::acl::Denied;

const NO_SPACE: &str =
    "NOSPACE the disk is nearly full, and the rest is reserved for deletions: delete keys, or add disk space";

/// The writes that may use the disk reserve.
const REMOVALS: &str = "del unlink getdel flushall flushdb swapdb hdel lpop rpop lmpop blpop brpop blmpop lrem ltrim \
    spop srem zpopmin zpopmax zmpop bzpopmin bzpopmax bzmpop zrem zremrangebylex zremrangebyrank zremrangebyscore \
    xack xdel xtrim xgroup|destroy xgroup|delconsumer function|delete function|flush delex delifeq hgetdel \
    xdelex xackdel";

/// Longest part of a name, or of all arguments, that an error repeats.
const QUOTED_BYTES_MAX: usize = 128;

/// RESTORE over a key that is there.
pub(super) const BUSY_KEY: CommandError<'static> =
    CommandError::Text("BUSYKEY Target key name already exists.");

/// Why a request is refused before anything is done.
#[derive(Clone, Copy, Debug)]
pub enum CommandError<'a> {
    /// There is no such command.
    UnknownCommand(Request<'a>),
    /// A command of redis-server that is not served yet.
    Later(&'static str),
    /// The container has no such subcommand.
    UnknownSubcommand(Request<'a>),
    /// Too many or too few arguments for the subcommand, as it finds out itself.
    SubcommandSyntax(Request<'a>),
    /// Too many or too few arguments for the command of this name.
    Arity(&'static str),
    /// The connection has to authenticate first.
    NoAuth,
    /// The user may not run the command of this name, or not with these keys.
    NoPermission(&'static str, Denied),
    /// The server holds more than `maxmemory`, and the command could add to it.
    OutOfMemory,
    /// An option that is not known, or not in this place.
    Syntax,
    /// A number was expected, of 64 bits.
    NotAnInteger,
    /// A time that makes no sense, for the command of this name.
    InvalidExpire(&'static str),
    /// An option of EXPIRE that is not known.
    UnsupportedOption(&'a [u8]),
    /// An option of HELLO that is not known, or lacks its value.
    HelloOption(&'a [u8]),
    /// A key beyond the limit.
    KeyTooLong,
    /// A pattern beyond the limit.
    PatternTooLong,
    /// A write whose keys lie in several slots.
    CrossSlot,
    /// A RESTORE payload with a type or encoding that Pinion cannot read.
    Payload(pinion_protocol::dump::Unsupported),
    /// An HTTP request that came astray, or was sent to do harm: the connection is closed without a word.
    Http,
    /// Any other with a word of the client in it: what stands before it, the word, what stands behind.
    Quoting(&'static str, &'a [u8], &'static str),
    /// Any other, word for word; it starts with its code.
    Text(&'static str),
    /// Like `Text`, for a request that Redis would execute.
    Unsupported(&'static str),
}

impl CommandError<'_> {
    /// Whether the connection is closed after it.
    pub fn closes(&self) -> bool {
        matches!(self, CommandError::Http)
    }

    /// The refusal of a command that adds data, while the free disk space is reserved.
    pub const NO_SPACE: CommandError<'static> = CommandError::Text(NO_SPACE);

    /// Whether it refuses a command that adds data, for lack of memory or disk space.
    #[must_use]
    pub fn refuses_growth(&self) -> bool {
        matches!(self, Self::OutOfMemory | Self::Text(NO_SPACE))
    }

    /// Whether it is [`Self::NO_SPACE`].
    #[must_use]
    pub fn is_no_space(&self) -> bool {
        matches!(self, Self::Text(NO_SPACE))
    }

    /// Whether such a refusal applies to a command. On the disk, even a new deadline or name takes a copy of a
    /// value, so the reserve admits only the writes that are known to remove data.
    #[must_use]
    pub fn applies_to(&self, spec: &super::table::Spec) -> bool {
        if self.is_no_space() {
            spec.has_flag("write") && !REMOVALS.split(' ').any(|name| name == spec.name)
        } else {
            spec.has_flag("denyoom")
        }
    }

    /// Whether only Pinion refuses the request. The client then expects no error, so the rest of its
    /// transaction must not run.
    pub const fn is_limitation(&self) -> bool {
        matches!(
            self,
            Self::KeyTooLong
                | Self::PatternTooLong
                | Self::CrossSlot
                | Self::Payload(_)
                | Self::Unsupported(_)
        )
    }

    /// Writes the error reply, if there is one.
    pub fn encode(&self, encoder: &mut Encoder<'_>) {
        match self {
            CommandError::Http => {}
            CommandError::Text(text) | CommandError::Unsupported(text) => encoder.error(text.as_bytes()),
            CommandError::NoAuth => encoder.error(b"NOAUTH Authentication required."),
            CommandError::NoPermission(name, Denied::Command) => encoder
                .error(format!("NOPERM this user has no permissions to run the '{name}' command").as_bytes()),
            CommandError::NoPermission(_, Denied::Key(_)) => encoder
                .error(b"NOPERM this user has no permissions to access one of the keys used as arguments"),
            CommandError::NoPermission(_, Denied::Channel(_)) => encoder.error(
                b"NOPERM this user has no permissions to access one of the channels used as arguments",
            ),
            CommandError::OutOfMemory => {
                encoder.error(b"OOM command not allowed when used memory > 'maxmemory'.");
            }
            CommandError::Payload(part) => encoder.error(part.to_string().as_bytes()),
            CommandError::Syntax => encoder.error(b"ERR syntax error"),
            CommandError::NotAnInteger => encoder.error(b"ERR value is not an integer or out of range"),
            CommandError::CrossSlot => {
                encoder.error(b"CROSSSLOT Keys in request don't hash to the same slot");
            }
            CommandError::Arity(name) => {
                encoder.error(format!("ERR wrong number of arguments for '{name}' command").as_bytes());
            }
            CommandError::InvalidExpire(name) => encoder.error(invalid_expire(name).as_bytes()),
            CommandError::KeyTooLong => {
                encoder.error(
                    format!("ERR key exceeds maximum allowed size ({KEY_BYTES_MAX} bytes)").as_bytes(),
                );
            }
            CommandError::PatternTooLong => {
                encoder.error(
                    format!("ERR pattern exceeds maximum allowed size ({PATTERN_BYTES_MAX} bytes)")
                        .as_bytes(),
                );
            }
            CommandError::UnsupportedOption(option) => {
                encoder
                    .error(&[b"ERR Unsupported option ", shortened(text(option), QUOTED_BYTES_MAX)].concat());
            }
            CommandError::HelloOption(option) => {
                encoder.error(
                    &[b"ERR Syntax error in HELLO option '", shortened(text(option), QUOTED_BYTES_MAX), b"'"]
                        .concat(),
                );
            }
            CommandError::Quoting(before, word, behind) => {
                let word = shortened(text(word), QUOTED_BYTES_MAX);
                encoder.error(&[before.as_bytes(), word, behind.as_bytes()].concat());
            }
            CommandError::Later(name @ ("sync" | "psync" | "replconf")) => {
                let remedy =
                    "`pinionctl export` writes an RDB file, and `pinionctl backup` a consistent copy";
                encoder.error(format!("ERR '{name}' is not served: {remedy}").as_bytes());
            }
            CommandError::Later(name) => {
                let why = "COMMAND LIST names the supported commands";
                encoder.error(format!("ERR '{name}' is not served yet: {why}").as_bytes());
            }
            CommandError::UnknownCommand(request) => encoder.error(&unknown_command(request)),
            CommandError::SubcommandSyntax(request) => encoder.error(&subcommand_syntax(request)),
            CommandError::UnknownSubcommand(request) => {
                let container = text(request.name()).to_ascii_uppercase();
                let name = shortened(text(request.arg(1)), QUOTED_BYTES_MAX);
                let parts: [&[u8]; 5] =
                    [b"ERR unknown subcommand '", name, b"'. Try ", &container, b" HELP."];
                encoder.error(&parts.concat());
            }
        }
    }
}

/// The error of a time that makes no sense, for the command of this name.
pub(super) fn invalid_expire(name: &str) -> String {
    format!("ERR invalid expire time in '{name}' command")
}

/// The text of [`CommandError::SubcommandSyntax`].
pub(super) fn subcommand_syntax(request: &Request<'_>) -> Vec<u8> {
    let container = text(request.name()).to_ascii_uppercase();
    let name = shortened(text(request.arg(1)), QUOTED_BYTES_MAX);
    [b"ERR unknown subcommand or wrong number of arguments for '", name, b"'. Try ", &container, b" HELP."]
        .concat()
}

/// The name, and about 128 bytes of what follows.
fn unknown_command(request: &Request<'_>) -> Vec<u8> {
    let mut out = b"ERR unknown command '".to_vec();
    out.extend_from_slice(shortened(text(request.name()), QUOTED_BYTES_MAX));
    out.extend_from_slice(b"', with args beginning with: ");
    let start = out.len();
    for arg in request.args(1) {
        let written = out.len() - start;
        if written >= QUOTED_BYTES_MAX {
            break;
        }
        out.push(b'\'');
        out.extend_from_slice(shortened(text(arg), QUOTED_BYTES_MAX - written));
        out.extend_from_slice(b"' ");
    }
    out
}

/// Messages of the oracle end their arguments at a zero byte.
pub fn text(bytes: &[u8]) -> &[u8] {
    &bytes[..memchr::memchr(0, bytes).unwrap_or(bytes.len())]
}

fn shortened(bytes: &[u8], len: usize) -> &[u8] {
    &bytes[..bytes.len().min(len)]
}
