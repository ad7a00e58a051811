//! COMMAND INFO and COMMAND DOCS of every command that is served are those of the oracle.

use pinion_core::command::{Spec, TABLE};

use super::process::Server;
use super::session::Session;
use super::wire::{Connection, Peer, Value, request};

/// The only reply to a request.
fn answered(session: &mut Session, args: &[Vec<u8>]) -> Value {
    session.out.clear();
    let (said, closed) = session.run(&request(args));
    assert!(said.len() == 1 && !closed);
    Value::read(&mut session.out.as_slice()).expect("it is whole")
}

/// What is told of the command itself: its subcommands are compared one by one, for those that are served.
fn alone(value: Value) -> Value {
    match value.sorted() {
        // COMMAND INFO: the last of ten parts.
        Value::Array(mut parts) if parts.len() == 1 => {
            if let Value::Array(details) = &mut parts[0] {
                assert_eq!(details.len(), 10);
                details.pop();
                // Each server remarks on keys in its own words.
                if let Value::Array(specs) | Value::Set(specs) = &mut details[8] {
                    for spec in specs.iter_mut() {
                        let Value::Map(entries) = spec else { continue };
                        let notes =
                            entries.chunks_mut(2).filter(|pair| pair[0] == Value::Bulk("notes".into()));
                        notes.for_each(|pair| pair[1] = Value::Null);
                    }
                    specs.sort();
                }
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
                // Both servers must describe a command, each in its own words.
                for pair in documentation.chunks_mut(2) {
                    if is(&pair[0], "summary") || is(&pair[0], "complexity") {
                        pair[1] = Value::Null;
                    }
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
