//! Checks that each part of the crate depends only on the parts below it.

use pinion_wal::layers::Sources;

/// The parts, lowest first.
const ORDER: &[&str] = &[
    "planted",
    "ids",
    "slot",
    "now",
    "limits",
    "membership",
    "reply",
    "encoding",
    "layout",
    "catalog",
    "replicated",
    "census",
    "command",
    "batch",
    "transaction",
    "snapshot",
    "apply",
    "clock",
    "traffic",
    "scheduler",
    "consensus",
    "register",
    "directory",
    "group",
    "groups",
    "simulation",
];

#[test]
fn parts_depend_only_on_lower_parts() {
    let found = Sources::read(env!("CARGO_MANIFEST_DIR")).strict_violations(ORDER);
    assert!(found.is_empty(), "move the item to a lower part, or pass it in:\n{}", found.join("\n"));
}
