//! Checks that each part of `core/src` imports only from the layers below it.

use std::collections::BTreeMap;
use std::path::Path;

/// The layers, lowest first. Parts in one layer may import each other.
const LAYERS: [&[&str]; 18] = [
    &["planted"],
    &["protocol"],
    &["budget"],
    &["mesh"],
    // Permissions name commands of the table, and the parser checks permissions.
    &["acl", "command"],
    &["observe"],
    &["config"],
    &["host"],
    &["cluster"],
    &["exchange"],
    &["coordinator"],
    &["script"],
    &["connection"],
    &["pubsub"],
    &["settings"],
    &["command::admin"],
    // `admin` is a module of re-exports in lib.rs.
    &["turn", "admin"],
    &["node"],
];

/// Lower parts that the exchange must not use, so that callers other than RESP clients can use it.
const HIDDEN_FROM_EXCHANGE: [&str; 3] = ["protocol", "command", "acl"];

/// The one upward import: `host::sim` re-exports types that were released under that path.
const EXCEPTION: (&str, &str) = ("host::sim", "node::sim");

fn is_within(path: &str, module: &str) -> bool {
    path.strip_prefix(module).is_some_and(|rest| rest.is_empty() || rest.starts_with("::"))
}

fn layer_of(path: &str) -> Option<usize> {
    LAYERS.iter().rposition(|parts| parts.iter().any(|part| is_within(path, part)))
}

/// Appends the paths of the use tree at the start of `text` to `paths`. Returns the remaining text.
fn expand<'a>(prefix: &str, text: &'a str, paths: &mut Vec<String>) -> &'a str {
    let text = text.trim_start();
    let end = text.find(|c: char| !c.is_alphanumeric() && c != '_' && c != ':').unwrap_or(text.len());
    let path = format!("{prefix}{}", &text[..end]);
    let Some(mut rest) = text[end..].strip_prefix('{').filter(|_| path.is_empty() || path.ends_with("::"))
    else {
        paths.push(path);
        return &text[end..];
    };
    while !rest.trim_start().starts_with('}') {
        rest = expand(&path, rest, paths);
        // Skip a rename or a glob.
        rest = &rest[rest.find([',', '}']).expect("the list has an end")..];
        rest = rest.strip_prefix(',').unwrap_or(rest);
    }
    &rest.trim_start()[1..]
}

/// The paths that follow `marker` in `source`, outside comments and unit tests.
fn paths_after(marker: &str, source: &str) -> Vec<String> {
    let lines = source.lines().take_while(|line| !line.ends_with("mod tests {"));
    let code: String =
        lines.filter(|line| !line.trim_start().starts_with("//")).flat_map(|line| ["\n", line]).collect();
    let mut paths = Vec::new();
    for (at, _) in code.match_indices(marker) {
        expand("", &code[at + marker.len()..], &mut paths);
    }
    paths
}

/// The imports in `source`, the text of `module`, that break the layering.
fn violations(module: &str, source: &str, lib: &str) -> Vec<String> {
    let re_exports = paths_after("\npub use ", lib);
    let re_exports: BTreeMap<&str, &str> =
        re_exports.iter().filter_map(|path| Some((path.rsplit("::").next()?, path.as_str()))).collect();
    let Some(own) = layer_of(module) else { return vec![format!("{module} is in no layer")] };
    let is_forbidden = |path: &str| {
        let path = path.split("::").next().and_then(|first| re_exports.get(first).copied()).unwrap_or(path);
        let is_excepted = module == EXCEPTION.0 && is_within(path, EXCEPTION.1);
        let is_hidden =
            is_within(module, "exchange") && HIDDEN_FROM_EXCHANGE.iter().any(|part| is_within(path, part));
        is_hidden || (!is_excepted && layer_of(path).is_some_and(|layer| layer > own))
    };
    let forbidden = paths_after("crate::", source).into_iter().filter(|path| is_forbidden(path));
    forbidden.map(|path| format!("{module} imports {path}")).collect()
}

/// Collects the source of each module below `directory`, without test modules and crate roots.
fn read_modules(directory: &Path, prefix: &str, modules: &mut Vec<(String, String)>) {
    for entry in std::fs::read_dir(directory).expect("the directory is readable") {
        let path = entry.expect("the entry is readable").path();
        let name = path.file_stem().and_then(|stem| stem.to_str()).expect("the name is text");
        if ["tests", "lib", "main"].contains(&name) {
            continue;
        }
        if path.is_dir() {
            read_modules(&path, &format!("{prefix}{name}::"), modules);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let module = format!("{prefix}{name}").trim_end_matches("::mod").to_owned();
            modules.push((module, std::fs::read_to_string(&path).expect("the source is readable")));
        }
    }
}

const LIB: &str = include_str!("../../src/lib.rs");

#[test]
fn parts_import_only_from_lower_layers() {
    let mut modules = Vec::new();
    read_modules(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src"), "", &mut modules);
    assert!(modules.iter().any(|(module, _)| module == "exchange::forward"), "the sources were not found");
    let found: Vec<String> =
        modules.iter().flat_map(|(module, source)| violations(module, source, LIB)).collect();
    assert!(found.is_empty(), "move the item to a lower part, or pass it in:\n{}", found.join("\n"));
}

#[test]
fn upward_imports_are_detected_in_every_form() {
    for (module, source, count) in [
        ("observe::slow", "use crate::turn::Core;", 1),
        ("observe::slow", "use crate::{CoreId, planted, host::{Now as Time, sim::*},\n};", 2),
        ("observe::slow", "fn f(_: crate::conn::Place) {}", 1),
        ("observe::slow", "// crate::turn::Core\nmod tests {\nuse crate::turn::Core;", 0),
        ("connection", "use crate::command::{Action, admin::Admin};", 1),
        ("exchange::depart", "use crate::resp::Encoder;", 1),
        ("exchange::depart", "use crate::cluster::Cluster;", 0),
        ("new_part", "", 1),
    ] {
        assert_eq!(violations(module, source, LIB).len(), count, "{module}: {source}");
    }
}
