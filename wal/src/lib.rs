//! The write-ahead log that all groups of a core share. Start with [`Wal`].
//!
//! This crate knows groups and indexes, but no Raft; it owns no thread, reads no clock and draws no randomness.
//! Everything here belongs to one core and stays on its thread.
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
//! | before the open | sees to it that no other process uses the directory: the log does not lock it |
//! | after the open | keeps the entries that it needs: [`Wal::open`] gives all of them, and [`Wal::read_entries`] reads some back later; serves no group for which [`Recovered::lost`] tells damage |
//! | before an append | asks [`Wal::writable`] (the disk) and [`Wal::has_room`] (memory); the append itself refuses nothing |
//! | every turn | calls [`Wal::poll`], appends, calls [`Wal::flush`] once and drives the disk; the next turn comes with a completion, or at [`Wal::next_deadline`] |
//! | [`Wal::poll`] answers a position | may acknowledge what was appended up to it: that is durable, and nothing else is |
//! | [`Wal::poll`] answers a [`Poison`] | acknowledges nothing more and ends the process; the next open finds everything that was acknowledged |
//! | entries are not needed any more | says so with [`Wal::append_first`]: nothing else prunes the log |
//! | [`Wal::needs_truncation`] names groups | does that for them, or has the log copy their old entries forward with [`Wal::rewrite`] |
//!
//! [`Options::buffer_bytes`] is the memory for records on their way to the disk, and [`Options::retained_bytes_max`] the size from
//! which on the log asks to be pruned. Whoever does not ask, or does not prune, goes beyond both. For each entry that it holds the log
//! keeps an address of 8 bytes in memory.

mod ids;
pub mod log;

pub use crate::log::rehome;
pub use ids::{GroupId, LogId, LogIndex, Term};
pub use log::{
    Damage, Entry, EntryRef, HardState, HomeEpoch, Incarnation, OpenError, Options, Poison, Position,
    ReadError, Recovered, RecoveredGroup, Unwritable, Wal,
};
