//! The server commands: declarations and parsers.

use pinion_protocol::resp::Request;

use super::containers::{ACL, COMMAND, CONFIG, LATENCY, MEMORY, PINION, SLOWLOG};
use super::{connection, generic};
use crate::action::{Action, ClientAsk, Local, Report};
use crate::error::CommandError;
use crate::parse::{Parsed, few_names, integer, is};
use crate::table::{EMPTY, Spec};

pub(super) const ROWS: &[Spec] = &[
    Spec {
        name: "flushall",
        arity: -1,
        flags: "write",
        categories: "@keyspace @write @slow @dangerous",
        tips: "request_policy:all_shards response_policy:all_succeeded",
        group: "server",
        since: "1.0.0",
        summary: "Empties every database",
        complexity: "One flush mark for each group. Space is reclaimed in the background",
        parse: generic::flushall,
        ..EMPTY
    },
    Spec {
        name: "flushdb",
        arity: -1,
        flags: "write",
        categories: "@keyspace @write @slow @dangerous",
        tips: "request_policy:all_shards response_policy:all_succeeded",
        group: "server",
        since: "1.0.0",
        summary: "Empties the database that this connection uses",
        complexity: "One flush mark for each group. Space is reclaimed in the background",
        parse: generic::flushdb,
        ..EMPTY
    },
    Spec {
        name: "dbsize",
        arity: 1,
        flags: "readonly fast",
        categories: "@keyspace @read @fast",
        tips: "request_policy:all_shards response_policy:agg_sum",
        group: "server",
        since: "1.0.0",
        summary: "Counts this database's keys exactly",
        complexity: "Adds cached counts, and reads the slots that were written since they were counted",
        parse: generic::dbsize,
        ..EMPTY
    },
    Spec {
        name: "command",
        arity: -1,
        flags: "loading stale",
        categories: "@slow @connection",
        tips: "nondeterministic_output_order",
        group: "server",
        since: "2.8.13",
        summary: "Returns the arity, flags and key positions of every command",
        complexity: "Reads the whole command table",
        subcommands: COMMAND,
        parse: |_| Ok(Action::Local(Local::Command)),
        ..EMPTY
    },
    Spec {
        name: "acl",
        arity: -2,
        categories: "@slow",
        group: "server",
        since: "6.0.0",
        summary: "Manages users and their permissions",
        complexity: "That of the subcommand",
        subcommands: ACL,
        ..EMPTY
    },
    Spec {
        name: "config",
        arity: -2,
        flags: "",
        categories: "@slow",
        group: "server",
        since: "2.0.0",
        summary: "Shows and changes settings",
        complexity: "That of the subcommand",
        subcommands: CONFIG,
        ..EMPTY
    },
    Spec {
        name: "info",
        arity: -1,
        flags: "loading stale",
        categories: "@slow @dangerous",
        tips: "nondeterministic_output request_policy:all_shards response_policy:special",
        group: "server",
        since: "1.0.0",
        summary: "Reports this node's state and counters, by section",
        complexity: "Queries every core. Key counts come from samples if a database is large",
        parse: |request| few_names(&request).map(|_| Action::Report(Report::Info)),
        ..EMPTY
    },
    Spec {
        name: "save",
        arity: 1,
        flags: "admin noscript no_async_loading no_multi",
        categories: "@admin @slow @dangerous",
        group: "server",
        since: "1.0.0",
        summary: "Starts a flush to the tables. Acknowledged writes are already durable",
        complexity: "One message to each core. The flush runs in the background",
        parse: |_| Ok(Action::Report(Report::Save { says: "OK" })),
        ..EMPTY
    },
    Spec {
        name: "bgsave",
        arity: -1,
        flags: "admin noscript no_async_loading",
        categories: "@admin @slow @dangerous",
        group: "server",
        since: "1.0.0",
        summary: "Starts a flush to the tables, as SAVE does",
        complexity: "One message to each core. The flush runs in the background",
        parse: bgsave,
        ..EMPTY
    },
    Spec {
        name: "bgrewriteaof",
        arity: 1,
        flags: "admin noscript no_async_loading",
        categories: "@admin @slow @dangerous",
        group: "server",
        since: "1.0.0",
        summary: "Starts a flush to the tables, as SAVE does",
        complexity: "One message to each core. The flush runs in the background",
        parse: |_| Ok(Action::Report(Report::Save { says: "Background append only file rewriting started" })),
        ..EMPTY
    },
    Spec {
        name: "lastsave",
        arity: 1,
        flags: "loading stale fast",
        categories: "@admin @fast @dangerous",
        tips: "nondeterministic_output",
        group: "server",
        since: "1.0.0",
        summary: "Returns the present time, because acknowledged writes are already durable",
        complexity: "O(1)",
        parse: |_| Ok(Action::Local(Local::LastSave)),
        ..EMPTY
    },
    Spec {
        name: "shutdown",
        arity: -1,
        flags: "admin noscript loading stale no_multi allow_busy",
        categories: "@admin @slow @dangerous",
        group: "server",
        since: "1.0.0",
        summary: "Stops this node. No option is needed to keep the data",
        complexity: "Grows with the work in flight",
        parse: shutdown,
        ..EMPTY
    },
    Spec {
        name: "role",
        arity: 1,
        flags: "noscript loading stale fast",
        categories: "@admin @fast @dangerous",
        group: "server",
        since: "2.8.12",
        summary: "Replies `master`, or `slave` on a read replica in cluster mode",
        complexity: "O(1)",
        parse: |_| Ok(Action::Local(Local::Role)),
        ..EMPTY
    },
    Spec {
        name: "replicaof",
        arity: 3,
        flags: "admin noscript stale no_async_loading",
        categories: "@admin @slow @dangerous",
        group: "server",
        since: "5.0.0",
        summary: "Accepts only NO ONE, because Raft groups replicate the data",
        complexity: "O(1)",
        parse: connection::replicaof,
        ..EMPTY
    },
    Spec {
        name: "slaveof",
        arity: 3,
        flags: "admin noscript stale no_async_loading",
        categories: "@admin @slow @dangerous",
        group: "server",
        since: "1.0.0",
        summary: "An older name for REPLICAOF",
        complexity: "O(1)",
        deprecated: Some(("5.0.0", "`REPLICAOF`")),
        parse: connection::replicaof,
        ..EMPTY
    },
    Spec {
        name: "failover",
        arity: -1,
        flags: "admin noscript stale",
        categories: "@admin @slow @dangerous",
        group: "server",
        since: "6.2.0",
        summary: "Always refused: each Raft group elects its own leader",
        complexity: "O(1)",
        parse: connection::failover,
        ..EMPTY
    },
    Spec {
        name: "monitor",
        arity: 1,
        flags: "admin noscript loading stale",
        categories: "@admin @slow @dangerous",
        group: "server",
        since: "1.0.0",
        summary: "Streams the commands of this node's clients to this connection",
        parse: |_| Ok(Action::Clients(ClientAsk::Monitor)),
        ..EMPTY
    },
    Spec {
        name: "time",
        arity: 1,
        flags: "loading stale fast",
        categories: "@fast",
        tips: "nondeterministic_output",
        group: "server",
        since: "2.6.0",
        summary: "Reads the clock, as Unix seconds and microseconds",
        complexity: "O(1)",
        parse: |_| Ok(Action::Local(Local::Time)),
        ..EMPTY
    },
    Spec {
        name: "memory",
        arity: -2,
        categories: "@slow",
        group: "server",
        since: "4.0.0",
        summary: "Reports memory use and releases free pages",
        complexity: "That of the subcommand",
        subcommands: MEMORY,
        ..EMPTY
    },
    Spec {
        name: "debug",
        arity: -2,
        flags: "admin noscript loading stale",
        categories: "@admin @slow @dangerous",
        group: "server",
        since: "1.0.0",
        summary: "Offers the hooks that test suites need",
        complexity: "That of the subcommand",
        internal: true,
        parse: |_| Ok(Action::Debug),
        ..EMPTY
    },
    Spec {
        name: "lolwut",
        arity: -1,
        flags: "readonly fast",
        categories: "@read @fast",
        group: "server",
        since: "5.0.0",
        summary: "Tells which Redis release Pinion is compatible with",
        parse: lolwut,
        ..EMPTY
    },
    Spec {
        name: "slowlog",
        arity: -2,
        categories: "@slow",
        group: "server",
        since: "2.2.12",
        summary: "Shows and clears the record of slow requests",
        complexity: "That of the subcommand",
        subcommands: SLOWLOG,
        ..EMPTY
    },
    Spec {
        name: "latency",
        arity: -2,
        categories: "@slow",
        group: "server",
        since: "2.8.13",
        summary: "Reports spikes and distributions of response times",
        complexity: "That of the subcommand",
        subcommands: LATENCY,
        ..EMPTY
    },
    Spec {
        name: "pinion",
        arity: -2,
        categories: "@slow",
        group: "server",
        since: "0.1.0",
        summary: "Inspects and controls features that only Pinion has",
        complexity: "That of the subcommand",
        subcommands: PINION,
        ..EMPTY
    },
];

/// SHUTDOWN [NOSAVE | SAVE] [NOW] [FORCE] [ABORT]. Everything acknowledged is on the disk already: the options change nothing.
pub(super) fn shutdown(request: Request<'_>) -> Parsed<'_> {
    let (mut abort, mut save, mut nosave) = (false, false, false);
    for option in request.args(1) {
        match option {
            option if is(option, "nosave") => nosave = true,
            option if is(option, "save") => save = true,
            option if is(option, "abort") => abort = true,
            option if is(option, "now") || is(option, "force") => {}
            _ => return Err(CommandError::Syntax),
        }
    }
    if (abort && request.len() > 2) || (save && nosave) {
        return Err(CommandError::Syntax);
    }
    if abort {
        // A stop takes no longer than what is in flight.
        return Err(CommandError::Text("ERR No shutdown in progress."));
    }
    Ok(Action::Local(Local::Shutdown))
}

/// LOLWUT [VERSION version]. This server has no art of its own.
pub(super) fn lolwut(request: Request<'_>) -> Parsed<'_> {
    if let (Some(option), Some(version)) = (request.get(1), request.get(2))
        && is(option, "version")
    {
        integer(version)?;
    }
    Ok(Action::Local(Local::Lolwut))
}

/// BGSAVE [SCHEDULE].
pub(super) fn bgsave(request: Request<'_>) -> Parsed<'_> {
    match request.get(1) {
        None => {}
        Some(option) if request.len() == 2 && is(option, "schedule") => {}
        Some(_) => return Err(CommandError::Syntax),
    }
    Ok(Action::Report(Report::Save { says: "Background saving started" }))
}
