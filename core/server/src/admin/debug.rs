//! The harmless DEBUG subcommands that test suites need. DEBUG is refused unless
//! `enable-debug-command` allows it.
//!
//! | subcommand | in Redis | in Pinion |
//! |---|---|---|
//! | SLEEP | blocks the server | delays the reply; no other client waits |
//! | RELOAD, LOADAOF | reloads memory from files | flushes the dirty rows to tables |
//! | SET-ACTIVE-EXPIRE | turns the search for expired keys on or off | the same, on every core |
//! | OBJECT | a value's address and encoding | the encoding; a value has no address |
//! | PROTOCOL, ERROR | sample replies | the same |

use pinion_cluster::exchange::message::Subject;
use pinion_command::{CommandError, CommandId, Report, debug_help};
use pinion_config::DebugAccess;
use pinion_protocol::resp::{Encoder, Protocol, Request, parse_i64};
use pinion_runtime::ConnId;
use pinion_state::Key;
use pinion_state::limits::KEY_BYTES_MAX;
use pinion_state::operation::Encode;
use pinion_state::operation::payload::Describe;

use super::Context;
use crate::connection::gathering::Report as Kind;

const REFUSED: CommandError<'static> = CommandError::Text(
    "ERR DEBUG command not allowed. If the enable-debug-command option is set to \"local\", you can run it from a local \
     connection, otherwise you need to set this option in the configuration file, and then restart the server.",
);
const NO_SUCH_TYPE: CommandError<'static> = CommandError::Text(
    "ERR Wrong protocol type name. Please use one of the following: \
     string|integer|double|bignum|null|array|set|map|attrib|push|verbatim|true|false",
);
/// The longest sleep, in milliseconds.
const SLEEP_MILLIS_MAX: f64 = 86_400_000.0;

impl Context<'_> {
    pub fn debug(&mut self, conn: ConnId, command: CommandId, request: Request<'_>) {
        if !self.may_debug(conn) {
            return self.connections.refuse(conn, &REFUSED);
        }
        let name = request.arg(1).to_ascii_lowercase();
        match (&name[..], request.len()) {
            (b"help", 2) => {
                self.connections.answer(conn, debug_help);
            }
            (b"sleep", 3) => self.connections.sleep(conn, sleep_millis(request.arg(2))),
            (b"set-active-expire", 3) => {
                let on = parse_i64(request.arg(2)).is_some_and(|on| on != 0);
                self.ask_cores(
                    conn,
                    command,
                    Kind::Done,
                    if on { Subject::Reap } else { Subject::ReapNothing },
                    &[],
                );
            }
            (b"reload" | b"loadaof", 2) => {
                self.report(conn, command, Report::Save { says: "OK" }, request);
            }
            (b"object", 3) if request.arg(2).len() > KEY_BYTES_MAX => {
                self.connections.refuse(conn, &CommandError::KeyTooLong);
            }
            (b"object", 3) => {
                let key = Key::new(request.arg(2));
                let waiter = self.connections.take_place(conn, command);
                self.sender().operation(conn, key.slot(), Describe { key }.encode().as_operation(), waiter);
            }
            (b"error", 3) => {
                self.connections.answer(conn, |encoder| encoder.error(request.arg(2)));
            }
            (b"protocol", 3) => {
                let kind = request.arg(2).to_ascii_lowercase();
                self.connections.answer(conn, |encoder| sample(&kind, encoder));
            }
            _ => self.connections.refuse(conn, &CommandError::SubcommandSyntax(request)),
        }
    }

    fn may_debug(&self, conn: ConnId) -> bool {
        let is_local =
            || self.connections.router.conns.get(conn).is_some_and(|conn| conn.session.peer.is_local());
        match self.settings.debug {
            DebugAccess::No => false,
            DebugAccess::Local => is_local(),
            DebugAccess::Yes => true,
        }
    }
}

/// How long DEBUG SLEEP sleeps: a number that is none becomes zero.
fn sleep_millis(seconds: &[u8]) -> u64 {
    let seconds = str::from_utf8(seconds).ok().and_then(|text| text.parse::<f64>().ok()).unwrap_or(0.0);
    (seconds * 1_000.0).clamp(0.0, SLEEP_MILLIS_MAX).ceil() as u64
}

/// A reply of each type.
#[expect(clippy::approx_constant, reason = "it is the number that Redis answers")]
fn sample(kind: &[u8], encoder: &mut Encoder<'_>) {
    let resp3 = encoder.protocol() == Protocol::Resp3;
    match kind {
        b"string" => encoder.bulk(b"Hello World"),
        b"integer" => encoder.integer(12_345),
        b"double" => encoder.double(3.141),
        b"bignum" if resp3 => encoder.raw(b"(1234567999999999999999999999999999999\r\n"),
        b"bignum" => encoder.bulk(b"1234567999999999999999999999999999999"),
        b"null" => encoder.null(),
        b"array" => {
            encoder.array(3);
            (0..3).for_each(|number| encoder.integer(number));
        }
        b"set" => {
            encoder.set(3);
            (0..3).for_each(|number| encoder.integer(number));
        }
        b"map" => {
            encoder.map(3);
            for number in 0..3 {
                encoder.integer(number);
                boolean(number == 1, encoder);
            }
        }
        b"attrib" => {
            if resp3 {
                encoder.raw(b"|1\r\n$14\r\nkey-popularity\r\n*2\r\n$7\r\nkey:123\r\n:90\r\n");
            }
            encoder.bulk(b"Some real reply following the attribute");
        }
        b"push" if resp3 => {
            encoder.raw(b">2\r\n$16\r\nserver-cpu-usage\r\n:42\r\n");
            encoder.bulk(b"Some real reply following the push reply");
        }
        b"push" => encoder.error(b"ERR RESP2 is not supported by this command"),
        b"true" => boolean(true, encoder),
        b"false" => boolean(false, encoder),
        b"verbatim" => encoder.verbatim(b"This is a verbatim\nstring"),
        _ => NO_SUCH_TYPE.encode(encoder),
    }
}

fn boolean(value: bool, encoder: &mut Encoder<'_>) {
    match encoder.protocol() {
        Protocol::Resp2 => encoder.integer(value.into()),
        Protocol::Resp3 => encoder.raw(if value { b"#t\r\n" } else { b"#f\r\n" }),
    }
}
