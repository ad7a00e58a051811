//! Checks that each part of `core/src` imports only from the layers below it.

use pinion_wal::layers::{Sources, is_within};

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
const EXCEPTION: &str = "host::sim imports node::sim::";

#[test]
fn parts_import_only_from_lower_layers() {
    let mut found = Sources::read(env!("CARGO_MANIFEST_DIR")).violations(&LAYERS);
    found.retain(|violation| !violation.starts_with(EXCEPTION));
    assert!(found.is_empty(), "move the item to a lower part, or pass it in:\n{}", found.join("\n"));
}

#[test]
fn the_exchange_knows_no_protocol() {
    let sources = Sources::read(env!("CARGO_MANIFEST_DIR"));
    let mut imports = sources.imports();
    imports.retain(|(module, _)| is_within(module, "exchange"));
    assert!(!imports.is_empty(), "the sources were not found");
    imports.retain(|(_, path)| HIDDEN_FROM_EXCHANGE.iter().any(|part| is_within(path, part)));
    assert_eq!(imports, []);
}
