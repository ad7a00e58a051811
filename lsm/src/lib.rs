//! The LSM storage engine: trees of versioned rows on disk, their pool in memory, and their block cache. A *row* is one
//! version of a key with its value.
//!
//! Read first: [`Engine`] (what the trees of a core share), [`Tree`] (the rows of one group) and
//! [`Cache`]. A [`FlushPoint`] is the log position up to which a tree's rows are flushed.
//!
//! A tree adds or removes a whole key range at one log entry. [`Tree::excise`] removes a range, and
//! [`Tree::ingest`] replaces one with the contents of another tree's
//! [checkpoint](Tree::checkpoint). [`Tree::set_guards`] names the keys at which ranges may split
//! later.
//!
//! Threading: an engine, its trees and its cache belong to one core and stay on its thread. Engines
//! cooperate across threads through a [`CompactionPool`]. This crate starts no thread, reads no
//! clock and draws no random number. It knows nothing of Raft, sockets or io_uring.
//!
//! | invariant | where |
//! |---|---|
//! | versions of a key are put in timestamp order, so the pool or a newer table holds newer versions | [`Tree::put`] |
//! | an epoch holds exactly the writes between two flush points; one edit installs its tables and its flush point | `tree::jobs` |
//! | a file and its name are complete and durable before an edit names it | `tree::output` |
//! | a reader pins a set of tables; a file is removed only when nothing holds it | `version` |
//! | no byte is used before its checksum, bound to file and offset, is verified | `table::envelope` |
//! | a checkpoint exists completely or not at all, and shares no name with its tree | `tree::checkpoint` |
//! | an excision applies to new reads at once, and to a replay once its flush point is durable | `tree::excise` |
//! | an ingested file is complete and verified before an edit names it | `tree::ingest` |
//! | a resident row is the newest version of its key; only rows that tables have are evicted | `pool`, `tree::loading` |
//! | only the applied safe point and the owner's declarations of dead data drop versions | `compact::rules` |
//!
//! The bytes are described in `FORMAT.md`.
//!
//! # A tree alone
//!
//! ```
//! use std::rc::Rc;
//!
//! use pinion_lsm::{FlushPoint, Cache, Cell, Engine, Get, Options, OwnedCell, Timestamp, Tree, TreeId};
//! use pinion_testkit::disk::{Faults, Pattern, SimDisk};
//! use pinion_io::disk::{Disk, Driver, block_on};
//! use pinion_io::task::Tasks;
//! use pinion_io::Ticks;
//! use pinion_wal::{LogIndex, Term};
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
//! let (tree, flush_point) = block_on(&disk, &mut driver, Some(&mut tasks), engine.open_tree(TreeId(16)))?;
//! assert_eq!(flush_point, FlushPoint::default());
//!
//! // Entry 1 of a log puts a row. It is in memory, to be read at once.
//! let (key, hash) = (b"key", Tree::hash(b"key"));
//! tree.put(key, hash, Timestamp(7), Cell::Inline(b"value"));
//! assert!(matches!(tree.get(key, hash, Timestamp::MAX, |at, _| at), Get::Found(Timestamp(7))));
//!
//! // The flush of what is sealed runs in the background; the log is needed until it has ended.
//! let flush_point = FlushPoint { index: LogIndex(1), term: Term(1), ..FlushPoint::default() };
//! tree.seal(flush_point.clone());
//! while tree.flushed() != flush_point {
//!     tasks.run_all();
//!     Driver::drive(&mut driver, &disk);
//! }
//!
//! // The power fails, and another process opens what is left.
//! driver.crash(Pattern::Nothing);
//! let (disk, mut tasks, engine) = start();
//! let (tree, found) = block_on(&disk, &mut driver, Some(&mut tasks), engine.open_tree(TreeId(16)))?;
//! assert_eq!(found, flush_point);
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
//! | before the start | ensures that no other process uses the directory, and raises the limit of open files: every table and blob file stays open |
//! | at the start | calls [`Engine::remove_leftovers`], opens its trees, replays its log after each tree's [`FlushPoint`], and sets the safe point again, which is not stored |
//! | before it admits a write | checks [`Tree::room`]; the put itself refuses nothing |
//! | every turn | calls [`Engine::tick`], runs the tasks (flushes and compactions) and drives the disk |
//! | other threads have engines too | may let them [join](Engine::join) a [`CompactionPool`], in which idle engines compact for the others |
//! | [`Options::disk_bytes_per_second`] must also cover its log and its copies | calls [`Engine::note_log_bytes`] every turn, and awaits [`Tree::take_snapshot_tokens`] |
//! | [`Tree::should_seal`] is true | calls [`Tree::seal`] between two entries of its log |
//! | [`Tree::flushed`] has reached an entry | may truncate its log up to that entry; later rows are not durable in the tree |
//! | [`Tree::flush_state`] is paused | frees disk space or repairs the disk; the tree retries the flush |
//! | no reader needs data below a timestamp | calls [`Tree::set_safe_point`], so that compactions drop what only such reads could see |
//! | [`Engine::poisoned`] returns a reason | ends the process; the engine still serves reads, but writes nothing |
//!
//! A tree keeps every version unless the owner calls [`Tree::set_safe_point`],
//! [`Tree::set_drop_below`] or [`Tree::excise`]. After an engine is poisoned, the next open finds
//! every row up to the last durable flush point.
//!
//! Rows and cached blocks share [`Options::pool_bytes`]. [`Options::dirty_bytes_max`] limits the rows that are not in
//! tables, and the [`Cache`] has its own limit. In addition, a flush holds a few rows, and a compaction holds one row
//! of each table that it merges.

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
mod metrics;
mod options;
mod pool;
mod regions;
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
pub use metrics::{Lookups, PoolMetrics, ReadMetrics, ScrubMetrics, TreeMetrics, Work};
pub use options::{Options, PoolShares};
pub use pool::Previous;
pub use pool::Resident;
pub use slab::{Piece, Slab};
pub use table::Damage;
pub use table::envelope::Compression;
pub use table::survey;
pub use tokens::{IoClass, SNAPSHOT_WAIT_MILLIS_MAX, TokenUse};
pub use tree::Snapshot;
pub use tree::checkpoint::remove_all;
pub use tree::copy;
pub use tree::{
    Cursor, FlushState, Get, Hint, Ingestion, KeyRange, Probe, ResidentElements, Row, Sizes, Tree, View,
};
