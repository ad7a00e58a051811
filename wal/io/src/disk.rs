//! The disk interface. Every operation is asynchronous, and a later turn receives its completion.
//!
//! [`Disk`] is the handle that the log, the trees and their jobs hold. It queues [`Submission`]s. A
//! driver takes them, executes them in any order and returns one completion for each. The driver is
//! a host's io_uring, the [blocking driver](direct) or the simulated disk.
//!
//! Operations in flight are not ordered. To order two operations, submit the second after the first
//! completes.
//!
//! | invariant | enforced by |
//! |---|---|
//! | a buffer belongs to its operation from submission to completion | ownership: it moves |
//! | offsets, lengths and capacities are multiples of [`BLOCK_BYTES`]; a read may be of whole [sectors](Disk::sector_bytes) | asserted at submission |
//! | every submission completes exactly once | driver; asserted in [`Disk::complete`] |
//! | paths are relative to the data directory, with `/` between parts and no `..` | asserted at submission |

mod arena;
mod buffer;
pub mod direct;
mod driver;
pub mod dry_run;
pub mod dual_copy;
mod error;
mod handle;
mod lock;
mod op;
mod syncs;
pub mod volumes;

pub use arena::Arena;
pub use buffer::{AlignedBuf, Fixed};
pub use driver::{Driver, Stalled, block_on, run_until};
pub use error::{Cause, DiskError};
pub use handle::MailboxId;
pub use handle::{Disk, Failures, OpFuture};
pub use lock::FileLock;
pub use op::{Access, DiskOp, Done, FileId, OpId, OpKind, Outcome, Submission};
pub use syncs::{SYNC_KINDS, SyncKind, SyncTimes};

/// The unit of direct I/O, in bytes: offsets, lengths and addresses are multiples of it.
pub const BLOCK_BYTES: usize = 4096;
/// The smallest sector of any device, in bytes.
pub const SECTOR_BYTES: usize = 512;
