//! The commands that a session may send. The user's ACL rules apply in addition.
//!
//! Each listed command has exactly one reply, does not block, and keeps the connection's user and protocol.
//! None changes a key or a user, so a stolen token cannot do that either.

use hyper::StatusCode;
use pinion_protocol::resp::{Encoder, Protocol};
use pinion_state::catalog::Request;

use super::Refusal;

/// The number of commands in one request.
const COMMANDS_MAX: usize = 256;

/// The permitted commands. `_` stands for any one argument, and `<split>` for the request to split a range.
const ALLOWED: &[&str] = &[
    // The node and its cluster.
    "INFO",
    "PINION CATALOG",
    "PINION GROUPS _",
    "PINION KEYVIZ _ _",
    "PINION KEYVIZ _ _ ALL",
    "PINION LATENCY _",
    "PINION RESOURCES",
    "PINION SLOWEST _",
    "PINION STORAGE",
    // Actions.
    "CONFIG SET drained _",
    "PINION GROUP _ TRANSFER _",
    "PINION JOB START _ <split>",
    // The key browser.
    "SELECT _",
    "SCAN _ MATCH _ COUNT _",
    "TYPE _",
    "PTTL _",
    "STRLEN _",
    "GETRANGE _ _ _",
    "HLEN _",
    "HSCAN _ _ COUNT _",
    "LLEN _",
    "LRANGE _ _ _",
    "SCARD _",
    "SSCAN _ _ COUNT _",
    "ZCARD _",
    "ZRANGE _ _ _ WITHSCORES",
    "JSON.DEBUG MEMORY _",
    "JSON.GET _",
    "BF.CARD _",
    "BF.DEBUG _",
    "XLEN _",
    "XRANGE _ _ _ COUNT _",
];

/// Commands in RESP.
#[derive(Default)]
pub(super) struct Batch {
    pub(super) bytes: Vec<u8>,
    pub(super) count: usize,
}

impl Batch {
    pub(super) fn login(user: &str, password: &str) -> Self {
        let mut batch = Self::default();
        batch.push(&["AUTH", user, password]);
        batch
    }

    /// Encodes the commands of a request. Each character of an argument stands for one byte.
    pub(super) fn allowed(commands: &[Vec<String>]) -> Result<Self, Refusal> {
        if commands.len() > COMMANDS_MAX {
            let message = format!("a request may have at most {COMMANDS_MAX} commands");
            return Err(Refusal(StatusCode::PAYLOAD_TOO_LARGE, message));
        }
        let mut batch = Self::default();
        for words in commands {
            if !ALLOWED.iter().any(|pattern| fits(pattern, words)) {
                let message = "the console does not run this command: use a Redis client";
                return Err(Refusal::new(StatusCode::FORBIDDEN, message));
            }
            let bytes = |word: &String| word.chars().map(u8::try_from).collect::<Result<Vec<u8>, _>>();
            let arguments = words.iter().map(bytes).collect::<Result<Vec<_>, _>>().map_err(|_| {
                Refusal::new(StatusCode::BAD_REQUEST, "write each byte as a character from U+0000 to U+00FF")
            })?;
            batch.push(&arguments);
        }
        Ok(batch)
    }

    fn push(&mut self, arguments: &[impl AsRef<[u8]>]) {
        let mut encoder = Encoder::new(&mut self.bytes, Protocol::Resp2);
        encoder.array(arguments.len());
        arguments.iter().for_each(|argument| encoder.bulk(argument.as_ref()));
        self.count += 1;
    }
}

fn fits(pattern: &str, words: &[String]) -> bool {
    pattern.split(' ').count() == words.len()
        && pattern.split(' ').zip(words).all(|(expected, word)| match expected {
            "_" => true,
            "<split>" => matches!(serde_json::from_str(word), Ok(Request::Split { .. })),
            _ => expected == word,
        })
}
