//! What a connection remembers to keep its pipelined commands in order.

use pinion_cluster::waiter::SequenceNumber;
use pinion_command::{Class, Label};
use pinion_io::{Mono, planted};

use super::{Connection, Phase};

pub const EARLIER_COMMAND_FAILED: &str =
    "TRYAGAIN not executed, because an earlier command of this pipeline failed: repeat both";
/// A stream of commands that never ends forgets a failure this long after its error has left.
const FAILURE_KEPT_MS: u64 = 1_000;
/// A failed pipeline has ended once less than [`QUIET_BYTES`] have arrived in this many milliseconds.
const QUIET_MS: u64 = 50;
const QUIET_BYTES: usize = 4 << 10;
/// A pipeline whose runs of reads and of writes have fewer commands on average goes on as jobs.
const SHORT_RUN_COMMANDS: u8 = 4;
/// It first waits this often, unless its rest has more bytes. The locks of jobs delay other clients.
const CHOPPY_WAITS_MAX: u8 = 16;
const CHOPPY_BYTES_MAX: usize = 2 << 10;
/// At most so many reads in a row are logged, so that a long run of reads stays out of the log.
const WINDOW_READS_MAX: u8 = 32;
/// After a streamed reply, so many reads of the connection are not logged.
const UNLOGGED_READS: u16 = 1_024;
/// Costly writes of a connection may be in the log together while their keys have this many bytes. They delay other clients.
const COSTLY_BYTES_MAX: u64 = 128 << 20;

/// Consecutive commands of one run may be outstanding together.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Run {
    /// The command overlaps with no other.
    #[default]
    Alone,
    /// The same, but only because its group throttles writes. Jobs would be no faster.
    Throttled,
    /// Direct reads, and writes in rounds. Each has its place in the order of this core's log when it begins.
    Local,
    /// The commands of a window, which take effect together.
    Window,
    /// Validated reads.
    Reads,
    /// Plain commands with this name in the relaxed mode, which all write or all read. Each group keeps their order.
    Relaxed(Label, bool),
    /// Reads in a replica read mode, which keeps the order per key.
    ReplicaReads,
    /// PUBLISH and SPUBLISH. The bus keeps their order.
    Messages,
    /// Commands that inspect or change the server.
    Admin,
    /// The requests on the link of a gateway. They come from different clients.
    Gateway,
}

impl Run {
    /// Whether its commands go to several groups at once, without locks.
    const fn is_spread(self) -> bool {
        matches!(self, Self::Window | Self::Reads | Self::Relaxed(..))
    }
}

/// Whether a command of a pipeline has ended in an [outage](is_outage).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Failed {
    #[default]
    None,
    /// Only commands of the current relaxed run have. The rest of that run may still succeed.
    InRelaxedRun,
    /// All later writes are refused.
    Pipeline,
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
    /// Whether the current window runs as jobs, even if none of its commands needs to.
    pub is_batching: bool,
    /// The last local command that may still fail for the size of its data. No write overlaps with it.
    pub open_ended: Option<SequenceNumber>,
    /// The first of its latest costly writes in rounds, and the bytes of all their keys.
    costly: Option<(SequenceNumber, u64)>,
    /// Its pipelined writes avoid the rounds of this core's log until so many in a row have been for that log.
    pub spread_writes: u8,
    /// The pipelined reads since its last write.
    pub reads_in_a_row: u8,
    /// So many more of its reads are not logged, because one has had a long reply.
    unlogged_reads: u16,
    /// It rises with each wait for a [spread](Run::is_spread) run, and falls with each command of one.
    choppiness: u8,
    /// The number of waits for a spread run since the connection was last idle.
    pub wait_count: u8,
    /// Whether a command has failed since the last window began.
    pub has_failed_window: bool,
    /// Whether the last window has a divided command.
    pub has_divided: bool,
    pub failed: Failed,
    /// Whether that failure has ended a whole `request-timeout` without a reply. The later reads are then refused too.
    pub has_timed_out: bool,
    /// When a command last arrived while no reply was owed.
    pub busy_since: Mono,
    last_failure: Failure,
    /// When the failed pipeline ends, unless more of it arrives. `None` while nothing has followed the failure.
    quiet_at: Option<Mono>,
    /// The bytes of the commands that have followed since `quiet_at` was set.
    later_bytes: usize,
}

/// How far the error of a failed command has come.
#[derive(Clone, Copy, Default)]
enum Failure {
    #[default]
    None,
    /// It waits for earlier replies.
    Unsent(SequenceNumber),
    /// The client may know of it since `at`. So much of the input that was held then is still unparsed.
    Sent { at: Mono, earlier_bytes: usize },
}

impl Order {
    /// Whether the current pipeline has waited, runs as jobs or has failed.
    #[inline]
    pub fn is_active(&self) -> bool {
        self.has_waited || self.is_batching || self.has_timed_out || self.failed != Failed::None
    }

    /// Notes that a command of `next` waits for the earlier ones, with `later_bytes` of input behind it. Jobs are faster
    /// than many short runs.
    pub fn note_wait(&mut self, next: Run, later_bytes: usize) {
        self.has_waited = match (self.run, next) {
            (Run::Throttled, _) | (_, Run::Throttled) => false,
            (_, next) if next.is_spread() => {
                self.choppiness = (self.choppiness + SHORT_RUN_COMMANDS).min(12 * SHORT_RUN_COMMANDS);
                self.wait_count = self.wait_count.saturating_add(1);
                self.choppiness >= 8 * SHORT_RUN_COMMANDS
                    && (self.wait_count > CHOPPY_WAITS_MAX || later_bytes > CHOPPY_BYTES_MAX)
            }
            _ => true,
        };
    }

    /// Counts a pipelined read. Returns whether it may be logged after the writes of `run`.
    #[inline]
    pub fn may_log_read(&mut self, run: Run) -> bool {
        self.reads_in_a_row = self.reads_in_a_row.saturating_add(1);
        self.unlogged_reads = self.unlogged_reads.saturating_sub(1);
        self.run == run && self.reads_in_a_row <= WINDOW_READS_MAX && self.unlogged_reads == 0
    }

    pub const fn note_streamed_reply(&mut self) {
        self.unlogged_reads = UNLOGGED_READS;
    }

    /// Notes that a command of `run` begins.
    #[inline]
    pub const fn begin(&mut self, run: Run) {
        self.run = run;
        self.choppiness = self.choppiness.saturating_sub(run.is_spread() as u8);
    }

    /// Notes a command of `run` that follows a failure. Returns whether it must not write.
    pub fn follow_failure(&mut self, run: Run, bytes: usize) -> bool {
        self.later_bytes += bytes;
        if !self.continues(run) {
            self.failed = Failed::Pipeline;
        }
        self.failed == Failed::Pipeline && run != Run::Gateway && !planted::is("failed-write-ignored")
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
        !matches!(run, Run::Alone | Run::Throttled) && run == self.run
    }
}

/// Whether a command may change keys.
pub fn may_write(label: Label) -> bool {
    label.spec().is_some_and(|spec| Class::of(spec).has(Class::WRITES))
}

/// Whether an error is one that Redis would not have returned, so that the client has not planned for it.
pub fn is_outage(error: &[u8]) -> bool {
    // Redis also has READONLY, but only for replicas.
    const CODES: [&[u8]; 8] = [
        b"TOOLONG ",
        b"TRYAGAIN ",
        b"UNKNOWN ",
        b"NOSPACE ",
        b"CLUSTERDOWN ",
        b"IOERR ",
        b"TIMEOUT ",
        b"READONLY the group ",
    ];
    let error = error.strip_prefix(b"EXECABORT Transaction discarded because of: ").unwrap_or(error);
    CODES.iter().any(|code| error.starts_with(code)) && !error.starts_with(EARLIER_COMMAND_FAILED.as_bytes())
}

impl Connection {
    /// Whether all its outstanding commands have their places in the order of this core's log.
    #[inline]
    pub(crate) fn is_local(&self) -> bool {
        self.fence.is_none() && (self.ring.is_empty() || self.order.run == Run::Local)
    }

    /// Whether a write may follow its outstanding commands in a round.
    #[inline]
    pub(crate) fn may_join_round(&self) -> bool {
        self.is_local() && self.order.open_ended.is_none_or(|place| self.ring.label_of(place).is_none())
    }

    /// Counts the next command as a costly write on keys with so many bytes. Returns whether more writes may follow it.
    pub(crate) fn add_costly(&mut self, bytes: u64) -> bool {
        let outstanding = self.order.costly.filter(|(first, _)| self.ring.label_of(*first).is_some());
        let (first, earlier_bytes) = outstanding.unwrap_or((self.ring.next_place(), 0));
        self.order.costly = Some((first, earlier_bytes + bytes));
        earlier_bytes + bytes <= COSTLY_BYTES_MAX
    }

    /// Whether a write that follows `place` in the pipeline has begun.
    pub(crate) fn has_write_after(&self, place: SequenceNumber) -> bool {
        self.order.run != Run::Gateway && self.ring.labels_after(place).any(may_write)
    }

    /// Notes a command that has ended in an [outage](is_outage). A read counts too, because a later write may
    /// delete what it should have returned.
    #[cold]
    pub(crate) fn note_outage(&mut self, label: Label, place: SequenceNumber) {
        self.order.has_failed_window = true;
        let Order { run, failed, last_failure, later_bytes, .. } = &mut self.order;
        *later_bytes += usize::from(*failed != Failed::None);
        // Behind a fence, jobs of other runs may have followed.
        let is_in_run = matches!(*run, Run::Relaxed(name, _) if name == label)
            && self.fence.is_none()
            && *failed != Failed::Pipeline;
        *failed = if is_in_run { Failed::InRelaxedRun } else { Failed::Pipeline };
        *last_failure = Failure::Unsent(place);
    }

    /// Forgets the pipeline once it has ended, so that the client can repeat one that has failed.
    ///
    /// The rest of a failed pipeline may still be on its way. This then returns when to look again, and the
    /// caller withholds the last byte of output. So a client cannot repeat its pipeline too early.
    #[cold]
    pub(crate) fn end_pipeline(&mut self, now: Mono, timeout_ms: u64) -> Option<Mono> {
        let (is_drained, is_unread) = (self.input.is_empty() && !self.paused, self.may_be_deadlocked());
        let order = &mut self.order;
        if is_drained && self.ring.is_empty() {
            (order.has_waited, order.is_batching) = (false, false);
        }
        if order.failed == Failed::None {
            order.has_timed_out &= !self.ring.is_empty();
            return None;
        }
        if self.paused || order.later_bytes > order.quiet_at.map_or(0, |_| QUIET_BYTES) {
            (order.quiet_at, order.later_bytes) = (Some(now.plus_millis(QUIET_MS)), 0);
        }
        let quiet_at = order.quiet_at.filter(|&at| now < at && self.phase == Phase::Open && !self.ended);
        match order.last_failure {
            Failure::Unsent(place) if self.ring.label_of(place).is_some() => return None,
            // A client that does not read has not seen the error.
            Failure::Sent { .. } if !is_unread => {}
            failure => {
                let is_late = now >= order.busy_since.max(self.taken_at).plus_millis(timeout_ms);
                order.has_timed_out |= is_late && matches!(failure, Failure::Unsent(_)) && !is_unread;
                order.last_failure = Failure::Sent { at: now, earlier_bytes: self.input.len() };
            }
        }
        // A connection that many callers share may never be quiet.
        let is_old = matches!(order.last_failure, Failure::Sent { at, earlier_bytes: 0 } if now >= at.plus_millis(FAILURE_KEPT_MS));
        if !is_old && (quiet_at.is_some() || !is_drained) {
            return quiet_at;
        }
        (order.failed, order.last_failure) = (Failed::None, Failure::None);
        order.has_timed_out &= !self.ring.is_empty();
        (order.quiet_at, order.later_bytes) = (None, 0);
        // The coordinator forgets the failure only at a job that follows no other.
        if let Some(fence) = &mut self.fence {
            (fence.admits_jobs, fence.shipped) = (false, None);
        }
        None
    }
}
