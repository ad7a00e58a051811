//! TLS between a client and its core, and between nodes. A machine sees plain bytes and never knows.
//!
//! [`Identity`] is what the server shows and asks for, made from files when they change; [`NodeIdentity`] is the same among nodes.
//! [`Session`] turns records into bytes and back, for one connection; it knows no socket and no clock.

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
