//! The set commands: declarations and parsers. `pinion_state::operation::set` executes them.

use std::ops::Range;

use pinion_protocol::resp::{Request, parse_i64};
use pinion_state::Key;
use pinion_state::operation::Sequence;
use pinion_state::operation::set::{
    Operator, SAdd, SCard, SCombine, SInterCard, SIsMember, SMIsMember, SMembers, SMove, SPop, SRandMember,
    SRem, SScan, SStore,
};

use super::generic::{INVALID_CURSOR, ScanOptions, Scanned, scan_cursor};
use super::hash::sample_count;
use crate::action::Action;
use crate::class::Class;
use crate::error::CommandError;
use crate::movable::{KeySpec, Movable, counted_keys};
use crate::parse::{Parsed, is, key, key_at};
use crate::table::{EMPTY, Keys, Spec};
use crate::verdict::{Absent, Verdict};

pub(super) const ROWS: &[Spec] = &[
    Spec {
        name: "sadd",
        class: Class::BOUNDED,
        arity: -3,
        flags: "write denyoom fast",
        categories: "@write @set @fast",
        keys: Keys::only("RW insert"),
        group: "set",
        since: "1.0.0",
        summary: "Adds members to a set and returns how many are new",
        complexity: "One lookup for each member",
        parse: sadd,
        ..EMPTY
    },
    Spec {
        name: "srem",
        class: Class::BOUNDED,
        arity: -3,
        flags: "write fast",
        categories: "@write @set @fast",
        keys: Keys::only("RW delete"),
        group: "set",
        since: "1.0.0",
        summary: "Takes the named members out of a set",
        complexity: "One lookup for each member",
        parse: srem,
        ..EMPTY
    },
    Spec {
        name: "scard",
        arity: 2,
        flags: "readonly fast",
        categories: "@read @set @fast",
        keys: Keys::only("RO"),
        group: "set",
        since: "1.0.0",
        summary: "Returns how many members a set has",
        complexity: "One lookup",
        parse: |request| Ok(Action::operation(&SCard { key: key(&request)? })),
        ..EMPTY
    },
    Spec {
        name: "sismember",
        arity: 3,
        flags: "readonly fast",
        categories: "@read @set @fast",
        keys: Keys::only("RO"),
        group: "set",
        since: "1.0.0",
        summary: "Tells whether a set has a member",
        complexity: "One lookup",
        parse: |request| Ok(Action::operation(&SIsMember { key: key(&request)?, member: request.arg(2) })),
        ..EMPTY
    },
    Spec {
        name: "smismember",
        arity: -3,
        flags: "readonly fast",
        categories: "@read @set @fast",
        keys: Keys::only("RO access"),
        group: "set",
        since: "6.2.0",
        summary: "Tells for each argument whether a set has it",
        complexity: "One lookup for each member",
        parse: smismember,
        ..EMPTY
    },
    Spec {
        name: "smembers",
        arity: 2,
        flags: "readonly",
        categories: "@read @set @slow",
        tips: "nondeterministic_output_order",
        keys: Keys::only("RO access"),
        group: "set",
        since: "1.0.0",
        summary: "Returns every member of a set",
        complexity: "Reads the whole set",
        parse: |request| Ok(Action::operation(&SMembers { key: key(&request)? })),
        ..EMPTY
    },
    Spec {
        name: "sscan",
        arity: -3,
        flags: "readonly",
        categories: "@read @set @slow",
        tips: "nondeterministic_output",
        keys: Keys::only("RO access"),
        group: "set",
        since: "2.8.0",
        summary: "Returns the next page of the members of a set",
        complexity: "Reads about COUNT members",
        parse: sscan,
        ..EMPTY
    },
    Spec {
        name: "spop",
        class: Class::POPS.and(Class::BOUNDED),
        arity: -2,
        flags: "write fast",
        categories: "@write @set @fast",
        tips: "nondeterministic_output",
        keys: Keys::only("RW access delete"),
        group: "set",
        since: "1.0.0",
        summary: "Removes random members from a set and returns them",
        complexity: "Two lookups for each member that is returned",
        parse: spop,
        ..EMPTY
    },
    Spec {
        name: "srandmember",
        arity: -2,
        flags: "readonly",
        categories: "@read @set @slow",
        tips: "nondeterministic_output",
        keys: Keys::only("RO access"),
        group: "set",
        since: "1.0.0",
        summary: "Draws from a set at random, and removes nothing",
        complexity: "One lookup for each member that is returned",
        parse: srandmember,
        ..EMPTY
    },
    Spec {
        name: "smove",
        class: Class::BOUNDED,
        arity: 4,
        flags: "write fast",
        categories: "@write @set @fast",
        keys: Some(Keys { first: 1, last: 2, step: 1, flags: "RW access delete", notes: "" }),
        second_key: Some("RW insert"),
        group: "set",
        since: "1.0.0",
        summary: "Moves a member between two sets",
        complexity: "A few lookups",
        parse: smove,
        ..EMPTY
    },
    Spec {
        name: "sinter",
        arity: -2,
        flags: "readonly",
        categories: "@read @set @slow",
        tips: "nondeterministic_output_order",
        keys: Some(Keys { first: 1, last: -1, step: 1, flags: "RO access", notes: "" }),
        group: "set",
        since: "1.0.0",
        summary: "Returns the members that all given sets have",
        complexity: "Reads the smallest set, and looks its members up in the others",
        parse: |request| combine(Operator::Intersection, request),
        ..EMPTY
    },
    Spec {
        name: "sintercard",
        arity: -3,
        flags: "readonly movablekeys",
        categories: "@read @set @slow",
        movable: Some(Movable {
            specs: &[KeySpec::counted(1, "RO access")],
            find: |request| counted_keys(request, 1, "RO access"),
        }),
        group: "set",
        since: "7.0.0",
        summary: "Counts the members that all given sets have",
        complexity: "Reads the smallest set, and looks its members up in the others",
        parse: sintercard,
        ..EMPTY
    },
    Spec {
        name: "sunion",
        arity: -2,
        flags: "readonly",
        categories: "@read @set @slow",
        tips: "nondeterministic_output_order",
        keys: Some(Keys { first: 1, last: -1, step: 1, flags: "RO access", notes: "" }),
        group: "set",
        since: "1.0.0",
        summary: "Returns the members that any given set has",
        complexity: "Reads every set",
        parse: |request| combine(Operator::Union, request),
        ..EMPTY
    },
    Spec {
        name: "sdiff",
        arity: -2,
        flags: "readonly",
        categories: "@read @set @slow",
        tips: "nondeterministic_output_order",
        keys: Some(Keys { first: 1, last: -1, step: 1, flags: "RO access", notes: "" }),
        group: "set",
        since: "1.0.0",
        summary: "Returns the members that only the first set has",
        complexity: "Reads the first set, and looks its members up in the others",
        parse: |request| combine(Operator::Difference, request),
        ..EMPTY
    },
    Spec {
        name: "sinterstore",
        class: Class::COPIES,
        arity: -3,
        flags: "write denyoom",
        categories: "@write @set @slow",
        keys: Some(Keys { first: 1, last: -1, step: 1, flags: "RW update", notes: "" }),
        second_key: Some("RO access"),
        group: "set",
        since: "1.0.0",
        summary: "Stores the members that all given sets have",
        complexity: "Reads the smallest set, and looks its members up in the others",
        parse: |request| store(Operator::Intersection, request),
        ..EMPTY
    },
    Spec {
        name: "sunionstore",
        class: Class::COPIES,
        arity: -3,
        flags: "write denyoom",
        categories: "@write @set @slow",
        keys: Some(Keys { first: 1, last: -1, step: 1, flags: "OW update", notes: "" }),
        second_key: Some("RO access"),
        group: "set",
        since: "1.0.0",
        summary: "Stores the members that any given set has",
        complexity: "Reads every set",
        parse: |request| store(Operator::Union, request),
        ..EMPTY
    },
    Spec {
        name: "sdiffstore",
        class: Class::COPIES,
        arity: -3,
        flags: "write denyoom",
        categories: "@write @set @slow",
        keys: Some(Keys { first: 1, last: -1, step: 1, flags: "OW update", notes: "" }),
        second_key: Some("RO access"),
        group: "set",
        since: "1.0.0",
        summary: "Stores the members that only the first set has",
        complexity: "Reads the first set, and looks its members up in the others",
        parse: |request| store(Operator::Difference, request),
        ..EMPTY
    },
];

/// Parses an integer that is at least `least`. Any other argument gets the error `text`.
fn at_least(least: u64, argument: &[u8], text: &'static str) -> Result<u64, CommandError<'static>> {
    let number = parse_i64(argument).and_then(|number| u64::try_from(number).ok());
    number.filter(|&number| number >= least).ok_or(CommandError::Text(text))
}

/// The arguments at `indices` as keys.
fn keys_at<'a, 'b>(
    request: &Request<'a>,
    indices: Range<usize>,
    packed: &'b mut Vec<u8>,
) -> Result<Sequence<'b, Key<'b>>, CommandError<'a>>
where
    'a: 'b,
{
    let keys: Vec<Key<'b>> = indices.map(|index| key_at(request, index)).collect::<Result<_, _>>()?;
    Ok(Sequence::pack(keys, packed))
}

fn sadd(request: Request<'_>) -> Parsed<'_> {
    Ok(Action::operation(&SAdd {
        key: key(&request)?,
        members: Sequence::pack(request.args(2), &mut Vec::new()),
    }))
}

fn srem(request: Request<'_>) -> Parsed<'_> {
    Ok(Action::operation(&SRem {
        key: key(&request)?,
        members: Sequence::pack(request.args(2), &mut Vec::new()),
    }))
}

fn smismember(request: Request<'_>) -> Parsed<'_> {
    Ok(Action::operation(&SMIsMember {
        key: key(&request)?,
        members: Sequence::pack(request.args(2), &mut Vec::new()),
    }))
}

fn sscan(request: Request<'_>) -> Parsed<'_> {
    let (key, cursor) = (key(&request)?, scan_cursor(request.arg(2)).ok_or(INVALID_CURSOR)?);
    Ok(match ScanOptions::parse(&request, 3, Scanned::Members) {
        Ok(ScanOptions { count, pattern, .. }) => {
            Action::operation(&SScan { key, cursor, count: count.into(), pattern })
        }
        // Redis looks at the options only if the key holds a set.
        Err(present) => Verdict { present, absent: Absent::EmptyPage }.on(key),
    })
}

fn spop(request: Request<'_>) -> Parsed<'_> {
    if request.len() > 3 {
        return Err(CommandError::Syntax);
    }
    let count = request.get(2).map(|count| at_least(0, count, "ERR value is out of range, must be positive"));
    Ok(Action::operation(&SPop { key: key(&request)?, count: count.transpose()? }))
}

fn srandmember(request: Request<'_>) -> Parsed<'_> {
    if request.len() > 3 {
        return Err(CommandError::Syntax);
    }
    let count = request.get(2).map(sample_count).transpose()?;
    Ok(Action::operation(&SRandMember { key: key(&request)?, count }))
}

fn smove(request: Request<'_>) -> Parsed<'_> {
    Ok(Action::operation(&SMove { from: key(&request)?, to: key_at(&request, 2)?, member: request.arg(3) }))
}

fn combine(operator: Operator, request: Request<'_>) -> Parsed<'_> {
    let mut packed = Vec::new();
    let keys = keys_at(&request, 1..request.len(), &mut packed)?;
    Ok(Action::operation(&SCombine { operator, keys }))
}

fn store(operator: Operator, request: Request<'_>) -> Parsed<'_> {
    let mut packed = Vec::new();
    let keys = keys_at(&request, 2..request.len(), &mut packed)?;
    Ok(Action::operation(&SStore { operator, target: key(&request)?, keys }))
}

fn sintercard(request: Request<'_>) -> Parsed<'_> {
    let count = at_least(1, request.arg(1), "ERR numkeys should be greater than 0")?;
    if count > request.len() as u64 - 2 {
        return Err(CommandError::Text("ERR Number of keys can't be greater than number of args"));
    }
    let (end, mut limit) = (2 + count as usize, 0);
    let mut options = request.args(end);
    while let Some(option) = options.next() {
        let value = options.next().filter(|_| is(option, "limit")).ok_or(CommandError::Syntax)?;
        limit = at_least(0, value, "ERR LIMIT can't be negative")?;
    }
    let mut packed = Vec::new();
    let keys = keys_at(&request, 2..end, &mut packed)?;
    Ok(Action::operation(&SInterCard { keys, limit }))
}
