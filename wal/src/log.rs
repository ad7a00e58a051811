//! The log of all groups of a core: one sequence of records, with one flush for the appends of a
//! turn.
//!
//! A turn appends ([`Wal::append_entries`], [`Wal::append_hard_state`], [`Wal::append_first`]),
//! then calls [`Wal::flush`] once. [`Wal::poll`] processes completions and returns the stable
//! [`Position`]. All appends up to that position are durable and may be acknowledged. A [`Poison`]
//! is permanent. The [crate documentation](crate) has an example and lists the owner's duties.
//!
//! [`Recovered::lost`] tells whether a group of this log may be served after damage. It also
//! answers for a group of which recovery found nothing. Every open reports the damage until the
//! owner calls [`Wal::accept_loss`] for the groups that lost records, and [`Wal::accept_damage`]
//! for the rest.
//!
//! `FORMAT.md` describes the bytes. These modules handle a record:
//!
//! | when | module | job |
//! |---|---|---|
//! | writing | `wal` | appends the record |
//! | writing | `buffer` | places it in a block |
//! | writing | `flush` | decides when it is written, and when it is stable |
//! | writing | `parts` | holds it back until other logs have their parts of a commit epoch |
//! | writing | `background` | prepares segments |
//! | reading | `fetch` | reads entries by index while the log is open |
//! | recovery | `agreement` | cuts an incomplete commit epoch from all logs |
//! | recovery | `scan` | finds the valid blocks |
//! | recovery | `records` | extracts their records |
//! | recovery | `replayer`, `replay` | rebuilds the groups |
//! | recovery | `holding` | decides which entries stay in memory |
//! | recovery | `open` | starts the next incarnation |
//!
//! | promise | how |
//! |---|---|
//! | stable records are recovered | segments and their directory are written and synced before use; each flush is one durable write; a position is stable only when all earlier ones are |
//! | a discarded tail never reappears | every open raises the incarnation in `HEAD`, and records the block at which the older ones end |
//! | damage is not mistaken for a torn tail | sectors are self-checking; later blocks and `HEAD` record how far the log was stable; an idle log writes that in a marker |
//! | damage is not forgotten | it is stored in `HEAD` until an operator accepts it |
//! | damage affects as few groups as possible | a group's records are numbered; summaries and markers store the last number |
//! | a segment is reused only when no group needs it | needed entries are counted per segment; headers record the oldest needed segment before an older one is overwritten |

mod agreement;
mod atomic;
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
mod holding;
mod ids;
mod metrics;
mod open;
mod options;
mod pace;
mod parts;
mod pool;
mod read;
mod records;
pub(crate) mod rehome;
mod replay;
mod replayer;
mod rewrite;
mod scan;
mod sums;
pub mod survey;
#[cfg(test)]
mod tests;
mod wal;

pub use agreement::agree;
pub use error::{Damage, OpenError, Poison, ReadError, Unwritable};
pub use format::{Participants, RecordType};
pub use group::HardState;
pub use holding::{Contents, Holding};
pub use ids::{HomeEpoch, Incarnation, Position};
pub use metrics::Metrics;
pub use open::Recovered;
pub use options::Options;
pub use rehome::{Rehomed, logs, rehome};
pub use replay::{Entry, RecoveredGroup};
pub use wal::{EntryRef, Wal};
