//! The commands on keys of any type: declarations and parsers.

use pinion_protocol::resp::Request;
use pinion_state::limits::KEY_BYTES_MAX;
use pinion_state::{Command, Expire, ExpireWhen, KeyType, Read, TypeFilter};

use super::containers::OBJECT;
use super::restore;
use super::string::Unit;
use crate::action::{Action, Keyed, KeyedKind};
use crate::class::Class;
use crate::error::CommandError;
use crate::parse::{Parsed, integer, is, key, pattern};
use crate::table::{EMPTY, Keys, Spec};

const RESTORE_COMPLEXITY: &str = "Decodes the whole payload, and writes every element";

pub(super) const ROWS: &[Spec] = &[
    Spec {
        name: "del",
        arity: -2,
        flags: "write",
        categories: "@keyspace @write @slow",
        tips: "request_policy:multi_shard response_policy:agg_sum",
        keys: Some(Keys { first: 1, last: -1, step: 1, flags: "RM delete", notes: "" }),
        group: "generic",
        since: "1.0.0",
        summary: "Removes keys and returns how many existed",
        complexity: "One lookup and one write for each key. Elements are reclaimed in the background",
        parse: del,
        ..EMPTY
    },
    Spec {
        name: "unlink",
        arity: -2,
        flags: "write fast",
        categories: "@keyspace @write @fast",
        tips: "request_policy:multi_shard response_policy:agg_sum",
        keys: Some(Keys { first: 1, last: -1, step: 1, flags: "RM delete", notes: "" }),
        group: "generic",
        since: "4.0.0",
        summary: "Does the same as DEL",
        complexity: "One lookup and one write for each key. Elements are reclaimed in the background",
        parse: del,
        ..EMPTY
    },
    Spec {
        name: "exists",
        arity: -2,
        flags: "readonly fast",
        categories: "@keyspace @read @fast",
        tips: "request_policy:multi_shard response_policy:agg_sum",
        keys: Some(Keys { first: 1, last: -1, step: 1, flags: "RO", notes: "" }),
        group: "generic",
        since: "1.0.0",
        summary: "Counts how many of the named keys are present",
        complexity: "One lookup for each key",
        parse: exists,
        ..EMPTY
    },
    Spec {
        name: "touch",
        arity: -2,
        flags: "readonly fast",
        categories: "@keyspace @read @fast",
        tips: "request_policy:multi_shard response_policy:agg_sum",
        keys: Some(Keys { first: 1, last: -1, step: 1, flags: "RO", notes: "" }),
        group: "generic",
        since: "3.2.1",
        summary: "Does the same as EXISTS, because reads are not recorded",
        complexity: "One lookup for each key",
        parse: exists,
        ..EMPTY
    },
    Spec {
        name: "type",
        arity: 2,
        flags: "readonly fast",
        categories: "@keyspace @read @fast",
        keys: Some(Keys { first: 1, last: 1, step: 1, flags: "RO", notes: "" }),
        group: "generic",
        since: "1.0.0",
        summary: "Tells whether a key is a string, hash, list, set, sorted set or stream",
        complexity: "One lookup",
        parse: kind,
        ..EMPTY
    },
    Spec {
        name: "expire",
        arity: -3,
        flags: "write fast",
        categories: "@keyspace @write @fast",
        keys: Some(Keys { first: 1, last: 1, step: 1, flags: "RW update", notes: "" }),
        group: "generic",
        since: "1.0.0",
        summary: "Makes a key expire after some seconds",
        complexity: "Rewrites one row: a whole string, or a collection's metadata",
        parse: expire,
        ..EMPTY
    },
    Spec {
        name: "pexpire",
        arity: -3,
        flags: "write fast",
        categories: "@keyspace @write @fast",
        keys: Some(Keys { first: 1, last: 1, step: 1, flags: "RW update", notes: "" }),
        group: "generic",
        since: "2.6.0",
        summary: "Makes a key expire after some milliseconds",
        complexity: "Rewrites one row: a whole string, or a collection's metadata",
        parse: pexpire,
        ..EMPTY
    },
    Spec {
        name: "expireat",
        arity: -3,
        flags: "write fast",
        categories: "@keyspace @write @fast",
        keys: Some(Keys { first: 1, last: 1, step: 1, flags: "RW update", notes: "" }),
        group: "generic",
        since: "1.2.0",
        summary: "Makes a key expire at a Unix time in seconds",
        complexity: "Rewrites one row: a whole string, or a collection's metadata",
        parse: expireat,
        ..EMPTY
    },
    Spec {
        name: "pexpireat",
        arity: -3,
        flags: "write fast",
        categories: "@keyspace @write @fast",
        keys: Some(Keys { first: 1, last: 1, step: 1, flags: "RW update", notes: "" }),
        group: "generic",
        since: "2.6.0",
        summary: "Makes a key expire at a Unix time in milliseconds",
        complexity: "Rewrites one row: a whole string, or a collection's metadata",
        parse: pexpireat,
        ..EMPTY
    },
    Spec {
        name: "ttl",
        arity: 2,
        flags: "readonly fast",
        categories: "@keyspace @read @fast",
        tips: "nondeterministic_output",
        keys: Some(Keys { first: 1, last: 1, step: 1, flags: "RO access", notes: "" }),
        group: "generic",
        since: "1.0.0",
        summary: "Tells how many seconds a key has left",
        complexity: "One lookup",
        parse: ttl,
        ..EMPTY
    },
    Spec {
        name: "pttl",
        arity: 2,
        flags: "readonly fast",
        categories: "@keyspace @read @fast",
        tips: "nondeterministic_output",
        keys: Some(Keys { first: 1, last: 1, step: 1, flags: "RO access", notes: "" }),
        group: "generic",
        since: "2.6.0",
        summary: "Tells how many milliseconds a key has left",
        complexity: "One lookup",
        parse: pttl,
        ..EMPTY
    },
    Spec {
        name: "expiretime",
        arity: 2,
        flags: "readonly fast",
        categories: "@keyspace @read @fast",
        keys: Some(Keys { first: 1, last: 1, step: 1, flags: "RO access", notes: "" }),
        group: "generic",
        since: "7.0.0",
        summary: "Tells when a key expires, in seconds since 1970",
        complexity: "One lookup",
        parse: expiretime,
        ..EMPTY
    },
    Spec {
        name: "pexpiretime",
        arity: 2,
        flags: "readonly fast",
        categories: "@keyspace @read @fast",
        keys: Some(Keys { first: 1, last: 1, step: 1, flags: "RO access", notes: "" }),
        group: "generic",
        since: "7.0.0",
        summary: "Tells when a key expires, in milliseconds since 1970",
        complexity: "One lookup",
        parse: pexpiretime,
        ..EMPTY
    },
    Spec {
        name: "persist",
        arity: 2,
        flags: "write fast",
        categories: "@keyspace @write @fast",
        keys: Some(Keys { first: 1, last: 1, step: 1, flags: "RW update", notes: "" }),
        group: "generic",
        since: "2.2.0",
        summary: "Stops a key from expiring",
        complexity: "Rewrites one row: a whole string, or a collection's metadata",
        parse: persist,
        ..EMPTY
    },
    Spec {
        name: "object",
        arity: -2,
        flags: "",
        categories: "@slow",
        group: "generic",
        since: "2.2.3",
        summary: "Describes how values are stored",
        complexity: "That of the subcommand",
        subcommands: OBJECT,
        ..EMPTY
    },
    Spec {
        name: "randomkey",
        arity: 1,
        flags: "readonly",
        categories: "@keyspace @read @slow",
        tips: "request_policy:all_shards nondeterministic_output",
        group: "generic",
        since: "1.0.0",
        summary: "Picks one of this database's keys at random",
        complexity: "A short scan in each group that it tries",
        parse: |_| Ok(Action::RandomKey),
        ..EMPTY
    },
    Spec {
        name: "rename",
        class: Class::COPIES,
        arity: 3,
        flags: "write",
        categories: "@keyspace @write @slow",
        keys: Some(Keys { first: 1, last: 2, step: 1, flags: "RW access delete", notes: "" }),
        second_key: Some("OW update"),
        group: "generic",
        since: "1.0.0",
        summary: "Moves a value to a new name, replacing what is stored there",
        complexity: "Reads and writes the whole value, including every element of a collection",
        parse: rename,
        ..EMPTY
    },
    Spec {
        name: "renamenx",
        class: Class::COPIES,
        arity: 3,
        flags: "write fast",
        categories: "@keyspace @write @fast",
        keys: Some(Keys { first: 1, last: 2, step: 1, flags: "RW access delete", notes: "" }),
        second_key: Some("OW insert"),
        group: "generic",
        since: "1.0.0",
        summary: "Moves a value to a new name, unless that name is taken",
        complexity: "Reads and writes the whole value, including every element of a collection",
        parse: renamenx,
        ..EMPTY
    },
    Spec {
        name: "copy",
        class: Class::COPIES,
        arity: -3,
        flags: "write denyoom",
        categories: "@keyspace @write @slow",
        keys: Some(Keys { first: 1, last: 2, step: 1, flags: "RO access", notes: "" }),
        second_key: Some("OW update"),
        group: "generic",
        since: "6.2.0",
        summary: "Duplicates a value and its expiry under another name or database",
        complexity: "Reads and writes the whole value, including every element of a collection",
        parse: copy,
        ..EMPTY
    },
    Spec {
        name: "dump",
        class: Class::READS_COLLECTION,
        arity: 2,
        flags: "readonly",
        categories: "@keyspace @read @slow",
        tips: "nondeterministic_output",
        keys: Some(Keys { first: 1, last: 1, step: 1, flags: "RO access", notes: "" }),
        group: "generic",
        since: "2.6.0",
        summary: "Encodes a value as an RDB payload for RESTORE",
        complexity: "Reads the whole value",
        parse: restore::dump,
        ..EMPTY
    },
    Spec {
        name: "restore",
        class: Class::CHEAP.and(Class::UNPACKS),
        arity: -4,
        flags: "write denyoom",
        categories: "@keyspace @write @slow @dangerous",
        keys: Some(Keys { first: 1, last: 1, step: 1, flags: "OW update", notes: "" }),
        group: "generic",
        since: "2.6.0",
        summary: "Decodes a DUMP payload and stores it under a key",
        complexity: RESTORE_COMPLEXITY,
        parse: restore::restore,
        ..EMPTY
    },
    Spec {
        name: "restore-asking",
        class: Class::CHEAP.and(Class::UNPACKS),
        arity: -4,
        flags: "write denyoom asking",
        categories: "@keyspace @write @slow @dangerous",
        keys: Some(Keys { first: 1, last: 1, step: 1, flags: "OW update", notes: "" }),
        group: "server",
        since: "3.0.0",
        summary: "Does the same as RESTORE",
        internal: true,
        complexity: RESTORE_COMPLEXITY,
        parse: restore::restore,
        ..EMPTY
    },
    Spec {
        name: "keys",
        arity: 2,
        flags: "readonly",
        categories: "@keyspace @read @slow @dangerous",
        tips: "request_policy:all_shards nondeterministic_output_order",
        group: "generic",
        since: "1.0.0",
        summary: "Lists every key whose name fits a glob, in one reply",
        complexity: "Reads every key of the database",
        parse: keys,
        ..EMPTY
    },
    Spec {
        name: "scan",
        arity: -2,
        flags: "readonly",
        categories: "@keyspace @read @slow",
        tips: "nondeterministic_output request_policy:special",
        group: "generic",
        since: "2.8.0",
        summary: "Returns the next page of this database's keys",
        complexity: "Reads about COUNT keys in each group that it visits",
        parse: scan,
        ..EMPTY
    },
];

/// Most keys that one SCAN looks at, however many the client asks for.
const SCAN_COUNT_MAX: u32 = 65_536;
/// How many it looks at if the client does not say.
const SCAN_COUNT_DEFAULT: u32 = 10;

pub(super) fn keyed(kind: KeyedKind, request: Request<'_>) -> Parsed<'_> {
    if request.args(1).step_by(kind.step()).any(|key| key.len() > KEY_BYTES_MAX) {
        return Err(CommandError::KeyTooLong);
    }
    Ok(Action::Keyed(Keyed::new(kind, request)))
}

pub(super) fn del(request: Request<'_>) -> Parsed<'_> {
    keyed(KeyedKind::Del, request)
}

pub(super) fn exists(request: Request<'_>) -> Parsed<'_> {
    keyed(KeyedKind::Exists, request)
}

pub(super) fn rename(request: Request<'_>) -> Parsed<'_> {
    keyed(KeyedKind::Rename, request)
}

pub(super) fn renamenx(request: Request<'_>) -> Parsed<'_> {
    keyed(KeyedKind::RenameNx, request)
}

pub(super) const SAME_OBJECT: CommandError<'static> =
    CommandError::Text("ERR source and destination objects are the same");

pub(super) fn copy(request: Request<'_>) -> Parsed<'_> {
    if request.args(3).any(|option| is(option, "db")) {
        let checked = two_keys(KeyedKind::Copy { replace: false }, request);
        return checked.map(|_| Action::BetweenDatabases(super::BetweenDatabases::copy(request)));
    }
    if !request.args(3).all(|option| is(option, "replace")) {
        return Err(CommandError::Syntax);
    }
    if request.arg(1) == request.arg(2) {
        return Err(SAME_OBJECT);
    }
    two_keys(KeyedKind::Copy { replace: request.len() > 3 }, request)
}

/// What has two keys, and options behind them.
pub(super) fn two_keys(kind: KeyedKind, request: Request<'_>) -> Parsed<'_> {
    if request.args(1).take(2).any(|key| key.len() > KEY_BYTES_MAX) {
        return Err(CommandError::KeyTooLong);
    }
    Ok(Action::Keyed(Keyed::new(kind, request)))
}

pub(super) fn kind(request: Request<'_>) -> Parsed<'_> {
    Ok(Action::Read(Read::Type { key: key(&request)? }))
}

pub(super) fn ttl(request: Request<'_>) -> Parsed<'_> {
    Ok(Action::Read(Read::Ttl { key: key(&request)?, in_millis: false, absolute: false }))
}

pub(super) fn pttl(request: Request<'_>) -> Parsed<'_> {
    Ok(Action::Read(Read::Ttl { key: key(&request)?, in_millis: true, absolute: false }))
}

pub(super) fn expiretime(request: Request<'_>) -> Parsed<'_> {
    Ok(Action::Read(Read::Ttl { key: key(&request)?, in_millis: false, absolute: true }))
}

pub(super) fn pexpiretime(request: Request<'_>) -> Parsed<'_> {
    Ok(Action::Read(Read::Ttl { key: key(&request)?, in_millis: true, absolute: true }))
}

pub(super) fn persist(request: Request<'_>) -> Parsed<'_> {
    Ok(Action::Write(Command::Persist { key: key(&request)? }))
}

pub(super) fn expire(request: Request<'_>) -> Parsed<'_> {
    expiry("expire", Unit::Seconds, Expire::In, request)
}

pub(super) fn pexpire(request: Request<'_>) -> Parsed<'_> {
    expiry("pexpire", Unit::Millis, Expire::In, request)
}

pub(super) fn expireat(request: Request<'_>) -> Parsed<'_> {
    expiry("expireat", Unit::Seconds, Expire::At, request)
}

pub(super) fn pexpireat(request: Request<'_>) -> Parsed<'_> {
    expiry("pexpireat", Unit::Millis, Expire::At, request)
}

/// A time in the past is not refused: it deletes the key.
fn expiry<'a>(name: &'static str, unit: Unit, expire: fn(i64) -> Expire, request: Request<'a>) -> Parsed<'a> {
    let when = expire_when(&request)?;
    let amount = integer(request.arg(2))?;
    let millis = match unit {
        Unit::Seconds => amount.checked_mul(1000).ok_or(CommandError::InvalidExpire(name))?,
        Unit::Millis => amount,
    };
    Ok(Action::Write(Command::Expire { key: key(&request)?, expire: expire(millis), when }))
}

fn expire_when<'a>(request: &Request<'a>) -> Result<ExpireWhen, CommandError<'a>> {
    let (mut nx, mut xx, mut gt, mut lt) = (false, false, false, false);
    for option in request.args(3) {
        match option {
            _ if is(option, "nx") => nx = true,
            _ if is(option, "xx") => xx = true,
            _ if is(option, "gt") => gt = true,
            _ if is(option, "lt") => lt = true,
            _ => return Err(CommandError::UnsupportedOption(option)),
        }
    }
    if nx && (xx || gt || lt) {
        let text = "ERR NX and XX, GT or LT options at the same time are not compatible";
        return Err(CommandError::Text(text));
    }
    if gt && lt {
        return Err(CommandError::Text("ERR GT and LT options at the same time are not compatible"));
    }
    Ok(match (nx, xx, gt, lt) {
        (true, ..) => ExpireWhen::None,
        (_, _, true, _) => ExpireWhen::Later,
        (_, true, _, true) => ExpireWhen::SomeEarlier,
        (_, _, _, true) => ExpireWhen::Earlier,
        (_, true, ..) => ExpireWhen::Some,
        _ => ExpireWhen::Always,
    })
}

pub(super) fn dbsize(_: Request<'_>) -> Parsed<'_> {
    Ok(Action::DbSize)
}

pub(super) fn keys(request: Request<'_>) -> Parsed<'_> {
    let pattern = pattern(request.arg(1))?;
    if pattern.is_empty() {
        // No pattern matches all keys; an empty one matches none but the empty key.
        return Ok(Action::Keys { pattern, kind: TypeFilter::Other });
    }
    Ok(Action::Keys { pattern, kind: TypeFilter::Any })
}

pub(super) fn flushall(request: Request<'_>) -> Parsed<'_> {
    match request.get(1) {
        None => Ok(Action::FlushAll),
        Some(mode) if request.len() == 2 && (is(mode, "sync") || is(mode, "async")) => Ok(Action::FlushAll),
        Some(_) => Err(CommandError::Syntax),
    }
}

pub(super) fn flushdb(request: Request<'_>) -> Parsed<'_> {
    flushall(request).map(|_| Action::FlushDb)
}

pub(super) fn scan(request: Request<'_>) -> Parsed<'_> {
    let cursor = scan_cursor(request.arg(1)).ok_or(INVALID_CURSOR)?;
    let ScanOptions { count, pattern, kind, .. } = ScanOptions::parse(&request, 2, Scanned::Keys)?;
    // No pattern matches all keys; an empty one matches none but the empty key.
    let kind = if pattern.is_some_and(<[u8]>::is_empty) { TypeFilter::Other } else { kind };
    Ok(Action::Scan { cursor, count, pattern: pattern.unwrap_or_default(), kind })
}

/// The pattern that the groups get for a valid SCAN. With [`TypeFilter::Other`], it begins with the wanted type.
#[must_use]
pub fn scan_pattern(request: &Request<'_>) -> Vec<u8> {
    match ScanOptions::parse(request, 2, Scanned::Keys) {
        Ok(ScanOptions { pattern: Some(b""), .. }) | Err(_) => Vec::new(),
        Ok(ScanOptions { pattern, kind: TypeFilter::Other, other_type, .. }) => {
            [&[other_type.map_or(0, |kind| kind as u8)], pattern.unwrap_or_default()].concat()
        }
        Ok(ScanOptions { pattern, .. }) => pattern.unwrap_or_default().to_vec(),
    }
}

pub(super) const INVALID_CURSOR: CommandError<'static> = CommandError::Text("ERR invalid cursor");

/// What a command scans.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scanned {
    Keys,
    Fields,
    Members,
}

/// The options of SCAN and of the commands that scan one collection.
pub(super) struct ScanOptions<'a> {
    pub count: u32,
    pub pattern: Option<&'a [u8]>,
    pub kind: TypeFilter,
    /// The type that [`TypeFilter::Other`] stands for, if it exists.
    other_type: Option<KeyType>,
    pub omits_values: bool,
}

impl<'a> ScanOptions<'a> {
    /// Parses the arguments from `first` on.
    pub fn parse(
        request: &Request<'a>,
        first: usize,
        scanned: Scanned,
    ) -> Result<Self, CommandError<'static>> {
        let (count, kind) = (SCAN_COUNT_DEFAULT, TypeFilter::Any);
        let mut options = Self { count, pattern: None, kind, other_type: None, omits_values: false };
        let mut args = request.args(first);
        while let Some(option) = args.next() {
            if is(option, "novalues") {
                if scanned != Scanned::Fields {
                    return Err(CommandError::Text("ERR NOVALUES option can only be used in HSCAN"));
                }
                options.omits_values = true;
                continue;
            }
            let value = args.next().ok_or(CommandError::Syntax)?;
            if is(option, "count") {
                let asked = integer(value)?;
                if asked < 1 {
                    return Err(CommandError::Syntax);
                }
                options.count =
                    u32::try_from(asked).map_or(SCAN_COUNT_MAX, |asked| asked.min(SCAN_COUNT_MAX));
            } else if is(option, "match") {
                options.pattern = Some(pattern(value)?);
            } else if scanned == Scanned::Keys && is(option, "type") {
                options.kind = match value {
                    _ if is(value, "string") => TypeFilter::String,
                    _ if is(value, "hash") => TypeFilter::Hash,
                    _ if is(value, "list") => TypeFilter::List,
                    _ if is(value, "set") => TypeFilter::Set,
                    _ if is(value, "zset") => TypeFilter::SortedSet,
                    _ if is(value, "stream") => TypeFilter::Stream,
                    _ => TypeFilter::Other,
                };
                options.other_type =
                    [KeyType::Json, KeyType::Bloom].into_iter().find(|kind| is(value, kind.name()));
            } else {
                return Err(CommandError::Syntax);
            }
        }
        Ok(options)
    }
}

/// A cursor has the syntax of one half of a stream id.
pub(super) fn scan_cursor(text: &[u8]) -> Option<u64> {
    super::stream::unsigned(crate::error::text(text))
}
