//! Checks that each part of a crate in `core` imports only from the layers below it. Cargo checks the
//! order of the crates.

use pinion_testkit::layers::{Sources, is_within};

/// The layers of each crate, lowest first. Parts in one layer may import each other.
const LAYERS: [(&str, &[&[&str]]); 4] = [
    // Permissions name commands of the table, and the parser checks permissions.
    ("command", &[&["protocol"], &["budget"], &["mesh"], &["acl", "command"]]),
    ("host", &[&["allocator"], &["observe"], &["config"], &["host"]]),
    ("cluster", &[&["cluster"], &["exchange"], &["waiter"], &["coordinator"]]),
    ("turn", &[&["connection"], &["pubsub"], &["settings"], &["admin"], &["turn"], &["sim"]]),
];

/// Lower parts that the exchange must not use, so that callers other than RESP clients can use it.
const HIDDEN_FROM_EXCHANGE: [&str; 3] =
    ["pinion_command::protocol", "pinion_command::command", "pinion_command::acl"];

fn sources(name: &str) -> Sources {
    Sources::read(&format!("{}/{name}", env!("CARGO_MANIFEST_DIR")))
}

#[test]
fn parts_import_only_from_lower_layers() {
    let found = LAYERS.map(|(name, layers)| sources(name).violations(layers)).concat();
    assert!(found.is_empty(), "move the item to a lower part, or pass it in:\n{}", found.join("\n"));
}

#[test]
fn the_exchange_knows_no_protocol() {
    let sources = sources("cluster");
    let mut imports = sources.imports_from(&["pinion_command::"]);
    imports.retain(|(_, path)| HIDDEN_FROM_EXCHANGE.iter().any(|part| is_within(path, part)));
    assert!(imports.iter().any(|(module, _)| *module == "waiter"), "the check misses imports");
    imports.retain(|(module, _)| is_within(module, "exchange"));
    assert_eq!(imports, []);
}
