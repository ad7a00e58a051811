//! Clients that do not read, or not yet.

use pinion_server::connection::conn::{PROBATION_BYTES, UNSENT_BYTES_MAX};

use super::*;

/// Sets the key `k`; answers the reply to its GET.
fn set_value(host: &mut Node, bytes: usize) -> String {
    let (writer, value) = (host.connect(0), "v".repeat(bytes));
    expect(host, writer, &request(&[b"SET", b"k", value.as_bytes()]), "+OK\r\n");
    format!("${bytes}\r\n{value}\r\n")
}

fn held_bytes(host: &Node) -> usize {
    host.machines().flat_map(|core| core.conns().iter().map(|conn| conn.reply_bytes())).sum()
}

/// O5: for who has never read, one long reply is made at a time; for who has, several are.
#[test]
fn long_replies_are_made_ahead_only_for_who_has_read() {
    for (cores, at) in [(1, 0), (2, 0), (2, 1)] {
        let mut host = plain_node(seed(91), cores, u32::from(cores), World::default(), |_| {});
        let reply = set_value(&mut host, PROBATION_BYTES / 4);
        let client = host.connect(at);
        for ahead in [1..=1, 2..=UNSENT_BYTES_MAX.div_ceil(reply.len())] {
            host.set_reading(client, false);
            host.send(client, &words("GET k").repeat(16));
            host.run_until(2_000, |_| false);
            let held = held_bytes(&host) / reply.len();
            assert!(ahead.contains(&held), "{held} replies are held on core {at} of {cores}");
            host.set_reading(client, true);
            await_reply(&mut host, client, &reply.repeat(16));
        }
    }
}

/// A client may send all of a pipeline before it reads, as redis-py does, also where the first reply alone is more than it may leave
/// untaken.
#[test]
fn a_pipeline_may_be_sent_whole_before_anything_is_read() {
    for (cores, value_bytes, count) in
        [(1, 300, 20_000), (2, 300, 20_000), (1, 200 << 10, 1), (2, 2 << 20, 1)]
    {
        let mut host = plain_node(seed(92), cores, 2, World::default(), |_| {});
        let reply = set_value(&mut host, value_bytes);
        let client = host.connect(0);
        host.set_reading(client, false);
        host.send(client, &[words("GET k").repeat(count), words("PING").repeat(10_000)].concat());
        let is_sent = host.run_until(MILLIS, |host| host.unreceived_bytes(client) == 0);
        assert!(is_sent, "each waits for the other, behind {count} values of {value_bytes} bytes");
        host.set_reading(client, true);
        await_reply(&mut host, client, &(reply.repeat(count) + &"+PONG\r\n".repeat(10_000)));
    }
}

const BUDGET_BYTES: usize = 32 << 20;

/// A node with clients that ask for far more than its budget, and read nothing; and the reply to a GET.
fn with_endless_senders(seed: u64, count: usize) -> (Node, Vec<ClientId>, String) {
    let mut host = plain_node(seed, 1, 2, World::default(), |settings| {
        settings.budgets.send_buffers = Budget::fixed(BUDGET_BYTES as u64);
    });
    let reply = set_value(&mut host, 10 << 10);
    let clients: Vec<_> = (0..count).map(|_| host.connect(0)).collect();
    for &client in &clients {
        host.set_reading(client, false);
        host.send(client, &words("GET k").repeat(20_000));
    }
    (host, clients, reply)
}

/// O1, O5: those who send without end and never read get half of the memory for replies, and others miss nothing.
#[test]
fn who_sends_without_end_leaves_room_for_others() {
    for count in [1, 12] {
        let (mut host, clients, reply) = with_endless_senders(seed(93), count);
        host.run_until(5_000, |_| false);
        let held = held_bytes(&host);
        assert!(
            (BUDGET_BYTES * 7 / 16..=BUDGET_BYTES / 2).contains(&held),
            "{held} bytes for {count} clients"
        );
        assert!(clients.iter().all(|&client| host.is_paused(client)));
        let other = host.connect(0);
        expect(&mut host, other, &words("GET k").repeat(1_000), &reply.repeat(1_000));
    }
}

/// O5: who sends more than there is room for is closed in the end, and then the pipeline of another one goes on.
#[test]
fn nobody_waits_for_ever_to_send() {
    let (mut host, endless, reply) = with_endless_senders(seed(94), 1);
    host.run_until(5_000, |_| false);
    let client = host.connect(0);
    host.set_reading(client, false);
    host.send(client, &[words("GET k").repeat(500), words("PING").repeat(10_000)].concat());
    assert!(host.run_until(20_000, |host| host.unreceived_bytes(client) == 0));
    assert!(host.is_closed(endless[0]));
    host.set_reading(client, true);
    await_reply(&mut host, client, &(reply.repeat(500) + &"+PONG\r\n".repeat(10_000)));
}

/// O5: a slow reader that was given replies ahead pays for them, and not the client whose pipeline waits for the memory. As long as
/// nobody does, it stays.
#[test]
fn a_slow_reader_costs_itself_only() {
    let (mut host, slow, reply) = with_endless_senders(seed(96), 1);
    host.run_until(5_000, |_| false);
    let client = host.connect(0);
    host.set_reading(client, false);
    let mut has_sent = false;
    for second in 0..60 {
        if second % 4 == 0 {
            host.read_once(slow[0]);
        }
        if second == 30 {
            assert!(!host.is_closed(slow[0]) && !host.received(slow[0]).is_empty());
            host.send(client, &[words("GET k").repeat(500), words("PING").repeat(10_000)].concat());
        }
        host.run_until(1_000, |_| false);
        has_sent = second > 30 && host.unreceived_bytes(client) == 0;
    }
    assert!(has_sent && !host.is_closed(client) && host.is_closed(slow[0]));
    host.set_reading(client, true);
    await_reply(&mut host, client, &(reply.repeat(500) + &"+PONG\r\n".repeat(10_000)));
}

/// Who pauses for a moment in its reading is not taken for one that will read only in the end.
#[test]
fn a_short_pause_earns_few_replies() {
    let (mut host, ..) = with_endless_senders(seed(95), 1);
    for (millis, most) in [(200, 1), (400, 4)] {
        host.run_until(millis, |_| false);
        let held = held_bytes(&host);
        assert!(held < (most + 1) * UNSENT_BYTES_MAX, "{held} bytes after {millis} ms more");
    }
}
