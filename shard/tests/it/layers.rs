//! Checks that each part of this crate and of `pinion-state` depends only on the parts below it.

use pinion_testkit::layers::{Sources, is_within};

/// The parts of `pinion-state`, lowest first.
const STATE: &[&str] = &[
    "future",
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
    "planted",
];

/// The parts of this crate, lowest first.
const SHARD: &[&str] = &[
    "limits",
    "admission",
    "key_set",
    "clock",
    "traffic",
    "scheduler",
    "consensus",
    "cluster_view",
    "directory",
    "group",
    "groups",
    "planted",
];

fn assert_layered(package: &str, order: &[&str]) {
    let found = Sources::read(package).strict_violations(order);
    assert!(found.is_empty(), "move the item to a lower part, or pass it in:\n{}", found.join("\n"));
}

#[test]
fn parts_of_the_state_machine_depend_only_on_lower_parts() {
    assert_layered(concat!(env!("CARGO_MANIFEST_DIR"), "/state"), STATE);
}

#[test]
fn parts_of_the_shard_depend_only_on_lower_parts() {
    assert_layered(env!("CARGO_MANIFEST_DIR"), SHARD);
}

#[test]
fn parts_of_the_groups_use_only_their_own_state_and_the_environment() {
    let sources = Sources::read(env!("CARGO_MANIFEST_DIR"));
    let imports = sources.imports();
    for part in ["snapshots", "jobs", "leadership", "quiescence", "reclamation"] {
        let part = format!("groups::{part}");
        let paths = imports.iter().filter(|(module, _)| is_within(module, &part)).map(|(_, path)| path);
        let siblings =
            Vec::from_iter(paths.filter(|path| path.starts_with("groups::") && !is_within(path, &part)));
        assert!(!siblings.is_empty(), "{part} was not found");
        assert!(siblings.iter().all(|path| is_within(path, "groups::env")), "{part} imports {siblings:?}");
    }
}
