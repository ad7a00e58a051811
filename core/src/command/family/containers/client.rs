//! CLIENT.

use crate::command::action::{Action, ClientAsk, Local};
use crate::command::family::connection;
use crate::command::table::{EMPTY, Spec};

pub(in crate::command::family) const CLIENT: &[Spec] = &[
    Spec {
        name: "client|id",
        arity: 2,
        flags: "noscript loading stale",
        categories: "@slow @connection",
        group: "connection",
        since: "5.0.0",
        summary: "Returns the client ID for the current connection",
        complexity: "O(1)",
        parse: |_| Ok(Action::Local(Local::ClientId)),
        ..EMPTY
    },
    Spec {
        name: "client|getname",
        arity: 2,
        flags: "noscript loading stale",
        categories: "@slow @connection",
        group: "connection",
        since: "2.6.9",
        summary: "Get the current connection name",
        complexity: "O(1)",
        parse: |_| Ok(Action::Local(Local::ClientGetName)),
        ..EMPTY
    },
    Spec {
        name: "client|setname",
        arity: 3,
        flags: "noscript loading stale",
        categories: "@slow @connection",
        group: "connection",
        since: "2.6.9",
        summary: "Set the current connection name",
        complexity: "O(1)",
        parse: |_| Ok(Action::Local(Local::ClientSetName)),
        ..EMPTY
    },
    Spec {
        name: "client|info",
        arity: 2,
        flags: "noscript loading stale",
        categories: "@slow @connection",
        tips: "nondeterministic_output",
        group: "connection",
        since: "6.2.0",
        summary: "Returns information about the current client connection.",
        complexity: "O(1)",
        parse: |_| Ok(Action::Clients(ClientAsk::Info)),
        ..EMPTY
    },
    Spec {
        name: "client|list",
        arity: -2,
        flags: "admin noscript loading stale",
        categories: "@admin @slow @dangerous @connection",
        tips: "nondeterministic_output",
        group: "connection",
        since: "2.4.0",
        summary: "Get the list of client connections",
        complexity: "O(N) where N is the number of client connections",
        parse: connection::list,
        ..EMPTY
    },
    Spec {
        name: "client|kill",
        arity: -3,
        flags: "admin noscript loading stale",
        categories: "@admin @slow @dangerous @connection",
        group: "connection",
        since: "2.4.0",
        summary: "Kill the connection of a client",
        complexity: "O(N) where N is the number of client connections",
        parse: connection::kill,
        ..EMPTY
    },
    Spec {
        name: "client|pause",
        arity: -3,
        flags: "admin noscript loading stale",
        categories: "@admin @slow @dangerous @connection",
        group: "connection",
        since: "2.9.50",
        summary: "Stop processing commands from clients for some time",
        complexity: "O(1)",
        parse: connection::pause,
        ..EMPTY
    },
    Spec {
        name: "client|unpause",
        arity: 2,
        flags: "admin noscript loading stale",
        categories: "@admin @slow @dangerous @connection",
        group: "connection",
        since: "6.2.0",
        summary: "Resume processing of clients that were paused",
        complexity: "O(N) Where N is the number of paused clients",
        parse: |_| Ok(Action::Clients(ClientAsk::Unpause)),
        ..EMPTY
    },
    Spec {
        name: "client|unblock",
        arity: -3,
        flags: "admin noscript loading stale",
        categories: "@admin @slow @dangerous @connection",
        group: "connection",
        since: "5.0.0",
        summary: "Unblock a client blocked in a blocking command from a different connection",
        complexity: "O(log N) where N is the number of client connections",
        parse: connection::unblock,
        ..EMPTY
    },
    Spec {
        name: "client|reply",
        arity: 3,
        flags: "noscript loading stale",
        categories: "@slow @connection",
        group: "connection",
        since: "3.2.0",
        summary: "Instruct the server whether to reply to commands",
        complexity: "O(1)",
        parse: connection::reply,
        ..EMPTY
    },
    Spec {
        name: "client|setinfo",
        arity: 4,
        // Libraries send it first, and take a NOAUTH for the end.
        flags: "noscript loading stale no_auth",
        categories: "@slow @connection",
        group: "connection",
        since: "7.2.0",
        summary: "Sets information specific to the client or connection.",
        complexity: "O(1)",
        parse: |_| Ok(Action::Local(Local::ClientSetInfo)),
        ..EMPTY
    },
    Spec {
        name: "client|no-evict",
        arity: 3,
        flags: "admin noscript loading stale",
        categories: "@admin @slow @dangerous @connection",
        group: "connection",
        since: "7.0.0",
        summary: "Set client eviction mode for the current connection",
        complexity: "O(1)",
        parse: connection::no_evict,
        ..EMPTY
    },
    Spec {
        name: "client|tracking",
        arity: -3,
        flags: "noscript loading stale",
        categories: "@slow @connection",
        group: "connection",
        since: "6.0.0",
        summary: "Enable or disable server assisted client side caching support",
        complexity: "O(1). Some options may introduce additional complexity.",
        parse: connection::tracking,
        ..EMPTY
    },
    Spec {
        name: "client|trackinginfo",
        arity: 2,
        flags: "noscript loading stale",
        categories: "@slow @connection",
        group: "connection",
        since: "6.2.0",
        summary: "Return information about server assisted client side caching for the current connection",
        complexity: "O(1)",
        parse: |_| Ok(Action::Local(Local::ClientTrackingInfo)),
        ..EMPTY
    },
    Spec {
        name: "client|getredir",
        arity: 2,
        flags: "noscript loading stale",
        categories: "@slow @connection",
        group: "connection",
        since: "6.0.0",
        summary: "Get tracking notifications redirection client ID if any",
        complexity: "O(1)",
        parse: |_| Ok(Action::Local(Local::ClientGetRedir)),
        ..EMPTY
    },
    Spec {
        name: "client|caching",
        arity: 3,
        flags: "noscript loading stale",
        categories: "@slow @connection",
        group: "connection",
        since: "6.0.0",
        summary: "Instruct the server about tracking or not keys in the next request",
        complexity: "O(1)",
        parse: |_| Ok(Action::Local(Local::ClientCaching)),
        ..EMPTY
    },
    Spec {
        name: "client|help",
        arity: 2,
        flags: "loading stale",
        categories: "@slow @connection",
        group: "connection",
        since: "5.0.0",
        summary: "Show helpful text about the different subcommands",
        complexity: "O(1)",
        parse: |_| Ok(Action::Local(Local::ClientHelp)),
        ..EMPTY
    },
];
