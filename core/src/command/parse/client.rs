//! CLIENT, WAIT, REPLICAOF, FAILOVER.

use super::is;
use crate::command::Filter;
use crate::command::action::{Action, ClientAsk, Local};
use crate::command::error::CommandError;
use crate::resp::{Request, parse_i64};

type Parsed<'a> = Result<Action<'a>, CommandError<'a>>;

/// Milliseconds from now on.
fn timeout<'a>(argument: &[u8]) -> Result<u64, CommandError<'a>> {
    let millis =
        parse_i64(argument).ok_or(CommandError::Text("ERR timeout is not an integer or out of range"))?;
    u64::try_from(millis).map_err(|_| CommandError::Text("ERR timeout is negative"))
}

/// CLIENT LIST [TYPE type | ID id ...].
pub(in crate::command) fn list(request: Request<'_>) -> Parsed<'_> {
    Filter::of_list(&request)?;
    Ok(Action::Clients(ClientAsk::List))
}

/// CLIENT KILL address, or with options.
pub(in crate::command) fn kill(request: Request<'_>) -> Parsed<'_> {
    Filter::of_kill(&request, 0)?;
    Ok(Action::Clients(ClientAsk::Kill))
}

/// CLIENT PAUSE millis [WRITE | ALL].
pub(in crate::command) fn pause(request: Request<'_>) -> Parsed<'_> {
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
pub(in crate::command) fn unblock(request: Request<'_>) -> Parsed<'_> {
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
pub(in crate::command) fn reply(request: Request<'_>) -> Parsed<'_> {
    let known = ["on", "off", "skip"].into_iter().any(|mode| is(request.arg(2), mode));
    if known { Ok(Action::Local(Local::ClientReply)) } else { Err(CommandError::Syntax) }
}

/// CLIENT NO-EVICT ON | OFF.
pub(in crate::command) fn no_evict(request: Request<'_>) -> Parsed<'_> {
    let known = ["on", "off"].into_iter().any(|mode| is(request.arg(2), mode));
    if known { Ok(Action::Local(Local::ClientNoEvict)) } else { Err(CommandError::Syntax) }
}

/// CLIENT TRACKING ON | OFF and its options. Nobody notes which keys a client has read.
pub(in crate::command) fn tracking(request: Request<'_>) -> Parsed<'_> {
    let mut options = request.args(3);
    while let Some(option) = options.next() {
        let known = match option {
            option if is(option, "redirect") || is(option, "prefix") => options.next().is_some(),
            option => ["bcast", "optin", "optout", "noloop"].into_iter().any(|name| is(option, name)),
        };
        if !known {
            return Err(CommandError::Syntax);
        }
    }
    match request.arg(2) {
        mode if is(mode, "off") => Ok(Action::Local(Local::Done)),
        mode if is(mode, "on") => Err(CommandError::Text(
            "ERR Client side caching is not served: nobody would tell this client which keys have changed",
        )),
        _ => Err(CommandError::Syntax),
    }
}

/// WAIT replicas millis.
pub(in crate::command) fn wait(request: Request<'_>) -> Parsed<'_> {
    let replicas = parse_i64(request.arg(1)).ok_or(CommandError::NotAnInteger)?;
    Ok(Action::Clients(ClientAsk::Wait { replicas, millis: timeout(request.arg(2))? }))
}

/// REPLICAOF NO ONE is what holds. Another server cannot be followed.
pub(in crate::command) fn replicaof(request: Request<'_>) -> Parsed<'_> {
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
pub(in crate::command) fn failover(request: Request<'_>) -> Parsed<'_> {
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
