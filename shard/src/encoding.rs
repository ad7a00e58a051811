//! The byte formats of keys, rows, batches and replies. `FORMAT.md` specifies those that are stored.

pub(crate) mod archive;
pub(crate) mod batch;
pub(crate) mod digest;
pub(crate) mod displaced;
pub(crate) mod key;
pub mod part;
pub mod rdb;
pub(crate) mod row;
pub(crate) mod slot;
