//! The host of a core on Linux: sockets, disks, clocks, the heap and the memory budgets.
//!
//! Start with [`Machine`], which a host drives. A machine is the real core, or the [`Echo`] of tests
//! and comparisons. It makes no system call and reads no clock. Its only input is an [`Inbox`], and its
//! only output an [`Outbox`]. A host stays on the thread of its core. Threads share only the budgets.

use pinion_state::Now;

mod address;
pub mod allocator;
pub mod budget;
mod clock;
mod echo;
mod ids;
mod inbox;
pub mod linux;
pub mod outbox;
pub mod pin;
pub mod receive_time;
pub mod resolver;
mod slab;
pub mod text_file;
mod ticks;

pub use address::{Address, GATEWAY_ADDRESS};
pub use clock::Clock;
pub use echo::{ECHO_UNSENT_BYTES_MAX, Echo};
pub use ids::ConnId;
pub use inbox::{Chunk, Event, Inbox, ReceiveEnd};
pub use outbox::{Action, Exit, Outbox};
pub use slab::Slab;
pub use ticks::Tsc;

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
