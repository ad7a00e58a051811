//! Time: one oracle hands out timestamps and says what time it is.
//!
//! The oracle is the leader of the clock group. It owns a replicated ceiling, which it renews long before it is reached, and
//! may issue timestamps up to it while it holds its lease. On its own node every core takes ranges itself, by adding
//! to the shared [`TimestampAllocator`]; lease and ceiling are checked in the turn that issues. Each other node asks for ranges, for all its cores.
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

pub use allocator::{Anchor, Grant, Issued, NoTime, Rate, TimestampAllocator};
pub(crate) use combiner::Combiner;
pub(crate) use fetched::Fetched;
pub(crate) use offset::{Gauge, shift_to};
pub use offset::{OFFSET_MS_MAX, OFFSET_REMEDY, describe_offset};
pub use oracle::{Oracle, Stored};
pub(crate) use walls::Walls;
