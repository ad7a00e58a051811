//! The SENTINEL command.

use crate::action::Action;
use crate::table::{EMPTY, Spec};

pub(super) const ROWS: &[Spec] = &[Spec {
    name: "sentinel",
    arity: -2,
    flags: "noscript loading stale",
    categories: "@slow @connection",
    group: "sentinel",
    since: "2.8.4",
    summary: "Directs Sentinel clients to a node that can serve them",
    complexity: "O(N) for N nodes",
    parse: |_| Ok(Action::Sentinel),
    ..EMPTY
}];
