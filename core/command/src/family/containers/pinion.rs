//! The subcommands of PINION.

use pinion_protocol::resp::{Request, parse_i64};
use pinion_state::operation::Operation;

use crate::action::{Action, Grid, Report, TransactionAsk};
use crate::error::CommandError;
use crate::label::latency_families;
use crate::parse::few_names;
use crate::table::{EMPTY, Spec};

pub(in crate::family) const PINION: &[Spec] = &[
    Spec {
        name: "pinion|catalog",
        arity: 2,
        flags: "admin loading stale",
        categories: "@admin @slow @dangerous",
        tips: "nondeterministic_output",
        group: "server",
        since: "0.1.0",
        summary: "The groups of the cluster, their ranges and the jobs, as JSON",
        complexity: "Grows with the number of groups",
        parse: |_| Ok(Action::Report(Report::Catalog)),
        ..EMPTY
    },
    Spec {
        name: "pinion|compact",
        arity: 2,
        flags: "admin loading stale",
        categories: "@admin @slow @dangerous",
        group: "server",
        since: "0.1.0",
        summary: "Rewrite all tables of this node without deleted rows, in the background",
        complexity: "O(1)",
        parse: |_| Ok(Action::Report(Report::Compact)),
        ..EMPTY
    },
    Spec {
        name: "pinion|flush",
        arity: 2,
        flags: "admin loading stale",
        categories: "@admin @slow @dangerous",
        group: "server",
        since: "0.1.0",
        summary: "Flush the dirty rows of every core to tables, in the background",
        complexity: "O(1)",
        parse: |_| Ok(Action::Report(Report::Flush)),
        ..EMPTY
    },
    Spec {
        name: "pinion|group",
        arity: -5,
        flags: "admin loading stale",
        categories: "@admin @slow @dangerous",
        group: "server",
        since: "0.1.0",
        summary: "Change the leader or the replicas of a group",
        complexity: "O(1)",
        parse: |_| Ok(Action::Report(Report::Group)),
        ..EMPTY
    },
    Spec {
        name: "pinion|groups",
        arity: -2,
        flags: "admin loading stale",
        categories: "@admin @slow @dangerous",
        tips: "nondeterministic_output",
        group: "server",
        since: "0.1.0",
        summary: "Roles, lag, leases and bytes of the replicas of this node, page by page",
        complexity: "Grows with the number of tables of 256 groups",
        parse: groups,
        ..EMPTY
    },
    Spec {
        name: "pinion|help",
        arity: 2,
        flags: "loading stale",
        categories: "@slow",
        group: "server",
        since: "0.1.0",
        summary: "List the subcommands",
        complexity: "O(1)",
        parse: |_| Ok(Action::Local(crate::action::Local::PinionHelp)),
        ..EMPTY
    },
    Spec {
        name: "pinion|job",
        arity: 5,
        flags: "admin loading stale",
        categories: "@admin @slow @dangerous",
        group: "server",
        since: "0.1.0",
        summary: "Ask for a split, a merge or a move, or abandon one",
        complexity: "Grows with the number of groups",
        parse: |_| Ok(Action::Report(Report::Job)),
        ..EMPTY
    },
    Spec {
        name: "pinion|keyviz",
        arity: -4,
        flags: "admin loading stale",
        categories: "@admin @slow @dangerous",
        tips: "nondeterministic_output",
        group: "server",
        since: "0.1.0",
        summary: "Reads and writes by slot and the hottest keys, for a number of columns of some milliseconds each",
        complexity: "Grows with the number of columns",
        parse: keyviz,
        ..EMPTY
    },
    Spec {
        name: "pinion|latency",
        arity: -2,
        flags: "admin loading stale",
        categories: "@admin @slow @dangerous",
        tips: "nondeterministic_output",
        group: "server",
        since: "0.1.0",
        summary: "Durations of stages, stalls and syncs with their buckets, by core",
        complexity: "Grows with the number of commands that were seen",
        parse: latency,
        ..EMPTY
    },
    Spec {
        name: "pinion|locks",
        arity: 2,
        flags: "admin loading stale",
        categories: "@admin @slow @dangerous",
        tips: "nondeterministic_output",
        group: "server",
        since: "0.1.0",
        summary: "The locks of transactions in the groups that this node leads, with their owners",
        complexity: "Grows with the number of locked keys",
        parse: |_| Ok(Action::Report(Report::Locks)),
        ..EMPTY
    },
    Spec {
        name: "pinion|once",
        arity: 4,
        flags: "noscript fast",
        categories: "@fast @transaction",
        group: "transactions",
        since: "0.1.0",
        summary: "Number this MULTI block, so that it applies once however often the named client sends it",
        complexity: "O(1)",
        parse: once,
        ..EMPTY
    },
    Spec {
        name: "pinion|order",
        arity: -2,
        flags: "noscript loading stale fast",
        categories: "@fast @connection",
        group: "connection",
        since: "0.3.0",
        summary: "Show or choose whether all pipelined commands of this connection take effect in the order sent",
        complexity: "O(1)",
        parse: |_| Ok(Action::Order),
        ..EMPTY
    },
    Spec {
        name: "pinion|plan",
        arity: 2,
        flags: "admin loading stale",
        categories: "@admin @slow @dangerous",
        tips: "nondeterministic_output",
        group: "server",
        since: "0.1.0",
        summary: "What the scheduler intends, as JSON. Empty unless this node leads group 0",
        complexity: "Grows with the number of groups",
        parse: |_| Ok(Action::Report(Report::Plan)),
        ..EMPTY
    },
    Spec {
        name: "pinion|reads",
        arity: -2,
        flags: "noscript loading stale fast",
        categories: "@fast @connection",
        group: "connection",
        since: "0.1.0",
        summary: "Show or choose which replica answers this connection's reads: LEADER, REPLICA, SESSION or STALE milliseconds",
        complexity: "O(1)",
        parse: crate::reads::reads,
        ..EMPTY
    },
    Spec {
        name: "pinion|records",
        arity: 3,
        flags: "admin noscript no_multi",
        categories: "@admin @slow @dangerous",
        group: "server",
        since: "0.1.0",
        summary: "A request of one of the server's own gateways. Clients cannot use it",
        complexity: "Grows with the number of records",
        parse: records,
        ..EMPTY
    },
    Spec {
        name: "pinion|reset-time",
        arity: 2,
        flags: "admin loading stale",
        categories: "@admin @slow @dangerous",
        group: "server",
        since: "0.1.0",
        summary: "Start to make expiry time equal to the wall clock",
        complexity: "Grows with the number of groups",
        parse: |_| Ok(Action::Report(Report::ResetTime)),
        ..EMPTY
    },
    Spec {
        name: "pinion|resources",
        arity: 2,
        flags: "admin noscript no_multi",
        categories: "@admin @slow @dangerous",
        group: "server",
        since: "0.1.0",
        summary: "The names of the first 1,000 DynamoDB tables, S3 buckets and SQS queues",
        complexity: "Grows with the number of names",
        parse: |_| Ok(Action::Resources),
        ..EMPTY
    },
    Spec {
        name: "pinion|slowest",
        arity: -2,
        flags: "admin loading stale",
        categories: "@admin @slow @dangerous",
        tips: "nondeterministic_output",
        group: "server",
        since: "0.1.0",
        summary: "The requests that took longest, with the duration of each stage",
        complexity: "Grows with the number of requests that are kept",
        parse: slowest,
        ..EMPTY
    },
    Spec {
        name: "pinion|snapshot",
        arity: -3,
        flags: "admin noscript no_multi",
        categories: "@admin @slow @dangerous",
        tips: "nondeterministic_output",
        group: "server",
        since: "0.1.0",
        summary: "Take, pin, list and read consistent snapshots of all keys, for backups",
        complexity: "Grows with the number of groups, or of the rows in a page",
        parse: crate::snapshot::snapshot,
        ..EMPTY
    },
    Spec {
        name: "pinion|stages",
        arity: -2,
        flags: "admin loading stale",
        categories: "@admin @slow @dangerous",
        tips: "nondeterministic_output",
        group: "server",
        since: "0.1.0",
        summary: "Durations of the stages of requests, by core",
        complexity: "O(1)",
        parse: stages,
        ..EMPTY
    },
    Spec {
        name: "pinion|storage",
        arity: 2,
        flags: "admin loading stale",
        categories: "@admin @slow @dangerous",
        tips: "nondeterministic_output",
        group: "server",
        since: "0.1.0",
        summary: "What rows take and cost, by core, level and group, and the damage that is known",
        complexity: "Grows with the number of tables",
        parse: |_| Ok(Action::Report(Report::Storage)),
        ..EMPTY
    },
    Spec {
        name: "pinion|token",
        arity: -2,
        flags: "noscript fast",
        categories: "@fast @connection",
        tips: "nondeterministic_output",
        group: "connection",
        since: "0.1.0",
        summary: "Get a session token, or make this connection's reads see everything before a given token",
        complexity: "O(1)",
        parse: crate::reads::token,
        ..EMPTY
    },
    Spec {
        name: "pinion|users",
        arity: -2,
        flags: "admin noscript loading stale",
        categories: "@admin @slow @dangerous",
        group: "server",
        since: "0.3.0",
        summary: "Show whether the cluster shares its users, or make it share those of this node",
        complexity: "Grows with the number of users",
        parse: |_| Ok(Action::SharedUsers),
        ..EMPTY
    },
];

fn group(word: &[u8]) -> Result<u32, CommandError<'static>> {
    parse_i64(word).and_then(|group| u32::try_from(group).ok()).ok_or(CommandError::NotAnInteger)
}

/// PINION RECORDS operation.
fn records(request: Request<'_>) -> Result<Action<'_>, CommandError<'_>> {
    let operation = Operation::open(request.arg(2)).ok().filter(Operation::is_on_records);
    operation.map(|operation| Action::Records(operation.into())).ok_or(CommandError::Syntax)
}

/// PINION GROUPS [first].
fn groups(request: Request<'_>) -> Result<Action<'_>, CommandError<'_>> {
    if request.len() > 3 {
        return Err(CommandError::Syntax);
    }
    Ok(Action::Report(Report::Groups { first: request.get(2).map_or(Ok(0), group)? }))
}

/// PINION KEYVIZ columns milliseconds [ALL].
fn keyviz(request: Request<'_>) -> Result<Action<'_>, CommandError<'_>> {
    let number = |at| parse_i64(request.arg(at)).and_then(|number| u32::try_from(number).ok());
    let ends_well = request.len() <= 5 && request.args(4).all(|word| word.eq_ignore_ascii_case(b"all"));
    match (number(2), number(3)) {
        (Some(columns @ 1..=Grid::COLUMNS_MAX), Some(column_ms @ 1..)) if ends_well => {
            Ok(Action::Report(Report::HeatMap(Grid { column_ms, columns })))
        }
        _ => Err(CommandError::Text(
            "ERR PINION KEYVIZ takes 1 to 120 columns, 1 to 4294967295 milliseconds for each, and optionally ALL",
        )),
    }
}

/// PINION LATENCY [family ...].
fn latency(request: Request<'_>) -> Result<Action<'_>, CommandError<'_>> {
    let known = |asked: &[u8]| latency_families().any(|family| asked.eq_ignore_ascii_case(family.as_bytes()));
    if few_names(&request)?.all(known) {
        Ok(Action::Report(Report::Latency))
    } else {
        Err(CommandError::Syntax)
    }
}

/// Requests that PINION SLOWEST answers with when it is not told how many.
const SLOWEST_COUNT: usize = 10;

/// PINION SLOWEST [count], or PINION SLOWEST RESET.
fn slowest(request: Request<'_>) -> Result<Action<'_>, CommandError<'_>> {
    let report = match request.get(2) {
        None => Report::Slowest { count: SLOWEST_COUNT },
        Some(_) if request.len() > 3 => return Err(CommandError::Syntax),
        Some(word) if word.eq_ignore_ascii_case(b"reset") => Report::SlowestReset,
        Some(count) => {
            let count = parse_i64(count).and_then(|count| usize::try_from(count).ok());
            Report::Slowest { count: count.ok_or(CommandError::NotAnInteger)? }
        }
    };
    Ok(Action::Report(report))
}

/// PINION STAGES, or PINION STAGES RESET.
fn stages(request: Request<'_>) -> Result<Action<'_>, CommandError<'_>> {
    match request.get(2) {
        None => Ok(Action::Report(Report::Stages)),
        Some(word) if request.len() == 3 && word.eq_ignore_ascii_case(b"reset") => {
            Ok(Action::Report(Report::StagesReset))
        }
        Some(_) => Err(CommandError::Syntax),
    }
}

/// PINION ONCE name number
fn once(request: Request<'_>) -> Result<Action<'_>, CommandError<'_>> {
    if request.arg(2).len() > 256 {
        return Err(CommandError::Text("ERR the name exceeds 256 bytes: use a shorter one"));
    }
    let number = parse_i64(request.arg(3)).and_then(|number| u64::try_from(number).ok());
    let number = number.ok_or(CommandError::Text("ERR the number must be an integer from 0 to 2^63 - 1"))?;
    Ok(Action::Transaction(TransactionAsk::Once(number)))
}
