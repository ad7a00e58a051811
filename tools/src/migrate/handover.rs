//! Hands the job of keeping Pinion in sync from `import --follow` to the proxy, at an exact point.
//!
//! 1. The proxy holds all requests, and publishes a token on Redis. Redis replicates the message
//!    after all earlier writes.
//! 2. The import applies those writes, puts the token in the name of its connection to Pinion, and
//!    waits without writing.
//! 3. The proxy sees the name and closes that connection, so the import can never write again.
//!
//! If the proxy gives up before step 3, the import continues.

use std::time::{Duration, Instant};

use pinion_protocol::resp::reply::Value;

use super::connection::Connection;
use super::{Command, now_ms, parse};

/// The name of an import's connection is this prefix and its state.
const NAME_PREFIX: &str = "pinionctl-import:";
/// The state of an import that has caught up.
pub const FOLLOWING: &str = "following";
const CHANNEL: &str = "pinionctl-handover";
/// How long the import waits in step 2.
const OFFER_TIME: Duration = Duration::from_millis(1500);
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Shows the state of this import to a proxy. A user who may not name connections can still import.
pub fn announce(pinion: &mut Connection, state: &str) -> Result<(), String> {
    pinion.call(&["CLIENT", "SETNAME", &format!("{NAME_PREFIX}{state}")]).map(drop)
}

/// The token in a replicated PUBLISH, if it requests a handover.
pub fn token(command: &Command) -> Option<String> {
    match &command[..] {
        [_, channel, token] if channel == CHANNEL.as_bytes() => parse::<u64>(token).map(|n| n.to_string()),
        _ => None,
    }
}

/// Step 2. Returns whether the proxy has taken over.
pub fn offer(pinion: &mut Connection, token: &str) -> Result<bool, String> {
    // The proxy may close the connection before the reply is sent.
    let (is_closed, end) = (announce(pinion, token).is_err(), Instant::now() + OFFER_TIME);
    while !is_closed && Instant::now() < end {
        if pinion.has_input().is_err() {
            return Ok(true);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(is_closed || announce(pinion, FOLLOWING).is_err())
}

/// The id and the state of the import that is connected to this Pinion node.
fn find_import(pinion: &mut Connection) -> Result<Option<(String, String)>, String> {
    let clients = pinion.demand(&[b"CLIENT", b"LIST"])?.text().unwrap_or_default();
    Ok(clients.lines().find_map(|client| {
        let field = |name| client.split(' ').find_map(|field| field.strip_prefix(name));
        Some((field("id=")?.to_owned(), field("name=")?.strip_prefix(NAME_PREFIX)?.to_owned()))
    }))
}

pub fn import_state(pinion: &mut Connection) -> Result<Option<String>, String> {
    Ok(find_import(pinion)?.map(|(_, state)| state))
}

/// Steps 1 and 3. Returns whether they were complete before the deadline.
pub fn take_over(redis: &mut Connection, pinion: &mut Connection, deadline: Instant) -> Result<bool, String> {
    let token = now_ms().to_string();
    redis.demand(&[b"PUBLISH", CHANNEL.as_bytes(), token.as_bytes()])?;
    while Instant::now() < deadline {
        if let Some((id, _)) = find_import(pinion)?.filter(|(_, state)| *state == token) {
            return Ok(pinion.demand(&[b"CLIENT", b"KILL", b"ID", id.as_bytes()])? == Value::Int(1));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(false)
}
