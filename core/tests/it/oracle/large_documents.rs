//! JSON documents that are stored in pages.
//!
//! The model of a large document is a small one of the same shape, whose strings lack their padding.

use pinion_testkit::fuzz::Rounds;
use serde_json::{Value as Json, json};

use super::interruption::Interruption;
use super::modules::node;
use super::restore::{ask, words};
use super::simulated::Simulated;
use super::wire::{Peer, Value};

fn value(rng: &mut fastrand::Rng, items_max: usize) -> Json {
    let count = rng.usize(..=items_max);
    // Most items of a long container are scalars, so that the model stays small.
    let item = |rng: &mut fastrand::Rng| {
        let items_max =
            if rng.usize(..count) < 3 { items_max / 5 } else { 2 * usize::from(rng.u8(..8) == 0) };
        value(rng, items_max)
    };
    match rng.u8(..if items_max == 0 { 5 } else { 2 }) {
        0 if items_max > 0 => (0..count).map(|_| item(rng)).collect(),
        1 if items_max > 0 => (0..count).map(|index| (format!("k{index}"), item(rng))).collect(),
        0 => json!(rng.i64(-3..4)),
        1 => json!(rng.choice([Some(true), None])),
        _ => json!(rng.choice(["s", "S", "L", "L"])),
    }
}

fn padded(text: &str) -> String {
    text.replace("\"S\"", &format!("\"S{}\"", "~".repeat(300)))
        .replace("\"L\"", &format!("\"L{}\"", "~".repeat(2_500)))
}

/// A path that mostly exists in `document`.
fn path(rng: &mut fastrand::Rng, mut document: &Json) -> String {
    let mut path = "$".to_owned();
    while rng.u8(..if path.len() == 1 { 6 } else { 3 }) > 0 {
        match document {
            _ if rng.u8(..25) == 0 => {
                let others =
                    ["[*]", "..k1", "[1:3]", "[?@==$.k0]", ".*[0]", "[999]", "[-999]", ".new", "[0,-1]"];
                return path + others[rng.usize(..others.len())];
            }
            Json::Array(items) if !items.is_empty() => {
                let containers = items.iter().position(|item| item.is_array() || item.is_object());
                let index = containers.filter(|_| rng.bool()).unwrap_or_else(|| rng.usize(..items.len()));
                path += &format!("[{}]", index as i64 - if rng.bool() { items.len() as i64 } else { 0 });
                document = &items[index];
            }
            Json::Object(members) => {
                let container = members.iter().find(|(_, item)| item.is_array() || item.is_object());
                let name = container.filter(|_| rng.bool()).map(|(name, _)| name.clone());
                let name = name.unwrap_or_else(|| format!("k{}", rng.usize(..members.len() + 20)));
                path += &format!(".{name}");
                document = &document[name];
            }
            _ => break,
        }
    }
    path
}

fn command(rng: &mut fastrand::Rng, document: &Json) -> String {
    const COMMANDS: [&str; 22] = [
        "set K P V",
        "set K P V nx",
        "set K P V xx",
        "mset K P V K P V",
        "merge K P V",
        "del K P",
        "del K P",
        "clear K P",
        "toggle K P",
        "numincrby K P N",
        "arrappend K P V V",
        "arrinsert K P N V V V",
        "arrpop K P N",
        "arrpop K P",
        "arrtrim K P N N",
        "arrindex K P V",
        "arrlen K P",
        "objlen K P",
        "objkeys K P",
        "type K P",
        "get K P",
        "mget K P",
    ];
    let parts = COMMANDS[rng.usize(..COMMANDS.len())].split(' ').map(|part| match part {
        "P" => path(rng, document),
        "V" => {
            let items_max = [0, 0, 3, 30][rng.usize(..4)];
            value(rng, items_max).to_string()
        }
        "N" => rng.i16(-250..250).to_string(),
        other => other.to_owned(),
    });
    format!("json.{}", Vec::from_iter(parts).join(" "))
}

/// The text of a document. It is empty if the key does not exist.
fn whole(node: &mut Simulated, key: &str) -> String {
    let Value::Bulk(text) = node.ask(&words(&format!("json.get {key}"))) else { return String::new() };
    String::from_utf8(text).expect("JSON is UTF-8")
}

/// Runs a command on the model and on the large document, and returns the reply.
fn agree(node: &mut Simulated, line: &str) -> String {
    let small = ask(node, &line.replace(" K", " small"));
    let large = ask(node, &padded(line).replace(" K", " large"));
    assert_eq!(large.replace('~', ""), small, "{line}");
    small
}

#[test]
fn fuzz_large_documents_against_small_ones() {
    let node = &mut node();
    for (round, mut rng) in Rounds::new("fuzz_large_documents_against_small_ones", 12).enumerate() {
        let mut text = value(&mut rng, 300).to_string();
        agree(node, &format!("json.set K $ {text}"));
        for _ in 0..50 {
            let Ok(document) = serde_json::from_str(&text) else { break };
            let line = command(&mut rng, &document);
            agree(node, &line);
            text = whole(node, "small");
            let large = whole(node, "large");
            assert!(large == padded(&text), "after {line}: {} and {text}", large.replace('~', ""));
        }
        if round % 4 == 0 {
            node.interrupt(Interruption::of_round(round / 4));
            agree(node, "json.get K");
        }
    }
}

fn users(count: usize) -> String {
    let users = (0..count).map(|id| (format!("u{id}"), json!({"visits": id, "text": "x".repeat(1_000)})));
    Json::from_iter(users).to_string()
}

#[test]
fn commands_on_keys_take_all_pages_of_a_document() {
    let (node, text) = (&mut node(), users(100));
    assert_eq!(ask(node, &format!("json.set a $ {text}")), "OK");
    let payload = node.ask(&words("dump a")).into_bytes();
    assert_eq!(node.ask(&[words("restore b 0"), vec![payload]].concat()), Value::Simple("OK".into()));
    for line in ["copy b c", "rename c {c}d", "rename {c}d e", "pexpire e 100000", "del a b"] {
        assert!(matches!(&*ask(node, line), "OK" | "1" | "2"), "{line}");
    }
    assert!(whole(node, "e") == text);
}

#[test]
fn a_popped_element_comes_with_its_own_pages() {
    let (node, elements) = (&mut node(), [users(3), users(20), users(4)]);
    assert_eq!(ask(node, &format!("json.set d $ [{}]", elements.join(","))), "OK");
    for (index, element) in [(1, &elements[1]), (-1, &elements[2]), (0, &elements[0])] {
        let popped = node.ask(&words(&format!("json.arrpop d . {index}"))).into_bytes();
        assert!(popped == element.as_bytes(), "{:.200}", popped.escape_ascii().to_string());
    }
}

#[test]
fn a_document_grows_to_its_limit() {
    let node = &mut node();
    let part = format!("[{}0]", format!("\"{}\",", "x".repeat(1 << 16)).repeat(120));
    assert_eq!(ask(node, "json.set d $ []"), "OK");
    for count in 1..=8 {
        assert_eq!(ask(node, &format!("json.arrappend d . {part}")), count.to_string());
    }
    let reply = ask(node, &format!("json.arrappend d . {part}"));
    assert!(reply.starts_with("TOOLONG a JSON document may have 64 MiB"), "{reply}");
    assert_eq!(ask(node, "json.mset d $[7][120] 1 d $[0][0] 2"), "OK");
    assert_eq!([ask(node, "json.numincrby d [7][120] 5"), ask(node, "json.arrlen d")], ["6", "8"]);
}
