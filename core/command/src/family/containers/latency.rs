//! The subcommands of LATENCY.

use crate::action::{Action, LatencyAsk, Local, Report};
use crate::parse::few_names;
use crate::table::{EMPTY, Spec};

const fn row(name: &'static str, arity: i32, summary: &'static str, ask: crate::table::Parse) -> Spec {
    Spec {
        name,
        arity,
        flags: "admin noscript loading stale",
        categories: "@admin @slow @dangerous",
        tips: "nondeterministic_output request_policy:all_nodes response_policy:special",
        group: "server",
        since: "2.8.13",
        summary,
        complexity: "Merges the samples of all cores",
        parse: ask,
        ..EMPTY
    }
}

pub(in crate::family) const LATENCY: &[Spec] = &[
    row("latency|doctor", 2, "Explains the recorded spikes and gives advice", |_| {
        Ok(Action::Report(Report::Spikes(LatencyAsk::Doctor)))
    }),
    row("latency|graph", 3, "Draws one event's spikes as text", |_| {
        Ok(Action::Report(Report::Spikes(LatencyAsk::Graph)))
    }),
    row("latency|history", 3, "Lists when one event spiked, and for how long", |_| {
        Ok(Action::Report(Report::Spikes(LatencyAsk::History)))
    }),
    row("latency|latest", 2, "Lists each event with its newest and longest spike", |_| {
        Ok(Action::Report(Report::Spikes(LatencyAsk::Latest)))
    }),
    Spec {
        tips: "request_policy:all_nodes response_policy:all_succeeded",
        ..row("latency|reset", -2, "Forgets the spikes of the named events, or of all", |_| {
            Ok(Action::Report(Report::Spikes(LatencyAsk::Reset)))
        })
    },
    Spec {
        since: "7.0.0",
        complexity: "Merges each command's histograms from all cores",
        ..row(
            "latency|histogram",
            -2,
            "Counts each command's calls by duration, in cumulative buckets",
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
        summary: "Lists the subcommands",
        complexity: "O(1)",
        parse: |_| Ok(Action::Local(Local::LatencyHelp)),
        ..EMPTY
    },
];
