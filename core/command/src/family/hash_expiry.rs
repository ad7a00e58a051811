//! The commands on the deadlines of hash fields, and HGETDEL.

use pinion_protocol::resp::{Request, parse_i64};
use pinion_state::limits::FIELD_DEADLINE_MS_MAX;
use pinion_state::operation::Sequence;
use pinion_state::operation::hash::{Condition, HExpire, HGetDel, HGetEx, HPersist, HSetEx, HTtl};
use pinion_state::{Expire, SetWhen};

use super::string::{Unit, time_option};
use crate::action::Action;
use crate::class::Class;
use crate::error::CommandError;
use crate::parse::{Parsed, integer, is, key};
use crate::table::{EMPTY, Keys, Spec};
use crate::verdict::Verdict;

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

const READ_AND_WRITE: Spec =
    Spec { arity: -5, flags: "write fast", keys: Keys::only("RW access update"), since: "8.0.0", ..WRITE };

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
    Spec {
        name: "hgetdel",
        class: Class::TAKES,
        keys: Keys::only("RW access delete"),
        summary: "Reads and removes fields of a hash as one atomic step",
        parse: hgetdel,
        ..READ_AND_WRITE
    },
    Spec {
        name: "hgetex",
        class: Class::TAKES,
        summary: "Reads fields of a hash, and can change or clear their expiry",
        parse: hgetex,
        ..READ_AND_WRITE
    },
    Spec {
        name: "hsetex",
        class: Class::BOUNDED,
        since: "8.0.0",
        summary: "Writes fields of a hash, optionally with a condition or an expiry",
        parse: hsetex,
        ..WRITE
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

fn millis(name: &'static str, unit_ms: u64, time: &[u8]) -> Result<u64, CommandError<'static>> {
    let time = u64::try_from(integer(time)?)
        .map_err(|_| CommandError::Text("ERR invalid expire time, must be >= 0"))?;
    Some(time.saturating_mul(unit_ms))
        .filter(|ms| *ms <= FIELD_DEADLINE_MS_MAX)
        .ok_or(CommandError::InvalidExpire(name))
}

/// Returns the milliseconds, the condition and the index of the first field.
fn expiry_arguments(
    name: &'static str,
    unit_ms: u64,
    request: &Request<'_>,
) -> Result<(u64, Condition, usize), CommandError<'static>> {
    let millis = millis(name, unit_ms, request.arg(2))?;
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

// These parsers leave their errors to a `Verdict`, because Redis checks the type of the key first.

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

fn hgetdel(request: Request<'_>) -> Parsed<'_> {
    let (key, mut packed) = (key(&request)?, Vec::new());
    Ok(match check_fields(&request, 2, BAD_COUNT) {
        Ok(()) => Action::operation(&HGetDel { key, fields: Sequence::pack(request.args(4), &mut packed) }),
        Err(error) => Verdict::error(error).on(key),
    })
}

/// The arguments of HGETEX and HSETEX. Options may precede and follow the fields.
struct FieldOptions {
    when: SetWhen,
    expire: Option<Expire>,
    /// The indexes of the fields, and of their values.
    fields: std::ops::Range<usize>,
}

impl FieldOptions {
    fn parse<'a>(request: &Request<'a>, sets: bool) -> Result<Self, CommandError<'a>> {
        let (name, (word, without_time)) =
            if sets { ("hsetex", ("keepttl", Expire::Keep)) } else { ("hgetex", ("persist", Expire::Clear)) };
        let (mut options, mut at) = (Self { when: SetWhen::Always, expire: None, fields: 0..0 }, 2);
        while let Some(option) = request.get(at) {
            let time = time_option(option);
            at += 1;
            if is(option, "fields") && options.fields.is_empty() {
                let count = request
                    .get(at)
                    .and_then(parse_i64)
                    .filter(|count| (1..=i64::from(i32::MAX)).contains(count));
                let count = count.ok_or(CommandError::Text("ERR invalid number of fields"))? as usize;
                options.fields = at + 1..at + 1 + (count << usize::from(sets));
                at = Some(options.fields.end)
                    .filter(|end| *end <= request.len())
                    .ok_or(CommandError::Text("ERR wrong number of arguments"))?;
            } else if options.expire.is_some() && (time.is_some() || is(option, word)) {
                return Err(CommandError::Text(match sets {
                    true => "ERR Only one of EX, PX, EXAT, PXAT or KEEPTTL arguments can be specified",
                    false => "ERR Only one of EX, PX, EXAT, PXAT or PERSIST arguments can be specified",
                }));
            } else if let Some((unit, absolute)) = time {
                let time = request.get(at).ok_or(CommandError::Text("ERR missing expire time"))?;
                let millis = millis(name, if unit == Unit::Seconds { 1_000 } else { 1 }, time)?.cast_signed();
                (options.expire, at) =
                    (Some(if absolute { Expire::At(millis) } else { Expire::In(millis) }), at + 1);
            } else if is(option, word) {
                options.expire = Some(without_time);
            } else if sets && (is(option, "fnx") || is(option, "fxx")) {
                let when = if is(option, "fnx") { SetWhen::Absent } else { SetWhen::Present };
                if std::mem::replace(&mut options.when, when) != SetWhen::Always {
                    return Err(CommandError::Text("ERR Only one of FXX or FNX arguments can be specified"));
                }
            } else {
                return Err(CommandError::Quoting("ERR unknown argument: ", option, ""));
            }
        }
        if options.fields.is_empty() {
            Err(CommandError::Text("ERR missing FIELDS argument"))
        } else {
            Ok(options)
        }
    }
}

fn hgetex(request: Request<'_>) -> Parsed<'_> {
    let (FieldOptions { expire, fields, .. }, mut packed) =
        (FieldOptions::parse(&request, false)?, Vec::new());
    let fields = Sequence::pack(fields.map(|at| request.arg(at)), &mut packed);
    Ok(Action::operation(&HGetEx { key: key(&request)?, expire: expire.unwrap_or(Expire::Keep), fields }))
}

fn hsetex(request: Request<'_>) -> Parsed<'_> {
    let (FieldOptions { when, expire, fields }, mut packed) =
        (FieldOptions::parse(&request, true)?, Vec::new());
    let pairs =
        Sequence::pack(fields.step_by(2).map(|at| (request.arg(at), request.arg(at + 1))), &mut packed);
    Ok(Action::operation(&HSetEx {
        key: key(&request)?,
        when,
        expire: expire.unwrap_or(Expire::Clear),
        pairs,
    }))
}
