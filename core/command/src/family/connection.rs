//! The connection commands, with the parsers of CLIENT, WAIT, REPLICAOF and FAILOVER.

use pinion_protocol::resp::{Request, parse_i64};

use super::containers::CLIENT;
use crate::action::{Action, ClientAsk, Local, PubSubAsk};
use crate::client_condition::ClientCondition;
use crate::error::CommandError;
use crate::parse::{Parsed, is};
use crate::table::{EMPTY, Spec};
use crate::tracking::Tracking;

pub(super) const ROWS: &[Spec] = &[
    Spec {
        name: "ping",
        arity: -1,
        flags: "fast",
        categories: "@fast @connection",
        tips: "request_policy:all_shards response_policy:all_succeeded",
        group: "connection",
        since: "1.0.0",
        summary: "Replies with PONG, or with its argument",
        complexity: "O(1)",
        parse: |_| Ok(Action::Local(Local::Ping)),
        ..EMPTY
    },
    Spec {
        name: "echo",
        arity: 2,
        flags: "loading stale fast",
        categories: "@fast @connection",
        group: "connection",
        since: "1.0.0",
        summary: "Replies with its argument",
        complexity: "O(1)",
        parse: |_| Ok(Action::Local(Local::Echo)),
        ..EMPTY
    },
    Spec {
        name: "hello",
        arity: -1,
        flags: "noscript loading stale fast no_auth allow_busy",
        categories: "@fast @connection",
        group: "connection",
        since: "6.0.0",
        summary: "Chooses RESP2 or RESP3, optionally logs in, and describes the server",
        complexity: "O(1)",
        parse: |_| Ok(Action::Local(Local::Hello)),
        ..EMPTY
    },
    Spec {
        name: "auth",
        arity: -2,
        flags: "noscript loading stale fast no_auth allow_busy",
        categories: "@fast @connection",
        group: "connection",
        since: "1.0.0",
        summary: "Logs this connection in with a password",
        complexity: "One hash, and one comparison for each of the user's passwords",
        parse: |_| Ok(Action::Local(Local::Auth)),
        ..EMPTY
    },
    Spec {
        name: "select",
        arity: 2,
        flags: "loading stale fast",
        categories: "@fast @connection",
        group: "connection",
        since: "1.0.0",
        summary: "Makes this connection use the database with a given number",
        complexity: "O(1)",
        parse: |_| Ok(Action::Local(Local::Select)),
        ..EMPTY
    },
    Spec {
        name: "quit",
        arity: -1,
        flags: "noscript loading stale fast no_auth allow_busy",
        categories: "@fast @connection",
        group: "connection",
        since: "1.0.0",
        summary: "Disconnects after all earlier replies have been sent",
        complexity: "O(1)",
        parse: |_| Ok(Action::Local(Local::Quit)),
        ..EMPTY
    },
    Spec {
        name: "reset",
        arity: 1,
        flags: "noscript loading stale fast no_auth allow_busy",
        categories: "@fast @connection",
        group: "connection",
        since: "6.2.0",
        summary: "Discards this connection's login, transaction, subscriptions and modes",
        complexity: "Grows with the state that is discarded",
        parse: |_| Ok(Action::Local(Local::Reset)),
        ..EMPTY
    },
    Spec {
        name: "wait",
        arity: 3,
        flags: "noscript",
        categories: "@slow @connection",
        tips: "request_policy:all_shards response_policy:agg_min",
        group: "generic",
        since: "3.0.0",
        summary: "Tells how many replicas hold earlier writes. A majority needs no waiting",
        complexity: "O(1)",
        parse: wait,
        ..EMPTY
    },
    Spec {
        name: "waitaof",
        arity: 4,
        flags: "noscript",
        categories: "@slow @connection",
        tips: "request_policy:all_shards response_policy:agg_min",
        group: "generic",
        since: "7.2.0",
        summary: "Works like WAIT, because a replica counts only once it has synced a write",
        complexity: "O(1)",
        parse: waitaof,
        ..EMPTY
    },
    Spec {
        name: "client",
        arity: -2,
        flags: "",
        categories: "@slow",
        group: "connection",
        since: "2.4.0",
        summary: "Inspects and controls connections",
        complexity: "That of the subcommand",
        subcommands: CLIENT,
        ..EMPTY
    },
];

/// Milliseconds from now on.
fn timeout<'a>(argument: &[u8]) -> Result<u64, CommandError<'a>> {
    let millis =
        parse_i64(argument).ok_or(CommandError::Text("ERR timeout is not an integer or out of range"))?;
    u64::try_from(millis).map_err(|_| CommandError::Text("ERR timeout is negative"))
}

/// CLIENT LIST [TYPE type | ID id ...].
pub(super) fn list(request: Request<'_>) -> Parsed<'_> {
    ClientCondition::parse_list(&request, &mut drop)?;
    Ok(Action::Clients(ClientAsk::List))
}

/// CLIENT KILL address, or with options.
pub(super) fn kill(request: Request<'_>) -> Parsed<'_> {
    ClientCondition::parse_kill(&request, &mut drop)?;
    Ok(Action::Clients(ClientAsk::Kill))
}

/// CLIENT PAUSE millis [WRITE | ALL].
pub(super) fn pause(request: Request<'_>) -> Parsed<'_> {
    let writes_only = match request.get(3) {
        _ if request.len() > 4 => return Err(CommandError::SubcommandSyntax(request)),
        Some(mode) if is(mode, "write") => true,
        Some(mode) if !is(mode, "all") => {
            return Err(CommandError::Text("ERR CLIENT PAUSE mode must be WRITE or ALL"));
        }
        _ => false,
    };
    Ok(Action::Clients(ClientAsk::Pause { millis: timeout(request.arg(2))?, writes_only }))
}

/// CLIENT UNBLOCK id [TIMEOUT | ERROR].
pub(super) fn unblock(request: Request<'_>) -> Parsed<'_> {
    let failing = match request.get(3) {
        _ if request.len() > 4 => return Err(CommandError::SubcommandSyntax(request)),
        Some(reason) if is(reason, "error") => true,
        Some(reason) if !is(reason, "timeout") => {
            return Err(CommandError::Text("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR"));
        }
        _ => false,
    };
    let id = parse_i64(request.arg(2)).ok_or(CommandError::NotAnInteger)?;
    // No client has a negative number, nor 0.
    Ok(Action::Clients(ClientAsk::Unblock { id: u64::try_from(id).unwrap_or(0), failing }))
}

/// CLIENT REPLY ON | OFF | SKIP.
pub(super) fn reply(request: Request<'_>) -> Parsed<'_> {
    let known = ["on", "off", "skip"].into_iter().any(|mode| is(request.arg(2), mode));
    if known { Ok(Action::Local(Local::ClientReply)) } else { Err(CommandError::Syntax) }
}

/// CLIENT NO-EVICT ON | OFF.
pub(super) fn no_evict(request: Request<'_>) -> Parsed<'_> {
    let known = ["on", "off"].into_iter().any(|mode| is(request.arg(2), mode));
    if known { Ok(Action::Local(Local::ClientNoEvict)) } else { Err(CommandError::Syntax) }
}

/// CLIENT NO-TOUCH ON | OFF.
pub(super) fn no_touch(request: Request<'_>) -> Parsed<'_> {
    no_evict(request).map(|_| Action::Local(Local::Done))
}

/// CLIENT TRACKING ON | OFF and its options.
pub(super) fn tracking(request: Request<'_>) -> Parsed<'_> {
    Tracking::parse(&request).map(|_| Action::PubSub(PubSubAsk::Tracking))
}

/// WAIT replicas millis.
pub(super) fn wait(request: Request<'_>) -> Parsed<'_> {
    let replicas = parse_i64(request.arg(1)).ok_or(CommandError::NotAnInteger)?;
    Ok(Action::Clients(ClientAsk::Wait { replicas, millis: timeout(request.arg(2))? }))
}

/// WAITAOF local replicas millis.
fn waitaof(request: Request<'_>) -> Parsed<'_> {
    if !(0..=1).contains(&parse_i64(request.arg(1)).ok_or(CommandError::NotAnInteger)?) {
        return Err(CommandError::Text("ERR value is out of range, value must between 0 and 1"));
    }
    let replicas = parse_i64(request.arg(2)).filter(|replicas| *replicas >= 0);
    let replicas = replicas.ok_or(CommandError::Text("ERR value is out of range, must be positive"))?;
    Ok(Action::Clients(ClientAsk::Wait { replicas, millis: timeout(request.arg(3))? }))
}

/// REPLICAOF NO ONE is what holds. Another server cannot be followed.
pub(super) fn replicaof(request: Request<'_>) -> Parsed<'_> {
    if is(request.arg(1), "no") && is(request.arg(2), "one") {
        return Ok(Action::Local(Local::ReplicaOfNobody));
    }
    match parse_i64(request.arg(2)) {
        Some(0..=65_535) => Err(CommandError::Text(
            "ERR This server cannot follow another one: nodes replicate with --nodes and --join. From Redis, copy the keys with a client",
        )),
        _ => Err(CommandError::Text("ERR Invalid master port")),
    }
}

/// FAILOVER [TO host port [FORCE]] [ABORT] [TIMEOUT millis]. There is no replica that could take over.
pub(super) fn failover(request: Request<'_>) -> Parsed<'_> {
    if request.len() == 2 && is(request.arg(1), "abort") {
        return Err(CommandError::Text("ERR No failover in progress."));
    }
    let mut options = request.args(1);
    while let Some(option) = options.next() {
        let values = match option {
            option if is(option, "to") => 2,
            option if is(option, "timeout") => 1,
            option if is(option, "force") => 0,
            _ => return Err(CommandError::Syntax),
        };
        if (0..values).any(|_| options.next().is_none()) {
            return Err(CommandError::Syntax);
        }
    }
    Err(CommandError::Text("ERR FAILOVER requires connected replicas."))
}
