//! Handlers of the commands that address the server instead of keys.

pub(crate) mod clients;
pub(crate) mod cluster;
pub(crate) mod debug;
pub mod info;
pub(crate) mod listing;
pub(crate) mod local;
pub mod memory;
pub mod replicas;
pub(crate) mod report;
pub mod slowness;
pub(crate) mod spikes;
pub(crate) mod users;
pub(crate) mod watching;
