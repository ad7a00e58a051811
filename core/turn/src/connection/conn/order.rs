//! What a connection remembers to keep its pipelined commands in order.

use pinion_command::command::Label;
use pinion_wal::{Mono, planted};

use super::Connection;

pub const EARLIER_WRITE_FAILED: &str =
    "TRYAGAIN not executed, because an earlier write of this pipeline failed: repeat both";
/// A stream of commands that never ends forgets a failure this long after its error has left.
const FAILURE_KEPT_MS: u64 = 1_000;

/// Consecutive commands of one run may be outstanding together.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Run {
    /// The command overlaps with no other.
    #[default]
    Alone,
    /// Plain commands with this name, in the relaxed mode. Each group keeps their order.
    Relaxed(Label),
    /// Reads in a replica read mode, which keeps the order per key.
    ReplicaReads,
    /// PUBLISH and SPUBLISH. The bus keeps their order.
    Messages,
    /// Commands that inspect or change the server.
    Admin,
    /// The requests on the link of a gateway. They come from different clients.
    Gateway,
}

/// The writes of a pipeline that were refused, or whose outcome is unknown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FailedWrites {
    #[default]
    None,
    Of(Label),
    OfSeveralCommands,
}

/// The order of one connection.
#[derive(Default)]
pub struct Order {
    /// The choice of PINION ORDER.
    pub is_strict: Option<bool>,
    /// The run of the last command that has begun.
    pub run: Run,
    /// Whether the next command has waited for the earlier ones.
    pub has_waited: bool,
    /// This many further commands run as jobs, even if none of them needs to.
    pub batch_credit: u8,
    pub failed: FailedWrites,
    /// Since when the client may know of the last failure.
    reported_at: Option<Mono>,
}

impl Order {
    /// Whether the current pipeline has waited, runs as jobs or has failed.
    #[inline]
    pub fn is_active(&self) -> bool {
        self.has_waited || self.batch_credit > 0 || self.failed != FailedWrites::None
    }

    /// Whether an earlier write has failed that a command of `run` must follow.
    pub fn is_broken_for(&self, run: Run) -> bool {
        match (self.failed, run) {
            (FailedWrites::None, _) | (_, Run::Gateway) => false,
            (FailedWrites::Of(failed), Run::Relaxed(label)) if failed == label => false,
            _ => !planted::is("failed-write-ignored"),
        }
    }

    /// Whether a command of `run` may overlap with the last one.
    #[inline]
    pub fn continues(&self, run: Run) -> bool {
        run != Run::Alone && run == self.run
    }
}

/// Whether a command may change keys.
pub fn may_write(label: Label) -> bool {
    label.spec().is_some_and(|spec| {
        spec.has_flag("write") || matches!(spec.name, "exec" | "eval" | "evalsha" | "fcall")
    })
}

/// Whether an error is one that Redis would not have returned, and that leaves a write undone or in doubt.
pub fn is_outage(error: &[u8]) -> bool {
    const CODES: [&[u8]; 6] =
        [b"TRYAGAIN ", b"UNKNOWN ", b"NOSPACE ", b"CLUSTERDOWN ", b"IOERR ", b"TIMEOUT "];
    let error = error.strip_prefix(b"EXECABORT Transaction discarded because of: ").unwrap_or(error);
    CODES.iter().any(|code| error.starts_with(code)) && !error.starts_with(EARLIER_WRITE_FAILED.as_bytes())
}

impl Connection {
    /// Notes a command that has ended in an [outage](is_outage).
    #[cold]
    pub(crate) fn note_outage(&mut self, label: Label) {
        if may_write(label) {
            let Order { failed, reported_at, .. } = &mut self.order;
            let is_only = [FailedWrites::None, FailedWrites::Of(label)].contains(failed);
            *failed = if is_only { FailedWrites::Of(label) } else { FailedWrites::OfSeveralCommands };
            *reported_at = None;
        }
    }

    /// Forgets the pipeline once it has ended, so that the client can repeat one that has failed.
    #[cold]
    pub(crate) fn end_pipeline(&mut self, now: Mono) {
        // A connection that many callers share may always await a reply.
        if !self.ring.is_empty() && (self.fence.is_some() || self.ring.holds_error()) {
            return;
        }
        let order = &mut self.order;
        let is_old = now >= order.reported_at.get_or_insert(now).plus_millis(FAILURE_KEPT_MS);
        if (self.input.is_empty() && !self.paused) || (is_old && !self.stalled) {
            *order = Order { is_strict: order.is_strict, run: order.run, ..Order::default() };
        }
    }
}
