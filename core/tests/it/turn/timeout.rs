//! Tests of the timeouts that close inactive clients.

use pinion_config::Live;
use pinion_mesh::publish::Published;

use super::*;

/// A node with these settings; they are its own, to be changed by clients.
fn node(seed: u64, cores: u16, settings: &[(&str, &str)]) -> Node {
    let shown = ["timeout", "client-output-buffer-limit"].map(|name| (name.to_owned(), String::new()));
    let live = Live { shown: shown.into(), ..Live::default() };
    let live = Published::new(live.with(settings.iter().copied()).expect("they make sense"));
    plain_node(seed, cores, 2, World::default(), |settings| settings.live = live.clone())
}

/// Lets virtual time pass: it goes no further than that, also when nothing else is to happen. The first core has no turn meanwhile:
/// what it was sent just before, it may see at the end only.
fn wait(host: &mut Node, millis: u64) {
    let until = host.now().mono.plus_millis(millis);
    host.pause(0, millis);
    assert!(host.run_until(millis, |host| host.now().mono >= until));
}

/// Who is silent for longer than `timeout` is closed, and nobody else.
#[test]
fn silent_clients_are_closed_in_their_time() {
    let mut host = node(seed(71), 2, &[("timeout", "10")]);
    let (silent, talker, reader) = (host.connect(0), host.connect(1), host.connect(0));
    // Their time begins when their core has seen them.
    expect(&mut host, reader, &words("PING"), "+PONG\r\n");
    for _ in 0..3 {
        assert!(!host.is_closed(silent), "its time is not over");
        wait(&mut host, 4_000);
        expect(&mut host, talker, &words("PING"), "+PONG\r\n");
        expect(&mut host, reader, &words("PING"), "+PONG\r\n");
    }
    assert!(host.run_until(1_000, |host| host.is_closed(silent)));
    let info = call(&mut host, talker, "INFO stats", |reply| reply.ends_with(b"\r\n\r\n"));
    assert!(info.contains("clients_timed_out:1\r\n"), "{info}");
    assert!(host.run_until(30_000, |host| host.is_closed(talker) && host.is_closed(reader)));
    host.machines().for_each(Core::check);
}

/// A core that sleeps for want of work hears of a change as well.
#[test]
fn a_timeout_reaches_cores_that_sleep() {
    let mut host = node(seed(76), 2, &[]);
    let (silent, admin) = (host.connect(1), host.connect(0));
    expect(&mut host, silent, &words("PING"), "+PONG\r\n");
    wait(&mut host, 20_000);
    expect(&mut host, admin, &words("CONFIG SET timeout 5"), "+OK\r\n");
    assert!(host.run_until(1_000, |host| host.is_closed(silent)));
    host.machines().for_each(Core::check);
}

/// A change of `timeout` concerns the clients that are there.
#[test]
fn a_timeout_may_come_and_go() {
    let mut host = node(seed(72), 1, &[]);
    let (old, other) = (host.connect(0), host.connect(0));
    expect(&mut host, other, &words("PING"), "+PONG\r\n");
    wait(&mut host, 20_000);
    expect(&mut host, other, &words("CONFIG SET timeout 5"), "+OK\r\n");
    assert!(host.run_until(1_000, |host| host.is_closed(old)));
    expect(&mut host, other, &words("CONFIG SET timeout 0"), "+OK\r\n");
    wait(&mut host, 20_000);
    expect(&mut host, other, &words("PING"), "+PONG\r\n");
}

/// O1: the hard limit closes at once, before anything of the reply is sent; the soft one when its time is over, unless the client
/// takes enough before.
#[test]
fn who_leaves_too_much_untaken_is_closed() {
    let limits = ("client-output-buffer-limit", "normal 1mb 100kb 5");
    let mut host = node(seed(73), 1, &[limits]);
    let [writer, hard, slow, late, good] = [(); 5].map(|()| host.connect(0));
    for (key, bytes) in [("large", 1 << 20), ("middle", 200 << 10), ("small", 50 << 10)] {
        expect(&mut host, writer, &request(&[b"SET", key.as_bytes(), &vec![b'v'; bytes]]), "+OK\r\n");
    }
    host.send(hard, &words("GET large"));
    for client in [slow, late] {
        host.set_reading(client, false);
        host.send(client, &words("GET middle"));
    }
    host.set_reading(good, false);
    host.send(good, &words("GET small"));
    wait(&mut host, 3_000);
    expect(&mut host, writer, &words("PING"), "+PONG\r\n");
    assert!(host.is_closed(hard) && host.received(hard).is_empty());
    assert!(!host.is_closed(slow) && !host.is_closed(late));
    host.set_reading(late, true);
    wait(&mut host, 1_000);
    expect(&mut host, writer, &words("PING"), "+PONG\r\n");
    host.set_reading(late, false);
    host.send(late, &words("GET middle"));
    wait(&mut host, 3_000);
    assert!(host.run_until(2_000, |host| host.is_closed(slow)), "its time is over");
    assert!(!host.is_closed(late), "it had taken everything in between");
    wait(&mut host, 6_000);
    assert!(host.run_until(1_000, |host| host.is_closed(late)));
    assert!(!host.is_closed(good));
    let info = call(&mut host, writer, "INFO stats", |reply| reply.ends_with(b"\r\n\r\n"));
    assert!(info.contains("client_output_buffer_limit_disconnections:3\r\n"), "{info}");
    host.machines().for_each(Core::check);
}
