//! The surroundings of a core: its metrics, its settings, and the hosts that perform its I/O.
//!
//! This crate is internal, and has no stable API. Use `pinion-core`, which re-exports the public items.
//!
//! Start with [`host::Machine`], [`Inbox`] and [`Outbox`]. A host stays on the thread of its core.
//!
//! Each part depends only on those before it. `core/tests/it/layers.rs` checks that.
//!
//! | part | job |
//! |---|---|
//! | [`allocator`] | the heap |
//! | [`observe`] | metrics, latency, the slow log, logging |
//! | [`config`] | settings from flags, the environment and the file |
//! | [`host`] | sockets, disks and clocks: io_uring, epoll and glommio |

pub mod allocator;
pub mod config;
pub mod host;
pub mod observe;

pub use host::address::Address;
pub use host::ids::ConnId;
pub use host::inbox::{Chunk, Event, Inbox, ReceiveEnd};
pub use host::outbox::{Action, Exit, Outbox};
