//! The line that CLIENT LIST and CLIENT INFO show of a connection, with the names of redis-server 7.0.15 and the library of 7.2.
//!
//! `fd` is the place among the connections of its core: the machine knows no descriptor. `qbuf` is what was received and not
//! carried out, `omem` what the client has not taken. `events` is what the core waits for: that the client sends, or that it
//! takes.

use pinion_command::redirect_of;
use pinion_command::transaction::Transaction;
use pinion_io::Mono;
use pinion_protocol::bus::Space;
use pinion_runtime::Address;

use crate::connection::conn::{Connection, Monitoring, Phase};

/// Appends the line of a connection, without its end.
pub fn write_line(connection: &Connection, now: Mono, out: &mut Vec<u8>) {
    let session = &connection.session;
    let client = &session.client;
    let now_ms = now.0 / 1_000_000;
    let seconds = |since_ms: u64| now_ms.saturating_sub(since_ms) / 1_000;
    let (held, owed) = (connection.input.len(), connection.reply_bytes());
    let mut put = |name: &str, value: &[u8]| {
        out.extend_from_slice(name.as_bytes());
        out.extend_from_slice(value);
    };
    let mut digits = itoa::Buffer::new();
    put("id=", digits.format(client.id).as_bytes());
    put(" addr=", session.peer.to_string().as_bytes());
    put(" laddr=", session.local.to_string().as_bytes());
    put(" fd=", digits.format(connection.id.slot).as_bytes());
    put(" name=", &client.name);
    put(" age=", digits.format(seconds(session.since_ms)).as_bytes());
    put(" idle=", digits.format(seconds(session.active_ms)).as_bytes());
    put(" flags=", flags(connection).as_bytes());
    let transaction = connection.transaction.as_deref();
    let queued = transaction.and_then(Transaction::queued).map_or(-1, |queued| queued as i64);
    put(" db=", digits.format(client.database).as_bytes());
    for (name, space) in [" sub=", " psub=", " ssub="].into_iter().zip(Space::ALL) {
        put(name, digits.format(connection.subscriptions(space)).as_bytes());
    }
    put(" multi=", digits.format(queued).as_bytes());
    put(" qbuf=", digits.format(held).as_bytes());
    put(" qbuf-free=", digits.format(connection.input.capacity() - held).as_bytes());
    put(" argv-mem=0 multi-mem=", digits.format(transaction.map_or(0, Transaction::held_bytes)).as_bytes());
    put(" rbs=0 rbp=0 obl=0 oll=0 omem=", digits.format(owed).as_bytes());
    put(" tot-mem=", digits.format(connection.input.capacity() + owed).as_bytes());
    put(" events=", if connection.paused { b"w" } else { b"r" });
    put(" cmd=", session.last_command().as_bytes());
    put(" user=", session.user());
    put(" redir=", digits.format(redirect_of(client.tracking.as_deref())).as_bytes());
    put(" resp=", digits.format(client.protocol.number()).as_bytes());
    put(" lib-name=", &client.library);
    put(" lib-ver=", &client.library_version);
}

/// The letters that the oracle has for what is unusual, in its order; N: nothing is.
fn flags(connection: &Connection) -> String {
    let tracking = connection.session.client.tracking.as_deref();
    let states = [
        ('O', connection.monitoring != Monitoring::No),
        ('P', connection.is_subscriber()),
        ('x', connection.transaction.as_deref().is_some_and(Transaction::is_open)),
        ('b', connection.is_blocked()),
        ('t', tracking.is_some()),
        ('R', tracking.is_some_and(|tracking| tracking.is_redirect_broken)),
        ('B', tracking.is_some_and(|tracking| tracking.is_broadcast)),
        ('c', connection.phase == Phase::Draining),
        ('U', matches!(connection.session.peer, Address::Unix(_))),
        ('e', connection.session.client.no_evict),
    ];
    let flags: String = states.iter().filter(|(_, holds)| *holds).map(|(letter, _)| letter).collect();
    if flags.is_empty() { "N".to_owned() } else { flags }
}
