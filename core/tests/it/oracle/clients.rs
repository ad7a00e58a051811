//! What clients ask about each other, and do to each other, of two real servers.

use super::process::{Scratch, Server};
use super::wire::{Connection, Peer, Value};

fn request(line: &str) -> Vec<Vec<u8>> {
    line.split(' ').map(|word| word.as_bytes().to_vec()).collect()
}

/// The names of the fields of each line: most values are each server's own. Those of 7.2 are left out.
pub(super) fn fields(value: Value) -> Value {
    let names = |bytes: Vec<u8>| {
        let text = String::from_utf8(bytes).expect("lines are text");
        let lines = text.lines().map(|line| {
            let fields = line.split(' ').filter(|field| !field.starts_with("lib-"));
            let own = ["name=", "flags=", "db=", "cmd=", "user=", "redir=", "resp="];
            let shown = fields.map(|field| match field.split_once('=') {
                Some((name, _)) if !own.iter().any(|own| field.starts_with(own)) => name,
                _ => field,
            });
            shown.collect::<Vec<_>>().join(" ")
        });
        lines.collect::<Vec<_>>().join("\n").into_bytes()
    };
    match value {
        Value::Bulk(bytes) => Value::Bulk(names(bytes)),
        Value::Verbatim(bytes) => Value::Verbatim(names(bytes)),
        other => other,
    }
}

/// Waits until a server knows of no other client: one that left a moment ago may still stand in its lists, as each core learns of
/// its own clients.
fn wait_alone(peer: &mut Connection) {
    let alone = (0..2000).any(|_| {
        std::thread::park_timeout(std::time::Duration::from_millis(5));
        let Value::Bulk(lines) = peer.ask(&request("CLIENT LIST")) else { panic!("lines") };
        lines.iter().filter(|byte| **byte == b'\n').count() == 1
    });
    assert!(alone, "a client that left is still listed");
}

#[test]
fn clients_are_answered_about_each_other_as_by_the_oracle() {
    let Some(redis) = Server::redis(&[]) else { return };
    let scratch = Scratch::new("clients");
    let pinion = Server::pinion(&scratch, &["--groups", "2"]);
    let mut pair =
        [redis.address, pinion.address].map(|address| Connection::open(address).expect("it answers"));
    pair.iter_mut().for_each(wait_alone);
    for protocol in ["HELLO 2", "HELLO 3"] {
        for peer in &mut pair {
            peer.ask(&request(protocol));
        }
        for line in include_str!("clients.txt").lines() {
            let [expected, got] = pair.each_mut().map(|peer| fields(peer.ask(&request(line)).sorted()));
            assert_eq!(got, expected, "{protocol}, {line}");
        }
    }
    // Its own address is the old form's way to end oneself.
    let own = pair.each_mut().map(|peer| {
        let Value::Verbatim(line) = peer.ask(&request("CLIENT INFO")) else { panic!("a line") };
        let line = String::from_utf8_lossy(&line).into_owned();
        line.split(' ').find_map(|field| field.strip_prefix("addr=")).expect("an address").to_owned()
    });
    for (peer, address) in pair.into_iter().zip(own) {
        let mut peer = peer;
        assert_eq!(peer.ask(&request(&format!("CLIENT KILL {address}"))), Value::Simple("OK".to_owned()));
        assert!(peer.exchange(b"").is_empty());
    }
}

/// The same commands give the same lines, but for times and addresses.
#[test]
fn monitors_see_what_those_of_the_oracle_see() {
    let Some(redis) = Server::redis(&[]) else { return };
    let scratch = Scratch::new("monitor");
    let pinion = Server::pinion(&scratch, &["--groups", "2"]);
    let lines: [&[&[u8]]; 12] = [
        &[b"SET", b"k", b"\0\n\"\\ \xff\x07\x08\t\r~\x7f"],
        &[b"get", b"k"],
        &[b"GET"],
        &[b"nonsense"],
        &[b"AUTH", b"joe", b"pw"],
        &[b"HELLO", b"3", b"AUTH", b"default", b"pw", b"SETNAME", b"me"],
        &[b"CONFIG", b"GET", b"port"],
        &[b"CLIENT", b"GETNAME"],
        &[b"CLIENT", b"LIST"],
        &[b"SET", b"k", b"v", b"EX", b"0"],
        &[b"WAIT", b"1", b"10"],
        &[b"ECHO", b"end"],
    ];
    let [expected, got] = [redis.address, pinion.address].map(|address| {
        let [mut monitor, mut client] = [(); 2].map(|()| Connection::open(address).expect("it answers"));
        assert_eq!(monitor.ask(&request("MONITOR")), Value::Simple("OK".to_owned()));
        for line in lines {
            client.ask(&line.iter().map(|word| word.to_vec()).collect::<Vec<_>>());
        }
        let mut seen = Vec::new();
        while seen.last().is_none_or(|line: &String| !line.contains("\"end\"")) {
            let Value::Simple(line) = monitor.reply() else { panic!("a line") };
            let (head, command) = line.split_once("] ").expect("an address");
            assert!(
                head.contains(" [0 127.0.0.1:")
                    && head.split(' ').next().is_some_and(|time| time.len() == 17)
            );
            seen.push(command.to_owned());
        }
        seen
    });
    assert_eq!(got, expected);
}
