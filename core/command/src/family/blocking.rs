//! The blocking commands on lists and sorted sets.

use pinion_protocol::resp::{Request, parse_i64};
use pinion_state::Key;
use pinion_state::operation::Sequence;
use pinion_state::operation::blocking::{BLMPop, BLMove, BZMPop};
use pinion_state::operation::list::{End, LMove};
use pinion_state::operation::sorted_set::parse_score;

use super::list::{MOVE_KEYS, POPPED, end, lmove, multi_pop, rpoplpush};
use crate::action::Action;
use crate::blocking::Awaited;
use crate::class::Class;
use crate::error::CommandError;
use crate::movable::{KeySpec, Movable, counted_keys};
use crate::parse::{Parsed, is, key_at};
use crate::table::{EMPTY, Keys, Spec};

/// All arguments but the timeout.
const WAITED_KEYS: Option<Keys> = Some(Keys { first: 1, last: -2, step: 1, flags: POPPED, notes: "" });
/// The keys that follow the timeout and their number.
const COUNTED_KEYS: Option<Movable> =
    Some(Movable { specs: &[KeySpec::counted(2, POPPED)], find: |request| counted_keys(request, 2, POPPED) });

pub(super) const ROWS: &[Spec] = &[
    Spec {
        name: "blpop",
        class: Class::TAKES,
        arity: -3,
        flags: "write noscript blocking",
        categories: "@write @list @slow @blocking",
        keys: WAITED_KEYS,
        group: "list",
        since: "2.0.0",
        summary: "Takes the head of the first list that exists, or waits for one",
        complexity: "One lookup for each key, plus what is taken",
        parse: |request| list_pop(request, End::Left),
        ..EMPTY
    },
    Spec {
        name: "brpop",
        class: Class::TAKES,
        arity: -3,
        flags: "write noscript blocking",
        categories: "@write @list @slow @blocking",
        keys: WAITED_KEYS,
        group: "list",
        since: "2.0.0",
        summary: "Takes the tail of the first list that exists, or waits for one",
        complexity: "One lookup for each key, plus what is taken",
        parse: |request| list_pop(request, End::Right),
        ..EMPTY
    },
    Spec {
        name: "blmpop",
        class: Class::POPS,
        arity: -5,
        flags: "write blocking movablekeys",
        categories: "@write @list @slow @blocking",
        movable: COUNTED_KEYS,
        group: "list",
        since: "7.0.0",
        summary: "Takes elements from the first list that exists, or waits for one",
        complexity: "One lookup for each key, plus what is taken",
        parse: blmpop,
        ..EMPTY
    },
    Spec {
        name: "blmove",
        class: Class::INFLATES.and(Class::TAKES),
        arity: 6,
        flags: "write denyoom noscript blocking",
        categories: "@write @list @slow @blocking",
        keys: MOVE_KEYS,
        second_key: Some("RW insert"),
        group: "list",
        since: "6.2.0",
        summary: "Moves an element between lists, or waits until the source exists",
        complexity: "One pop and one push",
        parse: |request| list_move(&request, lmove(&request)?, request.arg(5)),
        ..EMPTY
    },
    Spec {
        name: "brpoplpush",
        class: Class::TAKES.and(Class::INFLATES),
        arity: 4,
        flags: "write denyoom noscript blocking",
        categories: "@write @list @slow @blocking",
        deprecated: Some(("6.2.0", "`BLMOVE source destination RIGHT LEFT timeout`")),
        keys: MOVE_KEYS,
        second_key: Some("RW insert"),
        group: "list",
        since: "2.2.0",
        summary: "Moves the tail of one list to the head of another, or waits until the source exists",
        complexity: "One pop and one push",
        parse: |request| list_move(&request, rpoplpush(&request)?, request.arg(3)),
        ..EMPTY
    },
    Spec {
        name: "bzpopmin",
        class: Class::TAKES,
        arity: -3,
        flags: "write noscript blocking fast",
        categories: "@write @sortedset @fast @blocking",
        keys: WAITED_KEYS,
        group: "sorted-set",
        since: "5.0.0",
        summary: "Takes the lowest member of the first sorted set that exists, or waits for one",
        complexity: "One lookup for each key, plus what is taken",
        parse: |request| sorted_set_pop(request, false),
        ..EMPTY
    },
    Spec {
        name: "bzpopmax",
        class: Class::TAKES,
        arity: -3,
        flags: "write noscript blocking fast",
        categories: "@write @sortedset @fast @blocking",
        keys: WAITED_KEYS,
        group: "sorted-set",
        since: "5.0.0",
        summary: "Takes the highest member of the first sorted set that exists, or waits for one",
        complexity: "One lookup for each key, plus what is taken",
        parse: |request| sorted_set_pop(request, true),
        ..EMPTY
    },
    Spec {
        name: "bzmpop",
        class: Class::POPS,
        arity: -5,
        flags: "write blocking movablekeys",
        categories: "@write @sortedset @slow @blocking",
        movable: COUNTED_KEYS,
        group: "sorted-set",
        since: "7.0.0",
        summary: "Takes members from the first sorted set that exists, or waits for one",
        complexity: "One lookup for each key, plus what is taken",
        parse: bzmpop,
        ..EMPTY
    },
];

/// Converts a timeout in seconds to milliseconds, rounding up.
fn timeout_ms(word: &[u8]) -> Result<u64, CommandError<'static>> {
    // Near the limit, a float cannot tell whole numbers apart.
    if let Some(millis) = parse_i64(word).and_then(|seconds| u64::try_from(seconds.checked_mul(1_000)?).ok())
    {
        return Ok(millis);
    }
    let seconds =
        parse_score(word).ok_or(CommandError::Text("ERR timeout is not a float or out of range"))?;
    let millis = seconds * 1_000.0;
    if millis >= i64::MAX as f64 {
        return Err(CommandError::Text("ERR timeout is out of range"));
    }
    if millis < -1.0 {
        return Err(CommandError::Text("ERR timeout is negative"));
    }
    Ok(millis.ceil() as u64)
}

/// Parses `key... timeout`.
fn keys_and_timeout<'a>(request: &Request<'a>) -> Result<(Vec<Key<'a>>, u64), CommandError<'a>> {
    let last = request.len() - 1;
    let timeout_ms = timeout_ms(request.arg(last))?;
    Ok(((1..last).map(|at| key_at(request, at)).collect::<Result<_, _>>()?, timeout_ms))
}

fn await_list(
    request: &Request<'_>,
    keys: Vec<Key<'_>>,
    end: End,
    count: Option<u64>,
    timeout_ms: u64,
) -> Action<'static> {
    let mut packed = Vec::new();
    let attempt = BLMPop { keys: Sequence::pack(keys, &mut packed), end, count, is_retry: false };
    Action::blocking(request, &attempt, Awaited::List, attempt.keys.count(), timeout_ms)
}

fn await_sorted_set(
    request: &Request<'_>,
    keys: Vec<Key<'_>>,
    is_max: bool,
    count: Option<u64>,
    timeout_ms: u64,
) -> Action<'static> {
    let mut packed = Vec::new();
    let attempt = BZMPop { keys: Sequence::pack(keys, &mut packed), is_max, count, is_retry: false };
    Action::blocking(request, &attempt, Awaited::SortedSet, attempt.keys.count(), timeout_ms)
}

fn list_pop(request: Request<'_>, end: End) -> Parsed<'_> {
    keys_and_timeout(&request).map(|(keys, timeout_ms)| await_list(&request, keys, end, None, timeout_ms))
}

fn blmpop(request: Request<'_>) -> Parsed<'_> {
    let (keys, end, count) = multi_pop(&request, 2, end)?;
    Ok(await_list(&request, keys, end, Some(count), timeout_ms(request.arg(1))?))
}

fn list_move<'a>(
    request: &Request<'_>,
    LMove { source, target, from, to }: LMove<'a>,
    timeout: &[u8],
) -> Parsed<'a> {
    let attempt = BLMove { source, target, from, to, is_retry: false };
    Ok(Action::blocking(request, &attempt, Awaited::List, 1, timeout_ms(timeout)?))
}

fn sorted_set_pop(request: Request<'_>, is_max: bool) -> Parsed<'_> {
    keys_and_timeout(&request)
        .map(|(keys, timeout_ms)| await_sorted_set(&request, keys, is_max, None, timeout_ms))
}

fn bzmpop(request: Request<'_>) -> Parsed<'_> {
    let side = |word: &[u8]| {
        (is(word, "min") || is(word, "max")).then(|| is(word, "max")).ok_or(CommandError::Syntax)
    };
    let (keys, is_max, count) = multi_pop(&request, 2, side)?;
    Ok(await_sorted_set(&request, keys, is_max, Some(count), timeout_ms(request.arg(1))?))
}
