//! Checks that each part of a crate in `core` imports only from the layers below it. Cargo checks the
//! order of the crates.

use pinion_testkit::layers::{Sources, is_within};

/// The layers of each crate, lowest first. Parts in one layer may import each other.
const LAYERS: [(&str, &[&[&str]]); 2] = [
    ("cluster", &[&["routing"], &["exchange"], &["waiter"], &["coordinator"]]),
    ("server", &[&["connection"], &["pubsub"], &["settings"], &["admin"], &["turn"]]),
];

fn sources(name: &str) -> Sources {
    Sources::read(&format!("{}/{name}", env!("CARGO_MANIFEST_DIR")))
}

#[test]
fn parts_import_only_from_lower_layers() {
    let found = LAYERS.map(|(name, layers)| sources(name).violations(layers)).concat();
    assert!(found.is_empty(), "move the item to a lower part, or pass it in:\n{}", found.join("\n"));
}

/// Callers other than RESP clients use the exchange too.
#[test]
fn the_exchange_knows_no_protocol() {
    let sources = sources("cluster");
    let mut imports = sources.imports_from(&["pinion_command::", "pinion_protocol::"]);
    assert!(imports.iter().any(|(module, _)| *module == "waiter"), "the check misses imports");
    imports.retain(|(module, _)| is_within(module, "exchange"));
    assert_eq!(imports, []);
}
