//! The server itself, over its sockets and disks, against the oracle.

use pinion_testkit::seeds;

use super::differential::{COMMANDS_DEFAULT, differential};
use super::interruption::{Interruption, write_tables};
use super::process::{Scratch, Server};
use super::reference::Reference;
use super::wire::{Connection, Peer, Value, request};

/// A Pinion process that can be restarted, and a connection to it.
pub(super) struct Served {
    pub(super) server: Server,
    connection: Connection,
    flags: &'static [&'static str],
    scratch: Scratch,
}

impl Served {
    pub(super) fn start(name: &str, flags: &'static [&'static str]) -> Self {
        let scratch = Scratch::new(name);
        let server = Server::pinion(&scratch, flags);
        Self { connection: Connection::open(server.address).expect("it answers"), server, flags, scratch }
    }
}

impl Peer for Served {
    fn send(&mut self, bytes: &[u8]) {
        self.connection.send(bytes);
    }

    fn reply(&mut self) -> Value {
        self.connection.reply()
    }

    fn interrupt(&mut self, interruption: Interruption) {
        match interruption {
            Interruption::Flush | Interruption::Compact => return write_tables(self, interruption),
            Interruption::Stop => self.send(&request(&[b"shutdown".to_vec()])),
            Interruption::Kill => self.server.kill(),
        }
        assert_eq!(self.server.wait(), interruption == Interruption::Stop, "exit status");
        self.server = Server::pinion(&self.scratch, self.flags);
        self.connection = Connection::open(self.server.address).expect("it answers");
    }
}

#[test]
fn the_server_answers_as_the_oracle() {
    let Some(redis) = Server::redis(&[]) else { return };
    let (seed, count) = (seeds::seed(1), seeds::size("PINION_ORACLE_COMMANDS", COMMANDS_DEFAULT));
    let mut oracle = Connection::open(redis.address).expect("it answers");
    let mut server = Served::start("served", &[]);
    if let Err(difference) = differential([&mut oracle, &mut server], Reference::Redis7, seed, count) {
        panic!("{difference}");
    }
}

/// Every command of the oracle is served, or answers that it is not yet.
#[test]
fn every_command_of_the_oracle_is_served_or_comes_later() {
    use pinion_command::{LATER, lookup};
    let Some(redis) = Server::redis(&[]) else { return };
    let mut oracle = Connection::open(redis.address).expect("it answers");
    let Value::Array(names) = oracle.ask(&[b"COMMAND".to_vec(), b"LIST".to_vec()]) else { panic!("a list") };
    assert!(names.len() > 200, "{} commands", names.len());
    for name in &names {
        let Value::Bulk(name) = name else { panic!("names are bulks") };
        let text = String::from_utf8_lossy(name).to_ascii_lowercase();
        // The compatibility page lists only whole commands as missing.
        if let Some((container, _)) = text.split_once('|') {
            let served = lookup(container.as_bytes()).map(|command| command.spec().subcommands);
            assert!(served.is_none_or(|served| served.iter().any(|spec| spec.name == text)), "{text}");
            continue;
        }
        let later = LATER.binary_search(&&*text).is_ok();
        assert!(later != lookup(name).is_some(), "{text}");
    }
}

/// The RENAME waits for the lock of the MSET, which stays until its secondary is resolved.
#[test]
fn a_blocking_command_does_not_overtake_a_write_that_waits_for_a_lock() {
    let mut server = Served::start("overtaking", &[]);
    for tag in 0..100 {
        let large = "x".repeat(200);
        let lines = [
            format!("SET {{{tag}}}from string"),
            format!("MSET {{{tag}}}to 1 other {large}"),
            format!("RENAME {{{tag}}}from {{{tag}}}to"),
            format!("BLPOP {{{tag}}}from 0.001"),
        ];
        let encode = |line: &String| request(&line.split(' ').map(Vec::from).collect::<Vec<_>>());
        server.send(&lines.iter().flat_map(encode).collect::<Vec<u8>>());
        let replies = lines.map(|_| server.reply());
        assert!(!replies.iter().any(|reply| matches!(reply, Value::Error(_))), "{replies:?}");
    }
}
