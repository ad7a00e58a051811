//! The graceful stop of a core.
//!
//! 1. The core drains its connections.
//! 2. It tells its siblings that it is quiet: it will send no further request.
//! 3. When all cores are quiet, it transfers its leaderships and closes its links.
//! 4. It exits when its groups are idle and it runs no job of a sibling, or after [`STOP_MILLIS_MAX`].

use pinion_cluster::exchange::message;
use pinion_io::Mono;
use pinion_runtime::{Exit, Outbox};
use pinion_state::CoreId;

use super::Core;

/// A stop waits this long for clients.
const STOP_MILLIS_MAX: u64 = 5_000;
/// A stop waits this long for other nodes to take over the leaderships.
const TRANSFER_MILLIS_MAX: u64 = 2_000;

/// The progress of a stop.
#[derive(Default)]
pub(super) struct Shutdown {
    began: Option<Mono>,
    /// Whether this core is quiet.
    quiet: bool,
    /// The number of quiet cores, including this one.
    quiet_cores: u16,
}

impl Shutdown {
    pub fn begin(&mut self, now: Mono) {
        self.began.get_or_insert(now);
    }

    pub const fn has_begun(&self) -> bool {
        self.began.is_some()
    }

    pub const fn note_quiet_core(&mut self) {
        self.quiet_cores += 1;
    }

    /// When the core exits at the latest.
    pub fn deadline(&self) -> Option<Mono> {
        self.began.map(|began| began.plus_millis(STOP_MILLIS_MAX))
    }
}

impl Core {
    /// Takes the warning that another cluster claims this node's address, so that it may have to stop.
    pub fn take_claim_warning(&mut self) -> Option<String> {
        self.cluster.peering.as_mut()?.links.take_claim_warning()
    }

    /// Advances a stop. Ends the core when the stop is complete, or when its disk has failed.
    pub(super) fn end_if_over(&mut self, outbox: &mut Outbox) {
        if let Some(why) = self.owner.stopped().map(ToString::to_string).or_else(|| self.owner.retirement()) {
            _ = self.owner.engine().stop_helping();
            return outbox.finish(Exit::Poisoned(why));
        }
        let Some(began) = self.shutdown.began else { return };
        let stopping_nanos = self.clock.now.mono.nanos_since(began);
        let answered = self.in_flight() == 0 && self.conns().is_empty() && self.coordinator.is_idle();
        if answered && !std::mem::replace(&mut self.shutdown.quiet, true) {
            // The groups become idle only if expiry stops writing to the log.
            self.owner.set_reaping(false);
            self.shutdown.note_quiet_core();
            for core in (0..self.settings.cores).filter(|&core| core != self.settings.core.0) {
                let mut message = outbox.buffer();
                message::put_quiet(&mut message);
                outbox.message(CoreId(core), message);
            }
        }
        // A sibling that is not quiet may still send requests to this core's groups.
        let quiet = self.shutdown.quiet && self.shutdown.quiet_cores == self.settings.cores;
        // A leadership transfer spares the other nodes an election.
        let over = quiet && (self.owner.retire() || stopping_nanos >= TRANSFER_MILLIS_MAX * 1_000_000);
        if over {
            self.exchange().leave_cluster(outbox);
        }
        if (over && self.owner.is_at_rest() && self.owner.engine().stop_helping())
            || stopping_nanos >= STOP_MILLIS_MAX * 1_000_000
        {
            outbox.finish(Exit::Stopped);
        }
    }
}
