//! No client holds up a core: what one turn takes in is bounded, whatever is asked of it, and everybody's turn comes.

use pinion_cluster::exchange::execute::{REPLY_BYTES_MAX, SCANS_MAX};
use pinion_server::connection::portion::{COMMANDS_MAX, LONG_COMMANDS_MIN, UNSEEN_COMMANDS_MAX};
use pinion_server_testkit::NodeOptions;

use super::*;

const LONG_BYTES: usize = 256 << 10;
/// With its head and its end.
const LONG_REPLY_BYTES: usize = LONG_BYTES + "$262144\r\n\r\n".len();

/// Everything that clients send is there at once.
fn at_once() -> World {
    World { network_micros_max: 0, mesh_micros_max: 0, receive_bytes_max: 1 << 20, ..World::default() }
}

fn set_long_value(host: &mut Node) {
    let writer = host.connect(0);
    expect(host, writer, &request(&[b"SET", b"long", &vec![b'v'; LONG_BYTES]]), "+OK\r\n");
    expect(host, writer, &words("SET short 1"), "+OK\r\n");
}

/// Runs until `done`; answers the most commands and the most reply bytes of one turn of a core.
fn most_of_a_turn(host: &mut Node, core: usize, mut done: impl FnMut(&mut Node) -> bool) -> (usize, usize) {
    let counted = |host: &Node| {
        let counters = host.machines().nth(core).expect("there is such a core").counters();
        (counters.commands as usize, counters.output_bytes as usize)
    };
    let (mut before, mut most) = (counted(host), (0, 0));
    assert!(host.run_until(MILLIS, |host| {
        let now = counted(host);
        most = (most.0.max(now.0 - before.0), most.1.max(now.1 - before.1));
        before = now;
        done(host)
    }));
    host.machines().for_each(Core::check);
    most
}

/// O5: many who ask for long values at once are answered over several turns.
#[test]
fn a_turn_copies_so_many_bytes_at_most() {
    // On two cores the value is on one of them: once its clients are there, and once on the other.
    for (cores, at) in [(1, 0), (2, 0), (2, 1)] {
        let mut host = plain_node(seed(81), cores, u32::from(cores), at_once(), |_| {});
        set_long_value(&mut host);
        let clients: Vec<_> = (0..100).map(|_| host.connect(at)).collect();
        // At first nobody knows what they ask for; then it is expected of them.
        for unseen in [UNSEEN_COMMANDS_MAX, 2] {
            let before = host.turns();
            clients.iter().for_each(|&client| host.send(client, &words("GET long").repeat(2)));
            let (_, bytes) = most_of_a_turn(&mut host, at, |host| {
                clients.iter().all(|&client| host.received(client).len() == 2 * LONG_REPLY_BYTES)
            });
            let most = 2 * (REPLY_BYTES_MAX + unseen * LONG_REPLY_BYTES);
            assert!(cores > 1 || bytes <= most, "{bytes} bytes in one turn, not {most}");
            // A core that answers another one goes on to the end of a window of reads.
            let most = REPLY_BYTES_MAX + 16 * LONG_REPLY_BYTES;
            let turns = (host.turns() - before) as usize;
            assert!(turns >= 200 * LONG_REPLY_BYTES / (2 * most), "{turns} turns on {cores} cores");
            clients.iter().for_each(|&client| drop(host.take_received(client)));
        }
    }
}

/// O5: long pipelines of many are taken in piece by piece, and each keeps its order.
#[test]
fn a_turn_takes_in_so_many_commands_at_most() {
    let mut host = plain_node(seed(82), 2, 4, at_once(), |_| {});
    let clients: Vec<_> = (0..20).map(|_| host.connect(0)).collect();
    let pipeline: Vec<u8> = (0..2_000).flat_map(|number| words(&format!("ECHO {number}"))).collect();
    let expected: String = (0..2_000).map(|n| format!("${}\r\n{n}\r\n", n.to_string().len())).collect();
    clients.iter().for_each(|&client| host.send(client, &pipeline));
    let (commands, _) = most_of_a_turn(&mut host, 0, |host| {
        clients.iter().all(|&client| host.received(client).len() >= expected.len())
    });
    assert!(
        (COMMANDS_MAX..=2 * COMMANDS_MAX + LONG_COMMANDS_MIN).contains(&commands),
        "{commands} in one turn"
    );
    for client in clients {
        assert!(host.take_received(client) == expected.as_bytes());
    }
}

/// What every core is asked about counts as many commands.
#[test]
fn a_turn_takes_in_few_reports() {
    let mut host = plain_node(seed(85), 1, 4, at_once(), |_| {});
    let client = host.connect(0);
    host.send(client, &words("PINION STAGES RESET").repeat(100));
    let expected = "+OK\r\n".repeat(100);
    let (commands, _) = most_of_a_turn(&mut host, 0, |host| host.received(client).len() == expected.len());
    assert!((1..=20).contains(&commands), "{commands} in one turn");
    assert_eq!(host.take_received(client), expected.as_bytes());
}

/// O5: a short reply may have taken a look at megabytes, for a client of this core or for those of siblings.
#[test]
fn a_turn_carries_out_few_scans_of_bits() {
    let mut node =
        super::node::fresh(&NodeOptions { world: at_once(), ..NodeOptions::small(6, 1, seed(86)) });
    let clients: Vec<_> = (0..6).map(|core| node.connect(core)).collect();
    node.send(clients[0], &words(&format!("SET k {}", "@".repeat(5_000))));
    assert!(node.run_until(MILLIS, |node| node.received(clients[0]) == b"+OK\r\n"));
    node.take_received(clients[0]);
    let pipeline = [words("BITCOUNT k"), words("BITPOS k 0")].concat().repeat(200);
    clients.iter().for_each(|&client| node.send(client, &pipeline));
    let (expected, mut before, mut most) = (":5000\r\n:0\r\n".repeat(200), 0, 0);
    assert!(node.run_until(MILLIS, |node| {
        let reads = node.machines().flat_map(|core| core.owner().loads()).map(|range| range.load.reads).sum();
        most = u64::max(most, reads - std::mem::replace(&mut before, reads));
        clients.iter().all(|&client| node.received(client) == expected.as_bytes())
    }));
    // Two portions of its own; for siblings to the end of a window of reads.
    assert!((1..=3 * SCANS_MAX as u64 + 16).contains(&most), "{most} in one turn");
}

#[test]
fn scans_of_short_values_count_like_other_reads() {
    let mut host = plain_node(seed(87), 1, 4, at_once(), |_| {});
    let client = host.connect(0);
    host.send(client, &words("SET k @"));
    assert!(host.run_until(MILLIS, |host| host.received(client) == b"+OK\r\n"));
    host.send(client, &[words("BITCOUNT k"), words("BITPOS k 1")].concat().repeat(100));
    let expected = format!("+OK\r\n{}", ":1\r\n".repeat(200));
    let (commands, _) = most_of_a_turn(&mut host, 0, |host| host.received(client) == expected.as_bytes());
    assert!(commands > 100, "{commands} in one turn");
}

/// O5: who asks for little does not wait for what others have asked for, here or on a sibling; and those come to their turn, too.
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn a_short_request_does_not_wait_for_long_ones() {
    // On two cores the values are on one of them: once its clients are there, and once on the other.
    for (cores, at) in [(1, 0), (2, 0), (2, 1)] {
        let mut host = plain_node(seed(83), cores, u32::from(cores), at_once(), |_| {});
        set_long_value(&mut host);
        let greedy: Vec<_> = (0..50).map(|_| host.connect(at)).collect();
        let modest = host.connect(at);
        expect(&mut host, modest, &words("PING"), "+PONG\r\n");
        greedy.iter().for_each(|&client| host.send(client, &words("GET long").repeat(20)));
        assert!(
            host.run_until(MILLIS, |host| greedy.iter().any(|&client| !host.received(client).is_empty()))
        );
        let received =
            |host: &Node| greedy.iter().map(|&client| host.received(client).len()).collect::<Vec<_>>();
        let mut most_turns = 0;
        while received(&host).contains(&0) {
            let before = host.turns();
            host.send(modest, &words("GET short"));
            assert!(host.run_until(MILLIS, |host| !host.received(modest).is_empty()));
            most_turns = most_turns.max(host.turns() - before);
            assert_eq!(host.take_received(modest), b"$1\r\n1\r\n");
            // Nobody has a third share before each has had one.
            let most = received(&host).into_iter().max().unwrap_or(0);
            assert!(most <= (UNSEEN_COMMANDS_MAX + 2) * LONG_REPLY_BYTES, "{most} bytes for one of them");
        }
        let allowed = if cores == 1 { 2 } else { 12 };
        assert!(most_turns <= allowed, "{most_turns} turns for a short request, {cores} cores, at {at}");
        let whole = 20 * LONG_REPLY_BYTES;
        assert!(host.run_until(MILLIS, |host| received(host).iter().all(|&bytes| bytes == whole)));
        host.machines().for_each(Core::check);
    }
}

/// Reads that are carried out early see what their connection wrote before them, and nothing that it wrote behind them.
#[test]
fn pipelines_that_are_cut_short_see_their_own_writes_in_order() {
    for cores in [1, 2] {
        let mut host = plain_node(seed(84), cores, 4, at_once(), |_| {});
        set_long_value(&mut host);
        let clients: Vec<_> = (0..8).map(|_| host.connect(0)).collect();
        let (mut pipelines, mut expected) = (vec![Vec::new(); 8], vec![Vec::new(); 8]);
        for number in 0..2_500 {
            for (client, (sent, reply)) in pipelines.iter_mut().zip(&mut expected).enumerate() {
                sent.extend(words(&format!("GET k{client}")));
                sent.extend(words(&format!("SET k{client} {number}")));
                let before = if number == 0 { String::new() } else { (number - 1).to_string() };
                let bulk = format!("${}\r\n{before}\r\n", before.len());
                reply.extend_from_slice(if number == 0 { b"$-1\r\n" } else { bulk.as_bytes() });
                reply.extend_from_slice(b"+OK\r\n");
                if number % 500 == client {
                    sent.extend(words("GET long"));
                    reply.extend_from_slice(format!("${LONG_BYTES}\r\n").as_bytes());
                    reply.extend(vec![b'v'; LONG_BYTES]);
                    reply.extend_from_slice(b"\r\n");
                }
            }
        }
        clients.iter().zip(&pipelines).for_each(|(&client, sent)| host.send(client, sent));
        for (&client, expected) in clients.iter().zip(&expected) {
            assert!(host.run_until(MILLIS, |host| host.received(client).len() >= expected.len()));
            assert!(host.take_received(client) == *expected, "client {client:?} on {cores} cores");
        }
        host.machines().for_each(Core::check);
    }
}
