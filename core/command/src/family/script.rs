//! The commands of scripts and functions: declarations and parsers.

use pinion_protocol::resp::{Request, parse_i64};
use pinion_state::limits::KEY_BYTES_MAX;

use crate::action::{Action, Local};
use crate::class::Class;
use crate::error::CommandError;
use crate::movable::{KeySpec, Movable, counted_keys};
use crate::parse::{Parsed, integer, is, pattern};
use crate::table::{EMPTY, Parse, Spec};

/// A command on scripts or functions. Its texts and names are the arguments of the request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScriptAsk {
    /// EVAL, EVALSHA, FCALL or their read-only forms.
    Run {
        /// What argument 1 is.
        callee: Callee,
        /// Whether it is a read-only form.
        is_read_only: bool,
        /// The number of keys, which begin at argument 3.
        key_count: usize,
    },
    /// SCRIPT LOAD.
    Load,
    /// SCRIPT EXISTS.
    Exists,
    /// SCRIPT FLUSH.
    Flush,
    /// SCRIPT KILL or FUNCTION KILL.
    Kill {
        /// Whether it is FUNCTION KILL.
        functions: bool,
    },
    /// FUNCTION LOAD. The code is the last argument.
    LoadLibrary {
        /// Whether it may replace a library.
        replaces: bool,
    },
    /// FUNCTION DELETE.
    DeleteLibrary,
    /// FUNCTION FLUSH.
    FlushLibraries,
    /// FUNCTION LIST.
    ListLibraries {
        /// Whether the reply includes the code.
        with_code: bool,
        /// The index of the argument that names must match.
        pattern: Option<usize>,
    },
    /// FUNCTION DUMP.
    DumpLibraries,
    /// FUNCTION RESTORE.
    RestoreLibraries {
        /// Whether it may replace libraries.
        replaces: bool,
        /// Whether it deletes all libraries first.
        flushes: bool,
    },
    /// FUNCTION STATS.
    Statistics,
}

/// How a request names the code to run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Callee {
    /// By the text of a script.
    Text,
    /// By the digest of a script.
    Digest,
    /// By the name of a function.
    Function,
}

impl ScriptAsk {
    /// Whether it may change keys or libraries.
    pub const fn writes(self) -> bool {
        matches!(self, Self::Run { is_read_only: false, .. }) || self.changes_libraries()
    }

    pub const fn changes_libraries(self) -> bool {
        use ScriptAsk as S;
        matches!(
            self,
            S::LoadLibrary { .. } | S::DeleteLibrary | S::FlushLibraries | S::RestoreLibraries { .. }
        )
    }
}

const UNKNOWN_USE: &str = "The code decides how it uses these keys.";
const WRITTEN: &str = "RW access update";
const READ: &str = "RO access";

const WRITES: Spec = Spec {
    arity: -3,
    flags: "noscript stale skip_monitor no_mandatory_keys movablekeys",
    categories: "@slow @scripting",
    movable: Some(Movable {
        specs: &[KeySpec { notes: UNKNOWN_USE, ..KeySpec::counted(2, WRITTEN) }],
        find: |request| counted_keys(request, 2, WRITTEN),
    }),
    group: "scripting",
    since: "7.0.0",
    complexity: "That of the code",
    ..EMPTY
};

const READS: Spec = Spec {
    flags: "readonly noscript stale skip_monitor no_mandatory_keys movablekeys",
    movable: Some(Movable {
        specs: &[KeySpec { notes: UNKNOWN_USE, ..KeySpec::counted(2, READ) }],
        find: |request| counted_keys(request, 2, READ),
    }),
    ..WRITES
};

pub(super) const ROWS: &[Spec] = &[
    Spec {
        name: "eval",
        class: Class::WRITES,
        since: "2.6.0",
        summary: "Runs a Lua script as one atomic step",
        parse: |request| run(&request, Callee::Text, false),
        ..WRITES
    },
    Spec {
        name: "eval_ro",
        summary: "Runs a Lua script that must not write",
        parse: |request| run(&request, Callee::Text, true),
        ..READS
    },
    Spec {
        name: "evalsha",
        class: Class::WRITES,
        movable: Some(Movable {
            specs: &[KeySpec::counted(2, WRITTEN)],
            find: |request| counted_keys(request, 2, WRITTEN),
        }),
        since: "2.6.0",
        summary: "Runs a stored script, named by its SHA-1 digest",
        parse: |request| run(&request, Callee::Digest, false),
        ..WRITES
    },
    Spec {
        name: "evalsha_ro",
        movable: Some(Movable {
            specs: &[KeySpec::counted(2, READ)],
            find: |request| counted_keys(request, 2, READ),
        }),
        summary: "Runs a stored script that must not write",
        parse: |request| run(&request, Callee::Digest, true),
        ..READS
    },
    Spec {
        name: "fcall",
        class: Class::WRITES,
        summary: "Runs a function of a library as one atomic step",
        parse: |request| run(&request, Callee::Function, false),
        ..WRITES
    },
    Spec {
        name: "fcall_ro",
        summary: "Runs a function that has the flag no-writes",
        parse: |request| run(&request, Callee::Function, true),
        ..READS
    },
    Spec {
        name: "script",
        since: "2.6.0",
        summary: "Manages stored scripts",
        subcommands: SCRIPT,
        ..CONTAINER
    },
    Spec { name: "function", summary: "Manages libraries of functions", subcommands: FUNCTION, ..CONTAINER },
];

const CONTAINER: Spec = Spec {
    arity: -2,
    categories: "@slow",
    group: "scripting",
    since: "7.0.0",
    complexity: "That of the subcommand",
    ..EMPTY
};

const fn subcommand(name: &'static str, arity: i32, summary: &'static str, parse: Parse) -> Spec {
    let (flags, categories, complexity) = ("noscript", "@slow @scripting", "Constant");
    Spec { name, arity, flags, categories, summary, complexity, parse, ..CONTAINER }
}

const ALL_NODES: &str = "request_policy:all_nodes response_policy:all_succeeded";
const ANY_SHARD: &str = "request_policy:all_shards response_policy:one_succeeded";
const ALL_LIBRARIES: &str = "Grows with the size of all libraries";

const SCRIPT: &[Spec] = &[
    Spec {
        since: "3.2.0",
        ..subcommand("script|debug", 3, "Accepts only NO, because there is no debugger", debug)
    },
    Spec {
        tips: "request_policy:all_shards response_policy:agg_logical_and",
        since: "2.6.0",
        complexity: "One lookup for each digest",
        ..subcommand("script|exists", -3, "Tells which of these digests name a stored script", |_| {
            Ok(Action::Script(ScriptAsk::Exists))
        })
    },
    Spec {
        tips: ALL_NODES,
        since: "2.6.0",
        complexity: "Grows with the number of scripts",
        ..subcommand("script|flush", -2, "Deletes all stored scripts", |request| {
            flush(&request, ScriptAsk::Flush, "ERR SCRIPT FLUSH only support SYNC|ASYNC option")
        })
    },
    Spec {
        flags: "loading stale",
        since: "5.0.0",
        ..subcommand("script|help", 2, "Lists the subcommands", |_| Ok(Action::Local(Local::ScriptHelp)))
    },
    Spec {
        flags: "noscript allow_busy",
        tips: ANY_SHARD,
        since: "2.6.0",
        ..subcommand("script|kill", 2, "Ends and undoes the long-running scripts of this node", |_| {
            Ok(Action::Script(ScriptAsk::Kill { functions: false }))
        })
    },
    Spec {
        flags: "noscript stale",
        tips: ALL_NODES,
        since: "2.6.0",
        complexity: "Grows with the length of the script",
        ..subcommand("script|load", 3, "Stores a script for all nodes and returns its digest", |_| {
            Ok(Action::Script(ScriptAsk::Load))
        })
    },
];

const fn change(
    name: &'static str,
    arity: i32,
    flags: &'static str,
    summary: &'static str,
    parse: Parse,
) -> Spec {
    Spec {
        flags,
        categories: "@write @slow @scripting",
        tips: "request_policy:all_shards response_policy:all_succeeded",
        complexity: ALL_LIBRARIES,
        ..subcommand(name, arity, summary, parse)
    }
}

const FUNCTION: &[Spec] = &[
    change("function|delete", 3, "write noscript", "Deletes a library", |_| {
        Ok(Action::Script(ScriptAsk::DeleteLibrary))
    }),
    Spec {
        complexity: ALL_LIBRARIES,
        ..subcommand("function|dump", 2, "Serializes all libraries", |_| {
            Ok(Action::Script(ScriptAsk::DumpLibraries))
        })
    },
    change("function|flush", -2, "write noscript", "Deletes every library", |request| {
        if request.len() > 3 {
            return Err(CommandError::SubcommandSyntax(request));
        }
        flush(&request, ScriptAsk::FlushLibraries, "ERR FUNCTION FLUSH only supports SYNC|ASYNC option")
    }),
    Spec {
        flags: "loading stale",
        ..subcommand("function|help", 2, "Lists the subcommands", |_| Ok(Action::Local(Local::FunctionHelp)))
    },
    Spec {
        flags: "noscript allow_busy",
        tips: ANY_SHARD,
        ..subcommand("function|kill", 2, "Ends and undoes the long-running functions of this node", |_| {
            Ok(Action::Script(ScriptAsk::Kill { functions: true }))
        })
    },
    Spec {
        tips: "nondeterministic_output_order",
        complexity: ALL_LIBRARIES,
        ..subcommand("function|list", -2, "Describes the libraries and their functions", list)
    },
    change("function|load", -3, "write denyoom noscript", "Stores a library for all nodes", load_library),
    change("function|restore", -3, "write denyoom noscript", "Stores the libraries of a payload", restore),
    Spec {
        flags: "noscript allow_busy",
        tips: "nondeterministic_output request_policy:all_shards response_policy:special",
        ..subcommand("function|stats", 2, "Counts the libraries and functions", |_| {
            Ok(Action::Script(ScriptAsk::Statistics))
        })
    },
];

/// The error of EVALSHA for an unknown digest.
pub const NO_SCRIPT: &str = "NOSCRIPT No matching script. Please use EVAL.";

fn run<'a>(request: &Request<'a>, callee: Callee, is_read_only: bool) -> Parsed<'a> {
    let key_count = match callee {
        Callee::Digest if request.arg(1).len() != 40 => return Err(CommandError::Text(NO_SCRIPT)),
        Callee::Function => {
            parse_i64(request.arg(2)).ok_or(CommandError::Text("ERR Bad number of keys provided"))?
        }
        _ => integer(request.arg(2))?,
    };
    let key_count =
        usize::try_from(key_count).map_err(|_| CommandError::Text("ERR Number of keys can't be negative"))?;
    if key_count > request.len() - 3 {
        return Err(CommandError::Text("ERR Number of keys can't be greater than number of args"));
    }
    if request.args(3).take(key_count).any(|key| key.len() > KEY_BYTES_MAX) {
        return Err(CommandError::KeyTooLong);
    }
    Ok(Action::Script(ScriptAsk::Run { callee, is_read_only, key_count }))
}

fn debug(request: Request<'_>) -> Parsed<'_> {
    match request.arg(2) {
        mode if is(mode, "no") => Ok(Action::Local(Local::Done)),
        mode if is(mode, "yes") || is(mode, "sync") => {
            Err(CommandError::Unsupported("ERR there is no script debugger: use redis.log instead"))
        }
        _ => Err(CommandError::Text("ERR Use SCRIPT DEBUG YES/SYNC/NO")),
    }
}

fn flush<'a>(request: &Request<'a>, ask: ScriptAsk, complaint: &'static str) -> Parsed<'a> {
    let is_valid = request.len() <= 3 && request.args(2).all(|mode| is(mode, "sync") || is(mode, "async"));
    if is_valid { Ok(Action::Script(ask)) } else { Err(CommandError::Text(complaint)) }
}

fn load_library(request: Request<'_>) -> Parsed<'_> {
    match request.args(2).take(request.len() - 3).find(|option| !is(option, "replace")) {
        Some(option) => Err(CommandError::Quoting("ERR Unknown option given: ", option, "")),
        None => Ok(Action::Script(ScriptAsk::LoadLibrary { replaces: request.len() > 3 })),
    }
}

fn list(request: Request<'_>) -> Parsed<'_> {
    let (mut with_code, mut pattern_at, mut at) = (false, None, 2);
    while let Some(option) = request.get(at) {
        if is(option, "withcode") && !with_code {
            with_code = true;
        } else if is(option, "libraryname") && pattern_at.is_none() {
            at += 1;
            pattern(request.get(at).ok_or(CommandError::Text("ERR library name argument was not given"))?)?;
            pattern_at = Some(at);
        } else {
            return Err(CommandError::Quoting("ERR Unknown argument ", option, ""));
        }
        at += 1;
    }
    Ok(Action::Script(ScriptAsk::ListLibraries { with_code, pattern: pattern_at }))
}

fn restore(request: Request<'_>) -> Parsed<'_> {
    if request.len() > 4 {
        return Err(CommandError::SubcommandSyntax(request));
    }
    let policy = request.get(3).unwrap_or(b"append");
    let (replaces, flushes) = (is(policy, "replace"), is(policy, "flush"));
    if replaces || flushes || is(policy, "append") {
        return Ok(Action::Script(ScriptAsk::RestoreLibraries { replaces, flushes }));
    }
    Err(CommandError::Text(
        "ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.",
    ))
}
