//! The write-ahead log that all groups of a core share.
//!
//! Start with [`Wal`], then read [`Options`] and [`Recovered`]. This crate knows groups and
//! indexes, but nothing of Raft.
//!
//! Threading: a log belongs to one core and stays on its thread. This crate starts no thread, reads
//! no clock and draws no random number.
//!
//! # The log alone
//!
//! ```
//! use pinion_io::Mono;
//! use pinion_io::disk::{Disk, Driver, block_on};
//! use pinion_testkit::disk::{Faults, Pattern, SimDisk};
//! use pinion_wal::{EntryRef, GroupId, LogId, LogIndex, Options, Term, Wal};
//!
//! let (disk, mut driver) = (Disk::new(), SimDisk::new(1, Faults::default()));
//! let opening = Wal::open(&disk, LogId(0), Options::tiny());
//! let (mut wal, recovered) = block_on(&disk, &mut driver, None, opening)?;
//! assert!(recovered.groups.is_empty());
//!
//! // A turn: append, flush once, and find out later what is durable.
//! let entry = EntryRef { index: LogIndex(1), term: Term(1), kind: 0, data: b"a batch" };
//! let position = wal.append_entries(GroupId(16), LogIndex(0), &[entry]);
//! wal.flush(Mono(0), true);
//! while wal.poll(Mono(0))? < position {
//!     Driver::drive(&mut driver, &disk);
//! }
//!
//! // The power fails, and another process opens what is left.
//! driver.crash(Pattern::Nothing);
//! let disk = Disk::new();
//! let opening = Wal::open(&disk, LogId(0), Options::tiny());
//! let (_wal, recovered) = block_on(&disk, &mut driver, None, opening)?;
//! assert!(recovered.lost(GroupId(16)).is_none());
//! assert_eq!(recovered.groups[&GroupId(16)].entries[0].data, entry.data);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! On a real disk a [`DirectDisk`](pinion_io::disk::direct::DirectDisk) is the driver, or a [`Driver`](pinion_io::disk::Driver) of your own.
//!
//! # What the owner of a log does
//!
//! | when | what |
//! |---|---|
//! | before the open | ensures that no other process uses the directory; the log does not lock it |
//! | after the open | keeps the entries that it needs: [`Wal::open`] returns all, and [`Wal::read_entries`] reads some back later |
//! | [`Recovered::lost`] reports damage for a group | does not serve that group |
//! | before an append | checks [`Wal::writable`] (disk) and [`Wal::has_room`] (memory); the append itself refuses nothing |
//! | every turn | calls [`Wal::poll`], appends, calls [`Wal::flush`] once and drives the disk; runs the next turn on a completion or at [`Wal::next_deadline`] |
//! | [`Wal::poll`] returns a position | may acknowledge the appends up to it; only those are durable |
//! | [`Wal::poll`] returns a [`Poison`] | stops acknowledging and ends the process; the next open finds all that was acknowledged |
//! | entries are no longer needed | calls [`Wal::append_first`]; nothing else truncates the log |
//! | [`Wal::needs_truncation`] names groups | truncates them, or copies their old entries forward with [`Wal::rewrite`] |
//!
//! [`Options::buffer_bytes`] is the memory budget for records that are not written yet.
//! [`Options::retained_bytes_max`] is the size at which the log asks for truncation. The log
//! exceeds these limits if its owner does not check for room or does not truncate. It also keeps an
//! 8-byte address in memory for each entry.

mod ids;
pub mod log;

pub use crate::log::rehome;
pub use ids::{GroupId, LogId, LogIndex, Term};
pub use log::{
    Contents, Damage, Entry, EntryRef, HardState, Holding, HomeEpoch, Incarnation, OpenError, Options,
    Participants, Poison, Position, ReadError, Recovered, RecoveredGroup, Unwritable, Wal, agree,
};
