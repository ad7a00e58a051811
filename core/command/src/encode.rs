//! Encodes the typed replies of groups in the client's protocol.

use pinion_protocol::dump;
use pinion_protocol::resp::{Encoder, Protocol};
use pinion_state::part::{Part, parts, split_bulk_header};
use pinion_state::{Reply, ReplyError, string_encoding as encoding};

use super::error::{BUSY_KEY, invalid_expire};
use super::family::module;
use super::lookup::CommandId;

const DUMP: CommandId = CommandId::named("dump").expect("it is in the table");
const DEBUG: CommandId = CommandId::named("debug").expect("it is in the table");
const RESTORE: CommandId = CommandId::named("restore").expect("it is in the table");
const RESTORE_ASKING: CommandId = CommandId::named("restore-asking").expect("it is in the table");

/// Writes one reply to `command`. Of an array only the header: its elements follow one by one.
///
/// A page is the reply to DBSIZE, or the first half of the reply to SCAN: then that many bulks follow.
#[inline]
pub fn encode(command: CommandId, reply: Reply<'_>, encoder: &mut Encoder<'_>) {
    if module::owns(command) && module::encode(command, reply, encoder) {
        return;
    }
    match reply {
        Reply::Ok if command.answers_one_or_zero() => encoder.integer(1),
        Reply::Nil if command.answers_one_or_zero() => encoder.integer(0),
        Reply::Ok => encoder.ok(),
        Reply::Nil if command == RESTORE || command == RESTORE_ASKING => {
            BUSY_KEY.encode(encoder);
        }
        Reply::Nil if command == DEBUG => encode_error(command, ReplyError::NoSuchKey, encoder),
        Reply::Nil => encoder.null(),
        Reply::Int(value) => encoder.integer(value),
        Reply::Bulk(value) if command == DEBUG => {
            describe(encoding(value).as_bytes(), dump::string_bytes(value) as i64, encoder);
        }
        Reply::Bulk(value) if command == DUMP => encoder.bulk(&dump::dump(value)),
        Reply::Bulk(bytes) => encoder.bulk(bytes),
        Reply::Simple(text) => encoder.simple_bytes(text),
        Reply::Array(count) => encoder.array(count as usize),
        Reply::Error(error) => encode_error(command, error, encoder),
        Reply::Nested(bytes) if command == DUMP || command == DEBUG => serialized(command, bytes, encoder),
        Reply::Nested(bytes) => encode_parts(command, bytes, encoder),
        Reply::Page { count, .. } if command.is("dbsize") => encoder.integer(i64::from(count)),
        Reply::Page { cursor, count } => {
            encoder.array(2);
            encoder.bulk(itoa::Buffer::new().format(cursor).as_bytes());
            encoder.array(count as usize);
        }
    }
}

#[inline(never)]
fn encode_parts(command: CommandId, mut bytes: &[u8], encoder: &mut Encoder<'_>) {
    encoder.expect(bytes.len());
    while !bytes.is_empty() {
        // Most parts are values.
        if let Some((len, rest)) = split_bulk_header(bytes) {
            encoder.bulk_at_front(rest, len);
            bytes = &rest[len..];
        } else {
            encode_part(command, Part::take(&mut bytes).expect("parts are whole"), encoder);
        }
    }
}

/// Writes the reply to DUMP or DEBUG OBJECT of a collection. The group wraps it in an array, to
/// distinguish it from the value of a string.
#[cold]
fn serialized(command: CommandId, array: &[u8], encoder: &mut Encoder<'_>) {
    let mut items = parts(array).skip(1);
    match (items.next(), items.next()) {
        (Some(Part::Bulk(payload)), None) => encoder.bulk(payload),
        (Some(Part::Bulk(encoding)), Some(Part::Int(bytes))) => describe(encoding, bytes, encoder),
        _ => encode_error(command, ReplyError::Unknown, encoder),
    }
}

/// Writes the reply to DEBUG OBJECT. A value has no address.
#[cold]
fn describe(encoding: &[u8], bytes: i64, encoder: &mut Encoder<'_>) {
    let encoding = encoding.escape_ascii();
    encoder.simple(&format!(
        "Value at:0x0 refcount:1 encoding:{encoding} serializedlength:{bytes} lru:0 lru_seconds_idle:0"
    ));
}

pub(super) fn encode_part(command: CommandId, part: Part<'_>, encoder: &mut Encoder<'_>) {
    match part {
        Part::Nil => encoder.null(),
        Part::Int(number) => encoder.integer(number),
        Part::Bulk(bytes) => encoder.bulk(bytes),
        Part::Array(count) => encoder.array(count as usize),
        Part::Map(count) => encoder.map(count as usize),
        Part::Ok => encoder.ok(),
        Part::Simple(word) => encoder.simple_bytes(word),
        Part::Error(error) => encode_error(command, error, encoder),
        Part::NilArray => encoder.null_array(),
        Part::Pairs(count) if encoder.protocol() == Protocol::Resp2 => encoder.array(2 * count as usize),
        Part::Pairs(count) => encoder.array(count as usize),
        Part::Pair if encoder.protocol() == Protocol::Resp2 => {}
        Part::Pair => encoder.array(2),
        Part::Failure(text) => encoder.error(text),
        Part::Double(text) => encoder.double_text(text),
        Part::Set(count) => encoder.set(count as usize),
        Part::Entries(count) if encoder.protocol() == Protocol::Resp2 => encoder.array(count as usize),
        Part::Entries(count) => encoder.map(count as usize),
        Part::Entry if encoder.protocol() == Protocol::Resp2 => encoder.array(2),
        Part::Entry => {}
        // Inside MULTI, a blocking command does not wait.
        Part::Blocked(_) if command.is("blmove") || command.is("brpoplpush") => encoder.null(),
        Part::Blocked(_) => encoder.null_array(),
        Part::Displaced(_) => encode(command, Reply::Error(ReplyError::TryAgain), encoder),
    }
}

/// Errors that Redis knows have its words; the others start with a code of their own, say what happened and what to do.
#[cold]
fn encode_error(command: CommandId, error: ReplyError, encoder: &mut Encoder<'_>) {
    let code = match error {
        ReplyError::StringTooLong if command == RESTORE || command == RESTORE_ASKING => {
            return encoder.error(
                b"ERR the payload exceeds a limit: 16 MiB for a value, field or member, 17 MiB for a stream entry, 32 KiB for a name",
            );
        }
        ReplyError::StringTooLong if command.spec().group == "json" => {
            return super::family::JSON_TOO_LARGE.encode(encoder);
        }
        ReplyError::TransactionTooLarge if command.spec().group == "json" => {
            return encoder.error(
                b"TOOLONG the command would scan or write over 128 MiB, or match over 1048576 values: use a narrower path, or fewer keys",
            );
        }
        ReplyError::WrongType => {
            return encoder.error(b"WRONGTYPE Operation against a key holding the wrong kind of value");
        }
        ReplyError::NotAnInteger => return encoder.error(b"ERR value is not an integer or out of range"),
        ReplyError::NotAFloat => return encoder.error(b"ERR value is not a valid float"),
        ReplyError::NotFinite => return encoder.error(b"ERR increment would produce NaN or Infinity"),
        ReplyError::Overflow => return encoder.error(b"ERR increment or decrement would overflow"),
        ReplyError::StringTooLong => {
            return encoder.error(b"ERR string exceeds maximum allowed size (proto-max-bulk-len)");
        }
        ReplyError::InvalidExpire => return encoder.error(invalid_expire(command.spec().name).as_bytes()),
        ReplyError::TooLongToCompare => {
            let text = b"ERR Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len";
            return encoder.error(text);
        }
        ReplyError::AnswerTooLong if command.is("keys") => {
            return encoder.error(b"TOOLONG the reply would exceed 64 MiB: use a narrower pattern, or SCAN");
        }
        ReplyError::AnswerTooLong if command.is("hrandfield") => {
            return encoder.error(b"TOOLONG the reply would exceed 1048576 fields or 64 MiB: ask for fewer");
        }
        ReplyError::AnswerTooLong if command.is("zrandmember") => {
            return encoder.error(b"TOOLONG the reply would exceed 1048576 members or 64 MiB: ask for fewer");
        }
        ReplyError::NoSuchKey => return encoder.error(b"ERR no such key"),
        ReplyError::CrossSlot => {
            return encoder.error(b"CROSSSLOT Keys in request don't hash to the same slot");
        }
        ReplyError::FieldNotAnInteger | ReplyError::FieldNotAFloat | ReplyError::NotStrings => "ERR",
        ReplyError::AnswerTooLong | ReplyError::TooLongToCombine | ReplyError::TransactionTooLarge => {
            "TOOLONG"
        }
        ReplyError::ReadOnly => "READONLY",
        // Clients of Redis Cluster try again at this code; the request may succeed unchanged.
        ReplyError::Moved { .. } | ReplyError::Locked | ReplyError::TryAgain | ReplyError::Overloaded => {
            "TRYAGAIN"
        }
        ReplyError::NoSpace => "NOSPACE",
        ReplyError::Poisoned
        | ReplyError::Damaged
        | ReplyError::NoClock
        | ReplyError::Corrupt
        | ReplyError::TablesDamaged => "IOERR",
        ReplyError::DeadlinePassed => "TIMEOUT",
        ReplyError::Unknown | ReplyError::ReplyLost => "UNKNOWN",
    };
    encoder.error(format!("{code} {error}").as_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lookup;

    fn encoded(name: &str, reply: Reply<'_>) -> String {
        let mut out = Vec::new();
        let command = lookup(name.as_bytes()).expect("it is in the table");
        encode(command, reply, &mut Encoder::new(&mut out, Protocol::Resp2));
        String::from_utf8(out).expect("these replies are text")
    }

    #[test]
    fn values() {
        assert_eq!(encoded("set", Reply::Ok), "+OK\r\n");
        assert_eq!(encoded("set", Reply::Nil), "$-1\r\n");
        assert_eq!(encoded("setnx", Reply::Ok), ":1\r\n");
        assert_eq!(encoded("setnx", Reply::Nil), ":0\r\n");
        assert_eq!(encoded("getset", Reply::Bulk(b"old")), "$3\r\nold\r\n");
        assert_eq!(encoded("type", Reply::Simple(b"string")), "+string\r\n");
        assert_eq!(encoded("mget", Reply::Array(2)), "*2\r\n");
        assert_eq!(encoded("dbsize", Reply::Page { cursor: 0, count: 9 }), ":9\r\n");
        assert_eq!(encoded("scan", Reply::Page { cursor: 17, count: 2 }), "*2\r\n$2\r\n17\r\n*2\r\n");
        assert_eq!(
            encoded("scan", Reply::Page { cursor: u64::MAX, count: 0 }),
            "*2\r\n$20\r\n18446744073709551615\r\n*0\r\n"
        );
    }

    #[test]
    fn errors_that_redis_knows_have_its_words() {
        for (name, error, expected) in [
            (
                "get",
                ReplyError::WrongType,
                "WRONGTYPE Operation against a key holding the wrong kind of value",
            ),
            ("incr", ReplyError::NotAnInteger, "ERR value is not an integer or out of range"),
            ("incr", ReplyError::Overflow, "ERR increment or decrement would overflow"),
            ("incrbyfloat", ReplyError::NotAFloat, "ERR value is not a valid float"),
            ("incrbyfloat", ReplyError::NotFinite, "ERR increment would produce NaN or Infinity"),
            (
                "append",
                ReplyError::StringTooLong,
                "ERR string exceeds maximum allowed size (proto-max-bulk-len)",
            ),
            ("pexpireat", ReplyError::InvalidExpire, "ERR invalid expire time in 'pexpireat' command"),
            ("mset", ReplyError::CrossSlot, "CROSSSLOT Keys in request don't hash to the same slot"),
        ] {
            assert_eq!(encoded(name, Reply::Error(error)), format!("-{expected}\r\n"));
        }
    }

    /// O5: what may be tried again says so by its code, and nothing else does.
    #[test]
    fn a_client_can_tell_what_to_try_again() {
        for error in [
            ReplyError::Moved { slot: 7 },
            ReplyError::TryAgain,
            ReplyError::Overloaded,
            ReplyError::NoSpace,
            ReplyError::AnswerTooLong,
            ReplyError::TooLongToCombine,
            ReplyError::ReadOnly,
            ReplyError::Poisoned,
            ReplyError::Damaged,
            ReplyError::NoClock,
            ReplyError::Corrupt,
            ReplyError::TablesDamaged,
            ReplyError::DeadlinePassed,
            ReplyError::Unknown,
        ] {
            let text = encoded("set", Reply::Error(error));
            let code = text[1..].split(' ').next().expect("a code");
            assert!(code.bytes().all(|byte| byte.is_ascii_uppercase()) && code != "ERR", "{text}");
            assert_eq!(["TRYAGAIN", "NOSPACE"].contains(&code), error.retryable(), "{text}");
        }
    }
}
