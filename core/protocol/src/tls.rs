//! TLS for clients and between nodes. The event loop sees only plaintext.
//!
//! [`Identity`] is the server's certificate and its requirements for clients. It is rebuilt when
//! its files change. [`NodeIdentity`] is the same between nodes. [`Session`] converts between
//! records and plaintext for one connection, and uses no socket and no clock.

mod advice;
mod identity;
mod nodes;
pub mod pem;
mod session;

#[cfg(test)]
mod fuzz;
#[cfg(test)]
pub mod testing;

pub use advice::{describe, describe_io};
pub use identity::{ClientAuth, Files, Identity, IdentityError, provider};
pub use nodes::{HUNG_UP, NodeFiles, NodeIdentity, explain};
pub use session::{Exhausted, SESSION_BYTES, Session};
