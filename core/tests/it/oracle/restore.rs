//! DUMP and RESTORE of collections: recorded, large, malformed and mutated payloads.

use pinion_config::DebugAccess;
use pinion_server_testkit::NodeOptions;
use pinion_state::rdb;
use pinion_testkit::seeds;

use super::compare::comparable;
use super::differential::exchange;
use super::process::Server;
use super::reference::Reference;
use super::simulated::Simulated;
use super::wire::{Connection, Peer, Value};

const RECORDINGS: &str = include_str!("../../../testdata/payloads.txt");
const BAD: &str = "ERR Bad data format";

/// Splits a command. `x*70` stands for 70 times `x`.
pub(super) fn words(line: &str) -> Vec<Vec<u8>> {
    let repeated =
        |word: &str| word.split_once('*').and_then(|(unit, times)| Some(unit.repeat(times.parse().ok()?)));
    line.split(' ').map(|word| repeated(word).unwrap_or_else(|| word.to_owned()).into_bytes()).collect()
}

/// A reply as one line.
pub(super) fn text(reply: Value) -> String {
    match reply {
        Value::Array(items) => format!("[{}]", items.into_iter().map(text).collect::<Vec<_>>().join(" ")),
        Value::Int(number) => number.to_string(),
        Value::Simple(line) | Value::Error(line) => line,
        Value::Bulk(bytes) => bytes.escape_ascii().to_string(),
        Value::NullBulk => "nil".to_owned(),
        other => format!("{other:?}"),
    }
}

pub(super) fn ask(peer: &mut dyn Peer, line: &str) -> String {
    text(peer.ask(&words(line)))
}

fn node() -> Simulated {
    let mut options = NodeOptions { debug: DebugAccess::Yes, ..NodeOptions::small(2, 2, seeds::seed(1)) };
    options.world.wall_ms = 1_700_000_000_000;
    Simulated::start(&options)
}

fn unhex(hex: &str) -> Vec<u8> {
    let hex = hex.replace(' ', "");
    (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).expect("hex")).collect()
}

/// Adds a version and a checksum.
pub(super) fn seal(content: &[u8], version: u16) -> Vec<u8> {
    let summed = [content, &version.to_le_bytes()].concat();
    [&summed[..], &pinion_state::rdb::crc64(0, &summed).to_le_bytes()].concat()
}

/// Sends a command that has a payload in the place of `?`.
fn ask_with(peer: &mut dyn Peer, line: &str, payload: &[u8]) -> String {
    let fill = |word: Vec<u8>| if word == b"?" { payload.to_vec() } else { word };
    text(peer.ask(&words(line).into_iter().map(fill).collect::<Vec<_>>()))
}

fn dump(peer: &mut dyn Peer) -> Vec<u8> {
    peer.ask(&words("dump k")).into_bytes()
}

/// Everything that the key `k` holds, except clock readings.
fn content(node: &mut Simulated) -> Vec<Value> {
    let reads: &[&str] = match ask(node, "type k").as_str() {
        "list" => &["lrange k 0 -1", "llen k"],
        "set" => &["smembers k", "scard k"],
        "zset" => &["zrange k 0 -1 withscores", "zcard k"],
        "hash" => &["hgetall k", "hlen k", "hpexpiretime k fields 3 a b c"],
        "stream" => &["xinfo stream k full count 0"],
        _ => &["get k"],
    };
    reads.iter().map(|read| comparable(&words(read), node.ask(&words(read)))).collect()
}

/// The commands that built a key, and the names and payloads of the servers that dumped it.
type Recording = (Vec<&'static str>, Vec<(&'static str, Vec<u8>)>);

fn recordings() -> impl Iterator<Item = Recording> {
    RECORDINGS.split("\n\n").skip(1).map(|block| {
        let commands = block.lines().filter_map(|line| line.strip_prefix("> ")).collect();
        let payloads = block.lines().filter_map(|line| line.split_once(' ')).filter(|(name, _)| *name != ">");
        (commands, payloads.map(|(name, hex)| (name, unhex(hex))).collect())
    })
}

#[test]
fn payloads_of_other_servers_restore_what_their_commands_build() {
    let (node, mut kinds) = (&mut node(), std::collections::BTreeSet::new());
    for (commands, payloads) in recordings() {
        ask(node, "del k");
        commands.iter().for_each(|command| drop(ask(node, command)));
        let (expected, own) = (content(node), ("pinion", dump(node)));
        for (server, payload) in payloads.into_iter().chain([own]) {
            ask(node, "set k old");
            assert_eq!(ask_with(node, "restore k 0 ? replace", &payload), "OK", "{server}: {commands:?}");
            let [found, mut expected] =
                [content(node), expected.clone()].map(|content| text(Value::Array(content)));
            if payload[0] == 15 {
                // The format of Redis 6.2 lacks this counter. Like Redis, Pinion derives it from the ids.
                expected = expected.replace("entries-read nil", "entries-read 0");
            }
            assert_eq!(found, expected, "{server}: {commands:?}");
            kinds.insert(payload[0]);
        }
    }
    assert!(kinds.into_iter().eq([1, 2, 4, 5, 11, 12, 13, 14, 15, 16, 17, 18, 19, 20, 21, 22, 24, 25, 27]));
}

#[test]
fn rare_encodings_are_restored() {
    let node = &mut node();
    for (content, read, expected) in [
        ("03 03 0161 03312e35 0162 fe 0163 ff", "zrange k 0 -1 withscores", "[c -inf a 1.5 b inf]"),
        ("0a 10 10000000 0d000000 0200 000161 03f2 ff", "lrange k 0 -1", "[a 1]"),
        // A plain node, an empty node, and a listpack of unknown length.
        ("12 03 01 0161 02 07 07000000 0000 ff 02 09 09000000 ffff 0501 ff", "lrange k 0 -1", "[a 5]"),
        // Redis 8.6, with one idempotent producer.
        ("1a 00 00 0101 0000 0000 01 00 4064 4064 01 0170 01 0169 0101 01 00", "type k", "stream"),
        // One field has expired, and then the only one.
        ("18 0100000000000000 02 01 0161 0131 00 0162 0132", "hgetall k", "[b 2]"),
        ("18 0100000000000000 01 01 0161 0131", "exists k", "0"),
    ] {
        assert_eq!(ask_with(node, "restore k 0 ? replace", &seal(&unhex(content), 12)), "OK", "{content}");
        assert_eq!(ask(node, read), expected);
    }
}

#[test]
fn options_apply_to_collections() {
    let node = &mut node();
    ask(node, "hset k a x*2000");
    let payload = dump(node);
    for (command, expected) in [
        ("restore k 0 ?", "BUSYKEY Target key name already exists."),
        ("restore k -1 ? replace", "ERR Invalid TTL value, must be >= 0"),
        ("restore k 9223372036854775807 ? replace", "ERR invalid expire time in \\'restore\\' command"),
        ("restore k 4000000000000 ? replace absttl idletime 5", "OK"),
        ("pexpiretime k", "4000000000000"),
        ("restore k 100000 ? replace freq 5", "OK"),
        ("ttl k", "100"),
        ("restore k 0 ? replace", "OK"),
        ("ttl k", "-1"),
        (
            "debug object k",
            "Value at:0x0 refcount:1 encoding:hashtable serializedlength:33 lru:0 lru_seconds_idle:0",
        ),
        ("restore k 1 ? replace absttl", "OK"),
        ("exists k", "0"),
        ("debug object k", "ERR no such key"),
        // All three commands use the same generation.
        ("multi", "OK"),
        ("hset k b x*2000", "QUEUED"),
        ("restore k 0 ? replace", "QUEUED"),
        ("hkeys k", "QUEUED"),
        ("exec", "[1 OK [a]]"),
        ("multi", "OK"),
        ("dump k", "QUEUED"),
        ("del k", "QUEUED"),
        ("exec", &format!("[{} 1]", payload.escape_ascii())),
    ] {
        assert_eq!(ask_with(node, command, &payload), expected, "{command}");
    }
}

#[test]
fn large_collections_travel_both_ways() {
    let Some(redis) = Server::redis(&[]) else { return };
    let (mut redis, mut node) = (Connection::open(redis.address).expect("it answers"), node());
    let mut rng = fastrand::Rng::with_seed(seeds::seed(1));
    let mut element = || match rng.u8(..40) {
        0 => format!("x*{}", [63, 64, 126, 4_095, 4_096, 16_377, 16_378, 16_379][rng.usize(..8)]),
        1..20 => (rng.i64(..) >> rng.u8(..64)).to_string(),
        _ => format!("e{}", rng.u32(..)),
    };
    let mut commands = Vec::new();
    for n in 1..700 {
        let (a, b) = (element(), element());
        commands.extend([
            format!("rpush list {a}"),
            format!("sadd set {a}"),
            format!("hset hash {a} {b}"),
            format!("zadd zset {}.25 {a}", n % 50),
            format!("xadd stream {}-{} {} {b}", n / 3, n % 3, if n % 4 == 0 { &a } else { "f" }),
        ]);
    }
    commands.extend(
        ["xadd stream 999-0 f x*16378", "xdel stream 5-1", "xgroup create stream g 0"].map(String::from),
    );
    commands.extend((0..100).map(|n| format!("xreadgroup group g c{} count 5 streams stream >", n % 70)));
    for command in commands {
        redis.ask(&words(&command));
        node.ask(&words(&command));
    }
    exchange(&mut [&mut redis, &mut node], Reference::Redis7, &words("list set hash zset stream"))
        .expect("both hold the same");
}

/// A compressed string that consists of `start`, then `steps` times 264 bytes that repeat its end.
fn repetitive(start: &[u8], steps: usize) -> Vec<u8> {
    let stored = [&[start.len() as u8 - 1], start, &[0xe0, 0xff, 0].repeat(steps)].concat();
    let mut out = vec![rdb::COMPRESSED];
    [stored.len(), start.len() + 264 * steps]
        .into_iter()
        .for_each(|len| rdb::put_length(len as u64, &mut out));
    [out, stored].concat()
}

#[test]
fn a_malformed_payload_changes_nothing() {
    let node = &mut node();
    ask(node, "rpush k kept x*2000");
    let before = content(node);
    let id = |n: u8| format!("0000000000000001 00000000000000{n:02x}");
    let entry = |n: u8| {
        format!("10 {} 1c 1c000000 0a00 0101 0001 0101 816102 0001 0201 0001 0001 0101 0401 ff", id(n))
    };
    let group = |rest: &str| format!("13 00 00 0101 0000 0000 01 01 0167 0000 00 {rest}");
    let (time, pending) = ("0100000000000000", format!("01 {} 0100000000000000 01", id(1)));
    let valid = [
        format!("0f 02 {} {} 02 0102 00", entry(1), entry(2)),
        group(&format!("{pending} 01 0163 {time} 01 {}", id(1))),
    ];
    for content in valid {
        assert_eq!(ask_with(node, "restore valid 0 ? replace", &seal(&unhex(&content), 10)), "OK");
    }
    let malformed = [
        ("empty list", "01 00"),
        ("only empty nodes", "12 01 02 07 07000000 0000 ff"),
        ("count too high", "01 81ffffffffffffffff 0161"),
        ("count too low", "01 01 0161 0162"),
        ("duplicate member", "02 02 0131 c001"),
        ("duplicate field", "04 02 0161 0131 0161 0132"),
        ("duplicate scored member", "03 02 0161 0131 0161 0132"),
        ("NaN", "05 01 0161 000000000000f87f"),
        ("NaN as text", "03 01 0161 036e616e"),
        ("unsorted intset", "0b 0c 02000000 02000000 0200 0100"),
        ("wrong listpack count", "14 09 09000000 0200 0501 ff"),
        ("wrong entry size", "14 09 09000000 0100 0502 ff"),
        ("field without a value", "10 09 09000000 0100 0501 ff"),
        ("claimed length", "01 01 c3 02 817fffffffffffffff 0061"),
        ("ids out of order", &format!("0f 02 {} {} 02 0102 00", entry(2), entry(1))),
        ("wrong stream length", &format!("0f 01 {} 02 0102 00", entry(1))),
        ("last id too low", &format!("0f 01 {} 01 0100 00", entry(1))),
        ("duplicate group", "0f 00 00 0101 02 0167 0000 00 00 0167 0000 00 00"),
        ("duplicate consumer", &group(&format!("00 02 0163 {time} 00 0163 {time} 00"))),
        ("no owner", &group(&format!("{pending} 00"))),
        ("two owners", &group(&format!("{pending} 02 0163 {time} 01 {0} 0164 {time} 01 {0}", id(1)))),
    ];
    let released =
        format!("1b 00 00 0101 0000 0000 01 01 0167 0000 00 {pending} 00 01 {} 00 00 00 00 00", id(1));
    let named = [
        (unhex("01 01 c4"), "ERR Bad data format: unknown string encoding 4"),
        (unhex("09 00"), "ERR the payload holds a hash in an unsupported encoding (RDB type 9)"),
        (unhex(&released), "ERR the stream has pending entries without a consumer"),
        ([&[2, 1][..], &repetitive(b"x", 64_000)].concat(), "ERR the payload exceeds a limit"),
        ([&[1, 1][..], &repetitive(b"x", 510_000)].concat(), "would write more than 128 MiB"),
    ];
    for (case, content) in malformed {
        assert_eq!(ask_with(node, "restore k 0 ? replace", &seal(&unhex(content), 10)), BAD, "{case}");
    }
    for (content, error) in named {
        let reply = ask_with(node, "restore k 0 ? replace", &seal(&content, 14));
        assert!(reply.contains(error), "{reply}");
    }
    assert_eq!(content(node), before);
}

/// A mutated payload is refused without effect, or gives a key that can be read, copied and changed.
#[test]
fn mutated_payloads_are_restored_or_refused() {
    let (seed, count) = (seeds::seed(1), seeds::size("PINION_MUTATED_PAYLOADS", 2_000));
    let (node, mut rng) = (&mut node(), fastrand::Rng::with_seed(seed));
    let payloads: Vec<_> = recordings().flat_map(|(_, payloads)| payloads).collect();
    let (mut before, mut restored) = (content(node), 0);
    for number in 0..count {
        let payload = &payloads[rng.usize(..payloads.len())].1;
        let (mut bytes, version) = (payload[..payload.len() - 10].to_vec(), payload[payload.len() - 10]);
        for _ in 0..rng.usize(1..3) {
            let at = rng.usize(..bytes.len());
            match rng.u8(..8) {
                0 => drop(bytes.remove(at)),
                1 => bytes.insert(at, rng.u8(..)),
                2 => bytes[at] = [0, 1, 0x7f, 0x80, 0x81, 0xc3, 0xff][rng.usize(..7)],
                3 => drop(
                    bytes.splice(at..=at, [0x81].into_iter().chain((u64::MAX - rng.u64(..2)).to_be_bytes())),
                ),
                4 => bytes[at] = bytes[at].wrapping_add(1),
                _ => bytes[at] ^= 1 << rng.u8(..8),
            }
        }
        let case = format!("seed {seed}, payload {number}: {bytes:02x?}");
        let reply = ask_with(node, "restore k 0 ? replace", &seal(&bytes, version.into()));
        let after = content(node);
        if reply != "OK" {
            assert!(reply.starts_with("ERR ") && after == before, "{case}: {reply}");
            continue;
        }
        restored += 1;
        if let Value::Bulk(copy) = node.ask(&words("dump k")) {
            assert_eq!(ask_with(node, "restore k 0 ? replace", &copy), "OK", "{case}");
            assert_eq!(content(node), after, "{case}");
        }
        let changes: &[&str] = match ask(node, "type k").as_str() {
            "stream" => &[
                "xadd k * a 1",
                "xreadgroup group g one streams k >",
                "xautoclaim k g two 0 0",
                "xtrim k maxlen 1",
            ],
            _ => &["lpop k", "spop k", "zpopmin k", "hdel k a"],
        };
        changes.iter().for_each(|change| drop(ask(node, change)));
        before = content(node);
    }
    assert!((count / 20..count / 2).contains(&restored), "{restored} of {count}");
}
