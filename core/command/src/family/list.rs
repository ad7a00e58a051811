//! The list commands: declarations and parsers. `pinion_state::operation::list` executes them.

use pinion_protocol::resp::{Request, parse_i64};
use pinion_state::Key;
use pinion_state::operation::Sequence;
use pinion_state::operation::list::{
    End, LIndex, LInsert, LLen, LMPop, LMove, LPos, LRange, LRem, LSet, LTrim, Pop, Push,
};

use super::hash::sample_count;
use crate::action::Action;
use crate::class::Class;
use crate::error::CommandError;
use crate::movable::{KeySpec, Movable, counted_keys};
use crate::parse::{Parsed, integer, is, key, key_at};
use crate::table::{EMPTY, Keys, Spec};
use crate::verdict::{Absent, Verdict};

/// How a command uses a list that it pops from.
pub(super) const POPPED: &str = "RW access delete";
/// The source and the destination of a move.
pub(super) const MOVE_KEYS: Option<Keys> =
    Some(Keys { first: 1, last: 2, step: 1, flags: POPPED, notes: "" });

pub(super) const ROWS: &[Spec] = &[
    Spec {
        name: "lpush",
        class: Class::BOUNDED,
        arity: -3,
        flags: "write denyoom fast",
        categories: "@write @list @fast",
        keys: Keys::only("RW insert"),
        group: "list",
        since: "1.0.0",
        summary: "Adds elements at the head of a list",
        complexity: "Grows with the number of elements that are added",
        parse: |request| push(request, End::Left, false),
        ..EMPTY
    },
    Spec {
        name: "rpush",
        class: Class::BOUNDED,
        arity: -3,
        flags: "write denyoom fast",
        categories: "@write @list @fast",
        keys: Keys::only("RW insert"),
        group: "list",
        since: "1.0.0",
        summary: "Adds elements at the tail of a list",
        complexity: "Grows with the number of elements that are added",
        parse: |request| push(request, End::Right, false),
        ..EMPTY
    },
    Spec {
        name: "lpushx",
        class: Class::BOUNDED,
        arity: -3,
        flags: "write denyoom fast",
        categories: "@write @list @fast",
        keys: Keys::only("RW insert"),
        group: "list",
        since: "2.2.0",
        summary: "Adds elements at the head of an existing list",
        complexity: "Grows with the number of elements that are added",
        parse: |request| push(request, End::Left, true),
        ..EMPTY
    },
    Spec {
        name: "rpushx",
        class: Class::BOUNDED,
        arity: -3,
        flags: "write denyoom fast",
        categories: "@write @list @fast",
        keys: Keys::only("RW insert"),
        group: "list",
        since: "2.2.0",
        summary: "Adds elements at the tail of an existing list",
        complexity: "Grows with the number of elements that are added",
        parse: |request| push(request, End::Right, true),
        ..EMPTY
    },
    Spec {
        name: "lpop",
        class: Class::POPS.and(Class::BOUNDED),
        arity: -2,
        flags: "write fast",
        categories: "@write @list @fast",
        keys: Keys::only(POPPED),
        group: "list",
        since: "1.0.0",
        summary: "Takes elements from the head of a list",
        complexity: "Grows with the number of elements that are returned",
        parse: |request| pop("lpop", request, End::Left),
        ..EMPTY
    },
    Spec {
        name: "rpop",
        class: Class::POPS.and(Class::BOUNDED),
        arity: -2,
        flags: "write fast",
        categories: "@write @list @fast",
        keys: Keys::only(POPPED),
        group: "list",
        since: "1.0.0",
        summary: "Takes elements from the tail of a list",
        complexity: "Grows with the number of elements that are returned",
        parse: |request| pop("rpop", request, End::Right),
        ..EMPTY
    },
    Spec {
        name: "lmpop",
        class: Class::POPS.and(Class::BOUNDED),
        arity: -4,
        flags: "write movablekeys",
        categories: "@write @list @slow",
        movable: Some(Movable {
            specs: &[KeySpec::counted(1, POPPED)],
            find: |request| counted_keys(request, 1, POPPED),
        }),
        group: "list",
        since: "7.0.0",
        summary: "Takes elements from the first of several lists that exists",
        complexity: "One lookup for each key, plus the elements that are returned",
        parse: lmpop,
        ..EMPTY
    },
    Spec {
        name: "lmove",
        class: Class::TAKES.and(Class::CHEAP).and(Class::BOUNDED).and(Class::INFLATES),
        arity: 5,
        flags: "write denyoom",
        categories: "@write @list @slow",
        keys: MOVE_KEYS,
        second_key: Some("RW insert"),
        group: "list",
        since: "6.2.0",
        summary: "Moves an element between the chosen ends of two lists",
        complexity: "One pop and one push",
        parse: |request| Ok(Action::operation(&lmove(&request)?)),
        ..EMPTY
    },
    Spec {
        name: "rpoplpush",
        class: Class::TAKES.and(Class::CHEAP).and(Class::BOUNDED).and(Class::INFLATES),
        arity: 3,
        flags: "write denyoom",
        categories: "@write @list @slow",
        deprecated: Some(("6.2.0", "`LMOVE source destination RIGHT LEFT`")),
        keys: MOVE_KEYS,
        second_key: Some("RW insert"),
        group: "list",
        since: "1.2.0",
        summary: "Moves the tail of one list to the head of another",
        complexity: "One pop and one push",
        parse: |request| Ok(Action::operation(&rpoplpush(&request)?)),
        ..EMPTY
    },
    Spec {
        name: "lset",
        class: Class::BOUNDED,
        arity: 4,
        flags: "write denyoom",
        categories: "@write @list @slow",
        keys: Keys::only("RW update"),
        group: "list",
        since: "1.0.0",
        summary: "Replaces the element at an index of a list",
        complexity: "Logarithmic in the length of the list",
        parse: lset,
        ..EMPTY
    },
    Spec {
        name: "linsert",
        arity: 5,
        flags: "write denyoom",
        categories: "@write @list @slow",
        keys: Keys::only("RW insert"),
        group: "list",
        since: "2.2.0",
        summary: "Adds an element next to another one in a list",
        complexity: "Grows with the number of elements that are searched",
        parse: linsert,
        ..EMPTY
    },
    Spec {
        name: "lrem",
        arity: 4,
        flags: "write",
        categories: "@write @list @slow",
        keys: Keys::only("RW delete"),
        group: "list",
        since: "1.0.0",
        summary: "Removes occurrences of an element from a list",
        complexity: "Grows with the number of elements that are searched",
        parse: lrem,
        ..EMPTY
    },
    Spec {
        name: "ltrim",
        arity: 4,
        flags: "write",
        categories: "@write @list @slow",
        keys: Keys::only("RW delete"),
        group: "list",
        since: "1.0.0",
        summary: "Keeps only a range of a list",
        complexity: "Grows with the number of elements that are removed",
        parse: ltrim,
        ..EMPTY
    },
    Spec {
        name: "llen",
        arity: 2,
        flags: "readonly fast",
        categories: "@read @list @fast",
        keys: Keys::only("RO"),
        group: "list",
        since: "1.0.0",
        summary: "Returns how many elements a list has",
        complexity: "One lookup",
        parse: |request| Ok(Action::operation(&LLen { key: key(&request)? })),
        ..EMPTY
    },
    Spec {
        name: "lindex",
        arity: 3,
        flags: "readonly",
        categories: "@read @list @slow",
        keys: Keys::only("RO access"),
        group: "list",
        since: "1.0.0",
        summary: "Returns the element at an index of a list",
        complexity: "Logarithmic in the length of the list",
        parse: lindex,
        ..EMPTY
    },
    Spec {
        name: "lrange",
        arity: 4,
        flags: "readonly",
        categories: "@read @list @slow",
        keys: Keys::only("RO access"),
        group: "list",
        since: "1.0.0",
        summary: "Returns the elements between two indexes of a list",
        complexity: "Logarithmic in the length of the list, plus the elements that are returned",
        parse: lrange,
        ..EMPTY
    },
    Spec {
        name: "lpos",
        arity: -3,
        flags: "readonly",
        categories: "@read @list @slow",
        keys: Keys::only("RO access"),
        group: "list",
        since: "6.0.6",
        summary: "Returns the indexes at which a list has an element",
        complexity: "Grows with the number of elements that are searched",
        parse: lpos,
        ..EMPTY
    },
];

/// Parses LEFT or RIGHT.
pub(super) fn end(word: &[u8]) -> Result<End, CommandError<'static>> {
    either(word, "left", "right")
}

fn either(word: &[u8], left: &str, right: &str) -> Result<End, CommandError<'static>> {
    match word {
        _ if is(word, left) => Ok(End::Left),
        _ if is(word, right) => Ok(End::Right),
        _ => Err(CommandError::Syntax),
    }
}

/// Parses an integer of at least `min`. Anything else fails with the text `error`.
fn at_least(min: u64, word: &[u8], error: &'static str) -> Result<u64, CommandError<'static>> {
    let number = parse_i64(word).and_then(|number| u64::try_from(number).ok());
    number.filter(|&number| number >= min).ok_or(CommandError::Text(error))
}

fn push(request: Request<'_>, end: End, only_existing: bool) -> Parsed<'_> {
    let mut packed = Vec::new();
    let elements = Sequence::pack(request.args(2), &mut packed);
    Ok(Action::operation(&Push { key: key(&request)?, end, only_existing, elements }))
}

fn pop<'a>(name: &'static str, request: Request<'a>, end: End) -> Parsed<'a> {
    if request.len() > 3 {
        return Err(CommandError::Arity(name));
    }
    let count = request.get(2).map(|word| at_least(0, word, "ERR value is out of range, must be positive"));
    Ok(Action::operation(&Pop { count: count.transpose()?, key: key(&request)?, end }))
}

/// Parses `numkeys key... side [COUNT count]` from argument `at` on. Returns the keys, the side and the
/// count. The request must have at least three arguments from there.
pub(super) fn multi_pop<'a, Side>(
    request: &Request<'a>,
    at: usize,
    side: fn(&[u8]) -> Result<Side, CommandError<'static>>,
) -> Result<(Vec<Key<'a>>, Side, u64), CommandError<'a>> {
    let side_at = at + 1 + at_least(1, request.arg(at), "ERR numkeys should be greater than 0")? as usize;
    let side = side(request.get(side_at).ok_or(CommandError::Syntax)?)?;
    let count = match (request.get(side_at + 1), request.get(side_at + 2)) {
        (None, _) => 1,
        (Some(option), Some(count)) if is(option, "count") => {
            at_least(1, count, "ERR count should be greater than 0")?
        }
        _ => return Err(CommandError::Syntax),
    };
    if request.len() > side_at + 3 {
        return Err(CommandError::Syntax);
    }
    Ok(((at + 1..side_at).map(|at| key_at(request, at)).collect::<Result<_, _>>()?, side, count))
}

fn lmpop(request: Request<'_>) -> Parsed<'_> {
    let (keys, end, count) = multi_pop(&request, 1, end)?;
    Ok(Action::operation(&LMPop { keys: Sequence::pack(keys, &mut Vec::new()), end, count }))
}

/// Parses the first four arguments of LMOVE or BLMOVE.
pub(super) fn lmove<'a>(request: &Request<'a>) -> Result<LMove<'a>, CommandError<'a>> {
    Ok(LMove { from: end(request.arg(3))?, to: end(request.arg(4))?, ..rpoplpush(request)? })
}

/// Parses the first two arguments of RPOPLPUSH or BRPOPLPUSH.
pub(super) fn rpoplpush<'a>(request: &Request<'a>) -> Result<LMove<'a>, CommandError<'a>> {
    Ok(LMove { source: key(request)?, target: key_at(request, 2)?, from: End::Right, to: End::Left })
}

fn lset(request: Request<'_>) -> Parsed<'_> {
    let (key, absent) = (key(&request)?, Absent::Error(CommandError::Text("ERR no such key")));
    Ok(match parse_i64(request.arg(2)) {
        Some(index) => Action::operation(&LSet { key, index, element: request.arg(3) }),
        // Redis looks at the index only if the key holds a list.
        None => Verdict { present: CommandError::NotAnInteger, absent }.on(key),
    })
}

fn lindex(request: Request<'_>) -> Parsed<'_> {
    let key = key(&request)?;
    Ok(match parse_i64(request.arg(2)) {
        Some(index) => Action::operation(&LIndex { key, index }),
        None => Verdict { present: CommandError::NotAnInteger, absent: Absent::Nil }.on(key),
    })
}

fn linsert(request: Request<'_>) -> Parsed<'_> {
    let (side, pivot, element) = (either(request.arg(2), "before", "after")?, request.arg(3), request.arg(4));
    Ok(Action::operation(&LInsert { key: key(&request)?, side, pivot, element }))
}

fn lrem(request: Request<'_>) -> Parsed<'_> {
    let (count, element) = (sample_count(request.arg(2))?, request.arg(3));
    Ok(Action::operation(&LRem { key: key(&request)?, count, element }))
}

fn ltrim(request: Request<'_>) -> Parsed<'_> {
    let (start, stop) = (integer(request.arg(2))?, integer(request.arg(3))?);
    Ok(Action::operation(&LTrim { key: key(&request)?, start, stop }))
}

fn lrange(request: Request<'_>) -> Parsed<'_> {
    let (start, stop) = (integer(request.arg(2))?, integer(request.arg(3))?);
    Ok(Action::operation(&LRange { key: key(&request)?, start, stop }))
}

fn lpos(request: Request<'_>) -> Parsed<'_> {
    const ZERO_RANK: &str = "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... \
                             or use negative to start from the end of the list";
    let (mut rank, mut count, mut max_len) = (1, None, 0);
    for at in (3..request.len()).step_by(2) {
        let value = request.get(at + 1).ok_or(CommandError::Syntax)?;
        match request.arg(at) {
            option if is(option, "rank") => {
                rank = Some(sample_count(value)?)
                    .filter(|&rank| rank != 0)
                    .ok_or(CommandError::Text(ZERO_RANK))?;
            }
            option if is(option, "count") => count = Some(at_least(0, value, "ERR COUNT can't be negative")?),
            option if is(option, "maxlen") => max_len = at_least(0, value, "ERR MAXLEN can't be negative")?,
            _ => return Err(CommandError::Syntax),
        }
    }
    let (from, skip) = (if rank < 0 { End::Right } else { End::Left }, rank.unsigned_abs() - 1);
    Ok(Action::operation(&LPos { key: key(&request)?, element: request.arg(2), from, skip, count, max_len }))
}
