//! The string commands: declarations and parsers.

use pinion_protocol::resp::Request;
use pinion_state::operation::keyspace::{Comparison, SetIf};
use pinion_state::{Command, Expire, LcsAnswer, Read, SetWhen, is_float};

use crate::action::{Action, KeyedKind};
use crate::class::Class;
use crate::error::CommandError;
use crate::parse::{Parsed, integer, is, key};
use crate::table::{EMPTY, Keys, Spec};
use crate::verdict::{Absent, Verdict};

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
            notes: "With GET or a comparison, the command also reads the old value",
        }),
        group: "string",
        since: "1.0.0",
        summary: "Stores a string, optionally with a condition or an expiry",
        complexity: "One write. A condition, GET and KEEPTTL add one lookup",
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
        summary: "Reads a string",
        complexity: "One lookup",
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
        summary: "Reads several strings, with null for each missing one",
        complexity: "One lookup for each key",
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
        summary: "Stores several strings as one atomic step",
        complexity: "One write for each key",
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
        summary: "Stores several strings, or nothing if any name is taken",
        complexity: "One lookup and one write for each key",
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
        summary: "Stores a string unless the name is taken",
        complexity: "One lookup and one write",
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
        summary: "Stores a string that expires after some seconds",
        complexity: "One write",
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
        summary: "Stores a string that expires after some milliseconds",
        complexity: "One write",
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
        summary: "Exchanges a stored string for a new one",
        complexity: "One lookup and one write",
        deprecated: Some(("6.2.0", "`SET key value GET`")),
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
        summary: "Reads and removes a string as one atomic step",
        complexity: "One lookup and one write",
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
            notes: "The options write a new expiry",
        }),
        group: "string",
        since: "6.2.0",
        summary: "Reads a string, and can change or clear its expiry",
        complexity: "One lookup. A change of expiry rewrites the string",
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
        summary: "Extends a string at its end and returns the new length",
        complexity: "Divides a long string into pieces once, and rewrites those that change",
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
        summary: "Tells how many bytes a string has",
        complexity: "One lookup",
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
        summary: "Returns the bytes between two offsets of a string",
        complexity: "Reads the whole string, or only some pieces of a divided one",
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
        summary: "An older name for GETRANGE",
        complexity: "Reads the whole string, or only some pieces of a divided one",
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
        summary: "Compares two strings and returns the longest subsequence that both contain",
        complexity: "Grows with the product of the two lengths",
        parse: lcs,
        ..EMPTY
    },
    Spec {
        name: "setrange",
        class: Class::INFLATES,
        arity: 4,
        flags: "write denyoom",
        categories: "@write @string @slow",
        keys: Some(Keys { first: 1, last: 1, step: 1, flags: "RW update", notes: "" }),
        group: "string",
        since: "2.2.0",
        summary: "Writes bytes into a string, and fills any gap before them with zeros",
        complexity: "Divides a long string into pieces once, and rewrites those that change",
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
        summary: "Adds 1 to a counter",
        complexity: "One lookup and one write",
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
        summary: "Subtracts 1 from a counter",
        complexity: "One lookup and one write",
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
        summary: "Adds an integer to a counter",
        complexity: "One lookup and one write",
        parse: incrby,
        ..EMPTY
    },
    Spec {
        name: "incrbyfloat",
        class: Class::INFLATES,
        arity: 3,
        flags: "write denyoom fast",
        categories: "@write @string @fast",
        keys: Some(Keys { first: 1, last: 1, step: 1, flags: "RW access update", notes: "" }),
        group: "string",
        since: "2.6.0",
        summary: "Adds a floating-point number to a counter",
        complexity: "One lookup and one write",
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
        summary: "Subtracts an integer from a counter",
        complexity: "One lookup and one write",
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
    let expire = options.expire("set")?;
    if let Some((comparison, operand)) = options.comparison {
        return Ok(Action::operation(&SetIf { key, value, expire, get: options.get, comparison, operand }));
    }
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
pub(super) struct Options<'a> {
    pub when: SetWhen,
    pub comparison: Option<(Comparison, &'a [u8])>,
    pub get: bool,
    keep: bool,
    persist: bool,
    time: Option<Time<'a>>,
}

impl<'a> Options<'a> {
    /// The expiry that the command of this name gives a string.
    pub fn expire(&self, name: &'static str) -> Result<Expire, CommandError<'static>> {
        self.time.map_or(Ok(if self.keep { Expire::Keep } else { Expire::Clear }), |time| time.expire(name))
    }

    pub fn parse(request: &Request<'a>, first: usize, set: bool) -> Result<Options<'a>, CommandError<'a>> {
        let mut options = Options {
            when: SetWhen::Always,
            comparison: None,
            get: false,
            keep: false,
            persist: false,
            time: None,
        };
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
                let comparison = super::conditional::comparison(option).filter(|_| set);
                let repeats = |new: &Comparison| options.comparison.is_none_or(|(old, _)| old == *new);
                options.comparison =
                    Some(comparison.filter(repeats).zip(args.next()).ok_or(CommandError::Syntax)?);
            }
        }
        if options.comparison.is_some() && options.when != SetWhen::Always {
            return Err(CommandError::Syntax);
        }
        Ok(options)
    }
}

/// The unit of EX, PX, EXAT or PXAT, and whether its time is absolute.
pub(super) fn time_option(option: &[u8]) -> Option<(Unit, bool)> {
    match option.len() {
        2 if is(option, "ex") => Some((Unit::Seconds, false)),
        2 if is(option, "px") => Some((Unit::Millis, false)),
        4 if is(option, "exat") => Some((Unit::Seconds, true)),
        4 if is(option, "pxat") => Some((Unit::Millis, true)),
        _ => None,
    }
}
