//! The servers that Pinion is compared with, and where each differs from it on purpose.

use super::compare::{comparable, word};
use super::generate::Request;
use super::wire::Value;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reference {
    /// Redis 7.0.15, which Debian 12 has. Pinion follows later versions where they have changed a reply.
    Redis7,
    Redis8,
    Valkey9,
}

/// The commands with arguments that have changed since Redis 7.0, or that it does not know.
const CHANGED_SYNTAX: [&str; 5] = ["set", "zrank", "zrevrank", "hscan", "client|kill"];
/// The errors that Redis 7.0 words differently, or reports only for a key that exists.
const NEWER_ERRORS: [&str; 2] = ["ERR Unbalanced ", "ERR timeout is "];

/// How the fields of XINFO begin that only Redis 8 has.
const REDIS_8_FIELDS: [&str; 4] = ["idmp-", "pids-", "iids-", "nacked-"];

fn has_word(request: &[Vec<u8>], wanted: &str) -> bool {
    request.iter().skip(1).any(|word| word.eq_ignore_ascii_case(wanted.as_bytes()))
}

fn is_integer(word: &[u8]) -> bool {
    pinion_protocol::resp::parse_i64(word).is_some()
}

/// Whether the range of a BITCOUNT or BITPOS is well formed.
fn is_bit_range(arguments: &[Vec<u8>], needs_end: bool) -> bool {
    let is_unit = |unit: &[u8]| unit.eq_ignore_ascii_case(b"bit") || unit.eq_ignore_ascii_case(b"byte");
    match arguments {
        [] => true,
        [start] => !needs_end && is_integer(start),
        [start, end] => is_integer(start) && is_integer(end),
        [start, end, unit] => is_integer(start) && is_integer(end) && is_unit(unit),
        _ => false,
    }
}

/// Applies `change` to each value that is no aggregate.
fn map_leaves(value: Value, change: &impl Fn(Value) -> Value) -> Value {
    let all = |values: Vec<Value>| values.into_iter().map(|value| map_leaves(value, change)).collect();
    match value {
        Value::Array(values) => Value::Array(all(values)),
        Value::Map(values) => Value::Map(all(values)),
        leaf => change(leaf),
    }
}

/// Writes every number in one format, with this many digits after the first.
fn with_digits(value: Value, digits: usize) -> Value {
    let rewrite =
        |text: &[u8]| Some(format!("{:.digits$e}", str::from_utf8(text).ok()?.parse::<f64>().ok()?));
    map_leaves(value, &|leaf| match leaf {
        Value::Bulk(text) => Value::Bulk(rewrite(&text).map_or(text, String::into_bytes)),
        Value::Double(text) => Value::Double(rewrite(text.as_bytes()).unwrap_or(text)),
        other => other,
    })
}

/// Removes these fields, at any depth.
fn without_fields(value: Value, names: &[&str]) -> Value {
    let is_named = |value: &Value| matches!(value, Value::Bulk(name) if names.iter().any(|it| name.starts_with(it.as_bytes())));
    let strip = |values: Vec<Value>| {
        let pairs = values.chunks(2).filter(|pair| !is_named(&pair[0]));
        pairs.flatten().map(|value| without_fields(value.clone(), names)).collect()
    };
    match value {
        Value::Array(values) => Value::Array(strip(values)),
        Value::Map(values) => Value::Map(strip(values)),
        leaf => leaf,
    }
}

impl Reference {
    /// Whether it answers or executes this request in another way than Pinion.
    pub(super) fn differs(self, request: &[Vec<u8>]) -> bool {
        let name = String::from_utf8_lossy(&word(request, 0)).into_owned();
        let rest = |first: usize| request.get(first..).unwrap_or_default();
        let is_plain_cursor = |at| word(request, at).first().is_some_and(u8::is_ascii_digit);
        match (self, name.as_str()) {
            (Self::Redis7, "bitcount") => !is_bit_range(rest(2), true),
            (Self::Redis7, "bitpos") => !is_bit_range(rest(3), false),
            (Self::Redis7, "lpos" | "lrem") => has_word(request, &i64::MIN.to_string()),
            (Self::Redis7, "scan") => !is_plain_cursor(1),
            (Self::Redis7, "hscan" | "sscan" | "zscan") => !is_plain_cursor(2),
            (Self::Redis7, "zrank" | "zrevrank") => request.len() > 3,
            (Self::Redis7, "xread") => has_word(request, "+"),
            (Self::Redis7, "xsetid") => true,
            (Self::Redis7, "command") => CHANGED_SYNTAX.iter().any(|name| has_word(request, name)),
            (Self::Redis7, _) => false,
            // Pinion describes itself as Redis 7.0 does, with its additions.
            (_, "acl" | "client" | "command" | "config" | "hello" | "auth") => true,
            (_, "latency" | "slowlog" | "memory" | "object" | "lolwut") => true,
            // They take fewer strings for numbers.
            (_, "sort" | "sort_ro") => !has_word(request, "alpha"),
            (Self::Valkey9, _)
                if request.iter().any(|word| word.starts_with(b"0x") || word.starts_with(b"0X")) =>
            {
                true
            }
            // Pinion notices that this time overflows only if the condition holds.
            (_, "set" | "msetex") => has_word(request, "9223372036854775"),
            // It takes a start without an end.
            (Self::Valkey9, "bitcount") => request.len() == 3,
            // It also answers outside cluster mode.
            (Self::Valkey9, "cluster") => has_word(request, "keyslot"),
            // It refuses an unknown type.
            (Self::Valkey9, "scan") => has_word(request, "type"),
            // After a timeout, it sometimes leaves the rest of a pipeline unanswered.
            (
                Self::Valkey9,
                "blpop" | "brpop" | "blmove" | "brpoplpush" | "blmpop" | "bzpopmin" | "bzpopmax" | "bzmpop",
            ) => true,
            (Self::Valkey9, "xread" | "xreadgroup") if has_word(request, "block") => true,
            // It finds nothing if the entry with the last id is gone.
            (Self::Valkey9, "xread") => has_word(request, "+"),
            // It ignores a negative offset.
            (
                Self::Valkey9,
                "zrange" | "zrangestore" | "zrangebylex" | "zrevrangebylex" | "zrangebyscore"
                | "zrevrangebyscore",
            ) => request
                .windows(2)
                .any(|pair| pair[0].eq_ignore_ascii_case(b"limit") && pair[1].starts_with(b"-")),
            // It truncates the index to 32 bits.
            (Self::Redis8, "lset") => word(request, 2).len() > 9,
            // Inside MULTI, these two abort the transaction.
            (Self::Valkey9, "multi" | "watch") => request[0] == b"multi" || request[1..] == [b"{a}1"],
            // It checks the time before it looks for the key.
            (Self::Valkey9, "getex") => {
                request.len() > 3 && !(4..14).contains(&request[3].len())
                    || word(request, 3).starts_with(b"-")
            }
            _ => false,
        }
    }

    /// The requests that must precede this one, so that both servers are in the same state afterwards.
    pub(super) fn prelude(self, request: &[Vec<u8>]) -> Vec<Request> {
        let create = |key: &Vec<u8>, names: &[Vec<u8>]| {
            [&["xgroup".into(), "createconsumer".into(), key.clone()], names].concat()
        };
        let find =
            |option: &str| request.iter().position(|word| word.eq_ignore_ascii_case(option.as_bytes()));
        // Redis 7.0 creates a consumer only when it gets an entry.
        match (self, &word(request, 0)[..]) {
            (Self::Redis7, b"xclaim" | b"xautoclaim") if request.len() > 3 => {
                vec![create(&request[1], &request[2..4])]
            }
            (Self::Redis7, b"xreadgroup") => {
                let names = find("group").and_then(|at| request.get(at + 1..at + 3));
                let keys = &request[find("streams").unwrap_or(request.len())..];
                keys.iter().filter_map(|key| Some(create(key, names?))).collect()
            }
            _ => super::sort::prelude(request),
        }
    }

    /// A reply of either server without what may differ between them.
    pub(super) fn comparable(self, request: &[Vec<u8>], reply: Value) -> Value {
        let name = word(request, 0);
        match (self, &name[..], comparable(request, reply)) {
            (Self::Redis7, _, Value::Error(text)) => {
                let newer = NEWER_ERRORS.iter().find(|start| text.starts_with(**start));
                Value::Error(newer.map_or(text, |start| (*start).to_owned()))
            }
            (_, b"lolwut", Value::Bulk(_) | Value::Verbatim(_)) => Value::Null,
            (Self::Redis7, b"acl", Value::Array(mut names)) if word(request, 1) == b"cat" => {
                names
                    .retain(|name| !matches!(name, Value::Bulk(name) if name == b"json" || name == b"bloom"));
                Value::Array(names)
            }
            // It prints 17 digits, and not the shortest form.
            (Self::Redis7, [b'z', ..] | [b'b', b'z', ..], reply) => with_digits(reply, 16),
            (Self::Redis7, b"xinfo", reply) => without_fields(
                without_fields(reply, &REDIS_8_FIELDS),
                &["active-time", "inactive", "lag", "entries-read"],
            ),
            (Self::Redis8, b"xinfo", reply) => without_fields(reply, &REDIS_8_FIELDS),
            (Self::Valkey9, b"xinfo", reply) => without_fields(reply, &["lag", "entries-read"]),
            (Self::Redis8 | Self::Valkey9, [b'g', b'e', b'o', ..], reply @ Value::Array(_)) => {
                with_digits(reply, 9)
            }
            (Self::Redis8, _, Value::Error(text)) if text.starts_with("ERR unknown command") => {
                Value::Error("ERR unknown command".to_owned())
            }
            // It checks the type before the other arguments.
            (
                Self::Redis8,
                b"hgetdel" | b"hgetex" | b"hsetex" | b"hpexpiretime" | b"xdelex" | b"xackdel" | b"delex",
                Value::Error(_),
            ) => Value::Error(String::new()),
            // Pinion has the texts of Redis.
            (Self::Valkey9, _, Value::Error(_)) => Value::Error(String::new()),
            (.., reply) => reply,
        }
    }
}
