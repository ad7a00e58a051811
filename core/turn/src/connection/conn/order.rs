//! What a connection remembers to keep its pipelined commands in order across groups.

use std::cell::Cell;
use std::rc::Rc;

use pinion_command::command::Label;
use pinion_wal::Mono;

use super::Connection;

pub const EARLIER_WRITE_FAILED: &str =
    "TRYAGAIN not executed, because an earlier write of this pipeline failed: repeat both";
/// A stream of commands that never ends forgets a failure this long after its error has left.
const FAILURE_KEPT_MS: u64 = 1_000;

/// The writes of a pipeline that were refused, or whose outcome is unknown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FailedWrites {
    #[default]
    None,
    Of(Label),
    OfSeveralCommands,
}

impl FailedWrites {
    /// Whether one of them has another command name.
    pub fn include_other_than(self, label: Label) -> bool {
        self != Self::None && self != Self::Of(label)
    }
}

/// A connection has this state only while it differs from the default.
#[derive(Default)]
pub struct Order {
    /// The choice of PINION ORDER.
    pub is_strict: Option<bool>,
    /// Whether the next command has waited for the earlier ones.
    pub has_waited: bool,
    /// This many further commands run as jobs, even if none of them needs to.
    pub batch_credit: u8,
    /// The last write or announcement that ran as a job.
    pub last_write: Option<Label>,
    /// The jobs of the connection read it when they run.
    pub failed: Rc<Cell<FailedWrites>>,
    /// Since when the client may know of the last failure.
    reported_at: Option<Mono>,
}

/// Whether a command may change keys.
pub fn may_write(label: Label) -> bool {
    label.spec().is_some_and(|spec| {
        spec.has_flag("write") || matches!(spec.name, "exec" | "eval" | "evalsha" | "fcall")
    })
}

/// Whether an error is one that Redis would not have returned, and that leaves a write undone or in doubt.
pub fn is_outage(error: &[u8]) -> bool {
    [&b"TRYAGAIN"[..], b"UNKNOWN", b"NOSPACE"].iter().any(|code| error.starts_with(code))
        && !error.starts_with(EARLIER_WRITE_FAILED.as_bytes())
}

impl Connection {
    /// Notes a command that has ended in an [outage](is_outage).
    #[cold]
    pub(crate) fn note_outage(&mut self, label: Label) {
        if may_write(label) {
            let Order { failed, reported_at, .. } = &mut **self.order.get_or_insert_default();
            *reported_at = None;
            let are_several = failed.get().include_other_than(label);
            failed.set(if are_several { FailedWrites::OfSeveralCommands } else { FailedWrites::Of(label) });
        }
    }

    /// Forgets the pipeline once it has ended, so that the client can repeat one that has failed.
    #[cold]
    pub(crate) fn end_pipeline(&mut self, now: Mono) {
        // A connection that many callers share may always await a reply.
        let is_answered = self.ring.is_empty() || (self.fence.is_none() && !self.ring.holds_error());
        let Some(order) = self.order.as_mut().filter(|_| is_answered) else { return };
        let is_old = now >= order.reported_at.get_or_insert(now).plus_millis(FAILURE_KEPT_MS);
        if (self.input.is_empty() && !self.paused) || (is_old && !self.stalled) {
            let is_strict = order.is_strict;
            self.order = is_strict.map(|_| Box::new(Order { is_strict, ..Order::default() }));
        }
    }
}
