//! Gateways: they translate other protocols into transactions on *records*.
//!
//! Start with [`Service`] and [`Store`].
//!
//! Any node answers any request. A gateway runs on a thread of its own,
//! and reaches clocks, randomness and the cluster only through its [`Host`].
//!
//! | module | job |
//! |---|---|
//! | [`store`] | records, and optimistic transactions on them |
//! | [`ordered`] | an ordered keyspace that spreads over many keys |
//! | [`blobs`] | large values in replicated files, outside the Raft log |
//! | [`service`] | what a protocol implements |
//! | [`access`] | access keys, and what their users may do |
//! | [`signature`] | AWS Signature Version 4 |
//! | [`http`] | connections, limits and authentication |
//! | `browser` | recognizes the requests of web pages |
//! | [`pool`] | the memory that the gateways of a node share |
//! | `memory` | a host without a cluster, for tests; needs the feature `memory-host` |

pub mod access;
pub mod blobs;
mod browser;
mod codec;
#[cfg(feature = "dynamodb")]
pub mod dynamodb;
#[cfg(feature = "grpc")]
pub mod grpc;
pub mod http;
#[cfg(feature = "memory-host")]
pub mod memory;
pub mod ordered;
pub mod pool;
#[cfg(feature = "s3")]
pub mod s3;
pub mod service;
pub mod signature;
#[cfg(feature = "sqs")]
pub mod sqs;
pub mod store;
#[cfg(any(feature = "dynamodb", feature = "s3"))]
mod tags;

// Only the example `generate` uses these, and Cargo has no optional development dependencies.
#[cfg(feature = "generate")]
use {prost_build as _, protox as _};

pub use service::{Server, Service};
pub use store::{Host, Store};

/// The keys that list the tables, the buckets and the queues, each with the byte that precedes their names.
pub const CATALOGS: [(&[u8], u8); 3] =
    [(b"dynamodb/catalog", b'n'), (b"s3:buckets", b'b'), (b"sqs:catalog", b'q')];
