//! Compatibility with released commits.
//!
//! | Module | Checks | Data in `tools/testdata/compat` |
//! |---|---|---|
//! | `stores` | data directories of release 0.1 open whole | `stores/` |
//! | `recorded` | so do the data directories and backups of later releases | `stores/` |
//! | `digests` | a replay of their logs writes the same bytes | `digests/` |
//! | `upgrade` | a running cluster of each release upgrades | none |
//! | `surface` | commands, flags, settings, routes, metrics and output fields remain | `surface/` |

mod digests;
mod nodes;
mod recorded;
mod stores;
mod surface;
mod transcript;
mod upgrade;

use std::path::PathBuf;

/// A path below `tools/testdata/compat`.
fn testdata(name: &str) -> PathBuf {
    crate::tree::root().join("tools/testdata/compat").join(name)
}
