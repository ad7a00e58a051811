//! The declarations of the stream commands. `pinion_state::operation::stream` executes them.

mod entries;
mod groups;
mod ids;
mod read;

pub(super) use ids::half as unsigned;
use pinion_state::operation::stream::{XGroupDelConsumer, XGroupDestroy, XInfoConsumers, XInfoGroups, XLen};

use crate::action::{Action, Local};
use crate::class::Class;
use crate::movable::{Begin, Extent, KeySpec, Movable};
use crate::parse::{key, key_at};
use crate::table::{EMPTY, Keys, Spec};

const STREAM: Spec = Spec { group: "stream", since: "5.0.0", ..EMPTY };
const READ: Spec = Spec { flags: "readonly", categories: "@read @stream @slow", ..STREAM };
const SLOW_WRITE: Spec = Spec { flags: "write", categories: "@write @stream @slow", ..STREAM };
const FAST_WRITE: Spec = Spec { flags: "write fast", categories: "@write @stream @fast", ..STREAM };
const CONTAINER: Spec =
    Spec { arity: -2, categories: "@slow", complexity: "That of the subcommand", ..STREAM };
const HELP: Spec = Spec {
    arity: 2,
    flags: "loading stale",
    categories: "@stream @slow",
    summary: "Lists the subcommands",
    complexity: "Constant",
    ..STREAM
};

/// The key of a subcommand.
const fn second_argument(flags: &'static str) -> Option<Keys> {
    Some(Keys { first: 2, last: 2, step: 1, flags, notes: "" })
}

/// The first half of the arguments after STREAMS, which is looked for from argument `from` on.
const fn after_streams(from: i32) -> KeySpec {
    let extent = Extent::Range { last: -1, step: 1, limit: 2 };
    KeySpec { flags: read::KEY_FLAGS, notes: "", begin: Begin::Keyword("STREAMS", from), extent }
}

pub(super) const ROWS: &[Spec] = &[
    Spec {
        name: "xadd",
        class: Class::BOUNDED,
        arity: -5,
        flags: "write denyoom fast",
        tips: "nondeterministic_output",
        keys: Some(Keys {
            first: 1,
            last: 1,
            step: 1,
            flags: "RW update",
            notes: "MAXLEN and MINID can delete existing entries",
        }),
        summary: "Appends an entry to a stream, and optionally trims the stream",
        complexity: "One lookup, plus the cost of XTRIM if it trims",
        parse: entries::xadd,
        ..FAST_WRITE
    },
    Spec {
        name: "xlen",
        arity: 2,
        flags: "readonly fast",
        categories: "@read @stream @fast",
        keys: Keys::only("RO"),
        summary: "Returns how many entries a stream has",
        complexity: "One lookup",
        parse: |request| Ok(Action::operation(&XLen { key: key(&request)? })),
        ..STREAM
    },
    Spec {
        name: "xrange",
        arity: -4,
        keys: Keys::only("RO access"),
        summary: "Returns the entries between two ids, oldest first",
        complexity: "A logarithmic search, and one lookup for each entry",
        parse: |request| entries::xrange(request, false),
        ..READ
    },
    Spec {
        name: "xrevrange",
        arity: -4,
        keys: Keys::only("RO access"),
        summary: "Returns the entries between two ids, newest first",
        complexity: "A logarithmic search, and one lookup for each entry",
        parse: |request| entries::xrange(request, true),
        ..READ
    },
    Spec {
        name: "xdel",
        class: Class::BOUNDED,
        arity: -3,
        keys: Keys::only("RW delete"),
        summary: "Deletes entries of a stream by their ids",
        complexity: "A logarithmic search for each id",
        parse: entries::xdel,
        ..FAST_WRITE
    },
    Spec {
        name: "xdelex",
        arity: -5,
        keys: Keys::only("RW delete"),
        since: "8.2.0",
        summary: "Deletes entries by their ids, with a rule for those that groups still refer to",
        complexity: "A logarithmic search for each id. DELREF and ACKED repeat it in each group",
        parse: |request| groups::xdelex(request, false),
        ..FAST_WRITE
    },
    Spec {
        name: "xackdel",
        arity: -6,
        keys: Keys::only("RW update delete"),
        since: "8.2.0",
        summary: "Acknowledges pending entries for a group, and then deletes them like XDELEX",
        complexity: "A logarithmic search for each id. DELREF and ACKED repeat it in each group",
        parse: |request| groups::xdelex(request, true),
        ..FAST_WRITE
    },
    Spec {
        name: "xtrim",
        class: Class::BOUNDED,
        arity: -4,
        tips: "nondeterministic_output",
        keys: Keys::only("RW delete"),
        summary: "Deletes the oldest entries of a stream",
        complexity: "One lookup for every 100 entries that it deletes",
        parse: entries::xtrim,
        ..SLOW_WRITE
    },
    Spec {
        name: "xsetid",
        class: Class::BOUNDED,
        arity: -3,
        flags: "write denyoom fast",
        keys: Keys::only("RW update"),
        summary: "Sets the last id and the counters of a stream",
        complexity: "A logarithmic search",
        parse: entries::xsetid,
        ..FAST_WRITE
    },
    Spec {
        name: "xread",
        arity: -4,
        flags: "readonly blocking movablekeys",
        categories: "@read @stream @slow @blocking",
        movable: Some(Movable { specs: &[after_streams(1)], find: read::keys }),
        summary: "Returns the entries after given ids from several streams",
        complexity: "A logarithmic search for each stream, and one lookup for each entry",
        parse: read::xread,
        ..STREAM
    },
    Spec {
        name: "xreadgroup",
        class: Class::TAKES,
        arity: -7,
        flags: "write blocking movablekeys",
        categories: "@write @stream @slow @blocking",
        movable: Some(Movable { specs: &[after_streams(4)], find: read::keys }),
        summary: "Delivers new or pending entries to a consumer of a group",
        complexity: "A logarithmic search for each entry",
        parse: read::xreadgroup,
        ..STREAM
    },
    Spec {
        name: "xack",
        class: Class::BOUNDED,
        arity: -4,
        keys: Keys::only("RW update"),
        summary: "Removes entries from the pending list of a group",
        complexity: "A logarithmic search for each id",
        parse: groups::xack,
        ..FAST_WRITE
    },
    Spec {
        name: "xpending",
        arity: -3,
        tips: "nondeterministic_output",
        keys: Keys::only("RO access"),
        summary: "Summarizes or lists the entries that a group has not acknowledged",
        complexity: "One lookup for each consumer, or a logarithmic search for each entry examined",
        parse: groups::xpending,
        ..READ
    },
    Spec {
        name: "xclaim",
        class: Class::TAKES,
        arity: -6,
        tips: "nondeterministic_output",
        keys: Keys::only("RW update"),
        summary: "Transfers the named pending entries to a consumer",
        complexity: "A logarithmic search for each id",
        parse: groups::xclaim,
        ..FAST_WRITE
    },
    Spec {
        name: "xautoclaim",
        class: Class::TAKES,
        arity: -6,
        tips: "nondeterministic_output",
        keys: Keys::only("RW delete"),
        since: "6.2.0",
        summary: "Finds idle pending entries and transfers them to a consumer",
        complexity: "Examines at most 10 times COUNT entries",
        parse: groups::xautoclaim,
        ..FAST_WRITE
    },
    Spec { name: "xgroup", summary: "Manages consumer groups", subcommands: XGROUP, ..CONTAINER },
    Spec { name: "xinfo", summary: "Describes streams and their groups", subcommands: XINFO, ..CONTAINER },
];

const XGROUP: &[Spec] = &[
    Spec {
        name: "xgroup|create",
        class: Class::BOUNDED,
        arity: -5,
        flags: "write denyoom",
        keys: second_argument("RW insert"),
        summary: "Adds a group that delivers the entries after an id",
        complexity: "A logarithmic search",
        parse: groups::create,
        ..SLOW_WRITE
    },
    Spec {
        name: "xgroup|createconsumer",
        class: Class::BOUNDED,
        arity: 5,
        flags: "write denyoom",
        keys: second_argument("RW insert"),
        since: "6.2.0",
        summary: "Adds a consumer to a group",
        complexity: "A logarithmic search",
        parse: groups::create_consumer,
        ..SLOW_WRITE
    },
    Spec {
        name: "xgroup|delconsumer",
        arity: 5,
        keys: second_argument("RW delete"),
        summary: "Removes a consumer and its pending entries from a group",
        complexity: "A logarithmic search for each pending entry of the consumer",
        parse: |request| {
            let (key, group, consumer) = (key_at(&request, 2)?, request.arg(3), request.arg(4));
            Ok(Action::operation(&XGroupDelConsumer { key, group, consumer }))
        },
        ..SLOW_WRITE
    },
    Spec {
        name: "xgroup|destroy",
        class: Class::BOUNDED,
        arity: 4,
        keys: second_argument("RW delete"),
        summary: "Removes a group with its consumers and pending entries",
        complexity: "A logarithmic search",
        parse: |request| {
            Ok(Action::operation(&XGroupDestroy { key: key_at(&request, 2)?, group: request.arg(3) }))
        },
        ..SLOW_WRITE
    },
    Spec { name: "xgroup|help", parse: |_| Ok(Action::Local(Local::XGroupHelp)), ..HELP },
    Spec {
        name: "xgroup|setid",
        class: Class::BOUNDED,
        arity: -5,
        keys: second_argument("RW update"),
        summary: "Sets the id after which a group continues",
        complexity: "A logarithmic search",
        parse: groups::set_id,
        ..SLOW_WRITE
    },
];

const XINFO: &[Spec] = &[
    Spec {
        name: "xinfo|consumers",
        arity: 4,
        tips: "nondeterministic_output",
        keys: second_argument("RO access"),
        summary: "Returns the name, pending count and idle time of each consumer of a group",
        complexity: "One lookup for each consumer",
        parse: |request| {
            Ok(Action::operation(&XInfoConsumers { key: key_at(&request, 2)?, group: request.arg(3) }))
        },
        ..READ
    },
    Spec {
        name: "xinfo|groups",
        arity: 3,
        keys: second_argument("RO access"),
        summary: "Returns the progress of each group of a stream",
        complexity: "Two lookups for each group",
        parse: |request| Ok(Action::operation(&XInfoGroups { key: key_at(&request, 2)? })),
        ..READ
    },
    Spec { name: "xinfo|help", parse: |_| Ok(Action::Local(Local::XInfoHelp)), ..HELP },
    Spec {
        name: "xinfo|stream",
        arity: -3,
        keys: second_argument("RO access"),
        summary: "Returns the counters of a stream, and with FULL its entries and groups",
        complexity: "A logarithmic search. With FULL it grows with the reply",
        parse: entries::xinfo_stream,
        ..READ
    },
];
