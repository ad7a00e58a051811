//! Compaction: merges tables, so that obsolete versions are dropped and a read checks fewer tables.
//!
//! [`shape`] describes the levels and their target sizes, and [`pick`] chooses the inputs.
//! [`merge`] reads them, [`rules`] decides which versions stay, and [`cuts`] decides where an
//! output table ends. A job reads immutable files and writes new ones. The tree changes only
//! through the one edit that installs the result.

mod cuts;
mod merge;
pub(crate) mod pick;
#[cfg(test)]
mod play;
mod rules;
mod shape;

pub(crate) use cuts::Cuts;
pub(crate) use merge::Merge;
pub(crate) use pick::{Pick, pick};
pub(crate) use rules::{DropBelow, DropRules, Judge};
pub(crate) use shape::{Flushed, Shape, Span, TableShape, stack};
