//! COMMAND INFO, COMMAND DOCS and HELP have the structure of the reference server's replies, and
//! Pinion's own wording.

use std::collections::BTreeSet;

use pinion_command::{Spec, TABLE};

use super::process::{Scratch, Server};
use super::reference::Reference;
use super::session::Session;
use super::wire::{Connection, Peer, Value, request};

/// The only reply to a request.
fn answered(session: &mut Session, args: &[Vec<u8>]) -> Value {
    session.out.clear();
    let (said, closed) = session.run(&request(args));
    assert!(said.len() == 1 && !closed);
    Value::read(&mut session.out.as_slice()).expect("it is whole")
}

/// Moves the prose of a COMMAND INFO or COMMAND DOCS reply to `texts`, and leaves nulls in its place.
fn take_prose(value: &mut Value, texts: &mut Vec<String>) {
    let (Value::Array(items) | Value::Set(items) | Value::Map(items)) = value else { return };
    let mut take = |text: &mut Value| {
        let bytes = std::mem::replace(text, Value::Null).into_bytes();
        texts.push(String::from_utf8(bytes).expect("prose is UTF-8"));
    };
    // RESP2 sends a map as an array of names and values.
    for pair in items.chunks_mut(2) {
        let [Value::Bulk(name), field] = pair else { continue };
        match (name.as_slice(), field) {
            (b"summary" | b"complexity" | b"replaced_by" | b"notes", text) => take(text),
            (b"history", Value::Array(changes) | Value::Set(changes)) => {
                for change in changes {
                    let Value::Array(parts) = change else { panic!("a change is a version and a text") };
                    take(&mut parts[1]);
                }
            }
            _ => {}
        }
    }
    for item in items {
        take_prose(item, texts);
    }
}

/// A COMMAND INFO or COMMAND DOCS reply with its fields, versions and arguments, but no prose.
pub(super) fn without_prose(mut value: Value) -> Value {
    take_prose(&mut value, &mut Vec::new());
    value.sorted()
}

fn help_lines(reply: Value) -> Vec<String> {
    let Value::Array(lines) = reply else { panic!("not a HELP reply: {reply:?}") };
    let text = |line: Value| match line {
        Value::Simple(text) => text,
        other => panic!("not a line of HELP: {other:?}"),
    };
    lines.into_iter().map(text).collect()
}

/// The first word of each syntax line of a HELP reply: the container and its subcommands.
pub(super) fn help_names(reply: Value) -> BTreeSet<String> {
    let lines = help_lines(reply);
    let names = lines.iter().filter_map(|line| line.split(' ').next());
    names.filter(|name| !name.is_empty()).map(str::to_owned).collect()
}

/// What is told of the command itself: its subcommands are compared one by one, for those that are served.
fn alone(value: Value) -> Value {
    match without_prose(value) {
        // COMMAND INFO: the last of ten parts.
        Value::Array(mut parts) if parts.len() == 1 => {
            if let Value::Array(details) = &mut parts[0] {
                assert_eq!(details.len(), 10);
                details.pop();
            }
            Value::Array(parts)
        }
        // COMMAND DOCS: an entry of the only map.
        Value::Map(mut entries) if entries.len() == 2 => {
            if let Value::Map(documentation) = &mut entries[1] {
                let is = |part: &Value, name: &str| *part == Value::Bulk(name.into());
                if let Some(at) = documentation.iter().position(|part| is(part, "subcommands")) {
                    documentation.drain(at..at + 2);
                }
            }
            Value::Map(entries)
        }
        other => other,
    }
}

#[test]
fn what_is_told_of_commands_is_that_of_the_oracle() {
    let Some(redis) = Server::redis(&[]) else { return };
    let (mut oracle, mut session) =
        (Connection::open(redis.address).expect("it answers"), Session::new(None));
    let hello = [b"hello".to_vec(), b"3".to_vec()];
    oracle.ask(&hello);
    answered(&mut session, &hello);
    let mut compared = 0;
    let all = TABLE.iter().flat_map(|spec| std::iter::once(spec).chain(spec.subcommands));
    for Spec { name, .. } in all {
        for of in ["info", "docs"] {
            let args = [b"command".to_vec(), of.as_bytes().to_vec(), name.as_bytes().to_vec()];
            if Reference::Redis7.differs(&args) {
                continue;
            }
            let expected = oracle.ask(&args);
            // Ours alone, or one of a later Redis.
            if matches!(&expected, Value::Array(parts) if parts == &[Value::Null])
                || expected == Value::Map(vec![])
            {
                continue;
            }
            assert_eq!(alone(answered(&mut session, &args)), alone(expected), "{of} {name}");
            compared += 1;
        }
    }
    assert!(compared > 150, "{compared}");
}

/// The commands that have a HELP subcommand on both servers.
fn containers() -> impl Iterator<Item = &'static str> {
    let shared = TABLE.iter().filter(|spec| !spec.subcommands.is_empty() && spec.name != "pinion");
    shared.map(|spec| spec.name).chain(["debug"])
}

fn ask(peer: &mut Connection, command: &str, subcommand: &str) -> Value {
    peer.ask(&[command.as_bytes().to_vec(), subcommand.as_bytes().to_vec()])
}

/// Starts the reference server and Pinion, in that order, with CLUSTER and DEBUG enabled.
fn start_both(scratch: &Scratch) -> Option<[Server; 2]> {
    let dir = scratch.path().display().to_string();
    let flags = ["--cluster-enabled", "yes", "--enable-debug-command", "yes"];
    let redis = Server::redis(&[&flags[..], &["--dir", dir.as_str()][..]].concat())?;
    Some([redis, Server::pinion(scratch, &[&flags[..], &["--groups", "4"][..]].concat())])
}

#[test]
fn help_lists_the_subcommands_of_the_reference_server() {
    let scratch = Scratch::new("help");
    let Some(servers) = start_both(&scratch) else { return };
    let mut peers = servers.each_ref().map(|server| Connection::open(server.address).expect("it answers"));
    for container in containers() {
        let [mut expected, got] = peers.each_mut().map(|peer| help_names(ask(peer, container, "help")));
        match container {
            // They come from Redis 7.2.
            "client" => expected.extend(["SETINFO", "NO-TOUCH"].map(str::to_owned)),
            // Pinion lists only the subcommands that it supports.
            "cluster" | "debug" => expected.retain(|name| got.contains(name)),
            _ => {}
        }
        assert!(got.len() > 2, "{container}: {got:?}");
        assert_eq!(got, expected, "{container}");
    }
}

/// Every text in which a server describes its commands, without case and punctuation.
fn sentences(server: &Server) -> BTreeSet<String> {
    let mut peer = Connection::open(server.address).expect("it answers");
    let mut texts = Vec::new();
    for subcommand in ["info", "docs"] {
        take_prose(&mut ask(&mut peer, "command", subcommand), &mut texts);
    }
    for container in containers() {
        let lines = help_lines(ask(&mut peer, container, "help"));
        texts.extend(lines.into_iter().filter(|line| line.starts_with(' ')));
    }
    // A formula such as O(1) or the name of a command is a fact, and may be equal.
    texts.retain(|text| text.contains(char::is_lowercase));
    let mut sentences = BTreeSet::new();
    for text in texts {
        let words = text.split(|letter: char| !letter.is_alphanumeric()).filter(|word| !word.is_empty());
        sentences.insert(words.collect::<Vec<_>>().join(" ").to_lowercase());
    }
    assert!(sentences.len() > 400, "only {} sentences", sentences.len());
    sentences
}

#[test]
fn no_sentence_equals_one_of_the_reference_server() {
    let scratch = Scratch::new("sentences");
    let Some(servers) = start_both(&scratch) else { return };
    let [theirs, ours] = servers.each_ref().map(sentences);
    let shared: Vec<&String> = ours.intersection(&theirs).collect();
    assert!(shared.is_empty(), "describe these in your own words: {shared:#?}");
}
