//! Rows on disk: trees of versioned rows, and the block cache.
//!
//! Read first: [`Engine`] (what the trees of a core share), [`Tree`] (the rows of one group) and [`Cache`].
//!
//! Ranges come and go as a whole, at an entry of the log: [`Tree::excise`] takes one out, and [`Tree::ingest`] puts in its place what a
//! [checkpoint](Tree::checkpoint) of another tree holds. [`Tree::set_guards`] names where ranges may part one day.
//!
//! This crate knows no Raft, no socket, ring or thread. It reads no clock and draws no randomness; everything belongs
//! to one core and stays on its thread.
//!
//! | invariant | where |
//! |---|---|
//! | versions of a key are put in the order of their timestamps, so a newer place holds newer versions | [`Tree::put`] |
//! | a memtable holds exactly the entries between two boundaries; one edit installs its tables and its boundary | `tree::jobs` |
//! | a file is whole and durable, name included, before an edit names it | `tree::output` |
//! | whoever reads pins a set of memtables and tables; files go when nobody holds them | `version` |
//! | no byte is used before its checksum, bound to file and offset, was verified | `table::envelope` |
//! | a checkpoint is there as a whole or not at all, and shares no name with its tree | `tree::checkpoint` |
//! | what is excised is gone for new reads at once, and for a replay with the boundary | `tree::excise` |
//! | a file from elsewhere is whole, and verified, before an edit names it | `tree::ingest` |
//! | a cached row is the newest version of its key in the tables | `tree::cached` |
//! | versions go by the applied safe point and by what the owner declared dead, by nothing else | `compact::rules` |
//!
//! The bytes are described in `FORMAT.md`.
//!
//! # A tree alone
//!
//! ```
//! use std::rc::Rc;
//!
//! use pinion_lsm::{Boundary, Cache, Cell, Engine, Get, Options, OwnedCell, Timestamp, Tree, TreeId};
//! use pinion_testkit::disk::{Faults, Pattern, SimDisk};
//! use pinion_io::disk::{Disk, Driver, block_on};
//! use pinion_io::task::Tasks;
//! use pinion_wal::{LogIndex, Term, Ticks};
//!
//! /// Where time stands still, background work is never interrupted.
//! struct Still;
//!
//! impl Ticks for Still {
//!     fn now(&self) -> u64 {
//!         0
//!     }
//!     fn per_micro(&self) -> u64 {
//!         1
//!     }
//! }
//!
//! /// What a process begins with.
//! fn start() -> (Disk, Tasks, Engine) {
//!     let (disk, tasks) = (Disk::new(), Tasks::new(Rc::new(Still)));
//!     let engine = Engine::new(disk.clone(), tasks.spawner(), Cache::new(1 << 20), Options::default());
//!     (disk, tasks, engine)
//! }
//!
//! let mut driver = SimDisk::new(1, Faults::default());
//! let (disk, mut tasks, engine) = start();
//! let (tree, boundary) = block_on(&disk, &mut driver, Some(&mut tasks), engine.open_tree(TreeId(16)))?;
//! assert_eq!(boundary, Boundary::default());
//!
//! // Entry 1 of a log puts a row. It is in memory, to be read at once.
//! let (key, hash) = (b"key", Tree::hash(b"key"));
//! tree.put(key, hash, Timestamp(7), Cell::Inline(b"value"));
//! assert!(matches!(tree.get(key, hash, Timestamp::MAX, |at, _| at), Get::Found(Timestamp(7))));
//!
//! // The flush of what is sealed runs in the background; the log is needed until it has ended.
//! let boundary = Boundary { index: LogIndex(1), term: Term(1), ..Boundary::default() };
//! tree.seal(boundary.clone());
//! while tree.flushed() != boundary {
//!     tasks.run_all();
//!     Driver::drive(&mut driver, &disk);
//! }
//!
//! // The power fails, and another process opens what is left.
//! driver.crash(Pattern::Nothing);
//! let (disk, mut tasks, engine) = start();
//! let (tree, found) = block_on(&disk, &mut driver, Some(&mut tasks), engine.open_tree(TreeId(16)))?;
//! assert_eq!(found, boundary);
//! let Get::OnDisk(probe) = tree.get(key, hash, Timestamp::MAX, |_, _| ()) else {
//!     panic!("nothing is cached yet");
//! };
//! let row = block_on(&disk, &mut driver, Some(&mut tasks), tree.read(probe))?;
//! assert_eq!(row, Some((Timestamp(7), OwnedCell::Inline("value".into()))));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # What the owner of an engine does
//!
//! | when | what |
//! |---|---|
//! | before the start | sees to it that no other process uses the directory, and that many files may be open: every table and blob file stays so |
//! | at the start | calls [`Engine::remove_leftovers`], opens its trees, puts again what its log holds behind the [`FlushPoint`] of each, and names the safe point again: it is not stored |
//! | before it admits a write | asks [`Tree::room`]; the put itself refuses nothing |
//! | every turn | calls [`Engine::tick`], runs the tasks and drives the disk: flushes and compactions run there |
//! | other threads have engines, too | may let them [join](Engine::join) a [`CompactionPool`], in which idle ones compact for the others |
//! | [`Options::disk_bytes_per_second`] is to cover its log and its copies, too | calls [`Engine::note_log_bytes`] every turn, and awaits [`Tree::take_snapshot_tokens`] |
//! | [`Tree::should_seal`] | calls [`Tree::seal`] between two entries of its log |
//! | [`Tree::flushed`] has reached an entry | may drop its log up to there: so far rows are durable, and no further |
//! | [`Tree::flush_state`] is paused | makes room on the disk, or repairs it: the flush is tried again by itself |
//! | nobody reads below a timestamp any more | says so with [`Tree::set_safe_point`]: compactions drop what only such reads could see. Without this, [`Tree::set_drop_below`] or [`Tree::excise`] every version stays |
//! | [`Engine::poisoned`] tells a reason | ends the process: reads are served still, but nothing is written any more. The next open finds every row up to the last boundary that was flushed |
//!
//! Memory has two budgets: [`Options::memtable_bytes_max`] for rows that are not in tables, and that of the [`Cache`]. Beside them a
//! flush holds a few rows, and a compaction one of each table that it merges.

mod backlog;
mod blob;
mod buffers;
mod cache;
mod cell;
mod compact;
mod compaction_pool;
mod engine;
mod error;
mod flush_point;
mod format;
mod hash;
mod ids;
mod manifest;
mod memtable;
mod metrics;
mod options;
mod regions;
mod row_cache;
mod scrub;
mod semaphore;
mod slab;
mod table;
#[cfg(test)]
mod testing;
mod tokens;
pub mod tree;
mod version;
mod warming;
mod write_pacing;

pub use backlog::Backlog;
pub use cache::{Cache, CacheMetrics};
pub use cell::{Cell, OwnedCell};
pub use compaction_pool::CompactionPool;
pub use engine::{Engine, LEFTOVER_PREFIXES};
pub use error::{CheckpointError, Corruption, Flaw, OpenError, Poison, ReadError};
pub use flush_point::FlushPoint;
pub use hash::hash_of;
pub use ids::{Timestamp, TreeId};
pub use metrics::{Lookups, ReadMetrics, ScrubMetrics, TreeMetrics, Work};
pub use options::Options;
pub use slab::{Piece, Slab};
pub use table::Damage;
pub use table::envelope::Compression;
pub use table::survey;
pub use tokens::{IoClass, SNAPSHOT_WAIT_MILLIS_MAX, TokenUse};
pub use tree::Snapshot;
pub use tree::checkpoint::remove_all;
pub use tree::copy;
pub use tree::{Cursor, FlushState, Get, Hint, Ingestion, KeyRange, Probe, Row, Sizes, Tree, View};
