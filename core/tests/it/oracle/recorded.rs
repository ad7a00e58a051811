//! Sequences that Redis-compatible servers often get wrong, with their replies.
//!
//! In a recording, a sequence begins with a `# title` line and starts from an empty database. Each further line is
//! a command, an arrow and the reply in RESP2. In the recordings of modules, a backtick stands for an escaped double quote.

use pinion_server_testkit::{Cluster, ClusterClient, NodeOptions};
use pinion_state::members::Level;
use pinion_testkit::seeds;

use super::generate::Request;
use super::process::Server;
use super::simulated::Simulated;
use super::wire::{Connection, Peer, Value};

/// The replies of Redis 7.0.15.
const REDIS_7: &str = include_str!("../../../testdata/replies.txt");
/// The replies of Redis 8.8, where they are new.
const REDIS_8: &str = include_str!("../../../testdata/replies-8.txt");
/// The replies of Redis 8.8.0 with RedisJSON 8.8.0, which was built from its source without BSON and CBOR.
const JSON: &str = include_str!("../../../testdata/replies-json.txt");
/// The replies of Pinion 0.3 to most of the same commands.
const JSON_AT_LEVEL_2: &str = include_str!("../../../testdata/replies-json-0.3.txt");
/// Pinion's own replies to JSON and Bloom filter commands. No other server has confirmed them.
const MODULES: &str = include_str!("../../../testdata/replies-modules.txt");

/// Splits a command at spaces. Double quotes enclose a word, and a backslash escapes a character.
fn words(command: &str) -> Request {
    let (mut words, mut is_quoted, mut bytes) = (vec![Vec::new()], false, command.bytes());
    while let Some(byte) = bytes.next() {
        let word = words.last_mut().expect("there is a word");
        match byte {
            b'"' => is_quoted = !is_quoted,
            b'\\' => word.extend(bytes.next()),
            b' ' if !is_quoted => words.push(Vec::new()),
            _ => word.push(byte),
        }
    }
    words
}

/// A reply in the notation of the recording.
fn text(reply: Value) -> String {
    match reply {
        Value::Array(items) => format!("[{}]", items.into_iter().map(text).collect::<Vec<_>>().join(", ")),
        Value::Error(line) => format!("-{}", line.replace("\\'", "'")),
        Value::NullBulk => "$-1".to_owned(),
        Value::NullArray => "*-1".to_owned(),
        other => format!("{other:?}"),
    }
}

fn replay(peer: &mut dyn Peer, recording: &str) {
    let mut replies = 0;
    for sequence in recording.split("\n\n") {
        assert_eq!(text(peer.ask(&words("FLUSHALL"))), "+OK");
        let (title, lines) = sequence.split_once('\n').expect("a sequence has a title");
        for line in lines.lines() {
            let (command, expected) = line.split_once("  =>  ").expect("a command and its reply");
            assert_eq!(text(peer.ask(&words(command))), expected, "{title}: {command}");
            replies += 1;
        }
    }
    assert!(replies > 60, "only {replies} replies were compared");
}

#[test]
fn pinion_gives_the_recorded_replies() {
    let mut options = NodeOptions::small(2, 6, seeds::seed(1));
    options.world.wall_ms = 1_700_000_000_000;
    for recording in [REDIS_7, REDIS_8, &MODULES.replace('`', "\\\"")] {
        replay(&mut Simulated::start(&options), recording);
    }
}

#[test]
fn json_commands_give_the_replies_of_redisjson() {
    let options = NodeOptions::small(2, 4, seeds::seed(1));
    replay(&mut Simulated::start(&options), &JSON.replace('`', "\\\""));
}

/// A client of a cluster that stays at feature level 2. A single node would raise its level.
struct AtLevel2(Cluster, ClusterClient);

impl AtLevel2 {
    const MILLIS: u64 = 10_000;

    fn start() -> Self {
        let options = NodeOptions { level: Level(2), ..NodeOptions::small(1, 2, seeds::seed(1)) };
        let mut cluster = Cluster::start(vec![options; 3]);
        assert!(cluster.run_until(Self::MILLIS, |cluster| cluster.serves()), "the groups have no leaders");
        // The level comes into force after the election.
        cluster.run_until(Self::MILLIS, |_| false);
        let client = cluster.connect(0, 0);
        Self(cluster, client)
    }
}

impl Peer for AtLevel2 {
    fn send(&mut self, bytes: &[u8]) {
        self.0.send(self.1, bytes);
    }

    fn reply(&mut self) -> Value {
        let (client, mut received, mut reply) = (self.1, Vec::new(), None);
        self.0.run_until(Self::MILLIS, |cluster| {
            received.extend(cluster.take_received(client).expect("the node runs"));
            reply = Value::read(&mut received.as_slice()).ok();
            reply.is_some()
        });
        reply.expect("a reply comes")
    }
}

/// A log that release 0.3 wrote must replay with the same results.
#[test]
fn json_commands_keep_their_results_at_exec_level_2() {
    replay(&mut AtLevel2::start(), &JSON_AT_LEVEL_2.replace('`', "\\\""));
}

#[test]
fn the_reference_server_gives_the_recorded_replies() {
    let Some(redis) = Server::redis(&[]) else { return };
    replay(&mut Connection::open(redis.address).expect("it answers"), REDIS_7);
}

#[test]
#[ignore = "needs redis-server 8.8 in PATH; `.ci/run current-redis` runs it"]
fn redis_8_gives_the_recorded_replies() {
    let redis = Server::on_path("redis-server", "8.8");
    replay(&mut Connection::open(redis.address).expect("it answers"), REDIS_8);
}
