//! The command families. Each file holds the declarations of a family's commands and their parsers.
//!
//! A declaration ([`Spec`]) gives a command's name, arity, flags, ACL categories and key positions.
//! Its parser turns a request into an [`Action`](super::Action).

mod bitfield;
mod bitmap;
mod blocking;
mod bloom;
mod cluster;
mod conditional;
mod connection;
mod containers;
mod database;
mod generic;
mod geo;
mod hash;
mod hash_expiry;
mod hyperloglog;
mod json;
mod list;
pub(super) mod module;
mod pubsub;
mod restore;
mod script;
mod sentinel;
mod server;
mod set;
pub(super) mod sort;
mod sorted_set;
mod stream;
mod string;
mod transaction;

pub use bitfield::BitField;
pub(super) use conditional::comparison;
pub use database::{BetweenDatabases, Databases};
pub use generic::scan_pattern;
pub(super) use json::JSON_TOO_LARGE;
pub use module::{MODULES, answer_module};
pub use restore::Restore;
pub use script::{Callee, NO_SCRIPT, ScriptAsk};
pub use sort::sort_in_script;

use super::table::{EMPTY, Spec};

/// In the order of the table.
const FAMILIES: &[&[Spec]] = &[
    string::ROWS,
    bitmap::ROWS,
    generic::ROWS,
    connection::ROWS,
    server::ROWS,
    cluster::ROWS,
    hash::ROWS,
    hash_expiry::ROWS,
    transaction::ROWS,
    database::ROWS,
    sort::ROWS,
    list::ROWS,
    hyperloglog::ROWS,
    set::ROWS,
    sorted_set::ROWS,
    geo::ROWS,
    blocking::ROWS,
    pubsub::ROWS,
    stream::ROWS,
    script::ROWS,
    sentinel::ROWS,
    conditional::ROWS,
    module::ROWS,
    // These two are last, so that one comparison recognizes their commands.
    json::ROWS,
    bloom::ROWS,
];

/// Count of commands, subcommands not included.
pub const COUNT: usize = {
    let mut count = 0;
    let mut family = 0;
    while family < FAMILIES.len() {
        count += FAMILIES[family].len();
        family += 1;
    }
    count
};

/// Every command there is. Its place here is its number.
pub static TABLE: [Spec; COUNT] = {
    let mut table = [EMPTY; COUNT];
    let (mut at, mut family) = (0, 0);
    while family < FAMILIES.len() {
        let mut row = 0;
        while row < FAMILIES[family].len() {
            table[at] = FAMILIES[family][row];
            at += 1;
            row += 1;
        }
        family += 1;
    }
    table
};
