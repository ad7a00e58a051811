//! JSON documents and Bloom filters: limits, restarts, payloads and random input.

use pinion_testkit::fuzz::{Rounds, scribble};
use pinion_testkit::seeds;
use serde_json::json;

use super::interruption::Interruption;
use super::restore::{ask, seal, text, words};
use super::simulated::Simulated;
use super::wire::{Peer, Value};

pub(super) fn node() -> Simulated {
    let mut options = crate::turn::roomy(2, 4, seeds::seed(1));
    options.world.wall_ms = 1_700_000_000_000;
    Simulated::start(&options)
}

fn call(node: &mut Simulated, line: &str, last: &[u8]) -> Value {
    node.ask(&[words(line), vec![last.to_vec()]].concat())
}

fn items(range: std::ops::Range<u32>) -> String {
    Vec::from_iter(range.map(|item| item.to_string())).join(" ")
}

/// How many of these items a filter reports.
fn found(node: &mut Simulated, key: &str, range: std::ops::Range<u32>) -> usize {
    ask(node, &format!("bf.mexists {key} {}", items(range))).matches('1').count()
}

#[test]
fn documents_beyond_a_limit_are_refused_and_change_nothing() {
    let node = &mut node();
    let nested = |depth: usize| "[".repeat(depth) + &"]".repeat(depth);
    let string = |bytes: usize| format!("\"{}\"", "x".repeat(bytes - 2));
    assert_eq!(ask(node, &format!("json.set deep $ {}", nested(128))), "OK");
    assert_eq!(ask(node, &format!("json.set long $ {}", string((16 << 20) - 100))), "OK");
    for command in [
        format!("json.set new $ {}", nested(129)),
        format!("json.set new $ {}", nested(100_000)),
        format!("json.arrappend deep $ {}", nested(128)),
        format!("json.strappend long $ {}", string(200)),
    ] {
        let reply = ask(node, &command);
        assert!(reply.starts_with("TOOLONG a JSON document may have 64 MiB"), "{command:.30}: {reply}");
    }
    let unchanged = ["exists new", "json.arrlen deep", "json.strlen long"].map(|read| ask(node, read));
    assert_eq!(unchanged, ["0", "1", "16777114"]);
    // The matches of this path multiply with each segment.
    let reply = ask(node, &format!("json.get deep ${}", "..[0:]".repeat(20)));
    assert!(reply.starts_with("TOOLONG"), "{reply:.100}");
    ask(node, &format!("json.set wide $ [{}0]", "0,".repeat(4_000)));
    assert!(ask(node, &format!("json.del wide $[{}:]", ":,".repeat(300))).contains("1048576 values"));
    assert!(ask(node, &format!("json.get wide $[?{}@]", "@&&".repeat(130))).contains("24 times"));
    assert!(ask(node, &format!("json.get wide{}", " a".repeat(1_025))).contains("1024 paths"));
}

#[test]
fn documents_and_filters_outlast_flushes_and_restarts() {
    let node = &mut node();
    assert_eq!([ask(node, "json.set d $ []"), ask(node, "bf.reserve f 0.01 50")], ["OK", "OK"]);
    for round in 0..5 {
        ask(node, &format!("bf.madd f {}", items(round * 200..round * 200 + 200)));
        assert_eq!(ask(node, &format!("json.arrappend d . {round}")), (round + 1).to_string());
        node.interrupt(Interruption::of_round(round as usize));
    }
    assert_eq!(ask(node, "json.get d"), "[0,1,2,3,4]");
    assert_eq!(found(node, "f", 0..1_000), 1_000);
    assert!(found(node, "f", 1_000..3_000) <= 20);
}

#[test]
fn payloads_and_chunks_copy_a_value() {
    let node = &mut node();
    ask(node, "json.set d $ {\"a\":[1.0]}");
    ask(node, &format!("bf.insert f capacity 100 items {}", items(0..1_000)));
    for key in ["d", "f"] {
        let payload = node.ask(&words(&format!("dump {key}"))).into_bytes();
        assert_eq!(text(call(node, &format!("restore {key}:restored 0"), &payload)), "OK");
    }
    assert_eq!(ask(node, "json.get d:restored a"), "[1.0]");
    let mut cursor = 0;
    while let Value::Array(reply) = node.ask(&words(&format!("bf.scandump f {cursor}")))
        && let [Value::Int(next @ 1..), Value::Bulk(chunk)] = &reply[..]
    {
        assert_eq!(text(call(node, &format!("bf.loadchunk f:loaded {next}"), chunk)), "OK");
        cursor = *next;
    }
    for copy in ["f:restored", "f:loaded"] {
        assert_eq!(ask(node, &format!("bf.info {copy}")), ask(node, "bf.info f"));
        assert_eq!(found(node, copy, 0..1_000), 1_000);
    }
}

#[test]
fn an_item_changes_one_page_of_a_filter_of_any_size() {
    let node = &mut node();
    assert_eq!(ask(node, "bf.reserve f 0.001 1000000000000"), "OK");
    assert_eq!(ask(node, "bf.madd f a b a"), "[1 1 0]");
    assert!(node.ask(&words("dump f")).into_bytes().len() < 1_200);
}

#[test]
fn resp3_has_booleans_and_maps() {
    let node = &mut node();
    ask(node, "hello 3");
    assert_eq!([ask(node, "bf.add f a"), ask(node, "bf.mexists f a b")], ["#t", "[#t #f]"]);
    assert_eq!(ask(node, "bf.info f items"), "map [+Number of items inserted, :1]");
}

/// The expected replies are those of RedisJSON 8.8.0.
#[test]
fn json_replies_in_resp3_are_nested() {
    let node = &mut node();
    ask(node, "hello 3");
    assert_eq!(ask(node, r#"json.set d $ {"a":[1,true],"b":"x","n":1}"#), "OK");
    for (command, expected) in [
        ("json.get d FORMAT STRING $.n", "[1]"),
        ("json.get d FORMAT EXPAND $.a b", "[[[1 #t]] [x]]"),
        ("json.get d FORMAT EXPAND1 $.*", r#"[[[1,true] \"x\" 1]]"#),
        ("json.numincrby d .none 1", "[]"),
        ("json.type d $.n", "[[integer]]"),
    ] {
        assert_eq!(ask(node, command), expected, "{command}");
    }
    let numbers = node.ask(&words("json.numincrby d .* 1"));
    assert!(
        matches!(&numbers, Value::Array(all) if all.len() == 3 && all[2] == Value::Int(2)),
        "{numbers:?}"
    );
}

fn document(rng: &mut fastrand::Rng, depth: u8) -> serde_json::Value {
    match rng.u8(..if depth == 0 { 4 } else { 8 }) {
        0 => json!(rng.i64(-3..4)),
        1 => json!(rng.choice(["", "a", "\"]},:\\", "é\n\u{1f600}"])),
        2 => json!(rng.choice([Some(true), Some(false), None])),
        3 => json!(f64::from(rng.i8(..)) / 4.0),
        4 | 5 => (0..rng.u8(..4)).map(|_| document(rng, depth - 1)).collect(),
        _ => (0..rng.u8(..4)).map(|_| (rng.char('a'..='c').to_string(), document(rng, depth - 1))).collect(),
    }
}

/// Now and then, changes one byte.
fn damaged(rng: &mut fastrand::Rng, text: String) -> Vec<u8> {
    let mut bytes = text.into_bytes();
    if rng.u8(..8) == 0 {
        let at = rng.usize(..bytes.len());
        bytes[at] = if rng.bool() { rng.u8(..) } else { bytes[rng.usize(..bytes.len())] };
    }
    bytes
}

fn random_command(rng: &mut fastrand::Rng) -> Vec<Vec<u8>> {
    const SEGMENTS: [&str; 12] = [
        ".a",
        ".b",
        "['c']",
        "[0]",
        "[-1]",
        ".*",
        "..*",
        "..a",
        "[1:]",
        "[::-1,0]",
        "[?(@.a)]",
        "[?@>0||@==$.b]",
    ];
    const COMMANDS: [&str; 16] = [
        "set V",
        "set V nx",
        "merge V",
        "del",
        "clear",
        "toggle",
        "numincrby N",
        "strappend V",
        "arrappend V",
        "arrinsert N V",
        "arrpop N",
        "arrtrim N N",
        "arrindex V N",
        "get",
        "resp",
        "objkeys",
    ];
    let segments = (0..rng.u8(..3)).filter_map(|_| rng.choice(SEGMENTS)).collect::<String>();
    let root = if segments.is_empty() || rng.bool() { "$" } else { "" };
    let (path, mut parts) = (damaged(rng, root.to_owned() + &segments), COMMANDS[rng.usize(..16)].split(' '));
    let name = format!("json.{}", parts.next().expect("there is a name"));
    let arguments = parts.map(|part| match part {
        "V" => {
            let value = document(rng, 2).to_string();
            damaged(rng, value)
        }
        "N" => rng.i8(-3..4).to_string().into_bytes(),
        option => option.into(),
    });
    [name.into(), "d".into(), path].into_iter().chain(arguments).collect()
}

/// A document stays valid and canonical, and a command that fails does not change it.
#[test]
fn fuzz_json_commands() {
    let node = &mut node();
    let read = |node: &mut Simulated| match node.ask(&words("json.get d")) {
        Value::Bulk(stored) => Some(stored),
        reply => (reply != Value::NullBulk).then(|| panic!("{reply:?}")),
    };
    let parse = |text: &[u8]| serde_json::from_slice::<serde_json::Value>(text).expect("it is JSON");
    for mut rng in &mut Rounds::new("fuzz_json_commands", 100) {
        let first = document(&mut rng, 4);
        assert_eq!(text(call(node, "json.set d $", format!("{first:#}").as_bytes())), "OK");
        let mut before = read(node).expect("it exists");
        assert_eq!(parse(&before), first);
        for command in std::iter::repeat_with(|| random_command(&mut rng)).take(12) {
            let (reply, shown) = (node.ask(&command), super::compare::shown(&command));
            let Some(after) = read(node) else { break };
            assert!(after == before || !matches!(reply, Value::Error(_)), "{shown}: {reply:?}");
            let canonical = pinion_state::operation::json::canonical(&after);
            assert_eq!(canonical.as_ref(), Ok(&after), "{shown} on {}", parse(&before));
            before = after;
        }
    }
}

/// Damaged payloads and chunks are refused, or give a key that can be read, changed and copied.
#[test]
fn fuzz_payloads_and_chunks_of_documents_and_filters() {
    let node = &mut node();
    assert_eq!(ask(node, r#"json.set d $ {"a":[1,-2.5,"text",null,{"b":true}]}"#), "OK");
    assert_eq!(ask(node, "bf.reserve f 0.1 4"), "OK");
    ask(node, &format!("bf.madd f {}", items(0..20)));
    let payloads = ["dump d", "dump f"].map(|line| node.ask(&words(line)).into_bytes());
    let mut chunks = vec![(0, Vec::new())];
    while let Value::Array(reply) = node.ask(&words(&format!("bf.scandump f {}", chunks[chunks.len() - 1].0)))
        && let [Value::Int(next @ 1..), Value::Bulk(chunk)] = &reply[..]
    {
        chunks.push((*next, chunk.clone()));
    }
    assert!(chunks.len() > 2, "{chunks:?}");
    let mut restored = 0;
    for mut rng in &mut Rounds::new("fuzz_payloads_and_chunks", 300) {
        ask(node, "del k copy");
        if let Some(payload) = payloads.get(rng.usize(..3)) {
            let (mut content, version) =
                (payload[..payload.len() - 10].to_vec(), payload[payload.len() - 10]);
            scribble(&mut content, &mut rng);
            let reply = text(call(node, "restore k 0", &seal(&content, version.into())));
            assert_eq!(ask(node, "exists k") == "1", reply == "OK", "{reply}");
        } else {
            let damaged = rng.usize(1..chunks.len());
            for (index, (next, mut chunk)) in chunks.iter().cloned().enumerate().skip(1) {
                if index == damaged {
                    scribble(&mut chunk, &mut rng);
                }
                call(node, &format!("bf.loadchunk k {next}"), &chunk);
            }
        }
        for line in ["json.get k", "json.arrappend k $..* 1", "bf.info k", "bf.madd k a b c", "bf.exists k a"]
        {
            node.ask(&words(line));
        }
        if let Value::Bulk(copy) = node.ask(&words("dump k")) {
            assert_eq!(text(call(node, "restore copy 0", &copy)), "OK");
            restored += 1;
        }
    }
    assert!(restored > 10, "{restored}");
}
