//! The subcommands of MEMORY.

use pinion_mesh::blocking_job::BlockingJob;
use pinion_protocol::resp::{Request, parse_i64};
use pinion_state::{ObjectField, Read};

use crate::action::{Action, Local, Report};
use crate::error::CommandError;
use crate::parse::key_at;
use crate::table::{EMPTY, Keys, Spec};

/// Every shard is asked, and its answer stands for itself.
const SHARDS: &str = "nondeterministic_output request_policy:all_shards response_policy:special";

const fn row(name: &'static str, summary: &'static str) -> Spec {
    Spec {
        name,
        arity: 2,
        categories: "@slow",
        group: "server",
        since: "4.0.0",
        summary,
        complexity: "O(1)",
        ..EMPTY
    }
}

pub(in crate::family) const MEMORY: &[Spec] = &[
    Spec {
        flags: "loading stale",
        parse: |_| Ok(Action::Local(Local::MemoryHelp)),
        ..row("memory|help", "Lists the subcommands")
    },
    Spec {
        tips: SHARDS,
        parse: |_| Ok(Action::Report(Report::MemoryDoctor)),
        ..row("memory|doctor", "Checks this node's memory use and gives advice")
    },
    Spec {
        tips: "request_policy:all_shards response_policy:all_succeeded",
        complexity: "Grows with the size of the heap",
        parse: |_| Ok(Action::BlockingJob(BlockingJob::TrimMemory)),
        ..row("memory|purge", "Gives free pages back to the operating system")
    },
    Spec {
        tips: SHARDS,
        parse: |_| Ok(Action::Report(Report::MemoryStats)),
        ..row("memory|stats", "Breaks this node's memory down by purpose")
    },
    Spec {
        tips: SHARDS,
        parse: |_| Ok(Action::Local(Local::MallocStats)),
        ..row("memory|malloc-stats", "Replies that the allocator offers no report")
    },
    Spec {
        arity: -3,
        flags: "readonly",
        categories: "@read @slow",
        keys: Some(Keys { first: 2, last: 2, step: 1, flags: "RO", notes: "" }),
        complexity: "One lookup",
        parse: usage,
        ..row("memory|usage", "Tells about how many bytes a key would take in memory")
    },
];

/// A string is looked at whole: samples are for other types.
fn usage(request: Request<'_>) -> Result<Action<'_>, CommandError<'_>> {
    let mut options = request.args(3);
    while let Some(option) = options.next() {
        if !option.eq_ignore_ascii_case(b"samples") || options.len() == 0 {
            return Err(CommandError::Syntax);
        }
        let samples = parse_i64(options.next().unwrap_or_default()).ok_or(CommandError::NotAnInteger)?;
        if samples < 0 {
            return Err(CommandError::Syntax);
        }
    }
    Ok(Action::Read(Read::Object { key: key_at(&request, 2)?, field: ObjectField::Memory }))
}
