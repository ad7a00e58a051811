//! Names every public Rust item of each release, so that removing or moving one fails to compile.
//!
//! The lists cover modules, types, traits, functions, constants, enum variants, fields and methods. From
//! release 0.2 on, they also match exhaustive enums and structs without a wildcard, so that adding a
//! variant or a field fails too. They omit generic methods, and do not check signatures or field types.
//! After moving an item, re-export it at its old path. `tools/compat/rust-paths` generates a list.
#![allow(unused, deprecated, clippy::all, reason = "generated code that only names items")]

mod release_0_1 {
    include!("../../../testdata/compat/rust-paths.txt");
}

mod release_0_2 {
    include!("../../../testdata/compat/rust-paths-33a1895.txt");
}
