//! LATENCY.

use crate::command::action::{Action, LatencyAsk, Local, Report};
use crate::command::parse::few_names;
use crate::command::table::{EMPTY, Spec};

const fn row(
    name: &'static str,
    arity: i32,
    summary: &'static str,
    ask: crate::command::table::Parse,
) -> Spec {
    Spec {
        name,
        arity,
        flags: "admin noscript loading stale",
        categories: "@admin @slow @dangerous",
        tips: "nondeterministic_output request_policy:all_nodes response_policy:special",
        group: "server",
        since: "2.8.13",
        summary,
        complexity: "O(1)",
        parse: ask,
        ..EMPTY
    }
}

pub(in crate::command::family) const LATENCY: &[Spec] = &[
    row("latency|doctor", 2, "Return a human readable latency analysis report.", |_| {
        Ok(Action::Report(Report::Spikes(LatencyAsk::Doctor)))
    }),
    row("latency|graph", 3, "Return a latency graph for the event.", |_| {
        Ok(Action::Report(Report::Spikes(LatencyAsk::Graph)))
    }),
    row("latency|history", 3, "Return timestamp-latency samples for the event.", |_| {
        Ok(Action::Report(Report::Spikes(LatencyAsk::History)))
    }),
    row("latency|latest", 2, "Return the latest latency samples for all events.", |_| {
        Ok(Action::Report(Report::Spikes(LatencyAsk::Latest)))
    }),
    Spec {
        tips: "request_policy:all_nodes response_policy:all_succeeded",
        ..row("latency|reset", -2, "Reset latency data for one or more events.", |_| {
            Ok(Action::Report(Report::Spikes(LatencyAsk::Reset)))
        })
    },
    Spec {
        since: "7.0.0",
        complexity: "O(N) where N is the number of commands with latency information being retrieved.",
        ..row(
            "latency|histogram",
            -2,
            "Return the cumulative distribution of latencies of a subset of commands or all.",
            |request| few_names(&request).map(|_| Action::Report(Report::Spikes(LatencyAsk::Histogram))),
        )
    },
    Spec {
        name: "latency|help",
        arity: 2,
        flags: "loading stale",
        categories: "@slow",
        group: "server",
        since: "2.8.13",
        summary: "Show helpful text about the different subcommands.",
        complexity: "O(1)",
        parse: |_| Ok(Action::Local(Local::LatencyHelp)),
        ..EMPTY
    },
];
