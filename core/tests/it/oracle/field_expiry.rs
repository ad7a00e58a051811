//! The hash-field expiry commands, which the reference server lacks. The replies are those of Redis 7.4.

use pinion_server_testkit::NodeOptions;
use pinion_testkit::seeds;

use super::differential::{RESTART_MS, compare, exchange};
use super::generate::Generator;
use super::interruption::Interruption;
use super::process::Server;
use super::reference::Reference;
use super::served::Served;
use super::simulated::Simulated;
use super::wire::{Connection, Peer, Value};

const COMMANDS_PER_ROUND: u64 = 300;

const TRANSCRIPT: &str = "\
hexpire h 100 fields 2 a b => [-2 -2]
httl h fields 1 a => [-2]
hpersist h fields 1 a => [-2]
hset h a 1 b 2 c 3 => 3
hexpire h 1000 xx fields 2 a z => [0 -2]
hexpire h 1000 gt fields 1 a => [0]
hexpire h 1000 NX FIELDS 2 a a => [1 0]
hpexpire h 2000000 lt fields 2 a b => [0 1]
httl h fields 4 a b c z => [1000 2000 -1 -2]
hpexpireat h 4000000000001 gt fields 1 a => [1]
hexpireat h 4000000000 fields 1 b => [1]
hexpiretime h fields 2 a b => [4000000001 4000000000]
hpexpiretime h fields 2 a b => [4000000000001 4000000000000]
hincrby h a 1 => 2
hincrbyfloat h a 0.5 => 2.5
hset h b 5 => 0
hpexpiretime h fields 2 a b => [4000000000001 -1]
hpersist h fields 3 a b z => [1 -1 -2]
hpttl h fields 1 a => [-1]
hexpire h 0 fields 2 a a => [2 -2]
hexpire h 1000 fields 2 b c => [1 1]
ttl h => -1
persist h => 0
hexpire h x fields 1 b => ERR value is not an integer or out of range
hexpire h -1 fields 1 b => ERR invalid expire time, must be >= 0
hexpire h 70368744177 fields 1 b => ERR invalid expire time in 'hexpire' command
hpexpireat h 70368744177663 fields 1 b => [1]
hpexpireat h 70368744177664 fields 1 b => ERR invalid expire time in 'hpexpireat' command
hexpire h 1 nx xx fields 1 b => ERR Mandatory argument FIELDS is missing or not at the right position
hexpire h 1 nx fields 0 => ERR Parameter `numFields` should be greater than 0
hexpire h 1 fields 2 b => ERR The `numfields` parameter must match the number of arguments
httl h field 1 b => ERR Mandatory argument FIELDS is missing or not at the right position
httl none fields x b => ERR Number of fields must be a positive integer
hpersist h fields 1 b c => ERR The `numfields` parameter must match the number of arguments
hexpireat h 1 fields 2 b c => [2 2]
type h => none
set s v => OK
hexpire s x fields 1 a => WRONGTYPE Operation against a key holding the wrong kind of value
httl s fields 1 a => WRONGTYPE Operation against a key holding the wrong kind of value";

fn text(reply: Value) -> String {
    match reply {
        Value::Array(items) => format!("[{}]", items.into_iter().map(text).collect::<Vec<_>>().join(" ")),
        Value::Int(number) => number.to_string(),
        Value::Simple(line) | Value::Error(line) => line.replace("\\'", "'"),
        bulk => bulk.into_bytes().escape_ascii().to_string(),
    }
}

#[test]
fn field_expiry_commands_give_the_recorded_replies() {
    let mut options = NodeOptions::small(1, 1, 1);
    options.world.wall_ms = 1_700_000_000_000;
    let mut node = Simulated::start(&options);
    for line in TRANSCRIPT.lines() {
        let (command, expected) = line.split_once(" => ").expect("a command and its reply");
        let words: Vec<_> = command.split(' ').map(Vec::from).collect();
        assert_eq!(text(node.ask(&words)), expected, "{command}");
    }
}

#[test]
#[ignore = "needs redis-server 7.4 in PATH; `.ci/run field-expiry` runs it"]
fn random_field_expiry_commands_match_redis_7_4() {
    let (seed, count) = (seeds::seed(1), seeds::size("PINION_ORACLE_COMMANDS", 3_000));
    let redis = Server::on_path("redis-server", "7.4");
    let mut redis = Connection::open(redis.address).expect("it answers");
    let mut pair: [&mut dyn Peer; 2] = [&mut redis, &mut Served::start("field-expiry", &[])];
    let mut generator = Generator::new(seed);
    for round in 0..count.div_ceil(COMMANDS_PER_ROUND) as usize {
        for _ in 0..COMMANDS_PER_ROUND {
            let command = generator.on_expiring_fields();
            let replies = pair.each_mut().map(|peer| peer.ask(&command));
            let result = compare(Reference::Redis8, &command, replies, &mut Vec::new(), 3 * RESTART_MS);
            assert_eq!(result, Ok(()), "seed {seed}, round {round}");
        }
        pair[1].interrupt(Interruption::of_round(round));
        let Value::Array(keys) = pair[0].ask(&["keys", "*1"].map(Vec::from)) else { panic!("no keys") };
        let keys: Vec<_> = keys.into_iter().map(Value::into_bytes).collect();
        assert_eq!(exchange(&mut pair, Reference::Redis7, &keys), Ok(()), "seed {seed}, round {round}");
    }
}
