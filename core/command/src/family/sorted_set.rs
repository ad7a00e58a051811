//! The declarations of the sorted set commands. `pinion_state::operation::sorted_set` executes them.

pub(super) mod parsers;

use parsers::{
    By, Output, add_members, combine, zcount, zmpop, zmscore, zpop, zrandmember, zrange, zrangestore, zrank,
    zrem, zremrange, zscan,
};
use pinion_state::operation::sorted_set::{Aggregate, Combination, ZCard, ZScore, add};

use crate::action::Action;
use crate::class::Class;
use crate::movable::{KeySpec, Movable, counted_keys};
use crate::parse::key;
use crate::table::{EMPTY, Keys, Spec};

const INPUT: &str = "RO access";
const POPPED: &str = "RW access delete";
const UNION: Combination = Combination::Union(Aggregate::Sum);
const INTERSECTION: Combination = Combination::Intersection(Aggregate::Sum);

const READ: Spec = Spec {
    flags: "readonly",
    categories: "@read @sortedset @slow",
    keys: Keys::only(INPUT),
    group: "sorted-set",
    ..EMPTY
};
const FAST_READ: Spec = Spec { flags: "readonly fast", categories: "@read @sortedset @fast", ..READ };
const ADD: Spec = Spec {
    flags: "write denyoom fast",
    categories: "@write @sortedset @fast",
    keys: Keys::only("RW update"),
    ..READ
};
const POP: Spec = Spec { flags: "write fast", keys: Keys::only(POPPED), ..ADD };
const REMOVE: Spec =
    Spec { flags: "write", categories: "@write @sortedset @slow", keys: Keys::only("RW delete"), ..READ };
const COMBINE: Spec = Spec {
    flags: "readonly movablekeys",
    keys: None,
    movable: Some(Movable {
        specs: &[KeySpec::counted(1, INPUT)],
        find: |request| counted_keys(request, 1, INPUT),
    }),
    ..READ
};
const STORE: Spec = Spec {
    flags: "write denyoom movablekeys",
    keys: Keys::only("OW update"),
    movable: Some(Movable {
        specs: &[KeySpec::counted(2, INPUT)],
        find: |request| counted_keys(request, 2, INPUT),
    }),
    ..REMOVE
};

pub(super) const ROWS: &[Spec] = &[
    Spec {
        name: "zadd",
        class: Class::BOUNDED,
        arity: -4,
        since: "1.2.0",
        summary: "Assigns scores to members, and inserts those that are new",
        complexity: "Logarithmic for each member",
        parse: |request| add_members(request, 0),
        ..ADD
    },
    Spec {
        name: "zincrby",
        class: Class::BOUNDED,
        arity: 4,
        keys: Keys::only("RW access update"),
        since: "1.2.0",
        summary: "Adds a number to the score of a member",
        complexity: "Logarithmic",
        parse: |request| add_members(request, add::INCR),
        ..ADD
    },
    Spec {
        name: "zrem",
        class: Class::BOUNDED,
        arity: -3,
        keys: Keys::only("RW delete"),
        since: "1.2.0",
        summary: "Takes the named members out of a sorted set",
        complexity: "Logarithmic for each member",
        parse: zrem,
        ..POP
    },
    Spec {
        name: "zremrangebyrank",
        arity: 4,
        since: "2.0.0",
        summary: "Deletes the members whose ranks lie between two bounds",
        complexity: "Logarithmic, plus the members that are removed",
        parse: |request| zremrange(request, By::Rank),
        ..REMOVE
    },
    Spec {
        name: "zremrangebyscore",
        arity: 4,
        since: "1.2.0",
        summary: "Deletes the members whose scores lie between two bounds",
        complexity: "Logarithmic, plus the members that are removed",
        parse: |request| zremrange(request, By::Score),
        ..REMOVE
    },
    Spec {
        name: "zremrangebylex",
        arity: 4,
        since: "2.8.9",
        summary: "Deletes the members whose names lie between two bounds",
        complexity: "Logarithmic, plus the members that are removed",
        parse: |request| zremrange(request, By::Lex),
        ..REMOVE
    },
    Spec {
        name: "zpopmin",
        class: Class::POPS.and(Class::BOUNDED),
        arity: -2,
        since: "5.0.0",
        summary: "Takes members from the low end of a sorted set",
        complexity: "Logarithmic, plus the members that are removed",
        parse: |request| zpop(request, false),
        ..POP
    },
    Spec {
        name: "zpopmax",
        class: Class::POPS.and(Class::BOUNDED),
        arity: -2,
        since: "5.0.0",
        summary: "Takes members from the high end of a sorted set",
        complexity: "Logarithmic, plus the members that are removed",
        parse: |request| zpop(request, true),
        ..POP
    },
    Spec {
        name: "zmpop",
        class: Class::POPS.and(Class::BOUNDED),
        arity: -4,
        flags: "write movablekeys",
        keys: None,
        movable: Some(Movable {
            specs: &[KeySpec::counted(1, POPPED)],
            find: |request| counted_keys(request, 1, POPPED),
        }),
        since: "7.0.0",
        summary: "Pops members from the first of several sorted sets that has any",
        complexity: "One lookup for each key, plus the members that are removed",
        parse: |request| Ok(Action::operation(&zmpop(&request, 1, &mut Vec::new())?)),
        ..REMOVE
    },
    Spec {
        name: "zcard",
        arity: 2,
        keys: Keys::only("RO"),
        since: "1.2.0",
        summary: "Returns how many members a sorted set has",
        complexity: "One lookup",
        parse: |request| Ok(Action::operation(&ZCard { key: key(&request)? })),
        ..FAST_READ
    },
    Spec {
        name: "zscore",
        arity: 3,
        since: "1.2.0",
        summary: "Looks up one member's score",
        complexity: "One lookup",
        parse: |request| Ok(Action::operation(&ZScore { key: key(&request)?, member: request.arg(2) })),
        ..FAST_READ
    },
    Spec {
        name: "zmscore",
        arity: -3,
        since: "6.2.0",
        summary: "Returns the scores of several members",
        complexity: "One lookup for each member",
        parse: zmscore,
        ..FAST_READ
    },
    Spec {
        name: "zrank",
        arity: -3,
        since: "2.0.0",
        summary: "Returns the rank of a member, counted from the lowest score",
        complexity: "Logarithmic",
        parse: |request| zrank(request, false),
        ..FAST_READ
    },
    Spec {
        name: "zrevrank",
        arity: -3,
        since: "2.0.0",
        summary: "Returns the rank of a member, counted from the highest score",
        complexity: "Logarithmic",
        parse: |request| zrank(request, true),
        ..FAST_READ
    },
    Spec {
        name: "zcount",
        arity: 4,
        since: "2.0.0",
        summary: "Counts the members in a range of scores",
        complexity: "Logarithmic",
        parse: |request| zcount(request, By::Score),
        ..FAST_READ
    },
    Spec {
        name: "zlexcount",
        arity: 4,
        since: "2.8.9",
        summary: "Counts the members in a lexicographical range",
        complexity: "Logarithmic",
        parse: |request| zcount(request, By::Lex),
        ..FAST_READ
    },
    Spec {
        name: "zrange",
        arity: -4,
        since: "1.2.0",
        summary: "Returns the members in a range of ranks, scores or names",
        complexity: "Logarithmic, plus the members that are returned",
        parse: |request| zrange(request, None),
        ..READ
    },
    Spec {
        name: "zrevrange",
        arity: -4,
        deprecated: Some(("6.2.0", "`ZRANGE key start stop REV`")),
        since: "1.2.0",
        summary: "Returns the members in a range of ranks, from the highest score",
        complexity: "Logarithmic, plus the members that are returned",
        parse: |request| zrange(request, Some((By::Rank, true))),
        ..READ
    },
    Spec {
        name: "zrangebyscore",
        arity: -4,
        deprecated: Some(("6.2.0", "`ZRANGE key min max BYSCORE`")),
        since: "1.0.5",
        summary: "Lists the members whose scores lie between two bounds",
        complexity: "Logarithmic, plus the members that are returned",
        parse: |request| zrange(request, Some((By::Score, false))),
        ..READ
    },
    Spec {
        name: "zrevrangebyscore",
        arity: -4,
        deprecated: Some(("6.2.0", "`ZRANGE key max min BYSCORE REV`")),
        since: "2.2.0",
        summary: "Returns the members in a range of scores, from the highest",
        complexity: "Logarithmic, plus the members that are returned",
        parse: |request| zrange(request, Some((By::Score, true))),
        ..READ
    },
    Spec {
        name: "zrangebylex",
        arity: -4,
        deprecated: Some(("6.2.0", "`ZRANGE key min max BYLEX`")),
        since: "2.8.9",
        summary: "Lists the members whose names lie between two bounds",
        complexity: "Logarithmic, plus the members that are returned",
        parse: |request| zrange(request, Some((By::Lex, false))),
        ..READ
    },
    Spec {
        name: "zrevrangebylex",
        arity: -4,
        deprecated: Some(("6.2.0", "`ZRANGE key max min BYLEX REV`")),
        since: "2.8.9",
        summary: "Returns the members in a lexicographical range, from the last",
        complexity: "Logarithmic, plus the members that are returned",
        parse: |request| zrange(request, Some((By::Lex, true))),
        ..READ
    },
    Spec {
        name: "zrangestore",
        class: Class::COPIES,
        arity: -5,
        flags: "write denyoom",
        keys: Some(Keys { first: 1, last: 2, step: 1, flags: "OW update", notes: "" }),
        second_key: Some(INPUT),
        movable: None,
        since: "6.2.0",
        summary: "Copies a range of a sorted set to a key",
        complexity: "Logarithmic, plus the members that are stored",
        parse: zrangestore,
        ..STORE
    },
    Spec {
        name: "zrandmember",
        arity: -2,
        tips: "nondeterministic_output",
        since: "6.2.0",
        summary: "Draws from a sorted set at random, and removes nothing",
        complexity: "Logarithmic for each member",
        parse: zrandmember,
        ..READ
    },
    Spec {
        name: "zscan",
        arity: -3,
        tips: "nondeterministic_output",
        since: "2.8.0",
        summary: "Returns the next page of members and scores",
        complexity: "Reads about COUNT members",
        parse: zscan,
        ..READ
    },
    Spec {
        name: "zunion",
        arity: -3,
        since: "6.2.0",
        summary: "Returns the members that any input has, with combined scores",
        complexity: "Reads all inputs",
        parse: |request| combine(request, UNION, Output::Reply),
        ..COMBINE
    },
    Spec {
        name: "zunionstore",
        class: Class::COPIES,
        arity: -4,
        since: "2.0.0",
        summary: "Stores the members that any input has, with combined scores",
        complexity: "Reads all inputs",
        parse: |request| combine(request, UNION, Output::Store),
        ..STORE
    },
    Spec {
        name: "zinter",
        arity: -3,
        since: "6.2.0",
        summary: "Returns the members that all inputs have, with combined scores",
        complexity: "One lookup in each input for each member of the smallest",
        parse: |request| combine(request, INTERSECTION, Output::Reply),
        ..COMBINE
    },
    Spec {
        name: "zinterstore",
        class: Class::COPIES,
        arity: -4,
        since: "2.0.0",
        summary: "Stores the members that all inputs have, with combined scores",
        complexity: "One lookup in each input for each member of the smallest",
        parse: |request| combine(request, INTERSECTION, Output::Store),
        ..STORE
    },
    Spec {
        name: "zdiff",
        arity: -3,
        since: "6.2.0",
        summary: "Returns the members that only the first input has",
        complexity: "One lookup in each input for each member of the first",
        parse: |request| combine(request, Combination::Difference, Output::Reply),
        ..COMBINE
    },
    Spec {
        name: "zdiffstore",
        class: Class::COPIES,
        arity: -4,
        since: "6.2.0",
        summary: "Stores the members that only the first input has",
        complexity: "One lookup in each input for each member of the first",
        parse: |request| combine(request, Combination::Difference, Output::Store),
        ..STORE
    },
    Spec {
        name: "zintercard",
        arity: -3,
        since: "7.0.0",
        summary: "Counts the members that all inputs have",
        complexity: "One lookup in each input for each member of the smallest",
        parse: |request| combine(request, INTERSECTION, Output::Count),
        ..COMBINE
    },
];
