//! Access control lists: users, their passwords and their rules, as in redis-server 7.0.15.
//!
//! ```text
//! Users     the snapshot that all cores share: users by name
//!   User      on or off, password hashes, selectors
//!     Selector  a bit per command, key and channel patterns; one selector must allow a whole request
//! Identity  a connection's user; for an unrestricted user, the permission check tests one flag
//! ```
//!
//! | invariant | why it holds |
//! |---|---|
//! | a request sent after the reply to a change is checked against the new rules, on every core | users are [published](pinion_mesh::publish), and a core loads the newest snapshot at the start of a turn |
//! | a connection never acts for a later user of the same name | user ids are never reused |
//! | no plaintext password is stored | it becomes a [`Hash`] as soon as it is read |
//!
//! This module does no I/O. `pinion_node` reads and writes the files.

mod access;
pub mod answer;
mod catalog;
mod commands;
mod file;
mod genpass;
mod hash;
mod identity;
mod log;
mod redis;
mod rule;
mod selector;
pub mod shared;
mod user;
mod users;

pub use access::Access;
pub use answer::{answer, encode_denials};
pub use catalog::{CATEGORIES, Category};
pub use file::FileError;
pub use genpass::{Passwords, Seed};
pub use hash::Hash;
pub use identity::Identity;
pub use log::{Denial, LOG_MAX, Log, Reason, merged, read_denials};
pub use rule::{RuleError, RulesError};
pub use selector::{Denied, Selector, has_blanks};
pub use user::User;
pub use users::{DEFAULT, Users};

#[cfg(test)]
mod tests;
