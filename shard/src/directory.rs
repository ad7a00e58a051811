//! Checks and offline changes of a data directory.

pub(crate) mod keys;
pub mod loss;
pub mod recovery;
pub mod rehome;
pub(crate) mod replay;
pub(crate) mod snapshots;
pub(crate) mod vacant;
