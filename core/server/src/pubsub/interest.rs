//! Keeps messages away from the nodes that have no subscriber for them.
//!
//! A core that publishes leases the [filter](pinion_protocol::bus::Filter) of each other
//! node, on the link that carries its messages. Without a lease it sends everything. A SUBSCRIBE that
//! adds a bit to the node's filter waits until every holder has that bit, or has lost its lease.
//!
//! | invariant | reason |
//! |---|---|
//! | a lease ends at its holder before it ends at its grantor | it counts from the request, with a margin for drift |
//! | a lease ends with its link | a restarted node has forgotten it |
//! | a core is listed as a grantor before it reads the filter | a new bit is either in that filter, or announced to the core |
//! | the bits of a core's subscriptions are in every leased filter | they are announced first, and never swept |
//!
//! Without leases, SUBSCRIBE would have to wait for an unresponsive node, or disconnect it.
//!
//! | module | job |
//! |---|---|
//! | `holder` | leases filters, and selects the messages for each link |
//! | `grantor` | grants leases, and sends changes to their holders |
//! | `announcer` | delays SUBSCRIBE until its bits are known, and clears unused bits |

mod announcer;
mod grantor;
mod holder;

pub(super) use holder::Selection;
use pinion_io::Mono;
use pinion_runtime::Outbox;
use pinion_state::limits::CLOCK_DRIFT_PERCENT_MAX;

use super::Context;

/// A holder uses a filter for this long after its request.
const HELD_MS: u64 = 600;
/// A grantor respects a lease for this long after the request has arrived.
const GRANTED_MS: u64 = 750;

const _: () =
    assert!(HELD_MS * (100 + CLOCK_DRIFT_PERCENT_MAX) < GRANTED_MS * (100 - CLOCK_DRIFT_PERCENT_MAX));

/// One core's part in filtering.
#[derive(Default)]
pub(super) struct Interests {
    pub holder: holder::Holder,
    grantor: grantor::Grantor,
    announcer: announcer::Announcer,
    /// No timer expires before this time. It needs no deadline, because the links take a turn every 100 ms.
    pub due: Mono,
}

impl Interests {
    /// Makes the end of this turn look at the timers.
    const fn wake(&mut self) {
        self.due = Mono(0);
    }
}

impl Context<'_> {
    /// Runs the timers. Call it at most once per turn.
    #[cold]
    pub(super) fn follow_interests(&mut self, outbox: &mut Outbox) {
        let timers = [self.renew_leases(), self.expire_grants(outbox), self.announce(outbox), self.sweep()];
        self.bus.interests.due = timers.into_iter().flatten().min().unwrap_or(Mono(u64::MAX));
    }
}
