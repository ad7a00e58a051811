//! The string commands: declarations and parsers.

use pinion_shard::{Command, Expire, LcsAnswer, Read, SetWhen, is_float};

use crate::command::action::KeyedKind;
use crate::command::parse::{Parsed, integer, is, key};
use crate::command::table::{EMPTY, Keys, Spec};
use crate::command::{Absent, Action, CommandError, Verdict};
use crate::resp::Request;

pub(super) const ROWS: &[Spec] = &[
    Spec {
        name: "set",
        arity: -3,
        flags: "write denyoom",
        categories: "@write @string @slow",
        keys: Some(Keys {
            first: 1,
            last: 1,
            step: 1,
            flags: "RW access update variable_flags",
            notes: "RW and ACCESS due to the optional `GET` argument",
        }),
        group: "string",
        since: "1.0.0",
        summary: "Set the string value of a key",
        complexity: "O(1)",
        parse: set,
        ..EMPTY
    },
    Spec {
        name: "get",
        arity: 2,
        flags: "readonly fast",
        categories: "@read @string @fast",
        keys: Some(Keys { first: 1, last: 1, step: 1, flags: "RO access", notes: "" }),
        group: "string",
        since: "1.0.0",
        summary: "Get the value of a key",
        complexity: "O(1)",
        parse: get,
        ..EMPTY
    },
    Spec {
        name: "mget",
        arity: -2,
        flags: "readonly fast",
        categories: "@read @string @fast",
        tips: "request_policy:multi_shard",
        keys: Some(Keys { first: 1, last: -1, step: 1, flags: "RO access", notes: "" }),
        group: "string",
        since: "1.0.0",
        summary: "Get the values of all the given keys",
        complexity: "O(N) where N is the number of keys to retrieve.",
        parse: mget,
        ..EMPTY
    },
    Spec {
        name: "mset",
        arity: -3,
        flags: "write denyoom",
        categories: "@write @string @slow",
        tips: "request_policy:multi_shard response_policy:all_succeeded",
        keys: Some(Keys { first: 1, last: -1, step: 2, flags: "OW update", notes: "" }),
        group: "string",
        since: "1.0.1",
        summary: "Set multiple keys to multiple values",
        complexity: "O(N) where N is the number of keys to set.",
        parse: mset,
        ..EMPTY
    },
    Spec {
        name: "msetnx",
        arity: -3,
        flags: "write denyoom",
        categories: "@write @string @slow",
        tips: "request_policy:multi_shard response_policy:agg_min",
        keys: Some(Keys { first: 1, last: -1, step: 2, flags: "OW insert", notes: "" }),
        group: "string",
        since: "1.0.1",
        summary: "Set multiple keys to multiple values, only if none of the keys exist",
        complexity: "O(N) where N is the number of keys to set.",
        parse: msetnx,
        ..EMPTY
    },
    Spec {
        name: "setnx",
        arity: 3,
        flags: "write denyoom fast",
        categories: "@write @string @fast",
        keys: Some(Keys { first: 1, last: 1, step: 1, flags: "OW insert", notes: "" }),
        group: "string",
        since: "1.0.0",
        summary: "Set the value of a key, only if the key does not exist",
        complexity: "O(1)",
        parse: setnx,
        ..EMPTY
    },
    Spec {
        name: "setex",
        arity: 4,
        flags: "write denyoom",
        categories: "@write @string @slow",
        keys: Some(Keys { first: 1, last: 1, step: 1, flags: "OW update", notes: "" }),
        group: "string",
        since: "2.0.0",
        summary: "Set the value and expiration of a key",
        complexity: "O(1)",
        parse: setex,
        ..EMPTY
    },
    Spec {
        name: "psetex",
        arity: 4,
        flags: "write denyoom",
        categories: "@write @string @slow",
        keys: Some(Keys { first: 1, last: 1, step: 1, flags: "OW update", notes: "" }),
        group: "string",
        since: "2.6.0",
        summary: "Set the value and expiration in milliseconds of a key",
        complexity: "O(1)",
        parse: psetex,
        ..EMPTY
    },
    Spec {
        name: "getset",
        arity: 3,
        flags: "write denyoom fast",
        categories: "@write @string @fast",
        keys: Some(Keys { first: 1, last: 1, step: 1, flags: "RW access update", notes: "" }),
        group: "string",
        since: "1.0.0",
        summary: "Set the string value of a key and return its old value",
        complexity: "O(1)",
        deprecated: Some(("6.2.0", "`SET` with the `!GET` argument")),
        parse: getset,
        ..EMPTY
    },
    Spec {
        name: "getdel",
        arity: 2,
        flags: "write fast",
        categories: "@write @string @fast",
        keys: Some(Keys { first: 1, last: 1, step: 1, flags: "RW access delete", notes: "" }),
        group: "string",
        since: "6.2.0",
        summary: "Get the value of a key and delete the key",
        complexity: "O(1)",
        parse: getdel,
        ..EMPTY
    },
    Spec {
        name: "getex",
        arity: -2,
        flags: "write fast",
        categories: "@write @string @fast",
        keys: Some(Keys {
            first: 1,
            last: 1,
            step: 1,
            flags: "RW access update",
            notes: "RW and UPDATE because it changes the TTL",
        }),
        group: "string",
        since: "6.2.0",
        summary: "Get the value of a key and optionally set its expiration",
        complexity: "O(1)",
        parse: getex,
        ..EMPTY
    },
    Spec {
        name: "append",
        arity: 3,
        flags: "write denyoom fast",
        categories: "@write @string @fast",
        keys: Some(Keys { first: 1, last: 1, step: 1, flags: "RW insert", notes: "" }),
        group: "string",
        since: "2.0.0",
        summary: "Append a value to a key",
        complexity: "O(1). The amortized time complexity is O(1) assuming the appended value is small and the already present value is of any size, since the dynamic string library used by Redis will double the free space available on every reallocation.",
        parse: append,
        ..EMPTY
    },
    Spec {
        name: "strlen",
        arity: 2,
        flags: "readonly fast",
        categories: "@read @string @fast",
        keys: Some(Keys { first: 1, last: 1, step: 1, flags: "RO", notes: "" }),
        group: "string",
        since: "2.2.0",
        summary: "Get the length of the value stored in a key",
        complexity: "O(1)",
        parse: strlen,
        ..EMPTY
    },
    Spec {
        name: "getrange",
        arity: 4,
        flags: "readonly",
        categories: "@read @string @slow",
        keys: Some(Keys { first: 1, last: 1, step: 1, flags: "RO access", notes: "" }),
        group: "string",
        since: "2.4.0",
        summary: "Get a substring of the string stored at a key",
        complexity: "O(N) where N is the length of the returned string. The complexity is ultimately determined by the returned length, but because creating a substring from an existing string is very cheap, it can be considered O(1) for small strings.",
        parse: getrange,
        ..EMPTY
    },
    Spec {
        name: "substr",
        arity: 4,
        flags: "readonly",
        categories: "@read @string @slow",
        keys: Some(Keys { first: 1, last: 1, step: 1, flags: "RO access", notes: "" }),
        group: "string",
        since: "1.0.0",
        summary: "Get a substring of the string stored at a key",
        complexity: "O(N) where N is the length of the returned string. The complexity is ultimately determined by the returned length, but because creating a substring from an existing string is very cheap, it can be considered O(1) for small strings.",
        deprecated: Some(("2.0.0", "`GETRANGE`")),
        parse: getrange,
        ..EMPTY
    },
    Spec {
        name: "lcs",
        arity: -3,
        flags: "readonly",
        categories: "@read @string @slow",
        keys: Some(Keys { first: 1, last: 2, step: 1, flags: "RO access", notes: "" }),
        group: "string",
        since: "7.0.0",
        summary: "Find longest common substring",
        complexity: "O(N*M) where N and M are the lengths of s1 and s2, respectively",
        parse: lcs,
        ..EMPTY
    },
    Spec {
        name: "setrange",
        arity: 4,
        flags: "write denyoom",
        categories: "@write @string @slow",
        keys: Some(Keys { first: 1, last: 1, step: 1, flags: "RW update", notes: "" }),
        group: "string",
        since: "2.2.0",
        summary: "Overwrite part of a string at key starting at the specified offset",
        complexity: "O(1), not counting the time taken to copy the new string in place. Usually, this string is very small so the amortized complexity is O(1). Otherwise, complexity is O(M) with M being the length of the value argument.",
        parse: setrange,
        ..EMPTY
    },
    Spec {
        name: "incr",
        arity: 2,
        flags: "write denyoom fast",
        categories: "@write @string @fast",
        keys: Some(Keys { first: 1, last: 1, step: 1, flags: "RW access update", notes: "" }),
        group: "string",
        since: "1.0.0",
        summary: "Increment the integer value of a key by one",
        complexity: "O(1)",
        parse: incr,
        ..EMPTY
    },
    Spec {
        name: "decr",
        arity: 2,
        flags: "write denyoom fast",
        categories: "@write @string @fast",
        keys: Some(Keys { first: 1, last: 1, step: 1, flags: "RW access update", notes: "" }),
        group: "string",
        since: "1.0.0",
        summary: "Decrement the integer value of a key by one",
        complexity: "O(1)",
        parse: decr,
        ..EMPTY
    },
    Spec {
        name: "incrby",
        arity: 3,
        flags: "write denyoom fast",
        categories: "@write @string @fast",
        keys: Some(Keys { first: 1, last: 1, step: 1, flags: "RW access update", notes: "" }),
        group: "string",
        since: "1.0.0",
        summary: "Increment the integer value of a key by the given amount",
        complexity: "O(1)",
        parse: incrby,
        ..EMPTY
    },
    Spec {
        name: "incrbyfloat",
        arity: 3,
        flags: "write denyoom fast",
        categories: "@write @string @fast",
        keys: Some(Keys { first: 1, last: 1, step: 1, flags: "RW access update", notes: "" }),
        group: "string",
        since: "2.6.0",
        summary: "Increment the float value of a key by the given amount",
        complexity: "O(1)",
        parse: incrbyfloat,
        ..EMPTY
    },
    Spec {
        name: "decrby",
        arity: 3,
        flags: "write denyoom fast",
        categories: "@write @string @fast",
        keys: Some(Keys { first: 1, last: 1, step: 1, flags: "RW access update", notes: "" }),
        group: "string",
        since: "1.0.0",
        summary: "Decrement the integer value of a key by the given number",
        complexity: "O(1)",
        parse: decrby,
        ..EMPTY
    },
];

pub(super) fn get(request: Request<'_>) -> Parsed<'_> {
    Ok(Action::Read(Read::Get { key: key(&request)? }))
}

pub(super) fn strlen(request: Request<'_>) -> Parsed<'_> {
    Ok(Action::Read(Read::StrLen { key: key(&request)? }))
}

pub(super) fn getrange(request: Request<'_>) -> Parsed<'_> {
    let (start, end) = (integer(request.arg(2))?, integer(request.arg(3))?);
    Ok(Action::Read(Read::GetRange { key: key(&request)?, start, end }))
}

pub(super) fn mget(request: Request<'_>) -> Parsed<'_> {
    super::generic::keyed(KeyedKind::MGet, request)
}

pub(super) fn mset(request: Request<'_>) -> Parsed<'_> {
    pairs(KeyedKind::MSet, "mset", request)
}

pub(super) fn msetnx(request: Request<'_>) -> Parsed<'_> {
    pairs(KeyedKind::MSetNx, "msetnx", request)
}

fn pairs<'a>(kind: KeyedKind, name: &'static str, request: Request<'a>) -> Parsed<'a> {
    if request.len().is_multiple_of(2) {
        return Err(CommandError::Arity(name));
    }
    super::generic::keyed(kind, request)
}

pub(super) fn set(request: Request<'_>) -> Parsed<'_> {
    let (key, value) = (key(&request)?, request.arg(2));
    if request.len() == 3 {
        return Ok(write(Command::Set {
            key,
            value,
            when: SetWhen::Always,
            expire: Expire::Clear,
            get: false,
        }));
    }
    let options = Options::parse(&request, 3, true)?;
    let expire = match options.time {
        Some(time) => time.expire("set")?,
        None if options.keep => Expire::Keep,
        None => Expire::Clear,
    };
    Ok(write(Command::Set { key, value, when: options.when, expire, get: options.get }))
}

pub(super) fn setnx(request: Request<'_>) -> Parsed<'_> {
    let (key, value) = (key(&request)?, request.arg(2));
    Ok(write(Command::Set { key, value, when: SetWhen::Absent, expire: Expire::Clear, get: false }))
}

pub(super) fn getset(request: Request<'_>) -> Parsed<'_> {
    let (key, value) = (key(&request)?, request.arg(2));
    Ok(write(Command::Set { key, value, when: SetWhen::Always, expire: Expire::Clear, get: true }))
}

pub(super) fn setex(request: Request<'_>) -> Parsed<'_> {
    set_with_time(Unit::Seconds, "setex", request)
}

pub(super) fn psetex(request: Request<'_>) -> Parsed<'_> {
    set_with_time(Unit::Millis, "psetex", request)
}

fn set_with_time<'a>(unit: Unit, name: &'static str, request: Request<'a>) -> Parsed<'a> {
    let (key, value) = (key(&request)?, request.arg(3));
    let expire = Time { unit, absolute: false, amount: request.arg(2) }.expire(name)?;
    Ok(write(Command::Set { key, value, when: SetWhen::Always, expire, get: false }))
}

pub(super) fn getdel(request: Request<'_>) -> Parsed<'_> {
    Ok(write(Command::GetDel { key: key(&request)? }))
}

pub(super) fn getex(request: Request<'_>) -> Parsed<'_> {
    let options = Options::parse(&request, 2, false)?;
    let key = key(&request)?;
    Ok(match options.time {
        Some(time) => match time.expire("getex") {
            Ok(expire) => write(Command::GetEx { key, expire }),
            Err(present) => Verdict { present, absent: Absent::Nil }.on(key),
        },
        None if options.persist => write(Command::GetEx { key, expire: Expire::Clear }),
        None => Action::Read(Read::Get { key }),
    })
}

pub(super) fn append(request: Request<'_>) -> Parsed<'_> {
    Ok(write(Command::Append { key: key(&request)?, value: request.arg(2) }))
}

pub(super) fn setrange(request: Request<'_>) -> Parsed<'_> {
    let offset = integer(request.arg(2))?;
    let offset = u64::try_from(offset).map_err(|_| CommandError::Text("ERR offset is out of range"))?;
    Ok(write(Command::SetRange { key: key(&request)?, offset, value: request.arg(3) }))
}

pub(super) fn incr(request: Request<'_>) -> Parsed<'_> {
    Ok(write(Command::IncrBy { key: key(&request)?, delta: 1 }))
}

pub(super) fn decr(request: Request<'_>) -> Parsed<'_> {
    Ok(write(Command::IncrBy { key: key(&request)?, delta: -1 }))
}

pub(super) fn incrby(request: Request<'_>) -> Parsed<'_> {
    let delta = integer(request.arg(2))?;
    Ok(write(Command::IncrBy { key: key(&request)?, delta }))
}

pub(super) fn decrby(request: Request<'_>) -> Parsed<'_> {
    let delta = integer(request.arg(2))?;
    let delta = delta.checked_neg().ok_or(CommandError::Text("ERR decrement would overflow"))?;
    Ok(write(Command::IncrBy { key: key(&request)?, delta }))
}

pub(super) fn incrbyfloat(request: Request<'_>) -> Parsed<'_> {
    let delta = request.arg(2);
    if !is_float(delta) {
        return Ok(Verdict::error(CommandError::Text("ERR value is not a valid float")).on(key(&request)?));
    }
    Ok(write(Command::IncrByFloat { key: key(&request)?, delta }))
}

pub(super) fn lcs(request: Request<'_>) -> Parsed<'_> {
    let (mut length, mut runs, mut lengths, mut least) = (false, false, false, 0);
    let mut options = request.args(3);
    while let Some(option) = options.next() {
        match option {
            _ if is(option, "len") => length = true,
            _ if is(option, "idx") => runs = true,
            _ if is(option, "withmatchlen") => lengths = true,
            _ if is(option, "minmatchlen") && options.len() > 0 => {
                least = integer(options.next().unwrap_or_default())?;
            }
            _ => return Err(CommandError::Syntax),
        }
    }
    let answer = match (length, runs) {
        (true, true) => {
            let text = "ERR If you want both the length and indexes, please just use IDX.";
            return Err(CommandError::Text(text));
        }
        (true, _) => LcsAnswer::Length,
        (_, true) => LcsAnswer::Runs { least: u64::try_from(least).unwrap_or(0), lengths },
        _ => LcsAnswer::Text,
    };
    super::generic::two_keys(KeyedKind::Lcs(answer), request)
}

fn write(command: Command<'_>) -> Action<'_> {
    Action::Write(command)
}

/// Units of time that clients use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Unit {
    Seconds,
    Millis,
}

/// A time as an option gives it.
#[derive(Clone, Copy, Debug)]
struct Time<'a> {
    unit: Unit,
    absolute: bool,
    amount: &'a [u8],
}

impl Time<'_> {
    /// The time in milliseconds. Whether it lies too far in the future of the batch is seen when it is executed.
    fn expire(self, name: &'static str) -> Result<Expire, CommandError<'static>> {
        let invalid = CommandError::InvalidExpire(name);
        let amount = integer(self.amount)?;
        if amount <= 0 {
            return Err(invalid);
        }
        let millis = match self.unit {
            Unit::Seconds => amount.checked_mul(1000).ok_or(invalid)?,
            Unit::Millis => amount,
        };
        Ok(if self.absolute { Expire::At(millis) } else { Expire::In(millis) })
    }
}

/// The options of SET and GETEX. Of options that exclude each other the second is a syntax error; the same one may come
/// again, and the last one counts.
struct Options<'a> {
    when: SetWhen,
    get: bool,
    keep: bool,
    persist: bool,
    time: Option<Time<'a>>,
}

impl<'a> Options<'a> {
    fn parse(request: &Request<'a>, first: usize, set: bool) -> Result<Options<'a>, CommandError<'a>> {
        let mut options =
            Options { when: SetWhen::Always, get: false, keep: false, persist: false, time: None };
        let mut args = request.args(first);
        while let Some(option) = args.next() {
            if let Some((unit, absolute)) = time_option(option) {
                let other = options.time.is_some_and(|time| (time.unit, time.absolute) != (unit, absolute));
                let amount = args.next();
                let (Some(amount), false) = (amount, other || options.keep || options.persist) else {
                    return Err(CommandError::Syntax);
                };
                options.time = Some(Time { unit, absolute, amount });
            } else if set && is(option, "nx") && options.when != SetWhen::Present {
                options.when = SetWhen::Absent;
            } else if set && is(option, "xx") && options.when != SetWhen::Absent {
                options.when = SetWhen::Present;
            } else if set && is(option, "get") {
                options.get = true;
            } else if set && is(option, "keepttl") && options.time.is_none() {
                options.keep = true;
            } else if !set && is(option, "persist") && options.time.is_none() {
                options.persist = true;
            } else {
                return Err(CommandError::Syntax);
            }
        }
        Ok(options)
    }
}

fn time_option(option: &[u8]) -> Option<(Unit, bool)> {
    match option.len() {
        2 if is(option, "ex") => Some((Unit::Seconds, false)),
        2 if is(option, "px") => Some((Unit::Millis, false)),
        4 if is(option, "exat") => Some((Unit::Seconds, true)),
        4 if is(option, "pxat") => Some((Unit::Millis, true)),
        _ => None,
    }
}
