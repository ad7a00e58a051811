//! Hosts: they feed the inbox of a core and carry out its outbox.
//!
//! A [`Machine`] is what a host drives: the real core, or the [`Echo`] of tests and comparisons. It makes no system
//! call and reads no clock; everything it knows comes from [`Inbox`], [`Now`] and its own state.

pub(crate) mod address;
mod clock;
mod echo;
pub(crate) mod ids;
pub(crate) mod inbox;
pub mod linux;
pub mod outbox;
pub mod pin;
pub mod receive_time;
pub mod resolver;
mod slab;
pub mod text_file;
mod ticks;
pub mod uring;

pub use address::GATEWAY_ADDRESS;
pub use clock::Clock;
pub use echo::{ECHO_UNSENT_BYTES_MAX, Echo};
pub use pinion_command::protocol::tls;
pub use pinion_shard::Now;
pub use slab::Slab;
pub use ticks::Tsc;

use crate::{Inbox, Outbox};

/// A state machine that is driven turn by turn.
pub trait Machine {
    /// Takes what happened from `inbox` and leaves what is to be done in `outbox`. Never blocks.
    fn turn(&mut self, now: Now, inbox: &mut Inbox, outbox: &mut Outbox);

    /// Does a slice of the work that nobody waits for, after a turn that called [`Outbox::leave_background`]. What the turn
    /// wants done has left by then: no client waits for this. Asks for the next slice in the same way.
    fn background(&mut self, _outbox: &mut Outbox) {}

    /// Whether clients may come. Until every core says so, the turns run without them.
    fn is_ready(&self) -> bool {
        true
    }
}
