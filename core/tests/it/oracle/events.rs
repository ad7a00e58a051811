//! Random writes of all families publish the same keyspace events as on the reference server.

use std::collections::BTreeSet;

use pinion_command::{Kind, key_uses};
use pinion_testkit::seeds;

use super::compare::{parsed, shown, word};
use super::differential::is_comparable;
use super::generate::{Generator, Request};
use super::process::Server;
use super::reference::Reference;
use super::restore::{ask, words};
use super::served::Served;
use super::wire::{Connection, Peer, Value, request};

const WRITES_PER_ROUND: u64 = 200;
const ROUNDS_MAX: u64 = 1_000;
/// A write to this key follows each command. One data group publishes its events in order.
const MARK: &str = "end-of-command";
/// The test continues until each of these events has occurred.
const EXPECTED: &str = "new del expire persist rename_from rename_to copy_to restore set incrby append \
    hset hdel hincrby hincrbyfloat lpush rpush lpop rpop linsert lset lrem ltrim sortstore sadd srem \
    sinterstore sunionstore sdiffstore zadd zincr zrem zpopmin zpopmax zremrangebyrank zremrangebyscore \
    zremrangebylex zrangestore zunionstore zinterstore zdiffstore georadiusstore geosearchstore pfadd \
    xadd xdel xtrim xgroup-create xgroup-setid xgroup-destroy xgroup-createconsumer xgroup-delconsumer";

/// A writer and a subscriber on one server.
struct Clients {
    writer: Connection,
    subscriber: Connection,
}

impl Clients {
    fn open(server: &Server) -> Self {
        let [mut writer, mut subscriber] =
            [(); 2].map(|()| Connection::open(server.address).expect("it answers"));
        // The time of an `expired` event is each server's own.
        assert_eq!(ask(&mut writer, "config set notify-keyspace-events Kg$lshztn"), "OK");
        ask(&mut writer, "config set stream-node-max-bytes 0");
        subscriber.ask(&words("psubscribe __keyspace@*"));
        Self { writer, subscriber }
    }

    /// Runs the commands, and returns the channels and events of each.
    fn run(&mut self, commands: &[Request]) -> Vec<Vec<(String, String)>> {
        let mark = request(&words(&format!("set {MARK} 1")));
        self.writer.send(
            &commands
                .iter()
                .flat_map(|command| [request(command), mark.clone()].concat())
                .collect::<Vec<_>>(),
        );
        (0..2 * commands.len()).for_each(|_| drop(self.writer.reply()));
        commands.iter().map(|_| self.events_until_mark()).collect()
    }

    fn events_until_mark(&mut self) -> Vec<(String, String)> {
        let mut events = Vec::new();
        loop {
            let Value::Array(message) = self.subscriber.reply() else { panic!("no message") };
            let [channel, event] =
                [2, 3].map(|at| message[at].clone().into_bytes().escape_ascii().to_string());
            match (channel.ends_with(MARK), event.as_str()) {
                (false, _) => events.push((channel, event)),
                (true, "set") => return events,
                (true, _) => {}
            }
        }
    }
}

fn is_write(command: &Request) -> bool {
    word(command, 0) == b"select" || parsed(command, |spec, _| spec.kind()) == Some(Kind::Write)
}

/// Whether Redis may publish `new` for a key that the command replaces.
fn may_replace(command: &Request) -> bool {
    word(command, 0).starts_with(b"restore")
        || parsed(command, |spec, request| key_uses(spec, &request).len() > 1) == Some(true)
}

/// Whether the compatibility page lists other events for a command than those of Redis.
fn has_other_events(command: &Request) -> bool {
    let has_word = |wanted: &[u8]| command.iter().any(|word| word.eq_ignore_ascii_case(wanted));
    let is_past = |pair: &[Vec<u8>]| {
        let is_option = [&b"exat"[..], b"pxat"].iter().any(|option| pair[0].eq_ignore_ascii_case(option));
        is_option && !(pair[1].starts_with(b"4") && pair[1].len() == if pair[0] == b"exat" { 10 } else { 13 })
    };
    // Such a time may have passed. The key is then stored expired, and the events of its next write can differ.
    word(command, 0) == b"set" && command.windows(2).any(is_past)
        || word(command, 0).starts_with(b"restore") && has_word(b"absttl") && word(command, 2) != b"0"
        || word(command, 0) == b"bitfield" && has_word(b"fail")
}

#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn random_writes_publish_the_events_of_the_reference_server() {
    let Some(redis) = Server::redis(&[]) else { return };
    let (seed, count) = (seeds::seed(1), seeds::size("PINION_ORACLE_COMMANDS", 4_000));
    let pinion = Served::start("events", &["--groups", "1"]);
    let mut pair = [&redis, &pinion.server].map(Clients::open);
    let (mut generator, mut absent) = (Generator::new(seed), EXPECTED.split(' ').collect::<BTreeSet<_>>());
    for round in 0.. {
        if absent.is_empty() && round * WRITES_PER_ROUND >= count {
            break;
        }
        assert!(absent.is_empty() || round < ROUNDS_MAX, "these events never occurred: {absent:?}");
        generator.begin_round(round as usize);
        let mut commands = generator.refill();
        while commands.len() < WRITES_PER_ROUND as usize {
            let command = generator.command();
            if is_write(&command) && is_comparable(Reference::Redis7, &command) && !has_other_events(&command)
            {
                commands.extend(Reference::Redis7.prelude(&command));
                commands.push(command);
            }
        }
        for commands in commands.chunks(25) {
            let [expected, got] = pair.each_mut().map(|clients| clients.run(commands));
            for ((command, mut expected), got) in commands.iter().zip(expected).zip(got) {
                if may_replace(command) {
                    expected.retain(|event| event.1 != "new" || got.contains(event));
                }
                assert_eq!(got, expected, "seed {seed}, round {round}: {:.300}", shown(command));
                absent.retain(|name| got.iter().all(|(_, event)| event != name));
            }
        }
    }
}
