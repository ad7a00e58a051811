//! The timestamp oracle, which issues timestamps and defines the cluster's time.
//!
//! The oracle is the leader of the clock group. It owns a replicated ceiling, and renews it long
//! before it is reached. While it holds its lease, it may issue timestamps up to the ceiling.
//!
//! On the oracle's node, every core takes ranges of timestamps from the shared
//! [`TimestampAllocator`]. It checks the lease and the ceiling in the turn that issues them. Each
//! other node requests ranges for all its cores.
//!
//! | invariant | requirement |
//! |---|---|
//! | no timestamp is issued at or above the newest applied ceiling, or after the lease ended | T4 |
//! | a new oracle starts above every ceiling that any predecessor could have used | T3 |
//! | no two calls are given the same timestamp; a later call gets later ones | T13 |
//! | the time of a core never goes back; forward jumps above one second are slewed | T6 |

mod allocator;
mod combiner;
mod fetched;
mod offset;
mod oracle;
mod sync;
#[cfg(test)]
mod tests;
mod walls;

pub use allocator::{Anchor, Grant, Issued, NoTime, RESERVED_TIMESTAMPS, Rate, TimestampAllocator};
pub(crate) use combiner::Combiner;
pub(crate) use fetched::Fetched;
pub(crate) use offset::{Gauge, shift_to};
pub use offset::{OFFSET_MS_MAX, OFFSET_REMEDY, describe_offset};
pub use oracle::{Oracle, Stored};
pub(crate) use walls::Walls;
