//! Checks and offline changes of a data directory.

pub(crate) mod keys;
pub mod loss;
pub mod recovery;
pub mod rehome;
