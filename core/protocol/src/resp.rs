//! The Redis protocol (RESP): parses requests and encodes replies.
//!
//! * [`Parser`] cuts a byte stream into requests. It copies nothing: a [`Request`] is a list of spans of the receive buffer.
//! * [`Encoder`] writes replies in RESP2 or RESP3 ([`Protocol`]).
//! * [`reply`] reads replies, for scripts, gateways, the console and the tools.
//!
//! The parser and the encoder match redis-server 7.0.15 exactly, including its missing checks: the
//! byte after a carriage return and the 2 bytes after a bulk string are skipped unread. Only these
//! limits differ:
//!
//! | what | redis-server | here |
//! |---|---|---|
//! | arguments of one request | 2^31 - 1 | [`limits::ARGUMENTS_MAX`], same error |
//! | one argument | 512 MiB by default | [`limits::BULK_BYTES_MAX`], same error |
//! | one request | 1 GiB, then closed without a word | [`limits::REQUEST_BYTES_MAX`], an error, then closed |
//! | an inline request before authentication | 64 KiB of arguments | the bounds of other requests then: 10 arguments, 16 KiB each |
//! | a line without an end | refused when more than 64 KiB of it were *read* | refused beyond 64 KiB, however it was cut |

mod decimal;
mod encode;
mod error;
mod inline;
pub mod limits;
mod parse;
pub mod reply;
mod request;

pub use decimal::parse_i64;
pub use encode::{Encoder, Protocol};
pub use error::ProtocolError;
pub use limits::Limits;
pub use parse::{Next, Parser};
pub use request::{Arguments, OwnedRequest, Request};
