//! What a connection remembers to keep its pipelined commands in order.

use pinion_command::command::Label;
use pinion_wal::{Mono, planted};

use super::{Connection, Place};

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
    last_failure: Failure,
}

/// How far the error of a failed write has come.
#[derive(Clone, Copy, Default)]
enum Failure {
    #[default]
    None,
    /// It waits for earlier replies.
    Unsent(Place),
    /// The client may know of it since `at`. So much of the input that was held then is still unparsed.
    Sent { at: Mono, earlier_bytes: usize },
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

    /// Notes that so many bytes of held input were parsed.
    #[inline]
    pub const fn note_parsed(&mut self, bytes: usize) {
        if let Failure::Sent { earlier_bytes, .. } = &mut self.last_failure {
            *earlier_bytes = earlier_bytes.saturating_sub(bytes);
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
    pub(crate) fn note_outage(&mut self, label: Label, place: Place) {
        if may_write(label) {
            let Order { failed, last_failure, .. } = &mut self.order;
            let is_only = [FailedWrites::None, FailedWrites::Of(label)].contains(failed);
            *failed = if is_only { FailedWrites::Of(label) } else { FailedWrites::OfSeveralCommands };
            *last_failure = Failure::Unsent(place);
        }
    }

    /// Forgets the pipeline once it has ended, so that the client can repeat one that has failed.
    #[cold]
    pub(crate) fn end_pipeline(&mut self, now: Mono) {
        let (order, has_ended) = (&mut self.order, self.input.is_empty() && !self.paused);
        if has_ended && self.ring.is_empty() {
            (order.has_waited, order.batch_credit) = (false, 0);
        }
        if matches!(order.last_failure, Failure::Unsent(place) if self.ring.label_of(place).is_none()) {
            order.last_failure = Failure::Sent { at: now, earlier_bytes: self.input.len() };
        }
        // A connection that many callers share may always hold input.
        if let Failure::Sent { at, earlier_bytes } = order.last_failure
            && (has_ended || earlier_bytes == 0 && now >= at.plus_millis(FAILURE_KEPT_MS))
        {
            (order.failed, order.last_failure) = (FailedWrites::None, Failure::None);
            // The coordinator forgets the failure only at a job that follows no other.
            if let Some(fence) = &mut self.fence {
                (fence.admits_jobs, fence.shipped) = (false, None);
            }
        }
    }
}
