//! Names every public Rust item of the last release, so that removing or moving one fails to compile.
//!
//! The list covers modules, types, traits, functions, constants, enum variants, fields and methods. It
//! omits generic methods and does not check signatures. After moving an item, re-export it at its old
//! path. `tools/compat/rust-paths` generates the list.
#![allow(unused, deprecated, clippy::all, reason = "generated code that only names items")]

include!("../../../testdata/compat/rust-paths.txt");
