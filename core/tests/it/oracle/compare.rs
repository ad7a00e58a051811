//! What may differ between two servers, and what must not.

use pinion_command::{Action, Spec, find};
use pinion_protocol::dump;
use pinion_protocol::resp::{Arguments, Limits, Next, Parser, Request, parse_i64};
use pinion_state::rdb::Format;

use super::clients::fields;
use super::documentation::{help_names, without_prose};
use super::wire::Value;

/// The first byte of the DUMP of a string.
const STRING_PAYLOAD: u8 = 0;

fn without_bulks(value: Value) -> Value {
    match value {
        Value::Bulk(_) => Value::Bulk(Vec::new()),
        Value::Double(_) => Value::Double(String::new()),
        Value::Array(values) => Value::Array(values.into_iter().map(without_bulks).collect()),
        other => other,
    }
}

/// A reply without what may differ: numbers of connections, order of sets.
pub(super) fn comparable(request: &[Vec<u8>], value: Value) -> Value {
    match (word(request, 0).as_slice(), value.sorted()) {
        (b"hello", Value::Array(mut values)) => {
            (values[3], values[7]) = (Value::Null, Value::Null);
            Value::Array(values)
        }
        (b"hello", Value::Map(values)) => {
            let varies = |pair: &&[Value]| matches!(pair, [Value::Bulk(name), _] if name == b"id" || name == b"version");
            Value::Map(values.chunks(2).filter(|pair| !varies(pair)).flatten().cloned().collect())
        }
        // Each server describes its commands in its own words.
        (b"command", reply) if word(request, 1) == b"info" => without_prose(reply),
        (b"acl" | b"latency" | b"memory" | b"object" | b"slowlog", lines @ Value::Array(_))
            if word(request, 1) == b"help" =>
        {
            Value::Set(help_names(lines).into_iter().map(Value::Simple).collect())
        }
        (b"client", Value::Int(_)) => Value::Null,
        (b"client", lines @ (Value::Bulk(_) | Value::Verbatim(_))) if word(request, 1) != b"getname" => {
            fields(lines)
        }
        // Each server counts and draws in its own way, and holds values in it.
        (b"memory" | b"object", Value::Int(_) | Value::Bulk(_)) => Value::Simple("there is one".to_owned()),
        // It may be one that is written behind it.
        (b"randomkey", Value::Bulk(_) | Value::Null | Value::NullBulk) => Value::Null,
        (b"acl", Value::Bulk(random)) if word(request, 1) == b"genpass" => Value::Int(random.len() as i64),
        (b"xinfo" | b"xpending", reply) => super::streams::masked(request, reply),
        (b"hgetall", Value::Array(pairs)) => Value::Map(pairs).sorted(),
        // Each server draws its own fields. `hashes.rs` checks that they belong to the hash.
        (b"hrandfield", drawn) => without_bulks(drawn),
        (b"srandmember" | b"zrandmember", drawn) => without_bulks(drawn),
        ([b'z', ..] | [b'b', b'z', ..], scores) => super::sorted_sets::without_negative_zero(scores),
        (b"smembers" | b"spop" | b"sinter" | b"sunion" | b"sdiff", Value::Array(members)) => {
            Value::Set(members).sorted()
        }
        // Keys and fields come in any order.
        (b"keys" | b"hkeys" | b"hvals", Value::Array(mut keys)) => {
            keys.sort();
            Value::Array(keys)
        }
        // Of several compressed forms any will do.
        (b"dump", Value::Bulk(payload)) => {
            let mut held = Vec::new();
            if payload[0] != STRING_PAYLOAD {
                // Collections have many encodings. `exchange` checks their content.
                let format = Format::of(
                    payload[0],
                    u16::from_le_bytes([payload[payload.len() - 10], payload[payload.len() - 9]]),
                )
                .expect("it is a collection");
                return Value::Simple(format!("{:?}", format.value_type));
            }
            let read = dump::check(&payload).and_then(|content| dump::restore(content, &mut held));
            assert_eq!(read, Ok(()), "{}", payload.escape_ascii());
            Value::Bulk(held)
        }
        (_, value) => value,
    }
}

/// Whether this is the error of an LCS on a hash. If an option is invalid too, Pinion reports that instead.
pub(super) fn checks_types_first(reply: &Value) -> bool {
    matches!(reply, Value::Error(text) if text == "ERR The specified keys must contain string values")
}

/// Calls `inspect` with the table entry of a command, if there is one and the arity is right.
pub(super) fn parsed<T>(
    words: &[Vec<u8>],
    inspect: impl FnOnce(&'static Spec, Request<'_>) -> T,
) -> Option<T> {
    let (bytes, mut arguments) = (super::wire::request(words), Arguments::new());
    let Next::Request { request, .. } = Parser::new().next(&bytes, &mut arguments, &Limits::default()) else {
        panic!("no request: {}", shown(words))
    };
    let (_, spec) = find(request).ok().filter(|(_, spec)| spec.takes(words.len()))?;
    Some(inspect(spec, request))
}

/// Whether a command may block for more than a millisecond. A changed argument can become its timeout.
pub(super) fn waits_long(words: &[Vec<u8>]) -> bool {
    let waits = parsed(words, |spec, request| {
        spec.has_flag("blocking")
            && matches!((spec.parse)(request), Ok(Action::Blocking(blocking)) if blocking.timeout_ms != 1)
    });
    waits == Some(true)
}

/// Whether the replies may differ as a whole: what containers and settings there are.
pub(super) fn differs_by_design(request: &[Vec<u8>]) -> bool {
    if waits_long(request) {
        return true;
    }
    let (name, subcommand) = (word(request, 0), word(request, 1));
    // SYNC is a word of other commands, too; here is none of that name.
    let unknown_here = request.iter().any(|word| word.eq_ignore_ascii_case(b"sync"));
    match name.as_slice() {
        b"command" => {
            let named =
                ["info", "getkeys", "getkeysandflags"].iter().any(|name| subcommand == name.as_bytes());
            let filtered = subcommand == b"list" && request.len() > 2;
            request.len() < 3 && subcommand != b"foo" || !(named || filtered) || unknown_here
        }
        b"client" => subcommand == b"help",
        b"pfadd" | b"pfcount" => super::hyperloglogs::may_diverge(request),
        // Each server would remove other members. `sets.rs` checks such pops.
        b"spop" => {
            request.len() == 2
                || parse_i64(&word(request, 2)).is_some_and(|count| (1..100_000).contains(&count))
        }
        b"sort" | b"sort_ro" => super::sort::is_unpredictable(request),
        [b'x', ..] => super::streams::is_unpredictable(request),
        // Its entries have addresses and ages.
        b"acl" => subcommand == b"log" && request.len() == 2 || subcommand == b"dryrun" && unknown_here,
        // What was slow, or called at all, is each server's own.
        b"slowlog" => subcommand == b"get" && request.len() == 2,
        b"latency" => subcommand == b"histogram" && request.len() != 3,
        // The empty pattern finds the empty key there, nothing here.
        b"keys" => subcommand.is_empty(),
        b"config" => subcommand == b"help" || request.iter().any(|word| word.contains(&b'*')),
        // It would make hundreds of megabytes of zeros.
        b"bitfield" => {
            request.iter().filter_map(|word| parse_i64(word)).any(|bit| (1 << 27..1 << 32).contains(&bit))
        }
        b"restore" | b"restore-asking" => {
            // The end of the time overflows there.
            request.get(2).and_then(|ttl| parse_i64(ttl)).is_some_and(|ttl| ttl > i64::MAX / 2)
        }
        _ => false,
    }
}

/// Argument `index` in small letters; empty if there is none.
pub(super) fn word(request: &[Vec<u8>], index: usize) -> Vec<u8> {
    request.get(index).map(|word| word.to_ascii_lowercase()).unwrap_or_default()
}

/// A request, for messages.
pub(super) fn shown(request: &[Vec<u8>]) -> String {
    request.iter().map(|arg| format!("'{}'", arg.escape_ascii())).collect::<Vec<_>>().join(" ")
}
