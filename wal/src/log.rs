//! The log of all groups of a core: one sequence of records, one flush for what a turn appended.
//!
//! A turn appends ([`Wal::append_entries`], [`Wal::append_hard_state`], [`Wal::append_first`]), then calls [`Wal::flush`]
//! once. [`Wal::poll`] takes the completions and answers the stable [`Position`]: whatever was appended up to it is on
//! the disk and may be acknowledged. A [`Poison`] is final. The [page of the crate](crate) has an example, and what else the
//! owner does.
//!
//! Damage: [`Recovered::lost`] answers, for every group that its owner knows to live in this log, whether it may be served,
//! also for a group of which nothing was found. It is told at every open until the owner has called
//! [`Wal::accept_loss`] for the groups that lost records, and [`Wal::accept_damage`] for what remains.
//!
//! The bytes are in `FORMAT.md`. The way of a record: `wal` (append) -> `buffer` (its place in a block) -> `flush`
//! (when it is written, when it is stable) -> `background` (segments to write to) -> and after a crash `scan` (which
//! blocks count), `records` (which records they hold), `replay` (which groups these make), `open` (the next
//! incarnation). While the log is open, `fetch` reads entries back by their indexes.
//!
//! | promise | how |
//! |---|---|
//! | what is stable is found again | segments are written and synced, and so is their directory, before they are used; one durable write per flush; a position counts when all before it are done |
//! | what was cut never comes back | every open raises the incarnation in `HEAD`, with the block at which the older ones end |
//! | damage is not a torn tail | sectors check themselves; later blocks and `HEAD` tell how far the log was stable; an idle log says so in a marker |
//! | damage is not forgotten | it stands in `HEAD` until a person accepts it |
//! | a damaged place concerns as few groups as possible | records of a group are numbered; summaries and markers tell the last number |
//! | a segment is used again only when nobody needs it | needed entries are counted by segment; headers tell the oldest needed segment before an older one is overwritten |

mod background;
mod batching;
mod buffer;
mod encryption;
mod error;
mod fetch;
mod flush;
mod format;
#[cfg(test)]
mod fuzz;
#[cfg(test)]
mod golden;
mod group;
mod head;
mod ids;
mod metrics;
mod open;
mod options;
mod pace;
mod pool;
mod read;
mod records;
pub(crate) mod rehome;
mod replay;
mod rewrite;
mod scan;
mod sums;
pub mod survey;
#[cfg(test)]
mod tests;
mod wal;

pub use error::{Damage, OpenError, Poison, ReadError, Unwritable};
pub use format::RecordType;
pub use group::HardState;
pub use ids::{HomeEpoch, Incarnation, Position};
pub use metrics::Metrics;
pub use open::Recovered;
pub use options::Options;
pub use rehome::{Rehomed, logs, rehome};
pub use replay::{Entry, RecoveredGroup};
pub use wal::{EntryRef, Wal};
