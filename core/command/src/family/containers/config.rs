//! The subcommands of CONFIG.

use pinion_mesh::blocking_job::BlockingJob;
use pinion_protocol::resp::Request;

use crate::action::{Action, Local, Report};
use crate::error::CommandError;
use crate::table::{EMPTY, Spec};

pub(in crate::family) const CONFIG: &[Spec] = &[
    Spec {
        name: "config|get",
        arity: -3,
        flags: "admin noscript loading stale",
        categories: "@admin @slow @dangerous",
        group: "server",
        since: "2.0.0",
        summary: "Shows the settings whose names match patterns",
        complexity: "Compares each pattern with every setting",
        parse: |_| Ok(Action::Local(Local::ConfigGet)),
        ..EMPTY
    },
    Spec {
        name: "config|set",
        arity: -4,
        flags: "admin noscript loading stale",
        categories: "@admin @slow @dangerous",
        tips: "request_policy:all_nodes response_policy:all_succeeded",
        group: "server",
        since: "2.0.0",
        summary: "Changes settings while the server runs",
        complexity: "Grows with the settings that change",
        parse: config_set,
        ..EMPTY
    },
    Spec {
        name: "config|resetstat",
        arity: 2,
        flags: "admin noscript loading stale",
        categories: "@admin @slow @dangerous",
        group: "server",
        since: "2.0.0",
        summary: "Restarts this node's statistics from zero",
        complexity: "One message to each core",
        parse: |_| Ok(Action::Report(Report::ResetStatistics)),
        ..EMPTY
    },
    Spec {
        name: "config|rewrite",
        arity: 2,
        flags: "admin noscript loading stale",
        categories: "@admin @slow @dangerous",
        group: "server",
        since: "2.8.0",
        summary: "Saves changed settings to the file that the server started with",
        complexity: "Reads and writes the whole file",
        parse: |_| Ok(Action::BlockingJob(BlockingJob::RewriteConfig)),
        ..EMPTY
    },
    Spec {
        name: "config|help",
        arity: 2,
        flags: "loading stale",
        categories: "@slow",
        group: "server",
        since: "5.0.0",
        summary: "Lists the subcommands",
        complexity: "O(1)",
        parse: |_| Ok(Action::Local(Local::ConfigHelp)),
        ..EMPTY
    },
];

/// CONFIG SET name value [name value …].
fn config_set(request: Request<'_>) -> Result<Action<'_>, CommandError<'_>> {
    if request.len().is_multiple_of(2) {
        Ok(Action::Local(Local::ConfigSet))
    } else {
        Err(CommandError::Syntax)
    }
}
