//! Gateways: they translate other protocols into transactions on *records*.
//!
//! A gateway stores nothing of its own, so any node answers any request. It runs on a thread of its own,
//! and reaches clocks, randomness and the cluster only through its [`Host`].
//!
//! | module | job |
//! |---|---|
//! | [`store`] | records, and optimistic transactions on them |
//! | [`service`] | what a protocol implements |
//! | [`access`] | access keys, and what their users may do |
//! | [`signature`] | AWS Signature Version 4 |
//! | [`http`] | connections, limits and authentication |
//! | [`memory`] | a host without a cluster, for tests |

pub mod access;
#[cfg(feature = "dynamodb")]
pub mod dynamodb;
pub mod http;
pub mod memory;
pub mod service;
pub mod signature;
#[cfg(feature = "sqs")]
pub mod sqs;
pub mod store;

pub use service::Service;
pub use store::{Host, Store};
