//! The JSON commands: declarations and parsers. `pinion_state::operation::json` executes them.

mod path;

use path::Compiled;
use pinion_protocol::resp::Request;
use pinion_protocol::resp::limits::REQUEST_BYTES_MAX;
use pinion_state::operation::Sequence;
use pinion_state::operation::json::{
    self, Fact, Format, Invalid, JsonArrIndex, JsonArrInsert, JsonArrPop, JsonArrTrim, JsonCalculate,
    JsonClear, JsonDel, JsonDescribe, JsonGet, JsonMGet, JsonMSet, JsonMerge, JsonSet, JsonStrAppend,
    JsonToggle,
};

use crate::action::Action;
use crate::class::Class;
use crate::error::CommandError;
use crate::parse::{Parsed, integer, is, key, key_at};
use crate::table::{EMPTY, Keys, Spec};

pub const JSON_TOO_LARGE: CommandError<'static> = CommandError::Unsupported(
    "TOOLONG a JSON document may have 64 MiB, 128 levels of nesting and strings of 16 MiB: split it into several keys",
);
const _: () = assert!(pinion_state::limits::DOCUMENT_BYTES_MAX == 64 << 20 && json::DEPTH_MAX == 128);
/// The paths of one JSON.GET.
const PATHS_MAX: usize = 1_024;

const WRITE: Spec = Spec {
    arity: 4,
    flags: "write denyoom",
    categories: "@write @json @slow",
    keys: Keys::only("RW access update"),
    group: "json",
    since: "8.0.0",
    complexity: "Reads and writes the whole document",
    ..EMPTY
};
const REMOVE: Spec = Spec { arity: -2, flags: "write", keys: Keys::only("RW access delete"), ..WRITE };
const READ: Spec = Spec {
    arity: -2,
    flags: "readonly",
    categories: "@read @json @slow",
    keys: Keys::only("RO access"),
    complexity: "Reads the whole document",
    ..WRITE
};

pub(super) const ROWS: &[Spec] = &[
    Spec {
        name: "json.set",
        arity: -4,
        summary: "Stores a document, or a value inside one",
        parse: set,
        ..WRITE
    },
    Spec {
        name: "json.mset",
        arity: -4,
        keys: Some(Keys { first: 1, last: -1, step: 3, flags: "RW access update", notes: "" }),
        summary: "Runs several JSON.SET as one atomic step",
        parse: mset,
        ..WRITE
    },
    Spec {
        name: "json.merge",
        summary: "Applies a merge patch of RFC 7396 to values",
        parse: |request| {
            let (path, patch) = (&Compiled::new(request.arg(2))?, &value(request.arg(3))?);
            Ok(Action::operation(&JsonMerge { key: key(&request)?, path: path.as_path(), patch }))
        },
        ..WRITE
    },
    Spec { name: "json.del", summary: "Removes values, or the whole document", parse: del, ..REMOVE },
    Spec { name: "json.forget", summary: "Another name for JSON.DEL", parse: del, ..REMOVE },
    Spec {
        name: "json.clear",
        summary: "Empties arrays and objects, and sets numbers to 0",
        parse: |request| {
            Ok(Action::operation(&JsonClear { key: key(&request)?, path: last_path(&request, 2)?.as_path() }))
        },
        ..REMOVE
    },
    Spec {
        name: "json.numincrby",
        summary: "Adds to numbers",
        parse: |request| calculate(request, false),
        ..WRITE
    },
    Spec {
        name: "json.nummultby",
        summary: "Multiplies numbers",
        parse: |request| calculate(request, true),
        ..WRITE
    },
    Spec {
        name: "json.toggle",
        arity: -2,
        summary: "Negates booleans",
        parse: |request| {
            Ok(Action::operation(&JsonToggle {
                key: key(&request)?,
                path: last_path(&request, 2)?.as_path(),
            }))
        },
        ..WRITE
    },
    Spec {
        name: "json.strappend",
        arity: -3,
        summary: "Extends strings at their end",
        parse: strappend,
        ..WRITE
    },
    Spec {
        name: "json.arrappend",
        arity: -4,
        summary: "Adds values to the end of arrays",
        parse: |request| insert(request, None),
        ..WRITE
    },
    Spec {
        name: "json.arrinsert",
        arity: -5,
        summary: "Adds values to arrays, before an index",
        parse: |request| insert(request, Some(integer(request.arg(3))?)),
        ..WRITE
    },
    Spec {
        name: "json.arrpop",
        class: Class::TAKES,
        summary: "Takes one element out of each array",
        parse: arrpop,
        ..REMOVE
    },
    Spec {
        name: "json.arrtrim",
        arity: 5,
        summary: "Keeps only the elements between two indexes of arrays",
        parse: |request| {
            let (path, start, stop) =
                (&Compiled::new(request.arg(2))?, integer(request.arg(3))?, integer(request.arg(4))?);
            Ok(Action::operation(&JsonArrTrim { key: key(&request)?, path: path.as_path(), start, stop }))
        },
        ..REMOVE
    },
    Spec { name: "json.get", summary: "Returns the values at some paths as JSON text", parse: get, ..READ },
    Spec {
        name: "json.mget",
        arity: -3,
        keys: Some(Keys { first: 1, last: -2, step: 1, flags: "RO access", notes: "" }),
        summary: "Returns the values at one path of several documents",
        parse: mget,
        ..READ
    },
    Spec {
        name: "json.type",
        summary: "Names the types of values",
        parse: |request| describe(request, 1, Fact::Type),
        ..READ
    },
    Spec {
        name: "json.strlen",
        summary: "Counts the bytes of strings",
        parse: |request| describe(request, 1, Fact::StringLength),
        ..READ
    },
    Spec {
        name: "json.arrlen",
        summary: "Counts the elements of arrays",
        parse: |request| describe(request, 1, Fact::ArrayLength),
        ..READ
    },
    Spec {
        name: "json.objlen",
        summary: "Counts the members of objects",
        parse: |request| describe(request, 1, Fact::ObjectLength),
        ..READ
    },
    Spec {
        name: "json.objkeys",
        summary: "Returns the member names of objects",
        parse: |request| describe(request, 1, Fact::Keys),
        ..READ
    },
    Spec {
        name: "json.resp",
        summary: "Returns values as nested replies",
        parse: |request| describe(request, 1, Fact::Resp),
        ..READ
    },
    Spec { name: "json.arrindex", arity: -4, summary: "Finds a value in arrays", parse: arrindex, ..READ },
    Spec {
        name: "json.debug",
        arity: -3,
        keys: Some(Keys { first: 2, last: 2, step: 1, flags: "RO access", notes: "" }),
        summary: "With MEMORY, tells how many bytes values take",
        parse: |request| match is(request.arg(1), "memory") {
            true => describe(request, 2, Fact::Memory),
            false => Err(CommandError::Text("ERR unknown subcommand: use JSON.DEBUG MEMORY key [path]")),
        },
        ..READ
    },
];

/// Converts a JSON argument to canonical text.
fn value(argument: &[u8]) -> Result<Vec<u8>, CommandError<'_>> {
    json::canonical_argument(argument).map_err(|invalid| match invalid {
        Invalid::Encoding => CommandError::Text("ERR invalid JSON: it is not UTF-8"),
        Invalid::Syntax([]) => CommandError::Text("ERR invalid JSON: it ends too early"),
        Invalid::Syntax(rest) => CommandError::Quoting("ERR invalid JSON at '", rest, "'"),
        Invalid::TooLarge => JSON_TOO_LARGE,
    })
}

/// The optional path in the last argument. It defaults to the root, in the legacy syntax.
fn last_path<'a>(request: &Request<'a>, index: usize) -> Result<Compiled<'a>, CommandError<'a>> {
    if request.len() > index + 1 {
        return Err(CommandError::Syntax);
    }
    Compiled::new(request.get(index).unwrap_or(b"."))
}

fn set(request: Request<'_>) -> Parsed<'_> {
    let (mut adds, mut replaces) = (true, true);
    for option in request.args(4) {
        match option {
            _ if is(option, "nx") && adds => replaces = false,
            _ if is(option, "xx") && replaces => adds = false,
            _ => return Err(CommandError::Syntax),
        }
    }
    let (path, value) = (&Compiled::new(request.arg(2))?, &value(request.arg(3))?);
    Ok(Action::operation(&JsonSet { key: key(&request)?, path: path.as_path(), value, adds, replaces }))
}

fn mset(request: Request<'_>) -> Parsed<'_> {
    if request.len() % 3 != 1 {
        return Err(CommandError::Arity("json.mset"));
    }
    let (mut parsed, mut bytes) = (Vec::new(), 0);
    for at in (1..request.len()).step_by(3) {
        let (key, path, value) =
            (key_at(&request, at)?, Compiled::new(request.arg(at + 1))?, value(request.arg(at + 2))?);
        // Compiled paths are longer than their text, so many of them could exceed a log entry.
        bytes += key.bytes().len() + path.as_path().text.len() + path.as_path().code.len() + value.len();
        if bytes > REQUEST_BYTES_MAX {
            return Err(CommandError::Unsupported("TOOLONG the encoded command exceeds 32 MiB: split it"));
        }
        parsed.push((key, path, value));
    }
    let items = parsed.iter().map(|(key, path, value)| (*key, (path.as_path(), &value[..])));
    Ok(Action::operation(&JsonMSet { items: Sequence::pack(items, &mut Vec::new()) }))
}

fn del(request: Request<'_>) -> Parsed<'_> {
    Ok(Action::operation(&JsonDel { key: key(&request)?, path: last_path(&request, 2)?.as_path() }))
}

fn calculate(request: Request<'_>, multiplies: bool) -> Parsed<'_> {
    let (path, operand) = (&Compiled::new(request.arg(2))?, &value(request.arg(3))?);
    if !matches!(operand[0], b'-' | b'0'..=b'9') {
        return Err(CommandError::Text("ERR the value must be a JSON number"));
    }
    Ok(Action::operation(&JsonCalculate { key: key(&request)?, path: path.as_path(), operand, multiplies }))
}

fn strappend(request: Request<'_>) -> Parsed<'_> {
    let path = match request.len() {
        3 => Compiled::new(b".")?,
        4 => Compiled::new(request.arg(2))?,
        _ => return Err(CommandError::Arity("json.strappend")),
    };
    let string = &value(request.arg(request.len() - 1))?;
    if string[0] != b'"' {
        return Err(CommandError::Text("ERR the value must be a JSON string, with its quotes"));
    }
    Ok(Action::operation(&JsonStrAppend { key: key(&request)?, path: path.as_path(), string }))
}

fn insert(request: Request<'_>, index: Option<i64>) -> Parsed<'_> {
    let path = Compiled::new(request.arg(2))?;
    let values = request.args(3 + usize::from(index.is_some())).map(value).collect::<Result<Vec<_>, _>>()?;
    let mut packed = Vec::new();
    let values = Sequence::pack(values.iter().map(Vec::as_slice), &mut packed);
    Ok(Action::operation(&JsonArrInsert { key: key(&request)?, path: path.as_path(), index, values }))
}

fn arrpop(request: Request<'_>) -> Parsed<'_> {
    if request.len() > 3 && is(request.arg(2), "format") {
        return Err(CommandError::Unsupported(
            "ERR JSON.ARRPOP has no FORMAT option: leave it out to get JSON text",
        ));
    }
    if request.len() > 4 {
        return Err(CommandError::Arity("json.arrpop"));
    }
    let (path, index) =
        (Compiled::new(request.get(2).unwrap_or(b"."))?, request.get(3).map_or(Ok(-1), integer)?);
    Ok(Action::operation(&JsonArrPop { key: key(&request)?, path: path.as_path(), index }))
}

fn get(request: Request<'_>) -> Parsed<'_> {
    if request.len() > 2 + PATHS_MAX {
        return Err(CommandError::Unsupported("ERR JSON.GET takes at most 1024 paths and options"));
    }
    let (mut spaces, mut paths, mut arguments) = ([&b""[..]; 3], Vec::new(), request.args(2));
    let mut format = None;
    while let Some(argument) = arguments.next() {
        if let Some(index) = ["indent", "newline", "space"].iter().position(|name| is(argument, name)) {
            spaces[index] = arguments.next().ok_or(CommandError::Arity("json.get"))?;
        } else if is(argument, "format") {
            format = match arguments.next().ok_or(CommandError::Arity("json.get"))? {
                // After a path, RESP2 accepts the default too.
                b"STRING" if format.is_none() && !paths.is_empty() => None,
                b"STRING" => Some(Format::String),
                b"EXPAND1" => Some(Format::ExpandOnce),
                b"EXPAND" => Some(Format::Expand),
                _ => return Err(CommandError::Text("ERR wrong reply format")),
            };
        } else if !is(argument, "noescape") {
            paths.push(argument);
        }
    }
    paths.extend(paths.is_empty().then_some(&b"."[..]));
    let (paths, mut packed) =
        (paths.into_iter().map(Compiled::new).collect::<Result<Vec<_>, _>>()?, Vec::new());
    let paths = format.map(Format::as_path).into_iter().chain(paths.iter().map(Compiled::as_path));
    let (paths, [indent, newline, space]) = (Sequence::pack(paths, &mut packed), spaces);
    Ok(Action::operation(&JsonGet { key: key(&request)?, paths, indent, newline, space }))
}

fn mget(request: Request<'_>) -> Parsed<'_> {
    let (last, mut packed) = (request.len() - 1, Vec::new());
    let keys = (1..last).map(|at| key_at(&request, at)).collect::<Result<Vec<_>, _>>()?;
    let path = Compiled::new(request.arg(last))?;
    Ok(Action::operation(&JsonMGet { keys: Sequence::pack(keys, &mut packed), path: path.as_path() }))
}

/// The key is argument `at`.
fn describe(request: Request<'_>, at: usize, fact: Fact) -> Parsed<'_> {
    let path = last_path(&request, at + 1)?;
    Ok(Action::operation(&JsonDescribe { key: key_at(&request, at)?, path: path.as_path(), fact }))
}

fn arrindex(request: Request<'_>) -> Parsed<'_> {
    if request.len() > 6 {
        return Err(CommandError::Arity("json.arrindex"));
    }
    let (path, value) = (Compiled::new(request.arg(2))?, &value(request.arg(3))?);
    let [start, stop] = [4, 5].map(|at| request.get(at).map_or(Ok(0), integer));
    Ok(Action::operation(&JsonArrIndex {
        key: key(&request)?,
        path: path.as_path(),
        value,
        start: start?,
        stop: stop?,
    }))
}
