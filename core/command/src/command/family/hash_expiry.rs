//! The commands on the deadlines of hash fields, with the syntax and the errors of Redis 7.4.

use pinion_shard::limits::FIELD_DEADLINE_MS_MAX;
use pinion_shard::operation::Sequence;
use pinion_shard::operation::hash::{Condition, HExpire, HPersist, HTtl};

use crate::command::parse::{Parsed, integer, is, key};
use crate::command::table::{EMPTY, Keys, Spec};
use crate::command::{Action, CommandError, Verdict};
use crate::protocol::resp::{Request, parse_i64};

const WRITE: Spec = Spec {
    arity: -6,
    flags: "write denyoom fast",
    categories: "@write @hash @fast",
    keys: Keys::only("RW update"),
    group: "hash",
    since: "7.4.0",
    complexity: "One lookup for each field",
    ..EMPTY
};

const READ: Spec = Spec {
    arity: -5,
    flags: "readonly fast",
    categories: "@read @hash @fast",
    keys: Keys::only("RO access"),
    ..WRITE
};

pub(super) const ROWS: &[Spec] = &[
    Spec {
        name: "hexpire",
        summary: "Makes fields of a hash expire after some seconds",
        parse: |request| hexpire("hexpire", 1_000, false, request),
        ..WRITE
    },
    Spec {
        name: "hpexpire",
        summary: "Makes fields of a hash expire after some milliseconds",
        parse: |request| hexpire("hpexpire", 1, false, request),
        ..WRITE
    },
    Spec {
        name: "hexpireat",
        summary: "Makes fields of a hash expire at a Unix time in seconds",
        parse: |request| hexpire("hexpireat", 1_000, true, request),
        ..WRITE
    },
    Spec {
        name: "hpexpireat",
        summary: "Makes fields of a hash expire at a Unix time in milliseconds",
        parse: |request| hexpire("hpexpireat", 1, true, request),
        ..WRITE
    },
    Spec {
        name: "hpersist",
        arity: -5,
        flags: "write fast",
        summary: "Stops fields of a hash from expiring",
        parse: hpersist,
        ..WRITE
    },
    Spec {
        name: "httl",
        summary: "Returns the seconds until fields of a hash expire",
        parse: |request| httl(false, false, request),
        ..READ
    },
    Spec {
        name: "hpttl",
        summary: "Returns the milliseconds until fields of a hash expire",
        parse: |request| httl(true, false, request),
        ..READ
    },
    Spec {
        name: "hexpiretime",
        summary: "Returns the Unix times in seconds at which fields of a hash expire",
        parse: |request| httl(false, true, request),
        ..READ
    },
    Spec {
        name: "hpexpiretime",
        summary: "Returns the Unix times in milliseconds at which fields of a hash expire",
        parse: |request| httl(true, true, request),
        ..READ
    },
];

const BAD_COUNT: &str = "ERR Number of fields must be a positive integer";

/// Checks that `FIELDS count` is at `index`, and that this many fields follow.
fn check_fields(
    request: &Request<'_>,
    index: usize,
    bad_count: &'static str,
) -> Result<(), CommandError<'static>> {
    if !is(request.arg(index), "fields") {
        return Err(CommandError::Text(
            "ERR Mandatory argument FIELDS is missing or not at the right position",
        ));
    }
    match parse_i64(request.arg(index + 1)).filter(|&count| count > 0) {
        None => Err(CommandError::Text(bad_count)),
        Some(count) if count.cast_unsigned() == (request.len() - index - 2) as u64 => Ok(()),
        Some(_) => {
            Err(CommandError::Text("ERR The `numfields` parameter must match the number of arguments"))
        }
    }
}

/// Returns the milliseconds, the condition and the index of the first field.
fn expiry_arguments(
    name: &'static str,
    unit_ms: u64,
    request: &Request<'_>,
) -> Result<(u64, Condition, usize), CommandError<'static>> {
    let time = u64::try_from(integer(request.arg(2))?)
        .map_err(|_| CommandError::Text("ERR invalid expire time, must be >= 0"))?;
    let millis = time.saturating_mul(unit_ms);
    if millis > FIELD_DEADLINE_MS_MAX {
        return Err(CommandError::InvalidExpire(name));
    }
    let conditions = [
        ("nx", Condition::Absent),
        ("xx", Condition::Present),
        ("gt", Condition::Later),
        ("lt", Condition::Earlier),
    ];
    let named = conditions.into_iter().find(|(word, _)| is(request.arg(3), word));
    let (condition, index) = named.map_or((Condition::Always, 3), |(_, condition)| (condition, 4));
    check_fields(request, index, "ERR Parameter `numFields` should be greater than 0")?;
    Ok((millis, condition, index + 2))
}

// Each parser leaves its errors to a `Verdict`, because Redis checks the type of the key first.

fn hexpire<'a>(name: &'static str, unit_ms: u64, absolute: bool, request: Request<'a>) -> Parsed<'a> {
    let (key, mut packed) = (key(&request)?, Vec::new());
    Ok(match expiry_arguments(name, unit_ms, &request) {
        Ok((millis, condition, first)) => {
            let fields = Sequence::pack(request.args(first), &mut packed);
            Action::operation(&HExpire { key, millis, absolute, condition, fields })
        }
        Err(error) => Verdict::error(error).on(key),
    })
}

fn hpersist(request: Request<'_>) -> Parsed<'_> {
    let (key, mut packed) = (key(&request)?, Vec::new());
    Ok(match check_fields(&request, 2, BAD_COUNT) {
        Ok(()) => Action::operation(&HPersist { key, fields: Sequence::pack(request.args(4), &mut packed) }),
        Err(error) => Verdict::error(error).on(key),
    })
}

fn httl(in_millis: bool, absolute: bool, request: Request<'_>) -> Parsed<'_> {
    let (key, mut packed) = (key(&request)?, Vec::new());
    Ok(match check_fields(&request, 2, BAD_COUNT) {
        Ok(()) => Action::operation(&HTtl {
            key,
            in_millis,
            absolute,
            fields: Sequence::pack(request.args(4), &mut packed),
        }),
        Err(error) => Verdict::error(error).on(key),
    })
}
