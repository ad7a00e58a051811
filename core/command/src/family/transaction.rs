//! The transaction commands: declarations and parsers.

use pinion_protocol::resp::Request;

use crate::action::{Action, TransactionAsk};
use crate::class::Class;
use crate::parse::{Parsed, key_at};
use crate::table::{EMPTY, Keys, Spec};

pub(super) const ROWS: &[Spec] = &[
    Spec {
        name: "multi",
        arity: 1,
        flags: "noscript loading stale fast allow_busy",
        categories: "@fast @transaction",
        group: "transactions",
        since: "1.2.0",
        summary: "Begins to queue the commands of a transaction",
        complexity: "Constant",
        parse: |_| Ok(Action::Transaction(TransactionAsk::Multi)),
        ..EMPTY
    },
    Spec {
        name: "exec",
        class: Class::WRITES,
        arity: 1,
        flags: "noscript loading stale skip_slowlog",
        categories: "@slow @transaction",
        group: "transactions",
        since: "1.2.0",
        summary: "Runs the queued commands as one atomic step",
        complexity: "The sum of the queued commands, and one lookup for each watched key",
        parse: |_| Ok(Action::Transaction(TransactionAsk::Exec)),
        ..EMPTY
    },
    Spec {
        name: "discard",
        arity: 1,
        flags: "noscript loading stale fast allow_busy",
        categories: "@fast @transaction",
        group: "transactions",
        since: "2.0.0",
        summary: "Drops the queued commands and the watched keys",
        complexity: "Grows with the number of queued commands",
        parse: |_| Ok(Action::Transaction(TransactionAsk::Discard)),
        ..EMPTY
    },
    Spec {
        name: "watch",
        arity: -2,
        flags: "noscript loading stale fast allow_busy",
        categories: "@fast @transaction",
        keys: Some(Keys { first: 1, last: -1, step: 1, flags: "RO", notes: "" }),
        group: "transactions",
        since: "2.2.0",
        summary: "Makes the next EXEC fail if one of these keys changes",
        complexity: "One lookup for each key",
        parse: watch,
        ..EMPTY
    },
    Spec {
        name: "unwatch",
        arity: 1,
        flags: "noscript loading stale fast allow_busy",
        categories: "@fast @transaction",
        group: "transactions",
        since: "2.2.0",
        summary: "Stops watching all keys",
        complexity: "Grows with the number of watched keys",
        parse: |_| Ok(Action::Transaction(TransactionAsk::Unwatch)),
        ..EMPTY
    },
];

fn watch(request: Request<'_>) -> Parsed<'_> {
    (1..request.len()).try_for_each(|index| key_at(&request, index).map(drop))?;
    Ok(Action::Transaction(TransactionAsk::Watch))
}
