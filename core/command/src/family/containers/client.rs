//! The subcommands of CLIENT.

use crate::action::{Action, ClientAsk, Local};
use crate::family::connection;
use crate::table::{EMPTY, Spec};

pub(in crate::family) const CLIENT: &[Spec] = &[
    Spec {
        name: "client|id",
        arity: 2,
        flags: "noscript loading stale",
        categories: "@slow @connection",
        group: "connection",
        since: "5.0.0",
        summary: "Tells which number identifies this connection",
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
        summary: "Returns the label that CLIENT SETNAME assigned",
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
        summary: "Labels this connection in CLIENT LIST and the slow log",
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
        summary: "Returns this connection's line of CLIENT LIST",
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
        summary: "Describes this node's connections, one per line",
        complexity: "Every core scans its connections",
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
        summary: "Disconnects the clients that match an address or filters",
        complexity: "Every core scans its connections",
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
        summary: "Holds back new commands, or only writes, until a timeout",
        complexity: "One message to each core",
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
        summary: "Ends a CLIENT PAUSE early",
        complexity: "One message to each core, plus the commands that were held back",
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
        summary: "Ends another client's wait with a timeout reply or an error",
        complexity: "Every core scans its connections",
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
        summary: "Turns this connection's replies on or off, or omits the next one",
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
        summary: "Records the name or version of the client's library",
        complexity: "O(1)",
        parse: |_| Ok(Action::Local(Local::ClientSetInfo)),
        ..EMPTY
    },
    Spec {
        name: "client|no-touch",
        arity: 3,
        flags: "noscript loading stale",
        categories: "@slow @connection",
        group: "connection",
        since: "7.2.0",
        summary: "Has no effect, because no read records its time",
        complexity: "O(1)",
        parse: connection::no_touch,
        ..EMPTY
    },
    Spec {
        name: "client|no-evict",
        arity: 3,
        flags: "admin noscript loading stale",
        categories: "@admin @slow @dangerous @connection",
        group: "connection",
        since: "7.0.0",
        summary: "Sets a flag for compatibility, with no other effect",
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
        summary: "Starts or stops invalidation messages for keys that the client caches",
        complexity: "Grows with the number of prefixes",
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
        summary: "Shows the options that CLIENT TRACKING has set",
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
        summary: "Tells which client receives this connection's invalidations",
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
        summary: "Opts the following command in to tracking, or out of it",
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
        summary: "Lists the subcommands",
        complexity: "O(1)",
        parse: |_| Ok(Action::Local(Local::ClientHelp)),
        ..EMPTY
    },
];
