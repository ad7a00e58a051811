//! The programs that were built with the workspace.

use std::path::{Path, PathBuf};

/// One of them. `None`: only some packages were built, and the test that needs it is not run; where everything is checked, that
/// is a failure.
pub fn program(name: &str) -> Option<PathBuf> {
    let path = Path::new(env!("CARGO_BIN_EXE_pinionctl")).with_file_name(name);
    if path.exists() {
        return Some(path);
    }
    pinion_testkit::skip::not_run(&format!("{name} is not built. Run `cargo test --workspace`"));
    None
}
