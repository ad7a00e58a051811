//! Compatibility with released commits.
//!
//! | Module | Checks | Data in `tools/testdata/compat` |
//! |---|---|---|
//! | `stores` | data directories of a release open whole | `stores/` |
//! | `upgrade` | a cluster upgrades one node at a time | none |
//! | `surface` | commands, flags, settings, routes, metrics and output fields remain | `surface/` |
//! | `rust_paths` | public Rust items remain | `rust-paths.txt` |

mod nodes;
mod rust_paths;
mod stores;
mod surface;
mod upgrade;

use std::path::PathBuf;

/// A path below `tools/testdata/compat`.
fn testdata(name: &str) -> PathBuf {
    crate::tree::root().join("tools/testdata/compat").join(name)
}
