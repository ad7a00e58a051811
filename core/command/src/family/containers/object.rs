//! The subcommands of OBJECT.

use pinion_protocol::resp::Request;
use pinion_state::{Key, ObjectField, Read};

use crate::action::{Action, Local};
use crate::error::CommandError;
use crate::parse::key_at;
use crate::table::{EMPTY, Keys, Parse, Spec};

const NO_FREQUENCY: &str = "ERR An LFU maxmemory policy is not selected, access frequency not tracked. Please note that when \
                            switching between policies at runtime LRU and LFU data will take some time to adjust.";

const fn field(name: &'static str, since: &'static str, summary: &'static str, parse: Parse) -> Spec {
    Spec {
        name,
        arity: 3,
        flags: "readonly",
        categories: "@keyspace @read @slow",
        tips: "nondeterministic_output",
        keys: Some(Keys { first: 2, last: 2, step: 1, flags: "RO", notes: "" }),
        group: "generic",
        since,
        summary,
        complexity: "One lookup",
        parse,
        ..EMPTY
    }
}

pub(in crate::family) const OBJECT: &[Spec] = &[
    field(
        "object|encoding",
        "2.2.3",
        "Names the Redis encoding closest to how a value is stored",
        |request| of(&request, ObjectField::Encoding),
    ),
    field(
        "object|idletime",
        "2.2.3",
        "Replies with 0 if the key exists: reads are not recorded",
        |request| of(&request, ObjectField::IdleTime),
    ),
    Spec {
        name: "object|help",
        arity: 2,
        flags: "loading stale",
        categories: "@keyspace @slow",
        group: "generic",
        since: "6.2.0",
        summary: "Lists the subcommands",
        complexity: "O(1)",
        parse: |_| Ok(Action::Local(Local::ObjectHelp)),
        ..EMPTY
    },
    field("object|freq", "4.0.0", "Always refused: reads are not counted per key", |_| {
        Err(CommandError::Text(NO_FREQUENCY))
    }),
    field(
        "object|refcount",
        "2.2.3",
        "Imitates Redis's reference count: values are never shared",
        |request| of(&request, ObjectField::RefCount),
    ),
];

fn of<'a>(request: &Request<'a>, field: ObjectField) -> Result<Action<'a>, CommandError<'a>> {
    let key: Key<'a> = key_at(request, 2)?;
    Ok(Action::Read(Read::Object { key, field }))
}
