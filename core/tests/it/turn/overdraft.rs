//! Requests and replies that are larger than their budgets.

use super::*;

const BUDGET_BYTES: u64 = 1 << 20;
const VALUE_BYTES: usize = 2 << 20;

/// A node whose budgets are smaller than one value, with `groups` groups on `cores` cores.
fn small_node(seed: u64, cores: u16, groups: u32) -> Node {
    plain_node(seed, cores, groups, World::default(), |settings| {
        let budget = || Budget::shared(BUDGET_BYTES, cores.into()).with_overdraft();
        settings.budgets.partial_commands = budget();
        settings.budgets.proposals = budget();
        settings.budgets.send_buffers = budget();
    })
}

fn set(key: &str) -> Vec<u8> {
    request(&[b"SET", key.as_bytes(), &vec![b'v'; VALUE_BYTES]])
}

fn bulk() -> String {
    format!("${VALUE_BYTES}\r\n{}\r\n", "v".repeat(VALUE_BYTES))
}

/// Sends bytes, lets a second pass, and returns what the client has received.
fn exchange(host: &mut Node, client: ClientId, sent: &[u8]) -> String {
    host.send(client, sent);
    host.run_until(1_000, |_| false);
    host.machines().for_each(Core::check);
    String::from_utf8(host.take_received(client)).expect("these replies are text")
}

#[test]
fn requests_and_replies_larger_than_their_budgets_are_served() {
    for (cores, groups) in [(1, 1), (2, 4)] {
        let mut host = small_node(seed(170), cores, groups);
        for core in 0..cores {
            let client = host.connect(core.into());
            // A group of the model refuses a second value while one is in flight.
            let sets = ["a", "a", "a", "b", "c"].map(set).concat();
            expect(&mut host, client, &sets, &"+OK\r\n".repeat(5));
            let reads = ["PING", "GET a", "MGET a b c"].map(words).concat();
            expect(&mut host, client, &reads, &format!("+PONG\r\n{}*3\r\n{}", bulk(), bulk().repeat(3)));
            let queued = [words("MULTI"), set("a"), set("a"), words("DISCARD")].concat();
            expect(&mut host, client, &queued, "+OK\r\n+QUEUED\r\n+QUEUED\r\n+OK\r\n");
        }
    }
}

/// O1, O4: the node holds one oversized request. A silent holder cannot keep the memory from others.
#[test]
fn one_client_at_a_time_overdraws_the_memory_for_requests() {
    let mut host = small_node(seed(171), 2, 2);
    let (holder, whole) = (host.connect(0), set("k"));
    assert_eq!(exchange(&mut host, holder, &whole[..whole.len() - 10]), "");
    let small = host.connect(0);
    expect(&mut host, small, &request(&[b"SET", b"s", &vec![b'v'; 200 << 10]]), "+OK\r\n");
    let replies: Vec<String> = (0..13)
        .map(|_| {
            let other = host.connect(1);
            exchange(&mut host, other, &whole)
        })
        .collect();
    assert!(replies[..8].iter().all(|reply| reply.starts_with("-OVERLOADED")), "{replies:?}");
    assert_eq!(replies[12], "+OK\r\n");
    assert!(host.received(holder).starts_with(b"-OVERLOADED") && host.is_closed(holder));
}

/// O1: the refused client need not ask again after the holder has become silent.
#[test]
fn one_refused_request_is_enough_to_end_a_silent_holder() {
    let mut host = small_node(seed(179), 2, 2);
    let (holder, other, whole) = (host.connect(0), host.connect(1), set("k"));
    assert_eq!(exchange(&mut host, holder, &whole[..whole.len() - 10]), "");
    assert!(exchange(&mut host, other, &whole).starts_with("-OVERLOADED"));
    let small = host.connect(0);
    for second in 2..13 {
        assert!(second > 8 || !host.is_closed(holder), "closed after {second} s");
        assert_eq!(exchange(&mut host, small, &words("PING")), "+PONG\r\n");
    }
    assert!(host.received(holder).starts_with(b"-OVERLOADED") && host.is_closed(holder));
}

/// O1, O4: the node holds one oversized reply. A client that does not read it is closed for the next.
#[test]
fn one_client_at_a_time_overdraws_the_memory_for_replies() {
    let mut host = small_node(seed(172), 2, 2);
    let (holder, beside, other) = (host.connect(0), host.connect(0), host.connect(1));
    expect(&mut host, other, &[set("k"), words("SET s small")].concat(), "+OK\r\n+OK\r\n");
    host.set_reading(holder, false);
    exchange(&mut host, holder, &words("GET k"));
    expect(&mut host, beside, &words("GET s"), "$5\r\nsmall\r\n");
    let refused = (0..30).take_while(|_| exchange(&mut host, other, &words("GET k")) != bulk()).count();
    assert!(refused <= 1, "{refused} reads were refused");
    assert_eq!(host.machines().map(|core| core.counters().clients_cut).sum::<u64>(), 1);
}

#[test]
fn a_reply_from_several_groups_beyond_the_limit_gets_a_final_error() {
    let mut host = small_node(seed(173), 2, 4);
    let client = host.connect(0);
    expect(&mut host, client, &["a", "b", "c", "d"].map(set).concat(), &"+OK\r\n".repeat(4));
    let reply = exchange(&mut host, client, &words(&format!("MGET{}", " a b c d".repeat(12))));
    assert!(reply.starts_with("-TOOLONG the reply would exceed 64 MiB"), "{reply:.80}");
}

/// The reads of another core are on their way before the size of the first reply shows.
#[test]
fn reads_whose_replies_did_not_fit_run_again() {
    const READS: usize = 48;
    let mut host = small_node(seed(174), 2, 1);
    let client = connect_relaxed(&mut host, 1);
    expect(&mut host, client, &set("k"), "+OK\r\n");
    let pipeline = words("GET k").repeat(READS);
    host.read_slowly(client);
    host.send(client, &pipeline);
    host.run_until(100, |_| false);
    host.set_reading(client, true);
    assert!(host.run_until(MILLIS, |host| host.received(client).len() == READS * bulk().len()));
    assert!(host.machines().any(|core| core.counted().requests_retried > 0));
}

#[test]
fn the_rest_of_a_refused_request_is_discarded_for_a_limited_time() {
    let mut host = small_node(seed(175), 1, 1);
    for (keeps_sending, expected_seconds) in [(true, 30), (false, 1)] {
        let (client, begun) = (host.connect(0), host.now().mono);
        host.send(client, b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$16777217\r\n");
        let mut next_piece = begun;
        while !host.is_closed(client) {
            let now = host.now().mono;
            assert!(now < begun.plus_millis(60_000), "the connection stays open");
            if keeps_sending && now >= next_piece {
                host.send(client, &words("SET k inside"));
                next_piece = now.plus_millis(100);
            }
            if host.take_turn().is_none() {
                host.pass_time(now.plus_millis(10));
            }
        }
        assert_eq!(host.now().mono.nanos_since(begun) / 1_000_000_000, expected_seconds);
        let error = "-ERR Protocol error: invalid bulk length, an argument exceeds 16777216 bytes: split the value\r\n";
        assert_eq!(host.take_received(client), error.as_bytes());
    }
    let client = host.connect(0);
    expect(&mut host, client, &words("EXISTS k"), ":0\r\n");
}
