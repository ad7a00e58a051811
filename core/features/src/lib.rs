//! Selects the same features of shared dependencies for the server as for the tools. It is internal,
//! and has no code.
//!
//! Cargo compiles a crate again, with all that depend on it, for each set of features. Without this crate,
//! a build of the tools would repeat most of the build of the server. `tools/tests/it/build.rs` checks
//! that the list in `Cargo.toml` is complete.
