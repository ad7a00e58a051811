//! The declarations of CLUSTER, READONLY, READWRITE and ASKING.

use super::containers::CLUSTER;
use crate::action::{Action, ClusterAsk};
use crate::table::{EMPTY, Spec};

pub(super) const ROWS: &[Spec] = &[
    Spec {
        name: "cluster",
        arity: -2,
        flags: "",
        categories: "@slow",
        group: "cluster",
        since: "3.0.0",
        summary: "Describes slots and nodes to clients in cluster mode",
        complexity: "That of the subcommand",
        subcommands: CLUSTER,
        ..EMPTY
    },
    Spec {
        name: "readonly",
        arity: 1,
        flags: "loading stale fast",
        categories: "@fast @connection",
        group: "cluster",
        since: "3.0.0",
        summary: "Lets replicas answer this connection's reads",
        complexity: "O(1)",
        parse: |_| Ok(Action::Cluster(ClusterAsk::ReadOnly)),
        ..EMPTY
    },
    Spec {
        name: "readwrite",
        arity: 1,
        flags: "loading stale fast",
        categories: "@fast @connection",
        group: "cluster",
        since: "3.0.0",
        summary: "Makes group leaders answer this connection's reads",
        complexity: "O(1)",
        parse: |_| Ok(Action::Cluster(ClusterAsk::ReadWrite)),
        ..EMPTY
    },
    Spec {
        name: "asking",
        arity: 1,
        flags: "fast",
        categories: "@fast @connection",
        group: "cluster",
        since: "3.0.0",
        summary: "Has no effect, and replies OK in cluster mode",
        complexity: "O(1)",
        parse: |_| Ok(Action::Cluster(ClusterAsk::Done)),
        ..EMPTY
    },
];
