//! Who may do what: users, their passwords and their rules, as redis-server 7.0.15 has them.
//!
//! ```text
//! Users     the snapshot that all cores share: users by name
//!   User      on or off, hashes of passwords, selectors
//!     Selector  commands (a bit for each), patterns of keys, patterns of channels: a request must pass one of them whole
//! Identity  what a connection keeps of its user: for one without restrictions, the check of a command is a look at a flag
//! ```
//!
//! | invariant | why it holds |
//! |---|---|
//! | a request that was sent after the answer to a change is judged by the new rules, on every core | users are [published](pinion_mesh::publish); a core looks for a newer snapshot at the beginning of a turn |
//! | a connection never acts for a user of the same name as its own that was made later | users have numbers that are not given twice |
//! | nothing holds a password: what was given is hashed where it is read | [`Hash`] is made of it at once |
//!
//! Everything here is pure; files are read and written by `pinion_node`.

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
