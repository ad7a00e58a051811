//! The hash commands: declarations and parsers. `pinion_state::operation::hash` executes them.

use pinion_protocol::resp::Request;
use pinion_state::operation::Sequence;
use pinion_state::operation::hash::{
    HDel, HExists, HGet, HGetAll, HIncrBy, HIncrByFloat, HLen, HMGet, HRandField, HScan, HScanFields, HSet,
    HSetNx, HStrLen,
};
use pinion_state::{is_finite_float, is_float};

use super::generic::{INVALID_CURSOR, ScanOptions, Scanned, scan_cursor};
use crate::action::Action;
use crate::class::Class;
use crate::error::CommandError;
use crate::parse::{Parsed, integer, is, key};
use crate::table::{EMPTY, Keys, Spec};
use crate::verdict::{Absent, Verdict};

pub(super) const ROWS: &[Spec] = &[
    Spec {
        name: "hset",
        class: Class::BOUNDED,
        arity: -4,
        flags: "write denyoom fast",
        categories: "@write @hash @fast",
        keys: Keys::only("RW update"),
        group: "hash",
        since: "2.0.0",
        summary: "Sets fields of a hash and returns how many are new",
        complexity: "One lookup for each field",
        parse: |request| hset("hset", request),
        ..EMPTY
    },
    Spec {
        name: "hmset",
        class: Class::BOUNDED,
        arity: -4,
        flags: "write denyoom fast",
        categories: "@write @hash @fast",
        deprecated: Some(("4.0.0", "`HSET`")),
        keys: Keys::only("RW update"),
        group: "hash",
        since: "2.0.0",
        summary: "Sets fields of a hash",
        complexity: "One lookup for each field",
        parse: |request| hset("hmset", request),
        ..EMPTY
    },
    Spec {
        name: "hsetnx",
        class: Class::BOUNDED,
        arity: 4,
        flags: "write denyoom fast",
        categories: "@write @hash @fast",
        keys: Keys::only("RW insert"),
        group: "hash",
        since: "2.0.0",
        summary: "Sets a field of a hash unless it exists",
        complexity: "One lookup",
        parse: hsetnx,
        ..EMPTY
    },
    Spec {
        name: "hdel",
        class: Class::BOUNDED,
        arity: -3,
        flags: "write fast",
        categories: "@write @hash @fast",
        keys: Keys::only("RW delete"),
        group: "hash",
        since: "2.0.0",
        summary: "Removes fields from a hash",
        complexity: "One lookup for each field",
        parse: hdel,
        ..EMPTY
    },
    Spec {
        name: "hincrby",
        class: Class::BOUNDED,
        arity: 4,
        flags: "write denyoom fast",
        categories: "@write @hash @fast",
        keys: Keys::only("RW access update"),
        group: "hash",
        since: "2.0.0",
        summary: "Adds an integer to a field of a hash",
        complexity: "One lookup",
        parse: hincrby,
        ..EMPTY
    },
    Spec {
        name: "hincrbyfloat",
        class: Class::BOUNDED.and(Class::INFLATES),
        arity: 4,
        flags: "write denyoom fast",
        categories: "@write @hash @fast",
        keys: Keys::only("RW access update"),
        group: "hash",
        since: "2.6.0",
        summary: "Adds a floating-point number to a field of a hash",
        complexity: "One lookup",
        parse: hincrbyfloat,
        ..EMPTY
    },
    Spec {
        name: "hget",
        arity: 3,
        flags: "readonly fast",
        categories: "@read @hash @fast",
        keys: Keys::only("RO access"),
        group: "hash",
        since: "2.0.0",
        summary: "Returns one field of a hash",
        complexity: "One lookup",
        parse: |request| Ok(Action::operation(&HGet { key: key(&request)?, field: request.arg(2) })),
        ..EMPTY
    },
    Spec {
        name: "hmget",
        arity: -3,
        flags: "readonly fast",
        categories: "@read @hash @fast",
        keys: Keys::only("RO access"),
        group: "hash",
        since: "2.0.0",
        summary: "Returns several fields of a hash",
        complexity: "One lookup for each field",
        parse: hmget,
        ..EMPTY
    },
    Spec {
        name: "hexists",
        arity: 3,
        flags: "readonly fast",
        categories: "@read @hash @fast",
        keys: Keys::only("RO"),
        group: "hash",
        since: "2.0.0",
        summary: "Tells whether a hash has a field",
        complexity: "One lookup",
        parse: |request| Ok(Action::operation(&HExists { key: key(&request)?, field: request.arg(2) })),
        ..EMPTY
    },
    Spec {
        name: "hstrlen",
        arity: 3,
        flags: "readonly fast",
        categories: "@read @hash @fast",
        keys: Keys::only("RO"),
        group: "hash",
        since: "3.2.0",
        summary: "Tells how many bytes a field's value has",
        complexity: "One lookup",
        parse: |request| Ok(Action::operation(&HStrLen { key: key(&request)?, field: request.arg(2) })),
        ..EMPTY
    },
    Spec {
        name: "hlen",
        arity: 2,
        flags: "readonly fast",
        categories: "@read @hash @fast",
        keys: Keys::only("RO"),
        group: "hash",
        since: "2.0.0",
        summary: "Returns how many fields a hash has",
        complexity: "One lookup",
        parse: |request| Ok(Action::operation(&HLen { key: key(&request)? })),
        ..EMPTY
    },
    Spec {
        name: "hkeys",
        arity: 2,
        flags: "readonly",
        categories: "@read @hash @slow",
        tips: "nondeterministic_output_order",
        keys: Keys::only("RO access"),
        group: "hash",
        since: "2.0.0",
        summary: "Returns every field name of a hash",
        complexity: "Reads the whole hash",
        parse: |request| Ok(Action::operation(&HGetAll { key: key(&request)?, fields: true, values: false })),
        ..EMPTY
    },
    Spec {
        name: "hvals",
        arity: 2,
        flags: "readonly",
        categories: "@read @hash @slow",
        tips: "nondeterministic_output_order",
        keys: Keys::only("RO access"),
        group: "hash",
        since: "2.0.0",
        summary: "Returns every value of a hash",
        complexity: "Reads the whole hash",
        parse: |request| Ok(Action::operation(&HGetAll { key: key(&request)?, fields: false, values: true })),
        ..EMPTY
    },
    Spec {
        name: "hgetall",
        arity: 2,
        flags: "readonly",
        categories: "@read @hash @slow",
        tips: "nondeterministic_output_order",
        keys: Keys::only("RO access"),
        group: "hash",
        since: "2.0.0",
        summary: "Returns every field name and value of a hash",
        complexity: "Reads the whole hash",
        parse: |request| Ok(Action::operation(&HGetAll { key: key(&request)?, fields: true, values: true })),
        ..EMPTY
    },
    Spec {
        name: "hscan",
        arity: -3,
        flags: "readonly",
        categories: "@read @hash @slow",
        tips: "nondeterministic_output",
        keys: Keys::only("RO access"),
        group: "hash",
        since: "2.8.0",
        summary: "Returns the next page of the fields of a hash",
        complexity: "Reads about COUNT fields",
        parse: hscan,
        ..EMPTY
    },
    Spec {
        name: "hrandfield",
        arity: -2,
        flags: "readonly",
        categories: "@read @hash @slow",
        tips: "nondeterministic_output",
        keys: Keys::only("RO access"),
        group: "hash",
        since: "6.2.0",
        summary: "Returns random fields of a hash",
        complexity: "Grows with the number of fields that are asked for",
        parse: hrandfield,
        ..EMPTY
    },
];

fn hset<'a>(name: &'static str, request: Request<'a>) -> Parsed<'a> {
    if !request.len().is_multiple_of(2) {
        return Err(CommandError::Arity(name));
    }
    let fields = request.args(2).step_by(2);
    let mut packed = Vec::new();
    let pairs = Sequence::pack(fields.zip(request.args(3).step_by(2)), &mut packed);
    Ok(Action::operation(&HSet { key: key(&request)?, pairs, replies_ok: name == "hmset" }))
}

fn hsetnx(request: Request<'_>) -> Parsed<'_> {
    let (field, value) = (request.arg(2), request.arg(3));
    Ok(Action::operation(&HSetNx { key: key(&request)?, field, value }))
}

fn hdel(request: Request<'_>) -> Parsed<'_> {
    Ok(Action::operation(&HDel {
        key: key(&request)?,
        fields: Sequence::pack(request.args(2), &mut Vec::new()),
    }))
}

fn hmget(request: Request<'_>) -> Parsed<'_> {
    Ok(Action::operation(&HMGet {
        key: key(&request)?,
        fields: Sequence::pack(request.args(2), &mut Vec::new()),
    }))
}

fn hincrby(request: Request<'_>) -> Parsed<'_> {
    let delta = integer(request.arg(3))?;
    Ok(Action::operation(&HIncrBy { key: key(&request)?, field: request.arg(2), delta }))
}

fn hincrbyfloat(request: Request<'_>) -> Parsed<'_> {
    let delta = request.arg(3);
    if !is_finite_float(delta) {
        let text =
            if is_float(delta) { "ERR value is NaN or Infinity" } else { "ERR value is not a valid float" };
        return Err(CommandError::Text(text));
    }
    Ok(Action::operation(&HIncrByFloat { key: key(&request)?, field: request.arg(2), delta }))
}

fn hscan(request: Request<'_>) -> Parsed<'_> {
    let (key, cursor) = (key(&request)?, scan_cursor(request.arg(2)).ok_or(INVALID_CURSOR)?);
    Ok(match ScanOptions::parse(&request, 3, Scanned::Fields) {
        Ok(ScanOptions { count, pattern, omits_values: true, .. }) => {
            Action::operation(&HScanFields { key, cursor, count: count.into(), pattern })
        }
        Ok(ScanOptions { count, pattern, .. }) => {
            Action::operation(&HScan { key, cursor, count: count.into(), pattern })
        }
        // Redis looks at the options only if the key holds a hash.
        Err(present) => Verdict { present, absent: Absent::EmptyPage }.on(key),
    })
}

/// Parses a count whose sign chooses a mode, such as that of HRANDFIELD or LREM.
pub(super) fn sample_count(text: &[u8]) -> Result<i64, CommandError<'static>> {
    match integer(text)? {
        i64::MIN => Err(CommandError::Text(
            "ERR value is out of range, value must between -9223372036854775807 and 9223372036854775807",
        )),
        count => Ok(count),
    }
}

/// Parses the count of HRANDFIELD or ZRANDMEMBER, and whether the option `with_values` follows it.
pub(super) fn sample_options(
    request: &Request<'_>,
    with_values: &str,
) -> Result<(Option<i64>, bool), CommandError<'static>> {
    let count = request.get(2).map(sample_count).transpose()?;
    let values = request.len() == 4 && is(request.arg(3), with_values);
    if request.len() > 3 && !values {
        return Err(CommandError::Syntax);
    }
    if values && count.is_some_and(|count| count.abs() > i64::MAX / 2) {
        return Err(CommandError::Text("ERR value is out of range"));
    }
    Ok((count, values))
}

fn hrandfield(request: Request<'_>) -> Parsed<'_> {
    let (count, values) = sample_options(&request, "withvalues")?;
    Ok(Action::operation(&HRandField { key: key(&request)?, count, values }))
}
