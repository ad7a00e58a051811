//! Compaction: what may go goes, and a key is found in fewer places.
//!
//! [`shape`] says what there is and how large it should be, [`pick`] chooses, [`merge`] reads, [`rules`] decide which versions
//! stay, [`cuts`] where a table ends. A job reads immutable files and writes new
//! ones; the tree changes only by the one edit that installs its result.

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
pub(crate) use rules::{DropBelow, DropRules};
pub(crate) use shape::{Flushed, Shape, Span, TableShape, stack};
