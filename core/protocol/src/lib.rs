//! Wire formats. This crate converts between bytes and values, and opens no socket.
//!
//! Start with [`resp::Parser`] and [`resp::Encoder`]. The crate starts no thread. A parser or a TLS
//! session belongs to one connection, and runs on that connection's thread.
//!
//! | module | format |
//! |---|---|
//! | `resp` | Redis requests and replies |
//! | `dump` | payloads of DUMP and RESTORE |
//! | `tls` | TLS records and certificates |
//! | `text` | encodings and line endings of text files |
//! | `packet` | framing of connections between nodes |
//! | `bus` | packets of the pub/sub bus |
//! | `handshake` | the handshake message between nodes |
//! | `endpoint` | host names and peer addresses |

pub mod bus;
pub mod dump;
pub mod endpoint;
pub mod handshake;
pub mod packet;
pub mod resp;
pub mod text;
pub mod tls;
