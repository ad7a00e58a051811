//! What keeps the build short, and what the programs say about their build.

use std::collections::BTreeSet;
use std::process::Command;

/// The crates that Cargo compiles for a selection of packages, each with its features.
fn crates(edges: &str, selection: &[&str]) -> BTreeSet<String> {
    let mut tree = Command::new(env!("CARGO"));
    tree.args(["tree", "--frozen", "--prefix", "none", "--format", "{p} [{f}]", "--edges", edges]);
    let output = tree.args(selection).current_dir(crate::tree::root()).output().expect("Cargo runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).lines().map(|line| line.replace(" (*)", "")).collect()
}

#[test]
fn a_build_of_the_tools_reuses_every_crate_of_the_server() {
    // A crate can have other features in macros and build scripts than in the programs.
    for edges in ["normal,no-proc-macro", "normal,build"] {
        let (server, all) = (crates(edges, &[]), crates(edges, &["--workspace"]));
        assert!(server.iter().any(|name| name.starts_with("tokio ")), "{server:?}");
        let rebuilt = Vec::from_iter(server.difference(&all));
        assert!(rebuilt.is_empty(), "add the tools' features of {rebuilt:?} to core/features/Cargo.toml");
    }
}

#[test]
fn every_program_prints_its_version_and_feature_level() {
    let (version, level) = (env!("CARGO_PKG_VERSION"), pinion_state::members::Level::OWN.0);
    for name in ["pinion", "pinionctl", "pinion-bench", "pinion-sim"] {
        let Some(path) = crate::built::program(name) else { continue };
        let printed = Command::new(path).arg("--version").output().expect("the program runs").stdout;
        assert_eq!(String::from_utf8_lossy(&printed), format!("{name} {version} (feature level {level})\n"));
    }
}
