//! What clients see of each other and do to each other, over several cores.

use pinion_command::acl::Users;
use pinion_mesh::publish::Published;

use super::*;

/// The lines of CLIENT LIST with these arguments.
fn list(host: &mut Node, client: ClientId, arguments: &str) -> Vec<String> {
    let line = format!("CLIENT LIST{arguments}");
    let reply = call(host, client, &line, |reply| {
        let head = reply.iter().position(|&byte| byte == b'\n');
        head.is_some_and(|head| {
            let len: usize = String::from_utf8_lossy(&reply[1..head - 1]).parse().expect("a length");
            reply.len() == head + 1 + len + 2
        })
    });
    reply.lines().skip(1).filter(|line| !line.is_empty()).map(str::to_owned).collect()
}

fn field<'a>(line: &'a str, name: &str) -> &'a str {
    let start = format!("{name}=");
    let found = line.split(' ').find_map(|word| word.strip_prefix(start.as_str()));
    found.unwrap_or_else(|| panic!("{name} is missing in {line}"))
}

fn number_of(host: &mut Node, client: ClientId) -> String {
    let reply = call(host, client, "CLIENT ID", |reply| reply.ends_with(b"\r\n"));
    reply.trim_start_matches(':').trim().to_owned()
}

/// Lets time pass, and no more than that: alone it would go on to the next deadline.
fn let_pass(host: &mut Node, millis: u64) {
    host.pause(0, millis + 1);
    host.run_until(millis, |_| false);
}

#[test]
fn clients_of_all_cores_are_listed() {
    let mut host = plain_node(seed(80), 3, 4, World::default(), |_| {});
    let clients = [host.connect(2), host.connect(0), host.connect(1), host.connect(2)];
    expect(&mut host, clients[0], &words("CLIENT SETNAME joe"), "+OK\r\n");
    let lines = ["CLIENT SETINFO LIB-NAME redis-rs", "client setinfo lib-ver 1.2", "CLIENT NO-EVICT on"];
    expect(&mut host, clients[0], &lines.map(words).concat(), &"+OK\r\n".repeat(3));
    let spaces = request(&[b"CLIENT", b"SETINFO", b"lib-ver", b"1 2"]);
    let refusal = "-ERR lib-ver cannot contain spaces, newlines or special characters.\r\n";
    expect(&mut host, clients[0], &spaces, refusal);
    expect(&mut host, clients[0], &words("CLIENT SETINFO foo x"), "-ERR Unrecognized option 'foo'\r\n");
    // The library stands behind the connection, the name does not.
    let seen = list(&mut host, clients[1], "");
    assert_eq!(seen.len(), 4, "{seen:?}");
    assert!(seen.is_sorted_by_key(|line| field(line, "id").parse::<u64>().expect("a number")));
    let joe = seen.iter().find(|line| field(line, "name") == "joe").expect("it has a name");
    let fields = ["lib-name", "lib-ver", "flags", "cmd", "user", "resp"].map(|name| field(joe, name));
    assert_eq!(fields, ["redis-rs", "1.2", "e", "client|setinfo", "default", "2"]);
    expect(&mut host, clients[0], &words("RESET"), "+RESET\r\n");
    let id = number_of(&mut host, clients[0]);
    let own = call(&mut host, clients[0], "CLIENT INFO", |reply| reply.ends_with(b"\n\r\n"));
    assert_eq!((field(&own, "name"), field(&own, "lib-name")), ("", "redis-rs"));
    assert_eq!(field(&own, "cmd"), "client|info");
    let other = number_of(&mut host, clients[1]);
    let both = list(&mut host, clients[2], &format!(" ID {id} {other} 99 {id}"));
    assert_eq!(both.len(), 2, "{both:?}");
    assert_eq!(list(&mut host, clients[2], " TYPE normal").len(), 4);
    assert_eq!(list(&mut host, clients[2], " TYPE replica").len(), 0);
}

#[test]
fn a_client_is_killed_wherever_it_is() {
    let mut host = plain_node(seed(81), 2, 4, World::default(), |_| {});
    let clients: Vec<_> = (0..6).map(|number| host.connect(number % 2)).collect();
    let (asking, others) = (clients[0], &clients[1..]);
    let addresses: Vec<String> =
        list(&mut host, asking, "").iter().map(|line| field(line, "addr").to_owned()).collect();
    assert_eq!(addresses.len(), 6);
    // The first client has port 10000, and so on.
    expect(&mut host, asking, &words("CLIENT KILL 127.0.0.1:10001"), "+OK\r\n");
    expect(&mut host, asking, &words("CLIENT KILL 127.0.0.1:10001"), "-ERR No such client\r\n");
    let id = number_of(&mut host, others[1]);
    expect(&mut host, asking, &words(&format!("CLIENT KILL ID {id} ADDR 127.0.0.1:9")), ":0\r\n");
    expect(&mut host, asking, &words(&format!("CLIENT KILL USER default ID {id}")), ":1\r\n");
    expect(&mut host, asking, &words("CLIENT KILL USER joe"), "-ERR No such user 'joe'\r\n");
    expect(&mut host, asking, &words("CLIENT KILL TYPE pubsub SKIPME no"), ":0\r\n");
    assert_eq!(list(&mut host, asking, "").len(), 4);
    expect(&mut host, asking, &words("CLIENT KILL LADDR 127.0.0.1:6379"), ":3\r\n");
    assert!(host.run_until(MILLIS, |host| others.iter().all(|&client| host.is_closed(client))));
    assert!(!host.is_closed(asking));
    // Who ends itself is answered first, and nothing behind it is carried out.
    expect(&mut host, asking, &["CLIENT KILL SKIPME no", "SET k v"].map(words).concat(), ":1\r\n");
    assert!(host.run_until(MILLIS, |host| host.is_closed(asking)));
    let last = host.connect(1);
    expect(&mut host, last, &words("GET k"), "$-1\r\n");
}

#[test]
fn a_pause_holds_back_the_commands_of_all_cores() {
    let mut host = plain_node(seed(82), 2, 4, World::default(), |_| {});
    let (asking, other, third) = (host.connect(0), host.connect(1), host.connect(0));
    expect(&mut host, asking, &words("CLIENT PAUSE 500 WRITE"), "+OK\r\n");
    // Reads go on; a write waits, and what stands behind it.
    expect(&mut host, third, &words("GET k"), "$-1\r\n");
    host.send(other, &["GET k", "SET k 1", "GET k"].map(words).concat());
    await_reply(&mut host, other, "$-1\r\n");
    let_pass(&mut host, 300);
    assert!(host.received(other).is_empty());
    let blocked = list(&mut host, asking, "").iter().filter(|line| field(line, "flags") == "b").count();
    assert_eq!(blocked, 1);
    let info = call(&mut host, asking, "INFO clients", |reply| reply.ends_with(b"\r\n\r\n"));
    assert!(info.contains("blocked_clients:1\r\n"), "{info}");
    await_reply(&mut host, other, "+OK\r\n$1\r\n1\r\n");
    assert!(host.now().mono.0 > 500_000_000);

    // Of all: the end comes from whoever asks for it.
    expect(&mut host, asking, &words("CLIENT PAUSE 9000000"), "+OK\r\n");
    for client in [asking, other, third] {
        host.send(client, &words("PING"));
    }
    let_pass(&mut host, 5_000);
    assert!([asking, other, third].iter().all(|&client| host.received(client).is_empty()));
    let fourth = host.connect(1);
    expect(&mut host, fourth, &words("CLIENT UNPAUSE"), "+OK\r\n");
    for client in [asking, other, third] {
        await_reply(&mut host, client, "+PONG\r\n");
    }
}

/// A client that goes while its command waits leaves nothing behind, and a stop does not wait for the end of a pause.
#[test]
fn clients_that_wait_may_go() {
    let mut host = plain_node(seed(83), 2, 4, World::default(), |_| {});
    let clients: Vec<_> = (0..6).map(|number| host.connect(number % 2)).collect();
    expect(&mut host, clients[0], &words("CLIENT PAUSE 600000 WRITE"), "+OK\r\n");
    for &client in &clients[1..4] {
        host.send(client, &words("SET k v"));
    }
    for &client in &clients[4..] {
        host.send(client, &["WAIT 1 0", "PING"].map(words).concat());
    }
    let blocked = |host: &Node| host.machines().map(|core| core.counters().clients_blocked).sum::<u64>();
    assert!(host.run_until(MILLIS, |host| blocked(host) == 5));
    host.vanish(clients[1]);
    host.vanish(clients[4]);
    host.finish(clients[5]);
    await_reply(&mut host, clients[5], ":0\r\n+PONG\r\n");
    assert!(host.run_until(MILLIS, |host| blocked(host) == 2 && host.is_closed(clients[5])));
    host.machines().for_each(Core::check);
    host.send(clients[0], &words("WAIT 1 0"));
    assert!(host.run_until(MILLIS, |host| blocked(host) == 3));
    host.stop();
    assert!(host.run_until(1_000, |host| (0..2).all(|core| host.exit(core).is_some())), "a core goes on");
    assert_eq!(host.received(clients[0]), b":0\r\n");
    assert_eq!(blocked(&host), 0);
}

#[test]
fn wait_takes_its_time_without_holding_up_others() {
    let mut host = plain_node(seed(84), 2, 4, World::default(), |_| {});
    let (waiting, other) = (host.connect(0), host.connect(0));
    expect(
        &mut host,
        waiting,
        &["WAIT 0 0", "SET k 1", "WAIT -1 5"].map(words).concat(),
        ":0\r\n+OK\r\n:0\r\n",
    );
    let begun = host.now().mono;
    host.send(waiting, &["INCR k", "WAIT 1 700", "INCR k"].map(words).concat());
    await_reply(&mut host, waiting, ":2\r\n");
    // What stands behind it is not carried out before its end.
    expect(&mut host, other, &words("GET k"), "$1\r\n2\r\n");
    await_reply(&mut host, waiting, ":0\r\n:3\r\n");
    let millis = host.now().mono.nanos_since(begun) / 1_000_000;
    assert!((700..720).contains(&millis), "{millis}");

    let (far, id) = (host.connect(1), number_of(&mut host, waiting));
    for (how, reply) in [
        ("", ":0\r\n"),
        (" timeout", ":0\r\n"),
        (" ERROR", "-UNBLOCKED client unblocked via CLIENT UNBLOCK\r\n"),
    ] {
        host.send(waiting, &["WAIT 2 0", "PING"].map(words).concat());
        host.run_until(50, |_| false);
        assert!(host.received(waiting).is_empty());
        expect(&mut host, far, &words(&format!("CLIENT UNBLOCK {id}{how}")), ":1\r\n");
        await_reply(&mut host, waiting, &format!("{reply}+PONG\r\n"));
        expect(&mut host, far, &words(&format!("CLIENT UNBLOCK {id}{how}")), ":0\r\n");
    }
}

/// As the oracle does it, also for replies that come from other cores and out of turn.
#[test]
fn a_client_chooses_which_replies_it_gets() {
    let mut host = plain_node(seed(85), 2, 4, World::default(), |_| {});
    let client = host.connect(0);
    for (lines, expected) in [
        ("CLIENT REPLY SKIP;SET a 1;GET a", "$1\r\n1\r\n"),
        ("CLIENT REPLY OFF;SET b 2;CLIENT REPLY SKIP;MGET a b;GET b;nonsense;CLIENT REPLY ON", "+OK\r\n"),
        ("CLIENT REPLY SKIP;CLIENT REPLY ON;GET b", "+OK\r\n$1\r\n2\r\n"),
        ("CLIENT REPLY SKIP;CLIENT REPLY SKIP;GET a;GET b", "$1\r\n2\r\n"),
        ("CLIENT REPLY OFF;RESET;GET a", "+RESET\r\n$1\r\n1\r\n"),
        ("CLIENT REPLY SKIP;RESET;GET a", "$1\r\n1\r\n"),
        ("SET a 3;CLIENT REPLY SKIP;INCR a;HELLO x;GET a;CLIENT REPLY x", ""),
    ] {
        let lines: Vec<u8> = lines.split(';').flat_map(words).collect();
        if expected.is_empty() {
            let error = "-ERR Protocol version is not an integer or out of range\r\n";
            expect(&mut host, client, &lines, &format!("+OK\r\n{error}$1\r\n4\r\n-ERR syntax error\r\n"));
        } else {
            expect(&mut host, client, &lines, expected);
        }
    }
}

/// What a monitor was shown so far, without times.
fn shown(host: &mut Node, monitor: ClientId) -> Vec<String> {
    host.run_until(20, |_| false);
    let text = String::from_utf8(host.take_received(monitor)).expect("lines are text");
    text.lines()
        .map(|line| {
            let (time, rest) = line.split_once(' ').unwrap_or((line, ""));
            if time.contains('.') { rest.to_owned() } else { line.to_owned() }
        })
        .collect()
}

/// O6: what all cores carry out is shown on every core that has a monitor, without secrets.
#[test]
fn monitors_see_what_clients_of_all_cores_send() {
    let mut host = plain_node(seed(86), 3, 4, World::default(), |settings| {
        settings.users = Published::new(Users::new(Some(b"open sesame")));
    });
    let clients = [0, 1, 2, 0, 2].map(|core| host.connect(core));
    let [one, two, three, monitor, far] = clients;
    for client in clients {
        expect(&mut host, client, &request(&[b"AUTH", b"open sesame"]), "+OK\r\n");
    }
    for client in [monitor, far] {
        expect(&mut host, client, &words("MONITOR"), "+OK\r\n");
    }
    expect(&mut host, one, &words("SET k v"), "+OK\r\n");
    expect(&mut host, two, &words("GET k"), "$1\r\nv\r\n");
    // The messages of two cores to a monitor may overtake each other.
    host.run_until(1, |_| false);
    expect(&mut host, three, &request(&[b"AUTH", b"default", b"open sesame"]), "+OK\r\n");
    expect(&mut host, three, &words("CONFIG SET requirepass x"), "+OK\r\n");
    expect(&mut host, three, &words("SET k v EX 0"), "-ERR invalid expire time in 'set' command\r\n");
    expect(&mut host, three, &words("GET"), "-ERR wrong number of arguments for 'get' command\r\n");
    let expected = [
        r#"[0 127.0.0.1:10000] "SET" "k" "v""#,
        r#"[0 127.0.0.1:10001] "GET" "k""#,
        r#"[0 127.0.0.1:10002] "AUTH" "(redacted)" "(redacted)""#,
        r#"[0 127.0.0.1:10002] "SET" "k" "v" "EX" "0""#,
    ];
    assert_eq!(shown(&mut host, monitor), expected);
    assert_eq!(shown(&mut host, far), expected);
    // A monitor touches no keys, is told once that it is one, and sees itself.
    host.send(far, &["GET k", "MONITOR", "PING"].map(words).concat());
    let own = r#"[0 127.0.0.1:10004] "PING""#;
    let error = "-ERR Replica can't interact with the keyspace";
    assert_eq!(shown(&mut host, far), [error, "+PONG", own]);
    assert_eq!(shown(&mut host, monitor), [own]);
    host.send(far, &words("RESET"));
    assert_eq!(shown(&mut host, far), ["+RESET"]);
    host.vanish(monitor);
    host.run_until(20, |_| false);
    let hash = |host: &Node| host.machines().map(|core| core.counters().output_bytes).sum::<u64>();
    let before = hash(&host);
    expect(&mut host, two, &words("GET k"), "$1\r\nv\r\n");
    assert_eq!(hash(&host) - before, 7, "lines are sent to nobody");
    assert!(shown(&mut host, far).is_empty());
    host.machines().for_each(Core::check);
}

/// What a client is owed comes before the lines that it asked for.
#[test]
fn lines_do_not_overtake_replies() {
    let mut host = plain_node(seed(89), 3, 6, World::default(), |_| {});
    let (client, other) = (connect_relaxed(&mut host, 0), host.connect(1));
    let sets: Vec<u8> = (0..20).flat_map(|key| words(&format!("SET key:{key} v"))).collect();
    host.send(client, &[sets, words("MONITOR")].concat());
    for _ in 0..50 {
        expect(&mut host, other, &words("PING"), "+PONG\r\n");
    }
    assert!(host.run_until(1_000, |host| host.received(client).len() > 21 * 5), "it is a monitor");
    assert!(host.received(client).starts_with("+OK\r\n".repeat(21).as_bytes()));
    host.machines().for_each(Core::check);
}

/// A time that nobody lives to see keeps no core awake.
#[test]
fn a_wait_may_be_as_long_as_a_number_says() {
    let mut host = plain_node(seed(90), 1, 2, World::default(), |_| {});
    let client = host.connect(0);
    host.send(client, &words("WAIT 1 9223372036854775807"));
    assert!(!host.run_until(10_000, |host| !host.received(client).is_empty()));
    host.vanish(client);
    host.run_until(100, |_| false);
    host.machines().for_each(Core::check);
}

/// O1: a monitor that takes nothing is closed when too much waits for it; others see everything.
#[test]
fn a_monitor_that_takes_nothing_is_closed() {
    let mut host = plain_node(seed(87), 2, 4, World::default(), |_| {});
    let clients = [host.connect(0), host.connect(1)];
    let [dead, good] = [host.connect(1), host.connect(1)];
    for monitor in [dead, good] {
        expect(&mut host, monitor, &words("MONITOR"), "+OK\r\n");
    }
    host.set_reading(dead, false);
    let value = vec![b'v'; 3_000];
    let pipeline = request(&[b"SET", b"k", &value]).repeat(200);
    let (mut lines, mut most) = (0, 0);
    for round in 0..20 {
        expect(&mut host, clients[round % 2], &pipeline, &"+OK\r\n".repeat(200));
        lines += shown(&mut host, good).len();
        most = most.max(host.machines().map(|core| core.counters().unsent_bytes).sum::<u64>());
    }
    assert_eq!(lines, 20 * 200);
    assert!((7 << 20..9 << 20).contains(&most), "{most} bytes were held");
    assert!(host.run_until(MILLIS, |host| host.is_closed(dead)));
    assert!(!host.is_closed(good));
    assert_eq!(host.machines().map(|core| core.counters().clients_cut).sum::<u64>(), 1);
    host.machines().for_each(Core::check);
}

/// A long list is written in pieces, between which others are served, and is whole.
#[test]
fn a_long_list_holds_nobody_up() {
    let world = World { network_micros_max: 0, ..World::default() };
    let mut host = plain_node(seed(90), 2, 4, world, |_| {});
    let clients: Vec<_> = (0..3_000).map(|number| host.connect(number % 2)).collect();
    host.run_until(10, |_| false);
    let (asking, other) = (clients[0], clients[2]);
    host.send(asking, &words("CLIENT LIST"));
    host.send(other, &words("PING"));
    assert!(host.run_until(MILLIS, |host| !host.received(other).is_empty()));
    assert!(host.received(asking).is_empty(), "the list came first");
    assert!(host.run_until(MILLIS, |host| host.received(asking).ends_with(b"\n\r\n")));
    let text = String::from_utf8(host.take_received(asking)).expect("lines are text");
    let ids: Vec<u64> = text
        .lines()
        .filter(|line| line.starts_with("id="))
        .map(|line| field(line, "id").parse().expect("a number"))
        .collect();
    assert!(ids.len() == 3_000 && ids.is_sorted());
    host.machines().for_each(Core::check);
}
