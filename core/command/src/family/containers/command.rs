//! The subcommands of COMMAND.

use crate::action::{Action, Local};
use crate::table::{EMPTY, Spec};

pub(in crate::family) const COMMAND: &[Spec] = &[
    Spec {
        name: "command|count",
        arity: 2,
        flags: "loading stale",
        categories: "@slow @connection",
        group: "server",
        since: "2.8.13",
        summary: "Tells how many entries the command table has",
        complexity: "O(1)",
        parse: |_| Ok(Action::Local(Local::CommandCount)),
        ..EMPTY
    },
    Spec {
        name: "command|info",
        arity: -2,
        flags: "loading stale",
        categories: "@slow @connection",
        tips: "nondeterministic_output_order",
        group: "server",
        since: "2.8.13",
        summary: "Returns the arity, flags and key positions of commands",
        complexity: "One table entry for each command in the reply",
        parse: |_| Ok(Action::Local(Local::CommandInfo)),
        ..EMPTY
    },
    Spec {
        name: "command|list",
        arity: -2,
        flags: "loading stale",
        categories: "@slow @connection",
        tips: "nondeterministic_output_order",
        group: "server",
        since: "7.0.0",
        summary: "Names all commands, or those that pass a filter",
        complexity: "Reads the whole command table",
        parse: |_| Ok(Action::Local(Local::CommandList)),
        ..EMPTY
    },
    Spec {
        name: "command|docs",
        arity: -2,
        flags: "loading stale",
        categories: "@slow @connection",
        tips: "nondeterministic_output_order",
        group: "server",
        since: "7.0.0",
        summary: "Describes what commands do and which arguments they take",
        complexity: "One table entry for each command in the reply",
        parse: |_| Ok(Action::Local(Local::CommandDocs)),
        ..EMPTY
    },
    Spec {
        name: "command|getkeys",
        arity: -4,
        flags: "loading stale",
        categories: "@slow @connection",
        group: "server",
        since: "2.8.13",
        summary: "Tells which arguments of a request are keys",
        complexity: "Grows with the length of the request",
        parse: |_| Ok(Action::Local(Local::CommandGetKeys)),
        ..EMPTY
    },
    Spec {
        name: "command|getkeysandflags",
        arity: -4,
        flags: "loading stale",
        categories: "@slow @connection",
        group: "server",
        since: "7.0.0",
        summary: "Tells which arguments of a request are keys, and how each is used",
        complexity: "Grows with the length of the request",
        parse: |_| Ok(Action::Local(Local::CommandGetKeysAndFlags)),
        ..EMPTY
    },
    Spec {
        name: "command|help",
        arity: 2,
        flags: "loading stale",
        categories: "@slow @connection",
        group: "server",
        since: "5.0.0",
        summary: "Lists the subcommands",
        complexity: "O(1)",
        parse: |_| Ok(Action::Local(Local::CommandHelp)),
        ..EMPTY
    },
];
